//! A project's revisions: renames, rollbacks, failed releases, and the hazards that need consent.

use crate::support::{Flock, eventually};

/// A flock with the project `shop`.
pub(crate) struct Shop(pub(crate) Flock);

pub(crate) const DATA: &str = "volumes: ['data:/data'], ";
pub(crate) const PASSWORD: &str = "secrets: [{ source: pw, target: /pw }], ";
pub(crate) const CRASH: &str = "entrypoint: [/bin/sh, -c, 'exit 1'], ";

impl Shop {
    pub(crate) fn new(name: &str) -> Self {
        let flock = Flock::up(name, 1);
        flock.import_tools();
        flock.file("pw", "first");
        Self(flock)
    }

    /// Writes the file, given each service's name and further keys.
    pub(crate) fn file(&self, services: &[(&str, &str)]) -> String {
        let mut text =
            "name: shop\nvolumes: { data: }\nsecrets: { pw: { file: pw } }\nservices:\n".to_owned();
        for (name, keys) in services {
            let image =
                if keys.contains("image:") { "" } else { "image: tools, command: /bin/hello, " };
            text += &format!(
                "  {name}: {{ {keys}{image}stop_grace_period: 1s, \
                 deploy: {{ update_config: {{ monitor: 2s, failure_action: rollback }} }} }}\n"
            );
        }
        self.0.file("compose.yaml", &text)
    }

    fn sh(&self, app: &str, script: &str) -> String {
        self.0.ok(&["exec", &format!("shop/{app}.0"), "--", "/bin/sh", "-c", script])
    }

    pub(crate) fn runs(&self, app: &str) -> bool {
        self.0.say(&["exec", &format!("shop/{app}.0"), "--", "/bin/sh", "-c", ":"]).code == 0
    }

    pub(crate) fn results(&self) -> Vec<String> {
        let history = self.0.json(&["history", "shop"]);
        history.as_array().unwrap().iter().map(|it| it["ended"].as_str().unwrap().into()).collect()
    }

    #[track_caller]
    fn ends(&self, code: i32, args: &[&str], part: &str) {
        let said = self.0.say(args);
        assert!(
            said.code == code && said.err.contains(part),
            "{args:?}: {}\n{}",
            said.code,
            said.err
        );
    }

    /// Both `plan` and `run` refuse the file, and no revision is made.
    #[track_caller]
    fn refuses(&self, file: &str, part: &str) {
        let before = self.results().len();
        self.ends(1, &["plan", file, "--force", "all"], part);
        self.ends(1, &["run", file, "--force", "all"], part);
        assert_eq!(self.results().len(), before);
    }
}

#[test]
fn a_failed_release_says_that_it_has_started_a_stopped_app() {
    let shop = Shop::new("stopped");
    shop.0.ok(&["run", &shop.file(&[("web", "")])]);
    shop.0.ok(&["stop", "shop"]);
    shop.ends(3, &["run", &shop.file(&[("web", CRASH)])], "shop/web was stopped before, and stays");
}

#[test]
fn a_renamed_database_runs_once_through_stops_starts_and_rollbacks() {
    let shop = Shop::new("renames");
    shop.0.ok(&["run", &shop.file(&[("db", DATA)]), "--message", "first commit"]);
    shop.sh("db", "echo 652 >/data/rows");
    shop.0.ok(&["run", &shop.file(&[("postgres", DATA)])]);
    shop.0.ok(&["stop", "shop"]);
    shop.ends(0, &["start", "shop"], "shop/db stays stopped");
    shop.ends(1, &["start", "shop/db"], "--force writers");
    assert!(shop.runs("postgres") && !shop.runs("db"));

    shop.0.ok(&["run", &shop.file(&[("store", DATA)]), "--remove-orphans"]);
    for (back, gone) in [("postgres", "store"), ("db", "postgres")] {
        shop.0.ok(&["rollback", "shop"]);
        assert_eq!(shop.sh(back, "cat /data/rows"), "652\n");
        assert!(!shop.runs(gone));
    }
    assert_eq!(shop.0.json(&["history", "shop"])[0]["message"], "first commit");
    assert_eq!(shop.0.ok(&["config", "ls", "-o", "name"]), "");

    shop.0.ok(&["rm", "--namespace", "shop", "--yes"]);
    shop.0.ok(&["run", &shop.file(&[("db", DATA)])]);
    assert_eq!(shop.results(), ["served"]);

    shop.0.ok(&["run", &shop.file(&[("postgres", DATA)])]);
    for verb in ["stop", "rollback", "start"] {
        shop.0.ok(&[verb, "shop"]);
    }
    assert!(shop.runs("db") && !shop.runs("postgres"));
    let crashing = shop.file(&[("store", &format!("{DATA}{CRASH}"))]);
    shop.ends(3, &["run", &crashing, "--timeout", "20"], "undoing it");
    assert!(shop.runs("db"));

    shop.0.ok(&["volume", "create", "shop/spare"]);
    let text = std::fs::read_to_string(shop.file(&[("db", DATA)])).unwrap();
    shop.refuses(&shop.0.file("compose.yaml", &text.replace("data:", "spare:")), "new-volumes");
}

