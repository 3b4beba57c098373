//! Replicated volumes as the scheduler sees them (ADR 027).
//!
//! Their own voters decide who may write. The scheduler only reads their reports, sends pods to a
//! copy that can serve them, and ranks the nodes for new copies.

mod spread;

use std::cmp::Reverse;

use compact::{BTreeMap, BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

pub use self::spread::SpreadMove;
use self::spread::{Candidate, common_rack, distance};
use super::{NewVolume, Owner, VolumeError, VolumeRecord};
use crate::paths::Port;
use crate::place::fits;
use crate::record::{NodeRecord, are_direct};
use crate::sched::Sched;
use crate::spec::bounds::REPLICATED_BYTES;
use crate::spec::{BuildFeature, Demand, REPLICATION_LEVEL, Spec};
use crate::view::View;

/// The volumes of which one node can be a member. Its record lists them and must stay small.
pub const MEMBERSHIPS_MAX: u16 = 64;
/// The node label that says how long the node may be down before others get its copies and votes.
pub const REPLACE_AFTER_LABEL: &str = "replicas/replace-after";
/// The node label that says how often the node's copies are compared with their peers.
pub const VERIFY_EVERY_LABEL: &str = "replicas/verify-every";
/// Begins a [`ReplicaReport::error`] that lasts until an operator acts.
pub const DAMAGED: &str = "damaged: ";
/// In the report of damage that only one of the copies has.
pub const CHOOSE_A_COPY: &str = "keep one copy with";
/// The [`ReplicaReport::error`] of a copy that an operator has chosen, but that is not usable.
pub const INCOMPLETE: &str = "its copy is incomplete, and cannot replace the others";

/// What a node announces about its membership in a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// Identifies the membership.
    pub member: u64,
    /// The TCP port of its copy.
    pub port: u16,
    /// The epoch of the layout that it knows. The next four fields are from that layout.
    pub epoch: u64,
    pub primary: String,
    /// Empty if there is none, and so is `witness`.
    pub secondary: String,
    pub witness: String,
    /// The secondary is recorded as current.
    pub is_redundant: bool,
    /// It has a copy on a working disk.
    pub is_attached: bool,
    /// That copy is usable, though perhaps old.
    pub is_consistent: bool,
    /// It has all acknowledged writes.
    pub is_current: bool,
    /// It is current, and has not been waiting for the other voters for long.
    pub can_serve: bool,
    /// Its kernel is connected to a peer that has the device open for writing.
    pub follows_primary: bool,
    /// It keeps failing to attach or to connect.
    pub is_broken: bool,
    /// Its attach id while it is in sync with its peer; otherwise 0.
    pub synced_attach: u64,
    /// The progress of a resynchronisation.
    pub synced_percent: Option<u8>,
    /// The size of its copy.
    pub size_bytes: u64,
    /// Why its last step failed, or what is [`DAMAGED`].
    pub error: String,
}

impl ReplicaReport {
    /// Whether its layout has a copy on this node.
    #[must_use]
    pub fn has_copy_on(&self, node: &str) -> bool {
        self.primary == node || self.secondary == node
    }
}

/// Why a node holds no copies. Its record has the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyObstacle {
    #[error(
        "its kernel lacks the `drbd` or `dm-crypt` module; install them (on Ubuntu, \
         `linux-modules-extra`) or upgrade the boot image, then restart the agent"
    )]
    NoModule = 1,
    #[error(
        "it already uses DRBD, whose helper program is set for the whole machine; remove those \
         resources and restart the agent, or keep the copies on other nodes"
    )]
    InUse = 2,
    #[error("its `drbd` module is not version 8.4; use the one that comes with the kernel")]
    OtherVersion = 3,
    #[error("it keeps its state in memory; give it a state disk")]
    NoDisk = 4,
    #[error("it has no cgroup v2, which is needed to kill pods at once; mount it")]
    NoCgroups = 5,
    #[error("a copy on its file system (as on ZFS) can hang; add a pool with ext4 or XFS")]
    CanHang = 6,
}

/// Why [`View::lacks_direct_peer`] keeps a node from holding copies.
pub(crate) const NO_DIRECT_PEER: &str = "NAT or its IP version separates it from every node that \
     could hold the other copy; replicate within one network";

