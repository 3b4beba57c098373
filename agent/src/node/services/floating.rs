//! Floating addresses: gives their thread the other nodes' reports, and publishes its own.

use std::net::IpAddr;

use compact::BTreeMap;
use events::{Condition, ConditionReason, Event};
use listeners::floating::{self, Plan, Status};
use records::IngressSettings;
use sched::NodeRecord;
use sched::record::{FloatingReport, FloatingRole};
use wiring::floating::{DRAINING, HANDOVER_US, LACKS_ROUTES, LEAVING, Liveness, Peer, rank};

use crate::node::{Cluster, Machine, Outbox};

/// How often the thread's state is read, and at most its plan is made.
const POLL_US: u64 = 100_000;

#[derive(Default)]
pub(super) struct FloatingAddresses {
    thread: Option<floating::Thread>,
    addresses: Vec<IpAddr>,
    hook: String,
    uses_bgp: bool,
    /// As last published: the node runs BIRD, and these of its sessions are down.
    bgp: (bool, Vec<(String, String)>),
    /// Those of the addresses at which this node would not serve everything.
    incomplete: Vec<IpAddr>,
    statuses: BTreeMap<IpAddr, Status>,
    poll_us: u64,
    /// Until when a shutdown may wait for a successor; `None` before one has begun.
    handover_until_us: Option<u64>,
    awaits_successor: bool,
}

fn holds(status: &Status) -> bool {
    matches!(status.report.role, FloatingRole::Holder | FloatingRole::Releasing)
}

impl FloatingAddresses {
    /// `is_failing`: the ingress of this node does not work.
    pub(super) fn configure(
        &mut self,
        settings: &IngressSettings,
        is_failing: bool,
        cluster: &Cluster,
    ) {
        (self.addresses, self.hook) = (settings.addresses.clone(), settings.address_hook.clone());
        self.uses_bgp = settings.bgp;
        let Some(labels) = cluster.published_labels() else { return };
        let lacks_routes = |ip: &&IpAddr| {
            let all = cluster.sched.publishing().flat_map(|spec| &spec.publish);
            let mut here =
                all.filter(|it| it.web.is_some() || it.address.is_some_and(|at| at == **ip));
            is_failing || here.any(|publish| !publish.nodes.iter().all(|expr| expr.holds(labels)))
        };
        self.incomplete = self.addresses.iter().filter(lacks_routes).copied().collect();
    }

