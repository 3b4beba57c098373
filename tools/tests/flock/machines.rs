//! Node operations: cordon, drain, power, graceful restarts, maintenance, adoption and paused
//! machines.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use compact::BTreeMap;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::{Flock, eventually, hello_spec, pids_with};

/// Ready replicas on a node, or on all nodes.
fn ready_on(pods: &[Value], node: Option<&str>) -> usize {
    let here = |pod: &&Value| node.is_none_or(|node| pod["node"] == node);
    let ready = |pod: &&Value| pod["ready"] == true && pod["node_alive"] == true;
    pods.iter().filter(here).filter(ready).count()
}

fn count_on(pods: &[Value], node: &str) -> usize {
    pods.iter().filter(|pod| pod["node"] == node).count()
}

fn node_toml(flock: &Flock, node: &str) -> PathBuf {
    flock.run_dir().join("nodes").join(node).join("node.toml")
}

fn agent_of(flock: &Flock, node: &str) -> Option<Pid> {
    let agent = format!("agent --config {}", node_toml(flock, node).display());
    pids_with(&agent).first().map(|pid| Pid::from_raw(*pid))
}

/// Ends a node's agent and waits until its PID 1 has started another.
fn another_agent(flock: &Flock, node: &str, signal: Signal) {
    let before = agent_of(flock, node).unwrap();
    kill(before, signal).unwrap();
    eventually("another agent runs", || agent_of(flock, node).is_some_and(|pid| pid != before));
}

fn node(flock: &Flock, from: &str, name: &str) -> Value {
    let said = flock.say(&["--node", from, "node", name, "-o", "json"]);
    serde_json::from_str(&said.out).unwrap_or(Value::Null)
}

fn claims(pods: &[Value]) -> BTreeMap<String, (String, u64)> {
    let of = |p: &Value| {
        let text = |key: &str| p[key].as_str().unwrap().to_owned();
        (text("claim"), (text("node"), p["restarts"].as_u64().unwrap()))
    };
    pods.iter().map(of).collect()
}

#[test]
fn a_cordon_keeps_pods_a_drain_moves_them_and_both_outlive_the_agent() {
    let flock = Flock::up("cordon", 3);
    let spec = flock.file("hello.toml", &hello_spec(3, ""));
    flock.ok(&["run", &spec]);
    let before = count_on(&flock.pods("n1", "hello"), "n3");
    let said = flock.ok(&["cordon", "n3"]);
    assert!(said.contains("no new pods"), "{said}");
    let shown = |word: &str| flock.ok(&["--node", "n1", "nodes"]).contains(word);
    eventually("n1 shows it", || shown("alive, cordoned"));
    let spec = flock.file("hello.toml", &hello_spec(8, ""));
    flock.ok(&["run", &spec]);
    assert_eq!(count_on(&flock.pods("n1", "hello"), "n3"), before, "it kept what it had");

    let boot = node(&flock, "n1", "n3")["boot"].as_u64();
    another_agent(&flock, "n3", Signal::SIGKILL);
    eventually("the new agent says so too", || {
        let n3 = node(&flock, "n1", "n3");
        n3["wish"] == "cordon" && n3["boot"].as_u64() > boot && n3["state"] == "alive"
    });

    let said = flock.ok(&["drain", "n3", "--timeout", "60"]);
    assert!(said.contains("is drained"), "{said}");
    let pods = flock.pods("n1", "hello");
    assert_eq!(count_on(&pods, "n3"), 0);
    eventually("eight are ready elsewhere", || ready_on(&flock.pods("n1", "hello"), None) == 8);
    assert!(shown("alive, draining"));
    flock.ok(&["uncordon", "n3"]);
    eventually("it takes pods again", || !shown("draining"));
    let spec = flock.file("hello.toml", &hello_spec(11, ""));
    flock.ok(&["run", &spec]);
    assert_eq!(count_on(&flock.pods("n1", "hello"), "n3"), 3);

    // With no other node to move to, the drain lists what is left and continues.
    flock.ok(&["cordon", "n1"]);
    flock.ok(&["cordon", "n2"]);
    let said = flock.say(&["drain", "n3", "--timeout", "1"]);
    let why = "running, blocks the drain on n3: 0 of 3 nodes";
    assert!(said.err.contains(why) && flock.ok(&["why", "hello"]).contains(why), "{said:?}");
    assert!(said.code == 1 && said.err.contains("default/hello."), "{said:?}");
    assert!(said.err.contains("quelea node uncordon n3"), "{said:?}");
    assert_eq!(flock.say(&["--detailed-exitcode", "drain", "n3", "--timeout", "1"]).code, 5);
    let said = flock.say(&["drain", "n9"]);
    assert!(said.code == 1 && said.err.contains("no node n9"), "{said:?}");
}

