//! Who may name storage servers, and what nodes refuse about network volumes.

use axum::http::Method;
use client::routes;
use identity::tls::Caller;
use records::storage_class::StorageClass;
use sched::Owner;
use sched::volume::VolumeRecord;

use crate::rig::{Rig, mounting};

fn nas() -> StorageClass {
    StorageClass {
        protocol: "nfs".into(),
        servers: vec!["192.0.2.5:2050".into()],
        path: "/export".into(),
        namespaces: vec!["default".into()],
        ..StorageClass::default()
    }
}

fn on_nas(record: &mut VolumeRecord) {
    (record.epoch, record.on_network, record.class) =
        (record.epoch.max(1), true, Some("nas".into()));
}

#[track_caller]
fn is_refused(result: Result<(), (u16, String)>, words: &str) {
    let (_, message) = result.unwrap_err();
    assert!(message.contains(words), "{message}");
}

#[test]
fn a_network_volume_needs_a_class_that_admits_it_and_keeps_that_class() {
    let mut rig = Rig::new();
    let (data, foreign) = (Owner::named("default", "data"), Owner::named("other", "data"));
    is_refused(rig.sign_volume(&data, on_nas), "storage class nas does not exist");
    is_refused(
        rig.put("y/nas", Some(StorageClass { path: "x".into(), ..nas() }.encode())),
        "/EXPORT",
    );
    rig.put("y/nas", Some(nas().encode())).unwrap();
    is_refused(rig.sign_volume(&foreign, on_nas), "is not for volume other/data");
    rig.sign_volume(&data, on_nas).unwrap();

    is_refused(rig.put("y/nas", None), "volume data is on it");
    is_refused(
        rig.sign_volume(&data, |record| record.single_node = true),
        "cannot change its place",
    );
    is_refused(rig.create_volume(&data, &Default::default()).map(drop), "is on network storage");
    // Neither request may reach the server: one would delete the files of a live volume.
    for (method, namespace, words) in
        [(Method::DELETE, "default", "exists"), (Method::PUT, "other", "is not for")]
    {
        let path = routes::create_network_files("nas", namespace, "data");
        let (status, message) = rig.call(method, &path, Caller::Root, Vec::new());
        assert!(status == 409 && message.contains(words), "{message}");
    }
}

#[test]
fn a_volume_on_a_disk_does_not_become_a_network_volume() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.put("y/nas", Some(nas().encode())).unwrap();
    rig.add_volume(&data);
    is_refused(rig.sign_volume(&data, on_nas), "cannot change its place");
}

#[test]
fn a_spec_gets_a_network_volume_only_with_the_access_of_its_record() {
    use sched::spec::NetworkAccess::{Shared, SingleNode};

    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    assert_eq!(rig.cluster().storage_ports(), [0; 0]);
    rig.put("y/nas", Some(nas().encode())).unwrap();
    assert_eq!(rig.cluster().storage_ports(), [2049, 2050]);
    rig.sign_volume(&data, |record| {
        on_nas(record);
        record.single_node = true;
    })
    .unwrap();
    let spec = sched::Spec::parse(&mounting("web", "", &["data"]), "").unwrap();
    for (namespace, access, is_given) in
        [("default", SingleNode, true), ("default", Shared, false), ("other", SingleNode, false)]
    {
        let mut spec = sched::Spec { namespace: namespace.into(), ..spec.clone() };
        (spec.volumes[0].source, spec.volumes[0].network) =
            (Some("default/data".into()), Some(access));
        assert_eq!(
            rig.cluster().network_volumes_of(&spec, 0).is_ok(),
            is_given,
            "{namespace} {access:?}"
        );
    }
}

#[test]
fn the_failed_dump_of_a_copy_counts_for_the_backups_of_a_network_volume() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.put("y/nas", Some(nas().encode())).unwrap();
    rig.sign_volume(&data, on_nas).unwrap();
    let settings = records::backup::BackupSettings {
        repository: "/backup".into(),
        repository_id: "1".into(),
        ..Default::default()
    };
    rig.put(&records::Key::Backup.to_string(), Some(settings.encode())).unwrap();
    let shared = rig.shared.clone();
    let doubts = rig.meanwhile("both are noted", async move {
        let volume =
            crate::volume::Volume::open(&shared.core, &shared.opener, &data).await.unwrap();
        let history = || crate::backups::volume::history(&shared, &volume, false);
        crate::moves::Mover::run_before(&shared.core, &data, "data", &["dump".into()])
            .await
            .unwrap_err();
        let failed = history().await;
        crate::backups::dumps::note(&shared.core, &data, false).await.unwrap();
        [failed, history().await].map(|it| it.unwrap().unfinished_dumps.len())
    });
    assert_eq!(doubts, [1, 0]);
}
