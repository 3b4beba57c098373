//! The flock on its link: floating addresses, IPv6, and a pod with an address of its own.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::link::get;

use crate::support::{Flock, eventually, hello_spec, pids_with};

const HOST: &str = "shop.test";
const PUBLISH: &str = "[[publish]]\nhost = 'shop.test'\nto = 8080\ntls = 'none'\n\
                       [[publish]]\nport = 81\nto = 8080\n";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn is_served(flock: &Flock, address: &str, port: u16) -> bool {
    flock.on_link(|| get((ip(address), port).into(), HOST).is_ok()).unwrap()
}

/// The PID of the flock's only `hello`; empty while there is none.
fn pod_pid(flock: &Flock) -> String {
    let is_own = |pid: &i32| {
        let mounts = std::fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        mounts.contains(&flock.name)
    };
    pids_with("/hello")
        .into_iter()
        .filter(is_own)
        .min()
        .map(|pid| pid.to_string())
        .unwrap_or_default()
}

pub(crate) fn add_ipv6(flock: &Flock, nodes: u8) {
    let own = flock.sh_in("link", "ip -o -4 address show to 10.77.0.254").unwrap();
    let bridge = own.split_whitespace().nth(1).unwrap();
    flock.sh_in("link", &format!("ip address add fd77::254/64 dev {bridge} nodad")).unwrap();
    for n in 1..=nodes {
        let script = format!("ip address add fd77::{n}/64 dev eth0 nodad");
        flock.sh_in(&format!("n{n}"), &script).unwrap();
    }
}

#[test]
fn a_floating_address_survives_its_holders_drain_hang_and_death() {
    let flock = Flock::up("floating", 3);
    add_ipv6(&flock, 3);
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(3, PUBLISH))]);
    for (address, words) in [
        ("192.0.2.1", "no node has an interface in the subnet"),
        ("10.77.0.254", "uses it already"),
        ("fd77::254", "uses it already"),
        ("10.77.0.2", "the address of node n2"),
        ("10.77.0.50/16", "without a prefix length"),
    ] {
        let said = flock.say(&["ingress", "set", "--address", address]);
        assert!(said.code == 1 && said.err.contains(words), "{address}: {said:?}");
    }
    assert_eq!(flock.json(&["ingress", "set"])["address"], "");
    flock.ok(&["ingress", "set", "--address", "10.77.0.50,fd77::50"]);
    let both = ["10.77.0.50", "fd77::50"];
    let serves = || both.iter().all(|it| is_served(&flock, it, 80) && is_served(&flock, it, 81));
    eventually("both addresses serve the host and the port", serves);
    assert!(!is_served(&flock, "fd77::1", 81), "IPv6 is not enabled");
    let api = flock.json(&["nodes"])["nodes"][0]["api"].as_str().unwrap().parse::<SocketAddr>();
    let refusal = flock.on_link(|| get((ip(both[0]), api.unwrap().port()).into(), HOST)).unwrap();
    assert!(refusal.unwrap_err().to_string().contains("refused"));

    let holder = |address: &str| flock.settled_holder(3, ip(address));
    let has_left = |node: &str| both.iter().all(|it| holder(it).is_some_and(|now| now != node));
    let first = holder(both[0]).unwrap();
    assert_eq!(flock.json(&["ingress", "addresses"])[0]["holders"][0], *first);
    flock.ok(&["drain", &first]);
    eventually("the drained node has no address", || has_left(&first) && serves());
    flock.ok(&["uncordon", &first]);

    let second = holder(both[0]).unwrap();
    let agent = Pid::from_raw(flock.agent_of(&second).unwrap().parse().unwrap());
    kill(agent, Signal::SIGSTOP).unwrap();
    eventually("the hanging node has no address", || has_left(&second));
    kill(agent, Signal::SIGCONT).unwrap();
    eventually("it stands by again", || {
        flock.json(&["ingress", "addresses"])[0]["standby"].as_array().unwrap().len() == 2
    });

    let third = holder(both[1]).unwrap();
    flock.ok(&["dev", "kill", &third]);
    eventually("the dead node is replaced", || has_left(&third) && serves());
    let alive = if third == "n1" { "n2" } else { "n1" };
    flock.ok(&["--node", alive, "ingress", "set", "--address", ""]);
    eventually("no node has an address", || {
        both.iter().all(|it| flock.holders(3, ip(it)).is_empty())
    });
}

#[test]
fn a_drain_ends_when_the_floating_address_has_moved_or_says_that_it_stays() {
    let (flock, address) = (Flock::up("floating-drain", 2), "10.77.0.50");
    flock.ok(&["ingress", "set", "--address", address]);
    let [first] = flock.holders(2, ip(address)).try_into().unwrap();
    let second = if first == "n1" { "n2" } else { "n1" };

    let said = flock.say(&["drain", &first]);
    assert!(said.code == 0 && !said.err.contains("keeps"), "{said:?}");
    assert_eq!(flock.holders(2, ip(address)), [second]);

    let said = flock.say(&["drain", second]);
    let warning = format!("node {second} keeps the floating address {address}");
    assert!(said.code == 0 && said.err.contains(&warning), "{said:?}");
}

