//! What nodes refuse about replicated volumes.

use std::sync::Arc;

use axum::http::Method;
use client::routes;
use identity::tls::Caller;
use sched::Owner;
use sched::volume::VolumeRecord;

use crate::rig::Rig;

fn replicate(record: &mut VolumeRecord) {
    (record.on_network, record.replica_set, record.size_bytes) = (true, 7, 256 << 20);
}

fn convert(record: &mut VolumeRecord) {
    replicate(record);
    record.epoch += 1000;
}

#[track_caller]
fn is_refused(result: Result<(), (u16, String)>, words: &str) {
    let (_, message) = result.unwrap_err();
    assert!(message.contains(words), "{message}");
}

#[test]
fn copies_take_the_place_of_a_directory_only_under_a_new_epoch_and_never_shrink() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.add_volume(&data);
    is_refused(rig.sign_volume(&data, replicate), "cannot change its place");
    rig.sign_volume(&data, convert).unwrap();
    is_refused(rig.sign_volume(&data, |record| record.replica_set = 8), "cannot change its place");
    is_refused(
        rig.sign_volume(&data, |record| record.size_bytes /= 2),
        "does not support shrinking",
    );
    let (status, _) = rig.call(Method::POST, &routes::replica_message(7), Caller::Root, Vec::new());
    assert_eq!(status, 403, "only nodes vote");
}

#[test]
fn a_node_of_an_older_release_keeps_the_flock_from_replicating() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.add_volume(&data);
    let features = &mut rig.peer("n2", &[]).record.features;
    Arc::make_mut(features).insert("volumes".into(), 1);
    rig.publish_peer("n2");
    rig.until("it is known", |rig| rig.cluster().nodes["n2"].features["volumes"] == 1);
    is_refused(
        rig.sign_volume(&data, convert),
        "the older build on n2 does not support replicated",
    );
}