#[test]
fn a_drain_is_watched_through_another_node_when_its_own_dies() {
    let flock = Flock::up("drainer", 3);
    flock.line("cordon n1");
    flock.line("cordon n2");
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(2, ""))]);
    let log = flock.path("log");
    let mut drain = flock.command(&["--node", "n1", "drain", "n3"]);
    let mut drain = drain.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("the drain waits", || said().contains("blocks the drain"));
    flock.line("dev kill n1");
    flock.line("--node n2 uncordon n2");
    assert!(drain.wait().unwrap().success() && said().contains("watching through"), "{}", said());
    assert_eq!(ready_on(&flock.pods("n2", "hello"), Some("n2")), 2);
}

#[test]
fn a_node_in_a_minority_does_not_report_an_app_as_stopped() {
    let flock = Flock::up("outvoted", 3);
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(3, ""))]);
    for name in ["n2", "n3"] {
        flock.ok(&["dev", "kill", name]);
        eventually("it is dead", || node(&flock, "n1", name)["state"] == "dead");
    }
    let problem = "node n1 reaches only 1 of 3 nodes";
    flock.line("--node n1 stop hello --detach");
    eventually("n1's replica is gone", || count_on(&flock.pods("n1", "hello"), "n1") == 0);
    for command in ["stop hello", "rm hello"] {
        let line = format!("--node n1 --detailed-exitcode {command} --timeout 2");
        let said = flock.say(&Vec::from_iter(line.split(' ')));
        assert!(said.code == 5 && said.err.contains(problem), "{said:?}");
        assert!(!said.err.contains("is stopped") && !said.err.contains("is deleted"), "{said:?}");
    }
}

#[test]
fn graceful_agent_exit_leaves_its_pods_running() {
    let flock = Flock::up("goodbye", 3);
    let spec = flock.file("hello.toml", &hello_spec(6, ""));
    flock.ok(&["run", &spec]);
    let before = claims(&flock.pods("n1", "hello"));
    let cursor = flock.ok(&["--node", "n1", "events", "-o", "json"]).lines().count();
    another_agent(&flock, "n2", Signal::SIGTERM);
    eventually("n2 is back with its pods", || {
        let pods = flock.pods("n1", "hello");
        node(&flock, "n1", "n2")["state"] == "alive" && ready_on(&pods, None) == 6
    });
    assert_eq!(claims(&flock.pods("n1", "hello")), before, "nothing moved, nothing restarted");
    let events = flock.ok(&["--node", "n1", "events", "-o", "json"]);
    let about: Vec<&str> =
        events.lines().skip(cursor).filter(|line| line.contains("node/n2")).collect();
    assert!(about.iter().any(|line| line.contains("\"NodeLeft\"")), "{about:?}");
    let bad = |line: &&&str| line.contains("NodeSuspect") || line.contains("NodeDead");
    assert_eq!(about.iter().find(bad), None, "{about:?}");
}

