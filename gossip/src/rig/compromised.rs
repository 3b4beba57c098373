//! A compromised node for tests: it has the gossip key and one node's signing key, and forges
//! messages.

use std::net::SocketAddr;

use crate::frame::{Binding, KeyRing, OVERHEAD_BYTES};
use crate::member::{Member, Nid, SelfReport, join_proof};
use crate::message::{Accusers, GENERATION_MAX, Message, OutdatedProof, Status, Update, tag};
use crate::outbox::message;
use crate::trust::Trust;
use crate::wire::{Reader, put_addr, put_varint};

/// The highest valid generation.
pub const LAST_GENERATION: u64 = GENERATION_MAX - 1;

/// A forged update about a member, with generation and incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forgery {
    Alive(u64, u64),
    /// A suspicion with three accusers.
    Suspect(u64, u64),
    Dead(u64, u64),
    Left(u64, u64),
    Forgotten(u64, u64),
    /// A roster hint.
    Hint(u64, u64),
    /// Tells the member itself that its name was seen with this generation.
    Outdated(u64),
}

/// Sends well-formed frames with a copy of one node's credentials.
#[derive(Debug)]
pub struct CompromisedNode<T> {
    keys: KeyRing,
    trust: T,
    /// The name that it claims.
    pub name: String,
    /// The generation in its frames.
    pub generation: u64,
    /// The boot id in its frames.
    pub boot: u64,
    /// The counter of its last frame.
    pub counter: u64,
}

impl<T: Trust> CompromisedNode<T> {
    pub fn new(keys: KeyRing, trust: T, name: &str) -> CompromisedNode<T> {
        CompromisedNode { keys, trust, name: name.to_owned(), generation: 1, boot: 66, counter: 0 }
    }

    /// Adopts the boot id and counter from an observed frame's unencrypted header.
    pub fn imitate(&mut self, frame: &[u8]) {
        let mut nonce = frame.iter().skip(2).map(|byte| u64::from(*byte));
        let mut number = |len| nonce.by_ref().take(len).fold(0, |number, byte| number << 8 | byte);
        (self.boot, self.counter) = (number(7), number(5));
    }

    fn seal(&mut self, to: &Member, tag: u8, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut plain = Nid::of(&self.name).0.to_le_bytes().to_vec();
        put_varint(&mut plain, self.generation);
        message(&mut plain, tag, |out| {
            write(out);
            1
        });
        assert!(plain.len() + OVERHEAD_BYTES <= crate::PACKET_SAFE_BYTES);
        self.counter += 1;
        let to = Binding::To { nid: Nid::of(&to.name), generation: to.generation };
        self.keys.seal(to, self.boot, self.counter, &plain)
    }

    /// Acks every ping in a frame, and forges an ack for every ping-req.
    pub fn forge_acks(&mut self, to: &Member, frame: &[u8]) -> Vec<Vec<u8>> {
        let (keys, mut scratch) = (self.keys.clone(), Vec::new());
        let opened = keys.open(Nid::of(&self.name), self.generation, frame, &mut scratch);
        let mut answers = Vec::new();
        let mut reader = Reader::new(opened.map_or(&[], |opened| opened.plain));
        if reader.u64().and(reader.varint()).is_none() {
            return answers;
        }
        while let Some(message) = Message::next(&mut reader) {
            if let Message::Ping { seq, .. } | Message::PingReq { seq, .. } = message {
                let ack = seq.to_le_bytes();
                answers.push(self.seal(to, tag::ACK, |out| out.extend_from_slice(&ack)));
            }
            if let Message::PingReq { seq, .. } = message {
                let proof = self.trust.sign(b"it is there").expect("it has a key");
                let signed = [&seq.to_le_bytes(), &proof[..]].concat();
                answers.push(self.seal(to, tag::ACK_FOR, |out| out.extend_from_slice(&signed)));
            }
        }
        answers
    }

    /// Builds a datagram to `to` with a forged update about `of`, signed with the stolen key.
    pub fn forge(&mut self, to: &Member, of: &str, addr: SocketAddr, forgery: Forgery) -> Vec<u8> {
        let (generation, incarnation) = match forgery {
            Forgery::Alive(g, i) | Forgery::Suspect(g, i) | Forgery::Dead(g, i) => (g, i),
            Forgery::Left(g, i) | Forgery::Forgotten(g, i) | Forgery::Hint(g, i) => (g, i),
            Forgery::Outdated(g) => (g, 0),
        };
        let left = matches!(forgery, Forgery::Left(..));
        let self_report = SelfReport { name: of, addr, generation, incarnation, left };
        let proof = self.trust.sign(&self_report.statement(self.boot)).expect("it has a key");
        let proof = join_proof(self.boot, &proof);
        if let Forgery::Outdated(_) = forgery {
            return self.seal(to, tag::OUTDATED, |out| {
                put_varint(out, generation);
                put_addr(out, addr);
                OutdatedProof { incarnation, left, proof: &proof }.write(out);
            });
        }
        let (tag, status) = match forgery {
            Forgery::Hint(..) => (tag::HINTS, Status::Dead),
            Forgery::Suspect(..) => (tag::UPDATES, Status::Suspect),
            Forgery::Dead(..) => (tag::UPDATES, Status::Dead),
            Forgery::Left(..) => (tag::UPDATES, Status::Left),
            Forgery::Forgotten(..) => (tag::UPDATES, Status::Forgotten),
            Forgery::Alive(..) | Forgery::Outdated(_) => (tag::UPDATES, Status::Alive),
        };
        let mut accusers = Accusers::default();
        if let Forgery::Suspect(..) = forgery {
            for n in 1..=3 {
                accusers.add(Nid(n));
            }
        }
        let (nid, full, proof) = (Nid::of(of), Some((of, addr)), Some(&*proof));
        let update = Update { nid, full, generation, incarnation, status, accusers, proof };
        self.seal(to, tag, |out| update.write(out))
    }

    /// Builds a unicast in the claimed name, signed with the stolen key.
    pub fn unicast(&mut self, to: &Member, counter: u64, payload: &[u8]) -> Vec<u8> {
        let from = (self.name.clone(), self.generation);
        let unicast =
            crate::swim::encode_unicast(&self.trust, (&from.0, from.1), to, counter, payload);
        self.seal(to, tag::UNICAST, |out| out.extend_from_slice(&unicast))
    }
}
