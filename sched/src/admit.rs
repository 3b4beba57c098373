//! The node's half: admits or refuses what is offered against what it really has, and is the only writer
//! of `a/<me>/*` and `n/<me>`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::api::{Output, PodObservation};
use crate::app::App;
use crate::msg::{Free, Offer, Refusal};
use crate::place::{Misfit, fits};
use crate::record::{ClaimRecord, ClaimState, NodeRecord, claim_key, data_hash, node_key};
use crate::spec::{Kind, Spec, schedule};
use crate::turn::{Turn, backoff_ms};
use crate::view::{Amounts, AppKey, View};

mod leave;
mod memory;
mod offers;
mod pods;
mod relocate;
mod resources;

/// A Stop is repeated to the agent this long after its grace, milliseconds.
const STOP_AGAIN_MS: u64 = 10_000;
/// Grace when the spec is not known (an adopted pod of a deleted app), milliseconds.
const GRACE_MS: u64 = 10_000;
/// What the map holds on a seat is told so late at most, microseconds; then it counts as lost and is written again.
pub(crate) const REWRITE_US: u64 = 200_000;

/// Where a claim of this node is, beyond its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Started; the agent works on it.
    Going,
    /// Failed here; is started again then.
    RetryAt(u64),
    /// Failed for good; nothing of it runs.
    Failed,
    /// Told to stop; told again then.
    Stopping(u64),
    /// Ended as its spec has it; nothing of it runs, and nothing is to.
    Over,
}

#[derive(Debug)]
pub(crate) struct Mine {
    pub(crate) record: ClaimRecord,
    spec: Option<Arc<Spec>>,
    phase: Phase,
    tries: u32,
    /// What its probes say; its record says less while this node is fenced.
    ready: bool,
    /// When this agent began to run it, or found it.
    since_us: u64,
    /// It is to leave if enough others stay.
    leave: Option<leave::Leave>,
    /// Pods for which it promised to stay, and until when.
    promises: BTreeMap<String, u64>,
    /// Why the map does not take its record; empty while it does.
    unseen: String,
    /// The map holds something else on its seat: when to write it again, if it still does then.
    rewrite_at: Option<u64>,
    /// An operator's request to move it holds until then.
    move_until_us: u64,
}

impl Mine {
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
        }
    }

    /// Its record as this node and its coordinator are to know it: with what only they can be told.
    pub(crate) fn shown(&self) -> ClaimRecord {
        let mut record = self.record.clone();
        if !self.unseen.is_empty() {
            let unseen = format!("other nodes cannot see this pod: {}", self.unseen);
            let join = if record.note.is_empty() { "" } else { "; " };
            record.note = format!("{unseen}{join}{}", record.note);
        }
        record
    }

    fn grace_ms(&self) -> u64 {
        self.spec.as_ref().map_or(GRACE_MS, |s| s.grace_ms())
    }
}

#[derive(Debug)]
struct Parked {
    from: String,
    offer: Offer,
    until: u64,
    /// What is answered when it has waited in vain.
    reason: Refusal,
}

/// Admission for this node.
#[derive(Debug, Default)]
pub(crate) struct Admit {
    pub(crate) recovered: bool,
    drain: bool,
    record: Option<NodeRecord>,
    pub(crate) mine: BTreeMap<String, Mine>,
    answered: VecDeque<(u64, String)>,
    parked: Vec<Parked>,
    /// Failures of a daemon here, and when it may start again.
    pub(crate) daemons: BTreeMap<AppKey, (u32, u64)>,
    /// Claims changed in this step, whose coordinators are to be told.
    pub(crate) changed: Vec<String>,
    /// Claims gone in this step.
    pub(crate) gone: Vec<ClaimRecord>,
    /// This node was away: when to look whether it has heard the flock again.
    fence_at: Option<u64>,
    /// Names of the counted devices, by kind.
    devices: BTreeMap<String, Vec<String>>,
    nominations: BTreeMap<(AppKey, u32), resources::Nomination>,
    /// When pods are next checked against affinity rules.
    pub(crate) review_at: Option<u64>,
    reaches_tiebreaker: bool,
}

