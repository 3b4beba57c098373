//! Tests of how a node verifies records that an operator signed.

use std::path::Path;
use std::sync::Arc;

use gossip::Record;
use gossip::Trust as _;
use identity::{Credentials, OperatorKey};

use super::Bundle;

/// A node's keyring, loaded with the key records in its credentials.
fn trust(bundle: &Bundle, dir: &Path) -> records::Keyring {
    bundle.issue_node("n1", dir).unwrap();
    let credentials = Credentials::open(dir).unwrap();
    let trust = credentials.trust().unwrap();
    for record in &credentials.keyring {
        trust.learn(record);
    }
    trust
}

#[test]
fn only_an_operator_of_this_flock_can_sign() {
    let dir = scratch::temp_dir("trust");
    let ours = Bundle::create(&dir.join("ours"), "ours", "alice").unwrap();
    let theirs = Bundle::create(&dir.join("theirs"), "theirs", "alice").unwrap();
    let trust = trust(&ours, &dir.join("n1"));
    let sign = |bundle: &Bundle| {
        OperatorKey::open(bundle.dir()).unwrap().record("s/default/web", None, Some(vec![1]))
    };
    assert!(trust.admits(&sign(&ours)));
    assert!(!trust.admits(&sign(&theirs)));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn every_flipped_byte_of_a_record_is_refused() {
    let dir = scratch::temp_dir("trust-flip");
    let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
    let trust = trust(&bundle, &dir.join("n1"));
    let key = OperatorKey::open(bundle.dir()).unwrap();
    let bytes = key.record("s/default/web", None, Some(vec![1, 2, 3])).encode();
    assert!(trust.admits(&Record::decode(&bytes).unwrap()));
    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 1;
        let taken = Record::decode(&bad).is_some_and(|record| trust.admits(&record));
        assert!(!taken, "byte {at} flipped and still accepted");
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn replacement_wins_even_over_a_revision_ahead_of_the_clock() {
    let dir = scratch::temp_dir("trust-rev");
    let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
    let key = OperatorKey::open(bundle.dir()).unwrap();
    let ahead = Record::new("s/default/web", 1 << 50, 1, "alice".into(), 0, None);
    let next = key.record("s/default/web", Some(&ahead), Some(vec![1]));
    assert_eq!((next.rev, next.prev), (ahead.rev + 1, ahead.hash));
    std::fs::remove_dir_all(dir).unwrap();
}

/// Whether a client completes the first flights of a handshake with a server that claims to be n1.
fn accepts(client: Arc<rustls::ClientConfig>, server: &Path) -> bool {
    let name = "n1.node.quelea".try_into().unwrap();
    let mut client = rustls::ClientConnection::new(client, name).unwrap();
    let mut server = rustls::ServerConnection::new(identity::tls::server(server).unwrap()).unwrap();
    let (mut hello, mut reply) = (Vec::new(), Vec::new());
    client.write_tls(&mut hello).unwrap();
    server.read_tls(&mut &hello[..]).unwrap();
    server.process_new_packets().unwrap();
    server.write_tls(&mut reply).unwrap();
    client.read_tls(&mut &reply[..]).unwrap();
    client.process_new_packets().is_ok() && !client.is_handshaking()
}

#[test]
fn an_administrator_cannot_pose_as_a_known_node() {
    let dir = scratch::temp_dir("trust-admin");
    let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
    let mut key =
        bundle.write_operator("ann", &Default::default(), None, &dir.join("ann")).unwrap();
    key.issuer = bundle.issue_to_admin("ann", &key.public).unwrap();
    bundle.certify(records::Key::OperatorKey("ann"), Some(&key)).unwrap();
    let (real, fake) = (dir.join("n1"), dir.join("fake"));
    let ring = Arc::new(trust(&bundle, &real));

    let ann = Bundle::open(&dir.join("ann")).unwrap().with_issuer(key.issuer.clone());
    let chain = [ann.issue_to_node("n1", &[9; 32]).unwrap(), key.issuer];
    std::fs::create_dir(&fake).unwrap();
    std::fs::write(fake.join("node.pem"), chain.map(|der| pki::pem::certificate(&der)).concat())
        .unwrap();
    std::fs::write(fake.join("node.key"), pki::ed25519::key_pem(&[9; 32])).unwrap();
    std::fs::copy(real.join("ca.pem"), fake.join("ca.pem")).unwrap();

    let operator = || identity::tls::client(bundle.dir(), "operator").unwrap();
    let node = || identity::tls::peer(&real, ring.clone()).unwrap();
    assert!(accepts(operator(), &fake), "the chain is valid, and n1 is not known yet");
    identity::known_nodes::remember(bundle.dir(), &ring).unwrap();
    assert!(accepts(operator(), &real) && accepts(node(), &real));
    assert!(!accepts(operator(), &fake) && !accepts(node(), &fake));

    // The key record decides.
    let invited = ann.certify(records::Key::NodeKey("n1"), Some(&super::key_record(&[9; 32])));
    ring.learn_all(&[invited.unwrap()]);
    identity::known_nodes::remember(bundle.dir(), &ring).unwrap();
    assert!(accepts(operator(), &fake) && accepts(node(), &fake));
    std::fs::remove_dir_all(dir).unwrap();
}
