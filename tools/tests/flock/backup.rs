//! A lost flock is restored on blank machines, and then the old machines are switched on.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use client::{Endpoint, empty};
use hyper::Method;
use nix::sched::{CloneFlags, setns};

use crate::support::{Flock, eventually, hello_spec};
use crate::trust::{beside_n1, status_of};

/// Runs on a thread in the network namespace of a flock's bridge.
fn beside_bridge(flock: &Flock, run: impl FnOnce() + Send) {
    let pid = supervisor(flock);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let netns = std::fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
            setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
            run();
        });
        thread.join().unwrap();
    });
}

fn supervisor(flock: &Flock) -> String {
    std::fs::read_to_string(flock.run_dir().join("supervisor.pid")).unwrap().trim().to_owned()
}

fn ip(args: &str) {
    let output = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {args}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Connects the bridges of two flocks, so that their nodes share one network.
fn join_networks(one: &Flock, other: &Flock) {
    let plug = "link set cable master flock0 up";
    beside_bridge(one, || {
        ip(&format!("link add cable type veth peer name cable netns {}", supervisor(other)));
        ip(plug);
    });
    beside_bridge(other, || ip(plug));
}

fn members(flock: &Flock, node: &str) -> Vec<(String, String)> {
    let nodes = flock.json(&["--node", node, "nodes"]);
    let field = |n: &serde_json::Value, name: &str| n[name].as_str().unwrap().to_owned();
    let nodes = nodes["nodes"].as_array().unwrap();
    nodes.iter().map(|n| (field(n, "address"), field(n, "state"))).collect()
}

fn whole(flock: &Flock, subnet: u8) -> bool {
    let expected: Vec<(String, String)> =
        (1..=3).map(|n| (format!("10.77.{subnet}.{n}:7400"), "alive".into())).collect();
    ["n1", "n2", "n3"].iter().all(|node| members(flock, node) == expected)
}

/// Returns the HTTP status that these node credentials get at an address, requested from n1.
fn status_for(flock: &Flock, credentials: &Path, address: &str) -> u16 {
    let addr: SocketAddr = address.parse().unwrap();
    beside_n1(flock, |runtime| {
        let reached = TcpStream::connect_timeout(&addr, Duration::from_secs(5));
        assert!(reached.is_ok(), "{address} cannot be reached: the test would prove nothing");
        let tls = identity::tls::client(credentials, "node").unwrap();
        let endpoint = Endpoint::Https { addr, node: "n1".into(), tls };
        match runtime.block_on(endpoint.send(Method::GET, "/v1/status", empty())) {
            Ok(_) => 200,
            Err(error) => status_of(&error),
        }
    })
}

#[test]
fn restored_flock_is_isolated_from_the_old_machines() {
    let old = Flock::named("lost");
    // Each flock has the other's addresses as seeds too.
    let start = ["dev", "--nodes", "3", "--detach"];
    old.ok(&[&start[..], &["--join", "10.77.1.1:7400"]].concat());
    old.import_hello();
    // Sealed for machines that the restored flock will not have.
    old.ok(&["secret", "set", "db", "--from-command", "echo hunter2"]);
    let more = "secrets = [{ name = \"db\" }]\nmounts = [{ volume = \"data\", path = \"/data\" }]\n\
                [[volume]]\nname = \"data\"\nkind = \"named\"\nsize = \"16Mi\"\n";
    let spec = hello_spec(3, more);
    old.ok(&["volume", "create", "gone"]);
    old.ok(&["volume", "rm", "gone"]);
    old.ok(&["run", &old.file("hello.toml", &spec)]);
    let kept = old.dir.join("backup").display().to_string();
    let first = old.json(&["backup", &kept]);
    assert_eq!((&first["apps"], &first["images"]), (&1.into(), &1.into()));
    assert_eq!(first["volumes"], 1);
    assert!(first["fetched_bytes"].as_u64().unwrap() > 100_000, "{first}");
    assert_eq!(old.json(&["backup", &kept])["fetched_bytes"], 0, "only what is new");
    for node in ["n1", "n2", "n3"] {
        old.ok(&["dev", "kill", node]);
    }

    let new = Flock::named("found");
    let keys = new.dir.join("flock").display().to_string();
    let next = new.ok(&["restore", &kept, "--out", &keys]);
    assert!(next.contains(&format!("quelea flock restore {kept}")), "{next}");
    let more = ["--bundle", &keys, "--subnet", "1", "--join", "10.77.0.1:7400"];
    new.ok(&[&start[..], &more].concat());
    let said = new.say(&["restore", &kept]);
    assert_eq!(said.code, 0, "{}", said.err);
    assert!(said.err.contains("all 1 apps are ready"), "{}", said.err);
    assert!(said.err.contains("volume data is new and empty"), "{}", said.err);
    assert_eq!(new.ok(&["volume", "ls", "-o", "name"]), "data\n");
    assert_eq!(new.ok(&["spec", "hello"]), spec);
    assert_eq!(new.ok(&["secret", "get", "db"]), "hunter2");
    let again = new.say(&["restore", &kept]);
    assert!(again.code == 0 && !again.err.contains("new and empty"), "twice is as once");

    join_networks(&old, &new);
    for node in ["n1", "n2", "n3"] {
        old.ok(&["dev", "start", node]);
    }
    eventually("the old machines are a flock again", || whole(&old, 0));
    // Wait for several rounds of probes and seed lookups.
    std::thread::sleep(Duration::from_secs(5));
    assert!(
        whole(&old, 0) && whole(&new, 1),
        "{:?} {:?}",
        members(&old, "n1"),
        members(&new, "n1")
    );
    // Neither flock accepts the certificate of the other's n1.
    let credentials = |flock: &Flock| flock.run_dir().join("nodes/n1/credentials");
    assert_eq!(status_for(&old, &credentials(&old), "10.77.1.1:7402"), 403);
    assert_eq!(status_for(&new, &credentials(&new), "10.77.0.1:7402"), 403);
    assert_eq!(status_for(&new, &credentials(&new), "10.77.1.1:7402"), 200);
    new.ok(&["rm", "hello"]);
    let apps = |flock: &Flock| flock.json(&["ps"])["apps"].as_array().unwrap().len();
    assert_eq!((apps(&new), apps(&old)), (0, 1));
}
