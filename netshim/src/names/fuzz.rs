//! Bytes of a fuzzer as questions of pods and as what resolvers say.

use std::net::{Ipv4Addr, SocketAddr};

use abi::dns::{Query, UDP_MAX_BYTES};

use super::Directory;
use super::directory::{App, Pod};
use super::forward::{Client, Forwarder, Next};
use super::server::{Answer, answer};

fn directory() -> Directory {
    let pod = |n: u8| Pod {
        slot: n.to_string(),
        ip: Ipv4Addr::new(10, 0, 0, n),
        port: None,
        ready: n != 3,
        terminating: n == 3,
        running: true,
        primary: n == 0,
        suspect: false,
        distance: 0,
    };
    let app = App {
        address: Some(Ipv4Addr::new(10, 60, 0, 1)),
        ports: [("http".to_owned(), 80)].into(),
        labels: [("shard".to_owned(), "7".to_owned())].into(),
        pods: (0..120).map(pod).collect(),
        borrowed: false,
    };
    Directory {
        range: "10.0.0.0/10".parse().ok(),
        apps: [(("default".to_owned(), "web".to_owned()), app)].into(),
        ..Directory::default()
    }
}

/// A length byte, a question of that length, and what a resolver says: nothing is answered with more than it asked for, no answer is answered, and who asked
/// outside hears one answer to his own question.
pub fn names(bytes: &[u8]) {
    let Some((len, rest)) = bytes.split_first() else { return };
    let (question, reply) = rest.split_at(usize::from(*len).min(rest.len()));
    let directory = directory();
    let asker = SocketAddr::from(([10, 0, 0, 9], 5_353));
    for whole in [false, true] {
        let Answer::Here(said) = answer(&directory, asker.ip(), question, whole) else { continue };
        assert!(whole || said.len() <= UDP_MAX_BYTES, "{} bytes", said.len());
        assert!(said.get(..2) == question.get(..2), "for somebody else");
        let again = answer(&directory, asker.ip(), &said, whole);
        assert!(matches!(again, Answer::Silence), "two servers would speak for ever");
    }
    // The server forwards nothing else.
    if Query::parse(question).is_err() {
        return;
    }
    let client = Client { addr: asker, socket: 0 };
    let (mut forwarder, mut out) = (Forwarder::default(), Vec::new());
    let id = [reply.first().copied().unwrap_or(1), reply.get(1).copied().unwrap_or(2)];
    let domains = ["lan".to_owned()];
    let search = (id[0] & 1 != 0).then_some(&domains[..]);
    forwarder.ask(0, (client, question), id, 2, search, &mut out);
    let Some(Next::Send { token, query, .. }) = out.pop() else { return };
    assert!(search.is_some() || query.get(2..) == question.get(2..));
    for said in [reply, &query] {
        forwarder.answered(1, (token, 0), said, 2, &mut out);
    }
    for next in out.drain(..) {
        if let Next::Tell(to, answer) = next {
            assert!(to == client && answer.get(..2) == question.get(..2));
        }
    }
    // It is remembered, given up, or asked anew.
    forwarder.failed(2, (token, 0), 2, &mut out);
    forwarder.ask(3, (client, question), id, 2, search, &mut out);
    forwarder.timer(u64::MAX / 2, 2, &mut out);
    assert_eq!(forwarder.next_deadline(), None);
}
