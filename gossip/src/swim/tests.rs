use std::net::SocketAddr;

use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::config::Profile;
use crate::member::State;
use crate::message::{Accusers, Status, Update};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

pub(super) fn swim() -> Swim {
    let me = Member {
        name: "me".into(),
        addr: addr(1),
        generation: 1,
        incarnation: 0,
        state: State::Alive,
        rtt_us: 0,
    };
    Swim::new(
        me,
        Timing::of(Profile::Lan),
        Join::new(&[], None),
        std::sync::Arc::new(crate::TrustAll),
    )
}

pub(super) fn addr(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

pub(super) type TestUpdate = (usize, u64, u64, Status, bool);

prop_compose! {
    pub(super) fn updates(worst: usize)(
        member in 0..NAMES.len(),
        generation in 1..3u64,
        incarnation in 0..3u64,
        status in 0..worst,
        accused in any::<bool>(),
    ) -> TestUpdate {
        let statuses = [Status::Alive, Status::Left, Status::Suspect, Status::Dead];
        (member, generation, incarnation, statuses[status], accused)
    }
}

pub(super) fn apply_all(swim: &mut Swim, updates: &[TestUpdate]) -> Vec<Event> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut net = Outbox::default();
    let mut out = Vec::new();
    for (member, generation, incarnation, status, accused) in updates {
        let name = NAMES[*member];
        let accusers = if *accused { Accusers::one(Nid(7)) } else { Accusers::default() };
        let update = Update {
            nid: Nid::of(name),
            full: Some((name, addr(*generation as u16))),
            generation: *generation,
            incarnation: *incarnation,
            status: *status,
            accusers,
            proof: None,
        };
        let mut ctx = Ctx { now_us: 5, rng: &mut rng, net: &mut net, out: &mut out };
        swim.apply(&update, &mut ctx);
    }
    let event = |o| match o {
        Output::Event(event) => Some(event),
        _ => None,
    };
    out.into_iter().filter_map(event).collect()
}

fn places(swim: &Swim) -> Vec<(String, u64, u64, SocketAddr)> {
    let place = |m: &Member| (m.name.to_string(), m.generation, m.incarnation, m.addr);
    swim.table.others().map(|(_, e)| place(&e.member)).collect()
}

proptest! {
    /// Without accusations the view is a join semilattice: order and repetition do not matter at
    /// all.
    #[test]
    fn views_merge(updates in proptest::collection::vec(updates(2), 0..30), seed in any::<u64>()) {
        let mut shuffled = updates.clone();
        shuffled.extend_from_slice(&updates);
        shuffled.sort_by_key(|n| crate::wire::mix(n.1 << 20 | n.2 << 10 | n.0 as u64, seed));
        let (mut a, mut b) = (swim(), swim());
        apply_all(&mut a, &updates);
        apply_all(&mut b, &shuffled);
        prop_assert_eq!(a.table.view(), b.table.view());
        prop_assert_eq!(places(&a), places(&b));
    }

    /// With accusations, deaths depend on local probes, but incarnations still converge.
    #[test]
    fn incarnations_merge(updates in proptest::collection::vec(updates(4), 0..30), seed in any::<u64>()) {
        let mut shuffled = updates.clone();
        shuffled.sort_by_key(|n| crate::wire::mix(n.1 << 20 | n.2 << 10 | n.0 as u64, seed));
        let (mut a, mut b) = (swim(), swim());
        apply_all(&mut a, &updates);
        apply_all(&mut b, &shuffled);
        prop_assert_eq!(places(&a), places(&b));
        let view = a.table.view();
        let again: Vec<TestUpdate> = updates.iter().filter(|n| n.3 != Status::Dead).copied().collect();
        apply_all(&mut a, &again);
        prop_assert_eq!(a.table.view(), view, "said again it changes nothing");
    }

    /// The hashes and the live list match the table after any sequence of updates.
    #[test]
    fn hashes_and_live_list_match_the_table(updates in proptest::collection::vec(updates(4), 0..40)) {
        let mut swim = swim();
        apply_all(&mut swim, &updates);
        let mut fresh = Table::new(swim.table.me().clone());
        for (nid, entry) in swim.table.others() {
            fresh.insert(nid, entry.member.clone(), false, 0);
        }
        prop_assert_eq!(fresh.view(), swim.table.view());
        prop_assert_eq!(fresh.digest(), swim.table.digest());
        let mut live = swim.table.live().to_vec();
        live.sort();
        let expected: Vec<Nid> = swim
            .table
            .others()
            .filter(|(_, e)| e.member.state.is_live())
            .map(|(nid, _)| nid)
            .collect();
        prop_assert_eq!(live, expected);
        for (_, entry) in swim.table.others() {
            prop_assert_eq!(entry.suspicion.is_some(), entry.member.state == State::Suspect);
        }
    }
}