    pub(super) fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        (!self.addresses.is_empty()).then_some(self.poll_us)
    }

    /// Whether the agent should not exit yet, because another node is taking an address over.
    pub(super) fn delays_shutdown(&self, now_us: u64) -> bool {
        self.awaits_successor && self.handover_until_us.is_some_and(|until_us| now_us < until_us)
    }

    pub(super) fn describe(&self, record: &mut NodeRecord) {
        record.floating = self.statuses.iter().map(|(ip, status)| (*ip, status.report)).collect();
    }

    pub(super) fn poll(&mut self, cluster: &Cluster, machine: &Machine, out: &mut Outbox) {
        let now_us = cluster.clock.now_us();
        self.report_bgp(cluster, machine, out);
        if self.addresses.is_empty() || machine.in_maintenance() {
            (self.thread, self.awaits_successor, self.poll_us) = (None, false, now_us + POLL_US);
            return self.take_statuses(BTreeMap::new(), out);
        }
        if now_us < self.poll_us {
            return;
        }
        self.poll_us = now_us + POLL_US;
        if !machine.shutdown.serves() {
            self.handover_until_us.get_or_insert(now_us + HANDOVER_US);
        }
        let plan = self.plan(cluster, machine);
        self.awaits_successor = plan.addresses.iter().any(|(ip, (peers, penalty))| {
            let is_successor = |peer: &Peer| {
                let announces = self.uses_bgp && peer.report.role == FloatingRole::Holder;
                let standby = FloatingReport { role: FloatingRole::Standby, ..peer.report };
                let report = if announces { standby } else { peer.report };
                Peer { report, ..*peer }.is_successor_of(*penalty)
            };
            self.statuses.get(ip).is_some_and(holds) && peers.iter().any(is_successor)
        });
        let Some(thread) = &self.thread else {
            let started = floating::Thread::start(cluster.name().to_owned(), plan);
            let problem =
                started.as_ref().err().map(|error| format!("cannot start a thread: {error}"));
            let status = Status { problem, ..Status::default() };
            self.thread = started.ok();
            if self.thread.is_none() {
                self.take_statuses(
                    self.addresses.iter().map(|ip| (*ip, status.clone())).collect(),
                    out,
                );
            }
            return;
        };
        thread.apply(plan);
        let statuses = thread.poll();
        self.take_statuses(statuses, out);
    }

    fn plan(&self, cluster: &Cluster, machine: &Machine) -> Plan {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let is_tiebreaker = cluster.nodes.get(cluster.name()).is_some_and(|own| own.tiebreaker);
        let penalty = flag(!machine.shutdown.serves(), LEAVING)
            | flag(machine.is_evicting(), DRAINING)
            | flag(is_tiebreaker, LACKS_ROUTES);
        let of = |ip: &IpAddr| {
            let others = cluster.nodes.iter().filter(|(name, _)| *name != cluster.name());
            let peers = others.filter_map(|(name, record)| {
                let report = *record.floating.get(ip)?;
                let liveness = match cluster.gossip().member(name).map(|member| member.state) {
                    Some(gossip::State::Alive) => Liveness::Alive,
                    Some(gossip::State::Suspect) => Liveness::Suspect,
                    _ => Liveness::Dead,
                };
                Some(Peer { rank: rank(*ip, name), report, liveness })
            });
            (*ip, (peers.collect(), penalty | flag(self.incomplete.contains(ip), LACKS_ROUTES)))
        };
        Plan {
            addresses: self.addresses.iter().map(of).collect(),
            hook: self.hook.clone(),
            uses_bgp: self.uses_bgp,
            bird: self.bgp.0.then(|| super::bgp::bird_settings(cluster)),
        }
    }

    fn report_bgp(&mut self, cluster: &Cluster, machine: &Machine, out: &mut Outbox) {
        let is_speaker =
            self.uses_bgp && !self.addresses.is_empty() && !cluster.config.bgp.peers.is_empty();
        // A drain stops BIRD's pod too.
        let thread = self.thread.as_ref().filter(|_| is_speaker && !machine.is_evicting());
        let mut lost = thread.map(floating::Thread::lost_sessions).unwrap_or_default();
        // One node speaks for all. An empty peer stands for none in the whole flock.
        let is_unannounced = self.uses_bgp
            && !self.addresses.is_empty()
            && !is_speaker
            && cluster
                .nodes
                .keys()
                .find(|node| cluster.is_serving(node))
                .is_some_and(|it| it == cluster.name())
            && cluster.nodes.values().all(|node| !node.labels.contains_key(records::bgp::LABEL));
        lost.extend(is_unannounced.then(Default::default));
        let state = (is_speaker, lost);
        if state != self.bgp {
            let conditions = state.1.iter().cloned().map(|(peer, state)| match &*state {
                _ if peer.is_empty() => Condition::BgpWithoutPeers {},
                floating::BFD_DOWN => Condition::BfdDown { peer },
                _ => Condition::BgpSessionDown { peer, state },
            });
            use ConditionReason::{BfdDown, BgpSessionDown, BgpWithoutPeers};
            out.replace_conditions(
                &[BgpSessionDown, BfdDown, BgpWithoutPeers],
                conditions.collect(),
            );
            out.republish();
            self.bgp = state;
        }
    }

    fn take_statuses(&mut self, statuses: BTreeMap<IpAddr, Status>, out: &mut Outbox) {
        if statuses == self.statuses {
            return;
        }
        let old = std::mem::replace(&mut self.statuses, statuses);
        let only_in = |one: &BTreeMap<IpAddr, Status>, other: &BTreeMap<IpAddr, Status>| {
            let held = one.iter().filter(|(ip, it)| holds(it) && !other.get(ip).is_some_and(holds));
            Vec::from_iter(held.map(|(ip, _)| ip.to_string()))
        };
        for address in only_in(&self.statuses, &old) {
            out.event("network", Event::FloatingAddressAcquired { address });
        }
        for address in only_in(&old, &self.statuses) {
            out.event("network", Event::FloatingAddressReleased { address });
        }
        match self.statuses.iter().find_map(|(ip, it)| Some((ip.to_string(), it.problem.clone()?)))
        {
            Some((address, error)) => {
                out.set_condition(&Condition::FloatingAddressFailed { address, error });
            }
            None => out.clear_condition(ConditionReason::FloatingAddressFailed),
        }
        out.republish();
    }
}
