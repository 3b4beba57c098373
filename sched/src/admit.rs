//! Admission: accepts or refuses offers against the node's real capacity. It is the only writer of
//! `a/<me>/*` and `n/<me>`.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

use crate::api::{Output, PodObservation};
use crate::app::App;
use crate::coordinator::order;
use crate::msg::{Free, Offer, Refusal};
use crate::paths::FailedProbe;
use crate::place::{Misfit, fits};
use crate::record::{ClaimRecord, ClaimState, Intent, NodeRecord, claim_key, data_hash, node_key};
use crate::spec::{Kind, Spec, schedule};
use crate::turn::{Turn, backoff_ms};
use crate::view::{Amounts, AppKey, View};
use crate::volume::Owner;

mod attach;
mod fence;
mod gate;
mod leave;
mod memory;
mod offers;
mod pods;
mod relocate;
mod resources;
pub(crate) mod withheld;

/// A Stop is repeated to the agent this long after the grace period.
const STOP_AGAIN_MS: u64 = 10_000;
/// The grace period of a pod without a spec (an adopted pod of a deleted app).
const GRACE_MS: u64 = 10_000;
/// Our own write comes back from the map within this time; otherwise it counts as lost and is
/// repeated.
pub(crate) const REWRITE_US: u64 = 200_000;

/// The local state of a claim, beyond its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Started; the agent is working on it.
    Active,
    /// Failed here; restarts at this time.
    RetryAt(u64),
    /// Failed for good; nothing of it runs.
    Failed,
    /// Told to stop; the Stop is repeated at this time.
    Stopping(u64),
    /// Ended as its spec allows; it will not run again.
    Over,
}

#[derive(Debug)]
pub(crate) struct LocalPod {
    pub(crate) record: ClaimRecord,
    spec: Option<Arc<Spec>>,
    phase: Phase,
    tries: u32,
    /// The probes' result. The record hides it while this node is fenced.
    ready: bool,
    /// When this agent began to run it, or found it.
    since_us: u64,
    /// Set while it collects promises in order to stop.
    leave: Option<leave::Leave>,
    /// The pods that it promised to outlast, each with the expiry time.
    promises: BTreeMap<String, u64>,
    /// Why the map refuses its record; empty if it does not.
    unseen: String,
    /// When to rewrite its record, if the map still has something else on its seat.
    rewrite_at: Option<u64>,
    /// An operator's request to move it holds until then.
    move_until_us: u64,
    /// When it stops being provisional; set when it first becomes ready.
    confirm_at: Option<u64>,
    /// Set while the map has no record of it.
    withheld: Option<withheld::Withheld>,
    /// It was adopted, and this agent has not seen it run.
    is_leftover: bool,
}

impl LocalPod {
    fn new(now_us: u64, record: ClaimRecord, spec: Option<Arc<Spec>>, phase: Phase) -> Self {
        Self {
            record,
            spec,
            phase,
            tries: 0,
            ready: false,
            since_us: now_us,
            leave: None,
            promises: BTreeMap::new(),
            unseen: String::new(),
            rewrite_at: None,
            move_until_us: 0,
            confirm_at: None,
            withheld: None,
            is_leftover: false,
        }
    }

    /// Its record for this node and its coordinator, including what the map does not carry.
    pub(crate) fn shown(&self) -> ClaimRecord {
        let mut record = self.record.clone();
        if !self.unseen.is_empty() {
            let unseen = format!("other nodes cannot see this pod: {}", self.unseen);
            let join = if record.note.is_empty() { "" } else { "; " };
            record.note = format!("{unseen}{join}{}", record.note);
        }
        record
    }

    /// Whether it may have this replicated or network volume mounted.
    pub(crate) fn mounts(&self, owner: &crate::Owner) -> bool {
        let mounts = |spec: &Spec| spec.network_volumes(self.record.slot).any(|it| it.0 == *owner);
        self.record.holds() && self.spec.as_deref().is_some_and(mounts)
    }

    fn grace_ms(&self) -> u64 {
        self.spec.as_ref().map_or(GRACE_MS, |s| s.grace_ms())
    }
}

#[derive(Debug)]
struct ParkedOffer {
    from: String,
    offer: Offer,
    until: u64,
    /// The refusal to send if the wait times out.
    reason: Refusal,
}

