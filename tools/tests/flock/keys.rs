//! Gossip key rotation in a running flock, and eviction of a node.

use client::Endpoint;
use hyper::Method;

use crate::support::{Flock, eventually, hello_spec};
use crate::trust::{beside_n1, https, status_of};

fn states(flock: &Flock, node: &str) -> Vec<(String, String)> {
    let nodes = flock.json(&["--node", node, "nodes"]);
    let field = |n: &serde_json::Value, name: &str| n[name].as_str().unwrap().to_owned();
    let nodes = nodes["nodes"].as_array().unwrap();
    nodes.iter().map(|n| (field(n, "name"), field(n, "state"))).collect()
}

fn all_alive(flock: &Flock, count: usize) -> bool {
    let states = states(flock, "n1");
    states.len() == count && states.iter().all(|(_, state)| state == "alive")
}

/// Files below a directory that hold some bytes.
fn files_with(dir: &std::path::Path, bytes: &[u8]) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            found.extend(files_with(&entry.path(), bytes));
        } else if kind.is_file() {
            let content = match std::fs::read(entry.path()) {
                // The agent renames its temporary files meanwhile.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                result => result.unwrap(),
            };
            if content.windows(bytes.len()).any(|window| window == bytes) {
                found.push(entry.path());
            }
        }
    }
    found
}

#[test]
fn key_rotates_without_downtime_and_locks_out_an_evicted_node() {
    let flock = Flock::up("keys", 4);
    let spec = flock.file("hello.toml", &hello_spec(2, ""));
    flock.ok(&["run", &spec]);
    let pids = crate::support::pids_with(&flock.name).len();
    let said = flock.ok(&["--node", "n2", "keys", "rotate"]);
    assert!(said.contains("key 2 is used by 4 nodes"), "{said}");
    for stand in flock.json(&["keys"]).as_array().unwrap() {
        assert_eq!((stand["accepts"][0].as_u64(), stand["uses"].as_u64()), (Some(2), Some(2)));
        assert_eq!(stand["accepts"].as_array().unwrap().len(), 1);
    }
    // No node failed and no pod moved.
    assert!(all_alive(&flock, 4));
    for node in ["n1", "n2", "n3", "n4"] {
        let events = flock.ok(&["--node", node, "events", "-o", "json"]);
        assert!(
            events.contains("gossip is now encrypted with key 2; accepted keys: 2"),
            "{events}"
        );
        let fell = |reason: &str| reason == "NodeDead" || reason == "NodeSuspect";
        for event in events.lines() {
            let event: serde_json::Value = serde_json::from_str(event).unwrap();
            assert!(!fell(event["reason"].as_str().unwrap()), "{events}");
        }
    }
    assert_eq!(crate::support::pids_with(&flock.name).len(), pids);
    assert_eq!(flock.pods("n1", "hello").len(), 2);
    assert!(flock.pods("n1", "hello").iter().all(|pod| pod["restarts"] == 0));

    // A node that restarts has the new key; one that is down would be left behind.
    flock.ok(&["dev", "kill", "n4"]);
    eventually("n4 is dead", || !all_alive(&flock, 4));
    eventually("n4 is seen as dead", || {
        states(&flock, "n1").contains(&("n4".into(), "dead".into()))
    });
    let refused = flock.say(&["keys", "rotate"]);
    assert_ne!(refused.code, 0);
    assert!(refused.err.contains("n4 is down and would be left behind"), "{}", refused.err);
    flock.ok(&["dev", "start", "n4"]);
    eventually("n4 is back", || all_alive(&flock, 4));

    // A node that has credentials but never joined would need new ones.
    let bundle = flock.run_dir().join("flock");
    bundle::Bundle::open(&bundle).unwrap().issue_node("n5", &flock.run_dir().join("n5")).unwrap();
    let refused = flock.say(&["keys", "rotate"]);
    assert!(refused.err.contains("is unknown to"), "{}", refused.err);
    assert!(flock.ok(&["keys", "rotate", "--without", "n5"]).contains("n5 was left behind"));
    bundle::Bundle::open(&bundle).unwrap().certify(records::Key::NodeKey("n5"), None).unwrap();

    // Interrupted after one node got the key: the same command resumes, but cannot evict a node
    // that may have it.
    let next = bundle::Bundle::open(&bundle).unwrap().keys().unwrap().next([]).unwrap();
    next.write(&bundle.join(identity::rotation::NEXT_FILE)).unwrap();
    let n2 = Endpoint::Unix(flock.run_dir().join("nodes/n2/run/api.sock"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let [accept, ..] = next.steps().unwrap();
    let told = n2.post::<identity::rotation::KeyStatus>("/v1/keys", &accept);
    assert_eq!(runtime.block_on(told).unwrap().accepts.len(), 2);
    let late = flock.say(&["keys", "rotate", "--evict", "n3"]);
    assert!(late.err.contains("may have given n3 the new key"), "{}", late.err);
    let on = flock.ok(&["keys", "rotate"]);
    assert!(on.contains("resuming"), "{on}");

    let said = flock.ok(&["--node", "n1", "keys", "rotate", "--evict", "n3"]);
    assert!(said.contains("n3 is evicted"), "{said}");
    let names = |node: &str| -> Vec<String> {
        states(&flock, node).into_iter().map(|(name, _)| name).collect()
    };
    eventually("n3 is no member any more", || {
        ["n1", "n2", "n4"].iter().all(|node| names(node) == ["n1", "n2", "n4"])
    });
    eventually("n3 sees nobody", || {
        states(&flock, "n3").iter().filter(|(_, state)| state == "alive").count() == 1
    });
    // No records flow to or from the evicted node.
    flock.ok(&["stop", "hello", "--detach"]);
    eventually("the others know", || {
        flock.json(&["--node", "n2", "ps"])["apps"][0]["stopped"] == true
    });
    assert_eq!(flock.json(&["--node", "n3", "ps"])["apps"][0]["stopped"], false);

    // The newest key is in the files of three nodes and the bundle, but not on n3 or in any map.
    let ring = std::fs::read_to_string(flock.run_dir().join("flock/gossip.ring")).unwrap();
    let key = ring.lines().find(|line| line.ends_with(" used")).unwrap();
    let key = key.split_whitespace().nth(2).unwrap();
    let raw = identity::hex::decode_array::<32>(key).unwrap();
    for node in ["n1", "n2", "n3", "n4"] {
        let dir = flock.run_dir().join("nodes").join(node);
        let state = std::path::Path::new("/var/lib/quelea-dev").join(&flock.name).join(node);
        let mut holders = files_with(&dir, key.as_bytes());
        holders.extend(files_with(&state, key.as_bytes()));
        let expected = usize::from(node != "n3");
        assert_eq!(holders.len(), expected, "{holders:?}");
        assert!(holders.iter().all(|path| path.ends_with("gossip.ring")), "{holders:?}");
        assert!(files_with(&state, &raw).is_empty(), "{node}");
    }
    // Its certificate is refused too.
    let stolen = flock.run_dir().join("nodes/n3/credentials");
    let fellow = flock.run_dir().join("nodes/n2/credentials");
    beside_n1(&flock, |runtime| {
        let ask = |dir: &std::path::Path| {
            let peer = https(dir, "node", "n1");
            runtime.block_on(peer.send(Method::GET, "/v1/status", client::empty()))
        };
        assert_eq!(status_of(&ask(&stolen).unwrap_err()), 403);
        assert!(ask(&fellow).is_ok());
    });
}
