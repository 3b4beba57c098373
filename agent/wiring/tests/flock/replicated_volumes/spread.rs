//! The moves that are offered to a primary whose voters share a rack.

use sched::volume::replicated::SpreadMove::{self, Secondary, Witness};

use super::*;

const TURN_MS: u64 = 20_000;
/// Of six nodes, n0 and n3 are in rack r0, n1 and n4 in r1, and n2 and n5 in r2.
const CLOSE_WITNESS: [&str; 3] = ["n0", "n1", "n3"];
const CLOSE_COPIES: [&str; 3] = ["n0", "n3", "n1"];

type Change = fn(&mut NodeRecord);

fn sicken(node: &mut NodeRecord) {
    node.condition_reasons = vec!["MemoryErrors".into()];
}

impl Flock {
    /// A calm flock in three racks, with a healthy volume on these nodes.
    fn with_voters(nodes: usize, layout: [&str; 3]) -> Self {
        let mut f = Self::new(nodes, 3);
        for name in f.up() {
            f.edit(&name, |it| {
                _ = Arc::make_mut(&mut it.features).insert(Demand::Drbd.feature(), 1)
            });
        }
        f.sign_replicated(None);
        f.lead(layout[0], layout[1], 1, true);
        f.run(60 * S);
        f
    }

    fn offer(&self, layout: [&str; 3], wall_ms: u64) -> Option<SpreadMove> {
        self.nodes["n0"].sched.replica_nodes(&owner(), layout, wall_ms).spread_move
    }

    /// The offer once the flock has had time to become calm after a change of these nodes.
    fn offer_after(nodes: &[&str], change: Change, layout: [&str; 3]) -> Option<SpreadMove> {
        let mut f = Self::with_voters(6, layout);
        nodes.iter().for_each(|node| f.edit(node, change));
        f.run(60 * S);
        f.offer(layout, 0)
    }
}

#[test]
fn every_layout_reaches_three_racks_in_one_move_or_two_and_then_stays() {
    let mut f = Flock::with_voters(6, CLOSE_WITNESS);
    let rack = |node: &String| node.as_bytes()[1] % 3;
    for (secondary, witness) in (1..6).flat_map(|s| (1..6).map(move |w| (s, w))) {
        let mut layout = [0, secondary, witness].map(|node| format!("n{node}"));
        let (copies_are_apart, mut moves) = (secondary != 3, 0);
        while secondary != witness && moves < 5 {
            f.lead("n0", &layout[1], 1, true);
            f.run(S);
            match f.offer([&layout[0], &layout[1], &layout[2]], 0) {
                Some(Witness(node)) => layout[2] = node,
                Some(Secondary(_)) if copies_are_apart => panic!("{layout:?} needs no new copy"),
                Some(Secondary(node)) => layout[1] = node,
                None => break,
            }
            moves += 1;
        }
        let racks = compact::BTreeSet::from_iter(layout.iter().map(rack));
        assert!(secondary == witness || (racks.len() == 3 && moves <= 2), "{layout:?} {moves}");
    }
}

#[test]
fn nothing_moves_until_the_flock_is_calm() {
    let mut f = Flock::with_voters(6, CLOSE_WITNESS);
    f.kill("n5");
    f.run(10 * S);
    assert_eq!(f.offer(CLOSE_WITNESS, 0), None);
    f.run(60 * S);
    assert_eq!(f.offer(CLOSE_WITNESS, 0), Some(Witness("n2".into())));
    f.kill("n3");
    f.run(90 * S);
    assert_eq!(f.offer(CLOSE_WITNESS, 0), None, "a dead voter waits for `replace-after`");
}

#[test]
fn nothing_moves_from_or_to_a_cordoned_node() {
    let cordon: Change = |it| it.availability = sched::record::CORDON.into();
    for nodes in [&["n0"][..], &["n1"], &["n3"], &["n2", "n5"]] {
        assert_eq!(Flock::offer_after(nodes, cordon, CLOSE_WITNESS), None, "{nodes:?}");
    }
    assert_eq!(Flock::offer_after(&["n2"], cordon, CLOSE_WITNESS), Some(Witness("n5".into())));
}

