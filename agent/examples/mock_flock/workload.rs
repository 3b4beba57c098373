//! The records of a flock at rest whose nodes run 100 pods each. Every app has an image of its own.

use std::net::Ipv4Addr;

use compact::BTreeMap;
use gossip::{Record, Trust as _};
use identity::OperatorKey;
use imagefs::{Digest, ImageHints, ImageRecord, LayerRecord};
use netshim::ipam;
use records::{Key, Submission};
use sched::record::claim_id;
use sched::{ClaimRecord, ClaimState, NodeRecord, RolloutRecord};

use crate::MockNode;

const PODS_PER_NODE: usize = 100;

pub(crate) fn node_name(number: u16) -> String {
    format!("rack{:02}-node{:02}", number / 25, number % 25)
}

struct App {
    record: Record,
    image: ImageRecord,
    /// What its claims have in common.
    claim: ClaimRecord,
}

/// `model` is the real agent's record.
pub(crate) fn records(
    nodes: &[MockNode],
    apps: usize,
    model: &NodeRecord,
    operator: &OperatorKey,
) -> Vec<Record> {
    let (range, pods) = (nodes[0].credentials.info.pods().unwrap(), nodes.len() * PODS_PER_NODE);
    let (mut records, mut taken) = (Vec::new(), Default::default());
    let replicas = |number| (pods + apps - 1 - number) / apps;
    let app = |number| {
        let (namespace, name) = (format!("team-{}", number % 20), format!("service-{number}"));
        let address = identity::range::service_address(range, (&namespace, &name), &taken).unwrap();
        taken.insert(address);
        app(namespace, name, replicas(number), address, operator)
    };
    let apps: Vec<App> = (0..apps).map(app).collect();
    for (number, App { record, claim, .. }) in apps.iter().enumerate() {
        let (namespace, app, desired) = (&claim.namespace, &claim.app, replicas(number) as u32);
        let rank = |node: &&MockNode| sched::hash::rank(namespace, app, &node.credentials.node);
        let coordinator = nodes.iter().max_by_key(rank).unwrap();
        let (generation, phase, ready) = (record.rev, "steady".into(), desired);
        let rollout =
            RolloutRecord { generation, term: 1, phase, desired, ready, ..Default::default() };
        let key = Key::Rollout(namespace, app, &coordinator.credentials.node);
        records.extend([record.clone(), sign(coordinator, key, rollout.encode())]);
    }
    let prefixes = (0..).map(|index| (index, range.node(index).unwrap()));
    let prefixes = prefixes.filter(|(_, prefix)| prefix.to_string() != model.v4_prefix);
    for ((number, node), (index, prefix)) in nodes.iter().enumerate().zip(prefixes) {
        let (name, mut record) = (&node.credentials.node, model.clone());
        record.labels.extend([("node".into(), name.clone()), ("rack".into(), name[..6].into())]);
        record.v4_prefix = prefix.to_string();
        let mut images = wiring::images::Images::default();
        record.addresses = vec![Ipv4Addr::from_bits(0x0a4e_0000 + number as u32)];
        let addr = node.socket.local_addr().unwrap().to_string();
        (record.api, record.overlay) = (addr.clone(), addr);
        for seat in 0..PODS_PER_NODE {
            let pod = number * PODS_PER_NODE + seat;
            let App { image, claim, .. } = &apps[pod % apps.len()];
            let claim = ClaimRecord {
                slot: (pod / apps.len()) as u32,
                ip: Ipv4Addr::from_bits(prefix.gateway().to_bits() + 1 + seat as u32).to_string(),
                offer: rand::random::<u32>().into(),
                node: name.clone(),
                id: claim_id(name, rand::random()),
                seat: seat as u32,
                ..aged(claim.clone())
            };
            records.push(sign(node, Key::Claim(name, claim.seat), claim.encode()));
            images.insert(&image.manifest_digest.to_string());
        }
        images.announce(&mut record, false);
        records.push(sign(node, Key::Node(name), record.encode()));
        records.push(sign(node, Key::Prefix(name), ipam::Claim { index }.encode()));
    }
    records
}

