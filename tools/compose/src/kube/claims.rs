//! PersistentVolumeClaims as named volumes, or as the host paths of their PersistentVolumes.

use compact::{BTreeMap, BTreeSet};
use sched::Owner;
use sched::spec::units;

use super::index::{Index, Selector};
use super::{Cx, Object, network, placement, texts};
use crate::budget::Budget;
use crate::note::Weight;
use crate::volume_name::{encode, keep_or_encode};
use crate::volumes::{Identity, named_entry, note_daemon, note_missing};
use crate::write::{Document, Table};
use crate::yaml::{At, Node};
use crate::{UnmountedVolume, app};

pub(super) const CLAIM: &str = "PersistentVolumeClaim";
pub(super) const VOLUME: &str = "PersistentVolume";

/// A claim's namespace and name.
type ClaimKey = (String, String);

/// The claims and PersistentVolumes of the input.
#[derive(Default)]
pub(super) struct Claims<'a> {
    claims: BTreeMap<ClaimKey, &'a Object<'a>>,
    bound: BTreeMap<ClaimKey, &'a Object<'a>>,
    /// How many workloads refer to each claim.
    users: BTreeMap<ClaimKey, usize>,
}

/// The size that a claim asks for.
pub(super) fn storage(spec: &Node) -> Option<String> {
    spec.at_path("resources.requests.storage")?.size()
}

fn capacity(volume: &Node) -> u64 {
    volume.at_path("capacity.storage").and_then(Node::bytes).unwrap_or(0)
}

fn bytes(size: Option<String>) -> u64 {
    size.and_then(|text| units::size(&text).ok()).unwrap_or(0)
}

/// Whether a PersistentVolume and a claim name each other, in either direction.
fn is_reserved(volume: &Object<'_>, claim: &Object<'_>) -> bool {
    if let Some(name) = claim.spec().text_at("volumeName").filter(|name| !name.is_empty()) {
        return name == volume.name;
    }
    let namespace = volume.spec().text_at("claimRef.namespace");
    volume.spec().text_at("claimRef.name").is_some_and(|name| name == claim.name)
        && namespace.is_none_or(|name| {
            // `--project` gives its namespace to objects that would be in `default`.
            let is_default = claim.node.at_path("metadata.namespace").is_none();
            app::name(&name) == claim.namespace || (is_default && name == "default")
        })
}

/// The PersistentVolumes, from the smallest to the largest. Names break ties, so that the order of
/// the input does not matter.
struct Offers<'a> {
    volumes: Vec<(u64, &'a Object<'a>)>,
    /// Positions by the name of a volume, and by that in its `claimRef`.
    by_name: BTreeMap<&'a str, Vec<usize>>,
    by_claim: BTreeMap<String, Vec<usize>>,
    /// The positions of those without a `claimRef` that are not bound, each after its class.
    open: BTreeSet<(String, usize)>,
    bound: BTreeSet<usize>,
    budget: &'a Budget,
}

fn class(object: &Object<'_>) -> String {
    object.spec().text_at("storageClassName").unwrap_or_default()
}

impl<'a> Offers<'a> {
    fn new(index: &'a Index<'a>) -> Self {
        let volumes = index.of_kind(VOLUME).iter().map(|it| (capacity(it.spec()), *it));
        let mut volumes = Vec::from_iter(volumes);
        volumes.sort_by_key(|(size, volume)| (*size, &volume.name));
        let (by_name, by_claim, open, bound) = Default::default();
        let mut all = Self { volumes, by_name, by_claim, open, bound, budget: &index.budget };
        for (at, (_, volume)) in all.volumes.iter().enumerate() {
            all.by_name.entry(&volume.name).or_default().push(at);
            match volume.spec().text_at("claimRef.name").filter(|name| !name.is_empty()) {
                Some(claim) => all.by_claim.entry(claim).or_default().push(at),
                None => drop(all.open.insert((class(volume), at))),
            }
        }
        all
    }

    /// The volume that a claim names, or that names the claim.
    fn reserved(&self, claim: &Object<'_>) -> Option<usize> {
        let candidates = match claim.spec().text_at("volumeName").filter(|name| !name.is_empty()) {
            Some(name) => self.by_name.get(name.as_str()),
            None => self.by_claim.get(&claim.name),
        };
        let mut candidates = candidates?.iter().copied().take_while(|_| self.budget.spend(2));
        candidates.find(|at| !self.bound.contains(at) && is_reserved(self.volumes[*at].1, claim))
    }

