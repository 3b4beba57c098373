//! Machines with systemd that join by an invite, are upgraded and are removed.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{CommandOutput, QUELEA, eventually, hello_spec};
use crate::up::{Machines, address, root};

/// Prints everything that a node has left on its machine.
const REMAINS: &str = "\
ls -d /etc/quelea /run/quelea /var/lib/quelea/* /usr/bin/quelead* /usr/local/bin/quelead* /usr/lib/*/*quelea* /usr/lib/systemd/*/*quelea* 2>/dev/null
[ -e /etc/needrestart/needrestart.conf ] || ls -d /etc/needrestart 2>/dev/null
ip -o link show mesh0 2>/dev/null
grep -E ' /(run|var/lib)/quelea/' /proc/self/mountinfo
find /sys/fs/cgroup -name '*quelea*'
pgrep -a quelea
true";

impl Machines {
    /// Like [`Machines::quelea`], with another build.
    fn quelea_from(&self, quelea: &Path, args: &[&str]) -> CommandOutput {
        let path = format!("{}/bin:{}", self.flock.dir.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(quelea);
        command.args(args).env("PATH", path).env("HOME", &self.flock.dir);
        command.env_remove("XDG_CONFIG_HOME").env("QUELEA_DEV", &self.flock.name);
        command.env("QUELEA_PULL", "never").output().unwrap().into()
    }
}

#[test]
fn a_machine_joins_by_an_invite_is_upgraded_and_leaves_without_a_trace() {
    let mut machines = Machines::new("join");
    machines.boot("n1");
    machines.boot("other");
    for number in [1, 2] {
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
    }
    machines.ok(&["up", &root(1)]);

    // A client with neither a certificate nor an invite learns nothing.
    let api = format!("https://{}:7402", address(1));
    let said = machines.on(2, &format!("curl -sk {api}/v1/nodes {api}/join/x"));
    assert!(
        said.contains("a client certificate of this flock is required")
            && said.contains("copy the whole join command"),
        "{said}"
    );

    // The line gets `quelead` from n1. Used twice on one machine it changes nothing.
    let line = machines.ok(&["invite", "n2", "--label", "rack=a2"]);
    let said = machines.on(2, &line);
    assert!(said.contains("this machine joined as node n2; connected to n1"), "{said}");
    let agent = machines.on(2, "systemctl show -P MainPID quelea");
    assert!(machines.on(2, &line).contains("connected to n1"));
    assert_eq!(machines.on(2, "systemctl show -P MainPID quelea"), agent);
    let node: Value = serde_json::from_str(&machines.ok(&["node", "n2", "-o", "json"])).unwrap();
    assert_eq!(node["labels"]["rack"], "a2");
    // The invite admits no second machine, and no machine that is already a node.
    let (script, _) = line.split_once(" | ").unwrap();
    let said = machines.on(1, script);
    assert!(
        said.contains("was already used; create a new one with `quelea node invite n2`"),
        "{said}"
    );
    let other = machines.ok(&["invite", "n3", "--installed"]);
    let said = machines.on(1, &format!("{{ {}; }} 2>&1", other.trim()));
    assert!(said.contains("this machine is already node n1 of the flock"), "{said}");

    // `up` records its SSH address, here with another port.
    machines.on(2, "dropbear -R -s -p 2222");
    machines.ok(&["up", &format!("ssh://{}:2222", root(2))]);
    let found = machines.ok(&["doctor", &root(2), "-o", "json"]);
    let found: Vec<Value> = serde_json::from_str(&found).unwrap();
    assert!(found.iter().all(|found| found["level"] != "fault"), "{found:?}");

    machines.import_hello();
    let spec = machines.flock.file("hello.toml", &hello_spec(2, ""));
    machines.ok(&["run", &spec]);
    let pods = || {
        let pods: Value =
            serde_json::from_str(&machines.ok(&["ps", "hello", "-o", "json"])).unwrap();
        let field =
            |pod: &Value| (pod["claim"].clone(), pod["restarts"].clone(), pod["ready"].clone());
        pods["pods"].as_array().unwrap().iter().map(field).collect::<Vec<_>>()
    };
    let before = pods();

    // A good build, then a broken one: the first node rolls back and the second is not touched.
    let dir = machines.flock.dir.join("build");
    std::fs::create_dir(&dir).unwrap();
    let (quelea, quelead) = (dir.join("quelea"), dir.join("quelead"));
    std::fs::copy(QUELEA, &quelea).unwrap();
    std::fs::copy(Path::new(QUELEA).with_file_name("quelead"), &quelead).unwrap();
    let append = format!("echo another >>{}", quelead.display());
    assert!(Command::new("sh").args(["-c", &append]).status().unwrap().success());
    let upgraded = machines.quelea_from(&quelea, &["upgrade", "--all"]);
    assert_eq!(upgraded.code, 0, "{}", upgraded.err);
    let build = |number| machines.on(number, "tail -c 8 /usr/bin/quelead");
    assert_eq!([build(1), build(2)], ["another\n", "another\n"]);
    assert_eq!(pods(), before, "pods outlive it");
    std::fs::write(&quelead, "#!/bin/sh\nexit 1\n").unwrap();
    let upgraded = machines.quelea_from(&quelea, &["upgrade", "--all"]);
    assert_eq!(upgraded.code, 1);
    assert!(upgraded.err.contains("was rolled back"), "{}", upgraded.err);
    assert!(upgraded.err.contains("not upgraded: n2"), "{}", upgraded.err);
    assert_eq!([build(1), build(2)], ["another\n", "another\n"]);
    eventually("the same pods are ready", || pods() == before);

    machines.ok(&["remove", "n2", "--purge"]);
    assert_eq!(machines.on(2, REMAINS), "");
    assert_eq!(machines.ok(&["nodes", "-o", "name"]), "n1\n");
    eventually("its pod runs elsewhere", || pods().iter().all(|(.., ready)| ready == true));
}
