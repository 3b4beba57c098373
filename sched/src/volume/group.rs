//! Places volumes. Apps that share a named volume run on one node, and so do all other volumes of
//! those apps: such a group is placed and moved as a whole.

use std::borrow::Cow;

use compact::{BTreeMap, BTreeSet};

use super::{Owner, VolumeError};
use crate::paths::Port;
use crate::place::{Placement, Reject, Tally, fits};
use crate::sched::Sched;
use crate::spec::{BuildFeature, Demand, Kind, Spec, VOLUMES_LEVEL};
use crate::status::reject_text;
use crate::view::{Amounts, AppKey, Node};

/// A node's record lists its volumes and must stay small. Beyond this it gets no named volume.
const NODE_VOLUMES_MAX: usize = 500;

/// A named volume that is to be created unless it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVolume {
    pub owner: Owner,
    /// 0 for no limit.
    pub size_bytes: u64,
    pub class: Option<String>,
    /// It is to be replaced by an empty one, so it is placed as if it were new.
    pub replace: bool,
    /// It becomes the first copy of a replicated volume.
    pub is_replicated: bool,
}

/// Where a [`NewVolume`] is, or should be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumePlacement {
    pub owner: Owner,
    pub node: String,
    /// Set if its data exists already: the epoch that its record must have at least.
    pub epoch: Option<u64>,
}

/// Volumes that must be on one node, and the apps that use them.
#[derive(Default)]
struct Group<'a> {
    owners: BTreeSet<Owner>,
    specs: BTreeMap<AppKey, &'a Spec>,
}

/// What a group asks of its node.
#[derive(Default)]
struct Needs<'a> {
    specs: Vec<Cow<'a, Spec>>,
    sizes: Sizes,
    demands: BTreeSet<Demand>,
}

/// Which constraints of a group's apps a node must meet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strictness {
    All,
    /// Those that do not change when other pods come and go.
    Permanent,
    None,
}

/// Resources and disk space promised to earlier groups of the same request, by node.
type Reservations = BTreeMap<String, (Amounts, Sizes)>;
/// The class and the size of each of some volumes.
type Sizes = Vec<(Option<String>, u64)>;

impl<'a> Needs<'a> {
    fn of(specs: impl Iterator<Item = &'a Spec> + Clone) -> Self {
        let relaxed = specs.clone().map(|spec| {
            // The group satisfies an affinity between its own apps wherever it goes.
            let mut spec = Cow::Borrowed(spec);
            if !spec.place.with.is_empty() {
                let namespace = spec.namespace.clone();
                let with = &mut spec.to_mut().place.with;
                with.retain(|rule| !specs.clone().any(|other| rule.selects(&namespace, other)));
            }
            spec
        });
        let demands =
            BTreeSet::from([Demand::Volumes(VOLUMES_LEVEL), Demand::Build(BuildFeature::Storage)]);
        Self { specs: relaxed.collect(), sizes: Vec::new(), demands }
    }

    fn add_volume(&mut self, size_bytes: u64, class: Option<&String>) {
        self.sizes.push((class.cloned(), size_bytes));
        self.demands.extend(class.cloned().map(Demand::DiskClass));
    }
}

/// The pods of an app that run at the same time.
fn pods(spec: &Spec) -> u32 {
    match spec.kind {
        Kind::Cron => 1,
        _ => spec.replicas.min(spec.parallelism.unwrap_or(u32::MAX)),
    }
}

/// The specs of a deployment, which count in place of the stored ones.
#[derive(Default)]
struct NewSpecs<'a> {
    specs: BTreeMap<AppKey, &'a Spec>,
    /// Each named volume with each app that mounts it.
    users: BTreeSet<(Owner, AppKey)>,
}

impl<'a> NewSpecs<'a> {
    fn of(specs: &'a [Spec]) -> Self {
        let mut index = Self::default();
        for spec in specs {
            let key = AppKey::of_spec(spec);
            index.users.extend(spec.disk_volumes().map(|(owner, _)| (owner, key.clone())));
            index.specs.insert(key, spec);
        }
        index
    }
}

