//! Outgoing messages, grouped by recipient and packed into as few frames as possible.

use std::net::SocketAddr;

use rand::Rng;

use crate::api::Output;
use crate::config::{PACKET_MAX_BYTES, PACKET_SAFE_BYTES};
use crate::frame::{Binding, COUNTER_MAX, HEADER_BYTES, KeyRing, OVERHEAD_BYTES};
use crate::member::Nid;
use crate::message::tag;
use crate::pmtu::Paths;
use crate::wire::put_varint;

/// Room for messages in one packet, after the frame overhead, name hash and longest generation.
pub(crate) const ROOM_BYTES: usize = PACKET_SAFE_BYTES - OVERHEAD_BYTES - 8 - 10;
/// Tag and length of a probe's padding.
const PROBE_HEAD_BYTES: usize = 3;
/// The part of the message buffer that outlasts a burst.
const KEPT_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dest {
    pub(crate) addr: SocketAddr,
    pub(crate) to: Binding,
}

impl Dest {
    pub(crate) fn nid(self) -> Option<Nid> {
        match self.to {
            Binding::Unbound => None,
            Binding::To { nid, .. } => Some(nid),
        }
    }
}

/// This node's identity, which starts every frame's plaintext.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) nid: Nid,
    pub(crate) generation: u64,
}

/// Collects the messages of one step.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Each message's recipient and end offset in `bytes`.
    items: Vec<(Dest, usize)>,
    bytes: Vec<u8>,
    /// Frames being filled. Empty between steps; kept for its allocation.
    open: Vec<(Dest, Vec<u8>)>,
    boot: u64,
    counter: u64,
    /// Frames sealed so far.
    pub(crate) sealed: u64,
    /// Path MTUs per peer.
    pub(crate) paths: Paths,
}

impl Outbox {
    /// Draws the boot id, once.
    pub(crate) fn start(&mut self, rng: &mut dyn Rng) {
        if self.boot == 0 {
            self.boot = (rng.next_u64() & crate::frame::BOOT_MASK).max(1);
        }
    }

    pub(crate) fn boot(&self) -> u64 {
        self.boot
    }

    /// Boot id, and counter of the last frame.
    pub(crate) fn nonce(&self) -> (u64, u64) {
        (self.boot, self.counter)
    }

    /// Queues a message whose content `write` appends. With tag and length it must fit
    /// [`ROOM_BYTES`].
    pub(crate) fn push(&mut self, dest: Dest, tag: u8, write: impl FnOnce(&mut Vec<u8>)) {
        self.push_some(dest, tag, |out| {
            write(out);
            1
        });
    }

    /// As [`Outbox::push`], but queues nothing if `write` returns 0. Returns the content's length.
    pub(crate) fn push_some(
        &mut self,
        dest: Dest,
        tag: u8,
        write: impl FnOnce(&mut Vec<u8>) -> usize,
    ) -> Option<usize> {
        let len = message(&mut self.bytes, tag, write)?;
        assert!(len + 3 <= ROOM_BYTES, "internal error: gossip message type {tag} is too long");
        self.items.push((dest, self.bytes.len()));
        Some(len)
    }

    /// Takes all queued messages without encrypting them.
    #[cfg(test)]
    pub(crate) fn drain(&mut self) -> Vec<Vec<u8>> {
        let (mut start, bytes) = (0, std::mem::take(&mut self.bytes));
        let items = std::mem::take(&mut self.items).into_iter();
        items.map(|(_, end)| bytes[std::mem::replace(&mut start, end)..end].to_vec()).collect()
    }