impl Admit {
    /// What is left here.
    pub(crate) fn free(&self) -> Free {
        let Some(r) = &self.record else { return Free::default() };
        let all = Amounts { cpu_milli: r.cpu_milli, memory_bytes: r.memory_bytes, pods: r.pods };
        let holding = self.mine.values().filter(|m| m.record.holds());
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

    fn write_node(&mut self, turn: &mut Turn<'_>) {
        let Some(record) = &mut self.record else { return };
        record.drain = self.drain;
        record.reaches_tiebreaker = self.reaches_tiebreaker;
        record.devices =
            self.devices.iter().map(|(kind, names)| (kind.clone(), names.len() as u32)).collect();
        let me = turn.me().to_owned();
        let changed = turn.view.nodes.get(&me).and_then(|n| n.record.as_ref()) != Some(record);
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
        let Some(mine) = self.mine.values().find(|m| m.record.seat == seat) else { return false };
        turn.out.push(Output::Put { key: claim_key(turn.me(), seat), body: mine.record.encode() });
        true
    }

    /// The map does not take the record of a seat, or does again (no reason).
    pub(crate) fn unseen(&mut self, turn: &mut Turn<'_>, seat: u32, reason: &str) {
        let holder = self.mine.iter_mut().find(|(_, m)| m.record.seat == seat);
        if let Some((id, mine)) = holder.filter(|(_, m)| m.unseen != reason) {
            reason.clone_into(&mut mine.unseen);
            turn.view.put_claim(mine.shown(), Some(turn.now_us));
            self.changed.push(id.clone());
        }
    }

    /// Another's version of this node's record arrived (its own, from before it lost its disk): ours is
    /// written again.
    pub(crate) fn node_record_seen(&mut self, turn: &mut Turn<'_>, body: Option<&[u8]>) {
        if let Some(record) = &self.record
            && body != Some(record.encode().as_slice())
        {
            turn.out.push(Output::Put { key: node_key(turn.me()), body: record.encode() });
        }
    }

    /// A record of a seat of this node arrived. One that no pod has is deleted. One that somebody deleted, or of which an
    /// older version came back, is written again; after a moment, because what was written last may still be on its way here.
    pub(crate) fn claim_record_seen(
        &mut self,
        turn: &mut Turn<'_>,
        seat: u32,
        body: Option<&[u8]>,
    ) {
        match self.mine.values_mut().find(|m| m.record.seat == seat) {
            None if body.is_some() => {
                let record = body.and_then(|body| ClaimRecord::decode(body).ok());
                if !record.is_some_and(|record| self.keep_over(turn, seat, record)) {
                    turn.out.push(Output::Delete { key: claim_key(turn.me(), seat) });
                }
            }
            None => {}
            Some(mine) if body == Some(mine.record.encode().as_slice()) => mine.rewrite_at = None,
            Some(mine) => {
                mine.rewrite_at.get_or_insert(turn.now_us + REWRITE_US);
            }
        }
    }

    /// The lowest seat without a pod and, while this node does not know yet what it runs, without a record.
    fn free_seat(&self, view: &View) -> u32 {
        let mut taken: BTreeSet<u32> = self.mine.values().map(|m| m.record.seat).collect();
        if !self.recovered {
            taken.extend(view.seats_of(&view.me).map(|(seat, _)| seat));
        }
        // There are fewer pods than numbers.
        (0..).find(|seat| !taken.contains(seat)).unwrap_or(u32::MAX)
    }

    /// A pod that outlived the agent.
    pub(crate) fn adopt(
        &mut self,
        turn: &mut Turn<'_>,
        id: &str,
        mut record: ClaimRecord,
        observed: PodObservation,
    ) {
        let me = turn.me().to_owned();
        if let Some(known) = turn.view.claim(id).map(|c| &c.record) {
            record.seq = record.seq.max(known.seq);
            // The agent kept it as it was admitted. It runs on: its age and restarts are those that all have seen.
            if known.state == ClaimState::Running {
                record.state = known.state;
                (record.started_ms, record.restarts) = (known.started_ms, known.restarts);
            }
        }
        let seat = turn.view.seats_of(&me).find(|(_, holder)| *holder == id).map(|(seat, _)| seat);
        record.seat = seat.unwrap_or_else(|| self.free_seat(turn.view));
        record.node = me;
        record.id = id.to_owned();
        let phase = if record.state == ClaimState::Stopping {
            Phase::Stopping(turn.now_us)
        } else {
            Phase::Going
        };
        let mut mine = Mine::new(turn.now_us, record, None, phase);
        // It may have promised something to a pod elsewhere before this agent started.
        mine.promises.insert(String::new(), turn.now_us + leave::PROMISE_US);
        self.mine.insert(id.to_owned(), mine);
        self.publish(turn, id);
        self.observed(turn, id, observed);
    }

    /// A claim of an earlier agent of this node that has ended for good needs no pod to be there: what is done stays done. False:
    /// it is none, or was dropped here.
    fn keep_over(&mut self, turn: &Turn<'_>, seat: u32, record: ClaimRecord) -> bool {
        let id = record.id.clone();
        let ours = record.node == turn.me() && record.seat == seat;
        if !ours || !record.state.is_over() || turn.view.dropped(&id) {
            return false;
        }
        self.mine.insert(id, Mine::new(turn.now_us, record, None, Phase::Over));
        true
    }

    /// Claims of this node that were not adopted are gone.
    pub(crate) fn recover(&mut self, turn: &mut Turn<'_>) {
        self.recovered = true;
        let me = turn.me().to_owned();
        let over =
            turn.view.seats_of(&me).filter_map(|(seat, id)| Some((seat, turn.view.claim(id)?)));
        let over: Vec<_> = over.map(|(seat, claim)| (seat, claim.record.clone())).collect();
        for (seat, record) in over {
            if !self.mine.contains_key(&record.id) {
                self.keep_over(turn, seat, record);
            }
        }
        let seats: Vec<(u32, bool)> =
            turn.view.seats_of(&me).map(|(seat, id)| (seat, self.mine.contains_key(id))).collect();
        for (seat, _) in seats.into_iter().filter(|(_, here)| !here) {
            turn.out.push(Output::Delete { key: claim_key(&me, seat) });
            self.gone.extend(turn.view.set_seat(turn.now_us, &me, seat, None, true));
        }
    }

    /// A coordinator (or the spec itself) wants a claim stopped.
    pub(crate) fn stop(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(mine) = self.mine.get_mut(id) else { return };
        let grace_ms = mine.grace_ms();
        match mine.phase {
            Phase::Stopping(_) => return,
            // Nothing of it runs.
            Phase::Failed | Phase::RetryAt(_) | Phase::Over => return self.remove(turn, id),
            Phase::Going => {}
        }
        mine.phase = Phase::Stopping(turn.now_us + (grace_ms + STOP_AGAIN_MS) * 1000);
        mine.record.state = ClaimState::Stopping;
        mine.record.serving = std::mem::take(&mut mine.record.ready);
        self.publish(turn, id);
        turn.out.push(Output::Stop { claim: id.to_owned(), grace_ms });
    }

    /// Whether the signed spec has no place for a claim. An autoscaler's count is not signed.
    fn surplus(&self, app: &App, r: &ClaimRecord) -> bool {
        match app.wanted() {
            // Not known yet says nothing.
            None => app.generation > 0,
            Some(spec) if spec.kind == Kind::Cron => r.daemon || !schedule::is_run(r.slot),
            Some(spec) => {
                r.daemon != app.is_daemon() || (!r.daemon && r.slot >= spec.replicas_max())
            }
        }
    }

    /// Whether an operator gave up the files with which a claim runs: its slot has others now.
    fn given_up(&self, app: &App, r: &ClaimRecord) -> bool {
        let chosen = app.wanted().and_then(|spec| spec.files.get(&r.slot));
        let data = data_hash(&r.namespace, &r.app, r.slot);
        let have = self.record.as_ref().and_then(|record| record.files(data));
        chosen.is_some_and(|chosen| have.is_some_and(|have| have.epoch < chosen.epoch))
    }

    /// The newest spec itself says what no coordinator is needed for: stopped apps and surplus slots.
    pub(crate) fn obey(&mut self, turn: &mut Turn<'_>, key: &AppKey, app: &App) {
        let ids: Vec<String> = self
            .mine
            .iter()
            .filter(|(_, m)| key.owns(&m.record))
            .filter(|(_, m)| self.surplus(app, &m.record) || self.given_up(app, &m.record))
            .map(|(id, _)| id.clone())
            .collect();
        for id in ids {
            self.stop(turn, &id);
        }
        for mine in self.mine.values_mut().filter(|m| m.spec.is_none() && key.owns(&m.record)) {
            let revisions = app.newest.iter().chain(&app.fallback);
            let mut own = revisions.filter(|revision| revision.template == mine.record.template);
            mine.spec = own.next().map(|revision| revision.spec.clone());
        }
    }

    /// The newest revision of an app has settled: what its pods here say of it outlives this agent.
    pub(crate) fn settled(&mut self, turn: &mut Turn<'_>, key: &AppKey, generation: u64) {
        let of_app = |m: &Mine| key.owns(&m.record) && m.record.settled != generation;
        let ids = self.mine.iter().filter(|(_, m)| of_app(m)).map(|(id, _)| id.clone());
        for id in ids.collect::<Vec<_>>() {
            if let Some(mine) = self.mine.get_mut(&id) {
                mine.record.settled = generation;
            }
            self.publish(turn, &id);
        }
    }

    fn remove(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(mine) = self.mine.remove(id) else { return };
        let (me, seat) = (turn.me().to_owned(), mine.record.seat);
        turn.view.set_seat(turn.now_us, &me, seat, None, true);
        turn.out.push(Output::Delete { key: claim_key(&me, seat) });
        self.gone.push(mine.record);
    }

    fn publish(&mut self, turn: &mut Turn<'_>, id: &str) {
        let Some(mine) = self.mine.get_mut(id) else { return };
        mine.record.fenced = self.fence_at.is_some();
        mine.record.seq += 1;
        mine.rewrite_at = None;
        let body = mine.record.encode();
        let (me, seat) = (turn.me().to_owned(), mine.record.seat);
        turn.view.set_seat(turn.now_us, &me, seat, Some(id), true);
        turn.view.put_claim(mine.shown(), Some(turn.now_us));
        turn.out.push(Output::Put { key: claim_key(&me, seat), body });
        self.changed.push(id.to_owned());
    }

    /// Local retries and repeated stops that are due.
    pub(crate) fn timers(&mut self, turn: &mut Turn<'_>) {
        self.unpark(turn, None);
        self.review_placement(turn);
        let now_us = turn.now_us;
        let lost = |m: &Mine| m.rewrite_at.is_some_and(|at| at <= now_us);
        let lost = self.mine.iter().filter(|(_, m)| lost(m)).map(|(id, _)| id.clone());
        for id in lost.collect::<Vec<_>>() {
            self.publish(turn, &id);
        }
        let due: Vec<(String, Phase)> = self
            .mine
            .iter()
            .filter(|(_, m)| matches!(m.phase, Phase::RetryAt(at) | Phase::Stopping(at) if at <= now_us))
            .map(|(id, m)| (id.clone(), m.phase))
            .collect();
        for (id, phase) in due {
            let Some(mine) = self.mine.get_mut(&id) else { continue };
            if matches!(phase, Phase::RetryAt(_)) {
                mine.phase = Phase::Going;
                self.start(turn, &id);
            } else {
                let grace_ms = mine.grace_ms();
                mine.phase = Phase::Stopping(now_us + (grace_ms + STOP_AGAIN_MS) * 1000);
                turn.out.push(Output::Stop { claim: id, grace_ms });
            }
        }
    }

    /// Whether nobody is to be told of a change, and no offer waits for one.
    pub(crate) fn idle(&self) -> bool {
        self.changed.is_empty() && self.gone.is_empty() && self.parked.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let phases = self.mine.values().filter_map(|m| match m.phase {
            Phase::RetryAt(at) | Phase::Stopping(at) => Some(at),
            _ => None,
        });
        let parked = self.parked.iter().map(|p| p.until);
        let daemons = self.daemons.values().map(|(_, at)| *at).filter(|at| *at != 0);
        let rewrites = self.mine.values().filter_map(|m| m.rewrite_at);
        let leaves = self.mine.values().filter_map(|m| Some(m.leave.as_ref()?.ask_at));
        let rewrites = rewrites.chain(leaves);
        phases.chain(parked).chain(daemons).chain(rewrites).chain(self.fence_at).min()
    }

    /// Whether this node's pod of a daemon app is of another template: then it matters whose turn it is.
    pub(crate) fn outdated(&self, key: &AppKey, app: &App) -> bool {
        let mut mine = self.mine.values().filter(|m| key.owns(&m.record));
        mine.next().is_some_and(|m| m.record.template != app.template)
    }

    /// Starts, replaces or stops this node's pod of a daemon app. `turn_is_mine`: the rollout has reached
    /// this node.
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
        let have = self.mine.iter().find(|(_, m)| key.owns(&m.record));
        let have = have.map(|(id, m)| (id.clone(), m.phase, m.record.template));
        let memo = self.daemons.get(key).copied().unwrap_or((0, 0));
        match have {
            // A taint keeps new pods away and evicts none.
            Some((id, ..)) if !fits && misfit != Some(Misfit::Taint) => self.stop(turn, &id),
            Some((_, Phase::Failed, _)) if memo.1 == 0 => {
                let wait =
                    backoff_ms(turn.config.backoff_ms, turn.config.backoff_max_ms, memo.0 + 1);
                let at = turn.now_us + turn.jitter_us(wait);
                self.daemons.insert(key.clone(), (memo.0 + 1, at));
            }
            Some((id, Phase::Failed, _)) if memo.1 <= turn.now_us => {
                self.remove(turn, &id);
                self.daemons.insert(key.clone(), (memo.0, 0));
                if self.room(turn.view, &spec).is_ok() {
                    self.admit(turn, &active, app, 0, 0, 0);
                }
            }
            Some((id, Phase::Going | Phase::RetryAt(_) | Phase::Over, template))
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