#[test]
fn no_way_back_loses_a_secret_or_a_service() {
    let shop = Shop::new("way-back");
    shop.0.file("site.conf", "listen 80");
    shop.0.ok(&["run", &shop.file(&[("site", "volumes: ['./site.conf:/site.conf:ro'], ")])]);
    shop.0.ok(&["run", &shop.file(&[("front", "")]), "--remove-orphans"]);
    shop.0.ok(&["rollback", "shop"]);
    assert_eq!(shop.sh("site", "cat /site.conf"), "listen 80");

    shop.0.ok(&["run", &shop.file(&[("web", PASSWORD)])]);
    shop.0.ok(&["run", &shop.file(&[("front", "")]), "--remove-orphans"]);
    shop.ends(1, &["rollback", "shop"], "cannot return");
    assert!(shop.runs("front"));

    shop.0.ok(&["run", &shop.file(&[("front", PASSWORD)])]);
    shop.0.file("pw", "second");
    let doomed = "entrypoint: [/bin/sh, -c, 'exit 1'], depends_on: { gate: { condition: service_completed_successfully } }, ";
    let gate =
        format!("{DATA}entrypoint: [/bin/sh, -c, 'until [ -e /data/open ]; do sleep 1; done'], ");
    let file = shop.file(&[("front", &format!("{PASSWORD}{doomed}")), ("gate", &gate)]);
    std::thread::scope(|scope| {
        scope.spawn(|| shop.ends(3, &["run", &file], "as another command has set it"));
        eventually("the release is under way", || shop.runs("gate"));
        shop.0.ok(&["secret", "set", "shop/pw", "--from-command", "echo rotated"]);
        shop.0.say(&["exec", "shop/gate.0", "--", "/bin/sh", "-c", ": >/data/open"]);
    });
    assert_eq!(shop.0.ok(&["secret", "get", "shop/pw"]).trim(), "rotated");
    assert_eq!(shop.results().last().unwrap(), "partial");
}

#[test]
fn a_failed_release_is_undone_as_a_whole_or_says_what_stays() {
    let shop = Shop::new("undo");
    shop.0.ok(&["run", &shop.file(&[("db", DATA), ("web", ""), ("worker", PASSWORD)])]);
    shop.0.file("pw", "second");
    let worker = format!("{PASSWORD}environment: [V=2], ");
    let file = shop.file(&[("postgres", DATA), ("web", CRASH), ("worker", &worker)]);
    shop.ends(3, &["run", &file, "--remove-orphans"], "undoing it");
    assert!(shop.runs("db") && !shop.runs("postgres"));
    eventually("the old worker is the only one", || shop.0.pods("n1", "shop/worker").len() == 1);
    assert_eq!(shop.sh("worker", "cat /pw; echo $V"), "first\n");

    let upgraded = format!("{DATA}image: hello, ");
    let file = shop.file(&[("db", &upgraded), ("web", CRASH), ("worker", PASSWORD)]);
    shop.ends(3, &["run", &file], "shop/db stays in its new version");
    assert_eq!(shop.results(), ["served", "undone", "partial"]);
}

#[test]
fn a_refused_release_changes_nothing_and_a_rotated_secret_stays() {
    let shop = Shop::new("hazards");
    let password = || shop.0.ok(&["secret", "get", "shop/pw"]);
    let web = |label: &str, more: &str| {
        let keys =
            format!("labels: ['traefik.http.routers.web.rule=Host(`shop.test`)'{label}], {more}");
        shop.file(&[("web", &format!("{keys}{DATA}{PASSWORD}"))])
    };
    shop.0.ok(&[
        "run",
        "tools",
        "--name",
        "other",
        "-p",
        "9000:80",
        "--detach",
        "--",
        "/bin/hello",
    ]);
    shop.0.ok(&["run", &web("", "")]);
    shop.0.file("pw", "second");
    shop.refuses(&web("", "ports: ['9000:80'], "), "other");
    shop.refuses(&web(", 'traefik.http.routers.web.middlewares=login@file'", ""), "--force routes");
    assert_eq!(password(), "first");

    let (file, rotate) =
        (web("", ""), ["secret", "set", "shop/pw", "--from-command", "echo rotated"]);
    shop.0.ok(&rotate);
    shop.refuses(&file, "--force secrets");
    for value in ["rotated", "third"] {
        shop.0.file("pw", value);
        shop.0.ok(&["run", &file]);
        assert_eq!(shop.sh("web", "cat /pw"), value);
    }
    shop.0.ok(&rotate);
    shop.ends(0, &["rm", &file], "secret shop/pw is kept");
    shop.ends(1, &["run", &file], "--force secrets");
    assert_eq!(password(), "rotated");
    shop.0.ok(&["run", &file, "--force", "secrets", "--detach"]);
    assert_eq!(password(), "third");
}