#[test]
fn a_hook_moves_a_routed_address() {
    let flock = Flock::up("routed", 2);
    let (log, hook) = (flock.path("log"), flock.path("hook"));
    let set = ["ingress", "set", "--address", "192.0.2.7", "--address-hook", &hook];
    let said = flock.say(&set);
    assert!(said.code == 1 && said.err.contains("the address hook failed"), "{said:?}");
    flock.file("hook", &format!("#!/bin/sh\necho \"$@\" >{log}\n"));
    std::fs::set_permissions(&hook, std::fs::Permissions::from_mode(0o755)).unwrap();
    eventually("the failure is over", || !flock.ok(&["nodes", "-o", "json"]).contains("hook"));
    flock.ok(&set);
    let called = || std::fs::read_to_string(&log).unwrap_or_default();
    eventually("the hook is called", || called().starts_with("acquire 192.0.2.7 n"));
    let first = called();
    flock.ok(&["drain", first.split_whitespace().nth(2).unwrap()]);
    eventually("the other node calls it", || !called().is_empty() && called() != first);
    assert_eq!(flock.holders(2, ip("192.0.2.7")), ["n1", "n2"]);
}

#[test]
fn ipv6_reaches_published_ports_and_leaves_pods_once_it_is_enabled() {
    let flock = Flock::up("ipv6", 2);
    add_ipv6(&flock, 2);
    let more = format!(
        "{PUBLISH}[[publish]]\nport = 5353\nprotocol = 'udp'\nto = 8080\n[allow]\nfrom = ['0.0.0.0/0']"
    );
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(1, &more))]);
    let outside = flock.on_link(|| TcpListener::bind("[fd77::254]:0")).unwrap().unwrap();
    let url = format!("http://{}/", outside.local_addr().unwrap());
    let pod_gets = |url: &str| flock.say(&["exec", "hello.0", "--", "/hello", "get", url]);
    outside.set_nonblocking(true).unwrap();
    eventually("the ingress serves IPv6 in any case", || is_served(&flock, "fd77::2", 80));
    assert!(!is_served(&flock, "fd77::1", 81));
    assert!(pod_gets(&url).code != 0 && outside.accept().is_err());

    flock.ok(&["ingress", "set", "--ipv6", "on"]);
    eventually("both nodes serve the port", || {
        is_served(&flock, "fd77::1", 81) && is_served(&flock, "fd77::2", 81)
    });
    eventually("the pod connects with its node's address", || {
        pod_gets(&url);
        outside.accept().is_ok_and(|(_, from)| from.ip().to_string().starts_with("fd77::"))
    });
    eventually("no node is reached", || {
        ["http://[fd77::1]:81/", "http://[fd77::2]:81/"].iter().all(|url| pod_gets(url).code != 0)
    });

    let pid = pod_pid(&flock);
    let replica =
        testkit::link::in_netns(&pid, || UdpSocket::bind("0.0.0.0:8080")).unwrap().unwrap();
    let client = flock.on_link(|| UdpSocket::bind("[::]:0")).unwrap().unwrap();
    let mut buffer = [0; 16];
    for socket in [&replica, &client] {
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    }
    client.connect("[fd77::2]:5353").unwrap();
    client.send(b"ping").unwrap();
    let (length, from) = replica.recv_from(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"ping");
    replica.send_to(b"pong!", from).unwrap();
    assert_eq!(client.recv(&mut buffer).unwrap(), 5);

    flock.ok(&["ingress", "set", "--ipv6", "off"]);
    eventually("the port is closed again", || !is_served(&flock, "fd77::1", 81));
}

#[test]
fn a_pod_has_its_own_address_and_hears_broadcasts_on_a_granted_interface() {
    let flock = Flock::named("lan");
    let grants = flock.file("grants.toml", "interfaces = { eth0 = 'eth0' }");
    flock.ok(&["dev", "--nodes", "2", "--grants", &grants, "--detach"]);
    flock.import_hello();
    let compose = |version: u8| {
        let text = format!(
            "name: home\nservices:\n  hub:\n    image: hello\n    environment: {{ V: {version} }}\n    \
             ports: ['81:8080']\n    networks: {{ lan: {{ ipv4_address: 10.77.0.60 }} }}\n\
             networks:\n  lan:\n    driver: macvlan\n    driver_opts: {{ parent: eth0 }}\n    \
             ipam: {{ config: [{{ subnet: 10.77.0.0/16, gateway: 10.77.0.254 }}] }}\n"
        );
        flock.file("compose.yaml", &text)
    };
    flock.ok(&["run", &compose(1)]);
    assert!(is_served(&flock, "10.77.0.60", 8080));
    eventually("the published port works too", || is_served(&flock, "10.77.0.1", 81));
    let pid = pod_pid(&flock);
    let pod = testkit::link::in_netns(&pid, || UdpSocket::bind("0.0.0.0:1900")).unwrap().unwrap();
    let link = flock.on_link(|| UdpSocket::bind("0.0.0.0:1900")).unwrap().unwrap();
    for (from, to, address) in [(&pod, &link, "255.255.255.255"), (&link, &pod, "10.77.255.255")] {
        from.set_broadcast(true).unwrap();
        to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        from.send_to(address.as_bytes(), (address, 1900)).unwrap();
        let mut buffer = [0; 32];
        // A sender hears itself too.
        while to.recv(&mut buffer).map(|length| &buffer[..length] != address.as_bytes()).unwrap() {}
    }
    drop(pod);

    flock.ok(&["run", &compose(2), "--detach"]);
    eventually("the new pod has the address", || {
        flock.say(&["exec", "home/hub.0", "--", "/hello", "get", "http://10.77.0.60:8080/"]).code
            == 0
            && pod_pid(&flock) != pid
    });
    let node = flock.pods("n1", "home/hub")[0]["node"].as_str().unwrap().to_owned();
    flock.ok(&["drain", &node]);
    eventually("the address has moved with the pod", || {
        let answer = flock.on_link(|| get((ip("10.77.0.60"), 8080).into(), HOST)).unwrap();
        answer.is_ok_and(|answer| !answer.contains(&format!(" on {node} ")))
    });
}
