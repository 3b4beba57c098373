//! Ownership of pod addresses, including reused ones.

use std::net::Ipv4Addr;

use crate::node::Services;
use crate::rig::{Rig, spec};

/// The app that policy, DNS and traces see behind an address.
fn owner(rig: &Rig, ip: Ipv4Addr) -> Option<String> {
    let directory = rig.part::<Services>().directory();
    let has = |app: &netshim::names::directory::App| app.pods.iter().any(|pod| pod.ip == ip);
    let named = directory.apps.iter().find(|(_, app)| has(app)).map(|((_, app), _)| app.clone());
    let ruled = rig.node.services.rules.pods.contains_key(&ip);
    let traced = rig.node.services.trace(
        &ip.to_string(),
        "192.0.2.1",
        &Default::default(),
        rig.part(),
        rig.part(),
    );
    assert_eq!(named.is_some(), ruled, "rules and names differ about {ip}");
    assert_eq!(named.is_some(), traced.is_ok(), "a trace and names differ about {ip}");
    named
}

fn ip(rig: &Rig, app: &str) -> Ipv4Addr {
    rig.pods().iter().find(|pod| pod.app == app).unwrap().ip.parse().unwrap()
}

/// A node with one app that has rules, so that policy is active.
fn with_rules() -> Rig {
    let mut rig = Rig::new();
    rig.up(&spec("db", "[allow]\nfrom = [\"app == job\"]"), 1);
    rig
}

fn completed_job(rig: &mut Rig) -> Ipv4Addr {
    rig.run(&(spec("job", "") + "restart = \"never\"\n")).unwrap();
    rig.until("it runs", |rig| rig.pods().iter().any(|pod| pod.app == "job" && pod.ready));
    let had = ip(rig, "job");
    rig.until("it is known", |rig| owner(rig, had).as_deref() == Some("job"));
    rig.pod("job.0").end(0);
    rig.until("it is over", |rig| rig.pods().iter().any(|pod| pod.over));
    had
}

#[test]
fn an_address_has_no_owner_once_its_pod_has_ended() {
    let mut rig = with_rules();
    let had = completed_job(&mut rig);
    rig.until("nobody has it", |rig| owner(rig, had).is_none());
    assert!(!rig.part::<Services>().directory().client_namespaces.contains_key(&had));
}

#[test]
fn the_address_of_an_ended_pod_is_not_given_again_by_the_next_agent() {
    let mut rig = with_rules();
    let completed = completed_job(&mut rig);
    rig.run(&spec("short", "")).unwrap();
    rig.until("it runs", |rig| rig.pods().iter().any(|pod| pod.app == "short" && pod.ready));
    let deleted = ip(&rig, "short");
    rig.put("s/default/short", None).unwrap();
    rig.until("it is gone", |rig| rig.pods().len() == 2);
    for n in 0..2 {
        rig = rig.restart(|_| {});
        let app = format!("thief{n}");
        rig.run(&spec(&app, "")).unwrap();
        rig.until("it runs", |rig| rig.pods().iter().any(|pod| pod.app == app && pod.ready));
        let given = ip(&rig, &app);
        assert!(given != completed && given != deleted, "{given} had another pod");
        rig.until("it is known", |rig| owner(rig, given).as_ref() == Some(&app));
    }
}

/// Quarantines all free addresses as if pods of the app `other` had just had them.
fn exhaust(rig: &mut Rig) -> Vec<Ipv4Addr> {
    let addresses = rig.node.network.addresses.as_mut().unwrap();
    let free = Vec::from_iter(addresses.free());
    free.iter().for_each(|ip| addresses.quarantine(*ip, "default/other", u64::MAX / 2));
    free
}

fn waits(rig: &Rig, app: &str) -> bool {
    rig.why("default", app).is_some_and(|why| why.text.contains("waiting for a pod address"))
}

