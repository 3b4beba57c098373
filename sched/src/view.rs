//! This node's view of the flock: members, their records, and every claim.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::Bound;

use crate::api::MemberState;
use crate::catalog::Catalog;
use crate::changes::Changes;
use crate::record::{ClaimRecord, NodeRecord};
use crate::spec::{Spec, TAINT_PREFIX};

/// Nodes remembered. Beyond it new names are ignored: gossip has refused them before.
pub(crate) const NODES_MAX: usize = 20_000;
/// Claims remembered. Beyond it new ones are ignored.
pub(crate) const CLAIMS_MAX: usize = 500_000;
/// For this long after leaving, a machine may return on the other side of a partition.
const DEPARTED_US: u64 = 600_000_000;
/// Claims known to be gone whose older record may still arrive; the oldest is dropped.
const GONE_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AppKey {
    pub(crate) namespace: String,
    pub(crate) app: String,
}

impl AppKey {
    pub(crate) fn new(namespace: &str, app: &str) -> Self {
        Self { namespace: namespace.to_owned(), app: app.to_owned() }
    }

    pub(crate) fn of(record: &ClaimRecord) -> Self {
        Self::new(&record.namespace, &record.app)
    }

    /// Whether a claim is of this app.
    pub(crate) fn owns(&self, record: &ClaimRecord) -> bool {
        self.app == record.app && self.namespace == record.namespace
    }
}

impl fmt::Display for AppKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.app)
    }
}

/// Resources held or asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    pub(crate) cpu_milli: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) pods: u32,
}

impl Amounts {
    pub(crate) fn of(record: &ClaimRecord) -> Self {
        Self { cpu_milli: record.cpu_milli, memory_bytes: record.memory_bytes, pods: 1 }
    }