impl Sched {
    /// The group of `start`, through the volumes that `belongs` accepts. `submitted` are specs that
    /// replace the stored ones.
    fn group<'a>(
        &'a self,
        start: &Owner,
        submitted: &NewSpecs<'a>,
        belongs: &dyn Fn(&Owner) -> bool,
    ) -> Group<'a> {
        let spec_of = |key: &AppKey| {
            let new = submitted.specs.get(key).copied();
            new.or_else(|| self.spec_of(key.namespace(), key.app()))
        };
        let (mut group, mut todo) = (Group::default(), vec![start.clone()]);
        while let Some(owner) = todo.pop() {
            if !group.owners.insert(owner.clone()) {
                continue;
            }
            let keys: Vec<AppKey> = match owner.is_named() {
                true => {
                    let stored = self.view.volumes.users(&owner);
                    let new = submitted.users.range((owner.clone(), AppKey::new("", ""))..);
                    let new = new.take_while(|(own, _)| *own == owner).map(|(_, key)| key);
                    stored.chain(new).cloned().collect()
                }
                false => vec![AppKey::new(&owner.namespace, &owner.app)],
            };
            for key in keys {
                let Some(spec) = spec_of(&key) else { continue };
                let uses = match owner.is_named() {
                    true => spec.disk_volumes().any(|(own, _)| own == owner),
                    false => spec.has_data() && owner.slot < spec.replicas,
                };
                if uses && spec.has_disk_volumes() && group.specs.insert(key, spec).is_none() {
                    let slots = 0..if spec.has_data() { spec.replicas.max(1) } else { 1 };
                    todo.extend(slots.flat_map(|slot| spec.owners(slot)).filter(belongs));
                }
            }
        }
        group
    }

    /// The volume data that moves together with `owner`, which comes first: all that apps connect
    /// to it, as far as `is_here` accepts it.
    #[must_use]
    pub fn volume_group(&self, owner: &Owner, is_here: &dyn Fn(&Owner) -> bool) -> Vec<Owner> {
        let others = self
            .group(owner, &NewSpecs::default(), is_here)
            .owners
            .into_iter()
            .filter(|o| o != owner);
        std::iter::once(owner.clone()).chain(others).collect()
    }

    /// The target for a [`volume_group`](Self::volume_group) of this node: the node that an
    /// operator named, or else the best other one for its pods.
    ///
    /// # Errors
    /// Why there is none.
    pub fn new_home(&self, group: &[Owner], wanted: Option<&str>) -> Result<String, VolumeError> {
        self.new_home_from(self.node(), group, wanted)
    }

    /// The next node by name after `failed` that can take the group, so that retries reach each.
    #[must_use]
    pub fn next_home(&self, group: &[Owner], failed: &str) -> Option<String> {
        let names = || self.view.nodes.keys().map(String::as_str);
        let mut turn = names().filter(|it| *it > failed).chain(names().filter(|it| *it < failed));
        turn.find_map(|node| self.new_home(group, Some(node)).ok())
    }

    /// As [`new_home`](Self::new_home), for a group on the node `from`.
    pub(crate) fn new_home_from(
        &self,
        from: &str,
        owners: &[Owner],
        wanted: Option<&str>,
    ) -> Result<String, VolumeError> {
        let first = &owners[0];
        let group = self.group(first, &NewSpecs::default(), &|owner| owners.contains(owner));
        if !first.is_named() && group.specs.is_empty() {
            return self.new_replica_home(from, first, wanted);
        }
        let running = group.specs.iter().filter(|(key, _)| self.view.catalog.get(key).is_some());
        let mut needs = Needs::of(running.map(|(_, spec)| *spec));
        for volume in owners.iter().flat_map(|owner| self.volumes_of(owner).unwrap_or_default()) {
            needs.add_volume(volume.size_bytes, volume.class.as_ref());
        }
        let (mut feasible, rejections) =
            self.filter(&needs, Strictness::All, &Reservations::new(), (Some(from), wanted))?;
        // Apps whose other volumes are on one node can run only there.
        let others = group.specs.values().flat_map(|spec| spec.owners(0));
        let mut rest = others.filter(|o| !owners.contains(o)).filter_map(|o| self.holder(&o));
        if let Some(node) = rest.find(|node| feasible.contains(node)) {
            feasible = BTreeSet::from([node]);
        }
        self.choose(&needs, &feasible, &Reservations::new()).ok_or_else(|| {
            let names: Vec<String> = owners.iter().map(Owner::to_string).collect();
            let noun = if names.len() == 1 { "volume" } else { "the volumes" };
            VolumeError::NoTarget { what: format!("{noun} {}", names.join(", ")), rejections }
        })
    }

    /// The node for scheduled copies of a replicated or network volume that holds `bytes`. All
    /// nodes choose alike, so the copies stay together when its pods change nodes.
    ///
    /// # Errors
    /// Why there is none.
    pub fn copy_node(&self, owner: &Owner, bytes: u64) -> Result<String, VolumeError> {
        let mut needs = Needs::of(self.copy_schedule(owner).map(|(spec, _)| spec).into_iter());
        needs.add_volume(bytes, None);
        let filter =
            |strictness| self.filter(&needs, strictness, &Reservations::new(), (None, None));
        let ((usable, rejections), (allowed, _)) =
            (filter(Strictness::None)?, filter(Strictness::Permanent)?);
        let best = usable.into_iter().max_by_key(|node| {
            let has_disk = self.record_of(node).is_some_and(|record| record.state != "memory");
            let has_data = self.newest_report(owner).is_some_and(|it| it.has_copy_on(node));
            let rank = crate::hash::rank(&owner.namespace, &owner.app, node);
            (has_disk, allowed.contains(node), !has_data, rank)
        });
        let what = format!("a copy of volume {owner}");
        best.map(str::to_owned).ok_or(VolumeError::NoTarget { what, rejections })
    }

    /// The target for the local volumes of a replica that shares none.
    fn new_replica_home(
        &self,
        from: &str,
        owner: &Owner,
        wanted: Option<&str>,
    ) -> Result<String, VolumeError> {
        let (key, slot) = (AppKey::new(&owner.namespace, &owner.app), owner.slot);
        let spec = self.apps.get(&key).and_then(|app| app.wanted());
        let spec = spec.ok_or_else(|| VolumeError::AppStopped { app: key.to_string() })?;
        let tally = &self.tally_without(spec, owner, from);
        let conflict = self.sibling_conflicts(owner, from);
        let rejection = |node: &str| self.path_rejection(from, node).or_else(|| conflict(node));
        let avoid = &|node: &str| {
            node == from || wanted.is_some_and(|wanted| node != wanted) || rejection(node).is_some()
        };
        let placement =
            Placement { view: &self.view, key: &key, spec, slot, tally, avoid, moves: true };
        placement.pick().ok_or_else(|| {
            let (_, rejected) = placement.filter();
            let mut rejections = Vec::new();
            for (reject, nodes) in rejected.iter() {
                let mut nodes = nodes.to_vec();
                nodes.retain(|node| wanted.is_none_or(|wanted| *node == wanted));
                if *reject == Reject::Avoided {
                    let mut by_word = BTreeMap::<_, Vec<&str>>::new();
                    for node in nodes {
                        let word = rejection(node).filter(|_| node != from);
                        by_word.entry(word.unwrap_or(ALREADY_THERE.into())).or_default().push(node);
                    }
                    let line = |(word, nodes): (String, Vec<&str>)| {
                        format!("{}: {word}", nodes.join(", "))
                    };
                    rejections.extend(by_word.into_iter().map(line));
                } else if !nodes.is_empty() {
                    let word = reject_text(reject, spec, tally);
                    rejections.push(format!("{}: {word}", nodes.join(", ")));
                }
            }
            match (wanted, rejections.is_empty()) {
                (Some(wanted), true) => VolumeError::UnknownNode { node: wanted.to_owned() },
                _ => VolumeError::NoTarget { what: format!("{}.{slot}", owner.app), rejections },
            }
        })
    }

    /// Files are not relayed. A false report keeps them only from its sender, or on it.
    fn path_rejection(&self, from: &str, to: &str) -> Option<String> {
        let is_broken = self.is_path_broken(from, to, Port::Api);
        is_broken.then(|| format!("{from} cannot reach it (see `quelea alert ls`)"))
    }

    /// Where these volumes are or should be created, in their order. `submitted` are the specs that
    /// will be deployed with them; `wanted` is the node that an operator named.
    ///
    /// A volume joins the other volumes of its apps. A new group goes to a node that suits all its
    /// apps. If none does, the volumes are still placed and `why` explains the pending apps.
    ///
    /// # Errors
    /// No node has the disk for one of them, or the namespace's quota forbids it.
    pub fn place_volumes(
        &self,
        submitted: &[Spec],
        volumes: &[NewVolume],
        wanted: Option<&str>,
    ) -> Result<Vec<VolumePlacement>, VolumeError> {
        let existing =
            |volume: &NewVolume| self.existing(&volume.owner).filter(|_| !volume.replace);
        let new: Vec<&NewVolume> = volumes.iter().filter(|v| existing(v).is_none()).collect();
        let growing = volumes.iter().filter(|new| {
            let record = self.view.volumes.live(&new.owner);
            record.is_none_or(|old| new.is_replicated && !old.is_replicated())
        });
        self.check_volume_quota(&growing.cloned().collect::<Vec<_>>())?;
        let (mut nodes, mut reserved) = (BTreeMap::new(), Reservations::new());
        let index = NewSpecs::of(submitted);
        for volume in &new {
            if nodes.contains_key(&volume.owner) {
                continue;
            }
            let group = match volume.is_replicated {
                true => replicated_group(&volume.owner, submitted),
                false => self.group(&volume.owner, &index, &|_| true),
            };
            let members = new.iter().filter(|volume| group.owners.contains(&volume.owner));
            let members = Vec::from_iter(members);
            let members = || members.iter();
            let mut needs = Needs::of(group.specs.values().copied());
            members().for_each(|new| needs.add_volume(new.size_bytes, new.class.as_ref()));
            needs.demands.extend(volume.is_replicated.then_some(Demand::Drbd));
            let others = group.owners.iter().filter(|o| !members().any(|new| new.owner == **o));
            // The volumes of a lost node are replaced one after the other.
            let counts = |node: &&str| !volume.replace || self.view.nodes[*node].live();
            let node_of = |o| self.holder(o).or_else(|| self.serving_nodes(o).first().copied());
            let anchor = wanted.or_else(|| others.filter_map(node_of).find(counts));
            let node =
                self.first_home(&volume.owner, &needs, &reserved, anchor, wanted.is_some())?;
            let (amounts, sizes) = reserved.entry(node.clone()).or_default();
            *amounts = amounts.plus(self.missing_amounts(&needs, &node));
            sizes.extend_from_slice(&needs.sizes);
            nodes.extend(members().map(|member| (member.owner.clone(), node.clone())));
        }
        let placement = |volume: &NewVolume| {
            let (owner, (node, epoch)) = (&volume.owner, existing(volume).unzip());
            let node = node.or_else(|| nodes.get(owner).cloned()).unwrap_or_default();
            VolumePlacement { owner: owner.clone(), node, epoch }
        };
        Ok(volumes.iter().map(placement).collect())
    }

    /// The node and the lowest valid epoch of a volume that has a record or data. A creation that
    /// was interrupted leaves data without a record.
    fn existing(&self, owner: &Owner) -> Option<(String, u64)> {
        if let Some(record) = self.view.volumes.live(owner) {
            return Some((self.holder(owner).unwrap_or(&record.node).to_owned(), record.epoch));
        }
        let floor = self.signed_epoch(owner).max(1);
        let copies = self.holders(owner).filter(|(_, files)| files.epoch >= floor);
        let (node, _) = copies.max_by_key(|(_, files)| files.epoch)?;
        Some((node.to_owned(), floor))
    }

    /// The node for a group's new volumes. `anchor` has its other volumes, or was named.
    fn first_home(
        &self,
        owner: &Owner,
        needs: &Needs<'_>,
        reserved: &Reservations,
        anchor: Option<&str>,
        is_named: bool,
    ) -> Result<String, VolumeError> {
        let mut reasons = Vec::new();
        for strictness in [Strictness::All, Strictness::Permanent, Strictness::None] {
            let (feasible, rejections) =
                self.filter(needs, strictness, reserved, (None, anchor))?;
            if let Some(node) = self.choose(needs, &feasible, reserved) {
                return Ok(node);
            }
            reasons = rejections;
        }
        // A cordoned node still starts the pods of its volumes, so it also takes their new volumes.
        let node =
            anchor.filter(|_| !is_named).and_then(|name| self.view.nodes.get_key_value(name));
        match node
            .filter(|(_, node)| node.live() && disk_rejection(node, needs, &Sizes::new()).is_none())
        {
            Some((name, _)) => Ok(name.clone()),
            None => Err(VolumeError::NoNode { owner: owner.clone(), rejections: reasons }),
        }
    }

    /// The nodes that can take a group, and why the others cannot. Only `wanted` is considered if
    /// it is set, and never `from`.
    fn filter(
        &self,
        needs: &Needs<'_>,
        strictness: Strictness,
        reserved: &Reservations,
        (from, wanted): (Option<&str>, Option<&str>),
    ) -> Result<(BTreeSet<&str>, Vec<String>), VolumeError> {
        let mut of_apps: BTreeMap<String, String> = BTreeMap::new();
        for spec in needs.specs.iter().filter(|_| strictness != Strictness::None) {
            let key = &AppKey::of_spec(spec);
            let mut tally = Tally::new(&self.view, key, spec, &|_| true);
            tally.vacate_all();
            let (view, tally, avoid) = (&self.view, &tally, &|_: &str| false);
            let placement = Placement { view, key, spec, slot: 0, tally, avoid, moves: true };
            for (reject, nodes) in placement.filter().1 {
                let misfits =
                    |name: &&str| self.record_of(name).is_some_and(|r| fits(spec, r).is_err());
                let text = format!("{} for app {}", reject_text(&reject, spec, tally), spec.app);
                for node in
                    nodes.into_iter().filter(|n| strictness == Strictness::All || misfits(n))
                {
                    of_apps.entry(node.to_owned()).or_insert_with(|| text.clone());
                }
            }
        }
        let (mut feasible, mut rejected) = (BTreeSet::new(), BTreeMap::<_, Vec<&str>>::new());
        let roster = self.view.nodes.iter().filter(|(_, node)| node.on_roster());
        for (name, node) in roster.filter(|(name, _)| wanted.is_none_or(|only| only == *name)) {
            let (amounts, sizes) = reserved.get(name).cloned().unwrap_or_default();
            let rejection = (from == Some(name))
                .then(|| ALREADY_THERE.to_owned())
                .or_else(|| state_rejection(node).map(str::to_owned))
                .or_else(|| self.path_rejection(from?, name))
                .or_else(|| disk_rejection(node, needs, &sizes))
                .or_else(|| {
                    let is_alone =
                        needs.demands.contains(&Demand::Drbd) && self.view.lacks_direct_peer(name);
                    is_alone.then(|| super::replicated::NO_DIRECT_PEER.to_owned())
                })
                .or_else(|| of_apps.remove(name))
                .or_else(|| {
                    let need = self.missing_amounts(needs, name).plus(amounts);
                    room_rejection(node, need).filter(|_| strictness == Strictness::All)
                });
            match rejection {
                Some(reason) => rejected.entry(reason).or_default().push(name),
                None => drop(feasible.insert(name.as_str())),
            }
        }
        if let Some(node) = wanted.filter(|_| feasible.is_empty() && rejected.is_empty()) {
            return Err(VolumeError::UnknownNode { node: node.to_owned() });
        }
        let lines =
            rejected.iter().map(|(reason, nodes)| format!("{}: {reason}", nodes.join(", ")));
        Ok((feasible, lines.collect()))
    }

    /// The resources of a group's pods that do not run on this node yet.
    fn missing_amounts(&self, needs: &Needs<'_>, node: &str) -> Amounts {
        needs.specs.iter().fold(Amounts::default(), |sum, spec| {
            let claims = self.view.claims_of(&AppKey::of_spec(spec));
            let there = claims.filter(|c| c.record.node == node && c.record.holds()).count();
            let pod = Amounts::of_spec(spec);
            (0..pods(spec)).skip(there).fold(sum, |sum, _| sum.plus(pod))
        })
    }

    /// The best of the feasible nodes. The pods of a group cannot spill over to other nodes later,
    /// so it gets the one with the most free memory. A volume without an app gets the most disk.
    fn choose(
        &self,
        needs: &Needs<'_>,
        feasible: &BTreeSet<&str>,
        reserved: &Reservations,
    ) -> Option<String> {
        let score = |name: &&&str| {
            let node = self.view.nodes.get(**name)?;
            let (amounts, sizes) = reserved.get(**name).cloned().unwrap_or_default();
            let memory = node.free().minus(amounts).memory_bytes;
            let (record, class) =
                (node.record.as_ref()?, needs.sizes.first().and_then(|it| it.0.as_deref()));
            let disk = record
                .room_for(class)
                .unwrap_or(0)
                .saturating_sub(bytes_beside(record, class, &sizes));
            // Taints say nothing against a group whose apps tolerate them.
            Some(match needs.specs.is_empty() {
                true => (!node.is_tainted, !node.is_sick, disk, memory),
                false => (true, !node.is_sick, memory, disk),
            })
        };
        feasible.iter().rev().max_by_key(score).map(|name| (*name).to_owned())
    }
}

