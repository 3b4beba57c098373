//! The agent crashes at each step of a pod's launch and teardown. Its successor finishes or cleans
//! up, reports it, and leaves nothing behind.

use std::path::PathBuf;

use crate::support::{Flock, eventually, hello_spec, pids_with};

fn node(flock: &Flock) -> PathBuf {
    flock.run_dir().join("nodes/n2")
}

/// Makes the agent of n2 crash when it next reaches this step.
fn arm(flock: &Flock, step: &str) {
    std::fs::write(node(flock).join("run/fall"), step).unwrap();
}

fn crashed(flock: &Flock, step: &str) {
    eventually(&format!("the agent of n2 fell at {step}"), || {
        !node(flock).join("run/fall").exists()
    });
}

/// An app of one replica that only n2 may run.
fn spec(app: &str, image: &str) -> String {
    hello_spec(1, "[place]\nrequire = [\"rack == r2\"]\n")
        .replace("app = \"hello\"", &format!("app = \"{app}\""))
        .replace("image = \"hello\"", &format!("image = \"{image}\""))
}

fn start(flock: &Flock, app: &str, image: &str) {
    let file = flock.file(&format!("{app}.toml"), &spec(app, image));
    flock.ok(&["--node", "n1", "run", "--detach", &file]);
}

fn ready(flock: &Flock, app: &str) {
    eventually(&format!("{app} is ready"), || {
        let pods = flock.pods("n1", app);
        pods.len() == 1 && pods[0]["ready"] == true && pods[0]["node_alive"] == true
    });
}

fn names(dir: PathBuf) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Lists all pod resources on n2.
fn traces(flock: &Flock) -> Vec<String> {
    let mut found = names(node(flock).join("run/pods"));
    found
        .extend(names(PathBuf::from("/var/lib/quelea-dev").join(&flock.name).join("n2/images/up")));
    let pid = std::fs::read_to_string(node(flock).join("pid")).unwrap();
    let pid = pid.trim();
    let mounts = std::fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    let run = node(flock).join("run").display().to_string();
    found.extend(mounts.lines().filter(|line| line.contains(&run)).map(str::to_owned));

    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let mine = namespace(pid);
    let shims = pids_with("quelea-shim shim").into_iter().map(|pid| pid.to_string());
    found.extend(shims.filter(|pid| namespace(pid) == mine).map(|pid| format!("shim {pid}")));
    let state = flock.json(&["--node", "n2", "nodes"]);
    assert_eq!(state["answered_by"], "n2");
    let agents = pids_with(&format!("agent --config {}", node(flock).join("node.toml").display()));
    assert_eq!(agents.len(), 1, "one agent");
    // Two TUNs are the node's own: its interface and its name server's.
    let fds = std::fs::read_dir(format!("/proc/{}/fd", agents[0])).unwrap().flatten();
    let links = fds.filter_map(|fd| std::fs::read_link(fd.path()).ok());
    let tuns = links.filter(|link| link.ends_with("net/tun")).count();
    found.extend((2..tuns).map(|n| format!("TUN {n}")));
    for tree in ["pods", "shims"] {
        for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"] {
            for cgroup in names(root.into()) {
                let dir = PathBuf::from(root).join(&cgroup).join(tree);
                if cgroup == own_cgroup(flock) {
                    let dirs = std::fs::read_dir(dir).into_iter().flatten().flatten();
                    let dirs = dirs.filter(|entry| entry.path().is_dir());
                    found.extend(dirs.map(|entry| entry.path().display().to_string()));
                }
            }
        }
    }
    found
}

/// The name of n2's cgroup.
fn own_cgroup(flock: &Flock) -> String {
    let dev: serde_json::Value =
        serde_json::from_slice(&std::fs::read(flock.run_dir().join("flock.json")).unwrap())
            .unwrap();
    let nodes = dev["nodes"].as_array().unwrap();
    let n2 = nodes.iter().find(|node| node["name"] == "n2").unwrap();
    n2["cgroup"].as_str().unwrap().to_owned()
}

