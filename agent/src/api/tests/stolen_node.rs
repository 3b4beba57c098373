//! What a node does not do on another node's word, or without an operator's signature.

use std::sync::Arc;

use axum::http::Method;
use client::routes;
use client::types::{Backups, RackFile};
use identity::tls::{self, Caller};
use records::Key;
use records::backup::{self, BackupSettings, BackupStatus};
use replication::register::{Body, Message};
use replication::{Layout, Member, ReplicaReport};
use sched::Owner;
use serde_json::{Value, json};
use setup::order::RackOrder;

use crate::machine::MachineState;
use crate::node::backups;
use crate::replicas::{Envelope, Host};
use crate::rig::{Options, Rig, mounting};

const SET: u64 = 7;
const RACK: &str = "[defaults.network.ethernets.boot]\ndhcp4 = true\nmtu = 1400\n";

fn data() -> Owner {
    Owner::named("default", "data")
}

/// Enables backups. Then n2 claims a newer copy of the volume, and a good backup of it.
fn claim_volume(rig: &mut Rig) {
    let (repository, every_ms) = ("/backup".into(), 3_600_000);
    let settings = BackupSettings { enabled: true, repository, every_ms, ..Default::default() };
    rig.put(&Key::Backup.to_string(), Some(settings.encode())).unwrap();
    let (epoch, item) = (rig.cluster().sched.signed_epoch(&data()), backup::item_of(&data()));
    let (thief, key) = (rig.peer("n2", &[]), backup::status_key("n2", &item));
    (thief.record.data, thief.record.epochs) = (vec![data().hash()], vec![epoch + 1]);
    let body = BackupStatus { item, good_ms: identity::wall_ms(), ..Default::default() }.encode();
    thief.says(gossip::Input::Put { key: &key, body, expect: gossip::Expect::Any });
    rig.publish_peer("n2");
    rig.until("the claims are known", |rig| {
        let cluster = rig.cluster();
        cluster.sched.holder(&data()) == Some("n2") && cluster.gossip().get(&key).is_some()
    });
}

fn backup_node(rig: &Rig) -> Option<String> {
    let mut items = backups::items(rig.part(), rig.part()).into_iter();
    items.find(|item| item.name == backup::item_of(&data()))?.node
}

#[test]
fn a_claim_to_a_volume_does_not_stop_its_backups() {
    let mut rig = Rig::new();
    rig.add_volume(&data());
    rig.up(&mounting("db", "", &["data"]), 1);
    claim_volume(&mut rig);
    assert_eq!(backup_node(&rig).as_deref(), Some("n1"));
}

#[test]
fn a_claim_to_an_idle_volume_does_not_hide_that_its_backup_is_overdue() {
    let mut rig = Rig::new();
    rig.add_volume(&data());
    claim_volume(&mut rig);
    let shown = |rig: &mut Rig| {
        let mut items = rig.json::<Backups>(&routes::backups()).items.into_iter();
        let item = items.find(|it| it.item == backup::item_of(&data())).unwrap();
        format!("{} {}", item.node, item.state)
    };
    assert_eq!(shown(&mut rig), "n1 overdue");
    assert_eq!(backup_node(&rig).as_deref(), Some("n2"), "an old copy is not the newest backup");
    rig.sign_volume(&data(), |record| record.epoch += 1).unwrap();
    assert_eq!(shown(&mut rig), "n2 ok", "an operator has chosen");
}

/// A flock of five, with a replicated volume that began on n2.
fn replicated() -> Rig {
    let mut rig = Rig::new();
    rig.add_volume(&data());
    let signed = rig.sign_volume(&data(), |record| {
        (record.on_network, record.replica_set, record.size_bytes) = (true, SET, 256 << 20);
        (record.epoch, record.node) = (record.epoch + 1000, "n2".into());
    });
    signed.unwrap();
    for name in ["n2", "n3", "n4", "thief"] {
        rig.peer(name, &[]);
    }
    rig
}

fn report(rig: &mut Rig, node: &str, epoch: u64, layout: [&str; 3]) {
    let [primary, secondary, witness] = layout.map(str::to_owned);
    let report =
        ReplicaReport { epoch, primary, secondary, witness, can_serve: true, ..Default::default() };
    rig.peers.get_mut(node).unwrap().record.replicas.insert(SET, report.clone());
    rig.publish_peer(node);
    rig.until("the report is known", |rig| {
        rig.cluster().sched.replica_reports(SET).any(|known| known == (node, &report))
    });
}

