//! Plans for flocks that are described by hand.

mod formats;

use client::types::{NamedVolume, VolumeUser};
use compact::BTreeMap;

use super::inventory::{DeployedApp, ReplicaData, local_names};
use super::*;
use crate::specs::{NO_PROJECT, Source};

const FILE: &str = "compose.yaml";

/// An app of `shop` with one container of its name. A mount is `KIND:VOLUME:PATH[:KEYS]`.
fn spec(app: &str, top: &str, image: &str, mounts: &[&str]) -> Spec {
    let (mut volumes, mut list) = (String::new(), Vec::new());
    for mount in mounts {
        let parts: Vec<&str> = mount.split(':').collect();
        volumes += &format!("[[volume]]\nname = \"{}\"\nkind = \"{}\"\n", parts[1], parts[0]);
        let more = parts.get(3).map(|keys| format!(", {keys}")).unwrap_or_default();
        list.push(format!("{{ volume = \"{}\", path = \"{}\"{more} }}", parts[1], parts[2]));
    }
    let text = format!(
        "app = \"shop/{app}\"\n{top}\n{volumes}[[container]]\nname = \"{app}\"\n\
         image = \"{image}\"\nmounts = [{}]\n",
        list.join(", ")
    );
    Spec::parse(&text, app).unwrap()
}

fn service(app: &str, mounts: &[&str]) -> Spec {
    spec(app, "", "postgres", mounts)
}

#[derive(Default)]
struct Case {
    inventory: Inventory,
    choices: Choices,
}

impl Case {
    /// Deploys an app, with data in all its volumes on n1. `project` is empty for 5157855.
    fn with(mut self, project: &str, spec: Spec) -> Self {
        for slot in (0..spec.replicas).filter(|_| spec.has_data()) {
            self.inventory.replicas.push(ReplicaData {
                owner: Owner::replica("shop", &spec.app, slot),
                node: "n1".into(),
                is_reachable: true,
                volumes: local_names(&spec),
                adopted: BTreeMap::new(),
                bytes: 1,
                written_ms: 1,
            });
        }
        for (owner, _) in spec.named_volumes() {
            let (namespace, app) = ("shop".into(), spec.app.clone());
            self.named(&owner.app).apps.push(VolumeUser { namespace, app, ..Default::default() });
        }
        self.inventory.apps.push(DeployedApp { spec, project: project.into(), is_stopped: false });
        self
    }

    fn named(&mut self, name: &str) -> &mut NamedVolume {
        let new = NamedVolume { node: Some("n1".into()), ..NamedVolume::default() };
        self.inventory.named.entry(Owner::named("shop", name)).or_insert(new)
    }

    fn keep(&mut self, text: &str) {
        self.choices.keep = vec![Keep::parse(text).unwrap()];
    }

    /// Lets the first replica's `data` be adopted, as by a command that was then interrupted.
    fn adopt(&mut self) {
        let replica = &mut self.inventory.replicas[0];
        replica.volumes.retain(|name| name != "data");
        replica.adopted.insert("data".into(), "data".into());
        self.inventory.apps[0].is_stopped = true;
    }

    /// `is_compose` is `None` for spec files.
    fn plan_as(&self, is_compose: Option<bool>, specs: &[Spec]) -> VolumePlan {
        let source = |spec: &Spec| {
            let source = Source::new(String::new(), String::new(), spec.clone());
            match is_compose {
                Some(_) => Source { is_converted: true, project: FILE.into(), ..source },
                None => source,
            }
        };
        let stack = is_compose.map(|is_compose| compose::Conversion {
            namespace: "shop".into(),
            is_compose,
            inactive: ["debug".to_owned()].into(),
            ..Default::default()
        });
        let change =
            Change { sources: specs.iter().map(source).collect(), stack, ..Change::default() };
        decide::plan(&Stack { change: &change, inventory: &self.inventory }, &self.choices)
    }

    fn plan(&self, specs: &[Spec]) -> VolumePlan {
        self.plan_as(Some(true), specs)
    }
}