/// The error of a copy whose files cannot be made synchronous.
pub const CAN_HANG: &str = "a copy on this file system (as on ZFS) can hang; use ext4 or XFS";

impl NodeRecord {
    /// The value of its [`REPLACE_AFTER_LABEL`].
    #[must_use]
    pub fn replace_after_ms(&self) -> Option<u64> {
        crate::spec::units::duration_ms(self.labels.get(REPLACE_AFTER_LABEL)?).ok()
    }

    /// The value of its [`VERIFY_EVERY_LABEL`].
    #[must_use]
    pub fn verify_every_ms(&self) -> Option<u64> {
        crate::spec::units::duration_ms(self.labels.get(VERIFY_EVERY_LABEL)?).ok()
    }

    /// Why the node holds no copies of replicated volumes, if it says so.
    #[must_use]
    pub fn copy_obstacle(&self) -> Option<CopyObstacle> {
        use CopyObstacle::{CanHang, InUse, NoCgroups, NoDisk, NoModule, OtherVersion};
        let mut all = [NoModule, InUse, OtherVersion, NoDisk, NoCgroups, CanHang].into_iter();
        all.find(|obstacle| *obstacle as u8 == self.no_copies)
    }
}

/// The nodes for the members of a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNodes {
    /// For the secondary, best first.
    pub copies: Vec<String>,
    /// For the witness, best first.
    pub witnesses: Vec<String>,
    /// The volume's apps cannot use its secondary, but could use one on the first of `copies`.
    pub is_misplaced: bool,
    /// The move that may begin now, if the volume is healthy.
    pub spread_move: Option<SpreadMove>,
}

impl VolumeRecord {
    /// Whether the volume exists, and has two copies.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.kind() == super::Kind::Replicated && !self.deleted
    }
}

impl View {
    /// Whether other nodes can hold copies, but none that this one reaches directly.
    pub(crate) fn lacks_direct_peer(&self, name: &str) -> bool {
        let Some(own) = self.nodes.get(name).and_then(|node| node.record.as_deref()) else {
            return false;
        };
        let others = self.nodes.iter().filter(|(other, node)| *other != name && node.live());
        let others = others.filter_map(|(other, it)| Some((other.as_str(), it.record.as_deref()?)));
        let mut hosts = others.filter(|(_, node)| can_hold_copy(node, None, 0)).peekable();
        hosts.peek().is_some() && !hosts.any(|other| are_direct((name, own), other))
    }

    fn reports(&self, set: u64) -> impl Iterator<Item = (&str, &ReplicaReport)> + Clone {
        self.nodes.iter().filter_map(move |(name, node)| {
            Some((name.as_str(), node.record.as_ref()?.replicas.get(&set)?))
        })
    }

    /// The reports of the nodes whose membership does not rest on their own word: an operator has
    /// signed the first copy's node, and every later member is in another node's layout.
    fn member_reports(&self, record: &VolumeRecord) -> Vec<(&str, &ReplicaReport)> {
        let all = Vec::from_iter(self.reports(record.replica_set));
        let is_named = |node: &str| {
            all.iter().any(|(by, it)| *by != node && (it.has_copy_on(node) || it.witness == node))
        };
        all.iter().copied().filter(|(node, _)| *node == record.node || is_named(node)).collect()
    }

    pub(crate) fn newest_report(&self, owner: &Owner) -> Option<&ReplicaReport> {
        let record = self.volumes.live(owner)?;
        let mut reports = self.member_reports(record);
        // Nobody names the last survivor, whose copy an operator may want to continue with.
        if !reports.iter().any(|(node, _)| self.nodes[*node].live()) {
            reports = self.reports(record.replica_set).collect();
        }
        reports.into_iter().map(|(_, report)| report).max_by_key(|report| report.epoch)
    }

    /// The live nodes on which pods can use a replicated volume. After `quelea volume move` that
    /// is only its target, until that has taken over.
    pub(crate) fn serving_nodes(&self, owner: &Owner) -> BTreeSet<&str> {
        let (Some(record), Some(newest)) = (self.volumes.live(owner), self.newest_report(owner))
        else {
            return BTreeSet::new();
        };
        let serves = |(name, report): &(&str, &ReplicaReport)| {
            // A report that lags counts as far as the newest layout agrees.
            let is_named =
                newest.primary == *name || (newest.is_redundant && newest.secondary == *name);
            report.can_serve && is_named && self.nodes[*name].live()
        };
        let mut nodes: BTreeSet<&str> =
            self.reports(record.replica_set).filter(serves).map(|(name, _)| name).collect();
        if let Some((target, epoch)) = &record.switch_to
            && newest.epoch <= *epoch
            && nodes.contains(target.as_str())
        {
            nodes.retain(|node| node == target);
        }
        nodes
    }

