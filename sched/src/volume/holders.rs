//! Which copy of a volume is current, and which node may hand it over.
//!
//! Each node announces its own files, and a stolen node may lie. So a node accepts files only from
//! the one that all earlier owners name as their successor, and continues from its own epoch. A
//! false claim ends with its node's key.

use compact::BTreeSet;

use super::{Owner, VolumeError};
use crate::record::Files;
use crate::sched::Sched;
use crate::spec::Spec;
use crate::view::{AppKey, Node, View};

/// The cap on an epoch above the last one that an operator signed, so that the operator's next
/// choice always wins.
pub(super) const AHEAD_MAX: u64 = 1 << 20;
/// An operator's choice raises a named volume's epoch by this much. A move adds one, so a copy that
/// moved behind a partition meanwhile still has a lower epoch.
pub const CHOICE_STEP: u64 = 1000;
/// The same for local volumes. Their choice is deleted with the app, so the sum of all steps must
/// stay below [`AHEAD_MAX`].
const LOCAL_CHOICE_STEP: u64 = 10;

/// Where an app finds a named volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location<'a> {
    Node(&'a str),
    /// That node has stopped its pods for a move, a restore or an import.
    Frozen(&'a str),
    /// It has no record, or was deleted.
    Missing,
    /// It belongs to a namespace that does not share it with the app's.
    NotShared,
    /// It is replicated or on network storage, but the app's spec is for a directory.
    Mounted,
    /// No node announces a current copy, or several do.
    Unknown,
}

impl View {
    /// The copies of an owner's files on all nodes, including dead ones. `signed` is the epoch that
    /// an operator chose last.
    pub(crate) fn files(
        &self,
        owner: &Owner,
        signed: u64,
    ) -> impl Iterator<Item = (&str, Files)> + use<'_> {
        let (data, highest) = (owner.hash(), signed.saturating_add(AHEAD_MAX));
        let of = move |n: &Node| {
            let files = n.record.as_ref()?.files(data)?;
            Some(Files { epoch: files.epoch.min(highest), ..files })
        };
        self.nodes.iter().filter_map(move |(name, n)| Some((name.as_str(), of(n)?)))
    }

    /// The node with the current copy. The outer `None`: no copy from epoch `signed` on is known.
    /// The inner one: the newest has moved on, or two have the same epoch, and only an operator can
    /// tell which of them is newer.
    pub(super) fn newest_holder(&self, owner: &Owner, signed: u64) -> Option<Option<&str>> {
        let files: Vec<_> = self.files(owner, signed).filter(|(_, f)| f.epoch >= signed).collect();
        let newest = files.iter().map(|(_, files)| files.epoch).max()?;
        let mut holders = files.iter().filter(|(_, f)| f.epoch == newest && !f.old_copy);
        Some(holders.next().filter(|_| holders.next().is_none()).map(|(name, _)| *name))
    }

    /// The nodes on which a slot may start with its local volumes: one or none. `None`: it has no
    /// files yet, and any node will do.
    pub(crate) fn local_homes(&self, spec: &Spec, slot: u32) -> Option<BTreeSet<&str>> {
        if !spec.has_data() {
            return None;
        }
        let owner = Owner::replica(&spec.namespace, &spec.app, slot);
        let chosen = spec.files.get(&slot);
        let signed = chosen.map_or(0, |chosen| chosen.epoch);
        // An operator's choice overrides the nodes' records until those files have moved.
        let is_chosen = |(name, files): &(&str, Files)| {
            files.epoch >= signed && !files.old_copy && chosen.is_some_and(|c| c.node == *name)
        };
        if let Some((name, _)) = chosen.and_then(|_| self.files(&owner, signed).find(is_chosen)) {
            return Some(BTreeSet::from([name]));
        }
        if !self.losses(&owner, signed).is_empty() {
            return Some(BTreeSet::new());
        }
        match self.newest_holder(&owner, signed) {
            Some(holder) => Some(holder.into_iter().collect()),
            // An operator chose files of which this node has not heard yet.
            None => chosen.is_some_and(|chosen| !chosen.node.is_empty()).then(BTreeSet::new),
        }
    }

    /// Where an app of `namespace` finds a named volume.
    pub(crate) fn locate(&self, owner: &Owner, namespace: &str) -> Location<'_> {
        let Some(record) = self.volumes.live(owner) else { return Location::Missing };
        if !record.admits(owner, namespace) {
            return Location::NotShared;
        }
        // An unsigned conversion may have left a directory with a higher epoch.
        if record.kind().is_mounted() {
            return Location::Mounted;
        }
        let Some(node) = self.newest_holder(owner, record.epoch).flatten() else {
            return Location::Unknown;
        };
        let holder = self.nodes.get(node).and_then(|node| node.record.as_ref());
        match holder.is_some_and(|holder| holder.frozen.contains(&owner.hash())) {
            true => Location::Frozen(node),
            false => Location::Node(node),
        }
    }

    /// The nodes that have all volumes of a slot: one or none. `None`: any node will do.
    pub(crate) fn homes(&self, spec: &Spec, slot: u32) -> Option<BTreeSet<&str>> {
        let mut homes = self.local_homes(spec, slot);
        for (owner, _) in spec.disk_volumes() {
            let Location::Node(node) = self.locate(&owner, &spec.namespace) else {
                return Some(BTreeSet::new());
            };
            homes.get_or_insert_with(|| BTreeSet::from([node])).retain(|home| *home == node);
        }
        let attachments = spec.attachments(slot);
        for node in attachments.filter_map(|(owner, access)| self.attached(&owner, access)) {
            homes.get_or_insert_with(|| BTreeSet::from([node])).retain(|home| *home == node);
        }
        for nodes in spec.replicated_volumes(slot).map(|owner| self.serving_nodes(&owner)) {
            homes.get_or_insert_with(|| nodes.clone()).retain(|home| nodes.contains(home));
        }
        // A cordoned node starts the pods of its volumes only if no other node can.
        let is_open =
            |name: &&str| self.nodes[*name].record.as_ref().is_some_and(|r| !r.cordoned());
        if let Some(homes) = homes.as_mut().filter(|all| all.len() > 1 && all.iter().any(is_open)) {
            homes.retain(is_open);
        }
        homes
    }
}

