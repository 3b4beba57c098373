//! What nodes refuse and report about replicated volumes.

use std::sync::Arc;

use axum::http::Method;
use client::routes;
use identity::tls::Caller;
use sched::Owner;
use sched::volume::{ReplicaReport, VolumeRecord};
use storage::disk::VolumeUsage;

use crate::node::command::{BeginConversion, ReportComparison, ReportReplica, ReportVolume};
use crate::rig::{Rig, mounting};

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

fn stop_db(rig: &mut Rig) {
    let app =
        records::Submission { stopped: true, ..rig.submission(&mounting("db", "", &["data"])) };
    rig.put("s/default/db", Some(app.to_body().unwrap())).unwrap();
    rig.until("it has stopped", |rig| rig.machine.pods.is_empty());
}

#[test]
fn a_conversion_is_refused_if_an_app_has_run_since_its_copy_began() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.add_volume(&data);
    let epoch = rig.cluster().sched.signed_epoch(&data) + 1000;
    let begin = || BeginConversion { owner: data.clone(), epoch, replicates: true };
    rig.command(begin());
    rig.up(&mounting("db", "", &["data"]), 1);
    stop_db(&mut rig);
    is_refused(rig.sign_volume(&data, convert), "was started meanwhile");
    rig.command(begin());
    rig.sign_volume(&data, convert).unwrap();
}

#[test]
fn a_full_volume_of_a_stopped_app_has_an_alert_until_it_is_resized() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.add_volume(&data);
    rig.sign_volume(&data, convert).unwrap();
    stop_db(&mut rig);
    let usage =
        VolumeUsage { used_bytes: 256 << 20, limit_bytes: 256 << 20, ..VolumeUsage::default() };
    rig.command(ReportVolume { owner: data.clone(), usage: Some(usage), event: None });
    let fires = |rig: &mut Rig| rig.get(&routes::alerts()).1.contains("VolumeFilling");
    rig.until("it fires", fires);
    rig.sign_volume(&data, |record| record.size_bytes *= 2).unwrap();
    rig.until("it ends", |rig| !fires(rig));
}

#[test]
fn a_copy_shows_its_last_comparison_and_has_failed_only_with_an_error() {
    let (mut rig, data) = (Rig::new(), Owner::named("default", "data"));
    rig.add_volume(&data);
    rig.sign_volume(&data, convert).unwrap();
    rig.command(ReportComparison { set: 7, at_ms: 5 });
    for (error, state) in [("", "unverified"), ("bad disk", "failed")] {
        let report =
            ReplicaReport { primary: "n1".into(), error: error.into(), ..ReplicaReport::default() };
        rig.command(ReportReplica { set: 7, owner: data.clone(), report: Some(report) });
        rig.until(state, |rig| {
            let shown = crate::node::replicas::replication(rig.cluster(), &data).unwrap();
            shown.compared_ms == 5 && shown.members.iter().any(|it| it.state == state)
        });
    }
}
