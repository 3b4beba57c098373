//! Importing, serving, verifying and restoring images.

use axum::http::Method;
use client::types::{Image, RestoreResponse, VerifyResponse};
use identity::tls::Caller;
use imagefs::{Digest, ImageRecord};

use crate::node::Images;
use crate::rig::Rig;

fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        tar.append_data(&mut header, name, *bytes).unwrap();
    }
    tar.into_inner().unwrap()
}

/// A `docker save` of one layer.
fn saved() -> Vec<u8> {
    let layer = tar(&[("etc/motd", b"hello\n")]);
    let arch = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    let config = format!(
        "{{\"architecture\":\"{arch}\",\"os\":\"linux\",\"config\":{{}},\"rootfs\":{{\"type\":\"layers\",\"diff_ids\":[\"{}\"]}}}}",
        Digest::of(&layer)
    );
    let manifest =
        b"[{\"Config\":\"c.json\",\"RepoTags\":[\"motd:1\"],\"Layers\":[\"layer.tar\"]}]";
    tar(&[("manifest.json", manifest), ("c.json", config.as_bytes()), ("layer.tar", &layer)])
}

fn post(rig: &mut Rig, path: &str, body: Vec<u8>) -> (u16, String) {
    rig.call(Method::POST, path, Caller::Root, body)
}

fn import(rig: &mut Rig) -> (Image, ImageRecord) {
    let (status, said) = post(rig, "/v1/images?file=motd.tar", saved());
    assert_eq!(status, 200, "{said}");
    let image: Image = serde_json::from_str(&said).unwrap();
    let record = ImageRecord::decode(&identity::hex::decode(&image.record).unwrap()).unwrap();
    (image, record)
}

#[test]
fn an_image_is_imported_signed_and_verified() {
    let mut rig = Rig::new();
    let (image, record) = import(&mut rig);
    assert_eq!((image.reference.as_str(), image.layers), ("motd:1", 1));
    let (status, _) = rig.get("/v1/images/resolve?reference=motd:1");
    assert_eq!(status, 404, "it has no name before an operator signs one");
    rig.put("t/motd:1", Some(record.encode())).unwrap();
    let named: Image = rig.json("/v1/images/resolve?reference=motd:1");
    assert_eq!(named.digest, image.digest);

    let whole = |rig: &mut Rig| -> Vec<String> {
        let (status, said) = post(rig, "/v1/images/verify?reference=motd:1", vec![]);
        assert_eq!(status, 200, "{said}");
        serde_json::from_str::<VerifyResponse>(&said).unwrap().damaged
    };
    assert!(whole(&mut rig).is_empty());
    let layer = &record.layers[0];
    let path = find(&rig.dir.join("state/images"), &layer.diff_id.hex());
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 1;
    bytes[last / 2] ^= 1;
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, bytes).unwrap();
    let damaged = whole(&mut rig);
    assert!(damaged.len() == 1 && damaged[0].starts_with("layer sha256:"), "{damaged:?}");
}

/// The file below a directory whose path has this text.
fn find(dir: &std::path::Path, text: &str) -> std::path::PathBuf {
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.display().to_string().contains(text) {
                return path;
            }
        }
    }
    panic!("no file {text}");
}

#[test]
fn import_refuses_a_tar_that_is_no_image() {
    let mut rig = Rig::new();
    let (status, said) = post(&mut rig, "/v1/images?file=notes.tar", tar(&[("a", b"b")]));
    assert!(status == 422 && said.contains("the image cannot be imported"), "{status} {said}");
    assert!(!said.contains("/proc/self/fd"), "{said}");
    let uploads = std::fs::read_dir(rig.dir.join("state/uploads")).unwrap().count();
    assert_eq!(uploads, 0, "nothing remains of it");
}

#[test]
fn blobs_are_handed_to_nodes_and_an_image_comes_back_from_them() {
    let mut rig = Rig::new();
    let (_, record) = import(&mut rig);
    let blobs = record.blobs();
    rig.peer("n2", &[]);
    let n2 = rig.caller("n2");
    let mut bodies = Vec::new();
    for blob in &blobs {
        let path = client::paths::blob(blob);
        let (status, body) = rig.call_for_bytes(Method::GET, &path, n2.clone(), vec![]);
        assert_eq!(status, 200);
        bodies.push(body);
    }

    // The first node of a new flock, restored from a backup.
    let mut rig = Rig::new();
    let restore = |rig: &mut Rig| -> RestoreResponse {
        let (status, said) = post(rig, "/v1/images/restore", record.encode());
        assert_eq!(status, 200, "{said}");
        serde_json::from_str(&said).unwrap()
    };
    let missing = restore(&mut rig).missing;
    assert_eq!(missing.len(), blobs.len());
    let put =
        |rig: &mut Rig, path: &str, body: Vec<u8>| rig.call(Method::PUT, path, Caller::Root, body);
    let (status, said) = put(&mut rig, &missing[0], vec![7; bodies[0].len()]);
    assert!(status == 422, "not what its digest says: {said}");
    for (path, body) in missing.iter().zip(bodies) {
        let (status, said) = put(&mut rig, path, body);
        assert_eq!(status, 200, "{said}");
    }
    assert!(restore(&mut rig).missing.is_empty());
    assert_eq!(rig.part::<Images>().count_present(), 1);
}

#[test]
fn a_blob_without_a_signed_record_is_not_pulled() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let (n2, digest) = (rig.caller("n2"), Digest::of(b"x"));
    for (path, status, words) in [
        (format!("/v1/pulls/{digest}/layer/{digest}"), 404, "no app that this node knows uses"),
        (format!("/v1/blobs/layer/{digest}/9"), 404, "not found on this node"),
        (format!("/v1/blobs/lyaer/{digest}/9"), 400, "invalid blob kind"),
        ("/v1/blobs/layer/sha256:7/9".to_owned(), 400, "sha256:7"),
    ] {
        let (is, said) = rig.call(Method::GET, &path, n2.clone(), vec![]);
        assert!(is == status && said.contains(words), "{path}: {is} {said}");
    }
}
