//! Placing, creating, adopting, importing, exporting and deleting named volumes.

use axum::body::Body;
use axum::http::{Method, Request};
use client::routes;
use client::types::{
    CreateVolume, FilesOf, LocalVolume, NamedVolume, PlaceVolumes, PlannedApp, Volume,
    VolumeLocation, WantedVolume,
};
use hyper_util::service::TowerToHyperService;
use identity::tls::Caller;
use records::Submission;
use sched::Owner;

use super::reading::two_namespaces;
use crate::api::router;
use crate::rig::{Rig, kv, mounting};

fn data() -> Owner {
    Owner::named("default", "data")
}

fn place(rig: &mut Rig, caller: Caller, owner: &Owner, apps: &[String]) -> (u16, String) {
    let (namespace, name) = (owner.namespace.clone(), owner.app.clone());
    let app = |document: &String| PlannedApp { document: document.clone(), ..Default::default() };
    let request = PlaceVolumes {
        volumes: vec![WantedVolume { namespace, name, ..Default::default() }],
        apps: apps.iter().map(app).collect(),
        node: None,
    };
    rig.call(Method::POST, &routes::place_volumes(), caller, serde_json::to_vec(&request).unwrap())
}

fn tar_of(name: &str, text: &str) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    // The setter refuses the names that leave a directory.
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_size(text.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    header.set_cksum();
    let mut builder = tar::Builder::new(Vec::new());
    builder.append(&header, text.as_bytes()).unwrap();
    builder.into_inner().unwrap()
}

fn import(rig: &mut Rig, query: &str, tar: Vec<u8>) -> (u16, String) {
    rig.call(Method::PUT, &(routes::import_tar("default", "data") + query), Caller::Root, tar)
}

/// Whether the node announces neither a lock nor a creation.
fn is_idle(rig: &Rig) -> bool {
    let own = rig.cluster().sched.record_of("n1").unwrap();
    own.frozen.is_empty() && own.creating.is_empty()
}

