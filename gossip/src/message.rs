//! The plaintext of a frame: `name hash, generation, (tag, length, content)*`.
//!
//! Unknown tags and trailing bytes in a content are skipped, so later versions can add messages and
//! fields.

use std::net::SocketAddr;

use crate::map::Record;
use crate::member::{MEMBER_PROOF_BYTES, MemberInfo, MemberProof, Nid, SelfReport, State};
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{Reader, put_addr, put_text, put_varint};

/// Member buckets compared by a digest.
pub(crate) const MEMBER_BUCKETS: usize = 64;
/// Map buckets compared by a digest.
pub(crate) const MAP_BUCKETS: usize = 256;
/// Accusers listed in a suspicion. Further confirmations have no effect.
pub(crate) const ACCUSERS_MAX: usize = 3;

pub(crate) mod tag {
    pub(crate) const PING: u8 = 1;
    pub(crate) const ACK: u8 = 2;
    pub(crate) const NACK: u8 = 3;
    pub(crate) const PING_REQ: u8 = 4;
    pub(crate) const UPDATES: u8 = 5;
    pub(crate) const HELLO: u8 = 6;
    pub(crate) const HELLO_ACK: u8 = 7;
    pub(crate) const WHO_ARE_YOU: u8 = 8;
    pub(crate) const MEMBER_DIGEST: u8 = 9;
    pub(crate) const MEMBER_WANT: u8 = 10;
    pub(crate) const UNICAST: u8 = 11;
    pub(crate) const OUTDATED: u8 = 12;
    pub(crate) const BEACON: u8 = 13;
    pub(crate) const PATH_PROBE: u8 = 14;
    pub(crate) const PATH_ACK: u8 = 15;
    pub(crate) const MAP_DIGEST: u8 = 16;
    pub(crate) const MAP_LIST: u8 = 17;
    pub(crate) const MAP_PULL: u8 = 18;
    pub(crate) const MAP_RECORD: u8 = 19;
    pub(crate) const MAP_PIECE: u8 = 20;
    pub(crate) const MAP_ADVERT: u8 = 21;
    pub(crate) const HINTS: u8 = 22;
    pub(crate) const MEMBER_PULL: u8 = 23;
    pub(crate) const RELAY: u8 = 24;
    pub(crate) const RELAYED: u8 = 25;
    pub(crate) const PING_FOR: u8 = 26;
    pub(crate) const ACK_FOR: u8 = 27;
    pub(crate) const CHALLENGE: u8 = 28;
    pub(crate) const ANSWER: u8 = 29;
}