#[test]
fn a_pod_waits_for_an_address_and_holds_up_no_other() {
    let mut rig = Rig::new();
    let free = exhaust(&mut rig);
    for app in ["deleted", "web"] {
        rig.run(&spec(app, "")).unwrap();
        rig.until("it waits", |rig| waits(rig, app));
    }
    rig.put("s/default/deleted", None).unwrap();
    rig.run(&spec("other", "")).unwrap();
    rig.until("the former owner runs", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert!(waits(&rig, "web") && rig.machine.pods.len() == 1);

    let soon_us = rig.cluster().clock.now_us() + 100_000;
    let network = &mut rig.node.network;
    network.addresses.as_mut().unwrap().quarantine(free[0], "default/other", soon_us);
    network.address_queue.wake();
    rig.until("both run", |rig| rig.pods().iter().filter(|pod| pod.ready).count() == 2);
    assert_eq!((ip(&rig, "web"), rig.pods().len()), (free[0], 2));
    assert!(!waits(&rig, "web") && rig.events_of("PodFailed").is_empty(), "{}", rig.events());
}

#[test]
fn quarantine_and_waiting_outlast_the_agent() {
    let mut rig = Rig::new();
    rig.up(&spec("short", ""), 1);
    let had = ip(&rig, "short");
    exhaust(&mut rig);
    rig.put("s/default/short", None).unwrap();
    rig.until("it is gone", |rig| rig.pods().is_empty());
    rig.run(&spec("web", "")).unwrap();
    rig.until("it waits", |rig| waits(rig, "web"));
    rig = rig.restart(|_| {});
    rig.run(&spec("short", "")).unwrap();
    rig.until("the former owner runs", |rig| rig.pods().iter().any(|pod| pod.ready));
    rig.until("the other still waits", |rig| waits(rig, "web"));
    assert_eq!(ip(&rig, "short"), had);
    assert!(rig.events_of("PodFailed").is_empty(), "{}", rig.events());
}

/// Such a claim comes from a compromised node, or from one whose prefix was reassigned.
#[test]
fn a_node_cannot_claim_an_address_of_another() {
    let mut rig = with_rules();
    let db = ip(&rig, "db");
    rig.peer("n2", &[]).last_ip = Ipv4Addr::from(u32::from(db) - 1);
    rig.run(&spec("job", "[place]\nrequire = [\"node == n2\"]")).unwrap();
    rig.until("it says so", |rig| rig.pods().iter().any(|pod| pod.app == "job" && pod.ready));
    assert_eq!(ip(&rig, "job"), db);
    rig.settle();
    assert_eq!(owner(&rig, db).as_deref(), Some("db"));
    let directory = rig.part::<Services>().directory();
    assert!(directory.apps.iter().all(|((_, app), entry)| app == "db" || entry.pods.is_empty()));
}

/// The end of the earlier pod may arrive after its successor's start.
#[test]
fn of_two_claims_for_an_address_the_later_owns_it() {
    let mut rig = with_rules();
    rig.peer("n2", &[]);
    let on_n2 = "[place]\nrequire = [\"node == n2\"]";
    rig.up(&spec("old", on_n2), 2);
    let shared = ip(&rig, "old");
    rig.until("it is known", |rig| owner(rig, shared).as_deref() == Some("old"));
    rig.peers.get_mut("n2").unwrap().last_ip = Ipv4Addr::from(u32::from(shared) - 1);
    rig.up(&spec("young", on_n2), 3);
    rig.until("the later has it", |rig| owner(rig, shared).as_deref() == Some("young"));
    rig.put("s/default/young", None).unwrap();
    rig.until("the earlier has it again", |rig| owner(rig, shared).as_deref() == Some("old"));
}

#[test]
fn service_addresses_are_listed_whole_or_near_one() {
    let mut rig = with_rules();
    let address: Ipv4Addr = rig.submission(&spec("db", "")).address.parse().unwrap();
    let mut list = |query: &str| rig.json::<Vec<Ipv4Addr>>(&(client::routes::addresses() + query));
    let near = |bits: u32| format!("?near={}", Ipv4Addr::from(u32::from(address) ^ bits));
    assert_eq!(list(""), [address]);
    assert_eq!(list(&near(0xff)), [address]);
    assert!(list(&near(0x100)).is_empty());
}
