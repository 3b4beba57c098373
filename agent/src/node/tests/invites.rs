//! Machines with an invite.

use identity::{Credentials, hex, invite};

use crate::node::command::Admit;
use crate::rig::Rig;

const HOUR_MS: u64 = 3_600_000;

fn invite(rig: &Rig, name: &str, valid_ms: u64) -> bundle::InviteBundle {
    rig.bundle.invite(name, [("rack".to_owned(), "r4".to_owned())].into(), valid_ms).unwrap()
}

fn refusal(rig: &mut Rig, ticket: &str) -> String {
    rig.command(Admit { ticket: ticket.to_owned() }).err().unwrap().to_string()
}

#[test]
fn an_invite_makes_one_machine_a_node() {
    let mut rig = Rig::new();
    let invited = invite(&rig, "n4", HOUR_MS);
    let (admission, _) = rig.command(Admit { ticket: invited.ticket.clone() }).unwrap();
    let mut given = admission.given;
    assert_eq!((given.name.as_str(), given.labels["rack"].as_str()), ("n4", "r4"));
    assert_eq!(given.join, [rig.cluster().config.gossip_addr()]);
    // The admitting node knows only half of the key.
    assert!(!given.files.contains_key("node.key"));
    let half = hex::decode_array(&admission.half).unwrap();
    let key = pki::ed25519::key_pem(&invite::node_key(&invited.half, &half));
    given.files.insert("node.key".into(), key);
    let dir = rig.dir.join("n4");
    identity::transfer::write(&dir, &given.files).unwrap();
    let credentials = Credentials::open(&dir).unwrap();
    assert_eq!(credentials.node, "n4");
    identity::tls::server(&dir).unwrap();
    let signed = credentials.trust().unwrap();
    let said = gossip::Record::new("n/n4", 1, 1, "n4".into(), 0, Some([1][..].into()));
    let said = said.clone().signed(gossip::Trust::sign(&signed, &said.statement()));
    rig.settle();
    assert!(gossip::Trust::admits(&*rig.cluster().trust, &said), "the flock believes the new node");

    assert!(
        refusal(&mut rig, &invited.ticket)
            .contains("already used; create a new one with `quelea node invite n4`")
    );
}

#[test]
fn an_invalid_invite_is_refused_with_advice() {
    let mut rig = Rig::new();
    let late = invite(&rig, "n4", 0);
    std::thread::sleep(std::time::Duration::from_millis(5));
    assert!(refusal(&mut rig, &late.ticket).contains("expired 0 min ago"));
    let first = invite(&rig, "n4", HOUR_MS);
    let second = invite(&rig, "n4", HOUR_MS);
    rig.command(Admit { ticket: second.ticket.clone() }).unwrap();
    rig.settle();
    let said = refusal(&mut rig, &first.ticket);
    assert!(said.contains("a newer one; create a new one with `quelea node invite n4`"), "{said}");
    let taken_back = invite(&rig, "n5", HOUR_MS);
    let gone = rig.bundle.certify(records::Key::NodeKey("n5"), None).unwrap();
    rig.submit(gone).unwrap();
    rig.settle();
    assert!(refusal(&mut rig, &taken_back.ticket).contains("was revoked"));
    // Another machine has taken the name.
    let named = invite(&rig, "n2", HOUR_MS);
    rig.peer("n2", &[]);
    refusal(&mut rig, &named.ticket);
    for bad in ["", "x", &named.ticket[1..]] {
        let said = refusal(&mut rig, bad);
        assert!(said.contains("create a new one with `quelea node invite NAME`"), "{said}");
    }
}
