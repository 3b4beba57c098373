//! Where the pods of a replicated volume run. The tests play the volume's members.

mod spread;

use std::sync::Arc;

use sched::spec::{Demand, NetworkAccess, Spec};
use sched::volume::{NewVolume, ReplicaReport, VolumeRecord, volume_key};
use sched::{Input, NodeRecord, Owner};

use crate::harness::{Flock, S, spec};

const SET: u64 = 7;

fn owner() -> Owner {
    Owner::named("default", "data")
}

fn database(top: &str) -> Arc<Spec> {
    let mut spec = spec(&format!(
        "app = \"db\"\n{top}\n[[volume]]\nname = \"data\"\nkind = \"named\"\n[[container]]\n\
         name = \"c\"\nimage = \"i:1\"\nmounts = [{{ volume = \"data\", path = \"/data\" }}]\n"
    ));
    Arc::make_mut(&mut spec).volumes[0].network = Some(NetworkAccess::Replicated);
    spec
}

impl Flock {
    /// Five nodes in two racks, with a volume whose copies are on n1 and n2.
    fn replicated() -> Self {
        let mut f = Self::new(5, 2);
        for name in f.up() {
            f.edit(&name, |it| {
                _ = Arc::make_mut(&mut it.features).insert(Demand::Drbd.feature(), 1)
            });
        }
        f.sign_replicated(None);
        f.lead("n1", "n2", 1, true);
        f.run(25 * S);
        f
    }

    fn sign_replicated(&mut self, switch_to: Option<(String, u64)>) {
        let record = VolumeRecord {
            epoch: 1,
            on_network: true,
            replica_set: SET,
            switch_to,
            ..Default::default()
        };
        self.write(&volume_key(&owner()), Some(record.encode()), "operator");
    }

    fn edit(&mut self, name: &str, change: impl FnOnce(&mut NodeRecord)) {
        let record = &mut self.nodes.get_mut(name).unwrap().record;
        change(record);
        let record = record.clone();
        self.step(name, Input::SelfRecord(record));
    }

    /// The primary reports a layout, and so does the secondary if it is current.
    fn lead(&mut self, primary: &str, secondary: &str, epoch: u64, is_redundant: bool) {
        let report = ReplicaReport {
            epoch,
            primary: primary.into(),
            secondary: secondary.into(),
            is_redundant,
            is_consistent: true,
            is_current: true,
            can_serve: true,
            ..ReplicaReport::default()
        };
        for name in [primary, secondary].into_iter().take(1 + usize::from(is_redundant)) {
            self.edit(name, |record| _ = record.replicas.insert(SET, report.clone()));
        }
    }

    /// The node of the database's one pod after a while, and that of the other copy.
    #[track_caller]
    fn settle(&mut self) -> (&'static str, &'static str) {
        self.run(15 * S);
        self.whole("db", 1);
        let runs = |name: &str| self.nodes[name].up && self.ready_on(name, "db") == 1;
        [("n1", "n2"), ("n2", "n1")].into_iter().find(|(home, _)| runs(home)).unwrap()
    }
}

#[test]
fn a_pod_that_a_new_agent_has_adopted_follows_a_move() {
    let mut f = Flock::replicated();
    f.submit(&database(""), false);
    let (first, second) = f.settle();
    // An agent reads the specs in its log before it adopts pods.
    for claim in f.nodes[first].pods.clone().values() {
        let observed = sched::PodObservation::Running { ip: "10.0.0.1".into(), ready: true };
        f.step(first, Input::Adopt { claim: &claim.id, record: claim.record.clone(), observed });
    }
    f.sign_replicated(Some((second.into(), 1)));
    assert_eq!(f.settle().0, second);
}

#[test]
fn a_pod_follows_a_move_a_drain_and_a_power_cut_to_the_other_copy() {
    let mut f = Flock::replicated();
    f.submit(&database(""), false);
    let (first, second) = f.settle();
    f.sign_replicated(Some((second.into(), 1)));
    assert_eq!(f.settle().0, second);
    f.lead(second, first, 2, true);
    f.drain(second, true);
    assert_eq!(f.settle().0, first);
    f.drain(second, false);
    f.kill(first);
    assert_eq!(f.settle().0, second);
}