    /// Whether a node that counts as lost still writes to a replicated volume, because only its
    /// agent is down. An attachment here could not be mounted, and would stop that node's pods.
    pub(crate) fn is_written_by_lost_node(&self, owner: &Owner) -> bool {
        let Some(record) = self.volumes.live(owner) else { return false };
        self.reports(record.replica_set).any(|(name, own)| {
            let is_lost = self.nodes.get(&own.primary).is_some_and(|node| !node.live());
            name == self.me && own.follows_primary && is_lost
        })
    }

    /// Whether this node cannot serve a replicated volume, or an operator moves it away. What other
    /// nodes report is no cause, and neither is a new agent that has not looked at its copy yet.
    pub(crate) fn must_hand_over(&self, owner: &Owner) -> bool {
        let Some(record) = self.volumes.live(owner) else { return false };
        self.reports(record.replica_set).any(|(name, own)| {
            let is_moved = |(to, epoch): &(String, u64)| to != name && own.epoch <= *epoch;
            name == self.me && (!own.can_serve || record.switch_to.as_ref().is_some_and(is_moved))
        })
    }
}

impl Sched {
    /// The reports of all nodes about a replica set, also those of dead ones.
    pub fn replica_reports(
        &self,
        set: u64,
    ) -> impl Iterator<Item = (&str, &ReplicaReport)> + Clone {
        self.view.reports(set)
    }

    /// Whether a node may invite others into a volume's replica set: the other members say that it
    /// has a copy, or there are none yet and an operator has signed that it has the first.
    ///
    /// A primary needs another voter for a swap anyway, so this blocks no possible repair.
    #[must_use]
    pub fn may_invite(&self, owner: &Owner, node: &str) -> bool {
        let Some(record) = self.view.volumes.live(owner) else { return false };
        let others = self.view.member_reports(record).into_iter().filter(|(by, _)| *by != node);
        let newest = others.map(|(_, report)| report).max_by_key(|report| report.epoch);
        newest.map_or(record.node == node, |report| report.has_copy_on(node))
    }

    /// The report with the newest layout of a replicated volume.
    #[must_use]
    pub fn newest_report(&self, owner: &Owner) -> Option<&ReplicaReport> {
        self.view.newest_report(owner)
    }

    /// The live nodes on which pods can use a replicated volume.
    #[must_use]
    pub fn serving_nodes(&self, owner: &Owner) -> BTreeSet<&str> {
        self.view.serving_nodes(owner)
    }

    /// Checks that the flock has two nodes for the copies of a new volume, and a third that votes.
    ///
    /// # Errors
    /// What is missing, node by node.
    pub fn check_replication(&self, volume: &NewVolume) -> Result<(), VolumeError> {
        let owner = volume.owner.clone();
        if !REPLICATED_BYTES.contains(&volume.size_bytes) {
            return Err(VolumeError::ReplicatedSize { owner });
        }
        let live = self.view.nodes.iter().filter(|(_, node)| node.live());
        let live = live.filter_map(|(name, node)| Some((name, &**node.record.as_ref()?)));
        let voters = live.clone().filter(|(_, node)| can_vote(node, 0)).count();
        if voters < 3 {
            return Err(VolumeError::TooFewVoters { owner, voters });
        }
        let mut by_reason = BTreeMap::<String, Vec<&str>>::new();
        let mut hosts = 0;
        for (name, node) in live {
            let reason = match node.copy_obstacle() {
                _ if self.view.lacks_direct_peer(name) => NO_DIRECT_PEER.to_owned(),
                _ if can_hold_copy(node, volume.class.as_ref(), volume.size_bytes) => {
                    hosts += 1;
                    continue;
                }
                _ if !BuildFeature::Storage.is_in(&node.features) => {
                    "its build lacks the feature `storage`".to_owned()
                }
                _ if node.tiebreaker => "it runs no pods".to_owned(),
                Some(obstacle) => obstacle.to_string(),
                None => "it lacks the disk space or the disk class".to_owned(),
            };
            by_reason.entry(reason).or_default().push(name);
        }
        let lines = by_reason.iter().map(|(reason, all)| format!("{}: {reason}", all.join(", ")));
        match hosts {
            0 | 1 => Err(VolumeError::TooFewCopies { owner, rejections: lines.collect() }),
            _ => Ok(()),
        }
    }

