//! A revision has all of a project: copied files, single specs and stored manifests.

use crate::support::Flock;

const APP: &str = "image: tools, restart: always, stop_grace_period: 0s, \
                   deploy: {update_config: {monitor: 1s, failure_action: rollback}}";

fn flock(name: &str) -> Flock {
    let flock = Flock::up(name, 1);
    flock.import_tools();
    flock
}

fn last_revision(flock: &Flock) -> serde_json::Value {
    flock.json(&["app", "history", "shop/"]).as_array().unwrap().last().unwrap().clone()
}

#[test]
fn edits_of_copied_files_are_undone_and_rolled_back_without_whole_copies() {
    let flock = flock("edits");
    std::fs::create_dir(flock.path("src")).unwrap();
    let service = format!("{{{APP}, command: [sh, /app/main.sh], volumes: ['./src:/app']}}");
    let file = flock.file("compose.yaml", &format!("name: shop\nservices:\n  web: {service}\n"));
    let edit = |text: &str| {
        flock.file("src/main.sh", text);
        flock.say(&["run", &file, "--timeout", "20"])
    };
    let files = || flock.ok(&["exec", "shop/web.0", "--", "sh", "-c", "cat /app/*"]);
    assert_eq!(edit("sleep 1001").code, 0);
    flock.file("src/new", " and more");
    assert_eq!(edit("sleep 1002").code, 0);
    let broken = edit("exit 1");
    assert_eq!((broken.code, files().trim()), (3, "sleep 1002 and more"), "{broken:?}");
    flock.line("rollback shop/ --revision 1");
    assert_eq!(files().trim(), "sleep 1001");
    flock.line("rollback shop/ --revision 2");
    assert_eq!(files().trim(), "sleep 1002 and more");
    assert!(!flock.line("volume ls").contains("superseded"));
    let reader = flock.path("reader");
    flock.line(&format!("flock operator add reader --read-only --out {reader}"));
    let patch = {
        let audit = flock.line("flock audit");
        let name = audit.split_whitespace().find_map(|it| it.split_once("quelea-revision-edit-2-"));
        format!("shop/quelea-revision-edit-2-{}", name.unwrap().1)
    };
    let can_read = |key: &[&str]| {
        flock
            .command(&[key, &["config", "get", &patch]].concat())
            .output()
            .unwrap()
            .status
            .success()
    };
    assert!(can_read(&[]) && !can_read(&["--flock", &reader]));

    flock.ok(&["exec", "shop/web.0", "--", "sh", "-c", "echo ' and data' >/app/written"]);
    assert_eq!(edit("sleep 1003").code, 0);
    let kept = flock.say(&["rollback", "shop/", "--revision", "1"]);
    assert!(kept.err.contains("keeps its files") && files().contains("and data"), "{kept:?}");
}

#[test]
fn a_rollback_undoes_a_single_spec_and_a_stored_setting() {
    let flock = flock("whole");
    let web = |version: u32| {
        flock.file("web.yaml", &format!(
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web, namespace: shop}}\n\
             spec: {{minReadySeconds: 1, template: {{spec: {{terminationGracePeriodSeconds: 0, containers: [{{\
             name: c, image: tools, command: [sleep, '99{version}'], envFrom: [{{configMapRef: {{name: mode}}}}]}}]}}}}}}\n"
        ))
    };
    let mode = |value: &str| {
        let head = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: mode, namespace: shop}";
        flock.file("mode.yaml", &format!("{head}\ndata: {{MODE: {value}}}\n"))
    };
    let report = |hour: u32| {
        let container = "container = [{ name = 'c', image = 'tools' }]";
        flock.file(
            "report.toml",
            &format!(
                "app = 'shop/report'\nkind = 'cron'\nschedule = '0 {hour} * * *'\n{container}"
            ),
        )
    };
    flock.ok(&["run", &web(1), &mode("live")]);
    flock.ok(&["run", &report(1)]);
    flock.ok(&["run", &mode("sandbox")]);
    flock.ok(&["run", &report(2)]);
    assert_eq!(last_revision(&flock)["revision"], 4);
    let runs = || flock.ok(&["exec", "shop/web.0", "--", "sh", "-c", "echo $MODE"]);
    flock.line("rollback shop/");
    assert!(flock.line("app spec shop/report").contains("0 1 * * *") && runs().trim() == "sandbox");
    flock.line("rollback shop/");
    flock.ok(&["run", &web(2)]);
    assert_eq!(runs().trim(), "live");
    flock.ok(&["run", &report(3)]);
    flock.line("rollback shop/report");
    assert!(flock.line("app spec shop/report").contains("0 1 * * *"));
}