    /// The smallest volume that Kubernetes may bind to a claim.
    fn fitting(&self, claim: &Object<'_>) -> Option<usize> {
        let request = claim.spec();
        if self.open.is_empty() || request.text_at("volumeName").is_some_and(|it| !it.is_empty()) {
            return None;
        }
        let (class, size, modes) =
            (class(claim), bytes(storage(request)), request.strings_at("accessModes"));
        let selector = request.get("selector").map(Selector::new).unwrap_or_default();
        let first = self.volumes.partition_point(|(capacity, _)| *capacity < size);
        let candidates = self.open.range((class.clone(), first)..=(class, usize::MAX));
        let fits = |at: &usize| {
            let volume = self.volumes[*at].1;
            let (offered, labels) = (
                volume.spec().strings_at("accessModes"),
                texts(volume.node.at_path("metadata.labels")),
            );
            self.budget
                .spend((1 + modes.len()) * offered.len() + 2 * labels.len() + selector.steps());
            modes.iter().all(|mode| offered.contains(mode)) && selector.matches(&labels)
        };
        candidates.map(|(_, at)| *at).take_while(|_| self.budget.spend(2)).find(fits)
    }

    fn bind(&mut self, at: usize) -> &'a Object<'a> {
        let (_, volume) = self.volumes[at];
        self.bound.insert(at);
        self.open.remove(&(class(volume), at));
        volume
    }
}

impl<'a> Claims<'a> {
    /// Binds as Kubernetes does: by name first, then each claim to the smallest volume that fits.
    pub(super) fn new(index: &'a Index<'a>) -> Self {
        let mut done = Self::default();
        for claim in index.of_kind(CLAIM) {
            done.claims.insert((claim.namespace.clone(), claim.name.clone()), claim);
        }
        for object in &index.workloads {
            let volumes = object.template().map(|pod| pod.items_at("spec.volumes"));
            let claim = |volume: &Node| volume.text_at("persistentVolumeClaim.claimName");
            for name in
                volumes.unwrap_or_default().iter().filter_map(claim).collect::<BTreeSet<_>>()
            {
                *done.users.entry((object.namespace.clone(), name)).or_default() += 1;
            }
        }
        let mut offers = Offers::new(index);
        for find in [Offers::reserved, Offers::fitting] {
            for (key, claim) in &done.claims {
                if !done.bound.contains_key(key)
                    && let Some(at) = find(&offers, claim)
                {
                    done.bound.insert(key.clone(), offers.bind(at));
                }
            }
        }
        done
    }

    /// Whether the PersistentVolume of a claim may only be read.
    pub(super) fn is_read_only(&self, namespace: &str, name: &str) -> bool {
        let volume = self.bound.get(&(namespace.to_owned(), name.to_owned()));
        let mut sources =
            ["nfs", "rbd", "iscsi"].into_iter().filter_map(|kind| volume?.spec().get(kind));
        sources.any(|source| crate::load::is_true(source, "readOnly"))
    }

    /// Whether the input declares or mounts a claim of this name.
    pub(super) fn has(&self, namespace: &str, name: &str) -> bool {
        let key = (namespace.to_owned(), name.to_owned());
        self.claims.contains_key(&key) || self.users.contains_key(&key)
    }
}

fn owner(namespace: &str, claim: &str) -> Owner {
    Owner::named(namespace, &keep_or_encode(claim))
}

/// The volume for what release 5157855 kept of a claim's `subPath`.
pub(super) fn part_owner(namespace: &str, claim: &str, subpath: &str) -> Owner {
    Owner::named(namespace, &encode(&format!("part/{claim}/{subpath}")))
}

/// The `[[volume]]` entry of a directory that nodes must grant.
pub(super) fn host_entry(cx: &mut Cx<'_>, app: &str, name: &str, path: &str, at: &At) -> Table {
    let command = sched::spec::node_set("grants.host_paths+=", &[path]);
    let note = format!("nodes must grant the host path {path}: {command}");
    // The root directory is host access.
    if path != "/" {
        cx.notes.add(Weight::Lacking, "hostPath", app, at, note);
    }
    Table::default().with("name", app::name(name)).with("kind", "host").with("path", path)
}

