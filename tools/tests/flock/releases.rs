//! What the flock finishes, undoes or reports after the client has gone.

use std::process::{Child, Command, Stdio};

use crate::revisions::{CRASH, DATA, PASSWORD, Shop};
use crate::support::{Flock, QUELEA, eventually};

/// Its pods end only when the test lets them.
const SLOW: &str = "entrypoint: [/bin/sh, -c, 'echo 1 >/data/rows; trap \"echo closing\" TERM; \
                    until [ -e /data/go ]; do sleep 0.2; done'], ";

impl Shop {
    fn spawn(&self, args: &[&str]) -> Child {
        self.0.command(args).stderr(Stdio::null()).spawn().unwrap()
    }

    fn alerts(&self) -> String {
        self.0.line("alert ls -o json")
    }

    /// Runs a database that outlasts its stop.
    fn run_slow_database(&self) {
        let text = std::fs::read_to_string(self.file(&[("db", &format!("{DATA}{SLOW}"))])).unwrap();
        self.0
            .ok(&["run", &self.0.file("compose.yaml", &text.replace("period: 1s", "period: 5m"))]);
    }

    fn await_closing(&self) {
        eventually("it is told to stop", || self.0.line("logs shop/db.0").contains("closing"));
    }

    fn let_database_end(&self) {
        let volumes = self.0.json(&["volume", "ls"]);
        let live = volumes.as_array().unwrap().iter().find(|it| it["state"] == "live").unwrap();
        std::fs::write(format!("{}/go", live["path"].as_str().unwrap()), "").unwrap();
    }
}

fn kill(mut client: Child) {
    client.kill().unwrap();
    assert!(!client.wait().unwrap().success());
}

#[test]
fn a_rename_ends_without_its_client_and_the_node_that_led_it() {
    let shop = Shop(Flock::up("unattended", 3));
    shop.0.import_tools();
    shop.0.file("pw", "first");
    shop.0.line("node cordon n3");
    shop.run_slow_database();
    let client = shop.spawn(&["--node", "n3", "run", &shop.file(&[("postgres", DATA)])]);
    shop.await_closing();
    kill(client);
    shop.0.line("dev kill n3");
    assert!(!shop.runs("postgres"));
    shop.let_database_end();
    eventually("the new service runs", || shop.runs("postgres"));
    eventually("the history has it", || shop.results() == ["served", "served"]);
}

#[test]
fn a_detached_release_is_undone_whole_or_pauses_as_its_plan_said() {
    let shop = Shop::new("detached");
    shop.0.ok(&["run", &shop.file(&[("db", DATA), ("web", ""), ("worker", PASSWORD)])]);
    shop.0.file("pw", "second");
    shop.0.ok(&[
        "run",
        &shop.file(&[("db", DATA), ("web", CRASH), ("worker", PASSWORD)]),
        "--detach",
    ]);
    let password = || shop.0.say(&["exec", "shop/worker.0", "--", "/bin/sh", "-c", "cat /pw"]).out;
    eventually("it is undone", || shop.results() == ["served", "undone"] && password() == "first");
    assert_eq!(shop.0.line("secret get shop/pw"), "first");

    shop.0.file("pw", "first");
    let upgrade = |labels: &str| {
        let db = format!("{DATA}{labels}image: hello, ");
        shop.file(&[("db", &db), ("web", CRASH), ("worker", PASSWORD)])
    };
    let warns = |file: &str| shop.0.ok(&["plan", file]).contains("may have upgraded the data");
    assert!(!warns(&upgrade("labels: { quelea.downgrade: safe }, ")) && warns(&upgrade("")));
    shop.0.ok(&["run", &upgrade(""), "--detach"]);
    eventually("an alert names it", || shop.alerts().contains("revision 3 of shop is paused"));
    assert!(shop.0.line("why shop/db").contains("quelea rollback shop/"));
    shop.0.refuses("rollback shop/", "--force volumes");
    shop.0.line("rollback shop/ --force volumes");
    assert!(shop.runs("db") && !shop.alerts().contains("ChangeUnfinished"));
}

