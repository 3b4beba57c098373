//! Lost data is not taken for data that never existed, and a change that may be lost says so.

use std::process::Command;
use std::time::Duration;

use crate::support::{Flock, eventually};

/// Deploys a counter of visits, and counts one in each of `pods`.
fn deploy(flock: &Flock, app: &str, top: &str, pods: &[&str]) {
    let spec = format!(
        "app = '{app}'\ndrain = '0s'\n{top}\nvolume = [{{ name = 'data', kind = 'local' }}]\n\
         [[container]]\nname = 'c'\nimage = 'hello'\nenv = {{ DATA = '/data' }}\n\
         ready = {{ http = ':8080/healthz', every = '200ms' }}\n\
         mounts = [{{ volume = 'data', path = '/data' }}]\n"
    );
    flock.ok(&["run", &flock.file("app.toml", &spec), "--timeout", "60"]);
    pods.iter().for_each(|pod| assert_eq!(visit(flock, &format!("{app}.{pod}")), 1));
}

pub(crate) fn visit(flock: &Flock, pod: &str) -> u32 {
    let mut count = None;
    eventually(&format!("{pod} answers"), || {
        let said = flock.say(&["exec", pod, "--", "/hello", "get", "http://127.0.0.1:8080/visits"]);
        count = said.out.trim().parse().ok();
        count.is_some()
    });
    count.unwrap()
}

fn erase(flock: &Flock, path: &str) {
    testkit::output(Command::new("rm").arg("-r").arg(flock.state_dir().join(path))).unwrap();
}

fn reboot(flock: &Flock, node: &str, erased: &[&str]) {
    flock.ok(&["dev", "kill", node]);
    erased.iter().for_each(|path| erase(flock, path));
    flock.ok(&["dev", "start", node]);
}

fn await_losses(flock: &Flock, replicas: &[&str]) {
    eventually(&format!("the alerts name {replicas:?}"), || {
        let alerts = flock.json(&["alert", "ls"]);
        let lost = alerts.as_array().unwrap().iter().filter(|it| it["alert"] == "VolumeLost");
        let subjects = lost.map(|it| it["subject"].as_str().unwrap().replace("default/", ""));
        Vec::from_iter(subjects) == replicas
    });
}

/// Runs the command that `why` prints for starting empty.
fn abandon_as_advised(flock: &Flock, app: &str) {
    let mut why = String::new();
    eventually("why names the loss", || {
        why = flock.say(&["why", app]).out;
        why.contains("has lost")
    });
    let command = why.split('`').find(|it| it.starts_with("quelea volume abandon")).unwrap();
    flock.ok(&Vec::from_iter(command.split(' ').skip(1)));
}

#[test]
fn replicas_of_a_blank_disk_wait_for_a_decision() {
    let flock = Flock::up("blank", 3);
    let pinned = "place = { require = ['node != n1'] }";
    flock.ok(&["node", "cordon", "n2"]);
    deploy(&flock, "db", pinned, &["0"]);
    deploy(&flock, "idle", pinned, &["0"]);
    deploy(&flock, "many", &format!("{pinned}\nreplicas = 2"), &["0", "1"]);
    flock.ok(&["node", "uncordon", "n2"]);
    flock.ok(&["volume", "copy", "db.0", "--to", "n2"]);
    flock.ok(&["stop", "idle"]);
    flock.ok(&["scale", "many", "0"]);

    let all = ["db.0", "idle.0", "many.0", "many.1"];
    reboot(&flock, "n3", &["n3"]);
    await_losses(&flock, &all);
    reboot(&flock, "n3", &["n3"]);
    reboot(&flock, "n2", &[]);
    reboot(&flock, "n1", &[]);
    // Time for a wrong start.
    std::thread::sleep(Duration::from_secs(10));
    await_losses(&flock, &all);
    assert!(!flock.state_dir().join("n3/volumes/default").exists());
    assert_eq!(flock.ok(&["volume", "ls"]).matches(" missing ").count(), all.len());

    flock.ok(&["volume", "restore", "db.0", "--from", "n2"]);
    assert_eq!(visit(&flock, "db.0"), 2);
    abandon_as_advised(&flock, "idle");
    flock.ok(&["start", "idle"]);
    assert_eq!(visit(&flock, "idle.0"), 1);
    flock.ok(&["volume", "rm", "many.0"]);
    await_losses(&flock, &["many.1"]);

    // The node's records go with it, but the replica still waits.
    flock.ok(&["dev", "kill", "n3"]);
    eventually("n3 is dead", || flock.ok(&["node", "ls"]).contains(" dead "));
    let forget =
        format!("echo n | script -qec '{} node forget n3' /dev/null", flock.program().display());
    let said = crate::support::CommandOutput::from(
        flock.of(&mut Command::new("sh")).args(["-c", &forget]).output().unwrap(),
    );
    assert!(said.code == 1 && said.out.contains("current data of "), "{said:?}");
    flock.ok(&["node", "forget", "n3"]);
    flock.ok(&["scale", "many", "2", "--detach"]);
    assert_eq!(visit(&flock, "many.0"), 1);
    assert!(flock.say(&["why", "many"]).out.contains("quelea volume abandon many.1"));

    // Also in a new app of that name.
    let spec = flock.file("many.toml", &flock.ok(&["spec", "many"]));
    let run_again = || {
        flock.ok(&["rm", "many"]);
        flock.ok(&["run", &spec, "--detach"]);
    };
    run_again();
    assert_eq!(visit(&flock, "many.0"), 2);
    assert!(flock.say(&["why", "many"]).out.contains("quelea volume abandon many.1"));
    flock.ok(&["volume", "abandon", "many.1"]);
    assert_eq!(visit(&flock, "many.1"), 1);
    run_again();
    assert_eq!(visit(&flock, "many.1"), 2);
}

