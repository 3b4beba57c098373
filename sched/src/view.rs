//! This node's view of the flock: members, their records, and every claim.

mod app_key;
mod claims;
mod disputed;
mod losses;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

pub(crate) use self::app_key::AppKey;
pub use self::claims::ClaimRef;
pub(crate) use self::claims::ClaimView;
use self::claims::{Claims, KnownClaim};
use crate::api::MemberState;
use crate::catalog::Catalog;
use crate::changes::Changes;
use crate::packed::ClaimId;
use crate::paths::BrokenPath;
use crate::record::{ClaimRecord, NodeRecord, STAYS_MS};
use crate::spec::{Spec, TAINT_PREFIX};
use crate::volume::index::Index;

/// Nodes remembered. Beyond it new names are ignored: gossip has refused them before.
pub(crate) const NODES_MAX: usize = 20_000;
/// Claims remembered. Beyond it new ones are ignored.
pub(crate) const CLAIMS_MAX: usize = 500_000;
/// For this long after leaving, a machine may return on the other side of a partition.
const DEPARTED_US: u64 = 600_000_000;
/// Claims known to be gone whose older record may still arrive; the oldest is dropped.
const GONE_MAX: usize = 4096;
/// Messages and records are late by seconds, so ended claims and answered offers are forgotten
/// after this time. Otherwise a quiet node's memory would grow for weeks, up to the count limits.
pub(crate) const RECENT_US: u64 = 600_000_000;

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
    /// When it was last known to run. That is later than `died_us` if it flaps.
    pub(crate) heard_us: u64,
    /// When it last stopped being alive: it was suspected, or declared dead at once.
    pub(crate) silent_us: u64,
    /// Since when it is live, or (no member) since when there are records of it, as seen here.
    pub(crate) since_us: u64,
    pub(crate) record: Option<Arc<NodeRecord>>,
    /// The [`View::intents_seen`] when its record last announced that it is creating a volume.
    pub(crate) intent_number: u64,
    /// Its labels include a taint. Few nodes have one, and placement asks each.
    pub(crate) is_tainted: bool,
    /// The same for [`NodeRecord::is_sick`].
    pub(crate) is_sick: bool,
    /// Its boot counter in the records from this node's disk; 0 if it was not among them.
    replayed_boot: u64,
    /// Held by its claims.
    pub(crate) used: Amounts,
    pub(crate) devices_used: BTreeMap<String, u32>,
    /// Asked for by offers of this node that are not answered yet.
    pub(crate) reserved: Amounts,
    /// Its claim records `a/<node>/<seat>` in the map: the claim ids, sorted by seat.
    seats: Vec<(u16, ClaimId)>,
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

    /// The parts of its record that affect apps at rest: drains, and maintenance.
    pub(crate) fn standing(&self) -> [bool; 3] {
        let is_vacated = self.record.as_ref().is_some_and(|record| record.is_vacated);
        [self.draining(), self.in_maintenance(), is_vacated]
    }

    pub(crate) fn draining(&self) -> bool {
        self.record.as_ref().is_some_and(|r| r.drain)
    }

    pub(crate) fn in_maintenance(&self) -> bool {
        self.record.as_deref().is_some_and(NodeRecord::in_maintenance)
    }

    /// Until when its pods are awaited, if its agent said that it leaves or may be cut off.
    pub(crate) fn stays_until_us(&self) -> Option<u64> {
        let record = self.record.as_ref()?;
        match self.state? {
            // Not from `died_us`: this node may have held it dead, or been off, when it left.
            MemberState::Left if record.stays => Some(self.heard_us + STAYS_MS * 1000),
            // The trial, and spanning tree after its revert.
            MemberState::Dead if record.tries_network => Some(self.died_us + 2 * STAYS_MS * 1000),
            _ => None,
        }
    }

    pub(crate) fn label(&self, key: &str) -> &str {
        self.record.as_ref().and_then(|r| r.labels.get(key)).map_or("", String::as_str)
    }
}

