//! Which node's volume a slot starts from: the newest epoch or the operator's choice, and never an
//! empty one because a node is away.

use std::sync::Arc;

use sched::record::{data_hash, node_key};
use sched::spec::{EpochOverride, Spec};
use sched::volume::{Binding, binding_key};
use sched::{Input, NodeRecord, Owner};

use crate::harness::{Flock, MS, S, app};

fn db() -> Arc<Spec> {
    app("db", "[[volume]]\nname = \"v\"\nkind = \"local\"\nsize = \"1Gi\"", "")
}

fn replica() -> Owner {
    Owner::replica("default", "db", 0)
}

fn home(f: &Flock) -> Option<String> {
    let mut on = f.on("db").into_keys();
    let home = on.next();
    assert_eq!(on.next(), None, "two nodes run it");
    home
}

/// Sets what a node announces for the slot: the current files, or the old copy left by a move.
fn moved(f: &mut Flock, node: &str, epoch: u64, to: &str) {
    f.nodes.get_mut(node).unwrap().record.moved_to = vec![to.to_owned()];
    has(f, node, Some(epoch), true);
}

fn has(f: &mut Flock, node: &str, epoch: Option<u64>, old_copy: bool) {
    let data = data_hash("default", "db", 0);
    let listed = epoch.map(|_| data).into_iter().collect::<Vec<_>>();
    let record = NodeRecord {
        data: listed.clone(),
        epochs: epoch.into_iter().collect(),
        old_copies: if old_copy { listed } else { Vec::new() },
        ..f.nodes[node].record.clone()
    };
    f.nodes.get_mut(node).unwrap().record = record.clone();
    if f.nodes[node].up {
        f.step(node, Input::SelfRecord(record));
    }
}

fn choose(f: &mut Flock, epoch: u64, node: &str) {
    let mut spec = (*db()).clone();
    spec.files.insert(0, EpochOverride { epoch, node: node.into() });
    f.submit(&Arc::new(spec), false);
}

#[test]
fn files_do_not_move_to_a_node_that_theirs_cannot_reach() {
    let mut f = Flock::new(3, 3);
    f.submit(&db(), false);
    f.run(2 * S);
    let from = home(&f).unwrap();
    let new_home = |f: &Flock, to| f.nodes[&from].sched.new_home(&[replica()], to);
    let best = new_home(&f, None).unwrap();
    // Only these two probe, and nothing here answers.
    for name in [&from, &best] {
        let record = &mut f.nodes.get_mut(name).unwrap().record;
        record.probes = Some(Vec::new());
        let record = record.clone();
        f.step(name, Input::SelfRecord(record));
    }
    f.run(40 * S);
    assert_ne!(new_home(&f, None).unwrap(), best);
    let refusal = new_home(&f, Some(&best)).unwrap_err().to_string();
    assert!(refusal.contains(&format!("{best}: {from} cannot reach it")), "{refusal}");
}

/// During a move the pod stops, its slot is held until the files have arrived, and it starts there.
#[test]
fn a_slot_follows_its_files() {
    let mut f = Flock::new(3, 3);
    f.submit(&db(), false);
    f.run(2 * S);
    let first = home(&f).unwrap();
    let to = f.up().into_iter().find(|node| *node != first).unwrap();
    let sched = &f.nodes[&first].sched;
    assert_eq!(sched.new_home(&[replica()], Some(&to)), Ok(to.clone()));
    let refusal = |to: &str| sched.new_home(&[replica()], Some(to)).unwrap_err().to_string();
    assert!(refusal(&first).contains("volume is already there"));
    assert!(refusal("n9").contains("node n9 not found"));
    let starts = f.starts.len();
    let claim = f.nodes[&first].pods.keys().next().unwrap().clone();
    // The old copy stays listed, so that a node that missed the new one does not treat the slot as
    // new.
    has(&mut f, &first, Some(1), true);
    f.step(&first, Input::Leave { claim: &claim });
    f.run(5 * S);
    assert_eq!((home(&f), f.starts.len()), (None, starts), "nobody has the files yet");
    has(&mut f, &to, Some(2), false);
    f.run(S + 500 * MS);
    assert_eq!(home(&f), Some(to.clone()));
    // The new node dies: its older copy does not stand in for it.
    f.kill(&to);
    f.run(60 * S);
    assert_eq!(home(&f), None);
    let why = f.why("db").to_string();
    assert!(
        why.contains(&format!("the volume is on {to}")) && why.contains("restore db.0"),
        "{why}"
    );
}