/// Admission for this node.
#[derive(Debug, Default)]
pub(crate) struct Admit {
    pub(crate) recovered: bool,
    recovered_us: u64,
    drain: bool,
    record: Option<NodeRecord>,
    pub(crate) local_pods: BTreeMap<String, LocalPod>,
    answered: offers::Answers,
    parked: Vec<ParkedOffer>,
    /// Failures of a daemon here, and when it may start again.
    pub(crate) daemons: BTreeMap<AppKey, (u32, u64)>,
    /// Claims changed in this step, to be reported to their coordinators.
    pub(crate) changed: Vec<String>,
    /// Claims gone in this step.
    pub(crate) gone: Vec<ClaimRecord>,
    /// While fenced: when to check again whether the flock has been heard from.
    fence_at: Option<u64>,
    /// Names of the counted devices, by kind.
    devices: BTreeMap<String, Vec<String>>,
    nominations: BTreeMap<(AppKey, u32), resources::Nomination>,
    /// When pods are next checked against affinity rules.
    pub(crate) review_at: Option<u64>,
    reaches_tiebreaker: bool,
    failed_probes: Vec<FailedProbe>,
    /// The named volumes that this node is creating.
    intents: BTreeMap<u64, Intent>,
    /// The network volumes that only this node may mount now.
    pub(crate) attached: BTreeMap<u64, Intent>,
    /// Those that it polls the flock for.
    attaching: BTreeSet<Owner>,
    /// No such poll begins before this time.
    poll_at_us: u64,
    has_complete_log: bool,
    pub(crate) gate: gate::Gate,
}

impl Admit {
    /// The node's free resources.
    pub(crate) fn free(&self) -> Free {
        let Some(r) = &self.record else { return Free::default() };
        let all = Amounts { cpu_milli: r.cpu_milli, memory_bytes: r.memory_bytes, pods: r.pods };
        let holding = self.local_pods.values().filter(|m| m.record.holds());
        let used = holding.fold(Amounts::default(), |sum, m| sum.plus(Amounts::of(&m.record)));
        let left = all.minus(used);
        Free { cpu_milli: left.cpu_milli, memory_bytes: left.memory_bytes, pods: left.pods }
    }

    pub(crate) fn set_record(&mut self, turn: &mut Turn<'_>, record: NodeRecord) {
        self.record = Some(record);
        self.write_node(turn);
    }

    pub(crate) fn set_drain(&mut self, turn: &mut Turn<'_>, drain: bool) {
        if self.drain != drain {
            self.drain = drain;
            self.write_node(turn);
        }
    }

    pub(crate) fn set_reaches_tiebreaker(&mut self, turn: &mut Turn<'_>, reaches: bool) {
        if std::mem::replace(&mut self.reaches_tiebreaker, reaches) != reaches {
            self.write_node(turn);
        }
    }

    pub(crate) fn set_failed_probes(&mut self, turn: &mut Turn<'_>, failed: Vec<FailedProbe>) {
        if self.failed_probes != failed {
            self.failed_probes = failed;
            self.write_node(turn);
        }
    }

    pub(crate) fn set_intents(&mut self, turn: &mut Turn<'_>, intents: BTreeMap<u64, Intent>) {
        if self.intents != intents {
            self.intents = intents;
            self.write_node(turn);
        }
    }

    pub(crate) fn set_has_complete_log(&mut self, turn: &mut Turn<'_>, is_complete: bool) {
        if std::mem::replace(&mut self.has_complete_log, is_complete) != is_complete {
            self.write_node(turn);
        }
    }

    fn write_node(&mut self, turn: &mut Turn<'_>) {
        let Some(record) = &mut self.record else { return };
        record.drain = self.drain;
        self.gate.describe(record);
        record.creating.clone_from(&self.intents);
        record.attached.clone_from(&self.attached);
        record.new_log = !self.has_complete_log;
        record.reaches_tiebreaker = self.reaches_tiebreaker;
        record.probes.iter_mut().for_each(|failed| failed.clone_from(&self.failed_probes));
        record.devices =
            self.devices.iter().map(|(kind, names)| (kind.clone(), names.len() as u32)).collect();
        let me = turn.me().to_owned();
        let changed = turn.view.nodes.get(&me).and_then(|n| n.record.as_deref()) != Some(record);
        if changed {
            turn.view.node_record(turn.now_us, &me, Some(record.clone()));
            turn.out.push(Output::Put { key: node_key(&me), body: record.encode() });
        }
    }