/// Sends a request, and gives up on it once the node has locked the volume.
fn hang_up(rig: &mut Rig, method: Method, path: String, body: Body) -> tokio::runtime::Runtime {
    let request = Request::builder().method(method).uri(path).extension(Caller::Root);
    let app = TowerToHyperService::new(router::members(rig.shared.clone()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let call = runtime.spawn(hyper::service::Service::call(&app, request.body(body).unwrap()));
    rig.until("it is locked", |rig| {
        runtime.block_on(tokio::task::yield_now());
        !is_idle(rig)
    });
    call.abort();
    runtime
}

fn until_idle(rig: &mut Rig, runtime: &tokio::runtime::Runtime) {
    rig.until("it is released", |rig| {
        runtime.block_on(async { tokio::time::sleep(std::time::Duration::from_millis(1)).await });
        is_idle(rig)
    });
}

#[test]
fn a_volume_is_placed_created_once_and_listed() {
    let mut rig = Rig::new();
    let apps = [mounting("db", "", &["data"])];
    let located = |rig: &mut Rig| {
        let (_, body) = place(rig, Caller::Root, &data(), &apps);
        let found: Vec<VolumeLocation> = serde_json::from_str(&body).expect(&body);
        (found[0].node.clone(), found[0].epoch)
    };
    assert_eq!(located(&mut rig), ("n1".into(), None));
    let request = CreateVolume { size_bytes: 1 << 20, ..Default::default() };
    assert_eq!(rig.create_volume(&data(), &request), Ok(1));
    std::fs::write(rig.volume_dir(&data()).join("file"), "dear").unwrap();
    assert_eq!(located(&mut rig), ("n1".into(), Some(1)), "an unsigned one is found again");
    for _ in 0..2 {
        let (status, said) = rig.create_volume(&data(), &request).unwrap_err();
        assert!(status == 409 && said.contains("already exists on node n1"), "{said}");
        rig.sign_volume(&data(), |record| (record.epoch, record.size_bytes) = (1, 1 << 20))
            .unwrap();
    }
    assert!(is_idle(&rig) && rig.volume_dir(&data()).join("file").exists());
    assert_eq!(rig.events_of("VolumeCreated").len(), 1);

    rig.up(&apps[0], 1);
    let [named] = &rig.json::<Vec<NamedVolume>>(&routes::named_volumes())[..] else { panic!() };
    assert_eq!((named.node.as_deref(), &*named.apps[0].app), (Some("n1"), "db"));
    let [own] = &rig.json::<Vec<Volume>>("/v1/volumes")[..] else { panic!() };
    assert_eq!((&*own.kind, own.size_bytes), ("named", 1 << 20));
    assert_eq!(own.path, rig.volume_dir(&data()).display().to_string());
    let files: FilesOf = rig.json("/v1/volumes/default/data/named");
    assert_eq!((files.newest, files.next_epoch), (1, 1001));
}

#[test]
fn a_refused_creation_leaves_nothing() {
    let mut rig = Rig::new();
    let adopt = LocalVolume { app: "kv".into(), slot: 0, volume: "data".into() };
    let none = CreateVolume::default;
    for (request, status, words) in [
        (CreateVolume { size_bytes: 1 << 60, ..none() }, 507, "but node n1 has only"),
        (CreateVolume { class: Some("ssd".into()), ..none() }, 409, "class ssd"),
        (CreateVolume { adopt: Some(adopt), ..none() }, 404, "current volumes of kv.0"),
        (CreateVolume { fill_for: vec!["a/../b".into()], ..none() }, 400, "invalid app name"),
    ] {
        let (is, said) = rig.create_volume(&data(), &request).unwrap_err();
        assert!(is == status && said.contains(words), "{is} {said}");
        assert!(is_idle(&rig) && rig.json::<Vec<Volume>>("/v1/volumes").is_empty(), "{said}");
    }
    assert_eq!(rig.create_volume(&Owner::named("default", "%2E%2E"), &none()).unwrap_err().0, 400);
    assert_eq!(place(&mut rig, Caller::Root, &data(), &["app = 1".into()]).0, 400);
}

#[test]
fn a_creation_is_finished_after_its_client_has_gone() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let path = routes::create_volume("default", "data");
    let runtime = hang_up(&mut rig, Method::POST, path, Body::from("{}"));
    until_idle(&mut rig, &runtime);
    assert_eq!(rig.cluster().sched.holder(&data()), Some("n1"));
    assert!(rig.volume_dir(&data()).is_dir());
}

#[test]
fn a_local_volume_is_adopted_once_its_pod_has_stopped() {
    let mut rig = Rig::new();
    rig.up(&kv(""), 1);
    rig.write_local_volume(&Owner::replica("default", "kv", 0));
    let request = |volume: &str| {
        let adopt = Some(LocalVolume { app: "kv".into(), slot: 0, volume: volume.into() });
        CreateVolume { adopt, size_bytes: 64 << 20, ..Default::default() }
    };
    let (status, said) = rig.create_volume(&data(), &request("data")).unwrap_err();
    assert!(status == 409 && said.contains("kv.0 is still running") && is_idle(&rig), "{said}");
    let stopped = Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    rig.until("it has ended", |rig| rig.pods().is_empty());
    assert_eq!(rig.create_volume(&data(), &request("other")).unwrap_err().0, 404);
    assert!(is_idle(&rig));

    let free = |rig: &Rig| rig.cluster().sched.record_of("n1").unwrap().volume_bytes;
    let before = free(&rig);
    assert_eq!(rig.create_volume(&data(), &request("data")), Ok(1));
    assert_eq!(std::fs::read_to_string(rig.volume_dir(&data()).join("file")).unwrap(), "dear");
    assert!(is_idle(&rig) && free(&rig) == before, "its size is reserved once");
    let listed: Vec<Volume> = rig.json("/v1/volumes");
    assert!(listed.iter().any(|own| own.kind == "local" && own.adopted["data"] == "data"));
    assert_eq!(rig.events_of("VolumeAdopted")[0]["pod"], "kv.0");
}

#[test]
fn a_tar_is_imported_and_exported_and_a_bad_one_changes_nothing() {
    let mut rig = Rig::new();
    assert_eq!(import(&mut rig, "", tar_of("file", "dear")).0, 409, "there is no volume");
    let file = rig.add_volume(&data()).join("file");
    assert_eq!(import(&mut rig, "", tar_of("file", "dear")), (200, r#"{"epoch":1001}"#.into()));
    for (query, tar, status, words) in [
        ("", tar_of("file", "new"), 409, "is not empty"),
        ("?replace=true", tar_of("../file", "new"), 400, "is outside the volume"),
        ("?replace=true", tar_of("file", "new")[..513].to_vec(), 400, "truncated"),
    ] {
        let (is, said) = import(&mut rig, query, tar);
        assert!(is == status && said.contains(words) && is_idle(&rig), "{is} {said}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "dear");
    }
    let export = routes::export_tar("default", "data");
    let (status, exported) = rig.call_for_bytes(Method::POST, &export, Caller::Root, Vec::new());
    assert_eq!(status, 200);
    std::fs::write(&file, "later").unwrap();
    assert_eq!(import(&mut rig, "?replace=true", exported).0, 200);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "dear");

    rig.up(&mounting("db", "", &["data"]), 1);
    let (status, said) = import(&mut rig, "?replace=true", tar_of("file", "new"));
    assert!(status == 409 && said.contains("quelea stop default/db"), "{said}");
    // The rig has no cgroups, so its pods cannot be paused.
    let (status, said) = rig.call(Method::POST, &export, Caller::Root, Vec::new());
    assert!(status == 409 && said.contains("volume data while pods write to it"), "{said}");
}

#[test]
fn an_interrupted_import_releases_the_volume() {
    let mut rig = Rig::new();
    let dir = rig.add_volume(&data());
    let (give, pieces) = tokio::sync::mpsc::channel(2);
    give.try_send(Ok(tar_of("file", "dear")[..1024].to_vec().into())).unwrap();
    let body = crate::body::streamed(pieces);
    let runtime = hang_up(&mut rig, Method::PUT, routes::import_tar("default", "data"), body);
    give.try_send(Err(std::io::ErrorKind::ConnectionReset.into())).unwrap();
    until_idle(&mut rig, &runtime);
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
    rig.up(&mounting("db", "", &["data"]), 1);
}

#[test]
fn a_deleted_volume_is_kept_for_its_retention_and_can_be_restored() {
    const PATH: &str = "/v1/volumes/default/data/named";
    let mut rig = Rig::new();
    let file = rig.add_volume(&data()).join("file");
    std::fs::write(&file, "dear").unwrap();
    rig.up(&mounting("db", "", &["data"]), 1);
    let (status, said) = rig.call(Method::DELETE, PATH, Caller::Root, Vec::new());
    assert!(status == 409 && said.contains("is mounted by default/db"), "{said}");
    rig.put("s/default/db", None).unwrap();
    rig.until("it has ended", |rig| rig.pods().is_empty());
    rig.sign_volume(&data(), |r| (r.epoch, r.deleted, r.retain_ms) = (1001, true, Some(9)))
        .unwrap();
    assert_eq!(rig.call(Method::DELETE, PATH, Caller::Root, Vec::new()).0, 200);
    let [kept] = &storage::volumes::list_retained(&rig.shared.state)[..] else { panic!() };
    assert!(kept.mark.retain_ms == Some(9) && is_idle(&rig));
    assert!(rig.json::<Vec<NamedVolume>>(&routes::named_volumes()).is_empty());

    // With another retention than the record's, the node would start to apply that.
    let create = CreateVolume { retain_ms: Some(9), ..CreateVolume::default() };
    let epoch = rig.create_volume(&data(), &create).unwrap();
    rig.sign_volume(&data(), |r| (r.epoch, r.deleted) = (epoch, false)).unwrap();
    assert!(!file.exists(), "a new volume of the same name is empty");
    let which = br#"{"kept":"0"}"#.to_vec();
    let (status, said) = rig.call(Method::POST, &format!("{PATH}/restore"), Caller::Root, which);
    assert!(status == 200 && said.contains("2001") && is_idle(&rig), "{said}");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "dear");
}

#[test]
fn an_operator_sees_and_places_only_own_and_shared_volumes() {
    let (mut rig, robot) = two_namespaces(false);
    let [own, shared, hidden] =
        [("ci", "own"), ("shop", "shared"), ("shop", "hidden")].map(|(n, v)| Owner::named(n, v));
    for owner in [&own, &shared, &hidden] {
        rig.add_volume(owner);
    }
    rig.sign_volume(&shared, |record| record.shared_with = vec!["ci".into()]).unwrap();
    let app = mounting("db", "", &["shared"]).replace("app = \"db\"", "app = \"shop/db\"");
    rig.run(&app).unwrap();
    let (_, body) = rig.call(Method::GET, &routes::named_volumes(), robot.clone(), Vec::new());
    let listed: Vec<NamedVolume> = serde_json::from_str(&body).unwrap();
    let seen: Vec<_> = listed.iter().map(|volume| (&*volume.name, volume.apps.len())).collect();
    assert_eq!(seen, [("own", 0), ("shared", 0)]);
    let statuses = [own, shared, hidden].map(|owner| place(&mut rig, robot.clone(), &owner, &[]).0);
    assert_eq!(statuses, [200, 200, 403]);
    let (_, body) = rig.call(Method::GET, "/v1/records?prefix=v/", robot, Vec::new());
    assert_eq!(serde_json::from_str::<client::types::Records>(&body).unwrap().records.len(), 1);
}
