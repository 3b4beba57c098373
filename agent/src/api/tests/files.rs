//! The receiving side of volume transfers.

use axum::http::Method;
use identity::tls::Caller;
use records::Submission;
use sched::record::data_hash;
use storage::volumes::send::Sender;

use crate::rig::{Rig, kv};

/// n2 has the volumes of `kv.0`. The app is stopped, so that no other node creates any.
fn flock() -> (Rig, Caller) {
    let mut rig = Rig::new();
    let stopped = Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    let record = &mut rig.peer("n2", &[]).record;
    (record.data, record.epochs) = (vec![data_hash("default", "kv", 0)], vec![4]);
    rig.publish_peer("n2");
    let n2 = rig.caller("n2");
    (rig, n2)
}

/// The stream of a pass over a directory with one file.
fn pass(rig: &Rig, sender: &mut Sender, text: &str) -> Vec<u8> {
    let dir = rig.dir.join("theirs");
    std::fs::create_dir_all(dir.join("data")).unwrap();
    std::fs::write(dir.join("data/file"), text).unwrap();
    let mut sent = Vec::new();
    let mut give = |bytes: Vec<u8>| {
        sent.extend(bytes);
        Ok(())
    };
    sender.pass(&dir, true, &mut give).unwrap();
    sent
}

fn step(
    rig: &mut Rig,
    caller: &Caller,
    method: Method,
    step: &str,
    body: Vec<u8>,
) -> (u16, String) {
    rig.call(method, &format!("/v1/files/default/kv/0/{step}"), caller.clone(), body)
}

#[test]
fn files_arrive_in_passes_and_count_once_they_are_taken() {
    let (mut rig, n2) = flock();
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=5&bytes=9", vec![]).0, 200);
    let mut sender = Sender::default();
    let first = pass(&rig, &mut sender, "one");
    assert_eq!(step(&mut rig, &n2, Method::PUT, "pass?epoch=5", first).0, 200);
    let last = pass(&rig, &mut sender, "one and two");
    assert_eq!(step(&mut rig, &n2, Method::PUT, "last?epoch=5", last).0, 200);
    let home = rig.dir.join("state/volumes/default/kv/0/data/file");
    assert!(!home.exists(), "they are still n2's");
    assert_eq!(step(&mut rig, &n2, Method::POST, "take?epoch=5", vec![]).0, 200);
    assert_eq!(std::fs::read_to_string(&home).unwrap(), "one and two");
    // The request is idempotent.
    assert_eq!(step(&mut rig, &n2, Method::POST, "take?epoch=5", vec![]).0, 200);
    rig.until("the flock knows", |rig| {
        rig.cluster().nodes.get("n1").is_some_and(|n1| n1.epochs == [5])
    });
}

#[test]
fn volume_files_of_a_stale_epoch_or_a_thief_are_refused() {
    let (mut rig, n2) = flock();
    rig.peer("n3", &[]);
    let (n3, alice) = (rig.caller("n3"), rig.caller("alice"));
    assert_eq!(step(&mut rig, &n3, Method::POST, "expect?epoch=9", vec![]).0, 409);
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=9", vec![]).0, 409);
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=5", vec![]).0, 200);
    let bytes = pass(&rig, &mut Sender::default(), "forged");
    for (caller, path, status) in
        [(&n3, "last?epoch=5", 409), (&n2, "last?epoch=6", 409), (&alice, "last?epoch=5", 403)]
    {
        assert_eq!(step(&mut rig, caller, Method::PUT, path, bytes.clone()).0, status, "{path}");
    }
    assert_eq!(step(&mut rig, &n2, Method::POST, "take?epoch=5", vec![]).0, 404, "not all is here");
    let cut = bytes[..bytes.len() / 2].to_vec();
    let (status, said) = step(&mut rig, &n2, Method::PUT, "last?epoch=5", cut);
    assert!(status == 507 && said.contains("cannot store the volumes of kv.0"), "{status} {said}");
}

#[test]
fn a_copy_stays_a_copy() {
    let (mut rig, n2) = flock();
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=4&copy=true", vec![]).0, 200);
    let bytes = pass(&rig, &mut Sender::default(), "saved");
    assert_eq!(step(&mut rig, &n2, Method::PUT, "last?epoch=4", bytes).0, 200);
    assert_eq!(step(&mut rig, &n2, Method::POST, "keep?epoch=4&keep=2", vec![]).0, 200);
    let kept: Vec<client::types::Volume> = rig.json("/v1/volumes");
    assert!(kept.len() == 1 && kept[0].note == "copy of the volumes on n2", "{kept:?}");
    let own = rig.json::<client::types::FilesOf>("/v1/volumes/default/kv/0").nodes;
    assert_eq!(own, [("n2".to_owned(), 4)].into(), "the slot's own files are n2's");
}

/// A copy of one volume leaves the others out, so that a restored pod creates them afresh.
#[test]
fn volumes_that_were_not_copied_are_not_among_the_files() {
    let (mut rig, n2) = flock();
    let two = kv("[[volume]]\nname = \"dump\"\nkind = \"local\"\nsize = \"1Mi\"");
    let stopped = Submission { stopped: true, ..rig.submission(&two) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=4&copy=true", vec![]).0, 200);
    let bytes = pass(&rig, &mut Sender::default(), "saved");
    assert_eq!(step(&mut rig, &n2, Method::PUT, "last?epoch=4", bytes).0, 200);
    assert_eq!(step(&mut rig, &n2, Method::POST, "keep?epoch=4&volume=data", vec![]).0, 200);
    let kept: Vec<client::types::Volume> = rig.json("/v1/volumes");
    assert_eq!(kept[0].volumes, ["data"]);
    // An earlier build left an empty directory for each.
    std::fs::create_dir(rig.dir.join("state/volumes/.kept/default/kv/0/0/dump")).unwrap();
    let restore = "/v1/volumes/default/kv/0/restore";
    let (status, said) =
        rig.call(Method::POST, restore, Caller::Root, b"{\"kept\":\"0\"}".to_vec());
    assert_eq!(status, 200, "{said}");
    let home = rig.dir.join("state/volumes/default/kv/0");
    assert_eq!(std::fs::read_to_string(home.join("data/file")).unwrap(), "saved");
    assert!(!home.join("dump").exists());
    let kept: Vec<client::types::Volume> = rig.json("/v1/volumes");
    assert_eq!(kept.iter().filter(|volume| volume.kept.is_some()).count(), 1, "the copy stays");
}

#[test]
fn files_bring_the_time_of_their_last_copy_along() {
    let (mut rig, n2) = flock();
    let history = b"{\"began_ms\":7,\"copied\":{\"data\":{\"at_ms\":9,\"to\":\"n3\"}},\"later\":1}";
    assert_eq!(step(&mut rig, &n2, Method::POST, "expect?epoch=5", history.to_vec()).0, 200);
    let bytes = pass(&rig, &mut Sender::default(), "dear");
    assert_eq!(step(&mut rig, &n2, Method::PUT, "last?epoch=5", bytes).0, 200);
    assert_eq!(step(&mut rig, &n2, Method::POST, "take?epoch=5", vec![]).0, 200);
    let volumes: Vec<client::types::Volume> = rig.json("/v1/volumes");
    assert_eq!((volumes[0].copied["data"].at_ms, volumes[0].copied["data"].to.as_str()), (9, "n3"));
}