#[test]
fn a_former_version_that_stays_down_is_no_undoing() {
    let flock = flock("not-back");
    let run = |command: &str| {
        let service = format!("{{{APP}, command: [sh, -c, '{command}'], volumes: ['data:/data']}}");
        let text = format!("name: shop\nservices:\n  db: {service}\nvolumes: {{data: }}\n");
        flock.say(&["run", &flock.file("compose.yaml", &text), "--timeout", "12"])
    };
    assert_eq!(run("[ ! -e /data/new ] && exec sleep 999").code, 0);
    let failed = run("echo >/data/new; exit 1");
    assert!(![0, 3].contains(&failed.code) && !failed.err.contains("is undone"), "{failed:?}");
    let last = last_revision(&flock);
    assert!(last["state"] != "undone" && last["ended"] != "undone", "{last}");
}

#[test]
fn more_services_than_a_node_admits_connections_are_watched() {
    let flock = flock("many");
    let services =
        String::from_iter((0..150).map(|it| format!("  s{it}: {{image: tools, scale: 0}}\n")));
    for command in ["", ", command: id"] {
        let last = format!("  last: {{image: tools, scale: 0{command}}}");
        flock.ok(&[
            "run",
            &flock.file("compose.yaml", &format!("name: shop\nservices:\n{services}{last}\n")),
        ]);
    }
    assert_eq!(last_revision(&flock)["ended"], "served");
    flock.line("rollback shop/");
}

#[test]
fn the_stored_files_of_a_project_have_no_secret() {
    let flock = flock("files");
    flock.file(".env", "GREETING=hello-there\nKEY=sesame-1\nUNUSED=sesame-2\n");
    flock.file("password", "sesame-3");
    let service =
        format!("{{{APP}, command: [sleep, '999'], environment: [GREETING], secrets: [a, b]}}");
    let secrets = "secrets: {a: {environment: KEY}, b: {file: ./password}}";
    let text = format!("# mine\nname: shop\nservices:\n  web: {service}\n{secrets}\n");
    flock.ok(&["run", &flock.file("compose.yaml", &text)]);
    let stored = flock.line("config get shop/quelea-source-files");
    assert!(!stored.contains("sesame"), "{stored}");
    let stored = &serde_json::from_str::<serde_json::Value>(&stored).unwrap()["kind"];
    assert_eq!(stored["files"]["compose.yaml"], text);
    assert_eq!(stored["env"], serde_json::json!({ "GREETING": "hello-there" }));
    assert_eq!(stored["missing"], serde_json::json!(["$KEY", "password"]));
    flock.refuses("config rm shop/quelea-revision-1", "history of projects");
}

#[test]
fn a_stop_ends_when_another_command_starts_the_app() {
    let flock = flock("stop");
    let container = "name = 'c'\nimage = 'tools'\ncommand = ['sh', '-c', 'trap \"\" TERM; sleep 999']\nstop.grace = '20s'";
    flock.ok(&[
        "run",
        &flock.file(
            "slow.toml",
            &format!("app = 'slow'\nupdate.watch = '100ms'\n[[container]]\n{container}"),
        ),
    ]);
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| flock.say(&["stop", "slow"]));
        crate::support::eventually("it stops", || {
            flock.json(&["app", "spec", "slow"])["stopped"] == true
        });
        flock.line("start slow -d");
        let stop = stop.join().unwrap();
        assert!(stop.code == 1 && stop.err.contains("has started default/slow again"), "{stop:?}");
    });
}

#[test]
fn sync_sees_that_copied_files_are_rolled_back() {
    let flock = flock("drift");
    std::fs::create_dir_all(flock.path("git/src")).unwrap();
    let service = format!("{{{APP}, command: [sh, /app/main.sh], volumes: ['./src:/app']}}");
    flock.file("git/compose.yaml", &format!("name: shop\nservices:\n  web: {service}\n"));
    let sync = || flock.say(&["sync", &flock.path("git"), "--once"]);
    for text in ["sleep 1001", "sleep 1002"] {
        flock.file("git/src/main.sh", text);
        let commit =
            "git init -q && git add -A && git -c user.name=a -c user.email=a@a commit -qm edit";
        let mut git = std::process::Command::new("sh");
        testkit::output(git.args(["-c", commit]).current_dir(flock.path("git"))).unwrap();
        assert_eq!(sync().code, 0);
    }
    flock.line("rollback shop/");
    let drifted = sync();
    assert!(drifted.code == 1 && drifted.err.contains("has other files"), "{drifted:?}");
}
