//! Named volumes: one creation however nodes race, pods only beside the current copy, and what
//! `why` says when they cannot start.

use std::sync::Arc;

use sched::quota::Quota;
use sched::spec::Spec;
use sched::volume::{Creation, NewVolume, VolumeRecord, volume_key};
use sched::{Input, NodeRecord, Owner, VolumeError};

use crate::harness::{Flock, MS, S, spec};

const GIB: u64 = 1 << 30;
/// Every node of a healthy flock has a complete log after this time.
const COMPLETE_LOG_US: u64 = 25 * S;

fn volume(name: &str) -> Owner {
    Owner::named("default", name)
}

/// An app that mounts these volumes read-write, with these top lines and closing sections.
fn user(app: &str, top: &str, sources: &[&str], sections: &str) -> Arc<Spec> {
    let (mut volumes, mut mounts) = (String::new(), String::new());
    for (at, source) in sources.iter().enumerate() {
        volumes +=
            &format!("[[volume]]\nname = \"v{at}\"\nkind = \"named\"\nsource = \"{source}\"\n");
        mounts += &format!("{{ volume = \"v{at}\", path = \"/v{at}\" }},");
    }
    spec(&format!(
        "app = \"{app}\"\n{top}\n{volumes}[[container]]\nname = \"c\"\nimage = \"i:1\"\n\
         mounts = [{mounts}]\n{sections}\n"
    ))
}

fn new(name: &str, size_bytes: u64) -> NewVolume {
    NewVolume { owner: volume(name), size_bytes, class: None, replace: false, is_replicated: false }
}

impl Flock {
    fn edit_node(&mut self, name: &str, edit: impl FnOnce(&mut NodeRecord)) {
        let record = &mut self.nodes.get_mut(name).unwrap().record;
        edit(record);
        let record = record.clone();
        self.step(name, Input::SelfRecord(record));
    }

    /// A node announces a copy of a volume.
    fn announce(&mut self, node: &str, name: &str, epoch: u64) {
        let hash = volume(name).hash();
        self.edit_node(node, |record| match record.data.binary_search(&hash) {
            Ok(at) => record.epochs[at] = epoch,
            Err(at) => {
                record.data.insert(at, hash);
                record.epochs.insert(at, epoch);
            }
        });
    }

    fn sign_volume(&mut self, name: &str, record: &VolumeRecord) {
        self.write(&volume_key(&volume(name)), Some(record.encode()), "operator");
        self.run(200 * MS);
    }

    /// A volume exists on a node, with a record.
    fn provide(&mut self, node: &str, name: &str, epoch: u64) {
        self.announce(node, name, epoch);
        self.sign_volume(name, &VolumeRecord { epoch, node: node.into(), ..Default::default() });
    }

    fn begin_creation(&mut self, node: &str) {
        self.step(node, Input::CreateVolume { owner: &volume("data"), abandon: false });
    }

    fn creation(&self, node: &str) -> Option<Creation> {
        self.nodes[node].sched.creation(&volume("data")).cloned()
    }

    fn nodes_of(&self, app: &str) -> Vec<String> {
        self.on(app).into_keys().collect()
    }

    #[track_caller]
    fn waits(&self, app: &str, words: &str) {
        let why = self.why(app).to_string();
        assert!(self.on(app).is_empty() && why.contains(words), "{why}");
    }
}

const GRANTED: Option<Creation> = Some(Creation::Granted { epoch: 1 });

#[test]
fn of_two_racing_creations_exactly_one_is_granted() {
    for (first, second) in [("n0", "n1"), ("n1", "n0")] {
        for delay_ms in [0, 20, 60, 160, 320, 2000] {
            let mut f = Flock::new(3, 3);
            f.begin_creation(first);
            f.run(delay_ms * MS);
            f.begin_creation(second);
            f.run(15 * S);
            let outcomes = [f.creation(first), f.creation(second)];
            let is_refused = |outcome: &Option<Creation>| {
                matches!(outcome, Some(Creation::Refused(VolumeError::Contended { .. })))
            };
            let is_decided = outcomes.contains(&GRANTED) && outcomes.iter().any(is_refused);
            assert!(is_decided, "{first} {delay_ms} ms before {second}: {outcomes:?}");
        }
    }
}