#[test]
fn a_machine_that_is_powered_off_is_drained_first() {
    let flock = Flock::up("power", 3);
    let spec = flock.file("hello.toml", &hello_spec(6, ""));
    flock.ok(&["run", &spec]);
    let said = flock.ok(&["--node", "n1", "poweroff", "n3", "--wait", "--timeout", "60"]);
    assert!(said.contains("is off (left)"), "{said}");
    let pods = flock.pods("n1", "hello");
    assert_eq!((count_on(&pods, "n3"), ready_on(&pods, None)), (0, 6), "{pods:?}");
    eventually("its power is off", || flock.say(&["dev", "start", "n3"]).code == 0);
    eventually("it is back and takes pods", || {
        let n3 = node(&flock, "n1", "n3");
        n3["state"] == "alive" && n3["draining"] == false && n3["wish"] == ""
    });
}

#[test]
fn crash_looping_agent_enters_maintenance_with_a_reason() {
    let flock = Flock::up("falls", 2);
    let spec = flock.file("hello.toml", &hello_spec(2, ""));
    flock.ok(&["run", &spec]);
    let maintenance = || {
        let n2 = node(&flock, "n1", "n2");
        let conditions = n2["conditions"].as_array().cloned().unwrap_or_default();
        conditions
            .iter()
            .filter_map(|c| c.as_str())
            .find(|c| c.starts_with("maintenance: "))
            .map(str::to_owned)
    };
    let start = Instant::now();
    while maintenance().is_none() {
        if let Some(pid) = agent_of(&flock, "n2")
            && !pids_with("--maintenance").contains(&pid.as_raw())
        {
            let _ = kill(pid, Signal::SIGKILL);
        }
        assert!(start.elapsed() < Duration::from_secs(40), "no maintenance");
        std::thread::sleep(Duration::from_millis(30));
    }
    let reason = maintenance().unwrap();
    assert!(reason.contains("crashed 5 times"), "{reason}");
    assert!(flock.ok(&["--node", "n1", "nodes"]).contains("alive, maintenance"));
    let n2 = node(&flock, "n1", "n2");
    assert_eq!((n2["cpu_milli"].as_u64(), n2["memory_bytes"].as_u64()), (Some(0), Some(0)));
    eventually("both replicas are on n1", || ready_on(&flock.pods("n1", "hello"), Some("n1")) == 2);
    // The node itself is reachable and reports the same state as its peers.
    assert_eq!(node(&flock, "n2", "n2")["name"], "n2");
    let said = flock.say(&["adopt", "n2", "--name", "n1"]);
    assert!(said.code == 1 && said.err.contains("already"), "{said:?}");
    flock.ok(&["retry", "n2"]);
    eventually("it serves again", || {
        let n2 = node(&flock, "n1", "n2");
        maintenance().is_none() && n2["cpu_milli"].as_u64() > Some(0) && n2["draining"] == false
    });
    eventually("nothing runs twice", || flock.pods("n1", "hello").len() == 2);
    let said = flock.say(&["retry", "n2"]);
    assert!(said.code == 1 && said.err.contains("not in maintenance"), "{said:?}");
}

