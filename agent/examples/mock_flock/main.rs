//! Surrounds a real agent with a large flock, for `cargo xtask bench sched --only memory_`.
//!
//! ```text
//! mock_flock BUNDLE AGENT_NAME AGENT_ADDRESS OWN_IP NODES APPS
//! ```
//!
//! The mock nodes have real keys and answer probes, but run nothing. The first one holds the signed
//! records of all, which the agent pulls by anti-entropy. Their number is printed once they exist.

#![allow(clippy::unwrap_used)]

mod workload;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bundle::Bundle;
use gossip::{Gossip, Input, Output, PersistedState, Proof, Record, Trust};
use identity::{Credentials, OperatorKey};
use mio::net::UdpSocket;
use records::{Key, Keyring};
use setup::host::Clock;

const FIRST_PORT: u16 = 20_000;
/// Only the first node probes and compares maps.
const NEVER_US: u64 = 86_400_000_000;
/// A digest of the map is longer. The other nodes must not send one, or they would pull it all.
const DATAGRAM_BYTES_MAX: usize = 1_000;
const JOINS_PER_TICK: usize = 10;
const TICK_US: u64 = 100_000;

/// A keyring that learns no other mock node's key, so that gossip ignores them as members.
#[derive(Debug)]
struct AgentOnly {
    keyring: Keyring,
    own_keys: Vec<Record>,
}

impl Trust for AgentOnly {
    fn sign(&self, statement: &[u8]) -> Option<Proof> {
        self.keyring.sign(statement)
    }

    fn admits(&self, record: &Record) -> bool {
        self.keyring.admits(record)
    }

    fn vouches(&self, member: &str, statement: &[u8], proof: Option<&Proof>) -> bool {
        self.keyring.vouches(member, statement, proof)
    }

    fn knows(&self, member: &str) -> Option<bool> {
        self.keyring.knows(member)
    }

    fn learn(&self, record: &Record) -> Option<Arc<str>> {
        self.own_keys.contains(record).then(|| self.keyring.learn(record))?
    }
}

struct MockNode {
    credentials: Credentials,
    trust: Arc<AgentOnly>,
    config: gossip::Config,
    gossip: Gossip,
    socket: UdpSocket,
    holds_map: bool,
}

impl MockNode {
    fn new(dir: &Path, addr: SocketAddr, agent_key: &Record, holds_map: bool) -> Self {
        let credentials = Credentials::open(dir).unwrap();
        let own_keys = [&credentials.keyring[..], std::slice::from_ref(agent_key)].concat();
        let trust = Arc::new(AgentOnly { keyring: credentials.trust().unwrap(), own_keys });
        let keys = identity::rotation::Ring::first(credentials.derive("gossip"));
        let mut config = gossip::Config::new(keys.key_ring().unwrap(), gossip::Profile::Lan);
        (config.trust, config.limits) = (trust.clone(), records::limits());
        if !holds_map {
            (config.timing.probe_us, config.timing.sync_us) = (NEVER_US, NEVER_US);
            config.limits.records = trust.own_keys.len();
        }
        let me = gossip::Identity { name: credentials.node.clone(), generation: 1, addr };
        let gossip = Gossip::new(config.clone(), me).unwrap();
        let socket = UdpSocket::bind(addr).unwrap();
        let mut node = Self { credentials, trust, config, gossip, socket, holds_map };
        node.load(node.trust.own_keys.clone());
        node
    }

    /// Forgets the agent. Without probes it would not notice the agent's restart.
    fn restart(&mut self) {
        let gossip::Member { name, generation, addr, .. } = self.gossip.me();
        let me =
            gossip::Identity { name: name.to_string(), generation: generation + 1, addr: *addr };
        self.gossip = Gossip::new(self.config.clone(), me).unwrap();
        self.load(self.trust.own_keys.clone());
    }

    fn load(&mut self, records: Vec<Record>) {
        self.gossip.restore(0, 0, PersistedState { records, ..PersistedState::default() });
    }