#[test]
fn the_data_of_an_interrupted_creation_is_found_and_not_created_again() {
    let mut f = Flock::new(3, 3);
    f.begin_creation("n1");
    f.run(S);
    assert_eq!(f.creation("n1"), GRANTED);
    f.announce("n1", "data", 1);
    f.run(S);
    assert_eq!(f.creation("n1"), None);
    f.begin_creation("n0");
    let exists = VolumeError::Exists { owner: volume("data"), node: "n1".into() };
    assert_eq!(f.creation("n0"), Some(Creation::Refused(exists)));
    let placed = f.nodes["n2"].sched.place_volumes(&[], &[new("data", 0)], None).unwrap();
    assert_eq!((placed[0].node.as_str(), placed[0].epoch), ("n1", Some(1)));
}

#[test]
fn a_minority_creates_no_volume_and_does_not_block_the_name() {
    let mut f = Flock::new(5, 5);
    f.run(COMPLETE_LOG_US);
    for (small, large) in ["n0", "n1"].iter().flat_map(|a| ["n2", "n3", "n4"].map(|b| (*a, b))) {
        f.cut.extend([(small.into(), large.into()), (large.into(), small.into())]);
    }
    f.begin_creation("n0");
    f.run(15 * S);
    let refusal = VolumeError::NoMajority { owner: volume("data"), agreed: 2, voters: 5 };
    assert_eq!(f.creation("n0"), Some(Creation::Refused(refusal)));
    f.begin_creation("n4");
    f.run(S);
    assert_eq!(f.creation("n4"), GRANTED);
}

#[test]
fn a_node_votes_only_when_the_intent_is_on_its_disk() {
    let mut f = Flock::new(3, 3);
    f.run(COMPLETE_LOG_US);
    f.failing_disks.extend(["n1".into(), "n2".into()]);
    f.begin_creation("n0");
    f.run(5 * S);
    assert_eq!(f.creation("n0"), Some(Creation::Pending));
    f.failing_disks.remove("n2");
    f.run(S);
    assert_eq!(f.creation("n0"), GRANTED);
}

/// A flock in which n2 is down, and n0 has started since. `stored` is its own record on its disk.
fn restart_beside_a_dead_node(stored: impl FnOnce(NodeRecord) -> Option<NodeRecord>) -> Flock {
    restart_after(Flock::kill, stored)
}

fn restart_after(
    stop: fn(&mut Flock, &str),
    stored: impl FnOnce(NodeRecord) -> Option<NodeRecord>,
) -> Flock {
    let mut f = Flock::new(3, 3);
    f.run(COMPLETE_LOG_US);
    stop(&mut f, "n2");
    let published = NodeRecord::decode(&f.map["n/n0"].0).unwrap();
    f.boot("n0", f.nodes["n0"].record.clone(), &[]);
    if let Some(body) = stored(published).map(|record| record.encode()) {
        f.step("n0", Input::Replaying(true));
        f.step("n0", Input::Record { key: "n/n0", body: Some(&body), writer: "n0" });
        f.step("n0", Input::Replaying(false));
    }
    f.run(60 * S);
    f
}

#[test]
fn a_node_that_lost_its_disk_does_not_vouch_for_a_name() {
    let still_new = |record| Some(NodeRecord { new_log: true, ..record });
    for (stored, creator) in [(still_new as fn(_) -> _, "n0"), (|_| None, "n0"), (|_| None, "n1")] {
        let mut f = restart_beside_a_dead_node(stored);
        f.begin_creation(creator);
        f.run(15 * S);
        let refusal = VolumeError::MayExist { owner: volume("data"), node: "n2".into() };
        assert_eq!(f.creation(creator), Some(Creation::Refused(refusal)));
        f.step(creator, Input::CreateVolume { owner: &volume("data"), abandon: true });
        f.run(S);
        assert!(matches!(f.creation(creator), Some(Creation::Granted { .. })));
    }
}

#[test]
fn a_node_that_has_just_left_may_have_the_name_that_a_blank_one_voted_for() {
    let mut f = restart_after(Flock::leave, |_| None);
    f.begin_creation("n1");
    f.run(15 * S);
    let refusal = VolumeError::MayExist { owner: volume("data"), node: "n2".into() };
    assert_eq!(f.creation("n1"), Some(Creation::Refused(refusal)));
    f.forget("n2");
    f.begin_creation("n1");
    f.run(S);
    assert_eq!(f.creation("n1"), GRANTED);
}

