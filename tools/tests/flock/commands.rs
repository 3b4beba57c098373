//! Commands that start, stop or trigger an app do what they report: after a rollback, after the
//! app has ended, and when given twice.

mod habits;

use serde_json::Value;

use crate::support::{Flock, eventually};

fn flock(test: &str) -> Flock {
    let flock = Flock::named(test);
    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    flock.import_tools();
    flock
}

/// Writes the spec of an app that runs a shell script, and returns its path.
fn spec(flock: &Flock, app: &str, top: &str, script: &str, more: &str) -> String {
    let container =
        format!("name = \"c\"\nimage = \"tools\"\ncommand = [\"sh\", \"-c\", \"{script}\"]");
    flock.file("app.toml", &format!("app = \"{app}\"\n{top}\n[[container]]\n{container}\n{more}"))
}

fn claim(flock: &Flock, app: &str) -> Value {
    flock.pods("n1", app)[0]["claim"].clone()
}

#[test]
fn commands_after_a_rollback_keep_the_version_that_serves() {
    let flock = flock("undone");
    let (good, probe) = ("exec hello", "ready = { tcp = \":8080\", every = \"100ms\" }");
    flock.ok(&["run", &spec(&flock, "web", "", good, probe)]);
    let commands: [&[&[&str]]; 3] =
        [&[&["stop", "web"], &["start", "web"]], &[&["restart", "web"]], &[&["scale", "web", "2"]]];
    for sequence in commands {
        assert_eq!(flock.say(&["run", &spec(&flock, "web", "", "exit 1", probe)]).code, 3);
        assert_eq!(flock.json(&["pause", "web"])["outcome"], "unchanged");
        assert!(flock.say(&["resume", "web"]).err.contains("was rolled back"));
        for command in sequence {
            flock.ok(command);
        }
        assert!(flock.ok(&["spec", "web"]).contains(good), "{sequence:?}");
    }
    assert_eq!(flock.json(&["resume", "web"])["outcome"], "unchanged");
    flock.ok(&["stop", "web"]);
    assert_eq!(flock.json(&["rollback", "web", "--generation", "1"])["outcome"], "stopped");
}

#[test]
fn an_app_that_has_ended_starts_again() {
    let flock = flock("ended");
    flock.ok(&["run", &spec(&flock, "sums", "kind = \"job\"", "exit 0", "")]);
    eventually("it has completed", || {
        flock.json(&["ps", "sums"])["apps"][0]["phase"] == "completed"
    });
    let first = claim(&flock, "sums");
    assert_eq!(flock.json(&["start", "sums"])["outcome"], "completed");
    eventually("it has another pod", || claim(&flock, "sums") != first);

    let once = spec(&flock, "once", "", "exit 1", "restart = \"never\"");
    assert_eq!(flock.say(&["run", &once]).code, 1);
    eventually("it has failed", || flock.json(&["ps", "once"])["apps"][0]["phase"] == "failed");
    let again = flock.say(&["run", &once]);
    assert!(again.code == 1 && again.err.contains("running it again"), "{again:?}");
}

#[test]
fn run_now_twice_runs_twice() {
    let flock = flock("twice");
    let yearly = "kind = \"cron\"\nschedule = \"0 0 29 2 *\"";
    flock.ok(&["run", &spec(&flock, "report", yearly, "echo run $QUELEA_SLOT", "")]);
    let runs = [(); 2].map(|()| flock.json(&["run-now", "report"])["run"].as_u64().unwrap());
    assert!(runs[0] < runs[1], "{runs:?}");
    let line = format!("run {}\n", runs[1]);
    eventually("the second has run", || flock.say(&["logs", "report"]).out.contains(&line));
}

#[test]
fn a_restored_service_starts_after_its_migration() {
    let old = flock("migrated");
    old.ok(&["run", &spec(&old, "migrate", "kind = \"job\"", "exit 0", "")]);
    old.ok(&["run", &spec(&old, "seed", "kind = \"job\"", "exit 0", "")]);
    old.ok(&["run", &spec(&old, "web", "before = [\"migrate\"]", "exec sleep 999", "")]);
    old.ok(&["run", &spec(&old, "admin", "before = [\"seed\"]", "exec sleep 999", "")]);
    old.ok(&["rm", "seed"]);
    let backup = old.dir.join("backup").display().to_string();
    old.ok(&["backup", &backup]);

    let new = Flock::named("remigrated");
    let keys = new.dir.join("flock").display().to_string();
    new.ok(&["restore", &backup, "--out", &keys]);
    new.ok(&["dev", "--nodes", "1", "--detach", "--bundle", &keys]);
    let restored = new.say(&["restore", &backup]);
    let blocked = "default/admin waits for default/seed, which is not in the backup";
    assert!(restored.code == 1 && restored.err.contains(blocked), "{restored:?}");
    assert_eq!(new.pods("n1", "web")[0]["ready"], true);
}