#[test]
fn a_machine_in_maintenance_is_adopted() {
    let flock = Flock::up("adopt", 2);
    let path = node_toml(&flock, "n2");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("maintenance = false", "maintenance = true")).unwrap();
    another_agent(&flock, "n2", Signal::SIGKILL);
    eventually("n2 waits for an operator", || {
        flock.ok(&["--node", "n1", "nodes"]).contains("alive, maintenance")
    });
    flock.ok(&["--node", "n1", "label", "n2", "disk=ssd"]);
    let said = flock.say(&["adopt", "n2", "--name", "n7", "--label", "rack"]);
    assert!(said.code == 1 && said.err.contains("is not KEY=VALUE"), "{said:?}");
    let said = flock.ok(&["--node", "n1", "adopt", "n2", "--name", "n7", "--label", "rack=r9"]);
    assert!(said.contains("n7 is up; configuration saved in"), "{said}");
    let n7 = node(&flock, "n1", "n7");
    assert_eq!(
        (&n7["labels"]["rack"], &n7["label_from"]["rack"]),
        (&"r9".into(), &"node.toml".into())
    );
    assert_eq!(node(&flock, "n1", "n2")["state"], "left");
    flock.ok(&["--node", "n1", "forget", "n2"]);
    eventually("n2 is forgotten", || node(&flock, "n1", "n2").is_null());
    // A later machine with this name does not inherit the labels.
    eventually("its labels go", || flock.ok(&["--node", "n1", "audit"]).contains("unlabel"));
    let said = flock.say(&["--node", "n1", "forget", "a/b"]);
    assert!(said.err.contains("no node is named \"a/b\""), "{}", said.err);
    let said = flock.say(&["--node", "n1", "forget", "n7"]);
    assert!(said.code == 1 && said.err.contains("is alive"), "{said:?}");

    // Its cgroup has its new name and is removed with the flock.
    let text = std::fs::read_to_string(flock.run_dir().join("flock.json")).unwrap();
    let known: serde_json::Value = serde_json::from_str(&text).unwrap();
    let n1 = known["nodes"][0]["cgroup"].as_str().unwrap().to_owned();
    let Some(cgroups) = containers::cgroup::Cgroups::probe() else { return };
    assert!(cgroups.root.join(n1.replace("n1", "n7")).exists());
    flock.ok(&["dev", "stop"]);
    let flock_s = n1.trim_end_matches("n1");
    let left = std::fs::read_dir(&cgroups.root).unwrap().flatten();
    let left: Vec<_> = left
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.starts_with(flock_s))
        .collect();
    assert_eq!(left, Vec::<String>::new());
}

#[test]
fn agent_waits_for_its_network_configuration() {
    let flock = Flock::up("address", 2);
    let path = node_toml(&flock, "n2");
    let text = std::fs::read_to_string(&path).unwrap();
    let without: String = text
        .lines()
        .filter(|line| !line.starts_with("address") && !line.starts_with("name"))
        .map(|line| format!("{line}\n"))
        .collect();
    std::fs::write(&path, without).unwrap();
    another_agent(&flock, "n2", Signal::SIGKILL);
    let dir = flock.run_dir().join("nodes/n2");
    eventually("it says what it waits for", || {
        std::fs::read_to_string(dir.join("agent.log")).unwrap().contains("waiting for an address")
    });
    std::fs::write(dir.join("run/boot"), "label=rack=kernel\nlabel=site=kernel\nstate=memory\n")
        .unwrap();
    let net =
        "device=eth0\naddress=10.77.0.2\nlabel=site=dhcp\nlabel=zone=z1\nseed=10.77.0.1:7400\n";
    std::fs::write(dir.join("run/net"), net).unwrap();
    eventually("n2 is back", || {
        let n2 = node(&flock, "n1", "n2");
        n2["state"] == "alive" && n2["labels"]["zone"] == "z1"
    });
    let n2 = node(&flock, "n1", "n2");
    assert_eq!(n2["label_from"]["zone"], "network");
    assert_eq!(
        (&n2["labels"]["site"], &n2["label_from"]["site"]),
        (&"kernel".into(), &"kernel command line".into())
    );
    assert_eq!(n2["label_from"]["rack"], "node.toml");
    assert_eq!(n2["boot_state"], "memory");
    let text = flock.ok(&["--node", "n1", "node", "n2"]);
    assert!(text.contains("label       zone=z1 (from network)"), "{text}");
}

/// Every process of a node: those in the PID namespace of its PID 1.
fn processes(flock: &Flock, node: &str) -> Vec<Pid> {
    let path = flock.run_dir().join("nodes").join(node).join("pid");
    let init = std::fs::read_to_string(path).unwrap();
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let ours = namespace(init.trim()).unwrap();
    let mut pids = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        // A pod's own PID namespace is a child of the node's.
        if let Ok(pid) = name.parse::<i32>()
            && namespace(&name).is_some_and(|ns| ns == ours || is_descendant(&name, init.trim()))
        {
            pids.push(Pid::from_raw(pid));
        }
    }
    pids
}