#[derive(Debug)]
pub(crate) struct View {
    pub(crate) me: String,
    /// The time of this step.
    pub(crate) now_us: u64,
    pub(crate) wall_ms: u64,
    /// When a node last came, went, or was cordoned or uncordoned.
    pub(crate) disturbed_us: u64,
    /// When the replay of this node's disk ended.
    replayed_us: u64,
    /// See [`Input::Delay`](crate::Input::Delay).
    pub(crate) delay_us: u64,
    pub(crate) nodes: BTreeMap<String, Node>,
    claims: Claims,
    /// Claims that the map does not have (yet).
    unconfirmed: BTreeSet<ClaimId>,
    /// Claims that are gone, and whether the map says so, too.
    gone: BTreeMap<ClaimId, bool>,
    /// The same, oldest first, each with the time at which it went.
    gone_order: VecDeque<(ClaimId, u64)>,
    disputed: disputed::DisputedClaims,
    pub(crate) changes: Changes,
    pub(crate) catalog: Catalog,
    pub(crate) volumes: Index,
    /// Counts the announcements of new volumes.
    pub(crate) intents_seen: u64,
    pub(crate) lost_sites: BTreeSet<String>,
    /// The broken paths between live nodes.
    pub(crate) broken_paths: Vec<BrokenPath>,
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
            wall_ms: 0,
            disturbed_us: 0,
            replayed_us: 0,
            delay_us: 0,
            nodes: BTreeMap::new(),
            claims: Claims::default(),
            unconfirmed: BTreeSet::new(),
            gone: BTreeMap::new(),
            gone_order: VecDeque::new(),
            disputed: disputed::DisputedClaims::default(),
            changes: Changes::default(),
            catalog: Catalog::default(),
            volumes: Index::default(),
            intents_seen: 0,
            lost_sites: BTreeSet::new(),
            broken_paths: Vec::new(),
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

