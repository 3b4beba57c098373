//! When a primary replaces or moves a member.

use super::*;
use crate::{Device, Disk, Link, ReplicaReport, Resource, SpreadMove};

const S: u64 = 1_000_000;

fn member(node: &str) -> Member {
    Member { node: node.into(), token: node[1..].parse().unwrap(), port: 1 }
}

/// The primary n1 of a healthy volume with the secondary n2 and the witness n3; n4 is invited.
struct Primary {
    repairs: Repairs,
    layout: Layout,
    resource: Resource,
    /// n2, n3 and n4.
    peers: [Peer; 3],
    copy_nodes: Vec<String>,
    is_misplaced: bool,
    offer: Option<SpreadMove>,
    now_us: u64,
}

impl Primary {
    fn new() -> Self {
        let copy = |node| DataCopy { member: member(node), files: 1, attach: 7 };
        let layout = Layout {
            primary: copy("n1"),
            secondary: Some(copy("n2")),
            witness: Some(member("n3")),
            is_paired: true,
            ..Layout::first(member("n1"), 1, 1)
        };
        let peers = ["n2", "n3", "n4"].map(|node| {
            let report =
                ReplicaReport { member: member(node).token, epoch: 1, ..Default::default() };
            let (node, report) = (node.into(), Some(report));
            Peer { node, is_live: true, replace_after_ms: Some(60_000), is_away: false, report }
        });
        let (link, disk) = (Link::Connected, Disk::UpToDate);
        Self {
            repairs: Repairs::default(),
            layout,
            resource: Resource { attach: 7, link, disk, peer_disk: disk, ..Resource::default() },
            peers,
            copy_nodes: vec!["n4".into()],
            is_misplaced: false,
            offer: None,
            now_us: 0,
        }
    }

    fn offered(offer: SpreadMove) -> Self {
        Self { offer: Some(offer), ..Self::new() }
    }

    fn report(&mut self, peer: usize) -> &mut ReplicaReport {
        self.peers[peer].report.as_mut().unwrap()
    }

    /// The first step that the primary takes within this time; empty for none.
    fn within(&mut self, seconds: u64) -> String {
        let step = (0..seconds).find_map(|_| {
            self.now_us += S;
            let input = Input {
                now_us: self.now_us,
                device: Device { resource: Some(self.resource), ..Device::default() },
                is_wanted: true,
                size_bytes: 1,
                peers: &self.peers,
                copy_nodes: &self.copy_nodes,
                witness_nodes: &self.copy_nodes,
                is_misplaced: self.is_misplaced,
                spread_move: self.offer.as_ref(),
            };
            self.repairs.next(&self.layout, &input)
        });
        match step {
            None => String::new(),
            Some(Repair::Invite(node)) => format!("invite {node}"),
            Some(Repair::Secondary(layout) | Repair::Witness(layout)) => {
                Vec::from_iter(layout.voters().map(|voter| voter.node.as_str())).join(" ")
            }
        }
    }
}

/// The flock's view lags behind the layout.
#[test]
fn a_copy_that_has_just_moved_to_the_best_node_stays_there() {
    for (nodes, step) in [(["n5", "n2"], "invite n5"), (["n2", "n5"], "")] {
        let copy_nodes = nodes.map(String::from).into();
        assert_eq!(Primary { copy_nodes, is_misplaced: true, ..Primary::new() }.within(1), step);
    }
}

#[test]
fn a_member_is_replaced_only_after_its_planned_absence() {
    for (peer, replaced) in [(0, "n1 n4 n3"), (1, "n1 n2 n4")] {
        let mut primary = Primary::new();
        (primary.peers[peer].is_live, primary.peers[peer].is_away) = (false, true);
        assert_eq!(primary.within(3600), "");
        primary.peers[peer].is_away = false;
        assert_eq!(primary.within(5), "", "it may have returned");
        assert_eq!(primary.within(10), replaced, "`replace-after` does not begin anew");
    }
}

#[test]
fn a_plan_that_ends_early_leaves_the_rest_of_replace_after() {
    let mut primary = Primary::new();
    (primary.peers[0].is_live, primary.peers[0].is_away) = (false, true);
    primary.within(10);
    primary.peers[0].is_away = false;
    assert_eq!([primary.within(45), primary.within(10)], ["", "n1 n4 n3"]);
}

#[test]
fn a_planned_absence_keeps_a_misplaced_copy_but_not_a_broken_one() {
    let mut primary = Primary { is_misplaced: true, ..Primary::new() };
    primary.peers[0].is_away = true;
    assert_eq!(primary.within(600), "");
    primary.report(0).is_broken = true;
    assert_eq!(primary.within(25), "n1 n4 n3");
}

#[test]
fn a_witness_moves_once_its_successor_follows_and_the_offer_has_lasted() {
    let mut primary = Primary::offered(SpreadMove::Witness("n4".into()));
    primary.report(2).epoch = 0;
    assert_eq!(primary.within(1), "invite n4");
    primary.report(2).epoch = 1;
    assert_eq!(primary.within(3), "");
    let offer = primary.offer.take();
    primary.within(1);
    primary.offer = offer;
    assert_eq!([primary.within(4), primary.within(3)], ["", "n1 n2 n4"]);
}

#[test]
fn nothing_moves_unless_the_volume_is_healthy() {
    let faults: [fn(&mut Primary); 9] = [
        |it| it.peers[0].is_live = false,
        |it| it.peers[1].is_live = false,
        |it| it.peers[1].is_away = true,
        |it| it.report(1).member = 99,
        |it| it.report(1).epoch = 0,
        |it| it.report(0).is_broken = true,
        |it| it.resource.link = Link::Resyncing,
        |it| it.resource.attach = 8,
        |it| it.layout.secondary.as_mut().unwrap().attach = 0,
    ];
    for offer in [SpreadMove::Witness("n4".into()), SpreadMove::Secondary("n4".into())] {
        assert_ne!(Primary::offered(offer.clone()).within(15), "");
        for (number, fault) in faults.iter().enumerate() {
            let mut primary = Primary::offered(offer.clone());
            fault(&mut primary);
            assert_eq!(primary.within(15), "", "fault {number}");
        }
    }
}

#[test]
fn the_move_of_a_copy_outlasts_its_offer_and_is_not_repeated_within_an_hour() {
    let mut primary = Primary::offered(SpreadMove::Secondary("n3".into()));
    assert_eq!(primary.within(10), "n1 n3 n2");
    let (paired, offer) = (primary.layout.clone(), primary.offer.take());
    primary.layout = Layout { epoch: 2, ..paired.led_by(&member("n1"), 7, false) };
    assert_eq!(primary.within(1), "n1 n3 n2");
    primary.peers[1].is_live = false;
    assert_eq!(primary.within(1), "", "the old copy is paired again");
    (primary.layout, primary.offer) = (Layout { epoch: 4, ..paired }, offer);
    primary.peers[1].is_live = true;
    (0..2).for_each(|peer| primary.report(peer).epoch = 4);
    assert_eq!([primary.within(3590), primary.within(20)], ["", "n1 n3 n2"]);
}