    /// Puts this node's record once more; false when there is none.
    pub(crate) fn rewrite_node(&mut self, turn: &mut Turn<'_>) -> bool {
        let Some(record) = &self.record else { return false };
        turn.out.push(Output::Put { key: node_key(turn.me()), body: record.encode() });
        true
    }

    /// Puts the record of a seat once more; false when no pod has it.
    pub(crate) fn rewrite_seat(&mut self, turn: &mut Turn<'_>, seat: u32) -> bool {
        let Some(local_pod) = self.local_pods.values().find(|m| m.record.seat == seat) else {
            return false;
        };
        turn.out
            .push(Output::Put { key: claim_key(turn.me(), seat), body: local_pod.record.encode() });
        true
    }

    /// Records that the map refuses a seat's record; an empty reason clears that.
    pub(crate) fn unseen(&mut self, turn: &mut Turn<'_>, seat: u32, reason: &str) {
        let holder = self.local_pods.iter_mut().find(|(_, m)| m.record.seat == seat);
        if let Some((id, local_pod)) = holder.filter(|(_, m)| m.unseen != reason) {
            reason.clone_into(&mut local_pod.unseen);
            turn.view.put_claim(local_pod.shown(), Some(turn.now_us));
            self.changed.push(id.clone());
        }
    }

    /// A different version of this node's record arrived (from before it lost its disk): rewrites
    /// ours.
    pub(crate) fn node_record_seen(&mut self, turn: &mut Turn<'_>, body: Option<&[u8]>) {
        if let Some(record) = &self.record
            && body != Some(record.encode().as_slice())
        {
            turn.out.push(Output::Put { key: node_key(turn.me()), body: record.encode() });
        }
    }

    /// Handles a record of one of this node's seats. A record without a pod is deleted. A deleted
    /// or outdated one is rewritten after a delay, because our last write may still be in flight.
    pub(crate) fn claim_record_seen(
        &mut self,
        turn: &mut Turn<'_>,
        seat: u32,
        body: Option<&[u8]>,
    ) {
        match self.local_pods.values_mut().find(|m| m.record.seat == seat) {
            None if body.is_some() => {
                let record = body.and_then(|body| ClaimRecord::decode(body).ok());
                let id = record.as_ref().map(|record| record.id.clone()).unwrap_or_default();
                match record.is_some_and(|record| self.keep_completed(turn, seat, record)) {
                    // It came from a peer after this node lost its disk, so the view lacks it.
                    true => self.publish(turn, &id),
                    false => turn.out.push(Output::Delete { key: claim_key(turn.me(), seat) }),
                }
            }
            None => {}
            Some(local_pod) if body == Some(local_pod.record.encode().as_slice()) => {
                local_pod.rewrite_at = None
            }
            Some(local_pod) => {
                local_pod.rewrite_at.get_or_insert(turn.now_us + REWRITE_US);
            }
        }
    }

    /// The lowest seat without a pod; during recovery, also without a record.
    fn free_seat(&self, view: &View) -> u32 {
        let mut taken: BTreeSet<u32> = self.local_pods.values().map(|m| m.record.seat).collect();
        if !self.recovered {
            taken.extend(view.seats_of(&view.me).map(|(seat, _)| seat));
        }
        // There are fewer pods than numbers.
        (0..).find(|seat| !taken.contains(seat)).unwrap_or(u32::MAX)
    }

    /// Adopts a pod that outlived the agent.
    pub(crate) fn adopt(
        &mut self,
        turn: &mut Turn<'_>,
        id: &str,
        mut record: ClaimRecord,
        observed: PodObservation,
    ) {
        let me = turn.me().to_owned();
        record.provisional &= turn.view.claim(id).is_some_and(|known| known.record.provisional);
        if let Some(known) = turn.view.claim(id).map(|c| c.record) {
            record.seq = record.seq.max(known.seq);
            // The agent stored the record as admitted. The pod keeps the age and restart count that
            // the flock knows.
            if known.state == ClaimState::Running {
                record.state = known.state;
                (record.started_ms, record.restarts) = (known.started_ms, known.restarts);
            }
        }
        let seat = turn.view.seats_of(&me).find(|(_, holder)| holder == id).map(|(seat, _)| seat);
        record.seat = seat.unwrap_or_else(|| self.free_seat(turn.view));
        record.node = me;
        record.id = id.to_owned();
        let phase = if record.state == ClaimState::Stopping {
            Phase::Stopping(turn.now_us)
        } else {
            Phase::Active
        };
        let mut local_pod = LocalPod::new(turn.now_us, record, None, phase);
        // Its earlier tries are unknown, so it is replaced if it fails.
        local_pod.tries = crate::api::LOCAL_TRIES_MAX;
        local_pod.is_leftover = true;
        // It may have promised to stay before this agent started.
        local_pod.promises.insert(String::new(), turn.now_us + leave::PROMISE_US);
        self.local_pods.insert(id.to_owned(), local_pod);
        self.publish(turn, id);
        self.observed(turn, id, observed);
    }

