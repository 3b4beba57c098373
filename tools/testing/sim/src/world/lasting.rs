//! Faults that outlast the heal. The healthy majority must converge and fail over beside them.

use compact::{BTreeMap, BTreeSet};
use rand::RngExt;
use sched::paths::{Port, Signal};

use super::{Ev, LASTING, S, World};

/// With one faulty node and one without power, these still have a majority.
const NODES_MIN: usize = 5;
/// The app whose replicas are watched.
const APP: &str = "watched";
const FAILOVER_US: u64 = 10 * S;
/// A node behind NAT receives what comes this soon after its own datagram.
const REPLY_US: u64 = S / 20;

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// The node receives only replies.
    Nat,
    Flapping {
        down_us: u64,
        up_us: u64,
    },
    /// The node receives nothing from this one.
    OneWay {
        from: usize,
    },
    /// The same for one port.
    ClosedPort {
        from: usize,
        port: Port,
    },
}

pub(super) struct LastingFault {
    node: usize,
    kind: Kind,
    /// By peer, until when its replies pass the NAT.
    open_until_us: BTreeMap<usize, u64>,
}

impl LastingFault {
    /// `port` is `None` for the own port of a TCP client.
    pub(super) fn drops(
        &mut self,
        now_us: u64,
        from: usize,
        to: usize,
        port: Option<Port>,
    ) -> bool {
        if from == self.node && port == Some(Port::Gossip) {
            self.open_until_us.insert(to, now_us + REPLY_US);
        }
        match self.kind {
            Kind::Flapping { down_us, up_us } => {
                [from, to].contains(&self.node) && now_us % (down_us + up_us) < down_us
            }
            _ if to != self.node => false,
            Kind::Nat => self.open_until_us.get(&from).is_none_or(|until_us| *until_us < now_us),
            Kind::OneWay { from: sender } => from == sender,
            Kind::ClosedPort { from: sender, port: closed } => {
                (from, port) == (sender, Some(closed))
            }
        }
    }
}

impl World {
    /// Carries a probe of the overlay's or the API's port, and its answer.
    pub(super) fn probe_path(&mut self, from: usize, name: &str, port: Port) {
        let Some(to) = self.machines.iter().position(|m| m.name == name) else { return };
        if !self.probe_arrives(from, to, Some(port)) {
            return;
        }
        let at = self.now + self.net.latency_us;
        if port == Port::Overlay {
            self.queue.push(at, Ev::Path { node: to, peer: from, port, signal: Signal::Probed });
        }
        if self.probe_arrives(to, from, Some(port).filter(|port| *port != Port::Api)) {
            self.queue.push(at, Ev::Path { node: from, peer: to, port, signal: Signal::Answered });
        }
    }

    fn probe_arrives(&mut self, from: usize, to: usize, port: Option<Port>) -> bool {
        let is_lost = self.rng.random_range(0..1000) < self.net.loss
            || self.lasting.as_mut().is_some_and(|it| it.drops(self.now, from, to, port));
        let receiver = &self.machines[to];
        !is_lost && self.net.reaches(from, to) && receiver.node.is_some() && !receiver.paused
    }

    pub(super) fn path_signal(&mut self, node: usize, peer: usize, port: Port, signal: Signal) {
        let (now, wall, mut effects) = (self.local_us(node), self.wall_ms(node), Vec::new());
        let name = &self.machines[peer].name.clone();
        let m = &mut self.machines[node];
        if let Some(agent) = m.node.as_mut().filter(|_| !m.paused) {
            agent.feed(now, wall, sched::Input::Path { name, port, signal }, &mut effects);
            self.apply(node, effects);
        }
    }

    /// Runs the liveness phase beside one fault, and then heals that too.
    pub(super) fn run_lasting_fault(&mut self) {
        let mut healthy =
            Vec::from_iter((0..self.machines.len()).filter(|n| !self.machines[*n].gone));
        if healthy.len() < NODES_MIN {
            return;
        }
        self.drawing(LASTING, 0, |world| world.begin_lasting_fault(&mut healthy));
        let Some(LastingFault { node, kind, .. }) = self.lasting else { return };
        if let Err(wrong) = self.check_majority(&healthy, node, kind) {
            self.violate(format!("beside {kind:?} of n{node}: {wrong}"));
        }
        self.lasting = None;
        self.heal_all();
    }

