//! The table of paths in docs/reference/network.md: each client, address and way in, with real
//! packets and with `net trace`.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use testkit::link::{get, in_netns};

use crate::edge::add_ipv6;
use crate::support::{Flock, eventually};

const PUBLISH: &str = "[[publish]]\nhost = 'shop.test'\nto = 9000\ntls = 'none'\n\
                       [[publish]]\nport = 81\nto = 9000\n\
                       [[publish]]\nport = 81\nprotocol = 'udp'\nto = 9000\n";
/// Several full packets.
const BODY_BYTES: usize = 20_000;
/// Those of n1: the flock's, a second one, a second uplink's and IPv6. Then the floating ones.
const ADDRESSES: [&str; 6] =
    ["10.77.0.1", "10.77.0.101", "203.0.113.1", "fd77::1", "10.77.0.50", "fd77::50"];

/// A machine for which the flock's link is a router.
struct Remote(Child);

impl Remote {
    fn new(flock: &Flock, n: u8, mtu: u16) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args(["-n", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped());
        let mut child = unshare.stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = child.id();
        let script = format!(
            "ip link add far{n} up type veth peer name eth0 netns {pid}
             ip address add 198.18.{n}.1/24 dev far{n}; ip address add fd78:{n}::1/64 dev far{n} nodad
             ip address add fe80::1/64 dev far{n} nodad
             far() {{ nsenter -n -t {pid} ip \"$@\"; }}; far link set eth0 up
             far address add 198.18.{n}.7/24 dev eth0; far address add fd78:{n}::7/64 dev eth0 nodad
             far route add default via 198.18.{n}.1; far route add default via fd78:{n}::1
             for to in 198.18.{n}.7 fd78:{n}::7; do ip route add $to dev far{n} mtu lock {mtu}; done"
        );
        flock.sh_in("link", &script).unwrap();
        Self(child)
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        // This closes the input of `cat`.
        let _ = self.0.wait();
    }
}

/// The router drops a reply that leaves n1 by the wrong uplink.
fn add_router(flock: &Flock) {
    add_ipv6(flock, 2);
    let script = format!(
        "cd /proc/sys/net; for it in ipv4/ip_forward ipv4/conf/all/rp_filter ipv6/conf/all/forwarding
         do echo 1 >$it; done
         ip link add wan up type veth peer name eth1 netns {}; ip address add 203.0.113.254/24 dev wan",
        flock.netns_pid("n1").unwrap()
    );
    flock.sh_in("link", &script).unwrap();
    let routes = "ip route add default via 10.77.0.254; ip route add default via fd77::254";
    let uplink = "echo 2 >/proc/sys/net/ipv4/conf/eth1/rp_filter; ip link set eth1 up
         ip address add 10.77.0.101/24 dev eth0; ip address add 203.0.113.1/24 dev eth1
         ip route add default via 203.0.113.254 table 7; ip rule add from 203.0.113.1 table 7";
    for (node, script) in [("n1", routes), ("n2", routes), ("n1", uplink)] {
        flock.sh_in(node, script).unwrap();
    }
}

/// Serves HTTP and a UDP echo on port 9000 in the network of a process.
fn serve(pid: &str) {
    let bind =
        || (TcpListener::bind("0.0.0.0:9000").unwrap(), UdpSocket::bind("0.0.0.0:9000").unwrap());
    let (tcp, udp) = in_netns(pid, bind).unwrap();
    let answer = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {BODY_BYTES}\r\n\r\n{}",
        "x".repeat(BODY_BYTES)
    );
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(answer.as_bytes()));
        }
    });
    thread::spawn(move || {
        while let Ok((_, from)) = udp.recv_from(&mut [0]) {
            let _ = udp.send_to(&[1], from);
        }
    });
}

fn answers(to: SocketAddr, protocol: &str) -> bool {
    if protocol == "tcp" {
        return get(to, "shop.test").is_ok_and(|answer| answer.len() > BODY_BYTES);
    }
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.connect(to).and_then(|()| socket.send(&[1])).and_then(|_| socket.recv(&mut [0])).is_ok()
}

#[test]
fn each_path_is_open_or_closed_as_documented_and_trace_agrees() {
    let flock = Flock::up("paths", 2);
    add_router(&flock);
    let remotes = [Remote::new(&flock, 1, 1500), Remote::new(&flock, 2, 1280)];
    serve(&flock.run_on("shop", 2, PUBLISH));
    serve(&flock.netns_pid("n1").unwrap());
    flock.line("ingress set --ipv6 on --address 10.77.0.50,fd77::50");
    // The name for `net trace`, a process in its network, and for a pod its node.
    let clients = [
        ("near", flock.run_on("near", 1, ""), Some("n1")),
        ("far", flock.run_on("far", 2, ""), Some("n2")),
        ("10.77.0.1", flock.netns_pid("n1").unwrap(), None),
        ("10.77.0.254", flock.netns_pid("link").unwrap(), None),
        ("198.18.1.7", remotes[0].0.id().to_string(), None),
        ("198.18.2.7", remotes[1].0.id().to_string(), None),
    ];
    let addresses = ADDRESSES.map(|text| text.parse::<IpAddr>().unwrap());
    eventually("each address is served, and n2 knows it", || {
        let knows = |to| {
            flock.line(&format!("--node n2 net trace far {to}")).contains("the ingress accepts")
        };
        let mut all = addresses.iter().map(|ip| SocketAddr::new(*ip, 80));
        all.all(|to| flock.on_link(|| answers(to, "tcp")).unwrap() && knows(to))
    });
    let (service, holders) = (flock.address_of("shop"), flock.holders(2, addresses[5]));
    let mut wrong = Vec::new();
    for (client, pid, node) in &clients {
        let is_inside = node.is_some() || *client == ADDRESSES[0];
        let mut cells = vec![
            (service, 9000, "tcp", is_inside),
            (service, 9000, "udp", is_inside),
            (addresses[0], 9000, "tcp", node.is_none()),
        ];
        for ip in addresses {
            let is_closed =
                ip.is_ipv6() && node.is_some_and(|own| ip == addresses[3] || holders == [own]);
            cells.extend([
                (ip, 80, "tcp", true),
                (ip, 81, "tcp", !is_closed),
                (ip, 81, "udp", !is_closed),
            ]);
        }
        for (ip, port, protocol, is_open) in cells {
            let to = SocketAddr::new(ip, port);
            let packets = in_netns(pid, || answers(to, protocol)).unwrap();
            let trace = flock.json(&["net", "trace", client, &format!("{to}/{protocol}")]);
            if packets != is_open || trace["passes"] != is_open {
                wrong.push(format!("{client} to {to}/{protocol}: answered: {packets}; {trace}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let only_n1 =
        "[[publish]]\nhost = 'own.test'\nto = 8080\ntls = 'none'\n[allow]\nfrom = ['10.77.0.1/32']";
    flock.run_on("own", 2, only_n1);
    let is_admitted =
        |pid| in_netns(pid, || get((addresses[0], 80).into(), "own.test")).unwrap().is_ok();
    eventually("the ingress sees a pod as its node", || is_admitted(&clients[0].1));
    assert!(!is_admitted(&clients[1].1));
    let is_named =
        |pod| flock.line(&format!("net trace {pod} 10.77.0.1:80")).contains("default/own refuses");
    assert_eq!(["near", "far"].map(is_named), [false, true]);
}