    /// Encrypts and emits all queued messages. `fill` piggybacks updates on a packet, given its
    /// recipient and remaining room.
    pub(crate) fn flush(
        &mut self,
        keys: &KeyRing,
        me: Sender,
        now_us: u64,
        out: &mut Vec<Output>,
        mut fill: impl FnMut(Dest, &mut Vec<u8>, usize),
    ) {
        if self.items.is_empty() {
            return;
        }
        let mut items = std::mem::take(&mut self.items);
        let mut bytes = std::mem::take(&mut self.bytes);
        let mut open = std::mem::take(&mut self.open);
        let first = items.first().map(|(dest, _)| *dest);
        let lone = items.iter().all(|(dest, _)| Some(*dest) == first);
        let mut start = 0;
        for &(dest, end) in &items {
            let message = bytes.get(start..end).unwrap_or(&[]);
            // Most steps reply to one peer, so reserve room for all remaining messages.
            let room = if lone { bytes.len() - start } else { message.len() };
            start = end;
            let slot = match open.iter().position(|(d, _)| *d == dest) {
                Some(slot) => slot,
                None => {
                    open.push((dest, head(me, room)));
                    open.len() - 1
                }
            };
            let Some((_, packet)) = open.get_mut(slot) else { continue };
            let len = plain(packet) + message.len();
            if len > PACKET_SAFE_BYTES - OVERHEAD_BYTES
                && len > self.bulk_limit(dest, &items, now_us)
            {
                let full = std::mem::replace(packet, head(me, room.min(len)));
                self.seal(keys, dest, full, now_us, out);
                self.probe(keys, dest, (me, now_us), out);
            }
            if let Some((_, packet)) = open.get_mut(slot) {
                packet.extend_from_slice(message);
            }
        }
        for (dest, mut packet) in open.drain(..) {
            let room = (PACKET_SAFE_BYTES - OVERHEAD_BYTES).saturating_sub(plain(&packet));
            fill(dest, &mut packet, room);
            self.seal(keys, dest, packet, now_us, out);
        }
        // Keep the allocations for the next step.
        items.clear();
        bytes.clear();
        bytes.shrink_to(KEPT_BYTES);
        (self.items, self.bytes, self.open) = (items, bytes, open);
    }

    /// The plaintext limit for a recipient whose messages exceed a safe-sized frame. It leaves room
    /// for a path probe's header. A long frame may be padded to the limit, so the recipient's
    /// `items` have to fill one.
    fn bulk_limit(&mut self, dest: Dest, items: &[(Dest, usize)], now_us: u64) -> usize {
        let found = match dest.to {
            Binding::Unbound => PACKET_SAFE_BYTES,
            Binding::To { nid, .. } => self.paths.bulk_limit(nid, dest.addr, now_us),
        };
        let safe = PACKET_SAFE_BYTES - OVERHEAD_BYTES;
        let long = found.saturating_sub(OVERHEAD_BYTES + PROBE_HEAD_BYTES);
        let (mut start, mut total) = (0, 0);
        let fills = |&(to, end): &(Dest, usize)| {
            total += if to == dest { end - start } else { 0 };
            start = end;
            total >= long
        };
        if long > safe && items.iter().any(fills) { long } else { safe }
    }

    /// Sends a path MTU probe if one is due.
    fn probe(
        &mut self,
        keys: &KeyRing,
        dest: Dest,
        (me, now_us): (Sender, u64),
        out: &mut Vec<Output>,
    ) {
        let Binding::To { nid, .. } = dest.to else { return };
        let Some(size) = self.paths.probe(nid, now_us) else { return };
        let mut packet = head(me, size);
        pad(&mut packet, size);
        self.seal_as_is(keys, dest, packet, out);
    }

    fn seal(
        &mut self,
        keys: &KeyRing,
        dest: Dest,
        mut packet: Vec<u8>,
        now_us: u64,
        out: &mut Vec<Output>,
    ) {
        if plain(&packet) + OVERHEAD_BYTES > PACKET_SAFE_BYTES
            && let Binding::To { nid, .. } = dest.to
            && let Some(size) = self.paths.ack_request_size(nid, now_us)
        {
            pad(&mut packet, size);
        }
        self.seal_as_is(keys, dest, packet, out);
    }

    fn seal_as_is(
        &mut self,
        keys: &KeyRing,
        dest: Dest,
        mut frame: Vec<u8>,
        out: &mut Vec<Output>,
    ) {
        if self.counter >= COUNTER_MAX {
            return;
        }
        self.counter += 1;
        self.sealed += 1;
        keys.seal_in_place(dest.to, self.boot, self.counter, &mut frame);
        debug_assert!(frame.len() <= PACKET_MAX_BYTES);
        out.push(Output::Send { to: dest.addr, bytes: frame });
    }
}

