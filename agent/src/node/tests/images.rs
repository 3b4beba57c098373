//! Fetching and garbage collection of images.

use imagefs::Digest;
use imagefs::oci::Platform;
use records::Key;

use crate::node::Images;
use crate::node::command::RelayImage;
use crate::rig::{Rig, image, spec};

/// Longer than any unused image is kept.
const MONTH_MS: u64 = 30 * 86_400_000;

/// Puts an image into the store that was last used `unused_ms` ago.
fn has(rig: &mut Rig, name: &str, unused_ms: u64) -> String {
    let (record, used_ms) = (image(name), rig.cluster().clock.wall_ms() - unused_ms);
    let digest = record.manifest_digest.to_string();
    rig.node.images.add(record.clone(), &mut rig.node.out);
    rig.machine.images.push((record, used_ms));
    digest
}

/// Runs the next periodic collection.
fn look(rig: &mut Rig) {
    let now_us = rig.cluster().clock.now_us();
    rig.node.images.tick(now_us, &rig.node.cluster, &mut rig.node.out);
    rig.node.images.tick(now_us + 3_600_000_000, &rig.node.cluster, &mut rig.node.out);
    rig.settle();
}

#[test]
fn unused_images_are_collected_after_unused_hours() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let used = has(&mut rig, "web:1", MONTH_MS);
    let old = has(&mut rig, "old:1", MONTH_MS);
    let young = has(&mut rig, "young:1", 0);
    look(&mut rig);
    assert_eq!(rig.machine.collected, std::slice::from_ref(&old));
    let events = rig.events();
    assert!(
        events.contains(&format!("image/{old}: image {old} removed from this node")),
        "{events}"
    );
    assert!(events.contains("1 images removed, 1 bytes freed"));
    let left = rig.node.images.nameless_page(rig.cluster(), None).items;
    let mut left: Vec<&str> = left.iter().map(|image| image.digest.as_str()).collect();
    left.sort_unstable();
    let mut expected = [used.as_str(), young.as_str()];
    expected.sort_unstable();
    assert_eq!(left, expected);
}

/// Without that copy nobody could run the image again.
#[test]
fn the_last_copy_of_a_named_image_stays() {
    let mut rig = Rig::new();
    let digest = has(&mut rig, "tool:1", MONTH_MS);
    let key = Key::ImageName("tool:1").to_string();
    rig.put(&key, Some(image("tool:1").encode())).unwrap();
    look(&mut rig);
    assert!(rig.machine.collected.is_empty());
    rig.put(&key, None).unwrap();
    look(&mut rig);
    assert_eq!(rig.machine.collected, [digest]);
}

#[test]
fn old_builds_are_next_in_line_for_collection() {
    let mut rig = Rig::new();
    let signed_ms = rig.cluster().clock.wall_ms() - MONTH_MS;
    for build in 0..12 {
        let (name, at_ms) = (format!("ci:{build}"), signed_ms + build);
        has(&mut rig, &name, 0);
        let (key, body) = (Key::ImageName(&name).to_string(), image(&name).encode());
        let record = gossip::Record::new(&key, at_ms, at_ms, "".into(), 0, Some(body.into()));
        rig.submit(rig.operator.sign(record)).unwrap();
    }
    rig.settle();
    look(&mut rig);
    let goes = |name| rig.node.images.resolve(name, rig.cluster()).unwrap().goes;
    assert_eq!(["ci:0", "ci:1", "ci:2"].map(goes), ["next, for room", "for room, after 1", ""]);
}

#[test]
fn an_image_that_is_wanted_while_it_is_removed_is_fetched_again() {
    let mut rig = Rig::new();
    let digest = has(&mut rig, "web:1", MONTH_MS);
    let now_us = rig.cluster().clock.now_us();
    rig.node.images.tick(now_us, &rig.node.cluster, &mut rig.node.out);
    rig.node.images.tick(now_us + 3_600_000_000, &rig.node.cluster, &mut rig.node.out);
    rig.turn();
    rig.up(&spec("web", ""), 1);
    assert_eq!(rig.machine.collected, [digest]);
    assert_eq!(rig.machine.orders.len(), 1, "it was asked for once it was gone");
}

#[test]
fn a_full_disk_collects_unused_images_and_retries() {
    let mut rig = Rig::new();
    let old = has(&mut rig, "old:1", 3_600_000);
    rig.machine.lacks_bytes = 1 << 30;
    rig.up(&spec("web", ""), 1);
    assert_eq!(rig.machine.collected, [old]);
    assert_eq!(rig.machine.orders.len(), 2);
}

