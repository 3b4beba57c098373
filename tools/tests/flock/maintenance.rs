//! Node commands that take a rack, and that wait for disruption budgets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Flock, eventually, hello_spec};

/// Three replicas with a volume each. `{}` is for their placement.
const DB: &str = r#"
app = "db"
replicas = 3
place = { {} }
update.watch = "200ms"
volume = [{ name = "data", kind = "local", size = "16Mi" }]
[[container]]
name = "db"
image = "hello"
cpu = 0.05
memory = "16Mi"
mounts = [{ volume = "data", path = "/data" }]
"#;
const ONE_PER_RACK: &str = r#"spread = [{ by = "rack", mode = "hard" }]"#;

fn run_db(flock: &Flock, place: &str) {
    flock.ok(&["run", &flock.file("db.toml", &DB.replace("{}", place))]);
}

fn node(flock: &Flock, name: &str) -> Value {
    flock.json(&["node", "inspect", name])
}

/// The nodes of an app's ready replicas, by replica.
fn hosts(flock: &Flock, app: &str) -> Vec<String> {
    let pods = flock.json(&["ps", app])["pods"].as_array().unwrap().clone();
    let ready = pods.iter().filter(|pod| pod["ready"] == true && pod["node_alive"] == true);
    ready.map(|pod| pod["node"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_label_selects_nodes_and_dead_ones_are_passed_over() {
    let flock = Flock::up("select", 4);
    assert_eq!(flock.line("node ls -l rack=r1 -o name"), "n1\nn4\n");
    flock.refuses("node cordon -l rack=r9", "no node has these labels");
    flock.refuses("node cordon n1 -l rack=r1", "cannot be used with");
    flock.refuses("node taint -l rack=r1 n2 gpu", "n2 is a node");
    flock.refuses("node label -l rack=r1", "give a change");

    flock.line("node label n4 old=yes");
    eventually("n4 has its label", || node(&flock, "n4")["labels"]["old"] == "yes");
    let labels = flock.json(&["node", "label", "-l", "rack=r1", "disk=ssd", "old-"]);
    assert_eq!(labels["nodes"], json!({ "n1": { "disk": "ssd" }, "n4": { "disk": "ssd" } }));

    eventually("both report it", || flock.line("node ls -l disk=ssd -o name") == "n1\nn4\n");
    flock.line("dev kill n4");
    eventually("n4 is dead", || node(&flock, "n4")["state"] == "dead");
    flock.refuses("node drain -l node=n4", "no node with these labels is up (n4)");
    let said = flock.say(&["node", "cordon", "-l", "disk=ssd", "--for", "1h", "-o", "json"]);
    assert!(said.code == 0 && said.err.contains("n4 is dead and is passed over"), "{said:?}");
    let answer: Value = serde_json::from_str(&said.out).unwrap();
    assert_eq!(answer["nodes"]["n1"]["wish"], "cordon");
    assert_eq!(answer["passed_over"], json!(["n4"]));
    eventually("the list shows the plan", || {
        flock.line("node ls").contains("alive, cordoned, planned absence until 20")
    });
    assert_eq!(flock.json(&["node", "uncordon", "n1"]), json!({ "wish": "" }));
    eventually("the plan has ended", || node(&flock, "n1")["away_until_ms"] == 0);
}

#[test]
fn a_reboot_names_the_missing_replica_and_gives_up_without_harm() {
    let flock = Flock::up("gate", 3);
    run_db(&flock, ONE_PER_RACK);
    let slot = hosts(&flock, "db").iter().position(|node| node == "n3").unwrap();
    flock.line("dev kill n3");
    eventually("n3 is dead", || node(&flock, "n3")["state"] == "dead");
    let before = hosts(&flock, "db");

    for command in ["reboot", "poweroff"] {
        let said = flock.say(&["node", command, "n2", "--timeout", "4"]);
        assert_eq!(said.code, 1, "{said:?}");
        for words in ["node n2 waits: ", &format!("db.{slot}"), "is withdrawn", "--force"] {
            assert!(said.err.contains(words), "{words}: {said:?}");
        }
        // The lease would last far longer.
        let own = flock.json(&["--node", "n2", "node", "inspect", "n2"]);
        assert_eq!((&own["wish"], &own["away_until_ms"]), (&json!(""), &json!(0)));
    }
    flock.refuses("node drain n2 --for 1h --timeout 3", &format!("db.{slot}"));
    assert!(flock.line("node ls").contains(", waiting, planned absence"));
    assert!(flock.line("node inspect n2").contains("waits for"));
    flock.line("node uncordon n2");
    assert_eq!(hosts(&flock, "db"), before);

    assert!(flock.line("node poweroff n2 --force --wait").contains("is off"));
}

#[test]
fn a_rack_is_drained_and_powered_off_through_one_of_its_nodes() {
    let flock = Flock::up("rack-off", 6);
    run_db(&flock, ONE_PER_RACK);
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(6, ""))]);
    let before = hosts(&flock, "db");
    let is_outside = |node: &String| node != "n1" && node != "n4";

    flock.line("--node n1 node drain -l rack=r1 --for 1h");
    for (app, count) in [("db", 2), ("hello", 6)] {
        let hosts = hosts(&flock, app);
        assert!(hosts.len() == count && hosts.iter().all(is_outside), "{app}: {hosts:?}");
    }
    flock.refuses("node poweroff -l rack=r2 --timeout 3", "default/db");
    assert!(flock.has_power("n2") && flock.has_power("n5"), "all of a rack go, or none");

    let said = flock.line("--node n1 node poweroff -l rack=r1 --for 1h --wait");
    assert_eq!(said, "node n1 is off (left)\nnode n4 is off (left)\n");
    for name in ["n1", "n4"] {
        // A node that has left or is starting has power, but its agent does not answer.
        assert_ne!(flock.json(&["--node", "n2", "node", "inspect", name])["away_until_ms"], 0);
        eventually("it starts", || flock.say(&["dev", "start", name]).code == 0);
    }
    eventually("the rack is back", || {
        let nodes = flock.say(&["--node", "n2", "node", "ls", "-l", "rack=r1"]).out;
        nodes.matches("alive, draining").count() == 2
    });
    flock.line("--node n2 node uncordon -l rack=r1");
    eventually("the replica runs where its volume is", || hosts(&flock, "db") == before);
}

