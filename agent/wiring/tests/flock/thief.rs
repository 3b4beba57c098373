//! A stolen node: it sends anything in its own name, as often as it likes.

use sched::msg::{Message, Offer};
use sched::{ClaimRecord, ClaimState, Input, MemberState};

use crate::harness::{Flock, MS, S, app};

const APP: &str = "web";

/// Six replicas on seven nodes, for two minutes; then one node is stolen: the first, or the last,
/// in the app's ranking.
fn robbed(coordinates: bool, update: &str) -> (Flock, String) {
    let mut f = Flock::new(7, 7);
    f.submit(&app(APP, "replicas = 6", &format!("[update]\n{update}")), false);
    f.run(120 * S);
    f.whole(APP, 6);
    let ranked = f.ranked(APP);
    let thief = ranked[if coordinates { 0 } else { 6 }].clone();
    f.steal(&thief);
    (f, thief)
}

fn stop(claim: &str, term: u64) -> Message {
    Message::Stop { namespace: "default".into(), app: APP.into(), claim: claim.into(), term }
}

/// Tells every pod of the app to stop.
fn stop_all(f: &mut Flock, thief: &str, term: u64) {
    for node in f.honest() {
        let claims: Vec<String> = f.nodes[&node].pods.keys().cloned().collect();
        for claim in claims {
            f.say(thief, &node, &stop(&claim, term));
        }
    }
}

/// Says that every slot is served by the stolen node, since 1970.
fn claim_all(f: &mut Flock, thief: &str, template: u64, generation: u64) {
    for slot in 0..6 {
        let record = ClaimRecord {
            namespace: "default".into(),
            app: APP.into(),
            slot,
            generation,
            template,
            state: ClaimState::Running,
            ready: true,
            created_ms: 1,
            started_ms: 1,
            cpu_milli: 100,
            seq: u64::MAX,
            node: thief.into(),
            id: sched::record::claim_id(thief, u64::from(slot)),
            seat: slot,
            ..ClaimRecord::default()
        };
        f.overwrite(&sched::record::claim_key(thief, slot), Some(record), thief);
    }
}

/// Revokes its key: its records become void and its messages are dropped.
pub(crate) fn evict(f: &mut Flock, thief: &str) {
    f.nodes.get_mut(thief).unwrap().up = false;
    for key in f.keys("") {
        if key.split('/').any(|part| part == thief) {
            f.overwrite(&key, None, thief);
        }
    }
    for node in f.honest() {
        f.step(&node, Input::Member { name: thief, state: MemberState::Dead });
        f.step(&node, Input::Member { name: thief, state: MemberState::Forgotten });
    }
}

fn ready(f: &Flock) -> usize {
    f.honest().iter().map(|n| f.ready_on(n, APP) as usize).sum()
}

#[test]
fn a_stolen_coordinator_cannot_stop_healthy_pods() {
    let (mut f, thief) = robbed(true, "");
    let (before, starts) = (ready(&f), f.starts.len());
    for round in 0..100 {
        stop_all(&mut f, &thief, [1, 7, u64::MAX][round % 3]);
        f.run(100 * MS);
        assert_eq!(ready(&f), before);
    }
    evict(&mut f, &thief);
    f.run(20 * S);
    f.whole(APP, 6);
    assert_eq!(f.starts.len(), starts + 6 - before, "only what the thief had is started anew");
}

#[test]
fn claims_of_all_slots_since_1970_stop_nobody() {
    for coordinates in [false, true] {
        let (mut f, thief) = robbed(coordinates, "");
        let (before, starts) = (ready(&f), f.starts.len());
        let now = f.nodes[&f.honest()[0]].sched.claims().next().unwrap().clone();
        for _ in 0..60 {
            claim_all(&mut f, &thief, now.template, now.generation);
            stop_all(&mut f, &thief, 1 << 40);
            f.run(S);
            assert_eq!(ready(&f), before);
        }
        assert_eq!(f.starts.len(), starts);
        evict(&mut f, &thief);
        f.run(30 * S);
        f.whole(APP, 6);
    }
}

#[test]
fn offers_of_unwanted_slots_start_nothing() {
    let (mut f, thief) = robbed(true, "");
    let starts = f.starts.len();
    let status = f.nodes[&thief].sched.apps().next().unwrap();
    let (generation, template) = (status.generation, status.spec.unwrap().template());
    let thiefs: Vec<u32> = f.slots_on(&thief, APP);
    for id in 1..200 {
        for node in f.honest() {
            for (slot, generation) in
                [(id as u32 % 6, generation), (99, generation), (0, generation + 9)]
            {
                if thiefs.contains(&slot) {
                    continue;
                }
                let (namespace, app) = ("default".into(), APP.into());
                let term = 1 << 50;
                let id = id * 1000 + u64::from(slot);
                let offer = Offer { id, namespace, app, slot, generation, template, term };
                f.say(&thief, &node, &Message::Offer(offer));
            }
        }
        f.run(20 * MS);
    }
    f.run(5 * S);
    assert_eq!(f.starts.len(), starts);
    evict(&mut f, &thief);
    f.run(20 * S);
    f.whole(APP, 6);
}

/// During an update there is a reason to stop. The thief coordinates it, tells all to stop at once,
/// claims to have the new pods, and promises that they stay: it stands in for its even share of the
/// slots and no more.
#[test]
fn during_an_update_a_thief_stands_in_for_its_share_only() {
    let (mut f, thief) = robbed(true, "max_unavailable = 1\nmax_surge = 0");
    let before = ready(&f);
    let new = app(APP, "replicas = 6", "cpu = 0.2\n[update]\nmax_unavailable = 1\nmax_surge = 0");
    f.submit(&new, false);
    let mut lowest = before;
    for round in 0..300 {
        claim_all(&mut f, &thief, new.template(), 2);
        stop_all(&mut f, &thief, round);
        f.promise_all(&thief, 6);
        f.run(100 * MS);
        lowest = lowest.min(ready(&f));
    }
    assert!(lowest + 2 >= before.min(6), "{lowest} of {before}: budget 1, share 1");
    evict(&mut f, &thief);
    f.run(60 * S);
    f.whole(APP, 6);
}
