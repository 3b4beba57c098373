//! Listing, deleting and restoring volumes.

use axum::http::Method;
use client::types::{FilesOf, RestoreFiles, Volume};
use identity::tls::Caller;
use records::Submission;
use storage::volumes::Owner;

use crate::rig::{Rig, kv};

const SLOT: &str = "/v1/volumes/default/kv/0";

/// `kv.0` ran here and wrote a file; it is stopped.
fn with_files() -> Rig {
    let mut rig = Rig::new();
    rig.up(&kv(""), 1);
    rig.write_local_volume(&Owner::replica("default", "kv", 0));
    let stopped = Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    rig.until("it has ended", |rig| rig.pods().is_empty());
    rig
}

fn delete(rig: &mut Rig, query: &str) -> (u16, String) {
    rig.call(Method::DELETE, &format!("{SLOT}{query}"), Caller::Root, vec![])
}

#[test]
fn deleted_files_are_kept_for_a_while_and_come_back() {
    let mut rig = with_files();
    let listed: Vec<Volume> = rig.json("/v1/volumes");
    assert!(listed.len() == 1 && listed[0].live && listed[0].bytes > 0, "{listed:?}");
    let (status, said) = delete(&mut rig, "");
    assert!(status == 409 && said.contains("kv.0 is still a replica of its app"), "{said}");

    rig.put("s/default/kv", None).unwrap();
    let (status, said) = delete(&mut rig, "");
    assert_eq!(status, 200, "{said}");
    let kept: Vec<Volume> = rig.json("/v1/volumes");
    assert!(
        !kept[0].live && kept[0].note == "deleted; the data is kept for a grace period",
        "{kept:?}"
    );
    assert_eq!(delete(&mut rig, "").0, 404, "there are none that count");

    let stopped = Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    let which = format!("{{\"kept\":\"{}\"}}", kept[0].kept.clone().unwrap());
    let (status, said) =
        rig.call(Method::POST, &format!("{SLOT}/restore"), Caller::Root, which.into_bytes());
    assert_eq!(status, 200, "{said}");
    let restored: RestoreFiles = serde_json::from_str(&said).unwrap();
    let file = rig.dir.join("state/volumes/default/kv/0/data/file");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "dear");
    rig.until("the flock knows", |rig| {
        rig.json::<FilesOf>(SLOT).nodes.get("n1") == Some(&restored.epoch)
    });
    rig.put("s/default/kv", None).unwrap();
    assert_eq!(delete(&mut rig, "").0, 200);
    assert_ne!(
        rig.json::<Vec<Volume>>("/v1/volumes")[0].kept,
        kept[0].kept,
        "a number is used once"
    );
}

#[test]
fn files_that_are_deleted_at_once_are_gone() {
    let mut rig = with_files();
    rig.put("s/default/kv", None).unwrap();
    assert_eq!(delete(&mut rig, "?now=true").0, 200);
    assert!(rig.json::<Vec<Volume>>("/v1/volumes").is_empty());
}

#[test]
fn path_traversal_in_volume_names_is_refused() {
    let mut rig = Rig::new();
    for path in ["/v1/volumes/default/..%2F..%2Fetc/0", "/v1/volumes/%2E%2E/kv/0"] {
        let (status, said) = rig.call(Method::DELETE, path, Caller::Root, vec![]);
        assert!(status == 400 && said.contains("invalid app name"), "{path}: {status} {said}");
    }
}

#[test]
fn impossible_copies_and_moves_are_refused() {
    let mut rig = with_files();
    let mut post = |verb: &str, body: &str| {
        rig.call(Method::POST, &format!("{SLOT}/{verb}"), Caller::Root, body.as_bytes().to_vec())
    };
    let (status, said) = post("copy", "{\"to\":\"/etc\"}");
    assert!(status == 409 && said.contains("does not grant"), "{said}");
    let (status, said) = post("move", "{\"to\":\"n9\"}");
    assert!(status == 409 && said.contains("default/kv is stopped or deleted"), "{said}");
    let (status, said) = post("restore", "{\"path\":\"/etc\"}");
    assert!(
        status == 403 && said.contains("does not grant the permission to mount /etc"),
        "{said}"
    );
}
