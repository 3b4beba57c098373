//! Flocks across NAT. Routers restart, and a stolen node tries to get between other nodes: it
//! claims their addresses, sends their frames from its own, and passes on only their challenges.

use std::net::SocketAddr;

use compact::BTreeMap;
use rand::RngExt;
use sched::record::Reach;

use super::machine::address;
use super::nat::{self, Nat, Place};
use super::{Ev, S, TRANSLATED, World};

/// The goal for routes after a router has restarted.
const REPAIR_US: u64 = 10 * S;
/// The thief's ports, each for one sender and one receiver, begin here.
const RELAY_PORT: u16 = 20_000;
/// A frame with a challenge or its answer alone is no longer.
const RELAYED_BYTES_MAX: usize = 128;
/// One in so many frames between other nodes is also sent by the thief, and arrives first.
const COPY_SHARE: u32 = 20;

pub(super) struct Translation {
    nat: Nat,
    /// It is reachable by all.
    thief: usize,
    /// By sender and receiver, the source of the last datagram.
    sources: BTreeMap<(usize, usize), SocketAddr>,
}

impl Translation {
    /// The thief's address that poses as `to` towards `from`.
    fn relay(&self, from: usize, to: usize) -> SocketAddr {
        SocketAddr::new(self.nat.seed(self.thief).ip(), RELAY_PORT + (from * 100 + to) as u16)
    }

    /// The sender and the receiver of such an address.
    fn ends(&self, relay: SocketAddr) -> Option<(usize, usize)> {
        let number = usize::from(relay.port().checked_sub(RELAY_PORT)?);
        (relay.ip() == self.nat.seed(self.thief).ip()).then_some((number / 100, number % 100))
    }
}

impl World {
    pub(super) fn prepare_translation(&mut self) {
        self.drawing(TRANSLATED, 0, |world| {
            let nat = Nat::draw(world.machines.len(), &mut world.rng);
            let thief = world.rng.random_range(0..3);
            for (number, machine) in world.machines.iter_mut().enumerate() {
                let is_forwarded = matches!(nat.places[number], Place::Forwarded(_));
                let translated = Vec::from_iter(is_forwarded.then(|| nat::forwarded(number).ip()));
                machine.record.reach = Reach { translated, ..Reach::default() };
            }
            let others = (0..world.machines.len()).filter(|other| *other != thief);
            let lies = &mut world.machines[thief].record.reach;
            lies.local.extend(others.clone().rev().take(3).map(|it| address(it).ip()));
            lies.translated.extend(others.take(3).map(|it| nat.seed(it).ip()));
            world.translation = Some(Translation { nat, thief, sources: BTreeMap::new() });
        });
        self.queue.push(self.now + 20 * S, Ev::Router);
    }

    /// The address at which a new node finds this machine.
    pub(super) fn seed_address(&self, machine: usize) -> SocketAddr {
        self.translation.as_ref().map_or(address(machine), |it| it.nat.seed(machine))
    }

    /// The source of what a clogged link has held.
    pub(super) fn last_source(&self, from: usize, to: usize) -> SocketAddr {
        let known = self.translation.as_ref().and_then(|it| it.sources.get(&(from, to)));
        known.copied().unwrap_or(address(from))
    }

    /// The receiver of a datagram, and the source that it sees.
    pub(super) fn translate(
        &mut self,
        from: usize,
        to: SocketAddr,
        bytes: &[u8],
    ) -> Option<(usize, SocketAddr)> {
        let it = self.translation.as_mut()?;
        let source = it.nat.source(self.now, from, to);
        let is_up = self.machines[it.thief].node.is_some() && self.net.reaches(from, it.thief);
        if let Some((_, receiver)) = it.ends(to) {
            let passes = is_up && bytes.len() <= RELAYED_BYTES_MAX;
            self.marks.hit("nat thief is asked");
            return passes.then(|| (receiver, it.relay(receiver, from)));
        }
        let receiver = it.nat.receiver(self.now, (from, source), to)?;
        it.sources.insert((from, receiver), source);
        if is_up && ![from, receiver].contains(&it.thief) && self.rng.random_ratio(1, COPY_SHARE) {
            let (from, bytes) = (it.relay(receiver, from), bytes.to_vec());
            self.queue.push(self.now, Ev::Datagram { to: receiver, from, bytes });
        }
        Some((receiver, source))
    }

    pub(super) fn router_fault(&mut self) {
        if !self.calm {
            self.restart_router();
            let after_us = self.rng.random_range(5 * S..40 * S);
            self.queue.push(self.now + after_us, Ev::Router);
        }
    }

    fn restart_router(&mut self) {
        let (number, is_readdressed) = (self.rng.random_range(0..2), self.rng.random());
        self.translation.iter_mut().for_each(|it| it.nat.restart_router(number, is_readdressed));
        self.marks.hit(if is_readdressed { "nat new address" } else { "nat mappings lost" });
    }

    /// In a flock that is whole, routers restart, and then a node behind one loses power.
    pub(super) fn check_translation(&mut self) -> Result<(), String> {
        let routes = |world: &Self| world.broken_route().is_none();
        let await_routes = |world: &mut Self, within_us| {
            let result = world.await_state(within_us, "all routes work", routes);
            result.map_err(|error| format!("{error}: {}", world.broken_route().unwrap_or_default()))
        };
        await_routes(self, 3 * REPAIR_US)?;
        // Until a node that flapped during the faults is trusted again.
        self.advance(self.now + 70 * S);
        let (deaths, starts) = (self.deaths, self.starts);
        for _ in 0..4 {
            self.restart_router();
            await_routes(self, REPAIR_US)?;
            self.advance(self.now + 40 * S);
        }
        if (self.deaths, self.starts) != (deaths, starts) {
            let (deaths, starts) = (self.deaths - deaths, self.starts - starts);
            return Err(format!("{deaths} deaths and {starts} starts after routers restarted"));
        }
        let victim = self.machines.len() - 1;
        let name = self.machines[victim].name.clone();
        self.power_cut(victim, false);
        self.await_state(REPAIR_US, "all see that a node behind NAT is dead", |world| {
            let mut agents = world.machines.iter().filter_map(|it| it.node.as_ref());
            agents.all(|it| it.gossip.member(&name).is_none_or(|it| !it.state.is_live()))
        })
    }

    /// A pair of nodes that could connect, of which one sends to a useless address.
    fn broken_route(&self) -> Option<String> {
        let Translation { nat, sources, .. } = self.translation.as_ref()?;
        let running = || (0..self.machines.len()).filter(|it| self.machines[*it].node.is_some());
        let mut pairs = running().flat_map(|from| running().map(move |to| (from, to)));
        pairs.find_map(|(from, to)| {
            let (gossip, name) =
                (&self.machines[from].node.as_ref()?.gossip, &self.machines[to].name);
            let addr = gossip.route(name).map_or(address(to), |route| route.addr);
            let source = sources.get(&(from, to)).copied().unwrap_or(nat.seed(from));
            let works = nat.receiver(self.now, (from, source), addr) == Some(to);
            (from != to && nat.can_connect(from, to) && !works)
                .then(|| format!("n{from} sends to n{to} at {addr} ({:?})", nat.places))
        })
    }
}
