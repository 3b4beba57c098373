use compact::BTreeMap;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::message::Accusers;
use crate::outbox::Outbox;
use crate::swim::tests::{NAMES, TestUpdate, addr, apply_all, swim, updates};

const S: u64 = 1_000_000;

fn act<R>(
    swim: &mut Swim,
    now_us: u64,
    act: impl FnOnce(&mut Swim, &mut Ctx<'_>) -> R,
) -> (R, Vec<Event>) {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let (mut net, mut out) = (Outbox::default(), Vec::new());
    let mut ctx = Ctx { now_us, rng: &mut rng, net: &mut net, out: &mut out };
    let result = act(swim, &mut ctx);
    let event = |o| match o {
        Output::Event(event) => Some(event),
        _ => None,
    };
    (result, out.into_iter().filter_map(event).collect())
}

/// Encodes hints as a peer would, and delivers them.
fn hint(swim: &mut Swim, now_us: u64, hints: &[(&str, u64, u64, Status)]) -> Vec<Event> {
    let mut bytes = Vec::new();
    for (name, generation, incarnation, status) in hints {
        Update {
            nid: Nid::of(name),
            full: Some((name, addr(*generation as u16))),
            generation: *generation,
            incarnation: *incarnation,
            status: *status,
            accusers: Accusers::default(),
            proof: None,
        }
        .write(&mut bytes);
    }
    act(swim, now_us, |swim, ctx| swim.on_hints(Reader::new(&bytes), ctx)).1
}

fn hints_of(updates: &[TestUpdate]) -> Vec<(&'static str, u64, u64, Status)> {
    let names = |member: usize| NAMES.get(member).copied().unwrap_or("me");
    updates.iter().map(|n| (names(n.0), n.1, n.2, n.3)).collect()
}

/// The state of all confirmed members.
fn confirmed(swim: &Swim) -> BTreeMap<Nid, (Member, bool)> {
    let known = swim.table.iter().filter(|(_, e)| !e.unconfirmed);
    known.map(|(nid, e)| (nid, (e.member.clone(), e.suspicion.is_some()))).collect()
}

proptest! {
    /// No hint changes a confirmed member, starts a suspicion or is broadcast.
    #[test]
    fn hint_changes_no_confirmed_member(
        known in proptest::collection::vec(updates(4), 0..20),
        hints in proptest::collection::vec((0..4usize, 1..5u64, 0..5u64, updates(4)), 0..20),
    ) {
        let mut swim = swim();
        apply_all(&mut swim, &known);
        let (before, live) = (confirmed(&swim), swim.table.live().to_vec());
        let queued = swim.queue.is_empty();
        let hints: Vec<TestUpdate> = hints.into_iter().map(|(member, g, i, n)| (member, g, i, n.3, false)).collect();
        let events = hint(&mut swim, 6, &hints_of(&hints));
        prop_assert_eq!(confirmed(&swim), before.clone());
        prop_assert_eq!(swim.table.live(), &live[..]);
        prop_assert_eq!(swim.queue.is_empty(), queued);
        for event in events {
            let Event::Member(m) = event else { return Err(TestCaseError::fail("only introductions")) };
            prop_assert!(!m.state.is_live());
            prop_assert!(!before.contains_key(&Nid::of(&m.name)));
        }
    }

    /// The same hints in any order, with any duplicates, give the same view.
    #[test]
    fn hints_merge(hints in proptest::collection::vec(updates(4), 0..20), seed in any::<u64>()) {
        let mut shuffled = hints.clone();
        shuffled.extend_from_slice(&hints);
        shuffled.sort_by_key(|n| crate::wire::mix(n.1 << 20 | n.2 << 10 | n.0 as u64, seed));
        let (mut a, mut b) = (swim(), swim());
        hint(&mut a, 5, &hints_of(&hints));
        hint(&mut b, 5, &hints_of(&shuffled));
        prop_assert_eq!(a.table.view(), b.table.view());
    }

    /// An update has the same result with and without an earlier hint.
    #[test]
    fn update_overrides_a_hint(hints in proptest::collection::vec(updates(4), 1..8), said in updates(4)) {
        let (mut a, mut b) = (swim(), swim());
        // This holds only for hints of the same or an earlier incarnation.
        let hints: Vec<TestUpdate> = hints.into_iter().map(|n| (n.0, n.1.min(said.1), 0, n.3, false)).collect();
        hint(&mut a, 5, &hints_of(&hints));
        apply_all(&mut a, &[said]);
        apply_all(&mut b, &[said]);
        let nid = Nid::of(NAMES[said.0]);
        let of = |swim: &Swim| swim.table.get(nid).map(|e| (e.member.clone(), e.unconfirmed, e.suspicion.is_some()));
        prop_assert_eq!(of(&a), of(&b));
    }
}

#[test]
fn hint_does_not_restore_a_forgotten_member() {
    let mut swim = swim();
    apply_all(&mut swim, &[(0, 1, 2, Status::Left, false)]);
    assert!(act(&mut swim, 6, |swim, ctx| swim.forget(Nid::of("a"), ctx)).0);
    assert_eq!(hint(&mut swim, 7, &[("a", 1, 0, Status::Dead), ("a", 1, 2, Status::Dead)]), []);
    assert!(swim.table.get(Nid::of("a")).is_none());
    hint(&mut swim, 8, &[("a", 2, 0, Status::Dead)]);
    assert!(swim.table.get(Nid::of("a")).is_some_and(|e| e.unconfirmed), "a later boot was seen");
}

/// Nodes may have forgotten different incarnations of a member. A short update never adds one.
#[test]
fn short_updates_do_not_restore_a_forgotten_member() {
    let mut swim = swim();
    apply_all(&mut swim, &[(0, 1, 1, Status::Left, false)]);
    assert!(act(&mut swim, 6, |swim, ctx| swim.forget(Nid::of("a"), ctx)).0);
    for status in [Status::Forgotten, Status::Dead] {
        let (nid, full, accusers) = (Nid::of("a"), None, Accusers::default());
        let incarnation = if status == Status::Dead { 3 } else { 2 };
        let update =
            Update { nid, full, generation: 1, incarnation, status, accusers, proof: None };
        act(&mut swim, 7, |swim, ctx| swim.apply(&update, ctx));
    }
    assert_eq!(swim.forgotten.get(&Nid::of("a")), Some(&(1, 2)));
    assert_eq!(hint(&mut swim, 8, &[("a", 1, 2, Status::Dead)]), []);
    assert!(swim.table.get(Nid::of("a")).is_none());
    apply_all(&mut swim, &[(0, 1, 3, Status::Alive, false)]);
    assert!(swim.table.get(Nid::of("a")).is_some(), "it stepped above that itself");
    assert!(swim.forgotten.is_empty());
}

#[test]
fn hint_flood_is_bounded_and_evicted_without_broadcasts() {
    let mut swim = swim();
    apply_all(&mut swim, &[(0, 1, 0, Status::Dead, false)]);
    let names: Vec<String> = (0..MEMBERS_MAX + 100).map(|n| format!("forged-{n}")).collect();
    let hints: Vec<_> = names.iter().map(|n| (n.as_str(), 1, 0, Status::Dead)).collect();
    let events = hint(&mut swim, 6, &hints);
    assert_eq!(swim.table.len(), MEMBERS_MAX);
    assert_eq!(events.len(), MEMBERS_MAX - 2);
    let events = apply_all(&mut swim, &[(1, 1, 0, Status::Alive, false)]);
    assert!(matches!(&events[..], [Event::Member(m)] if *m.name == *"b"), "{events:?}");
    assert!(swim.table.get(Nid::of("a")).is_some(), "whose death is known is not the first to go");
    assert_eq!(swim.table.len(), MEMBERS_MAX);
    assert!(swim.forgotten.is_empty(), "nobody else is told to forget");
}

#[test]
fn unconfirmed_member_is_dead_after_a_minute() {
    let mut swim = swim();
    hint(&mut swim, S, &[("a", 1, 0, Status::Dead)]);
    hint(&mut swim, 40 * S, &[("b", 1, 0, Status::Left)]);
    hint(&mut swim, 50 * S, &[("a", 1, 0, Status::Dead)]);
    let mut unconfirmed = |now_us| {
        let due: Vec<Timer> =
            std::iter::from_fn(|| swim.timers.pop(now_us)).map(|(_, timer)| timer).collect();
        let events = match due[..] {
            [] => vec![],
            [Timer::Unconfirmed] => {
                act(&mut swim, now_us, |swim, ctx| swim.expire_unconfirmed(ctx)).1
            }
            _ => panic!("{due:?}"),
        };
        let kept: Vec<bool> = ["a", "b"]
            .iter()
            .map(|n| swim.table.get(Nid::of(n)).is_some_and(|e| e.unconfirmed))
            .collect();
        (events.len(), kept)
    };
    assert_eq!(unconfirmed(60 * S), (0, vec![true, true]));
    assert_eq!(unconfirmed(61 * S), (1, vec![false, true]));
    assert_eq!(unconfirmed(99 * S), (0, vec![false, true]));
    assert_eq!(unconfirmed(100 * S), (1, vec![false, false]));
    assert_eq!(unconfirmed(1000 * S), (0, vec![false, false]));
}