    /// The nodes where the other volumes of this one's pods are. Of several replicated ones, the
    /// first by name leads.
    fn anchors(&self, owner: &Owner, spec: &Spec) -> Option<BTreeSet<&str>> {
        let uses = |slot: &u32| spec.replicated_volumes(*slot).any(|own| own == *owner);
        let slot = (0..spec.replicas.max(1)).find(uses)?;
        if let Some(node) = spec.owners(slot).find_map(|other| self.holder(&other)) {
            return Some(BTreeSet::from([node]));
        }
        let leader = spec.replicated_volumes(slot).min().filter(|first| first < owner)?;
        let report = self.newest_report(&leader)?;
        Some(BTreeSet::from([report.primary.as_str(), report.secondary.as_str()]))
    }

    /// Ranks the nodes for a volume whose layout has these three.
    #[must_use]
    pub fn replica_nodes(&self, owner: &Owner, layout: [&str; 3], wall_ms: u64) -> ReplicaNodes {
        let Some(record) = self.view.volumes.live(owner) else { return ReplicaNodes::default() };
        let [primary, secondary, witness] = layout;
        let specs: Vec<&Spec> = self.volume_users(owner).collect();
        let anchors = specs.iter().find_map(|spec| self.anchors(owner, spec));
        // A single anchor that the primary satisfies says nothing about the secondary.
        let anchors = anchors.filter(|nodes| nodes.iter().any(|node| *node != primary));
        let suits = |name: &str, node: &NodeRecord| {
            specs.iter().all(|spec| fits(spec, node).is_ok())
                && anchors.as_ref().is_none_or(|nodes| nodes.contains(name))
        };
        let record_of = |name: &str| self.record_of(name).map(|record| &**record);
        let live = self.view.nodes.iter().filter(|(name, node)| node.live() && *name != primary);
        let mut nodes: Vec<Candidate<'_>> = live
            .filter_map(|(name, node)| Some((name.as_str(), &**node.record.as_ref()?)))
            .filter(|(_, node)| can_vote(node, record.replica_set))
            // A member on such a node would stay there for the whole absence.
            .filter(|(_, node)| !node.is_away(wall_ms))
            .collect();
        let rank = |name: &str| crate::hash::rank(&owner.namespace, &owner.app, name);
        let names = |nodes: &[Candidate<'_>]| {
            nodes.iter().take(4).map(|(name, _)| (*name).to_owned()).collect()
        };
        // A node without a label may be in another rack, which is better than surely the same.
        let apart = |node: &NodeRecord, from: &str| {
            (distance(node, record_of(from)), common_rack(node, record_of(from)).is_none())
        };
        nodes.stable_sort_by_cached_key(|(name, node)| {
            let is_apart = apart(node, primary).min(apart(node, secondary));
            let is_reached = !self.is_path_broken(primary, name, Port::Api);
            Reverse((is_reached, is_apart, !node.cordoned(), !node.is_sick(), rank(name)))
        });
        let witnesses = nodes.clone();
        nodes.retain(|(name, node)| {
            let needed = if *name == secondary { 0 } else { record.size_bytes };
            can_hold_copy(node, record.class.as_ref(), needed)
                && !node.cordoned()
                && record_of(primary).is_none_or(|own| are_direct((primary, own), (name, node)))
        });
        nodes.stable_sort_by_cached_key(|(name, node)| {
            let is_apart = (apart(node, primary), apart(node, witness), *name != witness);
            Reverse((suits(name, node), !node.is_sick(), is_apart, rank(name)))
        });
        let is_unsuited = record_of(secondary).is_some_and(|node| !suits(secondary, node));
        let is_misplaced = is_unsuited && nodes.first().is_some_and(|(name, it)| suits(name, it));
        let copies = names(&nodes);
        // The spread never takes a copy away from where the volume's apps can use it.
        nodes.retain(|(name, node)| is_unsuited || suits(name, node));
        let spread_move =
            self.spread_move(record.replica_set, layout, (&witnesses, &nodes), wall_ms);
        ReplicaNodes { copies, witnesses: names(&witnesses), is_misplaced, spread_move }
    }

