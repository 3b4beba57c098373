//! Disk quotas count all that a namespace stores, and refuse only growth.

use axum::http::Method;
use client::routes;
use client::types::CreateVolume;
use records::Submission;
use sched::Owner;
use sched::quota::Quota;
use sched::volume::{NewVolume, VolumeRecord};

use super::{Tenants, document, is_refused};

const MIB: u64 = 1 << 20;

fn with_quota(mib: u64) -> Tenants {
    let mut flock = Tenants::new("");
    let quota = Quota { disk_bytes: Some(mib * MIB), ..Quota::default() };
    flock.rig.put("q/ci", Some(quota.encode())).unwrap();
    flock
}

fn with_volume(app: &str, entry: &str) -> String {
    let volume = format!("drain = '0s'\nvolume = [{{ name = 'data', {entry} }}]");
    document(app, &volume, "mounts = [{ volume = 'data', path = '/data' }],")
}

fn used_mib(flock: &Tenants) -> u64 {
    flock.rig.cluster().sched.disk_account("ci").unwrap().used_bytes / MIB
}

#[test]
fn scratch_volumes_and_logs_count() {
    let mut flock = with_quota(20);
    let small = with_volume("ci/a", "kind = 'scratch', size = '8Mi'");
    flock.run(&format!("replicas = 2\n{small}")).unwrap();
    assert_eq!(used_mib(&flock), 16);
    is_refused(flock.run(&format!("replicas = 3\n{small}")), "has only 4Mi left");
    is_refused(flock.run(&format!("scale.max = 3\n{small}")), "has only 4Mi left");
    is_refused(flock.run(&with_volume("ci/b", "kind = 'scratch'")), "needs a `size`");
    is_refused(flock.run(&with_volume("ci/b", "kind = 'local', size = '8Mi'")), "4Mi left");
    is_refused(flock.run(&document("ci/b", "", "log.size = '1Gi',")), "4Mi left");
}

#[test]
fn an_app_that_a_release_admitted_runs_and_restarts_above_the_quota() {
    let mut flock = with_quota(20);
    let big = with_volume("ci/big", "kind = 'scratch', size = '1Gi'");
    flock.inherit(&big);
    flock.submit(&Submission { stopped: true, ..flock.submission(&big) }).unwrap();
    flock.run(&big.replace("hello:1", "hello:2")).unwrap();
    flock.rig.until("it is ready", |rig| rig.pods().iter().any(|pod| pod.ready));
}

#[test]
fn layers_without_a_size_share_as_much_as_the_quota() {
    let mut flock = with_quota(100);
    flock.rig.up(&document("ci/web", "replicas = 4", ""), 4);
    let limits = flock.rig.node.pods.iter().map(|(_, pod)| pod.checkpoint.disk["c"]);
    assert_eq!(Vec::from_iter(limits), [25 * MIB; 4]);
}

#[test]
fn a_replicated_volume_counts_twice() {
    let mut flock = with_quota(500);
    let fits = |flock: &Tenants, name, is_replicated| {
        let (owner, size_bytes) = (Owner::named("ci", name), 150 * MIB);
        let new = NewVolume { owner, size_bytes, class: None, replace: false, is_replicated };
        flock.rig.cluster().sched.check_volume_quota(&[new]).is_ok()
    };
    let record = VolumeRecord {
        epoch: 1,
        size_bytes: 150 * MIB,
        on_network: true,
        replica_set: 7,
        ..VolumeRecord::default()
    };
    let input = gossip::Input::PutSigned(flock.signed("v/ci/a", record.encode()));
    flock.rig.node.cluster.step_gossip(input, &mut flock.rig.node.out);
    flock.rig.settle();
    assert_eq!(used_mib(&flock), 300);
    assert!(fits(&flock, "a", true) && fits(&flock, "b", false) && !fits(&flock, "b", true));
}

#[test]
fn replaced_files_count_until_they_are_pruned() {
    let (mut flock, owner, size_bytes) = (with_quota(4), Owner::named("ci", "a"), 3 * MIB);
    flock.rig.create_volume(&owner, &CreateVolume { size_bytes, ..Default::default() }).unwrap();
    flock.rig.sign_volume(&owner, |it| (it.epoch, it.size_bytes) = (1, size_bytes)).unwrap();
    std::fs::write(flock.rig.volume_dir(&owner).join("file"), vec![1; 2 << 20]).unwrap();
    let (_, tar) = flock.call(Method::POST, &routes::export_tar("ci", "a"), "");
    let import = |flock: &mut Tenants| {
        flock.call(Method::PUT, &(routes::import_tar("ci", "a") + "?replace=true"), tar.clone())
    };
    assert_eq!((import(&mut flock).0, used_mib(&flock)), (200, 5));
    let (status, message) = import(&mut flock);
    assert!(status == 507 && message.contains("quelea volume prune"), "{message}");
    let copy = routes::import_volume("ci", "none", 0) + "?from=oslo";
    assert!(flock.call(Method::PUT, &copy, "").1.contains("disk quota"));
    let one = CreateVolume { size_bytes: MIB, ..Default::default() };
    is_refused(flock.rig.create_volume(&Owner::named("ci", "b"), &one).map(drop), "old copies");
    let prune = routes::prune_volume("ci", "a", "named", 0);
    assert_eq!([(); 2].map(|()| flock.call(Method::DELETE, &prune, "").0), [200, 404]);
    assert!(flock.rig.volume_dir(&owner).join("file").exists());
    assert_eq!(import(&mut flock).0, 200);
}

#[test]
fn the_data_of_a_deleted_app_counts_and_that_app_can_come_back() {
    let (mut flock, owner) = (with_quota(4), Owner::replica("ci", "db", 0));
    let [db, next] =
        ["ci/db", "ci/next"].map(|app| with_volume(app, "kind = 'local', size = '3Mi'"));
    flock.rig.up(&db, 1);
    flock.rig.write_local_volume(&owner);
    let dir = storage::volumes::slot_dir(&flock.rig.shared.state, "ci", "db", 0);
    std::fs::write(dir.join("data/file"), vec![1; 2 << 20]).unwrap();
    flock.rig.put("s/ci/db", None).unwrap();
    flock.rig.until("its data is measured", |rig| {
        rig.run_orders();
        rig.pods().is_empty() && rig.cluster().sched.namespaces()[0].retained_bytes / MIB == 2
    });
    is_refused(flock.run(&next), "unused volumes hold 2");
    flock.rig.up(&db, 1);
}
