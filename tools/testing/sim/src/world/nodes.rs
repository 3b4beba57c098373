//! Agents: boots, datagrams, timers, and their effects on the world.

use std::net::SocketAddr;

use gossip::{Identity, Persist, Profile};
use rand::Rng;
use sched::NodeRecord;

use super::machine::{DeferredInput, index};
use super::shared::Work;
use super::{Ev, INBOX_MAX, S, WALL_MS, World};
use crate::check;
use crate::kernel::stop_us;
use crate::node::later::is_later;
use crate::node::{Boot, Effect, Node};

/// The duration of an fsync.
const SYNC_US: u64 = 5_000;
/// A slow disk makes its writes durable so late.
const SLOW_US: u64 = 8 * S;
/// The interval at which a stolen node repeats its lies.
const THEFT_US: u64 = S / 4;

impl World {
    pub(crate) fn wall_ms(&self, node: usize) -> u64 {
        let m = &self.machines[node];
        (WALL_MS + m.clock.at(self.now) / 1000).saturating_add_signed(m.wall_offset_ms)
    }

    /// The time as this machine has it.
    pub(crate) fn local_us(&self, node: usize) -> u64 {
        self.machines[node].clock.at(self.now)
    }

    pub(super) fn boot(&mut self, node: usize) {
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        // A reinstalled machine is given seeds that exist.
        let there = (0..self.machines.len()).filter(|it| !self.machines[*it].gone);
        let seeds: Vec<SocketAddr> = there.take(3).map(|it| self.seed_address(it)).collect();
        let has_images = self.has_images();
        let m = &self.machines[node];
        if m.node.is_some() || m.gone || self.now < m.off_until_us {
            return;
        }
        if self.options.volumes {
            self.recover_volumes(node);
        }
        let m = &mut self.machines[node];
        m.disk.generation += 1;
        m.fresh_us = self.now;
        m.seen.clear();
        let ring = m.ring.key_ring().expect("it has a key");
        let mut gossip = gossip::Config::new(ring, Profile::Lan);
        gossip.seeds = seeds;
        if self.options.has_fixed_timeouts {
            gossip.timing.delay_max_us = 0;
        }
        if let Some(tombstone_ms) = self.options.tombstone_ms {
            gossip.limits.tombstone_ms = tombstone_ms;
        }
        let survivors = m.kernel.survivors();
        if !survivors.is_empty() {
            self.marks.hit("sched adopted");
        }
        let boot = Boot {
            identity: Identity {
                name: m.name.clone(),
                generation: m.disk.generation,
                addr: m.addr,
            },
            gossip,
            restored: Some(m.disk.restored()),
            survivors,
            record: NodeRecord {
                boot: m.disk.generation,
                probes: self.options.has_lasting_fault.then(Vec::new),
                ..m.record.clone()
            },
            devices: m.devices.clone(),
            drain: m.drain,
            images: has_images.then(|| m.images.iter().cloned().collect()),
            prefix: m.prefix,
            flock_size: self.drawn.nodes,
            broken: self.options.broken,
            seed: self.rng.next_u64(),
        };
        let mut effects = Vec::new();
        m.node = Some(Node::boot(boot, now, wall, &mut effects));
        self.renew_lease(node);
        self.note(&[b"boot", &node.to_be_bytes()]);
        self.apply(node, effects);
    }

    /// Whether an agent cannot take input now.
    pub(super) fn must_wait(&mut self, node: usize) -> bool {
        let m = &self.machines[node];
        m.paused || (m.node.is_some() && self.awaits_processor(node))
    }

    pub(super) fn datagram(&mut self, to: usize, from: SocketAddr, bytes: Vec<u8>) {
        let (now, wall) = (self.local_us(to), self.wall_ms(to));
        let must_wait = self.must_wait(to);
        let m = &mut self.machines[to];
        let Some(node) = &mut m.node else { return };
        if must_wait {
            if m.inbox.len() < INBOX_MAX {
                m.inbox.push_back(DeferredInput::Datagram(from, bytes));
            }
            return;
        }
        let mut effects = std::mem::take(&mut self.spare);
        node.datagram(now, wall, from, &bytes, &mut effects);
        self.renew_lease(to);
        self.note_datagram(to, &bytes);
        self.apply(to, effects);
    }

    pub(super) fn gateway_reply(&mut self, node: usize) {
        let (now, wall, mut effects) = (self.local_us(node), self.wall_ms(node), Vec::new());
        let m = &mut self.machines[node];
        if let Some(n) = m.node.as_mut().filter(|_| !m.paused) {
            n.tiebreaker_replied(now, wall, &mut effects);
            self.apply(node, effects);
        }
    }