/// Pads a packet to `frame_bytes` with a path probe. The length always takes two bytes, which
/// LEB128 allows.
fn pad(packet: &mut Vec<u8>, frame_bytes: usize) {
    let end = frame_bytes.saturating_sub(OVERHEAD_BYTES);
    let len = end.saturating_sub(plain(packet) + PROBE_HEAD_BYTES);
    packet.extend_from_slice(&[tag::PATH_PROBE, (len as u8 & 0x7f) | 0x80, (len >> 7) as u8]);
    packet.resize(packet.len() + len, 0);
}

/// The plaintext length of a frame being filled.
fn plain(packet: &[u8]) -> usize {
    packet.len() - HEADER_BYTES
}

/// Appends a message whose content `write` appends, unless `write` returns 0. Returns the content's
/// length.
pub(crate) fn message(
    out: &mut Vec<u8>,
    tag: u8,
    write: impl FnOnce(&mut Vec<u8>) -> usize,
) -> Option<usize> {
    let start = out.len();
    out.extend_from_slice(&[tag, 0]);
    if write(out) == 0 {
        out.truncate(start);
        return None;
    }
    let content = start + 2;
    let len = out.len() - content;
    if let Some(byte) = out.get_mut(start + 1).filter(|_| len < 0x80) {
        *byte = len as u8;
        return Some(len);
    }
    // The length takes two bytes; nothing longer than a packet gets here.
    let [low, high] = [(len as u8 & 0x7f) | 0x80, (len >> 7) as u8];
    assert!(len < 0x80 << 7, "internal error: a gossip message of {len} bytes is too long");
    out.insert(content, high);
    if let Some(byte) = out.get_mut(start + 1) {
        *byte = low;
    }
    Some(len)
}

/// Starts a frame with the sender's identity and capacity for `room` more bytes.
fn head(me: Sender, room: usize) -> Vec<u8> {
    let bytes = (OVERHEAD_BYTES + 18 + room).min(PACKET_MAX_BYTES);
    let mut frame = Vec::with_capacity(bytes);
    frame.resize(HEADER_BYTES, 0);
    frame.extend_from_slice(&me.nid.0.to_le_bytes());
    put_varint(&mut frame, me.generation);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Reader;

    #[test]
    fn messages_of_every_length_read_back() {
        for len in [0, 1, 126, 127, 128, 129, 255, 256, 1100, ROOM_BYTES - 3] {
            let mut out = vec![9];
            let content: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let wrote = message(&mut out, 7, |out| {
                out.extend_from_slice(&content);
                1
            });
            assert_eq!(wrote, Some(len));
            let mut reader = Reader::new(&out);
            assert_eq!((reader.u8(), reader.u8()), (Some(9), Some(7)));
            assert_eq!(reader.len(usize::MAX), Some(len));
            assert_eq!(reader.rest(), content);
        }
        let mut out = vec![9];
        assert_eq!(message(&mut out, 7, |_| 0), None);
        assert_eq!(out, [9]);
    }

    /// Sending stops so that no nonce is reused.
    #[test]
    fn sending_stops_when_the_counter_is_exhausted() {
        let keys = KeyRing::new(&crate::frame::SecretKey::new(1, [7; 32]));
        let dest = Dest { addr: SocketAddr::from(([10, 0, 0, 1], 1)), to: Binding::Unbound };
        let me = Sender { nid: Nid(1), generation: 1 };
        let mut net = Outbox { boot: 7, counter: COUNTER_MAX - 1, ..Outbox::default() };
        let mut said = || {
            let mut out = Vec::new();
            net.push(dest, tag::WHO_ARE_YOU, |_| {});
            net.flush(&keys, me, 0, &mut out, |_, _, _| {});
            out.len()
        };
        assert_eq!([said(), said(), said()], [1, 0, 0]);
    }
}