#[test]
fn replaced_data_stays_outdated_when_its_replacement_is_lost() {
    let flock = Flock::up("outdated", 2);
    flock.ok(&["node", "cordon", "n2"]);
    deploy(&flock, "db", "", &["0"]);
    flock.ok(&["node", "uncordon", "n2"]);
    flock.ok(&["volume", "copy", "db.0", "--to", "n2"]);
    flock.ok(&["volume", "restore", "db.0", "--from", "n2"]);
    eventually("it has moved", || flock.ok(&["ps", "db"]).contains("n2    ready"));
    reboot(&flock, "n2", &["n2"]);
    await_losses(&flock, &["db.0"]);
    assert!(flock.ok(&["volume", "ls"]).contains(" diverged "));
    flock.refuses("volume rm db.0 --on n1 --now", "its last copy");
    flock.line("volume rm db.0 --on n1");
    flock.ok(&["volume", "restore", "db.0", "--from", "n1"]);
    assert_eq!(visit(&flock, "db.0"), 2);
}

#[test]
fn a_missing_directory_is_lost_and_a_deleted_volume_is_not() {
    let flock = Flock::up("no-dir", 1);
    deploy(&flock, "db", "", &["0"]);
    for path in ["n1/volumes/default/db/0/data", "n1/volumes/default/db"] {
        flock.ok(&["stop", "db"]);
        erase(&flock, path);
        flock.ok(&["start", "db", "--detach"]);
        await_losses(&flock, &["db.0"]);
        reboot(&flock, "n1", &[]);
        abandon_as_advised(&flock, "db");
        assert_eq!(visit(&flock, "db.0"), 1);
        await_losses(&flock, &[]);
    }
    flock.ok(&["rm", "db"]);
    flock.ok(&["volume", "rm", "db"]);
    deploy(&flock, "db", "", &["0"]);
}

#[test]
fn creating_a_lost_volume_again_says_that_its_data_is_gone() {
    let flock = Flock::up("recreate", 1);
    let warns = || {
        let said = flock.say(&["volume", "create", "data"]);
        let is_lost = said.err.contains("quelea volume inspect data");
        assert_eq!(said.code, i32::from(is_lost), "{said:?}");
        is_lost
    };
    assert!(!warns(), "it is new");
    assert!(!warns(), "it has its data");
    reboot(&flock, "n1", &["n1/volumes/default/data"]);
    eventually("the command names the loss", warns);
    assert!(!flock.state_dir().join("n1/volumes/default/data").exists());
}

#[test]
fn a_change_that_only_one_of_several_nodes_has_is_a_warning() {
    let flock = Flock::up("one-copy", 1);
    let warns = |label: &str| {
        let said = flock.say(&["node", "label", "n1", label]);
        assert_eq!(said.code, 0, "{said:?}");
        said.err.contains("only on n1")
    };
    assert!(!warns("a=1"));
    assert_eq!(flock.ok(&["dev", "add"]), "n2\n");
    assert!(!warns("a=2") && !warns("a-"));
    flock.sh_in("link", "ip link set n2 nomaster").unwrap();
    assert!(warns("a=3"), "n2 still counts as alive");
    eventually("n2 is dead", || flock.ok(&["node", "ls"]).contains(" dead "));
    assert!(warns("a-"));
}