    /// The node that an operator's override has chosen, if it has found its copy [`INCOMPLETE`].
    #[must_use]
    pub fn refused_override(&self, owner: &Owner) -> Option<&str> {
        let record = self.view.volumes.live(owner)?;
        let report = self.record_of(&record.node)?.replicas.get(&record.forked_from)?;
        (report.error == INCOMPLETE).then_some(record.node.as_str())
    }

    /// Says why a replicated volume serves no pods, and what an operator can do.
    #[must_use]
    pub fn replica_wait(&self, owner: &Owner) -> String {
        let Some(record) = self.view.volumes.live(owner) else {
            return format!("volume {owner} does not exist; run the app's file again");
        };
        if let Some(node) = self.refused_override(owner) {
            return format!(
                "volume {owner} was restored from the copy on {node}, which is incomplete; stop its \
                 apps, and give `quelea volume restore {owner} --from NODE --kept ID` a retired \
                 copy from `quelea volume ls`"
            );
        }
        let Some(newest) = self.newest_report(owner) else {
            return format!(
                "no node reports a copy of volume {owner}; if both are lost, `quelea volume \
                 abandon {owner}` replaces it with an empty volume, and `quelea backup restore \
                 {owner} --list` shows the backups that can fill it"
            );
        };
        let is_live = |name: &str| self.view.nodes.get(name).is_some_and(|node| node.live());
        let report = |name: &str| {
            let mut reports = self.view.reports(record.replica_set);
            reports.find(|(own, _)| *own == name && is_live(name)).map(|(_, report)| report)
        };
        let copies = [&newest.primary, &newest.secondary].into_iter().filter(|n| !n.is_empty());
        let states = copies.clone().map(|name| match report(name) {
            None if is_live(name) => format!("{name} has lost its copy"),
            None => format!("{name} is down"),
            Some(own) if !own.error.is_empty() => format!("{name}: {}", own.error),
            Some(own) if own.is_current => format!("{name} reaches no other voter"),
            Some(own) if !own.is_consistent => format!("the copy on {name} is incomplete"),
            Some(_) if newest.is_redundant || *name == newest.primary => {
                format!("the copy on {name} was restarted and may have missed writes")
            }
            Some(_) => format!("the copy on {name} is outdated"),
        });
        let states = states.collect::<Vec<_>>().join(", and ");
        // A replaced copy is kept until its successor is complete.
        let all = self.view.reports(record.replica_set).map(|(name, _)| name);
        let mut usable = copies
            .map(String::as_str)
            .chain(all)
            .filter(|name| report(name).is_some_and(|own| own.is_consistent));
        let choice = match usable.next() {
            Some(name) => format!(
                "`quelea volume restore {owner} --from {name}` says what may be lost if you \
                 continue with that copy"
            ),
            None => format!(
                "`quelea volume abandon {owner}` replaces it with an empty volume, and `quelea backup \
                 restore {owner} --list` shows the backups that can fill it"
            ),
        };
        format!(
            "no copy of volume {owner} is known to have all writes: {states}. The pod starts when \
             the nodes are back; if they are lost, {choice}"
        )
    }
}

/// Whether a node can be a member of this replica set. Its votes must survive a reboot.
fn can_vote(node: &NodeRecord, set: u64) -> bool {
    let has_room = node.replicas.len() < MEMBERSHIPS_MAX.into() || node.replicas.contains_key(&set);
    let is_able = Demand::Volumes(REPLICATION_LEVEL).met(&node.features)
        && BuildFeature::Storage.is_in(&node.features);
    has_room && is_able && node.state != "memory" && !node.in_maintenance()
}

/// Whether a node has the kernel modules and the disk for a copy.
fn can_hold_copy(node: &NodeRecord, class: Option<&String>, size_bytes: u64) -> bool {
    let mut demands = class.cloned().map(Demand::DiskClass).into_iter().chain([Demand::Drbd]);
    demands.all(|demand| demand.met(&node.features))
        && !node.tiebreaker
        && node.room_for(class.map(String::as_str)).is_none_or(|free| free >= size_bytes)
}