/// A node returns with abandoned files: their pod is stopped, and none starts from them.
#[test]
fn files_that_an_operator_gave_up_start_nothing() {
    let mut f = Flock::new(3, 3);
    f.submit(&db(), false);
    f.run(2 * S);
    let first = home(&f).unwrap();
    has(&mut f, &first, Some(1), false);
    f.run(S);
    // Cut off, it runs on.
    f.pause(&first);
    f.run(60 * S);
    assert_eq!(home(&f), None, "never empty elsewhere");
    choose(&mut f, 2, "");
    f.run(2 * S);
    let second = home(&f).unwrap();
    assert_ne!(second, first);
    has(&mut f, &second, Some(2), false);
    f.resume(&first);
    let spec = {
        let mut spec = (*db()).clone();
        spec.files.insert(0, EpochOverride { epoch: 2, node: String::new() });
        Arc::new(spec)
    };
    let (namespace, app) = ("default", "db");
    let stopped = false;
    f.step(
        &first,
        Input::Spec { namespace, app, generation: 2, spec: Some(spec), fallback: None, stopped },
    );
    f.run(20 * S);
    assert_eq!(home(&f), Some(second.clone()));
    // The operator chooses the old files after all; the slot waits until their node announces them.
    choose(&mut f, 3, &first);
    f.run(5 * S);
    assert_eq!(home(&f), None);
    assert!(f.why("db").to_string().contains(&format!("current volume is on {first}")));
    has(&mut f, &first, Some(3), false);
    f.run(3 * S);
    assert_eq!(home(&f), Some(first));
}

#[test]
fn an_older_copy_does_not_stand_in_for_lost_files() {
    let mut f = Flock::new(3, 3);
    has(&mut f, "n0", Some(1), false);
    let binding = Binding { epoch: 2, ..Binding::default() };
    f.write(&binding_key("n1", &replica()), Some(binding.encode()), "n1");
    f.run(S);
    f.submit(&db(), false);
    f.run(30 * S);
    assert_eq!(home(&f), None);
    assert!(f.why("db").to_string().contains("n1 has lost the volumes of db.0"));
    assert_eq!(f.nodes["n2"].sched.next_epoch(&replica()), 12, "a move under way makes it 3");
    // The disk was only unmounted.
    has(&mut f, "n1", Some(2), false);
    f.run(3 * S);
    assert_eq!(home(&f).as_deref(), Some("n1"));
}

#[test]
fn of_two_equal_files_neither_is_chosen_by_chance() {
    let mut f = Flock::new(3, 3);
    for node in ["n0", "n1"] {
        has(&mut f, node, Some(4), false);
    }
    f.run(S);
    f.submit(&db(), false);
    f.run(30 * S);
    assert_eq!(home(&f), None);
    let why = f.why("db").to_string();
    assert!(
        why.contains("n0, n1 each have a copy of the volume, and it is unknown which is newer"),
        "{why}"
    );
    choose(&mut f, 5, "n1");
    has(&mut f, "n1", Some(5), false);
    f.run(3 * S);
    assert_eq!(home(&f).as_deref(), Some("n1"));
}

/// No lease ends a database: without a majority it runs on, and after a power cut it starts again
/// where its files are, a minute later.
#[test]
fn a_database_needs_no_majority() {
    let mut f = Flock::new(3, 3);
    f.submit(&db(), false);
    f.submit(&app("web", "", ""), false);
    f.run(2 * S);
    let first = home(&f).unwrap();
    has(&mut f, &first, Some(1), false);
    f.run(S);
    for other in f.up().into_iter().filter(|node| *node != first) {
        f.kill(&other);
    }
    f.run(20 * S);
    assert_eq!(home(&f), Some(first.clone()), "a silent flock ends nothing");
    let record = f.nodes[&first].record.clone();
    f.kill(&first);
    f.run(5 * S);
    f.boot(&first, record, &[]);
    let starts = f.starts.len();
    f.run(30 * S);
    assert_eq!(f.starts.len(), starts, "others may come back");
    f.run(60 * S);
    assert_eq!(home(&f), Some(first));
    assert!(f.on("web").is_empty(), "all else waits for a majority");
}

/// `require` also excludes the other nodes, but `why` must still mention the files.
#[test]
fn why_names_the_node_with_the_files_before_all_else() {
    let mut f = Flock::new(3, 3);
    let volume = "[[volume]]\nname = \"v\"\nkind = \"local\"\nsize = \"1Gi\"";
    f.submit(&app("db", volume, "[place]\nrequire = [\"rack == r1\"]"), false);
    f.run(2 * S);
    let first = home(&f).unwrap();
    f.kill(&first);
    f.run(10 * S);
    let why = f.why("db").to_string();
    assert!(why.contains(&format!("the volume is on {first}")), "{why}");
}

