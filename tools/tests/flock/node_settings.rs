//! `quelea node set` on running nodes.

use nix::sys::signal;
use nix::unistd::Pid;

use crate::support::{Flock, eventually, hello_spec};

fn await_cpus(flock: &Flock, expected: [u64; 2]) {
    eventually(&format!("the nodes have {expected:?} CPUs"), || {
        let cpus = |node| flock.json(&["node", "inspect", node])["cpu_milli"].as_u64();
        ["n1", "n2"].map(cpus) == expected.map(|it| Some(it * 1000))
    });
}

#[test]
fn settings_follow_labels_and_outlast_a_reboot() {
    let flock = Flock::up("settings", 2);
    flock.line("node set all capacity.cpu=3");
    assert!(flock.line("node set tier=big capacity.cpu=5").contains("no running node"));
    flock.line("node label n2 tier=big");
    await_cpus(&flock, [3, 5]);
    flock.line("node set n2 capacity.cpu=7 grants.devices.sink=/dev/null grants.host_paths+=/usr");
    await_cpus(&flock, [3, 7]);
    assert!(flock.line("flock audit").contains("settings/node=n2 (capacity.cpu=7 "));

    let before = flock.line("node settings");
    flock.refuses("node set n2 capacity.cpu=lots", "capacity.cpu");
    flock.refuses("node set capacity.cpu=1 capacity.pods=1", "before the settings");
    flock.refuses("node set all grants.namespace.a.host_paths+=/usr/lib", "node n2");
    flock.refuses("node set n1 sysctl.net.ipv4.nothing=1", "no sysctl");
    flock.refuses("node set n1 sysctl.vm.swappiness=1", "dev node");
    flock.refuses("node set n1 sysctl.net.core.somaxconn=many", "is undone");
    let mut interrupted =
        flock.command(&["node", "set", "n2", "sysctl.net.core.somaxconn=many"]).spawn().unwrap();
    while flock.line("node settings") == before && interrupted.try_wait().unwrap().is_none() {}
    if interrupted.try_wait().unwrap().is_none() {
        signal::kill(Pid::from_raw(interrupted.id() as i32), signal::SIGINT).unwrap();
    }
    assert!(!interrupted.wait().unwrap().success());
    assert_eq!(flock.line("node settings"), before);

    assert!(flock.say(&["node", "set", "all", "capacity.cpu=3"]).err.contains("takes precedence"));
    for command in [&["node", "set", "n1", "capacity.pods=400"][..], &["node", "settings", "n1"]] {
        assert!(flock.say(command).err.contains("capacity.pods = 400 counts as 250"));
    }
    flock.line("node set n1 capacity.pods-");

    std::thread::scope(|scope| {
        for (n, flock) in [&flock; 5].into_iter().enumerate() {
            scope.spawn(move || flock.line(&format!("node set n1 grants.devices.d{n}=/dev/zero")));
        }
    });
    assert_eq!(flock.line("node settings n1").matches("/dev/zero").count(), 5);

    // A setting that a label brings, and that does not fit, affects no other.
    flock.line("node set use=x sysctl.vm.swappiness=1");
    flock.line("node label n2 use=x");
    flock.reconfigure("n2", |_| {});
    eventually("n2 reports it", || flock.say(&["node", "settings", "n2"]).err.contains("dev node"));
    let spec = flock.file("hello.toml", &hello_spec(1, "devices = ['sink']\n"));
    flock.ok(&["run", &spec]);
    flock.line("rm hello");
    flock.line("node set n2 grants.devices.sink- capacity.cpu-");
    await_cpus(&flock, [3, 5]);
    flock.say(&["run", &spec, "--detach"]);
    eventually("the grant is gone", || flock.say(&["why", "hello"]).out.contains("devices.sink="));

    flock.reconfigure("n2", |file| {
        file.extend("remote_settings = false\ncapacity.cpu = 2".parse::<toml::Table>().unwrap());
    });
    await_cpus(&flock, [3, 2]);
    flock.refuses("node set n2 capacity.cpu=9", "remote_settings");
}

#[test]
fn a_sysctl_that_cuts_a_node_off_is_reverted() {
    let flock = Flock::up("sysctl", 2);
    let read = |name: &str| flock.sh_in("n2", &format!("cat /proc/sys/net/{name}")).unwrap();
    let original = read("core/somaxconn");
    flock.line("node set n2 sysctl.net.core.somaxconn=777");
    assert_eq!(read("core/somaxconn").trim(), "777");
    // No port is left for a connection.
    flock
        .refuses("node set n2 sysctl.net.ipv4.ip_local_reserved_ports=1-65535", "cut the node off");
    assert_eq!(read("ipv4/ip_local_reserved_ports").trim(), "");
    eventually("the earlier one stays", || read("core/somaxconn").trim() == "777");
    flock.line("node set n2 sysctl.net.core.somaxconn-");
    assert_eq!(read("core/somaxconn"), original);
}

#[test]
fn a_node_that_reboots_into_maintenance_has_no_pods_and_says_how_to_end_it() {
    let flock = Flock::up("idle", 1);
    flock.run_on("web", 1, "");
    flock.reconfigure("n1", |file| drop(file.insert("maintenance".into(), true.into())));
    assert_eq!(flock.pods("n1", "web").len(), 0);
    flock.line("rm web --timeout 20");
    flock.refuses("node retry n1", "remove that line");
}
