//! The work that a node takes up by itself: moves for a drain or a spread, unfinished moves,
//! resizes, scheduled copies, and the deletion of old copies.

use compact::BTreeSet;
use sched::record::ClaimRecord;

use super::{Action, Due, LocalVolume, Moves, Order, Slots, View};
use crate::volumes::Owner;

/// Old copies are deleted once the current ones have been in use for this long.
const OLD_COPY_RETENTION_US: u64 = 600_000_000;
/// The handover is repeated at this interval until the target confirms it.
const HANDOVER_RETRY_US: u64 = 5_000_000;
const SWEEP_INTERVAL_US: u64 = 3_600_000_000;

impl Moves {
    /// Whether the files are neither in a transfer nor waiting to retry one.
    pub(super) fn is_free(&self, hash: u64) -> bool {
        !self.leaving.contains_key(&hash) && !self.failed.contains_key(&hash)
    }
}

impl Slots<'_> {
    /// Returns the work that is due. An [`Action::Resize`] that cannot be queued must be
    /// [cancelled](Self::cancel).
    pub fn tick(&mut self, drains: bool, view: &impl View) -> Vec<Due> {
        let now_us = view.now_us();
        let mut due = Vec::new();
        self.moves.drains = drains;
        self.moves.failed.retain(|_, (at, _)| *at > now_us);
        if now_us >= self.moves.sweep_us {
            self.moves.sweep_us = now_us + SWEEP_INTERVAL_US;
            due.push(Due::Order(Order { owner: Owner::replica("", "", 0), what: Action::Sweep }));
        }
        due.extend(self.unconfirmed_handovers(view).into_iter().map(Due::Order));
        due.extend(self.withdraw_unsigned(view).into_iter().map(Due::Withdrawal));
        due.extend(self.resizes(view).into_iter().map(Due::Order));
        due.extend(self.moves_due(drains, view));
        let old = self.expired_old_copies(view).into_iter();
        due.extend(old.map(|owner| Due::Order(Order { owner, what: Action::Discard })));
        if !drains {
            due.extend(self.copy_due(view));
        }
        due
    }

    fn unconfirmed_handovers(&mut self, view: &impl View) -> Vec<Order> {
        let mut orders = Vec::new();
        for (hash, local) in self.files.iter() {
            let Some((to, epoch)) = local.moved.as_ref().filter(|(to, _)| !to.is_empty()) else {
                continue;
            };
            let there = view.sched().files_on(to, &local.owner);
            if self.moves.is_free(*hash) && there.is_none_or(|there| there.epoch < *epoch) {
                let what = Action::RepeatHandover { to: to.clone(), epoch: *epoch };
                orders.push(Order { owner: local.owner.clone(), what });
                self.moves.failed.insert(*hash, (view.now_us() + HANDOVER_RETRY_US, String::new()));
            }
        }
        orders
    }

    /// The named volumes whose size or retention differs from their record. A resize rewrites the
    /// mark, so it excludes moves.
    fn resizes(&mut self, view: &impl View) -> Vec<Order> {
        let free = self.files.iter().filter(|(hash, _)| self.moves.is_free(**hash));
        let orders = free.filter_map(|(_, local)| {
            let record = view.sched().volume_record(&local.owner)?;
            let (bytes, retain_ms) = (record.size_bytes, record.retain_ms);
            let is_current = local.moved.is_none() && local.epoch >= record.epoch;
            let differs = (local.bytes, local.retain_ms) != (bytes, retain_ms);
            let what = Action::Resize { bytes, retain_ms };
            (is_current && !record.deleted && differs)
                .then(|| Order { owner: local.owner.clone(), what })
        });
        let orders: Vec<Order> = orders.collect();
        for order in &orders {
            self.leave(&order.owner, "being resized".into());
        }
        orders
    }

    /// One move for each group that has to leave.
    fn moves_due(&self, drains: bool, view: &impl View) -> Vec<Due> {
        let left_behind = self.left_behind(view);
        let drained = self.files.values().filter(|local| drains && is_wanted(local, view));
        let misplaced = view
            .sched()
            .misplaced_volumes()
            .and_then(|(owner, to)| Some((self.current(owner).ok()?, Some(to.clone()))));
        let (mut due, mut seen) = (Vec::new(), BTreeSet::new());
        for (local, to) in left_behind.chain(drained.map(|local| (local, None))).chain(misplaced) {
            if seen.contains(&local.owner) || !self.moves.is_free(local.owner.hash()) {
                continue;
            }
            let group = self.group(&local.owner, view);
            // A copy that then waits for the gate would keep other volumes from moving.
            if group.iter().all(|member| self.moves.is_free(member.hash()))
                && view.sched().move_obstacle(self.name, &group).is_none()
            {
                due.push(Due::Move { owner: local.owner.clone(), to });
            }
            seen.extend(group);
        }
        due
    }

    /// The files whose group was handed over without them, each with the node that has the rest.
    fn left_behind<'a>(
        &'a self,
        view: &'a impl View,
    ) -> impl Iterator<Item = (&'a LocalVolume, Option<String>)> {
        let moved = self.files.values().filter_map(|local| Some((local, &local.moved.as_ref()?.0)));
        moved
            .flat_map(move |(local, to)| self.followers(local, view).map(|l| (l, Some(to.clone()))))
    }

    /// Files that an operator has given up since do not follow: no node would take them.
    fn followers<'a>(
        &'a self,
        moved: &'a LocalVolume,
        view: &'a impl View,
    ) -> impl Iterator<Item = &'a LocalVolume> {
        moved.moved_with.iter().filter_map(move |(hash, epoch)| {
            let local = self.files.get(hash).filter(|local| local.moved.is_none())?;
            let is_valid = *epoch >= view.sched().signed_epoch(&local.owner);
            (is_valid && local.epoch == *epoch).then_some(local)
        })
    }

    /// The owners whose old copies can be deleted, having served from newer files for long enough.
    fn expired_old_copies(&mut self, view: &impl View) -> Vec<Owner> {
        let now_us = view.now_us();
        let mut leading = BTreeSet::new();
        for (hash, local) in self.files.iter().filter(|(_, local)| local.moved.is_some()) {
            self.moves.old.entry(*hash).or_insert_with(|| (local.owner.clone(), None));
            leading.extend(self.followers(local, view).next().map(|_| *hash));
        }
        let mut old = std::mem::take(&mut self.moves.old);
        let expired = old.extract_if(.., |hash, (owner, since_us)| {
            if leading.contains(hash) || !self.moves.is_free(*hash) || !self.serves(owner, view) {
                *since_us = None;
                return false;
            }
            now_us >= *since_us.get_or_insert(now_us) + OLD_COPY_RETENTION_US
        });
        let gone: Vec<Owner> = expired.map(|(_, (owner, _))| owner).collect();
        self.moves.old = old;
        for hash in gone.iter().map(Owner::hash) {
            if self.files.get(&hash).is_some_and(|local| local.moved.is_some()) {
                self.files.remove(&hash);
            }
        }
        gone
    }

    /// Whether the current files have shown that they are intact: a pod is ready with them. A named
    /// volume without a service has no such proof, and only has to be on a live node.
    fn serves(&self, owner: &Owner, view: &impl View) -> bool {
        let sched = view.sched();
        if !owner.is_named() {
            let lives_here = self.current(owner).is_ok();
            let serves = |r: &ClaimRecord| {
                r.ready && r.slot == owner.slot && (r.node != self.name || lives_here)
            };
            return sched.claims_of(&owner.namespace, &owner.app, None).any(|r| serves(&r));
        }
        if sched.volume_record(owner).is_some_and(|record| record.deleted) {
            return true;
        }
        let Some(holder) = sched.holder(owner).filter(|node| view.is_live(node)) else {
            return false;
        };
        let services = sched.volume_users(owner).filter(|spec| !spec.ends());
        let mut services = services.peekable();
        services.peek().is_none()
            || services.any(|spec| {
                let mut pods = sched.claims_of(&spec.namespace, &spec.app, None);
                pods.any(|pod| pod.ready && pod.node == holder)
            })
    }
}

/// Whether a drain has to take these files along.
fn is_wanted(local: &LocalVolume, view: &impl View) -> bool {
    let (sched, owner) = (view.sched(), &local.owner);
    let is_wanted = match sched.volume_record(owner) {
        Some(record) => {
            !record.deleted && !record.kind().is_mounted() && local.epoch >= record.epoch
        }
        None => sched
            .spec_of(&owner.namespace, &owner.app)
            .is_some_and(|spec| spec.has_data() && owner.slot < spec.replicas),
    };
    local.moved.is_none() && is_wanted
}
