//! Admission of signed records.

use records::{Key, NodeLabels, Submission};

use crate::node::Images;
use crate::rig::{Rig, image, refusal, spec};

const APP: &str = "s/default/web";

/// The status and message of a refusal.
fn refused(result: Result<(), (u16, String)>) -> (u16, String) {
    result.unwrap_err()
}

#[test]
fn a_record_from_the_future_is_refused_with_both_clocks() {
    let mut rig = Rig::new();
    let body = rig.submission(&spec("web", "")).encode();
    let mut record = rig.operator.record(APP, None, Some(body));
    record.at_ms += 600_000;
    let (status, words) = rig.submit(record).unwrap_err();
    assert_eq!(status, 400);
    assert!(words.contains("ahead of the clock of n1") && words.contains("ms since 1970"));
    assert!(rig.pods().is_empty());
}

#[test]
fn a_record_without_a_valid_operator_signature_is_refused() {
    let mut rig = Rig::new();
    let body = rig.submission(&spec("web", "")).encode();
    let mut record = rig.operator.record(APP, None, Some(body.clone()));
    record.body = Some(rig.submission(&spec("web", "replicas = 9")).encode().into());
    let (status, words) = rig.submit(record).unwrap_err();
    assert!(status == 403 && words.contains("is invalid, or alice is not an operator"));

    let strangers = rig.dir.join("other");
    bundle::Bundle::create(&strangers, "other", "alice").unwrap();
    let other = identity::OperatorKey::open(&strangers).unwrap();
    let (status, _) = rig.submit(other.record(APP, None, Some(body))).unwrap_err();
    assert_eq!(status, 403);
    rig.settle();
    assert!(rig.cluster().apps.is_empty());
}

#[test]
fn submitting_twice_is_idempotent_and_a_stale_record_is_refused() {
    let mut rig = Rig::new();
    let body = rig.submission(&spec("web", "")).encode();
    let record = rig.operator.record(APP, None, Some(body));
    let (first, mut durable) = rig.submit(record.clone()).unwrap();
    rig.until("it is on the disk", |_| durable.try_recv().is_ok());
    let (second, mut at_once) = rig.submit(record.clone()).unwrap();
    assert_eq!(first.rev, second.rev);
    assert!(at_once.try_recv().is_ok(), "it is on the disk already");

    // An older record must not replace one that was stored in the meantime.
    let newer = rig.submission(&spec("web", "replicas = 2")).encode();
    rig.put(APP, Some(newer)).unwrap();
    let stale = rig.operator.record_at(record.rev - 1, APP, None, record.body.map(|b| b.to_vec()));
    let (status, words) = rig.submit(stale).unwrap_err();
    assert!(status == 409 && words.contains("has a newer version"), "{words}");
}

#[test]
fn malformed_records_are_refused_with_the_reason() {
    let mut rig = Rig::new();
    let good = rig.submission(&spec("web", ""));
    let not_pinned = Submission { images: Default::default(), ..good.clone() };
    let bad_spec = Submission { document: good.document.replace("image", "imgae"), ..good.clone() };
    for (key, body, status, words) in [
        (APP, b"\xff\xff".to_vec(), 400, "submission"),
        (APP, not_pinned.encode(), 400, "web:1 is not pinned"),
        (APP, bad_spec.encode(), 400, "`image` is missing in [[container]]"),
        ("s/shop/web", good.encode(), 400, "is for default/web, not shop/web"),
        ("t/web:1", image("db:1").encode(), 400, "for web:1 describes image db:1"),
        ("n/n1", vec![1], 400, "n/n1 is not a record that operators can write"),
        ("zz/of-a-later-build", vec![1], 400, "not a record that operators can write"),
    ] {
        let (is, said) = refused(rig.put(key, Some(body)));
        assert!(is == status && said.contains(words), "{key}: {is} {said}");
    }
    for (key, status, words) in [
        ("s/default/nosuch", 404, "no app default/nosuch in this flock"),
        ("t/nosuch:1", 404, "no image nosuch:1 in this flock"),
        ("k/n/n1", 409, "n1 cannot evict itself: send the request to another node"),
    ] {
        let (is, said) = refused(rig.put(key, None));
        assert!(is == status && said.contains(words), "{key}: {is} {said}");
    }
}