    pub(super) fn wake(&mut self, node: usize) {
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        if self.machines[node].wake_at.is_none_or(|at| at > self.now) || self.must_wait(node) {
            return;
        }
        let m = &mut self.machines[node];
        m.wake_at = None;
        let Some(n) = &mut m.node else { return };
        if n.next_deadline().is_none_or(|at| at > now) {
            // The deadline was cancelled, or the clock has slowed down.
            return self.plan_wake(node);
        }
        let mut effects = std::mem::take(&mut self.spare);
        n.timer(now, wall, &mut effects);
        self.renew_lease(node);
        self.apply(node, effects);
    }

    pub(super) fn resume(&mut self, node: usize) {
        let m = &mut self.machines[node];
        if !m.paused {
            return;
        }
        m.paused = false;
        self.renew_lease(node);
        self.catch_up(node);
    }

    /// Gives an agent what it has missed.
    pub(super) fn catch_up(&mut self, node: usize) {
        let now_us = self.local_us(node);
        let m = &mut self.machines[node];
        m.fresh_us = self.now;
        m.wake_at = Some(self.now);
        if let Some(agent) = &mut m.node {
            agent.gossip.set_unread(now_us, false);
        }
        // Timers are late now; what arrived meanwhile comes after them, as a poll loop would see
        // it.
        let inbox = std::mem::take(&mut m.inbox);
        self.wake(node);
        inbox.into_iter().for_each(|input| self.deliver(node, input));
        self.plan_wake(node);
    }

    pub(super) fn deliver(&mut self, node: usize, input: DeferredInput) {
        match input {
            DeferredInput::Datagram(from, bytes) => self.datagram(node, from, bytes),
            DeferredInput::Pod(claim, observed) => self.tell(node, claim, observed),
        }
    }

    /// Lets a stolen node act until `ends` or the heal.
    pub(super) fn steal(&mut self, node: usize, ends: u64) {
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let over = self.calm || self.now >= ends;
        if !over {
            self.queue.push(self.now + THEFT_US, Ev::Steal { node, ends });
        }
        let mut effects = Vec::new();
        let m = &mut self.machines[node];
        if !over {
            self.stolen_us = self.now;
        }
        if let Some(n) = m.node.as_mut().filter(|_| over || !m.paused) {
            if over {
                n.behave(now, wall, &mut effects);
            } else {
                n.misbehave(now, wall, &mut effects);
            }
            self.apply(node, effects);
        }
    }

    pub(crate) fn plan_wake(&mut self, node: usize) {
        let m = &mut self.machines[node];
        let Some(at) = m.node.as_ref().and_then(Node::next_deadline) else { return };
        let at = m.clock.when(at).max(self.now);
        if m.wake_at.is_none_or(|planned| at < planned || planned < self.now) {
            m.wake_at = Some(at);
            self.queue.push(at, Ev::Wake { node });
        }
    }

    pub(crate) fn apply(&mut self, node: usize, mut effects: Vec<Effect>) {
        for effect in effects.drain(..) {
            self.effect(node, effect);
            if self.machines[node].node.is_none() {
                // That effect cut the power, so the rest never happens.
                break;
            }
        }
        self.spare = effects;
        self.plan_wake(node);
    }

