//! A fake node with real gossip and a real scheduler. Its pods run at once.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use compact::BTreeMap;
use gossip::driver::{Driver, DriverConfig};
use identity::Credentials;
use netshim::ipam;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use sched::{NodeRecord, PodObservation, Sched};
use setup::host::Clock;
use wiring::shutdown::{Purpose, Shutdown};
use wiring::{App, Shell};

pub(crate) struct FakePeer {
    driver: Driver,
    sched: Sched,
    rng: StdRng,
    clock: Clock,
    todo: VecDeque<Todo>,
    shutdown: Shutdown,
    /// Its node record; [`FakePeer::publish`] publishes changes.
    pub(crate) record: NodeRecord,
    pub(crate) pods: BTreeMap<String, sched::Claim>,
    /// Its next pods have addresses after this one.
    pub(crate) last_ip: Ipv4Addr,
}

#[expect(clippy::large_enum_variant, reason = "a few live for one turn")]
enum Todo {
    Gossip(gossip::Event),
    Sched(sched::Output),
}

impl FakePeer {
    /// A node at this address that joins the one at `seed`.
    pub(super) fn open(name: &str, ip: Ipv4Addr, seed: SocketAddr, dir: &Path) -> Self {
        let credentials = Credentials::open(dir).unwrap();
        let keys = identity::rotation::Ring::first(credentials.derive("gossip"));
        let mut gossip = gossip::Config::new(keys.key_ring().unwrap(), gossip::Profile::Lan);
        gossip.seeds = vec![seed];
        gossip.limits = records::limits();
        gossip.trust = Arc::new(credentials.trust().unwrap());
        let bind = SocketAddr::from((ip, 7400));
        let config = DriverConfig { name: name.into(), bind, advertise: None, dir: None, gossip };
        let clock = Clock::start();
        let driver = Driver::open(config, clock.now_us()).unwrap();
        // Far from the prefix of the node under test.
        let index = 100 + u16::from(ip.octets()[3]);
        let prefix = credentials.info.pods().unwrap().node(index).unwrap();
        let record = NodeRecord {
            boot: driver.gossip().me().generation,
            cpu_milli: 4000,
            memory_bytes: 8 << 30,
            pods: 100,
            features: sched::spec::built_in_features().into(),
            labels: [("node".to_owned(), name.to_owned())].into(),
            api: SocketAddr::from((ip, 7402)).to_string(),
            overlay: SocketAddr::from((ip, 7401)).to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..NodeRecord::default()
        };
        let config = sched::Config { bootstrap: false, ..sched::Config::new(name) };
        let mut peer = Self {
            driver,
            sched: Sched::new(config, clock.now_us()),
            rng: StdRng::seed_from_u64(u64::from(u32::from(ip))),
            clock,
            todo: VecDeque::new(),
            shutdown: Shutdown::default(),
            record,
            pods: BTreeMap::new(),
            last_ip: prefix.gateway(),
        };
        wiring::introduce(&mut peer, credentials.keyring);
        wiring::remember(&mut peer);
        let (key, body) = (ipam::key(name), ipam::Claim { index }.encode());
        peer.says(gossip::Input::Put { key: &key, body, expect: gossip::Expect::Any });
        peer.publish();
        peer.feed_sched(sched::Input::Recovered);
        peer
    }

    pub(super) fn turn(&mut self) {
        let (now_us, mut events) = (self.clock.now_us(), Vec::new());
        self.driver.readable(now_us, &mut events).unwrap();
        self.driver.timer(now_us, &mut events).unwrap();
        self.todo.extend(events.into_iter().map(Todo::Gossip));
        if self.sched.next_deadline().is_some_and(|at| at <= now_us) {
            self.feed_sched(sched::Input::Timer);
        }
        while let Some(todo) = self.todo.pop_front() {
            match todo {
                Todo::Gossip(event) => wiring::gossip_event(self, event),
                Todo::Sched(output) => wiring::sched_output(self, output),
            }
        }
    }

    /// Steps its gossip, for example to write a record.
    pub(crate) fn says(&mut self, input: gossip::Input<'_>) {
        self.feed_gossip(input);
    }
}

impl Shell for FakePeer {
    fn gossip(&self) -> &gossip::Gossip {
        self.driver.gossip()
    }

    fn node_record(&self, name: &str) -> Option<std::sync::Arc<sched::NodeRecord>> {
        self.sched.record_of(name).cloned()
    }

    fn feed_gossip(&mut self, input: gossip::Input<'_>) {
        let mut events = Vec::new();
        self.driver.input(self.clock.now_us(), input, &mut events).unwrap();
        self.todo.extend(events.into_iter().map(Todo::Gossip));
    }

    fn feed_sched(&mut self, input: sched::Input<'_>) {
        let (now_us, wall_ms, mut out) = (self.clock.now_us(), self.clock.wall_ms(), Vec::new());
        self.sched.step(now_us, wall_ms, input, &mut self.rng, &mut out);
        self.todo.extend(out.into_iter().map(Todo::Sched));
    }

    fn heard(&mut self, _: &gossip::Event) {}
    fn record(&mut self, _: &gossip::Record) {}
    fn app(&mut self, _: &gossip::Record, _: Result<Option<App>, wiring::AppError>) {}
    fn dropped(&mut self, _: &str) {}

    fn start(&mut self, claim: sched::Claim) {
        let id = claim.id.clone();
        self.last_ip = Ipv4Addr::from(u32::from(self.last_ip) + 1);
        let ip = self.last_ip.to_string();
        self.pods.insert(id.clone(), claim);
        let observed = PodObservation::Running { ip, ready: true };
        self.feed_sched(sched::Input::Pod { claim: &id, observed });
    }

    fn stop(&mut self, claim: String, _: u64) {
        self.pods.remove(&claim);
        self.feed_sched(sched::Input::Pod { claim: &claim, observed: PodObservation::Gone });
    }

    fn decided(&mut self, _: sched::Event) {}
    fn feed_ipam(&mut self, _: netshim::ipam::Input<'_>) {}
    fn addresses(&mut self, _: netshim::ipam::Output) {}

    fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    fn shutdown(&mut self) -> &mut Shutdown {
        &mut self.shutdown
    }

    fn pods(&self) -> (usize, usize) {
        (self.pods.len(), self.pods.len())
    }

    fn stop_all(&mut self, _: u64) {
        self.pods.clear();
    }

    fn publish(&mut self) {
        self.feed_sched(sched::Input::SelfRecord(self.record.clone()));
    }

    fn over(&mut self, _: Purpose) {}
}