    /// Keeps a completed claim of an earlier agent, which needs no pod. Returns false if the claim
    /// is not complete or was dropped here.
    fn keep_completed(&mut self, turn: &Turn<'_>, seat: u32, record: ClaimRecord) -> bool {
        let id = record.id.clone();
        let ours = record.node == turn.me() && record.seat == seat;
        if !ours || !record.state.is_over() || turn.view.dropped(&id) {
            return false;
        }
        self.local_pods.insert(id, LocalPod::new(turn.now_us, record, None, Phase::Over));
        true
    }

    /// Ends recovery: claims that were not adopted are removed.
    pub(crate) fn recover(&mut self, turn: &mut Turn<'_>) {
        (self.recovered, self.recovered_us) = (true, turn.now_us);
        let me = turn.me().to_owned();
        let over =
            turn.view.seats_of(&me).filter_map(|(seat, id)| Some((seat, turn.view.claim(&id)?)));
        let over: Vec<_> = over.map(|(seat, claim)| (seat, claim.record.clone())).collect();
        for (seat, record) in over {
            if !self.local_pods.contains_key(&record.id) {
                self.keep_completed(turn, seat, record);
            }
        }
        let seats: Vec<(u32, bool)> = turn
            .view
            .seats_of(&me)
            .map(|(seat, id)| (seat, self.local_pods.contains_key(&id)))
            .collect();
        for (seat, _) in seats.into_iter().filter(|(_, here)| !here) {
            turn.out.push(Output::Delete { key: claim_key(&me, seat) });
            self.gone.extend(turn.view.set_seat(turn.now_us, &me, seat, None, true));
        }
    }

    /// Stops a claim, for a coordinator or because of the spec.
    pub(crate) fn stop(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        let grace_ms = local_pod.grace_ms();
        match local_pod.phase {
            Phase::Stopping(_) => return,
            // Nothing of it runs.
            Phase::Failed | Phase::RetryAt(_) | Phase::Over => return self.remove(turn, id),
            Phase::Active => {}
        }
        local_pod.phase = Phase::Stopping(turn.now_us + (grace_ms + STOP_AGAIN_MS) * 1000);
        local_pod.record.state = ClaimState::Stopping;
        local_pod.record.serving = std::mem::take(&mut local_pod.record.ready);
        self.publish(turn, id);
        turn.out.push(Output::Stop { claim: id.to_owned(), grace_ms });
    }

    /// Whether the signed spec has no place for a claim. An autoscaler's count is not signed.
    fn surplus(&self, app: &App, r: &ClaimRecord) -> bool {
        match app.wanted() {
            // A spec that has not arrived yet proves nothing.
            None => app.generation > 0,
            Some(spec) if spec.kind == Kind::Cron => r.daemon || !schedule::is_run(r.slot),
            Some(spec) => {
                r.daemon != app.is_daemon() || (!r.daemon && r.slot >= spec.replicas_max())
            }
        }
    }

    /// Whether an operator abandoned the volume files that this claim runs with.
    fn has_abandoned_files(&self, app: &App, r: &ClaimRecord) -> bool {
        let chosen = app.wanted().and_then(|spec| spec.files.get(&r.slot));
        let data = data_hash(&r.namespace, &r.app, r.slot);
        let have = self.record.as_ref().and_then(|record| record.files(data));
        chosen.is_some_and(|chosen| have.is_some_and(|have| have.epoch < chosen.epoch))
    }