    pub(super) fn effect(&mut self, node: usize, effect: Effect) {
        if self.host.is_some() {
            self.charge_for(&effect);
        }
        match effect {
            Effect::Send { to, bytes } => {
                let ends = match self.options.is_translated {
                    true => self.translate(node, to, &bytes),
                    false => Some((index(to), self.machines[node].addr)),
                };
                let Some((to, from)) = ends else { return };
                let port = Some(sched::paths::Port::Gossip);
                if to >= self.machines.len()
                    || self.lasting.as_mut().is_some_and(|it| it.drops(self.now, node, to, port))
                {
                    return;
                }
                let (now, queue) = (self.now, &mut self.queue);
                self.net.carry(node, to, bytes, &mut self.rng, |delay, bytes| {
                    queue.push(now + delay, Ev::Datagram { to, from, bytes });
                });
            }
            Effect::Persist(what) => {
                if let (Some(heard), Persist::Record { record, .. }) = (&mut self.heard, &what) {
                    heard.push(record.clone());
                }
                let wall = self.wall_ms(node);
                let m = &mut self.machines[node];
                // The generation is a file of its own, replaced by rename.
                let torn = m.tears.filter(|_| !matches!(what, Persist::Generation(_)));
                if let Some(how) = torn {
                    return self.torn_write(node, what, how);
                }
                let first = m.disk.append(what, wall, m.disk_slow);
                if first {
                    let after = if m.disk_slow { SLOW_US } else { S };
                    self.queue.push(self.now + after, Ev::Sync { node });
                }
            }
            Effect::SyncLog(ticket) => {
                let after = if self.machines[node].disk_slow { SLOW_US } else { SYNC_US };
                self.plan_work(node, after, Work::SyncLog(ticket));
            }
            Effect::Start(claim, addr) => self.start(node, *claim, addr),
            Effect::Prefix(prefix) => self.machines[node].prefix = Some(prefix),
            Effect::PrefixLost => {
                self.marks.hit("addresses lost");
                self.machines[node].prefix = None;
                self.renumber(node);
            }
            Effect::ProbeTiebreaker => {
                if self.machines[node].reaches_gateway {
                    self.queue.push(self.now + self.net.latency_us, Ev::GatewayReply { node });
                }
            }
            Effect::ProbePath(name, port) => self.probe_path(node, &name, port),
            Effect::Over(purpose) => self.over(node, purpose),
            Effect::Fetch(digest) => self.fetch(node, digest),
            Effect::LetGo { digest, named } => self.let_go(node, &digest, named),
            Effect::Stop { claim, grace_ms } => {
                if self.options.racks {
                    self.check_stop(node, &claim);
                }
                let boot = self.machines[node].boots;
                let Some(pod) = self.machines[node].kernel.pods.get_mut(&claim) else {
                    // The agent answers for a pod that it does not have.
                    return self.tell_later(node, claim);
                };
                let start = pod.start;
                pod.stopping = true;
                let mut at = self.now + stop_us(&mut self.rng);
                if self.options.volumes {
                    at += self.linger(node, &claim).min(grace_ms.saturating_mul(1000));
                }
                self.queue.push(at, Ev::PodDown { node, boot, claim, start });
            }
            Effect::Wrote { key, delete } => {
                let name = &self.machines[node].name;
                if let Err(wrong) = check::writer(name, &key, delete) {
                    self.violate(wrong);
                }
            }
            Effect::Sched(event) => self.sched_event(node, &event),
            Effect::Member(member) => {
                self.deaths += u64::from(member.state == gossip::State::Dead);
                match member.state {
                    gossip::State::Suspect => self.note_suspicion(&member.name),
                    gossip::State::Left => self.note_leave(node, &member.name),
                    _ => {}
                }
                let place = (member.generation, member.incarnation);
                let seen = self.machines[node].seen.entry(member.name.to_string()).or_default();
                if place < *seen {
                    let text = format!("{} went back from {seen:?} to {place:?}", member.name);
                    self.violate(format!("{} saw: {text}", self.machines[node].name));
                    return;
                }
                *seen = place;
                if self.options.verbose {
                    let (at, me) = (self.now / 1000, &self.machines[node].name);
                    println!("{at:>8} {me}: {} is {}", member.name, member.state);
                }
            }
            Effect::Gossip(what) => {
                if what == "refused" {
                    self.marks.hit("map refused");
                }
                if self.options.verbose && what != "other" {
                    println!("{:>8} {}: gossip {what}", self.now / 1000, self.machines[node].name);
                }
            }
        }
    }

    pub(super) fn sched_event(&mut self, node: usize, event: &sched::Event) {
        use sched::msg::Refusal;
        use sched::{Event, Hold, MoveReason};

        if self.options.verbose {
            println!("{:>8} {}: {event:?}", self.now / 1000, self.machines[node].name);
        }
        let mark = match event {
            Event::TookOver { .. } => "sched took over",
            Event::Duplicate { .. } => "sched duplicate stopped",
            Event::Undone { .. } => "sched update undone",
            Event::Refused { reason: Refusal::StaleTerm { .. }, .. } => "sched refused stale term",
            Event::Refused { .. } => "sched refused",
            Event::Moving { reason: MoveReason::Drain, .. } => "sched moved drain",
            Event::Moving { reason: MoveReason::Update, .. } => "sched moved update",
            Event::Moving { reason: MoveReason::Rebalance, .. } => {
                self.rebalanced += 1;
                "sched moved spread"
            }
            Event::Moving { .. } => "sched moved failed",
            Event::Held { reason: Some(Hold::Minority { .. }) } => "sched held minority",
            Event::Held { reason: Some(Hold::MassLoss { .. }) } => "sched held mass loss",
            Event::Held { reason: Some(Hold::RecentLoss) } => "sched held recent loss",
            Event::Held { reason: Some(Hold::Rejoin) } => "sched held rejoin",
            Event::Preempted { .. } => return self.preemptions += 1,
            Event::Disobeyed { .. } => "sched disobeyed",
            Event::Malformed { from, key: None, .. } if is_later(from) => {
                "sched message of a later build"
            }
            Event::Malformed { from, key, error } => {
                let (name, what) = (&self.machines[node].name, key.as_deref().unwrap_or("message"));
                let text = format!("{name} got from {from}: {what}: {error}");
                return self.violate(text);
            }
            _ => return,
        };
        self.marks.hit(mark);
    }
}