    /// The [voters](View::voters), and all nodes that have left but were not forgotten.
    pub(crate) fn members(&self) -> usize {
        self.roster + self.departed.len()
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
        // Also when the death is only read from disk or heard late: it may be just as recent.
        node.heard_us = now_us;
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
            self.disturbed_us = now_us;
        }
        // Its pods are avoided, are shown as lost, or are there again.
        let claims = node.seats.iter().filter_map(|(_, id)| self.claims.get(*id));
        claims.for_each(|claim| self.changes.touch_pod(&AppKey::of(&claim.record), name));
        self.live = self.live + usize::from(live) - usize::from(was_live);
        self.roster = self.roster + usize::from(known) - usize::from(was_known);
        Ok(old)
    }

    pub(crate) fn heard(&mut self, name: &str) {
        if let Some(node) = self.nodes.get_mut(name) {
            node.heard_us = self.now_us;
        }
    }

    pub(crate) fn node_record(&mut self, now_us: u64, name: &str, mut record: Option<NodeRecord>) {
        if record.is_none() && !self.nodes.contains_key(name) {
            return;
        }
        if let Some(record) = &mut record {
            // Machines with neighbouring names tend to be alike.
            let mut before =
                self.nodes.range::<str, _>((Bound::Unbounded, Bound::Excluded(name))).rev();
            let mut after = self.nodes.range::<str, _>((Bound::Included(name), Bound::Unbounded));
            let (before, after) = (
                before.find_map(|(_, node)| node.record.as_ref()),
                after.find_map(|(_, node)| node.record.as_ref()),
            );
            before.into_iter().chain(after).for_each(|other| record.share_with(other));
        }
        if self.nodes.contains_key(name) || self.nodes.len() < NODES_MAX {
            let new = || Node { since_us: now_us, ..Node::default() };
            let node = self.nodes.entry(name.to_owned()).or_insert_with(new);
            let was = node.in_maintenance();
            let mut labels = record.iter().flat_map(|record| record.labels.keys());
            node.is_tainted = labels.any(|label| label.starts_with(TAINT_PREFIX));
            node.is_sick = record.as_ref().is_some_and(NodeRecord::is_sick);
            let is_cordoned = |record: Option<&NodeRecord>| record.map(NodeRecord::cordoned);
            if is_cordoned(node.record.as_deref()) != is_cordoned(record.as_ref()) {
                self.disturbed_us = now_us;
            }
            let known = |data| node.record.as_ref().and_then(|old| old.creating.get(data));
            if record.iter().flat_map(|new| &new.creating).any(|(data, i)| known(data) != Some(i)) {
                self.intents_seen += 1;
                node.intent_number = self.intents_seen;
            }
            let paths = record.as_ref().map(NodeRecord::failed_probes).unwrap_or_default();
            let has_same_paths = node.failed_probes() == paths;
            node.record = record.map(Arc::new);
            if node.in_maintenance() != was {
                // Its pods are not ready any more, or again.
                let claims = node.seats.iter().filter_map(|(_, id)| self.claims.get(*id));
                claims.for_each(|claim| self.changes.touch_pod(&AppKey::of(&claim.record), name));
            }
            if !has_same_paths {
                self.review_paths();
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

    pub(crate) fn claim(&self, id: &str) -> Option<ClaimView<'_>> {
        self.claims.get(ClaimId::parse(id)?)
    }

    /// Whether there is such a claim, or was among the last that ended.
    pub(crate) fn knew_claim(&self, id: &str) -> bool {
        ClaimId::parse(id).is_some_and(|id| self.claims.contains(id) || self.gone.contains_key(&id))
    }

    /// Whether such a claim was among the last that ended.
    pub(crate) fn dropped(&self, id: &str) -> bool {
        ClaimId::parse(id).is_some_and(|id| self.gone.contains_key(&id))
    }

    /// All claims, in order of id.
    pub(crate) fn claims(&self) -> impl Iterator<Item = ClaimView<'_>> {
        self.claims.all()
    }

    /// The claims of an app, in order of id.
    pub(crate) fn claims_of<'a>(
        &'a self,
        key: &AppKey,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        self.claims.of(key, "")
    }

    /// The claims of an app from the first id after this one on, in order of id.
    pub(crate) fn claims_of_after<'a>(
        &'a self,
        key: &AppKey,
        after: &str,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        self.claims.of(key, after)
    }

    pub(crate) fn claims_in_slots<'a>(
        &'a self,
        app: &AppKey,
        slots: &'a BTreeSet<u32>,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        self.claims.in_slots(app, slots).map(|claim| claim.record)
    }

    pub(crate) fn claims_at<'a>(
        &'a self,
        key: &AppKey,
        node: &'a str,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        self.claims.at(key, node)
    }

    /// The apps that have claims, from the first one after this one on.
    pub(crate) fn apps_after<'a>(
        &'a self,
        after: Option<&AppKey>,
    ) -> impl Iterator<Item = &'a AppKey> + use<'a> {
        self.claims.apps_after(after)
    }

    /// Whether the claim's node is alive or suspect.
    pub(crate) fn is_live(&self, record: &ClaimRecord) -> bool {
        self.nodes.get(&record.node).is_some_and(Node::live)
    }

    /// Whether a pod has to leave its node: that drains, or the pod alone is moved.
    pub(crate) fn must_leave(&self, record: &ClaimRecord) -> bool {
        record.moving || self.nodes.get(&record.node).is_some_and(Node::draining)
    }

    /// The seats of a node that have a record, in order, with their claim ids.
    pub(crate) fn seats_of<'a>(
        &'a self,
        node: &str,
    ) -> impl Iterator<Item = (u32, String)> + use<'a> {
        self.seats(node).iter().map(|(seat, id)| (u32::from(*seat), id.to_string()))
    }

    /// The claims on those seats.
    pub(crate) fn claims_on<'a>(
        &'a self,
        node: &str,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        self.seats(node).iter().filter_map(|(_, id)| Some(self.claims.get(*id)?.record))
    }

    pub(crate) fn repeats_an_address(&self, node: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut addresses = self.seats(node).iter().filter_map(|(_, id)| self.claims.address(*id));
        addresses.any(|ip| !seen.insert(ip))
    }

    fn seats(&self, node: &str) -> &[(u16, ClaimId)] {
        self.nodes.get(node).map_or(&[], |node| &node.seats)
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
        let (seats, number) = (&mut self.nodes.get_mut(node)?.seats, u16::try_from(seat).ok()?);
        let place = seats.binary_search_by_key(&number, |(seat, _)| *seat);
        let left = match (place, id.and_then(ClaimId::parse)) {
            (Ok(at), Some(id)) if seats[at].1 == id => return None,
            (Ok(at), Some(id)) => std::mem::replace(&mut seats[at].1, id),
            (Ok(at), None) => seats.remove(at).1,
            (Err(at), Some(id)) => {
                compact::insert_tight(seats, at, (number, id));
                return None;
            }
            (Err(_), None) => return None,
        };
        // A pod that moved to another seat is still there.
        if self.claims.get(left).is_some_and(|claim| claim.record.seat != seat) {
            return None;
        }
        let claim = self.drop_claim(&left.to_string(), for_good);
        self.disputed.remove(left);
        if let Some(in_map) = self.gone.get_mut(&left) {
            *in_map = true;
        }
        claim
    }

    /// Claims known only from messages and not confirmed since `before_us`.
    pub(crate) fn stale_unconfirmed(&self, before_us: u64) -> Vec<String> {
        let stale = |c: &ClaimView<'_>| c.acked_us.is_none_or(|at| at < before_us);
        let claims = self.unconfirmed.iter().filter_map(|id| self.claims.get(*id));
        claims.filter(stale).map(|c| c.record.id.clone()).collect()
    }

    /// Whether messages and the map disagree on a claim.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty() || !self.disputed.is_empty()
    }

    /// A [disputed] record that counts again, once it is passed to [`View::put_claim`].
    pub(crate) fn pop_undeleted(&mut self) -> Option<ClaimRecord> {
        let (id, record) = self.disputed.pop_overdue(self.now_us)?;
        self.forget_gone(id);
        Some(record)
    }

    fn forget_gone(&mut self, id: ClaimId) {
        self.gone.remove(&id);
        self.gone_order.retain(|(gone, _)| *gone != id);
    }

    /// Takes a claim's record, from the map or (with `acked_us`) from its node itself. Older ones
    /// are ignored. True when anything that decisions look at changed.
    pub(crate) fn put_claim(&mut self, record: ClaimRecord, acked_us: Option<u64>) -> bool {
        let Some(id) = ClaimId::parse(&record.id) else { return false };
        match self.gone.get(&id) {
            // Its node rewrote it after losing to a tombstone from before its clock was set back.
            Some(true) if acked_us.is_none() => self.forget_gone(id),
            Some(false) if acked_us.is_none() => {
                self.disputed.note(self.now_us, id, &record);
                return false;
            }
            Some(_) => return false,
            None => {}
        }
        let in_map = acked_us.is_none() || record.node == self.me;
        let key = AppKey::of(&record);
        if self.claims.contains(id) {
            let update = |have: &mut KnownClaim<ClaimRecord>| {
                if have.record.node != record.node || !key.owns(&have.record) {
                    return false;
                }
                have.acked_us = have.acked_us.max(acked_us);
                if in_map && !have.in_map {
                    have.in_map = true;
                    self.unconfirmed.remove(&id);
                }
                // The map has already chosen between the versions of one key.
                let is_maps_choice = have.acked_us.is_none() && have.record.seat == record.seat;
                if have.record.seq > record.seq && !is_maps_choice {
                    return false;
                }
                let status = |r: &ClaimRecord| (r.state, r.ready, r.moving);
                let changed = status(&have.record) != status(&record);
                self.changes.touch_pod(&key, &record.node);
                if let Some(node) = self.nodes.get_mut(&record.node) {
                    node.refund(&have.record);
                    node.charge(&record);
                }
                let old = std::mem::replace(&mut have.record, record);
                if have.record.devices.is_empty() {
                    have.record.devices = old.devices;
                }
                changed
            };
            return self.claims.update(id, update) == Some(true);
        }
        if self.claims.len() >= CLAIMS_MAX
            || (!self.nodes.contains_key(&record.node) && self.nodes.len() >= NODES_MAX)
        {
            return false;
        }
        self.nodes.entry(record.node.clone()).or_default().charge(&record);
        self.changes.touch_pod(&key, &record.node);
        if !in_map {
            self.unconfirmed.insert(id);
        }
        self.claims.insert(id, &key, KnownClaim { record, acked_us, seen_us: self.now_us, in_map });
        true
    }

    /// Drops a claim. If its own node reported it gone, an older record cannot revive it.
    pub(crate) fn drop_claim(&mut self, id: &str, for_good: bool) -> Option<ClaimRecord> {
        let id = ClaimId::parse(id)?;
        if for_good && !self.gone.contains_key(&id) {
            self.gone.insert(id, false);
            while let Some(&(oldest, gone_us)) = self.gone_order.front()
                && (self.gone_order.len() >= GONE_MAX || gone_us + RECENT_US < self.now_us)
            {
                self.gone_order.pop_front();
                self.gone.remove(&oldest);
            }
            self.gone_order.push_back((id, self.now_us));
        }
        let record = self.claims.remove(id)?;
        let was_in_map = !self.unconfirmed.remove(&id);
        if for_good && was_in_map && record.node != self.me {
            self.disputed.note(self.now_us, id, &record);
        }
        self.changes.touch_pod(&AppKey::of(&record), &record.node);
        if let Some(node) = self.nodes.get_mut(&record.node) {
            node.refund(&record);
        }
        Some(record)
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

fn held(record: &ClaimRecord) -> Amounts {
    if record.holds() { Amounts::of(record) } else { Amounts::default() }
}

#[cfg(test)]
mod tests;