/// Gives a claim the history of an app that has run for three months: a third of its pods have been
/// replaced since, and one in 20 has had a container restarted.
fn aged(mut claim: ClaimRecord) -> ClaimRecord {
    const MONTHS_MS: u64 = 90 * 86_400_000;
    let delay_ms = |late: bool| rand::random_range(0..if late { MONTHS_MS } else { 60_000 });
    let (was_replaced, has_restarted) = (rand::random_ratio(1, 3), rand::random_ratio(1, 20));
    claim.created_ms = claim.generation + delay_ms(was_replaced);
    claim.started_ms = claim.created_ms + delay_ms(has_restarted);
    if has_restarted {
        claim.restarts = rand::random_range(1..=5);
        claim.seq += 2 * u64::from(claim.restarts);
        claim.reason = "container main exited with code 1".into();
    }
    claim
}

fn app(
    namespace: String,
    app: String,
    replicas: usize,
    address: Ipv4Addr,
    operator: &OperatorKey,
) -> App {
    let reference = format!("registry.example.com/{namespace}/{app}:1.4.2");
    let document = format!(
        "app = \"{namespace}/{app}\"\nreplicas = {replicas}\n[place]\nspread = [{{ by = \"rack\" }}]\n\
         [[container]]\nname = \"main\"\nimage = \"{reference}\"\ncpu = 0.25\nmemory = \"512Mi\"\n\
         env = {{ LOG_LEVEL = \"info\", DATABASE = \"postgres://db.{namespace}/{app}\" }}\n\
         ports = {{ http = 8080 }}\nready = {{ http = \":8080/healthz\" }}\n"
    );
    let digest = |part: &str| Digest::of(format!("{reference} {part}").as_bytes());
    let layer = |name| LayerRecord {
        diff_id: digest(name),
        size_bytes: 9 << 20,
        blob: digest("blob"),
        blob_bytes: 3 << 20,
    };
    let image = ImageRecord {
        reference: reference.clone(),
        manifest_digest: digest("manifest"),
        manifest_bytes: 1_000,
        config_digest: digest("config"),
        config_bytes: 5_000,
        platform: "linux/amd64".into(),
        layers: ["base", "runtime", "libraries", "app"].map(layer).into(),
        origin: "registry.example.com".into(),
        says: ImageHints::default(),
    };
    let submission = Submission {
        namespace: namespace.clone(),
        app: app.clone(),
        generation: 1,
        document,
        images: BTreeMap::from([(reference, image.encode())]),
        address: address.to_string(),
        since_ms: setup::host::wall_ms(),
        ..Submission::default()
    };
    let body = submission.encode();
    let spec = wiring::read(&namespace, &app, &body).unwrap().spec;
    let record = operator.record(&Key::App(&namespace, &app).to_string(), None, Some(body));
    let claim = ClaimRecord {
        namespace,
        app,
        generation: record.rev,
        settled: record.rev,
        template: spec.template(),
        version: 1,
        state: ClaimState::Running,
        ready: true,
        cpu_milli: spec.cpu_milli(),
        memory_bytes: spec.memory_bytes(),
        seq: 5,
        term: 1,
        ..ClaimRecord::default()
    };
    App { record, image, claim }
}

fn sign(node: &MockNode, key: Key<'_>, body: Vec<u8>) -> Record {
    let (now_ms, writer) = (setup::host::wall_ms(), node.credentials.node.as_str().into());
    let key = key.to_string();
    // As if it had replaced an earlier version.
    let prev = if records::limits().has_single_writer(&key) { 0 } else { rand::random() };
    let record = Record::new(&key, now_ms, now_ms, writer, prev, Some(body.into()));
    let proof = node.trust.sign(&record.statement());
    record.signed(proof)
}