#[test]
fn a_node_that_kept_its_disk_vouches_after_a_restart() {
    let mut f = restart_beside_a_dead_node(Some);
    f.begin_creation("n1");
    f.run(S);
    assert_eq!(f.creation("n1"), GRANTED);
}

#[test]
fn all_pods_of_all_apps_run_on_the_node_of_the_volume_or_nowhere() {
    let mut f = Flock::new(3, 3);
    f.provide("n2", "data", 1);
    f.submit(&user("web", "replicas = 3", &["data"], ""), false);
    f.submit(&user("backup", "", &["data"], ""), false);
    f.run(3 * S);
    f.whole("web", 3);
    f.whole("backup", 1);
    f.kill("n2");
    f.run(120 * S);
    assert!(f.starts.iter().all(|(_, node, _)| node == "n2"), "{:?}", f.starts);
    f.waits("web", "volume data is on n2, so the pod waits for that node");
    f.waits("backup", "`quelea volume restore data --from NODE`");
}

#[test]
fn no_pod_starts_on_a_frozen_volume() {
    let mut f = Flock::new(3, 3);
    f.provide("n1", "data", 1);
    f.edit_node("n1", |record| record.frozen = vec![volume("data").hash()]);
    f.submit(&user("web", "", &["data"], ""), false);
    f.run(10 * S);
    f.waits("web", "is being moved, copied or restored");
    f.edit_node("n1", |record| record.frozen.clear());
    f.run(2 * S);
    f.whole("web", 1);
}

#[test]
fn an_update_runs_two_pods_of_a_replica_only_if_max_surge_asks() {
    for (replicas, update, at_once) in [(1, "", 1), (2, "", 1), (1, "[update]\nmax_surge = 1", 2)] {
        let mut f = Flock::new(3, 3);
        f.provide("n1", "data", 1);
        let top = format!("replicas = {replicas}");
        f.submit(&user("db", &top, &["data"], update), false);
        f.run(15 * S);
        f.update(&user("db", &top, &["data"], &format!("env = {{ V = \"2\" }}\n{update}")));
        let mut most = 0;
        for _ in 0..3000 {
            f.run(10 * MS);
            let slots = f.slots_on("n1", "db");
            let pods_of = |slot| slots.iter().filter(|own| **own == slot).count();
            most = (0..replicas).map(pods_of).fold(most, usize::max);
        }
        assert_eq!((most, f.starts.len()), (at_once, 2 * replicas as usize), "{top} {update}");
        f.whole("db", replicas as usize);
    }
}

#[test]
fn a_group_is_placed_by_the_constraints_of_all_its_apps() {
    let mut f = Flock::new(4, 4);
    let avoiding = |app, sources, rack| {
        user(app, "", sources, &format!("[place]\nrequire = [\"rack != {rack}\"]"))
    };
    // Only `web` connects the other two.
    let apps = [
        avoiding("db", &["data"], "r0"),
        avoiding("web", &["data", "uploads"], "r1"),
        avoiding("backup", &["uploads"], "r3"),
    ];
    let specs: Vec<Spec> = apps.iter().map(|app| (**app).clone()).collect();
    let wanted = [new("data", 0), new("uploads", 0), new("unused", 0)];
    let placed = f.nodes["n0"].sched.place_volumes(&specs, &wanted, None).unwrap();
    assert_eq!([&placed[0].node, &placed[1].node], ["n2", "n2"]);
    for placement in &placed {
        f.provide(&placement.node, &placement.owner.app, 1);
    }
    apps.iter().for_each(|app| f.submit(app, false));
    f.run(3 * S);
    for app in &apps {
        assert_eq!(f.nodes_of(&app.app), ["n2"]);
    }
    let sched = &f.nodes["n2"].sched;
    let group = sched.volume_group(&volume("uploads"), &|_| true);
    assert_eq!(group, [volume("uploads"), volume("data")]);
    let refusal = sched.new_home(&group, Some("n0")).unwrap_err().to_string();
    assert!(refusal.contains("for app db"), "{refusal}");
    // A later volume joins them.
    let later = [(*user("cron", "", &["data", "logs"], "")).clone()];
    assert_eq!(sched.place_volumes(&later, &[new("logs", 0)], None).unwrap()[0].node, "n2");
}

