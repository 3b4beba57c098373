//! The overlay process: its sandbox, and how it and the agent outlive each other.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::outage;

use crate::support::{Flock, eventually};

fn signal(pid: &str, signal: Signal) {
    kill(Pid::from_raw(pid.trim().parse().unwrap()), signal).unwrap();
}

/// Runs a pod, and returns its process and its app's service address.
fn pod(flock: &Flock, app: &str, node: u8, more: &str) -> (String, Ipv4Addr) {
    let pid = flock.run_on(app, node, more);
    let IpAddr::V4(address) = flock.address_of(app) else { panic!("{app} has no IPv4 address") };
    (pid, address)
}

fn get(client: &str, address: Ipv4Addr) -> bool {
    let get = || testkit::link::get((address, 8080).into(), "any").is_ok();
    testkit::link::in_netns(client, get).unwrap()
}

/// Does something to a node, and waits until its agent is another one and answers.
fn replace_agent(flock: &Flock, node: &str, how: Signal) {
    let old = flock.agent_of(node).unwrap();
    signal(&old, how);
    eventually("the next agent answers", || {
        flock.agent_of(node).is_ok_and(|new| new != old)
            && flock.say(&["--node", node, "status"]).code == 0
    });
}

#[test]
fn the_overlay_has_no_privileges_and_outlives_the_agent() {
    let flock = Flock::up("overlay", 2);
    let ((client, _), (server, address)) = (pod(&flock, "a", 1, ""), pod(&flock, "b", 2, ""));
    let overlay = flock.overlay_of("n1").unwrap();
    let status = std::fs::read_to_string(format!("/proc/{overlay}/status")).unwrap();
    for line in ["CapEff:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
        assert!(status.contains(line) && !status.contains("Uid:\t0\t"), "{line}: {status}");
    }
    let faults = || {
        let agent = flock.agent_of("n1")?;
        signal(&agent, Signal::SIGSTOP);
        assert!(get(&client, address), "a new connection while the agent hangs");
        signal(&agent, Signal::SIGCONT);
        replace_agent(&flock, "n1", Signal::SIGKILL);
        replace_agent(&flock, "n2", Signal::SIGTERM);
        assert_eq!(flock.overlay_of("n1")?, overlay);
        for how in [Signal::SIGKILL, Signal::SIGSTOP] {
            let old = flock.overlay_of("n1")?;
            signal(&old, how);
            eventually("it is replaced", || flock.overlay_of("n1").is_ok_and(|new| new != old));
            eventually("it carries packets", || get(&client, address));
        }
        Ok(())
    };
    let found = outage::during((&client, &server), address, faults).unwrap();
    assert!(found.broken == 0 && found.requests > 100, "{found:?}");
    flock.line("exec a.0 -- /hello get http://b:8080/");
    eventually("both restarts are reported", || {
        let events = flock.line("events");
        ["overlay process: it has exited", "overlay process: it did not answer"]
            .iter()
            .all(|text| events.contains(text))
    });
}

#[test]
fn a_hung_agent_fences_only_the_pods_that_must_not_run_twice() {
    let flock = Flock::up("fence", 3);
    let (plain, plain_address) = pod(&flock, "plain", 1, "");
    let single_only = "[partition]\nduplicates = false\n";
    let (_, single) = pod(&flock, "single", 1, single_only);
    // A change of that key keeps the pod.
    let changed = [("", single_only), (single_only, "")];
    let [added, removed] =
        [("added", changed[0]), ("removed", changed[1])].map(|(app, (old, new))| {
            let first = pod(&flock, app, 1, old);
            assert_eq!(pod(&flock, app, 1, new), first);
            first.1
        });
    eventually("it answers", || get(&plain, single));
    let (init, agent) = (flock.netns_pid("n1").unwrap(), flock.agent_of("n1").unwrap());
    [&init, &agent].into_iter().for_each(|pid| signal(pid, Signal::SIGSTOP));
    std::thread::sleep(Duration::from_secs(2));
    let answers = [single, plain_address, added, removed].map(|address| get(&plain, address));
    [&agent, &init].into_iter().for_each(|pid| signal(pid, Signal::SIGCONT));
    assert_eq!(answers, [false, true, false, true]);
    eventually("it answers again", || get(&plain, single));
}

#[test]
fn new_pods_get_the_mtu_of_the_setting() {
    let flock = Flock::up("jumbo", 2);
    let (old, _) = pod(&flock, "old", 1, "");
    flock.refuses("node set all pod_mtu=10000", "from 1400 to 9900");
    flock.line("node set all pod_mtu=8900");
    let ((new, _), (_, address)) = (pod(&flock, "new", 1, ""), pod(&flock, "far", 2, ""));
    for (pod, mtu) in [(&old, "mtu 1400"), (&new, "mtu 8900")] {
        let mut ip = std::process::Command::new("nsenter");
        let link =
            testkit::output(ip.args(["-n", "-t", pod, "ip", "link", "show", "eth0"])).unwrap();
        assert!(link.contains(mtu), "{link}");
        eventually("it reaches the other node, over links of 1,500 bytes", || get(pod, address));
    }
}
