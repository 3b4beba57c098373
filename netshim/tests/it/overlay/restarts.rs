//! The overlay outlives its agent, hands over to a successor, and is restarted after a crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;

use super::connections::{SERVICE, open_file, serve};
use super::*;

/// Numbered datagrams from a client to a service and back, one at a time, and the same on a TCP
/// connection.
struct Conversation {
    stop: Arc<AtomicBool>,
    exchanges: Arc<AtomicU64>,
    /// It returns how many datagrams were lost.
    client: JoinHandle<u32>,
}

impl Conversation {
    fn begin(client: &Pod, replica: &Pod) -> Self {
        let (server, _echo) = udp_echo(&replica.netns, replica.addr.ip4);
        let listener = inside(&replica.netns, || TcpListener::bind("0.0.0.0:80").unwrap());
        std::thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            std::io::copy(&mut &stream, &mut &stream)
        });
        let (stop, exchanges) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (source, is_stopped, count) = (client.addr.ip4, stop.clone(), exchanges.clone());
        let client = spawn_inside(&client.netns, move || {
            let (socket, mut lost) = (udp(source), 0);
            socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
            let mut stream = TcpStream::connect((SERVICE, 80)).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            while !is_stopped.load(Relaxed) {
                socket.send_to(b"?", (SERVICE, server.port())).unwrap();
                lost += u32::from(socket.recv(&mut [0]).is_err());
                stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0])).unwrap();
                count.fetch_add(1, Relaxed);
            }
            lost
        });
        let conversation = Self { stop, exchanges, client };
        conversation.goes_on();
        conversation
    }

    fn goes_on(&self) {
        let before = self.exchanges.load(Relaxed);
        eventually("they talk", || {
            assert!(!self.client.is_finished(), "the connection has broken");
            self.exchanges.load(Relaxed) >= before + 50
        });
    }

    fn end(self) -> u32 {
        self.goes_on();
        self.stop.store(true, Relaxed);
        self.client.join().unwrap()
    }
}

/// A client on a node whose overlay outlives the agent, and a replica on another.
fn two_nodes(workers: u8) -> (Net, Pod, Pod) {
    let mut net = Net::new(&[Options { workers, ..Options::default() }; 2]);
    net.nodes[0].flows = Some(open_file());
    let replica = net.nodes[1].pod();
    next_agent(&mut net, "first", &[], &replica);
    let client = net.nodes[0].pod();
    (net, client, replica)
}

fn next_agent(net: &mut Net, build: &str, pods: &[&Pod], replica: &Pod) {
    net.nodes[0].restart_agent(build, pods);
    net.introduce();
    serve(&net.nodes[0], replica);
    net.nodes[0].commit();
}

#[test]
fn no_packet_is_lost_when_the_agent_restarts_or_is_upgraded() {
    if skip("no_packet_is_lost_when_the_agent_restarts_or_is_upgraded") {
        return;
    }
    for workers in [1, 4] {
        let (mut net, client, replica) = two_nodes(workers);
        let conversation = Conversation::begin(&client, &replica);
        drop(net.nodes[0].overlay.take());
        conversation.goes_on();
        // The next agent knows no peer and no service yet.
        net.nodes[0].restart_agent("first", &[]);
        conversation.goes_on();
        for build in ["first", "second", "third", "third"] {
            next_agent(&mut net, build, &[&client], &replica);
            conversation.goes_on();
            assert_eq!(net.nodes[0].overlay().take_failure(), (None, None));
        }
        assert_eq!(conversation.end(), 0, "with {workers} workers");
        let peer = net.nodes[1].overlay().stats();
        assert_eq!(peer.count(netshim::Count::Handshakes), 1, "the session was handed over");
        assert_eq!(peer.drops(DropReason::Replayed), 0, "no counter came twice");
    }
}

#[test]
fn connections_outlive_a_crash_of_the_overlay() {
    if skip("connections_outlive_a_crash_of_the_overlay") {
        return;
    }
    for workers in [1, 4] {
        let (net, client, replica) = two_nodes(workers);
        let conversation = Conversation::begin(&client, &replica);
        for _ in 0..3 {
            net.nodes[0].launcher.kill();
            conversation.goes_on();
            let (exit, _) = net.nodes[0].overlay().take_failure();
            assert_eq!(exit.as_deref(), Some("it has exited"));
        }
        conversation.end();
        assert_eq!(net.nodes[0].overlay().take_failure(), (None, None));
    }
}

#[test]
fn a_pod_that_the_next_agent_does_not_know_loses_its_network() {
    if skip("a_pod_that_the_next_agent_does_not_know_loses_its_network") {
        return;
    }
    let (mut net, client, replica) = two_nodes(1);
    assert!(ping(&replica.netns, client.addr.ip4.into()));
    next_agent(&mut net, "first", &[], &replica);
    assert!(!ping(&replica.netns, client.addr.ip4.into()));
}

#[test]
fn only_a_pod_that_must_not_run_twice_is_fenced_when_the_lease_ends() {
    if skip("only_a_pod_that_must_not_run_twice_is_fenced_when_the_lease_ends") {
        return;
    }
    let (mut net, plain, remote) = two_nodes(1);
    let exclusive = net.nodes[0].pod();
    net.nodes[0].connect(&exclusive, true);
    let reaches = |from: &Pod, to: &Pod| {
        let socket = inside(&to.netns, || udp(Ipv4Addr::UNSPECIFIED));
        socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let to = (to.addr.ip4, socket.local_addr().unwrap().port());
        inside(&from.netns, move || udp(Ipv4Addr::UNSPECIFIED).send_to(b"?", to).unwrap());
        socket.recv(&mut [0]).is_ok()
    };
    let ways = [(&exclusive, &remote), (&remote, &exclusive), (&plain, &exclusive)];
    net.nodes[0].overlay().renew(0);
    eventually("other pods talk", || reaches(&plain, &remote) && reaches(&remote, &plain));
    assert_eq!(ways.map(|(from, to)| reaches(from, to)), [false; 3]);
    assert_eq!(net.nodes[0].overlay().stats().drops(DropReason::Fenced), 3);
    net.nodes[0].overlay().renew(50_000_000);
    eventually("it has its network again", || ways.iter().all(|(from, to)| reaches(from, to)));
}