#[test]
fn no_pod_starts_on_a_copy_that_the_newest_layout_has_dropped() {
    let mut f = Flock::replicated();
    f.lead("n1", "n2", 2, false);
    f.submit(&database(""), false);
    assert_eq!(f.settle().0, "n1");
    f.drain("n1", true);
    assert_eq!(f.settle().0, "n1", "a drain waits for the second copy");
    f.edit("n2", |record| record.replicas.values_mut().for_each(|it| it.is_current = false));
    f.kill("n1");
    f.run(30 * S);
    assert_eq!(f.ready("db"), 0);
    let why = f.why("db").to_string();
    for words in ["n1 is down", "the copy on n2 is outdated", "volume restore data --from n2"] {
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn no_pod_starts_on_the_directory_of_an_unsigned_conversion() {
    let mut f = Flock::replicated();
    f.edit("n1", |record| (record.data, record.epochs) = (vec![owner().hash()], vec![1001]));
    let mut plain = database("");
    Arc::make_mut(&mut plain).volumes[0].network = None;
    f.submit(&plain, false);
    f.run(15 * S);
    assert_eq!(f.ready("db"), 0);
    let why = f.why("db").to_string();
    assert!(why.contains("has become replicated"), "{why}");
}

#[test]
fn a_pod_stays_while_only_its_agent_is_down() {
    let mut f = Flock::replicated();
    f.submit(&database(""), false);
    let ((home, other), starts) = (f.settle(), f.starts.len());
    f.lead(home, other, 2, true);
    f.edit(other, |it| it.replicas.values_mut().for_each(|it| it.follows_primary = true));
    f.pause(home);
    f.run(10 * S);
    f.resume(home);
    assert_eq!((f.settle().0, f.starts.len()), (home, starts));
    f.kill(home);
    f.edit(other, |it| it.replicas.values_mut().for_each(|it| it.follows_primary = false));
    assert_eq!(f.settle().0, other);
}

#[test]
fn a_strangers_report_stops_no_pod() {
    let mut f = Flock::replicated();
    f.submit(&database(""), false);
    let (home, starts) = (f.settle().0, f.starts.len());
    f.lead("n3", "n4", 99, true);
    assert_eq!((f.settle().0, f.starts.len()), (home, starts));
}

#[test]
fn a_copy_goes_to_another_rack_unless_its_app_cannot_run_there() {
    let mut f = Flock::replicated();
    let nodes = |f: &Flock| f.nodes["n0"].sched.replica_nodes(&owner(), ["n1", "n2", "n0"], 0);
    let all = nodes(&f);
    // n1 and n3 share a rack, and the witness comes after the others of its rack.
    assert_eq!((&all.copies[2..], all.is_misplaced), (&["n0", "n3"].map(String::from)[..], false));
    f.submit(&database("place = { require = [\"rack == r1\"] }"), false);
    f.run(S);
    let fitting = nodes(&f);
    assert_eq!((fitting.copies[0].as_str(), fitting.is_misplaced), ("n3", true));
}

#[test]
fn a_flock_that_cannot_replicate_says_what_it_lacks() {
    let check = |f: &Flock, size_bytes| {
        let volume = NewVolume {
            owner: owner(),
            size_bytes,
            class: None,
            replace: false,
            is_replicated: true,
        };
        f.nodes["n0"].sched.check_replication(&volume).map_err(|error| error.to_string())
    };
    assert!(check(&Flock::new(2, 2), 1 << 30).unwrap_err().contains("and there are 2"));
    let mut f = Flock::replicated();
    assert_eq!(check(&f, 1 << 30), Ok(()));
    assert!(check(&f, 0).unwrap_err().contains("set its `size`"));
    for (name, no_copies) in [("n1", 1), ("n2", 1), ("n3", 2)] {
        f.edit(name, |it| {
            (it.features, it.no_copies) = (sched::spec::built_in_features().into(), no_copies)
        });
    }
    f.edit("n4", |record| record.volume_bytes = Some(1));
    f.run(S);
    let error = check(&f, 1 << 30).unwrap_err();
    for words in ["n1, n2: its kernel lacks", "n3: it already uses DRBD", "n4: it lacks the disk"] {
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn copies_stay_on_nodes_that_reach_each_other_directly() {
    let mut f = Flock::replicated();
    for (name, neighbours) in [("n0", vec!["n1"]), ("n1", vec!["n0"]), ("n2", vec![])] {
        let neighbours = Vec::from_iter(neighbours.into_iter().map(String::from));
        f.edit(name, |record| record.reach.neighbours = Some(neighbours.clone()));
    }
    f.edit("n3", |record| record.api = "[fd00::3]:7402".into());
    f.edit("n4", |record| record.api = "10.0.0.4:7402".into());
    f.run(S);
    let sched = &f.nodes["n0"].sched;
    let copies = |primary| sched.replica_nodes(&owner(), [primary, "", ""], 0).copies;
    assert_eq!(["n0", "n2", "n4"].map(copies), [vec!["n1"], vec![], vec![]]);
    f.edit("n1", |record| record.reach.neighbours = Some(Vec::new()));
    f.run(S);
    let (size_bytes, class) = (1 << 30, None);
    let volume =
        NewVolume { owner: owner(), size_bytes, class, replace: false, is_replicated: true };
    let error = f.nodes["n0"].sched.check_replication(&volume).unwrap_err().to_string();
    assert!(error.contains("n0, n1, n2, n3, n4: NAT or its IP version"), "{error}");
}

#[test]
fn the_plan_of_a_conversion_names_the_node_with_the_data() {
    for home in ["n1", "n2"] {
        let mut f = Flock::new(3, 1);
        let record = VolumeRecord { epoch: 1, ..Default::default() };
        f.write(&volume_key(&owner()), Some(record.encode()), "operator");
        f.edit(home, |record| (record.data, record.epochs) = (vec![owner().hash()], vec![1]));
        f.run(S);
        let plan = f.nodes.get_mut("n0").unwrap().sched.plan(&database(""));
        assert_eq!(Vec::from_iter(plan.start.into_keys()), [home]);
    }
}

#[test]
fn one_voter_at_a_time_is_cleared_and_never_the_only_current_copy() {
    let mut f = Flock::replicated();
    let voters = ["n1", "n2", "n3"];
    let report = |f: &mut Flock, is_redundant| {
        let own = f.nodes["n1"].record.replicas[&SET].clone();
        let own = ReplicaReport { witness: "n3".into(), is_redundant, ..own };
        voters.iter().for_each(|it| f.edit(it, |node| _ = node.replicas.insert(SET, own.clone())));
    };
    let cleared = |f: &Flock| {
        let is_cleared = |it: &&str| f.nodes[*it].sched.record_of(it).unwrap().is_cleared;
        Vec::from_iter(voters.into_iter().filter(is_cleared))
    };
    let reboot = Input::Depart(sched::Departure::Reboot { is_forced: false });
    report(&mut f, false);
    f.step("n1", reboot.clone());
    f.run(5 * S);
    let reason = &f.nodes["n1"].sched.record_of("n1").unwrap().waits_for;
    assert!(reason.ends_with("on n2 is not current yet"), "{reason}");
    f.step("n1", Input::Depart(sched::Departure::Stay));
    report(&mut f, true);
    voters.iter().for_each(|it| f.step(it, reboot.clone()));
    for _ in 0..2000 {
        f.run(S / 200);
        assert!(cleared(&f).len() <= 1);
    }
    let [first] = cleared(&f)[..] else { panic!("none is cleared") };
    f.leave(first);
    f.run(30 * S);
    assert_eq!(cleared(&f), [first]);
}