#[test]
fn a_restore_keeps_other_commands_out_and_raises_an_alert_when_its_client_dies() {
    let shop = Shop(Flock::up("lease", 2));
    shop.0.import_tools();
    shop.0.file("pw", "first");
    shop.0.line("node cordon n2");
    shop.run_slow_database();
    shop.0.line("node uncordon n2");
    shop.0.line("volume copy shop/data --to n2");
    let client = shop.spawn(&["backup", "restore", "shop/data", "--from", "latest"]);
    shop.await_closing();
    shop.0.refuses("start shop/db --detach", "the restore of shop/data");
    kill(client);
    eventually("an alert names it", || shop.alerts().contains("shop/data was interrupted"));
    shop.0.line("start shop/db --detach");
    assert!(!shop.alerts().contains("ChangeUnfinished"));
    shop.let_database_end();
}

#[test]
fn a_job_stays_completed_when_its_node_is_forgotten() {
    let flock = Flock::up("job-memory", 3);
    flock.import_tools();
    let spec = "app = 'import'\nkind = 'job'\nplace.require = ['node == n3']\n\
                [[container]]\nname = 'main'\nimage = 'tools'\ncommand = ['/bin/sh', '-c', ':']\n";
    let file = flock.file("job.toml", spec);
    flock.ok(&["run", &file]);
    flock.line("dev kill n3");
    eventually("another node coordinates it", || {
        let app = &flock.json(&["ps"])["apps"][0];
        app["coordinator"] != "n3" && app["phase"] == "completed"
    });
    eventually("it is forgotten", || flock.say(&["node", "forget", "n3"]).code == 0);
    assert_eq!(flock.json(&["run", &file, "--timeout", "20"])["outcome"], "completed");
    // No node could run it again.
    assert_ne!(flock.say(&["restart", "import", "--timeout", "2"]).code, 0);
}

#[test]
fn a_release_whose_key_is_revoked_raises_an_alert_until_it_is_repeated() {
    let shop = Shop::new("revoked");
    let key = shop.0.path("ci");
    shop.0.line(&format!("flock operator add ci --verb deploy --namespace shop --out {key}"));
    shop.run_slow_database();
    let file = shop.file(&[("postgres", DATA)]);
    let client = shop.spawn(&["--flock", &key, "run", &file]);
    shop.await_closing();
    kill(client);
    shop.0.line("flock operator rm ci");
    shop.let_database_end();
    eventually("an alert names it", || shop.alerts().contains("ci has lost its rights"));
    shop.0.ok(&["run", &file]);
    assert!(shop.runs("postgres") && !shop.alerts().contains("ChangeUnfinished"));
}

#[test]
fn a_release_starts_although_no_second_node_answers() {
    let shop = Shop(Flock::up("alone", 2));
    shop.0.import_tools();
    shop.0.file("pw", "first");
    shop.0.line("dev kill n2");
    shop.0.ok(&["run", &shop.file(&[("web", ""), ("worker", "")]), "--detach"]);
    assert_eq!(shop.0.line("app ls -o name"), "shop/web\nshop/worker\n");
}

#[test]
fn after_an_undone_release_differences_are_from_the_version_that_runs() {
    let shop = Shop::new("differences");
    shop.0.ok(&["run", &shop.file(&[("web", "")])]);
    assert_eq!(shop.0.say(&["run", &shop.file(&[("web", CRASH)])]).code, 3);
    let file = shop.file(&[("web", "environment: [V=2], ")]);
    let planned = shop.0.json(&["plan", &file])[0]["changes"].clone();
    assert_eq!(planned.as_array().unwrap().len(), 1, "{planned}");
    shop.0.ok(&["run", &file]);
    let history = shop.0.json(&["history", "shop/web"]);
    assert_eq!(history.as_array().unwrap().last().unwrap()["changes"], planned);
    assert!(!shop.0.line("events -o json").contains("RecordOverwritten"));
}