    /// Stops the pods that may no longer use a named volume: an operator gave up the copy on this
    /// node, or no longer shares the volume with their namespace.
    pub(crate) fn obey_volume(&mut self, turn: &mut Turn<'_>, owner: &Owner) {
        let Some(signed) = turn.view.volumes.records.get(owner) else { return };
        let have = self.record.as_ref().and_then(|record| record.files(owner.hash()));
        let is_outdated = have.is_some_and(|have| have.epoch < signed.epoch);
        let must_stop = |r: &ClaimRecord| {
            r.holds() && r.uses(owner) && (is_outdated || !signed.admits(owner, &r.namespace))
        };
        let pods = self.local_pods.iter().filter(|(_, pod)| must_stop(&pod.record));
        for id in pods.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.stop(turn, &id);
        }
    }

    /// Applies what follows from the spec without a coordinator: stops pods of stopped apps and
    /// surplus slots.
    pub(crate) fn obey(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &App) {
        let ids: Vec<String> = self
            .local_pods
            .iter()
            .filter(|(_, m)| key.owns(&m.record))
            .filter(|(_, m)| {
                // The coordinator says when it is the turn of such a pod.
                let waits = || order::stops_later(turn.view, key, app, m.record.slot);
                (self.surplus(app, &m.record) && !waits())
                    || self.has_abandoned_files(app, &m.record)
            })
            .map(|(id, _)| id.clone())
            .collect();
        for id in ids {
            self.stop(turn, &id);
        }
        self.find_specs(key, app);
    }

    /// Gives adopted pods their specs, which may have arrived before them or after.
    pub(crate) fn find_specs(&mut self, key: &AppKey, app: &App) {
        for local_pod in
            self.local_pods.values_mut().filter(|m| m.spec.is_none() && key.owns(&m.record))
        {
            let revisions = app.newest.iter().chain(&app.fallback);
            let mut own =
                revisions.filter(|revision| revision.template == local_pod.record.template);
            local_pod.spec = own.next().map(|revision| revision.spec.clone());
        }
    }

    /// Records in the local claims that the newest revision has settled, so that this outlives the
    /// agent.
    pub(crate) fn settled(&mut self, turn: &mut Turn<'_>, key: &AppKey, generation: u64) {
        let of_app = |m: &LocalPod| key.owns(&m.record) && m.record.settled != generation;
        let ids = self.local_pods.iter().filter(|(_, m)| of_app(m)).map(|(id, _)| id.clone());
        for id in ids.collect::<Vec<_>>() {
            if let Some(local_pod) = self.local_pods.get_mut(&id) {
                local_pod.record.settled = generation;
            }
            self.publish(turn, &id);
        }
    }

    fn remove(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(local_pod) = self.local_pods.remove(id) else { return };
        let (me, seat) = (turn.me().to_owned(), local_pod.record.seat);
        turn.view.set_seat(turn.now_us, &me, seat, None, true);
        turn.out.push(Output::Delete { key: claim_key(&me, seat) });
        self.gone.push(local_pod.record);
    }

    fn publish(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(local_pod) = self.local_pods.get_mut(id) else { return };
        local_pod.record.fenced = self.fence_at.is_some();
        // A completed claim that was read back from the map may have any number.
        local_pod.record.seq = local_pod.record.seq.saturating_add(1);
        local_pod.rewrite_at = None;
        if local_pod.must_appear(turn) {
            local_pod.withheld = None;
        }
        let (me, seat) = (turn.me().to_owned(), local_pod.record.seat);
        turn.view.set_seat(turn.now_us, &me, seat, Some(id), true);
        turn.view.put_claim(local_pod.shown(), Some(turn.now_us));
        if local_pod.withheld.is_none() {
            turn.out
                .push(Output::Put { key: claim_key(&me, seat), body: local_pod.record.encode() });
        }
        self.changed.push(id.to_owned());
    }

    /// Local retries and repeated stops that are due.
    pub(crate) fn timers(&mut self, turn: &mut Turn<'_>) {
        self.unpark(turn, None);
        self.review_placement(turn);
        self.confirm_replacements(turn);
        self.extend_withholding(turn);
        let now_us = turn.now_us;
        let lost =
            |m: &LocalPod| m.rewrite_at.is_some_and(|at| at <= now_us) || m.must_appear(turn);
        let lost = self.local_pods.iter().filter(|(_, m)| lost(m)).map(|(id, _)| id.clone());
        for id in lost.collect::<Vec<_>>() {
            self.publish(turn, &id);
        }
        let due: Vec<(String, Phase)> = self
            .local_pods
            .iter()
            .filter(|(_, m)| matches!(m.phase, Phase::RetryAt(at) | Phase::Stopping(at) if at <= now_us))
            .map(|(id, m)| (id.clone(), m.phase))
            .collect();
        for (id, phase) in due {
            let Some(local_pod) = self.local_pods.get_mut(&id) else { continue };
            if matches!(phase, Phase::RetryAt(_)) {
                local_pod.phase = Phase::Active;
                self.start(turn, &id);
            } else {
                let grace_ms = local_pod.grace_ms();
                local_pod.phase = Phase::Stopping(now_us + (grace_ms + STOP_AGAIN_MS) * 1000);
                turn.out.push(Output::Stop { claim: id, grace_ms });
            }
        }
    }

    /// Whether no change has to be reported and no offer is waiting.
    pub(crate) fn idle(&self) -> bool {
        self.changed.is_empty() && self.gone.is_empty() && self.parked.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let phases = self.local_pods.values().filter_map(|m| match m.phase {
            Phase::RetryAt(at) | Phase::Stopping(at) => Some(at),
            _ => None,
        });
        let parked = self.parked.iter().map(|p| p.until);
        let daemons = self.daemons.values().map(|(_, at)| *at).filter(|at| *at != 0);
        let rewrites = self.local_pods.values().filter_map(|m| m.rewrite_at);
        let leaves = self.local_pods.values().filter_map(|m| Some(m.leave.as_ref()?.ask_at));
        let confirmations = self.local_pods.values().filter_map(|m| m.confirm_at);
        let withheld = self.local_pods.values().filter_map(|m| Some(m.withheld?.until_us));
        let rewrites = rewrites.chain(withheld).chain(leaves).chain(confirmations);
        let others = self.fence_at.into_iter().chain(self.gate.next_deadline());
        phases.chain(parked).chain(daemons).chain(rewrites).chain(others).min()
    }

    /// Whether this node's pod of a daemon has an old template, and so waits for its turn.
    pub(crate) fn outdated(&self, key: &AppKey, app: &App) -> bool {
        let mut local_pod = self.local_pods.values().filter(|m| key.owns(&m.record));
        local_pod.next().is_some_and(|m| m.record.template != app.template)
    }

    /// Starts, replaces or stops this node's pod of a daemon app. `turn_is_mine`: the rollout has
    /// reached this node.
    pub(crate) fn daemon(
        &mut self,
        turn: &mut Turn<'_>,
        key: &AppKey,
        app: &App,
        turn_is_mine: bool,
    ) {
        let Some(active) = app.active().filter(|_| self.recovered) else { return };
        let spec = active.spec.clone();
        let Some(node) = &self.record else { return };
        let misfit = fits(&spec, node).err();
        let fits = misfit.is_none();
        let have = self.local_pods.iter().find(|(_, m)| key.owns(&m.record));
        let have = have.map(|(id, m)| (id.clone(), m.phase, m.record.template));
        let history = self.daemons.get(key).copied().unwrap_or((0, 0));
        match have {
            // A taint keeps new pods away and evicts none.
            Some((id, ..)) if !fits && misfit != Some(Misfit::Taint) => self.stop(turn, &id),
            Some((_, Phase::Failed, _)) if history.1 == 0 => {
                let wait =
                    backoff_ms(turn.config.backoff_ms, turn.config.backoff_max_ms, history.0 + 1);
                let at = turn.now_us + turn.jitter_us(wait);
                self.daemons.insert(key.clone(), (history.0 + 1, at));
            }
            Some((id, Phase::Failed, _)) if history.1 <= turn.now_us => {
                self.remove(turn, &id);
                self.daemons.insert(key.clone(), (history.0, 0));
                if self.room(turn.view, &spec).is_ok() {
                    self.admit(turn, &active, app, 0, 0, 0);
                }
            }
            Some((id, Phase::Active | Phase::RetryAt(_) | Phase::Over, template))
                if template != app.template && turn_is_mine =>
            {
                self.daemons.remove(key);
                self.stop(turn, &id);
            }
            None if fits && !self.drain && self.room(turn.view, &spec).is_ok() => {
                self.admit(turn, &active, app, 0, 0, 0);
            }
            _ => {}
        }
    }
}