fn nothing_is_left(flock: &Flock, step: &str) {
    let mut left = traces(flock);
    for _ in 0..600 {
        if left.is_empty() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
        left = traces(flock);
    }
    panic!("left after 30 s of what fell at {step}: {left:?}");
}

#[test]
fn interrupted_fetch_is_resumed() {
    let flock = Flock::up("fetches", 2);
    flock.import_tools();
    // The first pod of an image on n2 fetches it. `tools` has no `hello`, so the attempt to start
    // it shows that the fetch completed.
    for (step, app, image) in [("fetching", "first", "hello"), ("fetched", "second", "tools")] {
        arm(&flock, step);
        start(&flock, app, image);
        crashed(&flock, step);
        if image == "hello" {
            ready(&flock, app);
            let why = flock.ok(&["--node", "n1", "why", app]);
            // A small blob can arrive before the claim that says "pulling" is on disk.
            let steps = ["stopped while pulling the pod's image", "stopped while admitting"];
            assert!(steps.iter().any(|words| why.contains(words)), "{why}");
        } else {
            flock.reason(app, &["neither the spec nor the image"]);
        }
        flock.ok(&["--node", "n1", "stop", app]);
        nothing_is_left(&flock, step);
    }
}

/// Crashes the agent at each step. At most four, because five crashes in a minute start maintenance
/// mode.
fn launches(flock: &Flock, steps: &[&str], words: &str) {
    assert!(steps.len() <= 4);
    for step in steps {
        arm(flock, step);
        start(flock, step, "hello");
        crashed(flock, step);
        ready(flock, step);
        let why = flock.ok(&["--node", "n1", "why", step]);
        assert!(why.contains(words), "{step}: {why}");
        let events = flock.ok(&["--node", "n2", "events"]);
        let told = events.contains(&format!("pod/{step}.0")) && events.contains(words);
        assert!(told || words.is_empty(), "{step}: {events}");
        if words.is_empty() {
            let pods = flock.pods("n1", step);
            assert!(pods[0]["restarts"] == 0 && !why.contains("stopped while"), "{pods:?} {why}");
        }
        flock.ok(&["--node", "n1", "stop", step]);
        nothing_is_left(flock, step);
    }
}

#[test]
fn launch_interrupted_before_its_mounts_is_cleaned_up() {
    let flock = Flock::up("early", 2);
    launches(&flock, &["files", "userns"], "stopped while starting the pod");
}

#[test]
fn launch_interrupted_before_its_shim_is_cleaned_up() {
    let flock = Flock::up("late", 2);
    launches(&flock, &["root", "network", "overlay"], "stopped while starting the pod");
}

#[test]
fn pod_with_a_live_shim_keeps_running() {
    let flock = Flock::up("lives", 2);
    launches(&flock, &["shim", "prepared", "running"], "");
}

#[test]
fn offer_accepted_just_before_a_crash_is_placed_again() {
    let flock = Flock::up("offer", 2);
    // The claim may or may not have reached the disk or n1.
    for step in ["admitted", "directory"] {
        arm(&flock, step);
        start(&flock, step, "hello");
        crashed(&flock, step);
        ready(&flock, step);
        flock.ok(&["--node", "n1", "stop", step]);
        nothing_is_left(&flock, step);
    }
}

#[test]
fn crash_during_teardown_leaves_nothing_behind() {
    let flock = Flock::up("ends", 2);
    for step in ["teardown", "killed", "unmounted"] {
        start(&flock, step, "hello");
        ready(&flock, step);
        arm(&flock, step);
        flock.ok(&["--node", "n1", "stop", "--detach", step]);
        crashed(&flock, step);
        eventually(&format!("{step} is gone"), || flock.pods("n1", step).is_empty());
        nothing_is_left(&flock, step);
    }
}