#[test]
fn the_last_name_of_an_image_stays_while_an_app_needs_it() {
    let mut rig = Rig::new();
    let name = image("web:1").reference;
    let second = name.replace("web:1", "web:stable");
    let record = image("web:1").encode();
    rig.put(&Key::ImageName(&name).to_string(), Some(record)).unwrap();
    rig.up(&spec("web", ""), 1);
    let (status, words) = refused(rig.put(&Key::ImageName(&name).to_string(), None));
    assert!(status == 409 && words.contains("stop it first: `quelea stop default/web`"), "{words}");
    let mut again = image("web:1");
    again.reference = second.clone();
    rig.put(&Key::ImageName(&second).to_string(), Some(again.encode())).unwrap();
    rig.put(&Key::ImageName(&name).to_string(), None).unwrap();
    assert_eq!(
        rig.part::<Images>().resolve("web:stable", rig.cluster()).unwrap().used_by,
        ["default/web"]
    );
    let (status, words) =
        rig.part::<Images>().resolve("web:1", rig.cluster()).map_err(refusal).unwrap_err();
    assert!(status == 404 && words.contains("the flock has 1 images, among them"), "{words}");
}

#[test]
fn operator_labels_override_those_of_the_file() {
    let mut rig = Rig::new();
    let labels = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        NodeLabels { labels: pairs.collect(), ..NodeLabels::default() }.encode()
    };
    let wants = spec("web", "[place]\nrequire = [\"disk == ssd\"]");
    rig.run(&wants).unwrap();
    rig.settle();
    assert!(rig.pods().is_empty(), "no node has the label");
    rig.put("l/n1", Some(labels(&[("disk", "ssd")]))).unwrap();
    rig.until("it is placed", |rig| rig.pods().iter().any(|pod| pod.ready));
    let view = rig.node_view("n1").unwrap();
    assert_eq!(
        (view.labels["disk"].as_str(), view.label_from["disk"].as_str()),
        ("ssd", "an operator")
    );
    let (status, words) = refused(rig.put("l/n1", Some(labels(&[("", "x")]))));
    assert!(status == 400 && words.contains("must have 1 to 63 bytes"), "{words}");
    rig.put("l/n1", None).unwrap();
    rig.until("it is gone", |rig| !rig.node_view("n1").unwrap().labels.contains_key("disk"));
}

#[test]
fn the_audit_log_says_what_a_record_changes() {
    let mut rig = Rig::new();
    let submission = rig.submission(&spec("web", ""));
    let deed = |rig: &Rig, body: Option<Vec<u8>>| {
        let last = rig.cluster().signed_record(APP);
        let deed = crate::node::admission::audit_action(
            &rig.operator.record(APP, last.as_ref(), body),
            rig.cluster(),
        )
        .unwrap();
        (deed.verb, deed.what, deed.before, deed.after)
    };
    let app = || "app/default/web".to_owned();
    assert_eq!(deed(&rig, Some(submission.encode())), ("run".into(), app(), 0, 1));
    rig.put(APP, Some(submission.encode())).unwrap();
    let stopped = Submission { stopped: true, generation: 2, ..submission.clone() };
    assert_eq!(deed(&rig, Some(stopped.encode())), ("stop".into(), app(), 1, 2));
    assert_eq!(deed(&rig, Some(submission.encode())).0, "sign anew");
    rig.put(APP, Some(stopped.encode())).unwrap();
    let started = Submission { generation: 3, ..submission };
    assert_eq!(deed(&rig, Some(started.encode())), ("start".into(), app(), 2, 3));
    assert_eq!(deed(&rig, None), ("delete".into(), app(), 2, 0));
}

#[test]
fn a_node_that_learns_of_its_removal_runs_no_pods() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let gone = rig.bundle.certify(records::Key::NodeKey(rig.cluster().name()), None).unwrap();
    rig.node.cluster.step_gossip(gossip::Input::PutSigned(gone), &mut rig.node.out);
    rig.until("its pod is gone", |rig| rig.machine.pods.is_empty());
    rig.run(&spec("other", "")).unwrap();
    rig.settle();
    assert!(rig.machine.pods.is_empty());
}