    fn begin_lasting_fault(&mut self, healthy: &mut Vec<usize>) {
        let rng = &mut self.rng;
        let node = healthy.remove(rng.random_range(0..healthy.len()));
        let from = healthy[rng.random_range(0..healthy.len())];
        let (down_us, up_us) = (rng.random_range(S..6 * S), rng.random_range(S / 2..6 * S));
        let port = [Port::Gossip, Port::Overlay, Port::Api][rng.random_range(0..3)];
        let (kind, mark) = match rng.random_range(0..4) {
            0 => (Kind::Nat, "lasting nat"),
            1 => (Kind::Flapping { down_us, up_us }, "lasting flapping"),
            2 => (Kind::OneWay { from }, "lasting one-way link"),
            _ => (Kind::ClosedPort { from, port }, "lasting closed port"),
        };
        self.marks.hit(mark);
        // A pod that fails to start has a back-off, which is not measured here.
        self.drawn.fail = 0;
        self.lasting = Some(LastingFault { node, kind, open_until_us: BTreeMap::new() });
    }

    fn check_majority(
        &mut self,
        healthy: &[usize],
        faulty: usize,
        kind: Kind,
    ) -> Result<(), String> {
        let (liveness_us, replicas) = (self.options.liveness_s * S, healthy.len());
        self.await_state(liveness_us, "the healthy nodes agree", |it| it.agree(healthy))?;
        let text = format!(
            "app = \"sim/{APP}\"\nreplicas = {replicas}\n[[container]]\nname = \"main\"\nimage = \"img:1\"\n"
        );
        self.submit_text(healthy[0], APP, text);
        let all_run = |world: &Self| {
            let slots = (0..world.machines.len()).flat_map(|node| world.watched_slots(node));
            BTreeSet::from_iter(slots).len() == replicas
        };
        self.await_state(liveness_us, "a new app runs", all_run)?;
        if let Kind::ClosedPort { from, port } = kind {
            let expected = [(format!("n{from}"), format!("n{faulty}"), port)];
            self.await_state(liveness_us, "only the closed port is reported", |world| {
                let mut agents = world.machines.iter().filter_map(|m| m.node.as_ref());
                agents.all(|agent| {
                    let paths = agent.sched.broken_paths().iter();
                    Vec::from_iter(paths.map(|it| (it.from.clone(), it.to.clone(), it.port)))
                        == expected
                })
            })?;
        }
        // The mass-loss guard must have forgotten the deaths of the safety phase.
        self.advance(self.now + 60 * S);
        let victim = healthy.iter().max_by_key(|node| self.watched_slots(**node).count());
        self.power_cut(*victim.ok_or("no node is healthy")?, false);
        self.await_state(FAILOVER_US, "the replicas of a node without power run elsewhere", all_run)
    }

    fn watched_slots(&self, node: usize) -> impl Iterator<Item = u32> {
        let pods = self.machines[node].kernel.pods.values();
        let running = pods.filter(|pod| pod.claim.spec.app == APP && pod.running && !pod.stopping);
        running.map(|pod| pod.claim.record.slot)
    }

    /// Whether these nodes see each other alive, and hold the same records.
    fn agree(&self, nodes: &[usize]) -> bool {
        let gossip =
            |n: &usize| Some(&self.machines[*n].node.as_ref().filter(|it| !it.ends())?.gossip);
        let Some(all) = nodes.iter().map(gossip).collect::<Option<Vec<_>>>() else { return false };
        all.iter().all(|own| {
            let is_live = |name: &str| own.member(name).is_some_and(|it| it.state.is_live());
            own.root() == all[0].root() && all.iter().all(|other| is_live(&other.me().name))
        })
    }

    pub(super) fn await_state(
        &mut self,
        within_us: u64,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let began = self.now;
        while !holds(self) && self.violations.is_empty() {
            if self.now >= began + within_us {
                return Err(format!("not within {} s: {what}", within_us / S));
            }
            self.advance(self.now + S / 4);
        }
        if self.options.verbose {
            println!("{:>8} after {} ms: {what}", self.now / 1000, (self.now - began) / 1000);
        }
        Ok(())
    }
}