#[test]
fn a_terminal_gets_one_live_line_for_each_service_and_the_defaults_are_noted_once() {
    let shop = Shop::new("live");
    let run = |services: &[(&str, &str)]| {
        let line = format!("stty cols 100 rows 30; {QUELEA} run {}", shop.file(services));
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).env("TERM", "xterm").env_remove("NO_COLOR");
        testkit::output(shop.0.of(&mut script)).unwrap()
    };
    let screen = run(&[("db", ""), ("web", "depends_on: [db], ")]);
    for part in ["✔ shop/db   1/1", "shop/web  0/1", "shop/web  1 of 1 ready", "under an init"] {
        assert!(screen.contains(part), "{part}: {screen}");
    }
    assert!(!run(&[("db", ""), ("worker", "")]).contains("under an init"));
}

/// Leaves revision 2 in its watch period, with a `web` that crashes once it is told to.
fn begin_doomed_release(name: &str) -> (Shop, String) {
    let shop = Shop::new(name);
    shop.0.ok(&["run", &shop.file(&[("api", ""), ("web", ""), ("worker", "")])]);
    let doomed = "entrypoint: [/bin/sh, -c, 'until [ -e /fail ]; do sleep 0.3; done; exit 1'], ";
    let file = shop.file(&[("api", "environment: [V=2], "), ("web", doomed), ("worker", "")]);
    let text = std::fs::read_to_string(file).unwrap();
    let text = text.replacen("monitor: 2s", "monitor: 10m", 2);
    shop.0.ok(&["run", &shop.0.file("compose.yaml", &text), "--detach"]);
    eventually("it is ready", || shop.0.json(&["ps", "shop/web"])["apps"][0]["ready"] == 1);
    (shop, text)
}

fn fail_doomed_release(shop: &Shop) {
    shop.0.ok(&["exec", "shop/web.0", "--", "/bin/sh", "-c", ": >/fail"]);
    eventually("it is rolled back", || {
        shop.0.json(&["ps", "shop/web"])["apps"][0]["undone"] == true
    });
    eventually("an alert names it", || shop.alerts().contains("is paused"));
}

#[test]
fn a_scale_ends_no_watch_period_and_a_restart_no_alert() {
    let (shop, _) = begin_doomed_release("scaled");
    shop.0.line("scale shop/web 2 --detach");
    fail_doomed_release(&shop);
    assert_ne!(shop.results()[1], "served");
    shop.0.line("restart shop --detach");
    assert!(shop.alerts().contains("shop/web has failed; run its files"));
    shop.0.line("rollback shop");
    assert!(!shop.alerts().contains("ChangeUnfinished"));
}

#[test]
fn a_release_on_top_of_a_failing_one_pauses_with_an_alert() {
    let (shop, text) = begin_doomed_release("stacked");
    let text = text.replace("worker: { ", "worker: { environment: [V=3], ");
    shop.0.ok(&["run", &shop.0.file("compose.yaml", &text), "--detach"]);
    fail_doomed_release(&shop);
}

#[test]
fn the_mounted_files_that_run_after_a_failed_edit_are_no_change() {
    let flock = Flock::up("content-back", 1);
    flock.import_tools();
    let compose = "name: shop\nservices:\n  web:\n    image: tools\n    restart: always\n    \
        command: [sh, -c, 'read s </site/state; test $$s = good && exec sleep 999']\n    \
        stop_grace_period: 0s\n    volumes: ['./site:/site:ro']\n    \
        deploy: {update_config: {monitor: 2s, failure_action: rollback}}\n";
    std::fs::create_dir(flock.path("site")).unwrap();
    let run = |state: &str| {
        flock.file("site/state", &state.repeat(1 << 18));
        flock.say(&["run", &flock.file("compose.yaml", compose)])
    };
    let first = run("good\n");
    assert!(first.code == 0 && first.err.contains("uploaded"), "{first:?}");
    assert_eq!(run("bad\n").code, 3);
    let claim = || flock.json(&["ps", "shop/web"])["pods"][0]["claim"].clone();
    let (before, again) = (claim(), run("good\n"));
    assert!(again.code == 0 && !again.err.contains("uploaded"), "{again:?}");
    assert!(before.is_string() && claim() == before);
}
