//! Closes the TCP ports of a replicated volume to everyone but its two nodes.
//!
//! Each copy has a table of its own, which outlives the agent as the copy does.

use std::io;
use std::net::SocketAddr;

use abi::netlink::{NLM_F_ACK, NLM_F_CREATE, attribute};

use super::message::{self, Batch, DELETE_TABLE, GET_CHAIN, NEW_TABLE, text};
use super::rule::Step::{Accept, Destination, Drop, InterfaceIn, Port, Protocol, Source};
use super::rule::TCP;
use super::{FORWARD, INPUT, add_chain, add_rule, remove_table};

fn name(port: u16) -> String {
    format!("quelea-replica-{port}")
}

/// Lets only `peer` reach the local port, and keeps this node's pods from the peer's: their packets
/// would arrive with this node's address.
///
/// # Errors
/// The kernel refuses; the previous rules stay.
pub fn protect(port: u16, peer: SocketAddr) -> io::Result<()> {
    let (mut batch, table) = (Batch::default(), name(port));
    let own = || attribute(1, &text(&table));
    batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
    batch.message(DELETE_TABLE, 0, &[own()]);
    batch.message(NEW_TABLE, NLM_F_CREATE, &[own()]);
    add_chain(&mut batch, &table, &INPUT);
    add_chain(&mut batch, &table, &FORWARD);
    let (tcp, to_peer) = (Protocol(TCP), Destination(peer.ip()));
    add_rule(&mut batch, &table, &INPUT, &[tcp, Port(port), Source(peer.ip()), Accept]);
    add_rule(&mut batch, &table, &INPUT, &[tcp, Port(port), Drop]);
    let from_pods = [InterfaceIn(true), to_peer, tcp, Port(peer.port()), Drop];
    add_rule(&mut batch, &table, &FORWARD, &from_pods);
    batch.message(NEW_TABLE, NLM_F_CREATE | NLM_F_ACK, &[own()]);
    batch.commit()
}

/// Whether the port's table exists. Other programs may flush the ruleset.
#[must_use]
pub fn is_protected(port: u16) -> bool {
    let chain = [attribute(1, &text(&name(port))), attribute(3, &text(INPUT.name))];
    message::get(GET_CHAIN, &chain, |_| {}).is_ok()
}

/// Removes the port's table, which need not be there.
///
/// # Errors
/// The kernel refuses.
pub fn remove(port: u16) -> io::Result<()> {
    remove_table(&name(port))
}
