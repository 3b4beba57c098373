//! Reassembles packets that were split over several datagrams.
//!
//! The pieces are sealed consecutively, so the session's packet counters group them and no packet
//! id is needed.

use std::collections::VecDeque;

use compact::BTreeMap;

use crate::counters::DropReason;
use crate::session::PeerId;
use crate::wire::{DataHeader, Meta};

/// Enough for the largest configurable packet over the narrowest path.
pub(super) const PIECES_MAX: usize = 16;
/// The limit on incomplete packets per peer; a new one evicts the oldest.
const PACKETS_MAX: usize = 8;

struct Packet {
    /// The session, and the number of the first piece in it.
    key: (u32, u64),
    /// Empty where one is missing.
    pieces: Vec<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Pieces {
    packets: BTreeMap<PeerId, VecDeque<Packet>>,
}

impl Pieces {
    /// Adds a piece that arrived with `header`, and returns the packet once it is complete.
    ///
    /// # Errors
    /// The reason why this piece, or an evicted packet, was dropped.
    pub(super) fn push(
        &mut self,
        from: PeerId,
        header: DataHeader,
        meta: Meta,
        bytes: &[u8],
        mtu: usize,
    ) -> Result<Option<Vec<u8>>, DropReason> {
        let (count, index) = (usize::from(meta.frame), usize::from(meta.index));
        let first = header.counter.checked_sub(u64::from(meta.index));
        let (Some(first), 2..=PIECES_MAX) = (first, count) else {
            return Err(DropReason::BadOffload);
        };
        if index >= count || bytes.is_empty() {
            return Err(DropReason::BadOffload);
        }
        let (key, packets) = ((header.receiver, first), self.packets.entry(from).or_default());
        let known = packets.iter().position(|packet| packet.key == key);
        let given_up = known.is_none() && packets.len() >= PACKETS_MAX;
        if given_up {
            packets.pop_front();
        }
        let at = known.unwrap_or(packets.len());
        if known.is_none() {
            packets.push_back(Packet { key, pieces: vec![Vec::new(); count] });
        }
        let Some(packet) = packets.get_mut(at) else { return Ok(None) };
        let held: usize = packet.pieces.iter().map(Vec::len).sum();
        match packet.pieces.get_mut(index) {
            Some(piece) if held + bytes.len() <= mtu => *piece = bytes.to_vec(),
            _ => return Err(DropReason::BadOffload),
        }
        if packet.pieces.iter().all(|piece| !piece.is_empty()) {
            return Ok(packets.remove(at).map(|packet| packet.pieces.concat()));
        }
        if given_up { Err(DropReason::Incomplete) } else { Ok(None) }
    }

    /// Forgets the packets of peers that are gone.
    pub(super) fn retain(&mut self, listed: impl Fn(PeerId) -> bool) {
        self.packets.retain(|peer, _| listed(*peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Part;

    fn push(
        pieces: &mut Pieces,
        counter: u64,
        (count, index): (u8, u16),
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, DropReason> {
        let header = DataHeader { receiver: 7, counter };
        let meta = Meta { part: Part::Piece, frame: count, index, ..Meta::WHOLE };
        pieces.push(PeerId(1), header, meta, bytes, 1_400)
    }

    #[test]
    fn pieces_in_any_order_make_their_own_packet() {
        let mut pieces = Pieces::default();
        assert_eq!(push(&mut pieces, 11, (2, 1), b"b"), Ok(None));
        assert_eq!(push(&mut pieces, 13, (2, 1), b"d"), Ok(None));
        assert_eq!(push(&mut pieces, 12, (2, 0), b"c"), Ok(Some(b"cd".to_vec())));
        assert_eq!(push(&mut pieces, 10, (2, 0), b"a"), Ok(Some(b"ab".to_vec())));
        assert!(pieces.packets[&PeerId(1)].is_empty());
    }

    #[test]
    fn incomplete_packets_are_bounded_and_invalid_pieces_rejected() {
        let mut pieces = Pieces::default();
        let bad = Err(DropReason::BadOffload);
        for (count, index) in [(0, 0), (1, 0), (2, 2), (17, 0), (255, 3)] {
            assert_eq!(push(&mut pieces, 99, (count, index), b"x"), bad);
        }
        assert_eq!(push(&mut pieces, 0, (2, 1), b"x"), bad, "before the first packet");
        assert_eq!(push(&mut pieces, 9, (2, 1), &[0; 1_400]), Ok(None));
        assert_eq!(push(&mut pieces, 8, (2, 0), b"x"), bad, "larger than any packet");
        for n in 0..1_000 {
            // The packet from above is still incomplete too.
            let full = n as usize + 1 >= PACKETS_MAX;
            let expected = if full { Err(DropReason::Incomplete) } else { Ok(None) };
            assert_eq!(push(&mut pieces, 100 + 2 * n, (2, 0), b"x"), expected);
        }
        assert_eq!(pieces.packets[&PeerId(1)].len(), PACKETS_MAX);
        pieces.retain(|_| false);
        assert!(pieces.packets.is_empty());
    }
}