/// Whether the flock has files for a claim: in its named volume, or in what release 5157855 made
/// for the claim or for one of the workload's subpaths of it.
fn has_files(cx: &Cx<'_>, object: &Object<'_>, claim: &str, volume: &Node) -> bool {
    let (flock, namespace, name) = (&cx.request.flock, &object.namespace, app::name(claim));
    let containers = ["spec.initContainers", "spec.containers"]
        .into_iter()
        .flat_map(|path| object.template().map(|pod| pod.items_at(path)).unwrap_or_default());
    let mounts = containers.flat_map(|container| container.items_at("volumeMounts"));
    // Only a flock with volumes can have those of subpaths.
    let has_any = !flock.named.is_empty() || !flock.local.is_empty();
    let mounts = mounts.take_while(|_| has_any && cx.index.budget.spend(1));
    let own = mounts.filter(|mount| mount.text_at("name") == volume.text_at("name"));
    flock.named.contains(&owner(namespace, claim))
        || flock.has_local(namespace, &name)
        || own.filter_map(|mount| mount.text_at("subPath")).any(|part| {
            flock.named.contains(&part_owner(namespace, claim, &part))
                || flock.has_local(namespace, &app::name(&format!("{name}-{part}")))
        })
}

/// The `[[volume]]` entry for a claim in a pod's `volumes`.
pub(super) fn entry(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    (claim, node): (&str, &Node),
    document: &mut Document,
) -> Table {
    let (namespace, name, at) = (&object.namespace, app::name(claim), &node.at);
    let (key, owner) = ((namespace.clone(), claim.to_owned()), owner(namespace, claim));
    let (declared, has_files) =
        (cx.claims.claims.get(&key).copied(), has_files(cx, object, claim, node));
    let bound = cx.claims.bound.get(&key).copied();
    // Each workload that mounts the claim reads these again.
    let size = |it: Option<&Object<'_>>| it.map_or(0, |it| crate::yaml::size(it.spec()));
    cx.index.budget.spend(size(bound) * 8 + size(declared));
    if !cx.index.budget.spend(0) {
        return Table::default();
    }
    let may_be_remote =
        object.kind != "DaemonSet" && !cx.request.flock.is_on_disk(&owner, has_files);
    let class = may_be_remote.then(|| match bound {
        Some(volume) => network::share(cx, &owner, volume.spec()),
        None => network::class(cx, declared?.spec()),
    });
    let modes = declared.map(|claim| claim.spec().strings_at("accessModes")).unwrap_or_default();
    let is_exclusive = modes == ["ReadWriteOncePod"] && !cx.request.flock.is_outdated;
    let named = |identity| {
        let table = named_entry(&name, namespace, &identity);
        if is_exclusive { table.with("exclusive", true) } else { table }
    };
    if let Some(class) = class.flatten() {
        let mut table = named(Identity { owner, is_external: false });
        if declared.is_some_and(|claim| network::is_single_node(claim.spec())) {
            table.set("single_node", true);
        }
        return table.with("class", class).with("fill", false);
    }
    if let Some(volume) = bound
        && let Some(path) = host_path(cx, volume, claim, has_files)
    {
        if let Some(required) = volume.spec().at_path("nodeAffinity.required")
            && let Err(problem) = placement::node_affinity(required, document.table("place"))
        {
            let note = problem.to_string();
            cx.notes.add(Weight::Lacking, "nodeAffinity", &volume.name, &required.at, note);
        }
        return host_entry(cx, &object.name, claim, &path, at);
    }
    let exists = cx.request.flock.named.contains(&owner);
    let mut table = if object.kind == "DaemonSet" {
        let is_shared = exists || cx.claims.users.get(&key).is_some_and(|count| *count > 1);
        note_daemon(&name, is_shared, &object.name, at, &mut cx.notes);
        Table::default().with("name", name).with("kind", "local")
    } else {
        let is_external = declared.is_none()
            && (exists || (!has_files && note_missing(cx.request, &owner, at, &mut cx.notes)));
        named(Identity { owner, is_external })
    };
    if let Some(size) = declared.and_then(|claim| storage(claim.spec())) {
        table.set("size", size);
    }
    let replicas = declared.and_then(|claim| network::replicas(cx, claim.spec()));
    if let Some(replicas) = replicas.filter(|_| object.kind != "DaemonSet") {
        table.set("replicas", crate::write::Toml::Number(replicas.into()));
    }
    table.with("fill", false)
}