impl Sched {
    /// The epoch that an operator signed last. Older copies were given up.
    #[must_use]
    pub fn signed_epoch(&self, owner: &Owner) -> u64 {
        if owner.is_named() {
            return self.view.volumes.floor(owner);
        }
        let app = self.apps.get(&AppKey::new(&owner.namespace, &owner.app));
        let chosen = app.and_then(|app| app.spec.as_ref()?.files.get(&owner.slot));
        chosen.map_or(0, |chosen| chosen.epoch)
    }

    /// The highest epoch that any node announces or has lost, as far as it counts.
    #[must_use]
    pub fn newest_files(&self, owner: &Owner) -> u64 {
        let bound = self.view.bound(owner, self.signed_epoch(owner)).into_iter().map(|it| it.1);
        self.holders(owner).map(|(_, files)| files.epoch).chain(bound).max().unwrap_or(0)
    }

    /// The epoch for an operator's restore, import, abandonment or deletion: it beats every copy.
    #[must_use]
    pub fn next_epoch(&self, owner: &Owner) -> u64 {
        // An old copy has handed the next epoch to a node that may not announce it.
        let handed = |(_, files): (&str, Files)| files.epoch.saturating_add(files.old_copy.into());
        let newest = self.holders(owner).map(handed).max().unwrap_or(0);
        if !owner.is_named() {
            return newest.max(self.newest_files(owner)).saturating_add(LOCAL_CHOICE_STEP);
        }
        let signed = self.signed_epoch(owner);
        let intents = self.view.intents(owner).map(|(_, intent)| intent.epoch);
        let intents = intents.map(|epoch| epoch.min(signed.saturating_add(AHEAD_MAX)));
        intents.fold(newest.max(signed), u64::max).saturating_add(CHOICE_STEP)
    }

    /// The nodes that announce files of an owner, dead ones too.
    pub fn holders(&self, owner: &Owner) -> impl Iterator<Item = (&str, Files)> + use<'_> {
        self.view.files(owner, self.signed_epoch(owner))
    }

    /// The node with the current copy, dead or alive, if exactly one is known.
    #[must_use]
    pub fn holder(&self, owner: &Owner) -> Option<&str> {
        self.view.newest_holder(owner, self.signed_epoch(owner)).flatten()
    }

    /// A node's announced copy.
    #[must_use]
    pub fn files_on(&self, node: &str, owner: &Owner) -> Option<Files> {
        self.view.nodes.get(node)?.record.as_ref()?.files(owner.hash())
    }

    /// Checks that this node may accept files from `from`, and returns their epoch. Every earlier
    /// owner must point to that node, which a stolen node cannot arrange.
    ///
    /// # Errors
    /// Which node contradicts it, and what to do.
    pub fn files_from(&self, from: &str, owner: &Owner) -> Result<u64, VolumeError> {
        let signed = self.signed_epoch(owner);
        let on = |node: &str| self.files_on(node, owner).filter(|f| f.epoch >= signed);
        let its = on(from).filter(|files| !files.old_copy && files.epoch - signed < AHEAD_MAX);
        let its = its.ok_or_else(|| VolumeError::NoCurrentCopy {
            node: from.to_owned(),
            owner: owner.clone(),
        })?;
        let data = owner.hash();
        let next = |node: &str| self.view.nodes.get(node)?.record.as_ref()?.moved_to(data);
        for holder in self.view.nodes.keys().filter(|name| *name != from && on(name).is_some()) {
            let mut at = holder.as_str();
            // A chain of moves is no longer than the number of nodes; a cycle leads to no owner.
            for _ in 0..self.view.nodes.len() {
                match on(at) {
                    _ if at == from => break,
                    Some(files) if files.old_copy => match next(at) {
                        Some(next) => at = next,
                        // An earlier build does not say where they went.
                        None => at = from,
                    },
                    _ => break,
                }
            }
            if at != from {
                let (from, other) = (from.to_owned(), at.to_owned());
                return Err(VolumeError::Conflict { from, other, owner: owner.clone() });
            }
        }
        Ok(its.epoch)
    }
}