#[test]
fn a_restore_that_is_never_signed_does_not_take_over_at_the_next_start() {
    let flock = Flock::up("unsigned", 2);
    flock.ok(&["node", "cordon", "n2"]);
    deploy(&flock, "db", "", &["0"]);
    let named = flock.ok(&["spec", "db"]).replace("'db'", "'web'").replace("'local'", "'named'");
    flock.ok(&["run", &flock.file("web.toml", &named)]);
    assert_eq!(visit(&flock, "web.0"), 1);
    flock.ok(&["node", "uncordon", "n2"]);
    for (volume, route) in
        [("db.0", "db/0".into()), ("data", format!("data/{}", sched::volume::NAMED))]
    {
        flock.ok(&["volume", "copy", volume, "--to", "n2"]);
        // The first half of `volume restore`.
        let mut curl = Command::new("curl");
        curl.args(["-s", "--fail-with-body", "--json", r#"{"kept":"0"}"#, "--unix-socket"]);
        curl.arg(flock.run_dir().join("nodes/n2/run/api.sock"));
        testkit::output(curl.arg(format!("http://node/v1/volumes/default/{route}/restore")))
            .unwrap();
        // Nothing passes that data on as the volume's.
        let export = format!("export {volume} {}", flock.path("out.tar"));
        for command in [export, format!("copy {volume} --to n1"), format!("move {volume} --to n1")]
        {
            let line = format!("--node n2 volume {command}");
            let said = flock.say(&Vec::from_iter(line.split(' ')));
            assert!(said.code == 1 && said.err.contains("is unfinished"), "{command}: {said:?}");
        }
    }
    assert_eq!(["db.0", "web.0"].map(|pod| visit(&flock, pod)), [2, 2]);
    crate::support::within(Duration::from_secs(90), "both restores are undone", || {
        std::thread::sleep(Duration::from_secs(1));
        let listed = flock.ok(&["volume", "ls"]);
        listed.matches("was interrupted").count() == 2 && !listed.contains("diverged")
    });
    for app in ["db", "web"] {
        flock.ok(&["restart", app]);
        assert_eq!(visit(&flock, &format!("{app}.0")), 3);
    }
}

#[test]
fn a_machine_with_a_new_disk_and_key_rejoins_and_its_replicas_wait() {
    let flock = Flock::up("rekey", 3);
    deploy(&flock, "db", "place = { require = ['node == n3'] }", &["0"]);
    let (bundle, keys) =
        (flock.run_dir().join("flock"), flock.run_dir().join("nodes/n3/credentials"));
    // The second time, the flock knows a higher generation.
    for _ in 0..2 {
        flock.reconfigure("n3", |file| {
            file.remove("join");
            erase(&flock, "n3");
            flock.line(&format!(
                "--flock {} node init n3 --out {}",
                bundle.display(),
                keys.display()
            ));
        });
        eventually("n3 knows its loss", || flock.line("--node n3 volume ls").contains("missing"));
        await_losses(&flock, &["db.0"]);
        reboot(&flock, "n3", &[]);
    }
    abandon_as_advised(&flock, "db");
    assert_eq!(visit(&flock, "db.0"), 1);
    await_losses(&flock, &[]);
}

#[test]
fn a_copy_ends_with_its_command_and_a_loss_after_a_move_is_reported() {
    let flock = Flock::up("moved-lost", 2);
    flock.line("volume create data --on n1");
    let file = flock.state_dir().join("n1/volumes/default/data/named/data/file");
    std::fs::write(&file, vec![1; 64 << 20]).unwrap();
    flock.slow("16mbit").unwrap();
    let mut copy = flock.command(&["volume", "copy", "data", "--to", "n2"]).spawn().unwrap();
    eventually("it copies", || flock.line("volume ls").contains("copying"));
    copy.kill().and_then(|()| copy.wait()).unwrap();
    eventually("it has ended", || flock.line("volume ls").contains("was cancelled"));

    std::fs::write(&file, "dear").unwrap();
    flock.line("volume move data --to n2");
    await_losses(&flock, &[]);
    flock.line("dev kill n2");
    flock.refuses("volume move data --to n1", "the move of data needs a node");
    erase(&flock, "n2/volumes/default");
    flock.line("dev start n2");
    await_losses(&flock, &["data"]);
    assert!(flock.say(&["volume", "rm", "data", "--on", "n1"]).err.contains("its last copy"));
}
