//! Fuzzes the DNS server with queries from pods and replies from upstreams.

use std::net::{Ipv4Addr, SocketAddr};

use abi::dns::{Query, UDP_MAX_BYTES};

use super::Directory;
use super::backlog::Client;
use super::directory::App;
use super::forward::{Action, Forwarder};
use super::server::{Answer, answer};
use crate::service::{Backend, Condition};

fn directory() -> Directory {
    let pod = |n: u8| {
        let pod = Backend { slot: n.into(), ..Backend::new(Ipv4Addr::new(10, 0, 0, n), n != 3) };
        pod.with(Condition::Terminating, n == 3)
    };
    let app = App {
        address: Some(Ipv4Addr::new(10, 60, 0, 1)),
        ports: [("http".to_owned(), 80)].into(),
        labels: [("shard".to_owned(), "7".to_owned())].into(),
        pods: (0..120).map(pod).collect(),
        ..App::default()
    };
    Directory {
        sites: Default::default(),
        range: "10.0.0.0/10".parse().ok(),
        apps: [(("default".to_owned(), "web".to_owned()), app)].into(),
        ..Directory::default()
    }
}

/// The input is a length byte, a query of that length, and an upstream's reply. No answer may
/// exceed the size limit, no reply is answered, and a client of a forwarded query gets one answer
/// to its own question.
pub fn names(bytes: &[u8]) {
    let Some((len, rest)) = bytes.split_first() else { return };
    let (question, reply) = rest.split_at(usize::from(*len).min(rest.len()));
    let directory = directory();
    let client_ip = SocketAddr::from(([10, 0, 0, 9], 5_353));
    for whole in [false, true] {
        let Answer::Local(response) = answer(&directory, client_ip.ip(), question, whole) else {
            continue;
        };
        assert!(whole || response.len() <= UDP_MAX_BYTES, "{} bytes", response.len());
        assert!(response.get(..2) == question.get(..2), "for somebody else");
        let again = answer(&directory, client_ip.ip(), &response, whole);
        assert!(matches!(again, Answer::Ignore), "two servers would speak for ever");
    }
    // The server forwards nothing else.
    if Query::parse(question).is_err() {
        return;
    }
    let client = Client { addr: client_ip, socket: 0 };
    let (mut forwarder, mut out) = (Forwarder::default(), Vec::new());
    let id = [reply.first().copied().unwrap_or(1), reply.get(1).copied().unwrap_or(2)];
    let domains = ["lan".to_owned()];
    let search = (id[0] & 1 != 0).then_some(&domains[..]);
    forwarder.forward(0, (client, question), id, 2, search, &mut out);
    let Some(Action::Send { token, query, .. }) = out.pop() else { return };
    assert!(search.is_some() || query.get(2..) == question.get(2..));
    for response in [reply, &query] {
        forwarder.on_reply(1, (token, 0), response, 2, &mut out);
    }
    for next in out.drain(..) {
        if let Action::Reply(to, answer) = next {
            assert!(to == client && answer.get(..2) == question.get(..2));
        }
    }
    // The query is cached, abandoned or retried.
    forwarder.failed(2, (token, 0), 2, &mut out);
    forwarder.forward(3, (client, question), id, 2, search, &mut out);
    forwarder.timer(u64::MAX / 2, 2, &mut out);
    assert_eq!(forwarder.next_deadline(), None);
}