/// The apps that mount a new replicated volume, and the other volumes of those pods.
fn replicated_group<'a>(owner: &Owner, submitted: &'a [Spec]) -> Group<'a> {
    let mut group = Group { owners: BTreeSet::from([owner.clone()]), ..Group::default() };
    for spec in submitted {
        let uses = |slot: &u32| spec.replicated_volumes(*slot).any(|own| own == *owner);
        if let Some(slot) = (0..spec.replicas.max(1)).find(uses) {
            group.specs.insert(AppKey::of_spec(spec), spec);
            group.owners.extend(spec.owners(slot).chain(spec.replicated_volumes(slot)));
        }
    }
    group
}

const ALREADY_THERE: &str = "volume is already there";

fn state_rejection(node: &Node) -> Option<&'static str> {
    match &node.record {
        _ if !node.live() => Some("dead"),
        None => Some("node has not reported its capacity yet"),
        Some(record) if record.tiebreaker => Some("runs no pods"),
        Some(record) if record.in_maintenance() => Some("in maintenance"),
        Some(record) if record.drain => Some("draining"),
        Some(record) => record.cordoned().then_some("cordoned"),
    }
}

fn disk_rejection(node: &Node, needs: &Needs<'_>, reserved: &Sizes) -> Option<String> {
    let record = node.record.as_ref()?;
    if let Some(demand) = needs.demands.iter().find(|demand| !demand.met(&record.features)) {
        return Some(format!("lacks {demand}"));
    }
    if record.data.len() >= NODE_VOLUMES_MAX {
        return Some(format!("has the maximum of {NODE_VOLUMES_MAX} volumes"));
    }
    needs.sizes.iter().map(|(class, _)| class.as_deref()).find_map(|class| {
        if record.disk_failing && record.pool_for(class).is_none() {
            return Some("its disk is failing".into());
        }
        let [own, others] = [&needs.sizes, reserved].map(|it| bytes_beside(record, class, it));
        // A volume without a size needs some free space.
        let needed = own.saturating_add(others).max(1);
        record.room_for(class).filter(|free| *free < needed).map(|free| {
            match record.pool_for(class) {
                Some(class) if free == 0 => format!("its pool of class {class} is full or offline"),
                _ => "not enough disk space".into(),
            }
        })
    })
}

/// The sum of the sizes that a node puts on the same disk as a volume of this class.
fn bytes_beside(record: &crate::NodeRecord, class: Option<&str>, sizes: &Sizes) -> u64 {
    let same = sizes.iter().filter(|it| record.pool_for(it.0.as_deref()) == record.pool_for(class));
    same.map(|it| it.1).fold(0, u64::saturating_add)
}

fn room_rejection(node: &Node, need: Amounts) -> Option<String> {
    let short = need.minus(node.free());
    let resource = match short {
        Amounts { cpu_milli: 1.., .. } => "cpu",
        Amounts { memory_bytes: 1.., .. } => "memory",
        Amounts { pods: 1.., .. } => "pod capacity",
        _ => return None,
    };
    Some(format!("not enough {resource} for all apps that share the volumes"))
}