/// The stops, changes and unused volumes of a plan that is not refused.
#[track_caller]
fn steps(plan: &VolumePlan) -> Vec<String> {
    plan.check().unwrap();
    let verb = |old: &Predecessor| if old.is_deleted { "delete" } else { "stop" };
    let stops = plan.predecessors.iter().map(|old| format!("{} {}", verb(old), old.app));
    let unused = plan.unused.iter().map(|unused| {
        format!("unused {} {}", unused.volume, unused.replica.as_deref().unwrap_or("-"))
    });
    stops.chain(plan.changes.iter().map(ToString::to_string)).chain(unused).collect()
}

#[track_caller]
fn assert_refused(plan: &VolumePlan, parts: &[&str]) {
    let text = plan.check().unwrap_err().to_string();
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

const LOCAL: &[&str] = &["local:data:/data"];
const NAMED: &[&str] = &["named:data:/data"];
const ADOPTION: [&str; 2] =
    ["stop shop/db", "volume shop/data: adopt the files of shop/db.0 on n1"];

#[test]
fn a_missing_volume_is_created_once_for_all_its_apps() {
    let specs = [service("db", NAMED), service("backup", NAMED)];
    let plan = Case::default().plan(&specs);
    assert_eq!(steps(&plan), ["volume shop/data: create"]);
    assert_eq!(plan.requests[0].create.fill_for, ["shop/db", "shop/backup"]);
    let case = Case::default().with(FILE, specs[0].clone());
    assert!(steps(&case.plan(&specs)).is_empty(), "adding a service stops nothing");
}

#[test]
fn a_size_only_grows() {
    let mut case = Case::default().with(FILE, service("db", NAMED));
    case.named("data").size_bytes = 2 << 20;
    let mut new = [service("db", NAMED)];
    new[0].volumes[0].size_bytes = 1 << 20;
    assert!(steps(&case.plan(&new)).is_empty());
    new[0].volumes[0].size_bytes = 4 << 20;
    assert_eq!(steps(&case.plan(&new)), ["volume shop/data: grow to 4Mi on n1"]);
}

#[test]
fn an_empty_volume_does_not_replace_a_full_one_unless_forced() {
    let mut case = Case::default().with(FILE, service("db", NAMED));
    for edit in [
        service("db", &["named:other:/data"]),
        service("db", &["named:other:/moved"]),
        service("renamed", &["named:other:/data"]),
        service("db", &["local:other:/data"]),
    ] {
        assert_refused(
            &case.plan(&[edit]),
            &["in place of volume shop/data", "--force new-volumes"],
        );
    }
    let other = service("db", &["named:other:/data"]);
    assert_refused(&case.plan(&[other.clone(), service("backup", NAMED)]), &["shop/db would"]);
    let expected = ["volume shop/other: create", "unused shop/data -"];
    assert_refused(&case.plan_as(None, std::slice::from_ref(&other)), &["--force new-volumes"]);
    case.choices.accepts_empty = true;
    assert_eq!(steps(&case.plan(&[other])), expected);
}

#[test]
fn dropping_or_adding_a_volume_is_not_refused() {
    let case = Case::default().with(FILE, service("db", NAMED));
    let cache = spec("cache", "", "redis", &["named:cache:/data"]);
    let plan = case.plan(&[service("db", &[]), cache]);
    assert_eq!(steps(&plan), ["volume shop/cache: create", "unused shop/data -"]);
    let plan = case.plan(&[service("db", &["named:data:/data", "named:logs:/logs"])]);
    assert_eq!(steps(&plan), ["volume shop/logs: create"]);
    let case = case.with("other.yaml", service("reader", NAMED));
    assert!(steps(&case.plan(&[service("db", &[])])).is_empty(), "another app still mounts it");
}

#[test]
fn local_volumes_that_are_left_behind_are_named() {
    let case = Case::default().with(FILE, spec("db", "replicas = 2", "postgres", LOCAL));
    assert_eq!(steps(&case.plan_as(None, &[service("db", LOCAL)])), ["unused data shop/db.1"]);
    let renamed = [service("db", &["local:other:/data"])];
    assert_refused(&case.plan_as(None, &renamed), &["the local volume data of shop/db"]);
    assert_refused(&case.plan_as(Some(false), &renamed), &["the local volume data of shop/db"]);
    assert_refused(&case.plan_as(Some(false), &[service("new", LOCAL)]), &["shop/new would"]);
}

#[test]
fn a_missing_external_volume_is_refused_unless_there_is_data_to_adopt() {
    let mut new = [service("db", NAMED)];
    new[0].volumes[0].external = true;
    assert_refused(&Case::default().plan(&new), &["`quelea volume create shop/data`"]);
    assert_eq!(steps(&Case::default().with("", service("db", LOCAL)).plan(&new)), ADOPTION);
}

#[test]
fn only_an_operator_of_its_namespace_shares_a_volume() {
    let mut case = Case::default();
    case.named("data");
    let mut guest = [service("db", NAMED)];
    (guest[0].namespace, guest[0].volumes[0].source) = ("lab".into(), Some("shop/data".into()));
    assert_eq!(case.plan_as(None, &guest).requests[0].share_with, ["lab"]);
    case.choices.forbidden.insert("shop".into());
    assert_refused(&case.plan_as(None, &guest), &["not shared with the namespace lab"]);
    case.named("data").shared_with.push("lab".into());
    let plan = case.plan_as(None, &guest);
    assert!(steps(&plan).is_empty() && plan.requests.is_empty());
}

#[test]
fn the_old_app_of_a_renamed_service_is_stopped_but_no_app_of_another_file() {
    let renamed = [service("postgres", NAMED)];
    let plan = |project, old| Case::default().with(project, old).plan(&renamed);
    assert_eq!(steps(&plan(FILE, service("db", NAMED))), ["stop shop/db"]);
    for other in [plan("other.yaml", service("db", NAMED)), plan(FILE, service("debug", NAMED))] {
        assert!(steps(&other).is_empty());
    }
    let reader = service("db", &["named:data:/data:read_only = true"]);
    assert!(steps(&plan(FILE, reader)).is_empty());
    let case = Case::default().with(FILE, service("db", NAMED));
    let moved = case.plan(&[service("db", &[]), renamed[0].clone()]);
    assert_eq!(steps(&moved), ["stop shop/db"], "its old pod still writes");
    let case = case.with(FILE, renamed[0].clone());
    assert!(steps(&case.plan(&renamed)).is_empty(), "they have run side by side");
}

#[test]
fn an_old_app_gives_up_the_port_of_its_successor() {
    let open = |app| spec(app, "[[publish]]\nport = 5432\nto = 5432", "postgres", NAMED);
    let case = Case::default().with(FILE, open("db"));
    assert_eq!(steps(&case.plan(&[open("postgres")])), ["delete shop/db"]);
    assert_eq!(steps(&case.plan(&[service("postgres", NAMED)])), ["stop shop/db"]);
}

#[test]
fn local_data_is_adopted_also_after_edits() {
    let case = Case::default().with("", service("db", LOCAL));
    for specs in [
        vec![service("db", NAMED)],
        vec![service("db", &["named:data:/moved"]), service("backup", NAMED)],
        vec![service("renamed", NAMED)],
        vec![spec("renamed", "", "another-image", NAMED)],
    ] {
        let plan = case.plan(&specs);
        assert_eq!(steps(&plan), ADOPTION);
        let expected = if specs[0].app == "db" { Removal::Stop } else { Removal::Retire };
        assert_eq!(plan.removals()["shop/db"], expected);
    }
    assert_eq!(steps(&case.plan_as(None, &[service("db", NAMED)])), ADOPTION, "a spec file");
    let other_app = case.plan_as(None, &[service("web", NAMED)]);
    assert_eq!(steps(&other_app), ["volume shop/data: create"]);
}

#[test]
fn a_renamed_volume_is_adopted_on_request() {
    let mut case = Case::default().with("", service("db", &["local:old:/data"]));
    assert_refused(&case.plan(&[service("db", NAMED)]), &["--keep data=db.0", "--force"]);
    case.keep("data=db.0");
    assert_eq!(steps(&case.plan(&[service("db", NAMED)])), ADOPTION);
}

#[test]
fn data_of_other_apps_is_never_taken_unasked() {
    let new = [service("web", NAMED)];
    let created = ["volume shop/data: create"];
    let case = Case::default().with(NO_PROJECT, service("db", LOCAL));
    assert_eq!(steps(&case.plan(&new)), created);
    let case = Case::default().with("", service("db", LOCAL));
    assert_refused(&case.plan_as(Some(false), &new), &["--keep data=db.0"]);
    assert_eq!(steps(&case.plan_as(Some(false), &[service("db", LOCAL), new[0].clone()])), created);
    let mut case = Case::default().with("", spec("db", "", "redis", &["local:data:/redis"]));
    assert_eq!(steps(&case.plan_as(Some(false), &new)), created);
    assert_refused(&case.plan(&new), &["--keep data=db.0"]);
    case.choices.accepts_empty = true;
    assert_eq!(steps(&case.plan(&new)), created);
}

#[test]
fn the_operator_chooses_among_the_parts_of_a_split_volume() {
    let mut case = Case::default().with("", spec("db", "replicas = 2", "postgres", LOCAL));
    case = case.with("", service("worker", LOCAL));
    let new = [service("db", NAMED), service("worker", NAMED)];
    let options = ["--keep data=db.0", "--keep data=db.1", "--keep data=worker.0"];
    case.choices.accepts_empty = true;
    assert_refused(&case.plan(&new), &options);
    case.choices.accepts_empty = false;
    case.keep("data=db.7");
    assert_refused(&case.plan(&new), &options);
    case.keep("typo=db.0");
    assert_refused(&case.plan(&new), &["no named volume typo"]);
    case.keep("shop/data=shop/db.0");
    let left = ["unused data shop/db.1", "unused data shop/worker.0"];
    assert_eq!(steps(&case.plan(&new)), [ADOPTION, left].concat());
    case.adopt();
    case.named("data");
    assert_eq!(steps(&case.plan(&new)), ["stop shop/db", left[0], left[1]], "it is repeated");
    case.keep("data=db.1");
    assert_refused(&case.plan(&new), &["already adopted the files of shop/db.0"]);
    for bad in ["data", "data=db", "data=db.x", "db.0"] {
        assert!(Keep::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn an_interrupted_adoption_continues_with_the_same_replica() {
    let mut case = Case::default().with("", spec("db", "replicas = 2", "postgres", LOCAL));
    case.adopt();
    assert_eq!(steps(&case.plan(&[service("db", NAMED)]))[..2], ADOPTION);
    let old = case.plan_as(None, &[service("db", LOCAL)]);
    assert_refused(&old, &["now belong to the named volume shop/data"]);
}

#[test]
fn no_volume_is_created_while_a_silent_node_may_have_its_data() {
    let mut case = Case::default().with("", service("db", LOCAL));
    case.inventory.replicas[0].is_reachable = false;
    let new = [service("db", NAMED)];
    assert_refused(&case.plan(&new), &["shop/db.0 on node n1"]);
    case.keep("data=db.0");
    assert_refused(&case.plan(&new), &["shop/db.0 on node n1"]);
    case.choices.keep.clear();
    // The app is deleted, so not even the names of its volumes are known.
    case.inventory.apps.clear();
    case.inventory.replicas[0].volumes.clear();
    assert_refused(&case.plan(&[service("renamed", NAMED)]), &["shop/db.0 on node n1"]);
    case.choices.accepts_empty = true;
    assert_eq!(steps(&case.plan(&new)), ["volume shop/data: create"]);
}

#[test]
fn a_deleted_volume_does_not_adopt_a_part_that_was_not_kept() {
    let mut case = Case::default().with("", service("db", LOCAL));
    case.inventory.apps.clear();
    case.inventory.deleted.insert(Owner::named("shop", "data"));
    let plan = case.plan(&[service("db", NAMED)]);
    assert_eq!(steps(&plan), ["volume shop/data: create"]);
    assert!(plan.warnings[0].contains("was deleted"));
}

#[test]
fn local_data_is_not_hidden_by_a_subpath_or_by_a_volume_made_by_hand() {
    let mut case = Case::default().with("", service("db", LOCAL));
    let part = service("db", &["named:data:/data:subpath = \"part\""]);
    assert_refused(&case.plan(&[part]), &["only its subpath part"]);
    case.named("data");
    assert_refused(&case.plan(&[service("db", NAMED)]), &["the existing volume shop/data"]);
}

#[test]
fn adopted_volumes_draw_new_ones_to_their_node() {
    let mut case = Case::default().with("", service("db", LOCAL));
    case = case.with("", spec("web", "", "nginx", &["local:files:/files"]));
    case.inventory.replicas[1].node = "n2".into();
    let web = spec("web", "", "nginx", &["named:files:/files", "named:logs:/logs"]);
    let backup = spec("backup", "", "restic", &["named:data:/a", "named:files:/b"]);
    let plan = case.plan(&[service("db", NAMED), web, backup]);
    assert!(steps(&plan).contains(&"volume shop/logs: create on n2".to_owned()));
    assert!(plan.warnings[0].contains("`quelea volume move shop/files --to n1`"));
}

/// Plans one spec whose only volume has this `replicas`.
fn with_replicas(case: &Case, mut spec: Spec, replicas: Option<u8>) -> VolumePlan {
    (spec.volumes[0].replicas, spec.volumes[0].size_bytes) = (replicas, 1 << 30);
    let mut change = Change {
        sources: vec![Source::new(String::new(), String::new(), spec)],
        ..Change::default()
    };
    network::resolve(&mut change, &case.inventory);
    case.plan_as(None, &[change.sources.remove(0).spec])
}

#[test]
fn a_volume_is_converted_only_on_request_and_while_all_its_apps_are_stopped() {
    let mut case = Case::default().with("", service("db", NAMED));
    let plan = |case: &Case, replicas| with_replicas(case, service("db", NAMED), replicas);
    let conversion = |to| {
        ["stop shop/db".to_owned(), format!("volume shop/data: convert to replicas = {to} on n1")]
    };
    assert_eq!(steps(&plan(&case, Some(2))), conversion(2));
    let (access, protocol) = (NetworkAccess::Replicated, "drbd".into());
    let volume = case.named("data");
    volume.network =
        Some(client::types::NetworkLocation { protocol, address: String::new(), access });
    volume.replication = Some(client::types::Replication::default());
    assert_eq!(steps(&plan(&case, Some(2))), ["stop shop/db"], "a deployment was interrupted");
    case.inventory.apps[0].spec.volumes[0].network = Some(access);
    assert!(steps(&plan(&case, None)).is_empty() && steps(&plan(&case, Some(2))).is_empty());
    assert_eq!(steps(&plan(&case, Some(1))), conversion(1));
    let case = case.with("", service("backup", NAMED));
    assert_refused(&plan(&case, Some(1)), &["while shop/backup may use it"]);
}

#[test]
fn each_replica_brings_its_files_into_its_own_replicated_volume() {
    let replicas = |count| spec("db", &format!("replicas = {count}"), "postgres", LOCAL);
    let mut case = Case::default().with("", replicas(2));
    assert_eq!(
        steps(&with_replicas(&case, replicas(3), Some(2))),
        [
            "stop shop/db",
            "volume shop/data-db-0: adopt the files of shop/db.0 and replicate it, starting on n1",
            "volume shop/data-db-1: adopt the files of shop/db.1 and replicate it, starting on n1",
            "volume shop/data-db-2: create with 1Gi and replicate it, starting",
        ]
    );
    case.inventory.replicas[1].is_reachable = false;
    assert_refused(
        &with_replicas(&case, replicas(2), Some(2)),
        &["shop/db.1: no single live node"],
    );
}