    fn step(&mut self, clock: Clock, input: Input<'_>, agent: SocketAddr) {
        let mut outputs = Vec::new();
        self.gossip.step(clock.now_us(), clock.wall_ms(), input, &mut rand::rng(), &mut outputs);
        for output in outputs {
            if let Output::Send { to, bytes } = output
                && to == agent
                && (self.holds_map || bytes.len() <= DATAGRAM_BYTES_MAX)
            {
                // A full buffer is packet loss.
                let _ = self.socket.send_to(&bytes, to);
            }
        }
    }
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, agent_name, agent, ip, nodes, apps] = &args[..] else { panic!("see main.rs") };
    let (dir, agent): (&Path, SocketAddr) = (dir.as_ref(), agent.parse().unwrap());
    let (ip, count): (IpAddr, u16) = (ip.parse().unwrap(), nodes.parse().unwrap());
    let (mut poll, bundle) = (mio::Poll::new().unwrap(), Bundle::open(dir).unwrap());
    let agent_key = Key::NodeKey(agent_name).to_string();
    let agent_key = bundle.keyring().unwrap().into_iter().find(|r| *r.key == agent_key).unwrap();
    let open = |number: u16| {
        let name = workload::node_name(number);
        let own = dir.with_file_name("mock").join(&name);
        bundle.issue_node(&name, &own).unwrap();
        let mut node =
            MockNode::new(&own, (ip, FIRST_PORT + number).into(), &agent_key, number == 0);
        let token = mio::Token(number.into());
        poll.registry().register(&mut node.socket, token, mio::Interest::READABLE).unwrap();
        node
    };
    let mut nodes: Vec<MockNode> = (0..count).map(open).collect();
    nodes[0].load(bundle.keyring().unwrap());

    let (clock, mut events, mut buffer) =
        (Clock::start(), mio::Events::with_capacity(256), [0; 9_000]);
    let (mut tick_us, mut turn, mut generation, mut is_loaded) = (0, 0, None, false);
    nodes[0].step(clock, Input::Join(vec![agent]), agent);
    loop {
        poll.poll(&mut events, Some(Duration::from_millis(10))).unwrap();
        for event in &events {
            let node = &mut nodes[event.token().0];
            while let Ok((len, from)) = node.socket.recv_from(&mut buffer) {
                node.step(clock, Input::Datagram { from, bytes: &buffer[..len] }, agent);
            }
        }
        if clock.now_us() < tick_us {
            continue;
        }
        tick_us = clock.now_us() + TICK_US;
        for node in nodes.iter_mut().take(turn + 1) {
            if node.gossip.next_deadline().is_some_and(|at| at <= clock.now_us()) {
                node.step(clock, Input::Timer, agent);
            }
        }
        let now = nodes[0].gossip.member(agent_name).map(|member| member.generation);
        if std::mem::replace(&mut generation, now) != now {
            nodes[1..].iter_mut().for_each(MockNode::restart);
            turn = 0;
        }
        let Some(record) = nodes[0].gossip.get(&Key::Node(agent_name).to_string()) else {
            continue;
        };
        if !std::mem::replace(&mut is_loaded, true) {
            let model = sched::NodeRecord::decode(&record.body.unwrap()).unwrap();
            let operator = OperatorKey::open(dir).unwrap();
            let records = workload::records(&nodes, apps.parse().unwrap(), &model, &operator);
            nodes[0].load(records);
            println!("{}", nodes[0].gossip.stats().records);
        }
        for _ in 0..JOINS_PER_TICK {
            let node = &mut nodes[1 + turn % usize::from(count - 1)];
            node.step(clock, Input::Join(vec![agent]), agent);
            // Its introduction may have shared a datagram with its digest; then the agent asks.
            let payload = sched::msg::Message::Pong { nonce: 0 }.encode().unwrap();
            node.step(clock, Input::Unicast { to: agent_name, payload, relayed: false }, agent);
            turn += 1;
        }
    }
}