#[test]
fn a_rack_reboots_side_by_side_as_far_as_the_budget_allows() {
    let flock = Flock::named("rack-reboot");
    flock.line("dev --nodes 7 --racks 3 --detach");
    flock.import_hello();
    let place = r#"require = ["node in [n1, n4, n2]"], spread = [{ by = "node", mode = "hard" }]"#;
    run_db(&flock, place);
    let mut before = hosts(&flock, "db");
    before.sort();
    assert_eq!(before, ["n1", "n2", "n4"]);

    let is_done = AtomicBool::new(false);
    let watch = || {
        let mut seen = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            seen.push(["n1", "n4", "n7"].map(|node| !flock.has_power(node)));
            thread::sleep(Duration::from_millis(20));
        }
        seen
    };
    let (said, off) = thread::scope(|scope| {
        let watcher = scope.spawn(watch);
        let words = ["--node", "n1", "node", "reboot", "-l", "rack=r1", "--timeout", "90"];
        let said = flock.with_firmware(7, Duration::from_secs(6), || flock.say(&words));
        is_done.store(true, Ordering::Relaxed);
        (said.unwrap(), watcher.join().unwrap())
    });
    assert!(said.code == 0 && said.out.matches("is back").count() == 3, "{said:?}");
    assert!(off.iter().all(|[n1, n4, _]| !(*n1 && *n4)), "two replicas were down");
    assert!(off.iter().any(|[n1, n4, n7]| *n7 && (*n1 || *n4)), "they went one at a time");
    assert_eq!(hosts(&flock, "db").len(), 3);
    assert_eq!(flock.line("node ls").matches("alive,").count(), 0, "no mark is left");
}