#[test]
fn an_image_comes_from_the_nodes_that_say_they_have_it() {
    let mut rig = Rig::new();
    let digest = image("web:1").manifest_digest.to_string();
    for name in ["n2", "n3"] {
        rig.peer(name, &[]);
    }
    rig.peers.get_mut("n3").unwrap().record.images = vec![sched::record::image_hash(&digest)];
    rig.publish_peer("n3");
    rig.run(&spec("web", "[place]\nrequire = [\"node == n1\"]")).unwrap();
    rig.until("it is asked for", |rig| !rig.machine.orders.is_empty());
    let holders: Vec<&str> = rig.machine.orders[0].holders.iter().map(|h| h.0.as_str()).collect();
    assert_eq!(holders, ["n3"]);
    assert!(rig.machine.orders[0].pullers.is_empty(), "it came from no registry");
}

#[test]
fn images_are_announced_in_the_old_list_only_while_an_earlier_build_is_in_the_flock() {
    let mut rig = Rig::new();
    let digest = has(&mut rig, "web:1", 0);
    let announces = |rig: &Rig, listed: usize| {
        let own = &rig.cluster().nodes["n1"];
        own.has_image(&digest) && own.images.len() == listed
    };
    rig.until("it is in the set", |rig| announces(rig, 0));
    rig.peer("n2", &[]);
    rig.until("it is in the list", |rig| announces(rig, 1));
    let labels = &mut rig.peers.get_mut("n2").unwrap().record.labels;
    labels.insert(sched::spec::defaults::LABEL.into(), "1".into());
    rig.publish_peer("n2");
    rig.until("it is in the set again", |rig| announces(rig, 0));
}

#[test]
fn a_node_with_a_truncated_image_list_is_asked_last() {
    let mut rig = Rig::new();
    for name in ["n2", "n3", "n4"] {
        rig.peer(name, &[]);
    }
    let digest = image("web:1").manifest_digest.to_string();
    rig.peers.get_mut("n2").unwrap().record.images = (0..512).collect();
    rig.peers.get_mut("n4").unwrap().record.images = vec![sched::record::image_hash(&digest)];
    for name in ["n2", "n4"] {
        rig.publish_peer(name);
    }
    rig.run(&spec("web", "[place]\nrequire = [\"node == n1\"]")).unwrap();
    rig.until("it is asked for", |rig| !rig.machine.orders.is_empty());
    let holders: Vec<&str> = rig.machine.orders[0].holders.iter().map(|h| h.0.as_str()).collect();
    assert_eq!(holders, ["n4", "n2"]);
}

/// The spec is signed with images for several platforms, and the first is not this machine's.
#[test]
fn a_node_fetches_the_image_for_its_own_platform() {
    let mut rig = Rig::new();
    let (mut first, mut own) = (image("web:1"), image("web:own"));
    (first.platform, own.platform) = ("linux/s390x".into(), Platform::plain().text());
    let both = vec![first.clone(), own.clone()];
    let named = imagefs::ImageRecord::of_platforms(both, &Digest::of(b"index"), &[]).unwrap();
    let mut submission = rig.submission(&spec("web", ""));
    submission.images.insert("web:1".into(), named.encode());
    rig.put(&Key::App("default", "web").to_string(), Some(submission.encode())).unwrap();
    rig.until("its pod is ready", |rig| rig.pods().iter().any(|pod| pod.ready));
    let asked: Vec<Digest> =
        rig.machine.orders.iter().map(|order| order.record.manifest_digest).collect();
    assert_eq!(asked, [own.manifest_digest]);
    // Other nodes can pull their variants through this one.
    let others = [first.manifest_digest, own.manifest_digest].map(|digest| digest.to_string());
    assert!(
        others.iter().all(|digest| rig.command(RelayImage { digest: digest.to_owned() }).is_some())
    );
    let key = Key::App("default", "web").to_string();
    rig.put(&key, None).unwrap();
    rig.until("it is gone", |rig| rig.pods().is_empty());
    assert!(
        rig.command(RelayImage { digest: others[0].clone() }).is_none(),
        "nothing names it any more"
    );
}

#[test]
fn images_are_listed_with_holders_and_users() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let name = Key::ImageName("web:1").to_string();
    rig.put(&name, Some(image("web:1").encode())).unwrap();
    rig.until("its node says so", |rig| {
        rig.part::<Images>().resolve("web:1", rig.cluster()).unwrap().nodes == ["n1"]
    });
    let named = rig.node.images.named_page(rig.cluster(), None).items;
    assert_eq!((named.len(), named[0].reference.as_str()), (1, "web:1"));
    assert_eq!(named[0].used_by, ["default/web"]);
    assert!(rig.node.images.nameless_page(rig.cluster(), None).items.is_empty());
    // The name moves to another image, which leaves the first without one.
    let mut newer = image("web:2");
    newer.reference = "web:1".into();
    rig.put(&name, Some(newer.encode())).unwrap();
    let nameless = rig.node.images.nameless_page(rig.cluster(), None).items;
    assert_eq!(nameless[0].digest, image("web:1").manifest_digest.to_string());
}