#[test]
fn current_accusations_are_refuted_and_stale_ones_ignored() {
    let mut swim = swim();
    let mut say = |generation, incarnation, status| {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let (mut net, mut out) = (Outbox::default(), Vec::new());
        let mut ctx = Ctx { now_us: 5, rng: &mut rng, net: &mut net, out: &mut out };
        let (nid, full, accusers) = (Nid::of("me"), None, Accusers::default());
        let update = Update { nid, full, generation, incarnation, status, accusers, proof: None };
        swim.apply(&update, &mut ctx);
        (swim.table.me().generation, swim.table.me().incarnation)
    };
    assert_eq!(say(1, 0, Status::Suspect), (1, 1));
    assert_eq!(say(1, 0, Status::Dead), (1, 1), "already refuted");
    assert_eq!(say(1, 1, Status::Alive), (1, 1));
    assert_eq!(say(1, 1, Status::Forgotten), (1, 2));
    assert_eq!(say(1, 9, Status::Left), (1, 10));
    assert_eq!(say(0, 99, Status::Dead), (1, 10), "a stale generation");
    assert_eq!(say(4, 0, Status::Alive), (5, 0), "our counter was lost");
}

#[test]
fn own_death_is_reported_once_even_after_refuting() {
    let mut swim = swim();
    apply_all(&mut swim, &[(0, 1, 0, Status::Alive, false)]);
    let mut held_dead = |member: &str, generation, incarnation, status| {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let (mut net, mut out) = (Outbox::default(), Vec::new());
        let mut ctx = Ctx { now_us: 5, rng: &mut rng, net: &mut net, out: &mut out };
        let (nid, full, accusers) = (Nid::of("me"), None, Accusers::default());
        let update = Update { nid, full, generation, incarnation, status, accusers, proof: None };
        swim.sender = Some(Nid::of(member));
        swim.apply(&update, &mut ctx);
        out.iter().filter(|o| matches!(o, Output::Event(Event::DeclaredDead))).count()
    };
    assert_eq!(held_dead("a", 1, 0, Status::Suspect), 0);
    assert_eq!(held_dead("a", 1, 0, Status::Dead), 1, "refuted from the same backlog");
    assert_eq!(held_dead("a", 1, 0, Status::Dead), 0, "the same death");
    assert_eq!(held_dead("a", 1, 1, Status::Dead), 1, "another");
    assert_eq!(held_dead("a", 0, 9, Status::Dead), 0, "of a stale generation");
    assert_eq!(held_dead("unknown", 1, 7, Status::Dead), 0, "from beyond a cut");
    assert_eq!(held_dead("a", 1, 7, Status::Dead), 0, "it was already seen");
}

#[test]
fn death_report_about_an_alive_member_only_starts_a_suspicion() {
    let mut swim = swim();
    apply_all(&mut swim, &[(0, 1, 0, Status::Alive, false), (1, 1, 0, Status::Alive, false)]);
    let dead = (0, 1, 0, Status::Dead, false);
    apply_all(&mut swim, &[dead, dead]);
    let state = |swim: &Swim, member: &str| swim.table.get(Nid::of(member)).map(|e| e.member.state);
    assert_eq!(state(&swim, "a"), Some(State::Suspect));
    // A suspicion with an accuser can be ended by another node's death report.
    apply_all(&mut swim, &[(1, 1, 0, Status::Suspect, true), (1, 1, 0, Status::Dead, false)]);
    assert_eq!(state(&swim, "b"), Some(State::Dead));
}