#[test]
fn a_migration_gets_its_retries_and_does_not_run_again_in_a_rollback() {
    let shop = Shop::new("migration");
    let release = |version: u32, script: &str| {
        let job = format!("{DATA}restart: 'on-failure:5', entrypoint: [/bin/sh, -c, '{script}'], ");
        let web = format!(
            "environment: [V={version}], \
             depends_on: {{ migrate: {{ condition: service_completed_successfully }} }}, "
        );
        shop.0.ok(&["run", &shop.file(&[("migrate", &job), ("web", &web)])]);
    };
    let fails_twice = "for n in a b; do test -e /data/$$n || { : >/data/$$n; exit 1; }; done";
    release(1, &format!("sleep 2; {fails_twice}; test ! -e /data/newer"));
    release(2, ": >/data/newer");
    shop.ends(0, &["rollback", "shop"], "shop/migrate has completed, and keeps its version");
    assert_eq!(shop.sh("web", "echo $V"), "1\n");
}

#[test]
fn a_rollback_during_a_restart_does_not_pass_over_the_version_that_serves() {
    let shop = Shop::new("restart");
    let web = |version: u32| {
        let keys = format!(
            "{PASSWORD}environment: [V={version}], \
             healthcheck: {{ test: 'test $$(cat /pw) = first', interval: 1s }}, "
        );
        shop.0.ok(&["run", &shop.file(&[("web", &keys)])]);
    };
    web(1);
    web(2);
    shop.0.ok(&["secret", "set", "shop/pw", "--from-command", "echo wrong"]);
    shop.0.line("restart shop/web --detach");
    shop.0.refuses("rollback shop/web --detach", "the restart of shop/web is unfinished");
    shop.0.line("rollback shop/web --generation 1 --detach");
}

#[test]
fn no_pod_keeps_a_withdrawn_grant_although_its_successor_fails() {
    let shop = Shop::new("withdrawn");
    let is_root = "case $(cat /proc/self/uid_map) in *4294967295) ;; *) exit 1; esac";
    let script = format!("{}; exec /bin/hello", is_root.replace('$', "$$"));
    let keys = format!("privileged: true, entrypoint: [/bin/sh, -c, '{script}'], ");
    let file = shop.file(&[("vpn", &keys)]);
    shop.0.line("node set n1 grants.namespace.shop.host_access+=privileged");
    let plan_says = |part| shop.0.say(&["plan", &file]).err.contains(part);
    eventually("the node grants it", || plan_says("has host access"));
    shop.0.ok(&["run", &file]);
    shop.sh("vpn", is_root);
    shop.0.line("node set n1 grants.namespace.shop.host_access-=privileged");
    eventually("it is withdrawn", || plan_says("n1 no longer grants `privileged`"));
    shop.0.refuses("run-once shop/vpn --timeout 8 -- x", "waiting for a node for the command");
    shop.ends(1, &["run", &file, "--timeout", "15"], "shop/vpn is stopped");
    assert_ne!(shop.0.say(&["exec", "shop/vpn.0", "--", "/bin/sh", "-c", is_root]).code, 0);
}

#[test]
fn each_pod_of_an_update_shows_its_own_host_access() {
    let flock = Flock::up("own-access", 1);
    flock.line("node set n1 grants.namespace.shop.host_access+=privileged");
    let spec = |keys: &str| {
        let head = "app = 'shop/vpn'\nupdate = { max_surge = 1, watch = '10ms' }";
        flock.file(
            "app.toml",
            &format!("{head}\n[[container]]\nname = 'c'\nimage = 'hello'\n{keys}"),
        )
    };
    let first = spec("host_access = ['privileged']");
    eventually("it is granted", || flock.say(&["run", &first]).code == 0);
    flock.ok(&["run", &spec("ready = { tcp = ':1' }"), "--detach"]);
    eventually("only the old pod is privileged", || {
        let pods = flock.pods("n1", "shop/vpn");
        pods.len() == 2
            && pods.iter().filter(|it| it["host_access"][0] == "privileged").count() == 1
    });
}

#[test]
fn a_release_is_watched_side_by_side_and_through_another_node_when_its_own_dies() {
    let shop = Shop(Flock::up("watcher", 3));
    shop.0.import_tools();
    shop.0.file("pw", "first");
    shop.0.line("node cordon n3");
    let gate = "healthcheck: { test: 'test -e /open', interval: 1s }, ";
    let file = shop.file(&[("db", ""), ("gate", gate), ("web", "depends_on: [db], ")]);
    let log = shop.0.path("log");
    let mut run = shop.0.command(&["--node", "n3", "run", &file]);
    let mut run = run.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("web is done before gate", || said().contains("shop/web: 1 of 1 ready"));
    eventually("gate runs", || shop.runs("gate"));
    shop.0.line("dev kill n3");
    shop.sh("gate", ": >/open");
    assert!(run.wait().unwrap().success() && said().contains("watching through"), "{}", said());
    assert_eq!(shop.results(), ["served"]);
}