    pub(crate) fn of_spec(spec: &Spec) -> Self {
        Self { cpu_milli: spec.cpu_milli(), memory_bytes: spec.memory_bytes(), pods: 1 }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            pods: self.pods.saturating_add(other.pods),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_sub(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            pods: self.pods.saturating_sub(other.pods),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Node {
    /// `None`: only its records were seen.
    pub(crate) state: Option<MemberState>,
    /// This node's own probes did not reach it since it was last alive.
    pub(crate) unreachable: bool,
    /// When this node last asked for a probe of it.
    pub(crate) probed_us: u64,
    /// When it died, as seen here.
    pub(crate) died_us: u64,
    /// When it last stopped being alive: it was suspected, or declared dead at once.
    pub(crate) silent_us: u64,
    /// Since when it is live, or (no member) since when there are records of it, as seen here.
    pub(crate) since_us: u64,
    pub(crate) record: Option<NodeRecord>,
    /// Its labels include a taint. Few nodes have one, and placement asks each.
    pub(crate) is_tainted: bool,
    /// Held by its claims.
    pub(crate) used: Amounts,
    pub(crate) devices_used: BTreeMap<String, u32>,
    /// Asked for by offers of this node that are not answered yet.
    pub(crate) reserved: Amounts,
    /// Its claim records `a/<node>/<seat>` in the map: the claim id by seat.
    seats: BTreeMap<u32, String>,
}

impl Node {
    pub(crate) fn live(&self) -> bool {
        matches!(self.state, Some(MemberState::Alive | MemberState::Suspect))
    }

    pub(crate) fn on_roster(&self) -> bool {
        matches!(self.state, Some(MemberState::Alive | MemberState::Suspect | MemberState::Dead))
    }

    /// Its free resources, after pending offers.
    pub(crate) fn free(&self) -> Amounts {
        let Some(r) = &self.record else { return Amounts::default() };
        let all = Amounts { cpu_milli: r.cpu_milli, memory_bytes: r.memory_bytes, pods: r.pods };
        all.minus(self.used).minus(self.reserved)
    }

    pub(crate) fn free_devices(&self, kind: &str) -> u32 {
        let all = self.record.as_ref().and_then(|r| r.devices.get(kind)).copied().unwrap_or(0);
        all.saturating_sub(self.devices_used.get(kind).copied().unwrap_or(0))
    }

    fn charge(&mut self, claim: &ClaimRecord) {
        self.used = self.used.plus(held(claim));
        for (kind, count) in claim.device_counts.iter().filter(|_| claim.holds()) {
            let used = self.devices_used.entry(kind.clone()).or_default();
            *used = used.saturating_add(*count);
        }
    }

    fn refund(&mut self, claim: &ClaimRecord) {
        self.used = self.used.minus(held(claim));
        for (kind, count) in claim.device_counts.iter().filter(|_| claim.holds()) {
            self.devices_used.entry(kind.clone()).and_modify(|n| *n = n.saturating_sub(*count));
        }
        self.devices_used.retain(|_, used| *used > 0);
    }

    /// The parts of its record that affect apps at rest: draining, and maintenance.
    pub(crate) fn standing(&self) -> (bool, bool) {
        (self.draining(), self.in_maintenance())
    }

    pub(crate) fn draining(&self) -> bool {
        self.record.as_ref().is_some_and(|r| r.drain)
    }

    pub(crate) fn in_maintenance(&self) -> bool {
        self.record.as_ref().is_some_and(NodeRecord::in_maintenance)
    }

    /// Its agent said that it leaves and its pods stay.
    pub(crate) fn stays(&self) -> bool {
        self.state == Some(MemberState::Left) && self.record.as_ref().is_some_and(|r| r.stays)
    }

    pub(crate) fn label(&self, key: &str) -> &str {
        self.record.as_ref().and_then(|r| r.labels.get(key)).map_or("", String::as_str)
    }
}

/// A claim id as an integer with the same order. Claims are looked up for every incoming record,
/// and an integer compares without a pointer chase. `None`: too long for an id.
fn number(id: &str) -> Option<u128> {
    let mut bytes = [0; 16];
    bytes.get_mut(..id.len())?.copy_from_slice(id.as_bytes());
    Some(u128::from_be_bytes(bytes))
}

#[derive(Debug)]
pub(crate) struct ClaimView {
    pub(crate) record: ClaimRecord,
    /// When its node last confirmed it directly.
    pub(crate) acked_us: Option<u64>,
    /// When this node first heard of it.
    pub(crate) seen_us: u64,
    /// The map has it. A claim known only from messages is valid while its node keeps confirming
    /// it.
    pub(crate) in_map: bool,
}

#[derive(Debug)]
pub(crate) struct View {
    pub(crate) me: String,
    /// The time of this step.
    pub(crate) now_us: u64,
    pub(crate) nodes: BTreeMap<String, Node>,
    /// By the [`number`] of their ids, as all that follow.
    claims: BTreeMap<u128, Box<ClaimView>>,
    by_app: BTreeMap<AppKey, BTreeSet<u128>>,
    /// Claims that the map does not have (yet).
    unconfirmed: BTreeSet<u128>,
    /// Claims that are gone, and whether the map says so, too.
    gone: BTreeMap<u128, bool>,
    /// The same, oldest first.
    gone_order: VecDeque<u128>,
    pub(crate) changes: Changes,
    pub(crate) catalog: Catalog,
    pub(crate) lost_sites: BTreeSet<String>,
    live: usize,
    roster: usize,
    /// When each recently departed node left.
    departed: BTreeMap<String, u64>,
}

impl View {
    pub(crate) fn new(me: &str) -> Self {
        let mut view = Self {
            me: me.to_owned(),
            now_us: 0,
            nodes: BTreeMap::new(),
            claims: BTreeMap::new(),
            by_app: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            gone: BTreeMap::new(),
            gone_order: VecDeque::new(),
            changes: Changes::default(),
            catalog: Catalog::default(),
            lost_sites: BTreeSet::new(),
            live: 1,
            roster: 1,
            departed: BTreeMap::new(),
        };
        let node = Node { state: Some(MemberState::Alive), ..Node::default() };
        view.nodes.insert(me.to_owned(), node);
        view
    }

    /// Nodes that are alive or suspect, this one included.
    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// Nodes that neither left nor were forgotten, this one included.
    pub(crate) fn roster(&self) -> usize {
        self.roster
    }

    /// The base of the majority: the roster, plus recently departed nodes while some are lost.
    /// Rebooting machines may return on the other side of a partition, which would give both sides
    /// a majority.
    pub(crate) fn voters(&self) -> usize {
        self.roster + if self.live < self.roster { self.recently_departed() } else { 0 }
    }

    pub(crate) fn recently_departed(&self) -> usize {
        self.departed.values().filter(|at| self.now_us < **at + DEPARTED_US).count()
    }

    /// When [`View::voters`] may shrink without any input.
    pub(crate) fn voters_until(&self) -> Option<u64> {
        let ends = self.departed.values().map(|at| at + DEPARTED_US);
        ends.filter(|end| self.now_us < *end).min()
    }

    /// Sets a member's state; the old one, or `Err` when nothing changed.
    pub(crate) fn member(
        &mut self,
        now_us: u64,
        name: &str,
        state: MemberState,
    ) -> Result<Option<MemberState>, ()> {
        if name == self.me || (!self.nodes.contains_key(name) && self.nodes.len() >= NODES_MAX) {
            return Err(());
        }
        let node = self.nodes.entry(name.to_owned()).or_default();
        let (old, was_live, was_known) = (node.state, node.live(), node.on_roster());
        if old == Some(state) {
            return Err(());
        }
        node.state = Some(state);
        node.unreachable &= state == MemberState::Dead;
        if old == Some(MemberState::Alive) {
            node.silent_us = now_us;
        }
        if was_live && !node.live() {
            node.died_us = now_us;
        }
        // Also when the leave is only read from disk or heard late: it may be just as recent.
        if state == MemberState::Left {
            self.departed.insert(name.to_owned(), now_us);
        } else {
            self.departed.remove(name);
        }
        if node.live() && !was_live {
            node.since_us = now_us;
        }
        let (live, known) = (node.live(), node.on_roster());
        if live != was_live {
            // Its pods are shown as lost, or are there again.
            let claims = node.seats.values().filter_map(|id| self.claims.get(&number(id)?));
            claims.for_each(|claim| self.changes.touch(&AppKey::of(&claim.record)));
        }
        self.live = self.live + usize::from(live) - usize::from(was_live);
        self.roster = self.roster + usize::from(known) - usize::from(was_known);
        Ok(old)
    }

    pub(crate) fn node_record(&mut self, now_us: u64, name: &str, record: Option<NodeRecord>) {
        if record.is_none() && !self.nodes.contains_key(name) {
            return;
        }
        if self.nodes.contains_key(name) || self.nodes.len() < NODES_MAX {
            let new = || Node { since_us: now_us, ..Node::default() };
            let node = self.nodes.entry(name.to_owned()).or_insert_with(new);
            let was = node.in_maintenance();
            let mut labels = record.iter().flat_map(|record| record.labels.keys());
            node.is_tainted = labels.any(|label| label.starts_with(TAINT_PREFIX));
            node.record = record;
            if node.in_maintenance() != was {
                // Its pods are not ready any more, or again.
                let claims = node.seats.values().filter_map(|id| self.claims.get(&number(id)?));
                claims.for_each(|claim| self.changes.touch(&AppKey::of(&claim.record)));
            }
        }
    }

    /// Whether a pod serves: its node says so, and carries its packets.
    pub(crate) fn is_ready(&self, record: &ClaimRecord) -> bool {
        record.ready && self.carries_packets(&record.node)
    }

    /// Whether a node carries its pods' packets, as far as it says.
    pub(crate) fn carries_packets(&self, node: &str) -> bool {
        !self.nodes.get(node).is_some_and(Node::in_maintenance)
    }

    pub(crate) fn claim(&self, id: &str) -> Option<&ClaimView> {
        self.claims.get(&number(id)?).map(Box::as_ref)
    }

    /// Whether there is such a claim, or was among the last that ended.
    pub(crate) fn knew_claim(&self, id: &str) -> bool {
        number(id).is_some_and(|id| self.claims.contains_key(&id) || self.gone.contains_key(&id))
    }

    /// Whether such a claim was among the last that ended.
    pub(crate) fn dropped(&self, id: &str) -> bool {
        number(id).is_some_and(|id| self.gone.contains_key(&id))
    }

    /// All claims from the first id after this one on, in order of id.
    pub(crate) fn claims_after(
        &self,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&str, &ClaimRecord)> {
        let claims = self.claims.range(later_than(after));
        claims.map(|(_, c)| (c.record.id.as_str(), &c.record))
    }

    /// The claims of an app, in order of id.
    pub(crate) fn claims_of<'a>(
        &'a self,
        key: &AppKey,
    ) -> impl Iterator<Item = (&'a str, &'a ClaimView)> + 'a {
        self.claims_of_after(key, None)
    }

    /// The apps that have claims, from the first one after this one on.
    pub(crate) fn apps_after<'a>(
        &'a self,
        after: Option<&AppKey>,
    ) -> impl Iterator<Item = &'a AppKey> + use<'a> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_app.range((from, Bound::Unbounded)).map(|(key, _)| key)
    }

    /// The claims of an app from the first id after this one on, in order of id.
    pub(crate) fn claims_of_after<'a>(
        &'a self,
        key: &AppKey,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, &'a ClaimView)> + use<'a> {
        let ids = self.by_app.get(key).map(|ids| ids.range(later_than(after)));
        let claims = ids.into_iter().flatten().filter_map(|id| self.claims.get(id));
        claims.map(|claim| (claim.record.id.as_str(), &**claim))
    }

    /// Whether the claim's node is alive or suspect.
    pub(crate) fn is_live(&self, record: &ClaimRecord) -> bool {
        self.nodes.get(&record.node).is_some_and(Node::live)
    }

    /// Whether a pod has to leave its node: that drains, or the pod alone is moved.
    pub(crate) fn must_leave(&self, record: &ClaimRecord) -> bool {
        record.moving || self.nodes.get(&record.node).is_some_and(Node::draining)
    }

    /// The seats of a node that have a record, in order.
    pub(crate) fn seats_of<'a>(&'a self, node: &str) -> impl Iterator<Item = (u32, &'a str)> + 'a {
        let seats = self.nodes.get(node).into_iter().flat_map(|n| n.seats.iter());
        seats.map(|(seat, id)| (*seat, id.as_str()))
    }

    /// Sets or clears the claim on a seat. Returns the previous claim if this removed it.
    pub(crate) fn set_seat(
        &mut self,
        now_us: u64,
        node: &str,
        seat: u32,
        id: Option<&str>,
        for_good: bool,
    ) -> Option<ClaimRecord> {
        if !self.nodes.contains_key(node) {
            if id.is_none() || self.nodes.len() >= NODES_MAX {
                return None;
            }
            self.nodes.insert(node.to_owned(), Node { since_us: now_us, ..Node::default() });
        }
        let seats = &mut self.nodes.get_mut(node)?.seats;
        let old = match id {
            Some(id) if seats.get(&seat).is_some_and(|old| old == id) => return None,
            Some(id) => seats.insert(seat, id.to_owned()),
            None => seats.remove(&seat),
        };
        // A pod that moved to another seat is still there.
        let moved = |old: &String| self.claim(old).is_some_and(|claim| claim.record.seat != seat);
        let left = old.filter(|old| !moved(old))?;
        let claim = self.drop_claim(&left, for_good);
        if let Some(in_map) = number(&left).and_then(|id| self.gone.get_mut(&id)) {
            *in_map = true;
        }
        claim
    }

    /// Claims known only from messages and not confirmed since `before_us`.
    pub(crate) fn stale_unconfirmed(&self, before_us: u64) -> Vec<String> {
        let stale = |c: &ClaimView| c.acked_us.is_none_or(|at| at < before_us);
        let claims = self.unconfirmed.iter().filter_map(|id| self.claims.get(id));
        claims.filter(|c| stale(c)).map(|c| c.record.id.clone()).collect()
    }

    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Takes a claim's record, from the map or (with `acked_us`) from its node itself. Older ones
    /// are ignored. True when anything that decisions look at changed.
    pub(crate) fn put_claim(&mut self, record: ClaimRecord, acked_us: Option<u64>) -> bool {
        let Some(id) = number(&record.id) else { return false };
        match self.gone.get(&id) {
            // Its node rewrote it after losing to a tombstone from before its clock was set back.
            Some(true) if acked_us.is_none() => {
                self.gone.remove(&id);
                self.gone_order.retain(|gone| *gone != id);
            }
            Some(_) => return false,
            None => {}
        }
        let in_map = acked_us.is_none() || record.node == self.me;
        if let Some(have) = self.claims.get_mut(&id) {
            let same_app =
                have.record.app == record.app && have.record.namespace == record.namespace;
            if have.record.node != record.node || !same_app {
                return false;
            }
            have.acked_us = have.acked_us.max(acked_us);
            if in_map && !have.in_map {
                have.in_map = true;
                self.unconfirmed.remove(&id);
            }
            if have.record.seq > record.seq {
                return false;
            }
            let status = |r: &ClaimRecord| (r.state, r.ready, r.moving);
            let changed = status(&have.record) != status(&record);
            self.changes.touch(&AppKey::of(&record));
            if let Some(node) = self.nodes.get_mut(&record.node) {
                node.refund(&have.record);
                node.charge(&record);
            }
            let old = std::mem::replace(&mut have.record, record);
            if have.record.devices.is_empty() {
                have.record.devices = old.devices;
            }
            return changed;
        }
        if self.claims.len() >= CLAIMS_MAX
            || (!self.nodes.contains_key(&record.node) && self.nodes.len() >= NODES_MAX)
        {
            return false;
        }
        self.nodes.entry(record.node.clone()).or_default().charge(&record);
        self.changes.touch(&AppKey::of(&record));
        self.by_app.entry(AppKey::of(&record)).or_default().insert(id);
        if !in_map {
            self.unconfirmed.insert(id);
        }
        let claim = ClaimView { record, acked_us, seen_us: self.now_us, in_map };
        self.claims.insert(id, Box::new(claim));
        true
    }

    /// Drops a claim. If its own node reported it gone, an older record cannot revive it.
    pub(crate) fn drop_claim(&mut self, id: &str, for_good: bool) -> Option<ClaimRecord> {
        let id = number(id)?;
        if for_good && !self.gone.contains_key(&id) {
            self.gone.insert(id, false);
            self.gone_order.push_back(id);
            if self.gone_order.len() > GONE_MAX
                && let Some(oldest) = self.gone_order.pop_front()
            {
                self.gone.remove(&oldest);
            }
        }
        let claim = self.claims.remove(&id)?;
        self.unconfirmed.remove(&id);
        let key = AppKey::of(&claim.record);
        self.changes.touch(&key);
        if let Some(ids) = self.by_app.get_mut(&key) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_app.remove(&key);
            }
        }
        if let Some(node) = self.nodes.get_mut(&claim.record.node) {
            node.refund(&claim.record);
        }
        Some(claim.record)
    }

    pub(crate) fn reserve(&mut self, node: &str, ask: Amounts) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.reserved = node.reserved.plus(ask);
        }
    }

    pub(crate) fn release(&mut self, node: &str, ask: Amounts) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.reserved = node.reserved.minus(ask);
        }
    }
}