/// The directory of a bound PersistentVolume; `None` if its claim is a named volume instead.
fn host_path(cx: &mut Cx<'_>, volume: &Object<'_>, claim: &str, has_files: bool) -> Option<String> {
    let (spec, at) = (volume.spec(), &volume.node.at);
    if has_files {
        spec.consume();
        let note = format!(
            "not used: the flock has files for {claim} already, and they stay in its named volume"
        );
        cx.notes.add(Weight::Differs, VOLUME, &volume.name, at, note);
        return None;
    }
    let path = spec.text_at("hostPath.path").or_else(|| spec.text_at("local.path"));
    if path.is_none() {
        spec.consume();
        let note = format!(
            "only `nfs`, `rbd`, `iscsi`, `hostPath` and `local` are supported, and for a DaemonSet only the \
             last two; {claim} would become an empty volume on a node's disk"
        );
        cx.notes.change("shares", VOLUME, &volume.name, at, note);
    }
    path
}

/// Notes what the claims and PersistentVolumes lose, and returns the claims that nothing mounts.
pub(super) fn finish(cx: &mut Cx<'_>) -> Vec<UnmountedVolume> {
    let Claims { claims, bound, users } = std::mem::take(&mut cx.claims);
    let used = bound.iter().filter(|(key, _)| users.contains_key(*key));
    let (used, index) = (BTreeSet::from_iter(used.map(|(_, volume)| &volume.name)), cx.index);
    let templates = BTreeSet::from_iter(index.workloads.iter().flat_map(|set| template_stems(set)));
    for volume in index.of_kind(VOLUME) {
        if !used.contains(&volume.name) {
            volume.node.consume();
            let note = "not used: no workload in the input files mounts it through a \
                        PersistentVolumeClaim; `volumeClaimTemplates` become local volumes";
            cx.notes.add(Weight::Differs, VOLUME, &volume.name, &volume.node.at, note);
        }
    }
    let mut unmounted = Vec::new();
    for (key, claim) in claims.iter().filter(|(key, _)| !bound.contains_key(*key)) {
        let (spec, owner) = (claim.spec(), owner(&claim.namespace, &claim.name));
        let source =
            ["volumeName", "selector", "dataSource", "dataSourceRef"].into_iter().find(|key| {
                spec.get(key).is_some_and(|node| !node.is_null() && node.literal() != Some(""))
            });
        source.into_iter().for_each(|key| spec.consume_at(key));
        if let Some(source) = source.filter(|_| !cx.request.flock.named.contains(&owner)) {
            let note = "the data that it refers to is not in the input files, so the volume \
                        starts empty; fill it with `quelea volume import`";
            let key = format!("{CLAIM}: {source}");
            cx.notes.add(Weight::Lacking, &key, &claim.name, &claim.node.at, note);
        }
        if let Some(class) = spec.text_at("storageClassName").filter(|name| !name.is_empty())
            && !cx.request.flock.classes.contains(&class)
            && !cx.request.flock.replicated_classes.contains(&class)
            && !cx.request.flock.named.contains(&owner)
        {
            let note = format!(
                "the flock has no storage class {class}, so the volume is on one node's disk; for \
                 network storage, first run `quelea volume class add {class}`"
            );
            cx.notes.add(Weight::Differs, "storageClassName", &claim.name, &claim.node.at, note);
        }
        let stem =
            claim.name.rsplit_once('-').filter(|(_, ordinal)| ordinal.parse::<u32>().is_ok());
        if stem.is_some_and(|(stem, _)| templates.contains(&(&claim.namespace, stem.to_owned()))) {
            cx.needless("claims of volumeClaimTemplates");
        } else if !users.contains_key(key) && !super::stored::is_stored(&claim.node.at) {
            let (size_bytes, local_name) = (bytes(storage(spec)), app::name(&claim.name));
            let has_local = cx.request.flock.has_local(&claim.namespace, &local_name);
            let class = network::class(cx, spec)
                .filter(|_| !cx.request.flock.is_on_disk(&owner, has_local));
            let single_node = class.is_some() && network::is_single_node(spec);
            let replicas = network::replicas(cx, spec);
            unmounted.push(UnmountedVolume {
                class,
                single_node,
                replicas,
                owner,
                size_bytes,
                local_name,
            });
        }
    }
    unmounted
}

/// The claims of a StatefulSet's replicas are named `TEMPLATE-SET-ORDINAL`. Returns its namespace
/// with each `TEMPLATE-SET`.
fn template_stems<'a>(set: &'a Object<'_>) -> impl Iterator<Item = (&'a String, String)> {
    let templates = set.spec().items_at("volumeClaimTemplates").iter();
    let names = templates.filter_map(|template| template.text_at("metadata.name"));
    names.map(|name| (&set.namespace, format!("{name}-{}", set.name)))
}
