//! Signed records: submitted, planned, read back.

use axum::http::Method;
use client::types::{Change, Records, SubmitResponse};
use identity::tls::Caller;

use crate::rig::{Rig, spec};

const APP: &str = "s/default/web";

fn post(rig: &mut Rig, path: &str, body: Vec<u8>) -> (u16, String) {
    let alice = rig.caller("alice");
    rig.call(Method::POST, path, alice, body)
}

/// Signs this spec as the next version.
fn sign(rig: &Rig, more: &str) -> Vec<u8> {
    let body = rig.submission(&spec("web", more)).encode();
    let last = rig.cluster().signed_record(APP);
    rig.operator.record(APP, last.as_ref(), Some(body)).encode()
}

#[test]
fn a_record_is_acknowledged_once_it_is_on_the_disk() {
    let mut rig = Rig::new();
    let record = sign(&rig, "");
    let (status, said) = post(&mut rig, "/v1/records", record.clone());
    assert_eq!(status, 200, "{said}");
    let accepted: SubmitResponse = serde_json::from_str(&said).unwrap();
    assert_eq!(accepted.node, "n1");
    // A repeated submission is audited once.
    assert_eq!(post(&mut rig, "/v1/records", record).0, 200);
    rig.until("it is written down", |rig| !rig.json::<Vec<Change>>("/v1/audit").is_empty());
    let changes: Vec<Change> = rig.json("/v1/audit");
    let deeds: Vec<&str> = changes.iter().map(|change| change.verb.as_str()).collect();
    assert_eq!((deeds, changes[0].what.as_str()), (vec!["run"], "app/default/web"));

    let (status, said) = post(&mut rig, "/v1/records", b"{}".to_vec());
    assert!(status == 400 && said.contains("expected a signed record"), "{said}");
    let (status, said) = post(&mut rig, "/v1/records", vec![0; 70_000]);
    assert!(status == 413, "{said}");
}

#[test]
fn a_plan_says_what_would_change_and_changes_nothing() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let wanted = rig.submission(&spec("web", "replicas = 3")).encode();
    let (status, said) = post(&mut rig, "/v1/plan", wanted);
    assert_eq!(status, 200, "{said}");
    let plan: sched::Plan = serde_json::from_str(&said).unwrap();
    assert_eq!((plan.stay, plan.end, plan.start["n1"]), (1, 0, 2));
    rig.settle();
    assert_eq!(rig.pods().len(), 1);
    assert_eq!(post(&mut rig, "/v1/plan", vec![9]).0, 400);
}

#[test]
fn pods_of_a_restarted_app_stay_in_the_plan_of_its_spec() {
    let mut rig = Rig::new();
    let wanted = rig.submission(&spec("web", ""));
    let restarted = records::Submission { restarted_ms: 7, ..wanted.clone() };
    rig.put("s/default/web", Some(restarted.encode())).unwrap();
    rig.until("it runs", |rig| rig.pods().len() == 1);
    let plan: sched::Plan =
        serde_json::from_str(&post(&mut rig, "/v1/plan", wanted.encode()).1).unwrap();
    assert_eq!((plan.stay, plan.end), (1, 0));
}

#[test]
fn versions_of_an_app_are_kept_and_read_back_as_they_were_signed() {
    let mut rig = Rig::new();
    for more in ["", "replicas = 2", "replicas = 3"] {
        let record = sign(&rig, more);
        assert_eq!(post(&mut rig, "/v1/records", record).0, 200);
    }
    let decoded = |records: &Records| -> Vec<gossip::Record> {
        let bytes = records.records.iter().map(|text| identity::hex::decode(text).unwrap());
        bytes.map(|bytes| gossip::Record::decode(&bytes).unwrap()).collect()
    };
    rig.until("all three are kept", |rig| {
        rig.json::<Records>("/v1/apps/default/web/history").records.len() == 3
    });
    let history: Records = rig.json("/v1/apps/default/web/history");
    let revs: Vec<u64> = decoded(&history).iter().map(|record| record.rev).collect();
    assert!(revs.is_sorted() && revs[0] < revs[2]);

    let newest: Records = rig.json("/v1/records?prefix=s/");
    assert_eq!(decoded(&newest)[0].rev, revs[2]);
    let after: Records = rig.json(&format!("/v1/records?prefix=s/&after={APP}"));
    assert!(after.records.is_empty() && !after.cut);
    let (status, _) = rig.call(Method::GET, "/v1/records?prefix=s/", Caller::Root, vec![]);
    assert_eq!(status, 200);
}

#[test]
fn keys_of_secrets_are_handed_to_nodes_that_joined_later() {
    use records::sealed::{Bind, Circle, Rule, SealedValue, WrappedKeys, seal};

    let mut rig = Rig::new();
    let rev = rig.operator.next_rev(None);
    let bind = Bind { namespace: "default", name: "db", generation: rev };
    let circle = Circle(vec![Rule::Labels(Default::default())]);
    let readers = circle.readers("default", &rig.shared.trust).unwrap();
    let (sealed, _) = seal(b"hunter2", circle, &readers, &bind).unwrap();
    let record = rig.operator.record_at(rev, "x/default/db", None, Some(sealed.encode()));
    rig.submit(record).unwrap();
    rig.peer("n2", &[]);
    let n2 = rig.caller("n2");
    let path = "/v1/shares/default/db";
    let (status, bytes) = rig.call_for_bytes(Method::GET, path, n2, vec![]);
    assert_eq!(status, 200);
    let keys = WrappedKeys::decode(&bytes).unwrap();
    let secret =
        identity::Credentials::open(&rig.dir.join("n2")).unwrap().sealing_secret().unwrap();
    let sealed = SealedValue::decode(&sealed.encode()).unwrap();
    assert!(sealed.open(&[], &secret, &bind).is_err(), "it was sealed before n2 was there");
    assert_eq!(sealed.open(&[keys], &secret, &bind).unwrap().as_bytes(), b"hunter2");
    // Only nodes get keys; operators have their own.
    let (alice, n2) = (rig.caller("alice"), rig.caller("n2"));
    assert_eq!(rig.call(Method::GET, path, alice, vec![]).0, 403);
    assert_eq!(rig.call(Method::GET, "/v1/shares/default/nosuch", n2, vec![]).0, 404);
}