/// The claims behind an id, in order.
fn later_than(after: Option<&str>) -> (Bound<u128>, Bound<u128>) {
    // A cursor longer than any id cannot be compared, so the range is unbounded.
    let from = |id| number(id).map_or(Bound::Unbounded, Bound::Excluded);
    (after.map_or(Bound::Unbounded, from), Bound::Unbounded)
}

fn held(record: &ClaimRecord) -> Amounts {
    if record.holds() { Amounts::of(record) } else { Amounts::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::ClaimState;

    fn claim(node: &str, seq: u64, state: ClaimState) -> ClaimRecord {
        let (namespace, app) = ("d".to_owned(), "a".to_owned());
        let (id, node) = ("c".to_owned(), node.to_owned());
        ClaimRecord {
            namespace,
            app,
            id,
            node,
            seq,
            state,
            cpu_milli: 10,
            ..ClaimRecord::default()
        }
    }

    #[test]
    fn usage_follows_claims_in_any_order() {
        let mut v = View::new("me");
        assert!(v.put_claim(claim("n", 2, ClaimState::Running), None));
        assert!(!v.put_claim(claim("n", 1, ClaimState::Admitted), None), "older");
        assert_eq!(v.nodes["n"].used.cpu_milli, 10);
        assert!(v.put_claim(claim("n", 3, ClaimState::Failed), None));
        assert_eq!(v.nodes["n"].used, Amounts::default(), "failed holds nothing");
        v.put_claim(claim("n", 4, ClaimState::Running), None);
        v.drop_claim("c", true);
        assert_eq!(v.nodes["n"].used, Amounts::default());
        assert!(!v.put_claim(claim("n", 9, ClaimState::Running), None), "gone for good");
        assert_eq!(v.claims_of(&AppKey::new("d", "a")).count(), 0);
    }

    #[test]
    fn a_seat_that_is_used_again_drops_its_last_claim() {
        let mut v = View::new("me");
        let named = |id: &str, seat| {
            let id = id.to_owned();
            ClaimRecord { id, seat, ..claim("n", 1, ClaimState::Running) }
        };
        let has = |v: &View| v.claims_after(None).map(|(id, _)| id.to_owned()).collect::<Vec<_>>();
        v.set_seat(0, "n", 0, Some("x"), true);
        v.put_claim(named("x", 0), None);
        // The next pod of the seat is heard of before the map says so.
        v.put_claim(named("y", 0), Some(5));
        assert_eq!(
            (has(&v), v.stale_unconfirmed(6)),
            (vec!["x".into(), "y".into()], vec!["y".into()])
        );
        let left = v.set_seat(0, "n", 0, Some("y"), true).unwrap();
        v.put_claim(named("y", 0), None);
        assert_eq!((left.id, has(&v)), ("x".into(), vec!["y".into()]));
        assert!(!v.put_claim(named("x", 0), Some(9)), "a late word of it");
        assert!(!v.has_unconfirmed());
        v.set_seat(0, "n", 0, None, true);
        assert_eq!(has(&v), Vec::<String>::new());
    }

    #[test]
    fn a_claim_that_the_map_has_again_counts_again() {
        let mut v = View::new("me");
        let running = |seq| claim("n", seq, ClaimState::Running);
        v.set_seat(0, "n", 0, Some("c"), true);
        assert!(v.put_claim(running(1), None));
        // Its node says that it is gone, and an older record arrives.
        v.drop_claim("c", true);
        assert!(!v.put_claim(running(2), None));
        // So does the map; a late message changes nothing, a record that is newer than the deletion
        // does.
        v.set_seat(0, "n", 0, None, true);
        assert!(!v.put_claim(running(3), Some(5)));
        v.set_seat(0, "n", 0, Some("c"), true);
        assert!(v.put_claim(running(3), None));
        assert!(v.claim("c").is_some());
    }

    #[test]
    fn departed_nodes_count_towards_the_majority_once_others_are_lost() {
        let mut v = View::new("me");
        for name in ["a", "b", "c"] {
            v.member(0, name, MemberState::Alive).unwrap();
        }
        v.member(0, "a", MemberState::Left).unwrap();
        assert_eq!((v.live(), v.voters()), (3, 3), "one machine starts anew: the others go on");
        v.member(0, "b", MemberState::Dead).unwrap();
        assert_eq!((v.live(), v.voters()), (2, 4), "or both are on the other side");
        assert_eq!(v.voters_until(), Some(DEPARTED_US));
        v.now_us = DEPARTED_US;
        assert_eq!((v.live(), v.voters(), v.voters_until()), (2, 3, None));
    }

    #[test]
    fn a_leave_that_was_not_witnessed_still_counts_for_the_majority() {
        let mut v = View::new("me");
        for (name, state) in [
            ("a", MemberState::Dead),
            ("b", MemberState::Dead),
            ("b", MemberState::Left),
            ("c", MemberState::Left),
        ] {
            v.member(0, name, state).unwrap();
        }
        assert_eq!((v.roster(), v.voters()), (2, 4));
    }

    #[test]
    fn roster_shrinks_only_by_leave_and_forget() {
        let mut v = View::new("me");
        for name in ["a", "b"] {
            v.member(0, name, MemberState::Alive).unwrap();
        }
        v.member(0, "a", MemberState::Dead).unwrap();
        assert_eq!((v.live(), v.roster()), (2, 3));
        v.member(0, "a", MemberState::Forgotten).unwrap();
        assert_eq!((v.live(), v.roster()), (2, 2));
        v.member(0, "b", MemberState::Left).unwrap();
        assert_eq!((v.live(), v.roster()), (1, 1));
        assert!(v.member(0, "b", MemberState::Left).is_err(), "unchanged");
    }
}
