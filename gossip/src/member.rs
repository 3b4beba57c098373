//! Members: names, identities, states, and the fields that a member signs.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::config::NAME_MAX_BYTES;
use crate::error::Error;
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{put_addr, put_text, put_varint};

/// A node's own identity at start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `[a-z0-9-]{1,63}`, unique in the flock.
    pub name: String,
    /// Boot counter: higher than at any earlier start, persisted before the first datagram. A
    /// diskless node takes the wall clock in milliseconds.
    pub generation: u64,
    /// The advertised address.
    pub addr: SocketAddr,
}

/// Short form of a name on the wire: the first eight bytes of its SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Nid(pub(crate) u64);

impl Nid {
    pub(crate) fn of(name: &str) -> Nid {
        Nid(crate::wire::hash64(&[b"node", name.as_bytes()]))
    }
}

impl fmt::Debug for Nid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Checks a node name.
///
/// # Errors
/// [`Error::Name`] unless it is `[a-z0-9-]{1,63}`.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let good = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    if name.is_empty() || name.len() > NAME_MAX_BYTES || !name.bytes().all(good) {
        return Err(Error::Name { name: name.to_owned() });
    }
    Ok(())
}

/// A member's state. Within one incarnation, later variants take precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Not suspected by any node.
    Alive,
    /// A probe failed. The member may still refute.
    Suspect,
    /// Did not refute in time.
    Dead,
    Left,
}

impl State {
    /// Alive or suspect: it takes part.
    pub fn is_live(self) -> bool {
        matches!(self, State::Alive | State::Suspect)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Alive => "alive",
            State::Suspect => "suspect",
            State::Dead => "dead",
            State::Left => "left",
        })
    }
}

/// A member as listed by [`crate::Gossip::members`].
// The hot fields come first, so that they fit the first cache line of a table entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[repr(C)]
pub struct Member {
    /// Its boot counter.
    pub generation: u64,
    /// The number of refutations since its boot.
    pub incarnation: u64,
    /// Smoothed round trip in microseconds; 0 while unmeasured.
    pub rtt_us: u32,
    pub state: State,
    pub name: Arc<str>,
    /// The advertised address.
    pub addr: SocketAddr,
}

impl Member {
    /// The replicated fields, with their signature.
    pub(crate) fn info(&self, proof: Option<MemberProof>) -> MemberInfo {
        MemberInfo {
            name: self.name.to_string(),
            addr: self.addr,
            generation: self.generation,
            incarnation: self.incarnation,
            state: self.state,
            proof,
        }
    }
}

/// A member as sent on the wire and stored in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub name: String,
    /// The advertised address.
    pub addr: SocketAddr,
    /// Its boot counter.
    pub generation: u64,
    /// The number of refutations since its boot.
    pub incarnation: u64,
    pub state: State,
    /// The member's signature over the fields above, if members have keys. Of the state it covers
    /// only whether it is [`State::Left`], because others declare a member suspect or dead.
    pub proof: Option<MemberProof>,
}

/// Bytes of a [`MemberProof`].
pub(crate) const MEMBER_PROOF_BYTES: usize = 8 + PROOF_BYTES;
/// The boot id of a member's frames, followed by its signature over that id and its own fields.
pub type MemberProof = Arc<[u8; MEMBER_PROOF_BYTES]>;

/// Boot id and signature.
pub(crate) fn split_proof(proof: &[u8; MEMBER_PROOF_BYTES]) -> (u64, Proof) {
    let (mut boot, mut signature) = ([0; 8], [0; PROOF_BYTES]);
    let (head, tail) = proof.split_at(boot.len());
    boot.copy_from_slice(head);
    signature.copy_from_slice(tail);
    (u64::from_le_bytes(boot), Proof::new(signature))
}

pub(crate) fn join_proof(boot: u64, signature: &[u8; PROOF_BYTES]) -> MemberProof {
    let mut proof = [0; MEMBER_PROOF_BYTES];
    let (head, tail) = proof.split_at_mut(8);
    head.copy_from_slice(&boot.to_le_bytes());
    tail.copy_from_slice(signature);
    MemberProof::new(proof)
}

/// Domain separator for a member's signature over its own fields.
const SELF_REPORT_DOMAIN: &[u8] = b"quelea member v1\0";

/// The fields that only a member itself may assert: address, generation, incarnation and leave.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SelfReport<'a> {
    pub(crate) name: &'a str,
    pub(crate) addr: SocketAddr,
    pub(crate) generation: u64,
    pub(crate) incarnation: u64,
    pub(crate) left: bool,
}

impl SelfReport<'_> {
    /// The signed bytes. They include the boot id; otherwise an impostor could send first and have
    /// the member's own frames rejected.
    pub(crate) fn statement(&self, boot: u64) -> Vec<u8> {
        let mut out = SELF_REPORT_DOMAIN.to_vec();
        put_text(&mut out, self.name);
        put_addr(&mut out, self.addr);
        put_varint(&mut out, self.generation);
        put_varint(&mut out, self.incarnation);
        out.push(u8::from(self.left));
        out.extend_from_slice(&boot.to_le_bytes());
        out
    }
}