/// A stolen node claims the newest files. No node takes them, and the claim goes with its key.
#[test]
fn files_that_a_stolen_node_claims_are_handed_to_nobody() {
    for claimed in [1, 2, 1 << 20, u64::MAX] {
        let mut f = Flock::new(4, 4);
        f.submit(&db(), false);
        f.run(2 * S);
        let first = home(&f).unwrap();
        has(&mut f, &first, Some(1), false);
        let others: Vec<String> = f.up().into_iter().filter(|node| *node != first).collect();
        let [thief, second, third] = others.as_slice() else { panic!("{others:?}") };
        f.steal(thief);
        let data = vec![data_hash("default", "db", 0)];
        let lie = NodeRecord { data, epochs: vec![claimed], ..f.nodes[thief].record.clone() };
        f.write(&node_key(thief), Some(lie.encode()), thief);
        f.run(60 * S);
        assert_eq!(home(&f).as_deref(), Some(&*first), "what runs stays");

        // Files change hands: at no moment may the stolen node step in.
        let from = |f: &Flock, from: &str| f.nodes[third].sched.files_from(from, &replica());
        let refused = from(&f, thief).unwrap_err().to_string();
        assert!(refused.contains("volume restore db.0 --from") || claimed > 1 << 19, "{refused}");
        moved(&mut f, &first, 1, second);
        f.run(S);
        assert!(from(&f, thief).is_err(), "they are on their way");
        has(&mut f, second, Some(2), false);
        f.run(S);
        assert!(from(&f, thief).is_err());

        // The operator's next choice has a higher epoch than any claim, and holds.
        let newest = f.nodes[third].sched.newest_files(&replica());
        assert!((2..=1 << 20).contains(&newest), "{newest}");
        choose(&mut f, newest + 1, second);
        has(&mut f, second, Some(newest + 1), false);
        crate::thief::evict(&mut f, thief);
        f.run(S);
        assert_eq!(from(&f, second), Ok(newest + 1));
        f.run(90 * S);
        assert_eq!(home(&f).as_deref(), Some(&**second), "{}", f.why("db"));
    }
}

/// Disk is a resource: a slot goes where its volumes have room, and `why` says how much is missing.
/// One that has its files somewhere is not asked for room again.
#[test]
fn volumes_go_where_the_disk_has_room() {
    let mut f = Flock::new(3, 3);
    let room = |f: &mut Flock, node: &str, bytes: u64| {
        let record = NodeRecord { volume_bytes: Some(bytes), ..f.nodes[node].record.clone() };
        f.nodes.get_mut(node).unwrap().record = record.clone();
        f.step(node, Input::SelfRecord(record));
    };
    for node in ["n0", "n1", "n2"] {
        room(&mut f, node, 1 << 29);
    }
    f.submit(&db(), false);
    f.run(5 * S);
    assert_eq!(home(&f), None);
    let why = f.why("db").to_string();
    assert!(why.contains("need 1Gi for volumes; best") && why.contains("512Mi"), "{why}");
    assert!(why.contains("quelea volume rm"), "{why}");
    room(&mut f, "n1", 1 << 30);
    f.run(20 * S);
    assert_eq!(home(&f).as_deref(), Some("n1"));
    // Reserved space is not available to other slots, but the slot itself restarts there.
    room(&mut f, "n1", 0);
    let refused = f.nodes["n1"].sched.new_home(&[replica()], None).unwrap_err().to_string();
    assert!(refused.contains("disk"), "{refused}");
    let record = f.nodes["n1"].record.clone();
    f.kill("n1");
    f.run(5 * S);
    f.boot("n1", record, &[]);
    f.run(30 * S);
    assert_eq!(home(&f).as_deref(), Some("n1"));
}

/// The old pod holds exclusive host resources, such as a lock file, until it has stopped.
#[test]
fn update_of_an_app_that_writes_to_its_node_ends_the_old_pod_first() {
    let store = |image: &str, update: &str| {
        crate::harness::spec(&format!(
            "app = \"store\"\n[[volume]]\nname = \"v\"\nkind = \"host\"\npath = \"/srv/store\"\n[[container]]\nname = \"c\"\n\
             image = \"{image}\"\nmounts = [{{ volume = \"v\", path = \"/data\" }}]\n[update]\n{update}"
        ))
    };
    let mut f = Flock::new(1, 1);
    let node = f.up()[0].clone();
    std::sync::Arc::make_mut(&mut f.nodes.get_mut(&node).unwrap().record.features)
        .insert("path./srv/".into(), 1);
    let record = f.nodes[&node].record.clone();
    f.step(&node, Input::SelfRecord(record));
    f.submit(&store("store:1", ""), false);
    f.run(15 * S);
    f.broken.push("store:3".into());
    for (image, update, at_once, serves) in [
        ("store:2", "", 1, "store:2"),
        ("store:3", "", 1, "store:2"),
        ("store:4", "max_surge = 1", 2, "store:4"),
    ] {
        f.update(&store(image, update));
        let mut most = 0;
        for _ in 0..600 {
            f.run(50 * MS);
            most = most.max(f.nodes[&node].pods.len());
        }
        assert_eq!(most, at_once, "{image}");
        let pods: Vec<&str> =
            f.nodes[&node].pods.values().map(|c| c.spec.containers[0].image.as_str()).collect();
        assert_eq!(pods, [serves], "{image}");
        assert_eq!(f.ready("store"), 1);
    }
}