fn invite(rig: &mut Rig, from: &str) -> u16 {
    let layout = Layout::first(Member { node: from.into(), token: 1, port: 7500 }, 99, 256 << 20);
    let message = Some(Message { from: 1, layout, body: Body::Invite });
    let Owner { namespace, app: name, .. } = data();
    let body = Envelope { namespace, name, message, key: vec![1; 79] }.encode();
    rig.call(Method::POST, &routes::replica_message(SET), rig.caller(from), body).0
}

#[test]
fn only_a_copy_of_a_replicated_volume_invites_nodes() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut rig = replicated();
    let config = &rig.cluster().config;
    rig.shared.replicas.start(Host {
        core: rig.shared.core.patient(),
        runtime: runtime.handle().clone(),
        tls: tls::client(&config.credentials, "node").unwrap(),
        node: config.name.clone(),
        state: config.state.clone(),
        run: config.run.clone(),
        cgroups: None,
    });
    report(&mut rig, "thief", 99, ["thief", "n2", "n3"]);
    assert_eq!(invite(&mut rig, "thief"), 403);
    assert!(!rig.shared.state.join("replicas").exists());
    assert_eq!(invite(&mut rig, "n2"), 200, "the operator has signed the first copy");
    assert!(rig.shared.state.join("replicas").exists());
    // The first copy was replaced, and the primary has lost its secondary.
    for node in ["n3", "n4"] {
        report(&mut rig, node, 200, ["n3", "gone", "n4"]);
    }
    let statuses = ["n3", "n2", "n4", "thief"].map(|node| invite(&mut rig, node));
    assert_eq!(statuses, [200, 403, 403, 403]);
}

#[test]
fn a_report_of_a_node_that_is_no_member_draws_no_pods_or_backups() {
    let mut rig = replicated();
    report(&mut rig, "n2", 3, ["n2", "n3", "n4"]);
    report(&mut rig, "thief", 99, ["thief", "n2", "n3"]);
    assert_eq!(rig.cluster().sched.serving_nodes(&data()), ["n2"].into());
    assert_eq!(rig.cluster().network_usage(&data()).unwrap().backup_node(), Some("n2"));
}

fn machine() -> Rig {
    let mut rig = Rig::with(&Options { init: true, boot: "state=disk\n", ..Options::default() });
    let state = MachineState::new(&rig.dir.join("node.toml"), &rig.dir.join("run"));
    rig.shared.machine = Arc::new(state);
    rig
}

fn set_rack(rig: &mut Rig, caller: Caller, body: &Value) -> (u16, String) {
    rig.call(Method::PUT, &routes::set_rack(), caller, body.to_string().into_bytes())
}

#[test]
fn an_unsigned_rack_file_changes_no_network() {
    let mut rig = machine();
    for caller in [Caller::Root, rig.caller("alice"), rig.caller("n1")] {
        let (status, answer) = set_rack(&mut rig, caller, &json!({ "text": RACK }));
        assert_eq!(status, 403, "{answer}");
        assert_eq!(rig.shared.machine.rack_text(), "");
    }
}

#[test]
fn a_rack_order_counts_once_for_one_node_and_file() {
    let mut rig = machine();
    let RackFile { challenge, .. } = rig.json(&routes::rack());
    let good = RackOrder { node: "n1", challenge: &challenge, text: RACK };
    let (other_node, other_file) =
        (RackOrder { node: "n2", ..good }, RackOrder { text: "", ..good });
    for (order, expected) in [(other_node, 400), (other_file, 400), (good, 200), (good, 400)] {
        let body = json!({ "text": RACK, "order": order.sign(&rig.operator).unwrap() });
        assert_eq!(set_rack(&mut rig, Caller::Root, &body).0, expected, "{order:?}");
    }
    assert_eq!(rig.shared.machine.rack_text(), RACK);
    // An older client can still add a machine.
    let added = format!("{RACK}[[machine]]\nmac = \"52:54:00:71:00:09\"\nname = \"n9\"\n");
    let installing = format!("[defaults]\ninstall = \"auto\"\n{RACK}");
    for (text, expected) in [(added, 200), (installing, 403)] {
        assert_eq!(set_rack(&mut rig, Caller::Root, &json!({ "text": text })).0, expected);
    }
}