/// Whether one process descends from another.
fn is_descendant(pid: &str, ancestor: &str) -> bool {
    let mut pid = pid.to_owned();
    for _ in 0..32 {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let after = stat.rsplit(')').next().unwrap_or_default();
        let Some(parent) = after.split_whitespace().nth(1) else { return false };
        if parent == ancestor {
            return true;
        }
        pid = parent.to_owned();
    }
    false
}

#[test]
fn paused_node_keeps_its_pods_after_a_short_outage() {
    let flock = Flock::up("frozen", 3);
    let spec = flock.file("hello.toml", &hello_spec(6, ""));
    flock.ok(&["run", &spec]);
    eventually("n3 has two", || count_on(&flock.pods("n1", "hello"), "n3") == 2);
    let frozen = processes(&flock, "n3");
    assert!(frozen.len() >= 5, "PID 1, an agent, shims and programs: {frozen:?}");
    for pid in &frozen {
        kill(*pid, Signal::SIGSTOP).unwrap();
    }
    let since = Instant::now();
    eventually("the others have taken over", || {
        let pods = flock.pods("n1", "hello");
        let elsewhere: Vec<Value> = pods.into_iter().filter(|p| p["node"] != "n3").collect();
        ready_on(&elsewhere, None) == 6 && since.elapsed() > Duration::from_secs(4)
    });
    for pid in &frozen {
        kill(*pid, Signal::SIGCONT).unwrap();
    }
    let resumed = Instant::now();
    eventually("each slot has one pod again", || {
        let pods = flock.pods("n1", "hello");
        let alive = node(&flock, "n1", "n3")["state"] == "alive";
        alive && pods.len() == 6 && ready_on(&pods, None) == 6
    });
    eprintln!("settled {:?} after it went on", resumed.elapsed());
    assert_eq!(count_on(&flock.pods("n1", "hello"), "n3"), 2, "the originals stay");
    let events = flock.ok(&["--node", "n3", "events"]);
    assert!(events.contains("are marked not ready until"), "{events}");
}

#[test]
fn an_app_goes_where_an_operator_has_put_a_label() {
    let flock = Flock::up("label", 3);
    let spec = flock.file("hello.toml", &hello_spec(1, "[place]\nrequire = [\"disk == ssd\"]\n"));
    flock.ok(&["run", &spec, "--detach"]);
    eventually("no node has the label", || flock.ok(&["why", "hello"]).contains("disk == ssd"));
    let said = flock.ok(&["--node", "n1", "label", "n2", "disk=ssd", "zone=b"]);
    assert!(said.contains("n2 has disk=ssd, zone=b from operators"), "{said}");
    let on_n2 = || flock.pods("n1", "hello").iter().any(|pod| pod["node"] == "n2");
    eventually("it runs on n2", on_n2);
    // The label survives an agent restart and can be removed again.
    flock.ok(&["dev", "kill", "n2"]);
    flock.ok(&["dev", "start", "n2"]);
    let shown = || flock.say(&["--node", "n1", "node", "n2"]).out;
    eventually("n2 is back", || shown().contains("disk=ssd (from an operator)"));
    assert!(flock.ok(&["label", "n2", "zone-"]).contains("n2 has disk=ssd from operators"));
    eventually("the zone is gone", || !shown().contains("zone="));
    for (args, words) in [
        (["label", "n2", "rack-"], "has the label rack from"),
        (["label", "n2", "zone-"], "has no label zone"),
        (["label", "n2", "node=x"], "always the node's name"),
        (["label", "n9", "a=b"], "n9"),
        (["label", "n2", "a"], "not KEY=VALUE"),
    ] {
        let refused = flock.say(&args);
        assert!(refused.code != 0 && refused.err.contains(words), "{args:?}: {}", refused.err);
    }
    let audit = flock.ok(&["audit", "-o", "json"]);
    assert!(audit.contains("node/n2") && audit.contains("\"label\""), "{audit}");
}
