use super::*;
use crate::record::ClaimState;

const C: &str = "00000000000c";
const X: &str = "000000000001";
const Y: &str = "000000000002";

fn claim(node: &str, seq: u64, state: ClaimState) -> ClaimRecord {
    let (namespace, app) = ("d".to_owned(), "a".to_owned());
    let (id, node) = (C.to_owned(), node.to_owned());
    ClaimRecord { namespace, app, id, node, seq, state, cpu_milli: 10, ..ClaimRecord::default() }
}

#[test]
fn usage_follows_claims_in_any_order() {
    let mut v = View::new("me");
    assert!(v.put_claim(claim("n", 2, ClaimState::Running), Some(1)));
    assert!(!v.put_claim(claim("n", 1, ClaimState::Admitted), None), "older");
    assert_eq!(v.nodes["n"].used.cpu_milli, 10);
    assert!(v.put_claim(claim("n", 3, ClaimState::Failed), None));
    assert_eq!(v.nodes["n"].used, Amounts::default(), "failed holds nothing");
    v.put_claim(claim("n", 4, ClaimState::Running), None);
    v.drop_claim(C, true);
    assert_eq!(v.nodes["n"].used, Amounts::default());
    assert!(!v.put_claim(claim("n", 9, ClaimState::Running), None), "gone for good");
    assert_eq!(v.claims_of(&AppKey::new("d", "a")).count(), 0);
}

#[test]
fn ended_claims_are_bounded_by_age_and_by_count() {
    let (mut v, id) = (View::new("me"), |n: u64| format!("{n:012x}"));
    for minute in 0..100 {
        v.now_us = minute * 60_000_000;
        v.drop_claim(&id(minute), true);
    }
    assert_eq!((v.gone.len(), v.dropped(&id(88)), v.dropped(&id(89))), (11, false, true));
    (100..5_000).for_each(|n| drop(v.drop_claim(&id(n), true)));
    assert_eq!((v.gone.len(), v.gone_order.len()), (GONE_MAX, GONE_MAX));
}

#[test]
fn a_seat_that_is_used_again_drops_its_last_claim() {
    let mut v = View::new("me");
    let named = |id: &str, seat| {
        let id = id.to_owned();
        ClaimRecord { id, seat, ..claim("n", 1, ClaimState::Running) }
    };
    let has = |v: &View| v.claims().map(|c| c.record.id.clone()).collect::<Vec<_>>();
    v.set_seat(0, "n", 0, Some(X), true);
    v.put_claim(named(X, 0), None);
    // The next pod of the seat is heard of before the map says so.
    v.put_claim(named(Y, 0), Some(5));
    assert_eq!((has(&v), v.stale_unconfirmed(6)), (vec![X.into(), Y.into()], vec![Y.into()]));
    let left = v.set_seat(0, "n", 0, Some(Y), true).unwrap();
    v.put_claim(named(Y, 0), None);
    assert_eq!((left.id, has(&v)), (X.into(), vec![Y.into()]));
    assert!(!v.put_claim(named(X, 0), Some(9)), "a late word of it");
    assert!(!v.has_unconfirmed());
    v.set_seat(0, "n", 0, None, true);
    assert_eq!(has(&v), Vec::<String>::new());
}

#[test]
fn a_claim_that_the_map_has_again_counts_again() {
    let mut v = View::new("me");
    let running = |seq| claim("n", seq, ClaimState::Running);
    v.set_seat(0, "n", 0, Some(C), true);
    assert!(v.put_claim(running(1), None));
    // Its node says that it is gone, and an older record arrives.
    v.drop_claim(C, true);
    assert!(!v.put_claim(running(2), None));
    // So does the map; a late message changes nothing, a record that is newer than the deletion
    // does.
    v.set_seat(0, "n", 0, None, true);
    assert!(!v.put_claim(running(3), Some(5)));
    v.set_seat(0, "n", 0, Some(C), true);
    assert!(v.put_claim(running(3), None));
    assert!(v.claim(C).is_some());
}

#[test]
fn a_claim_known_only_from_the_map_follows_it() {
    let mut v = View::new("me");
    v.put_claim(claim("n", u64::MAX, ClaimState::Running), None);
    assert!(v.put_claim(claim("n", 0, ClaimState::Completed), None));
}

#[test]
fn a_finished_claim_that_the_map_never_deletes_counts_again() {
    for (is_report_first, is_deleted) in [(true, false), (false, false), (false, true)] {
        let mut v = View::new("me");
        v.set_seat(0, "n", 0, Some(C), true);
        if is_report_first {
            v.drop_claim(C, true);
        }
        v.put_claim(claim("n", 3, ClaimState::Completed), None);
        v.drop_claim(C, true);
        if is_deleted {
            v.set_seat(0, "n", 0, None, true);
        }
        assert!(v.pop_undeleted().is_none(), "the deletion may be on its way");
        v.now_us = 30_000_000;
        let counts = v.pop_undeleted().is_some_and(|record| v.put_claim(record, None));
        assert_eq!((counts, v.has_unconfirmed()), (!is_deleted, false));
    }
}

#[test]
fn departed_nodes_count_towards_the_majority_once_others_are_lost() {
    let mut v = View::new("me");
    for name in ["a", "b", "c"] {
        v.member(0, name, MemberState::Alive).unwrap();
    }
    v.member(0, "a", MemberState::Left).unwrap();
    assert_eq!((v.live(), v.voters()), (3, 3), "one machine starts anew: the others go on");
    v.member(0, "b", MemberState::Dead).unwrap();
    assert_eq!((v.live(), v.voters()), (2, 4), "or both are on the other side");
    assert_eq!(v.voters_until(), Some(DEPARTED_US));
    v.now_us = DEPARTED_US;
    assert_eq!((v.live(), v.voters(), v.voters_until()), (2, 3, None));
}

#[test]
fn a_leave_that_was_not_witnessed_still_counts_for_the_majority() {
    let mut v = View::new("me");
    for (name, state) in [
        ("a", MemberState::Dead),
        ("b", MemberState::Dead),
        ("b", MemberState::Left),
        ("c", MemberState::Left),
    ] {
        v.member(0, name, state).unwrap();
    }
    assert_eq!((v.roster(), v.voters()), (2, 4));
}

#[test]
fn roster_shrinks_only_by_leave_and_forget() {
    let mut v = View::new("me");
    for name in ["a", "b"] {
        v.member(0, name, MemberState::Alive).unwrap();
    }
    v.member(0, "a", MemberState::Dead).unwrap();
    assert_eq!((v.live(), v.roster()), (2, 3));
    v.member(0, "a", MemberState::Forgotten).unwrap();
    assert_eq!((v.live(), v.roster()), (2, 2));
    v.member(0, "b", MemberState::Left).unwrap();
    assert_eq!((v.live(), v.roster()), (1, 1));
    assert!(v.member(0, "b", MemberState::Left).is_err(), "unchanged");
}
