//! Netlink messages of nf_tables: how they are built, committed as one transaction, and read.

use std::fs::File;
use std::io::{self, Write as _};

use abi::netlink::{
    self, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, attribute, find_attribute, read_replies,
};

use crate::sys;

// linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const SUBSYSTEM: u16 = 10;
pub(super) const NEW_TABLE: u16 = 0;
pub(super) const DELETE_TABLE: u16 = 2;
pub(super) const NEW_CHAIN: u16 = 3;
pub(super) const GET_CHAIN: u16 = 4;
pub(super) const NEW_RULE: u16 = 6;
pub(super) const GET_RULE: u16 = 7;
pub(super) const NEW_SET: u16 = 9;
pub(super) const NEW_ELEMENTS: u16 = 12;
pub(super) const GET_ELEMENTS: u16 = 13;
const GET_GENERATION: u16 = 16;
const NFPROTO_INET: u8 = 1;

/// The messages of one atomic transaction.
#[derive(Default)]
pub(super) struct Batch {
    messages: Vec<Vec<u8>>,
}

impl Batch {
    pub(super) fn message(&mut self, what: u16, flags: u16, attributes: &[Vec<u8>]) {
        self.messages.push(message(what, flags, attributes));
    }

    /// Commits the transaction. Only its last message may request an acknowledgement
    /// ([`NLM_F_ACK`]), which arrives after the commit. One per message would overflow the socket's
    /// buffer.
    pub(super) fn commit(self) -> io::Result<()> {
        let edge = |kind| netlink::request(kind, 0, 0, &[0, 0, 0, SUBSYSTEM as u8]);
        let bytes = [edge(BATCH_BEGIN), self.messages.concat(), edge(BATCH_END)].concat();
        let mut socket = open()?;
        // One datagram, which has to fit the send buffer.
        let len = libc::c_int::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, len)?;
        socket.write_all(&bytes)?;
        read_replies(&mut socket, 0, |_, _| {})
    }
}

/// The ruleset generation of this network namespace, which every transaction increments.
pub(crate) fn generation() -> io::Result<u32> {
    let mut found = None;
    request(GET_GENERATION, NLM_F_ACK, &[], |body| {
        let id = find_attribute(body, 1);
        found = id.and_then(|id| id.first_chunk::<4>()).map(|id| u32::from_be_bytes(*id));
    })?;
    found.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// One object.
pub(super) fn get(what: u16, of: &[Vec<u8>], each: impl FnMut(&[u8])) -> io::Result<()> {
    request(what, NLM_F_ACK, of, each)
}

/// All objects of a kind.
pub(super) fn dump(what: u16, of: &[Vec<u8>], each: impl FnMut(&[u8])) -> io::Result<()> {
    request(what, NLM_F_DUMP, of, each)
}

/// Each reply's attributes are given to `each`.
fn request(what: u16, flags: u16, of: &[Vec<u8>], mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut socket = open()?;
    socket.write_all(&message(what, flags, of))?;
    // The header with family, version and generation is not part of the object.
    read_replies(&mut socket, 0, |_, body| each(body.get(4..).unwrap_or_default()))
}

fn open() -> io::Result<File> {
    let socket = sys::netlink_socket(libc::NETLINK_NETFILTER)?;
    // Errors need not echo the rejected message.
    sys::set_option(&socket, libc::SOL_NETLINK, libc::NETLINK_CAP_ACK, 1)?;
    Ok(File::from(socket))
}

fn message(what: u16, flags: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    let mut body = vec![NFPROTO_INET, 0, 0, 0];
    attributes.iter().for_each(|a| body.extend_from_slice(a));
    netlink::request(SUBSYSTEM << 8 | what, flags, 0, &body)
}

pub(super) fn nested(kind: u16, inner: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &inner.concat())
}

pub(super) fn text(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

pub(super) fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

/// Data behind an attribute: `NFTA_DATA_VALUE`.
pub(super) fn value(kind: u16, bytes: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, bytes)])
}