#[test]
fn a_node_without_a_label_is_no_rack() {
    let unlabel: Change = |it| _ = it.labels.remove("rack");
    assert_eq!(Flock::offer_after(&["n2", "n5"], unlabel, CLOSE_WITNESS), None);
    assert_eq!(
        Flock::offer_after(&["n2"], unlabel, ["n0", "n1", "n2"]),
        Some(Witness("n5".into()))
    );
}

#[test]
fn a_copy_moves_only_between_sound_and_idle_nodes() {
    let sick: Change = sicken;
    let damaged: Change = |it| it.replicas.values_mut().for_each(|it| it.error = "damaged".into());
    let copying: Change = |it| {
        let report = ReplicaReport { primary: "n0".into(), ..ReplicaReport::default() };
        it.replicas.insert(SET + 1, report);
    };
    assert_eq!(Flock::offer_after(&["n2"], sick, CLOSE_COPIES), Some(Secondary("n5".into())));
    assert_eq!(Flock::offer_after(&["n5"], sick, CLOSE_COPIES), Some(Secondary("n2".into())));
    assert_eq!(Flock::offer_after(&["n1", "n2", "n4", "n5"], sick, CLOSE_COPIES), None);
    for (node, change) in [("n0", sick), ("n0", damaged), ("n3", damaged), ("n0", copying)] {
        assert_eq!(Flock::offer_after(&[node], change, CLOSE_COPIES), None);
    }
}

#[test]
fn a_copy_stays_in_the_rack_to_which_its_app_is_bound() {
    let mut f = Flock::with_voters(6, CLOSE_COPIES);
    f.submit(&database("place = { require = [\"rack == r0\"] }"), false);
    f.run(60 * S);
    assert_eq!(f.offer(CLOSE_COPIES, 0), None);
}

#[test]
fn volumes_take_turns_to_move_a_copy() {
    let mut f = Flock::with_voters(6, CLOSE_COPIES);
    let turns = |f: &Flock| [0, 1].map(|turn| f.offer(CLOSE_COPIES, turn * TURN_MS).is_some());
    assert_eq!(turns(&f), [true, true]);
    f.edit("n0", |it| _ = it.replicas.insert(SET + 1, it.replicas[&SET].clone()));
    f.run(S);
    assert_eq!(turns(&f), [true, false]);
}

#[test]
fn new_copies_go_to_a_sick_node_last_and_never_to_one_that_is_due_to_be_away() {
    let mut f = Flock::with_voters(4, CLOSE_WITNESS);
    f.edit("n1", sicken);
    f.edit("n2", |it| it.away_until_ms = 5);
    f.run(S);
    let nodes = |wall_ms| f.nodes["n0"].sched.replica_nodes(&owner(), ["n0", "", ""], wall_ms);
    assert_eq!([nodes(4).copies, nodes(4).witnesses], [["n3", "n1"], ["n1", "n3"]]);
    assert_eq!(nodes(5).copies, ["n2", "n3", "n1"]);
}

#[test]
fn a_shared_rack_is_reported_only_in_a_flock_of_three_racks() {
    let mut f = Flock::with_voters(4, CLOSE_WITNESS);
    f.kill("n2");
    f.run(10 * S);
    let sched = &f.nodes["n0"].sched;
    assert_eq!(sched.shared_racks(SET, CLOSE_WITNESS), [Some("r0"), None, Some("r0")]);
    assert_eq!(sched.shared_racks(SET, ["n0", "n1", "n2"]), [None; 3]);
    f.forget("n2");
    f.run(S);
    assert_eq!(f.nodes["n0"].sched.shared_racks(SET, CLOSE_WITNESS), [None; 3]);
}