#[test]
fn an_app_waits_for_a_volume_that_has_no_record_or_is_not_shared() {
    let mut f = Flock::new(3, 3);
    f.announce("n1", "data", 1);
    f.submit(&user("web", "", &["data"], ""), false);
    f.submit(&user("ops/backup", "", &["default/data"], ""), false);
    f.run(10 * S);
    f.waits("web", "volume data does not exist; create it with `quelea volume create data`");
    f.provide("n1", "data", 1);
    f.run(2 * S);
    f.whole("web", 1);
    let why = f.nodes["n0"].sched.why("ops", "backup").to_string();
    assert!(f.on("backup").is_empty() && why.contains("not shared with namespace ops"), "{why}");

    for (shared_with, pods) in [(vec!["ops".to_owned()], 1), (Vec::new(), 0)] {
        f.sign_volume("data", &VolumeRecord { epoch: 1, shared_with, ..Default::default() });
        f.run(3 * S);
        assert_eq!((f.ready("backup"), f.ready("web")), (pods, 1));
    }
}

#[test]
fn why_prints_the_move_that_joins_volumes_on_two_nodes() {
    let mut f = Flock::new(3, 3);
    f.provide("n0", "data", 1);
    f.provide("n1", "uploads", 1);
    // `data` cannot leave n0.
    f.submit(&user("db", "", &["data"], "[place]\nrequire = [\"rack == r0\"]"), false);
    f.submit(&user("web", "", &["uploads", "data"], ""), false);
    f.run(10 * S);
    f.waits("web", "on different nodes (data on n0; uploads on n1)");
    f.waits("web", "run `quelea volume move uploads --to n0`");
    f.edit_node("n1", |record| record.old_copies = vec![volume("uploads").hash()]);
    f.announce("n0", "uploads", 2);
    f.run(2 * S);
    assert_eq!(f.nodes_of("web"), ["n0"]);
}

#[test]
fn pods_on_a_copy_below_the_signed_epoch_stop_when_their_node_hears_of_it() {
    let mut f = Flock::new(3, 3);
    f.provide("n0", "data", 1);
    f.submit(&user("db", "", &["data"], ""), false);
    f.run(3 * S);
    // An operator restores on n1, whose record is not known yet.
    let epoch = f.nodes["n1"].sched.next_epoch(&volume("data"));
    f.sign_volume("data", &VolumeRecord { epoch, node: "n1".into(), ..Default::default() });
    f.run(10 * S);
    f.waits("db", "no node reports volume data");
    f.announce("n1", "data", epoch);
    f.run(3 * S);
    assert_eq!(f.nodes_of("db"), ["n1"]);

    // The same while the node of the pod is away.
    f.pause("n1");
    f.run(10 * S);
    f.provide("n2", "data", f.nodes["n2"].sched.next_epoch(&volume("data")));
    f.run(60 * S);
    assert_eq!(f.nodes_of("db"), ["n2"]);
    f.resume("n1");
    f.run(10 * S);
    assert_eq!(f.nodes_of("db"), ["n2"]);
}

#[test]
fn the_disk_quota_counts_a_volume_once_however_many_pods_mount_it() {
    let mut f = Flock::new(3, 3);
    for node in f.up() {
        let quota = Some((1, Quota { disk_bytes: Some(3 * GIB), ..Quota::default() }));
        f.step(&node, Input::Quota { namespace: "default", quota });
    }
    f.announce("n1", "data", 1);
    let record = VolumeRecord { epoch: 1, size_bytes: 2 * GIB, ..Default::default() };
    f.sign_volume("data", &record);
    f.submit(&user("web", "replicas = 3", &["data"], ""), false);
    f.run(5 * S);
    f.whole("web", 3);
    let check = |f: &Flock, volumes: &[NewVolume]| f.nodes["n0"].sched.check_volume_quota(volumes);
    assert_eq!(check(&f, &[new("more", GIB)]), Ok(()));
    assert_eq!(check(&f, &[new("data", 3 * GIB)]), Ok(()), "a resize");
    let over = VolumeError::OverQuota {
        owner: volume("b"),
        size_bytes: GIB,
        free_bytes: 0,
        retained_bytes: 0,
    };
    assert_eq!(check(&f, &[new("a", GIB), new("b", GIB)]), Err(over));
    let unlimited = f.nodes["n0"].sched.place_volumes(&[], &[new("open", 0)], None);
    assert_eq!(unlimited, Err(VolumeError::SizeRequired { owner: volume("open") }));
    f.sign_volume("data", &VolumeRecord { epoch: 1001, deleted: true, ..record });
    assert_eq!(check(&f, &[new("more", 3 * GIB)]), Ok(()));
}
