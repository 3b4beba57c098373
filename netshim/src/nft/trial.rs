//! A published port for the length of one test, in a table of its own.

use std::io;
use std::net::Ipv4Addr;

use abi::netlink::{NLM_F_ACK, NLM_F_CREATE, attribute};

use super::message::{Batch, DELETE_TABLE, NEW_TABLE, text};
use super::rule::Step::{Family, LinkIn, Port, Protocol, SetDestination};
use super::rule::{NFPROTO_IPV4, TCP, link_name};
use super::{PREROUTING, add_chain, add_rule, remove_table};

const TABLE: &str = "quelea-probe";

/// The table, which is removed when this is dropped.
pub(crate) struct TrialPort(());

impl TrialPort {
    /// Leads a TCP port to the same port of `to`, only for clients on `link`.
    pub(crate) fn publish(link: &str, port: u16, to: Ipv4Addr) -> io::Result<Self> {
        let mut batch = Batch::default();
        let own = || attribute(1, &text(TABLE));
        batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
        batch.message(DELETE_TABLE, 0, &[own()]);
        batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
        add_chain(&mut batch, TABLE, &PREROUTING);
        let from = LinkIn(link_name(link));
        let rule = [Family(NFPROTO_IPV4), from, Protocol(TCP), Port(port), SetDestination(to)];
        add_rule(&mut batch, TABLE, &PREROUTING, &rule);
        batch.message(NEW_TABLE, NLM_F_CREATE | NLM_F_ACK, &[own()]);
        batch.commit().map(|()| Self(()))
    }
}

impl Drop for TrialPort {
    fn drop(&mut self) {
        // A table that stays matches only the temporary link, and the next test replaces it.
        let _ = remove_table(TABLE);
    }
}