/// A parsed message. Lists are parsed lazily.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Message<'a> {
    /// A direct probe, with the hashes of the sender's member list and map.
    Ping {
        seq: u32,
        view: u32,
        root: u64,
    },
    Ack {
        seq: u32,
    },
    /// A helper has had no ack from the target yet (Lifeguard).
    Nack {
        seq: u32,
    },
    /// A helper's ping on behalf of `requester`, whose sequence number is `requester_seq`. The ack
    /// must be signed.
    PingFor {
        seq: u32,
        requester: Nid,
        requester_seq: u32,
    },
    /// The signed ack of an indirect probe.
    AckFor {
        seq: u32,
        proof: &'a [u8; PROOF_BYTES],
    },
    /// Requests an indirect probe of `target`.
    PingReq {
        seq: u32,
        target: Nid,
    },
    /// Tests the address `to`; see `swim::routes`.
    Challenge {
        nonce: u64,
        to: SocketAddr,
    },
    /// The answer to a challenge that came from `seen`.
    Answer {
        nonce: u64,
        seen: SocketAddr,
        proof: Option<&'a [u8; PROOF_BYTES]>,
    },
    Updates(Reader<'a>),
    /// Unconfirmed members from the sender's roster, in full form, with their last known status.
    Hints(Reader<'a>),
    /// A join request to an address, in an unbound frame.
    Hello(Update<'a>),
    /// The reply to a hello, with the sender's uptime in seconds.
    HelloAck(Update<'a>, u64),
    /// Requests the recipient's full entry, because its name hash is unknown.
    WhoAreYou,
    /// Starts a push/pull with the sender's member bucket hashes.
    MemberDigest([u32; MEMBER_BUCKETS]),
    /// Follows the sender's entries in the differing buckets, and requests the recipient's.
    MemberWant {
        buckets: u64,
    },
    /// Requests these members in full form, with their signatures.
    MemberPull(Reader<'a>),
    /// The recipient's generation is not above this known one, last seen at `addr`.
    Outdated {
        generation: u64,
        addr: SocketAddr,
        proof: Option<OutdatedProof<'a>>,
    },
    /// A hello to the discovery multicast group, in an unbound frame.
    Beacon(Update<'a>),
    /// Padding that probes the path MTU and requests a `PathAck`.
    PathProbe,
    /// A path probe of this frame length arrived.
    PathAck {
        len: usize,
    },
    /// A signed message from the frame's sender; see `swim::unicast`.
    Unicast(&'a [u8]),
    /// Requests that a unicast be forwarded to `to`.
    Relay {
        to: Nid,
        unicast: &'a [u8],
    },
    /// A forwarded unicast from `from`.
    Relayed {
        from: Nid,
        unicast: &'a [u8],
    },
    /// Starts anti-entropy with the sender's map bucket hashes.
    MapDigest(&'a [u8; 4 * MAP_BUCKETS]),
    /// All of the sender's versions between two key hashes.
    MapList {
        first: u64,
        last: u64,
        items: Reader<'a>,
    },
    /// Requests records. Each item's `number` is a byte offset.
    MapPull(Reader<'a>),
    MapRecord(&'a [u8]),
    /// A piece of an encoded record.
    MapPiece {
        key: u64,
        hash: u64,
        total: usize,
        offset: usize,
        bytes: &'a [u8],
    },
    MapAdvert(Reader<'a>),
}

impl<'a> Message<'a> {
    /// Parses the next message; `None` at the end or on malformed bytes.
    pub(crate) fn next(reader: &mut Reader<'a>) -> Option<Message<'a>> {
        loop {
            let tag = reader.u8()?;
            let len = reader.len(usize::MAX)?;
            let mut content = Reader::new(reader.bytes(len)?);
            if let Some(message) = Message::parse(tag, &mut content)? {
                return Some(message);
            }
        }
    }

    /// `Some(None)` is an unknown tag.
    fn parse(tag: u8, r: &mut Reader<'a>) -> Option<Option<Message<'a>>> {
        Some(Some(match tag {
            tag::PING => Message::Ping { seq: r.u32()?, view: r.u32()?, root: r.u64()? },
            tag::ACK => Message::Ack { seq: r.u32()? },
            tag::NACK => Message::Nack { seq: r.u32()? },
            tag::PING_FOR => Message::PingFor {
                seq: r.u32()?,
                requester: Nid(r.u64()?),
                requester_seq: r.u32()?,
            },
            tag::ACK_FOR => {
                Message::AckFor { seq: r.u32()?, proof: r.bytes(PROOF_BYTES)?.try_into().ok()? }
            }
            tag::PING_REQ => Message::PingReq { seq: r.u32()?, target: Nid(r.u64()?) },
            tag::CHALLENGE => Message::Challenge { nonce: r.u64()?, to: r.addr()? },
            tag::ANSWER => Message::Answer {
                nonce: r.u64()?,
                seen: r.addr()?,
                proof: r.bytes(PROOF_BYTES).and_then(|proof| proof.try_into().ok()),
            },
            tag::UPDATES => Message::Updates(*r),
            tag::HINTS => Message::Hints(*r),
            tag::HELLO => Message::Hello(Update::read(r)?),
            tag::HELLO_ACK => Message::HelloAck(Update::read(r)?, r.varint()?),
            tag::WHO_ARE_YOU => Message::WhoAreYou,
            tag::MEMBER_DIGEST => {
                let mut hashes = [0; MEMBER_BUCKETS];
                for hash in &mut hashes {
                    *hash = r.u32()?;
                }
                Message::MemberDigest(hashes)
            }
            tag::MEMBER_WANT => Message::MemberWant { buckets: r.u64()? },
            tag::MEMBER_PULL => Message::MemberPull(*r),
            tag::OUTDATED => Message::Outdated {
                generation: read_generation(r)?,
                addr: r.addr()?,
                proof: OutdatedProof::read(r),
            },
            tag::BEACON => Message::Beacon(Update::read(r)?),
            tag::PATH_PROBE => Message::PathProbe,
            tag::PATH_ACK => Message::PathAck { len: r.len(crate::config::PACKET_MAX_BYTES)? },
            tag::UNICAST => Message::Unicast(r.rest()),
            tag::RELAY => Message::Relay { to: Nid(r.u64()?), unicast: r.rest() },
            tag::RELAYED => Message::Relayed { from: Nid(r.u64()?), unicast: r.rest() },
            tag::MAP_DIGEST => Message::MapDigest(r.bytes(4 * MAP_BUCKETS)?.try_into().ok()?),
            tag::MAP_LIST => Message::MapList { first: r.u64()?, last: r.u64()?, items: *r },
            tag::MAP_PULL => Message::MapPull(*r),
            tag::MAP_RECORD => Message::MapRecord(r.rest()),
            tag::MAP_PIECE => Message::MapPiece {
                key: r.u64()?,
                hash: r.u64()?,
                total: r.len(crate::map::ENCODED_MAX_BYTES)?,
                offset: r.len(crate::map::ENCODED_MAX_BYTES)?,
                bytes: r.rest(),
            },
            tag::MAP_ADVERT => Message::MapAdvert(*r),
            _ => return Some(None),
        }))
    }
}

/// The remaining fields and the signature of the [`SelfReport`] behind an `Outdated` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OutdatedProof<'a> {
    pub(crate) incarnation: u64,
    pub(crate) left: bool,
    pub(crate) proof: &'a [u8; MEMBER_PROOF_BYTES],
}

impl<'a> OutdatedProof<'a> {
    fn read(r: &mut Reader<'a>) -> Option<OutdatedProof<'a>> {
        let (incarnation, left) = (read_generation(r)?, r.u8()? == 1);
        Some(OutdatedProof {
            incarnation,
            left,
            proof: r.bytes(MEMBER_PROOF_BYTES)?.try_into().ok()?,
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.incarnation);
        out.push(u8::from(self.left));
        out.extend_from_slice(self.proof);
    }
}

/// The status that an [`Update`] reports for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Alive,
    Suspect,
    Dead,
    Left,
    /// Removed by an operator. Overrides every other status of that incarnation.
    Forgotten,
}

impl From<State> for Status {
    fn from(state: State) -> Status {
        match state {
            State::Alive => Status::Alive,
            State::Suspect => Status::Suspect,
            State::Dead => Status::Dead,
            State::Left => Status::Left,
        }
    }
}

impl Status {
    /// The corresponding [`State`]; `None` for a forgotten member.
    pub(crate) fn state(self) -> Option<State> {
        Some(match self {
            Status::Alive => State::Alive,
            Status::Suspect => State::Suspect,
            Status::Dead => State::Dead,
            Status::Left => State::Left,
            Status::Forgotten => return None,
        })
    }
}

/// An update about one member. The short form has only the name hash, for members that the
/// recipient should already know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Update<'a> {
    pub(crate) nid: Nid,
    pub(crate) full: Option<(&'a str, SocketAddr)>,
    pub(crate) generation: u64,
    pub(crate) incarnation: u64,
    pub(crate) status: Status,
    pub(crate) accusers: Accusers,
    /// The member's signature over its [`SelfReport`]. It can be verified only in the full form.
    pub(crate) proof: Option<&'a [u8; MEMBER_PROOF_BYTES]>,
}

/// Up to [`ACCUSERS_MAX`] different members whose probes failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Accusers {
    nids: [Option<Nid>; ACCUSERS_MAX],
}

impl Accusers {
    pub(crate) fn one(nid: Nid) -> Accusers {
        let mut accusers = Accusers::default();
        accusers.add(nid);
        accusers
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Nid> {
        self.nids.into_iter().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether the accuser was new and there was room for it.
    pub(crate) fn add(&mut self, nid: Nid) -> bool {
        if self.iter().any(|n| n == nid) {
            return false;
        }
        match self.nids.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => {
                *slot = Some(nid);
                true
            }
            None => false,
        }
    }
}

const FULL: u8 = 8;
const PROVEN: u8 = 64;
/// Exclusive bound on generations and incarnations, so that incrementing cannot overflow.
pub(crate) const GENERATION_MAX: u64 = 1 << 62;

/// A generation or an incarnation.
pub(crate) fn read_generation(r: &mut Reader<'_>) -> Option<u64> {
    r.varint().filter(|n| *n < GENERATION_MAX)
}

impl<'a> Update<'a> {
    pub(crate) fn of(info: &'a MemberInfo) -> Update<'a> {
        Update {
            nid: Nid::of(&info.name),
            full: Some((&info.name, info.addr)),
            generation: info.generation,
            incarnation: info.incarnation,
            status: info.state.into(),
            accusers: Accusers::default(),
            proof: info.proof.as_deref(),
        }
    }

    /// The persisted form; `None` for a short update or a forgotten member.
    pub(crate) fn to_info(self) -> Option<MemberInfo> {
        let (name, addr) = self.full?;
        Some(MemberInfo {
            name: name.to_owned(),
            addr,
            generation: self.generation,
            incarnation: self.incarnation,
            state: self.status.state()?,
            proof: self.proof.map(|proof| MemberProof::new(*proof)),
        })
    }

    /// The fields that the member must have signed; `None` for the short form.
    pub(crate) fn self_report(&self) -> Option<SelfReport<'a>> {
        let (name, addr) = self.full?;
        let (generation, incarnation) = (self.generation, self.incarnation);
        Some(SelfReport { name, addr, generation, incarnation, left: self.status == Status::Left })
    }

    pub(crate) fn read(r: &mut Reader<'a>) -> Option<Update<'a>> {
        Update::read_with(r, Nid::of)
    }

    /// As [`Update::read`], with a custom name hash lookup for callers that cache most of them.
    pub(crate) fn read_with(
        r: &mut Reader<'a>,
        nid_of: impl FnOnce(&str) -> Nid,
    ) -> Option<Update<'a>> {
        let flags = r.u8()?;
        let status = match flags & 7 {
            0 => Status::Alive,
            1 => Status::Suspect,
            2 => Status::Dead,
            3 => Status::Left,
            4 => Status::Forgotten,
            _ => return None,
        };
        let (nid, full) = if flags & FULL != 0 {
            let name = r.text()?;
            crate::member::check_name(name).ok()?;
            (nid_of(name), Some((name, r.addr()?)))
        } else {
            (Nid(r.u64()?), None)
        };
        let (generation, incarnation) = (read_generation(r)?, read_generation(r)?);
        let mut accusers = Accusers::default();
        for _ in 0..usize::from(flags >> 4 & 3) {
            accusers.add(Nid(r.u64()?));
        }
        let proof = match flags & PROVEN {
            0 => None,
            _ => Some(r.bytes(MEMBER_PROOF_BYTES)?.try_into().ok()?),
        };
        Some(Update { nid, full, generation, incarnation, status, accusers, proof })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let status = match self.status {
            Status::Alive => 0,
            Status::Suspect => 1,
            Status::Dead => 2,
            Status::Left => 3,
            Status::Forgotten => 4,
        };
        let full = if self.full.is_some() { FULL } else { 0 };
        let proven = if self.proof.is_some() { PROVEN } else { 0 };
        out.push(status | full | proven | (self.accusers.len() as u8) << 4);
        match self.full {
            Some((name, addr)) => {
                put_text(out, name);
                put_addr(out, addr);
            }
            None => out.extend_from_slice(&self.nid.0.to_le_bytes()),
        }
        put_varint(out, self.generation);
        put_varint(out, self.incarnation);
        for nid in self.accusers.iter() {
            out.extend_from_slice(&nid.0.to_le_bytes());
        }
        out.extend_from_slice(self.proof.map_or(&[], |proof| &proof[..]));
    }
}

// The count takes two bits of the flags.
const _: () = assert!(ACCUSERS_MAX == 3);

/// A version in a listing, an advert or a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Item {
    /// Hash of the key.
    pub(crate) key: u64,
    /// The revision or, in a pull, the requested offset.
    pub(crate) number: u64,
    /// Hash of the record.
    pub(crate) hash: u64,
}

/// Longest [`Item`].
pub(crate) const ITEM_MAX_BYTES: usize = 26;

impl Item {
    /// Reads items up to the end of a message, whose packet bounds the list.
    pub(crate) fn read_all(mut r: Reader<'_>) -> Vec<Item> {
        std::iter::from_fn(|| Item::read(&mut r)).collect()
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Option<Item> {
        Some(Item { key: r.u64()?, number: r.varint()?, hash: r.u64()? })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.key.to_le_bytes());
        put_varint(out, self.number);
        out.extend_from_slice(&self.hash.to_le_bytes());
    }
}

/// Encodes a record with its signature: for the wire and the log.
pub(crate) fn put_record(out: &mut Vec<u8>, record: &Record) {
    put_fields(out, record);
    match &record.proof {
        None => out.push(0),
        Some(proof) => {
            out.push(1);
            out.extend_from_slice(&proof[..]);
        }
    }
}

/// Encodes the signed fields of a record.
pub(crate) fn put_fields(out: &mut Vec<u8>, record: &Record) {
    put_text(out, &record.key);
    put_text(out, &record.writer);
    put_varint(out, record.rev);
    put_varint(out, record.at_ms);
    out.extend_from_slice(&record.prev.to_le_bytes());
    match &record.body {
        None => out.push(0),
        Some(body) => {
            out.push(1);
            put_varint(out, body.len() as u64);
            out.extend_from_slice(body);
        }
    }
}

/// A validated record that borrows from its packet. Its hash is not computed yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordView<'a> {
    pub(crate) key: &'a str,
    pub(crate) writer: &'a str,
    pub(crate) rev: u64,
    pub(crate) at_ms: u64,
    pub(crate) prev: u64,
    pub(crate) body: Option<&'a [u8]>,
    pub(crate) proof: Option<&'a [u8; PROOF_BYTES]>,
}

impl<'a> RecordView<'a> {
    pub(crate) fn read(r: &mut Reader<'a>) -> Option<RecordView<'a>> {
        Self::read_within(r, crate::config::BODY_MAX_BYTES)
    }

    /// As [`RecordView::read`], with another limit on the body.
    pub(crate) fn read_within(r: &mut Reader<'a>, body_max_bytes: usize) -> Option<RecordView<'a>> {
        let (key, writer) = (r.text()?, r.text()?);
        crate::map::check_key(key).ok()?;
        crate::member::check_name(writer).ok()?;
        let (rev, at_ms, prev) = (r.varint()?, r.varint()?, r.u64()?);
        let body = match r.u8()? {
            0 => None,
            1 => {
                let len = r.len(body_max_bytes)?;
                Some(r.bytes(len)?)
            }
            _ => return None,
        };
        let proof = match r.u8()? {
            0 => None,
            1 => Some(r.bytes(PROOF_BYTES)?.try_into().ok()?),
            _ => return None,
        };
        (rev > 0).then_some(RecordView { key, writer, rev, at_ms, prev, body, proof })
    }

    pub(crate) fn to_record(self) -> Record {
        let body = self.body.map(Into::into);
        Record::new(self.key, self.rev, self.at_ms, self.writer.into(), self.prev, body)
            .signed(self.proof.map(|proof| Proof::new(*proof)))
    }
}

/// Decodes and checks a record.
pub(crate) fn read_record(r: &mut Reader<'_>) -> Option<Record> {
    RecordView::read(r).map(RecordView::to_record)
}

#[cfg(test)]
mod tests;
