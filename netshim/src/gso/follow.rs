//! A fast path for consecutive segments: each reuses the routing and policy decision for the
//! previous one.

use super::{Coalescer, Layout, Meta, PACKET_MAX_BYTES, Part, PeerId, TCP_PSH, tcp_fields};

/// Longer headers take the slow path. IPv6 with TCP timestamps needs 72 bytes.
const SEEN_BYTES: usize = 80;

/// A segment's headers as the peer sent them, before address translation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OriginalHeaders {
    from: PeerId,
    bytes: [u8; SEEN_BYTES],
    /// Zero where the next segment may differ.
    mask: [u8; SEEN_BYTES],
}

impl OriginalHeaders {
    /// The pattern for the next segment. Returns `None` if this packet is not a segment, or is too
    /// short.
    pub(crate) fn of(from: PeerId, meta: Meta, packet: &[u8]) -> Option<Self> {
        if meta.part == Part::Whole {
            return None;
        }
        let bytes = *packet.first_chunk::<SEEN_BYTES>()?;
        Some(Self { from, bytes, mask: [0; SEEN_BYTES] })
    }

    fn masked(mut self, layout: &Layout, ipv4: bool) -> Option<Self> {
        self.mask.get_mut(..layout.headers)?.fill(0xff);
        // Lengths, identification and checksums.
        if ipv4 {
            self.mask.get_mut(2..6)?.fill(0);
            self.mask.get_mut(10..12)?.fill(0);
        } else {
            self.mask.get_mut(4..6)?.fill(0);
        }
        let transport = self.mask.get_mut(layout.transport..)?;
        transport.get_mut(4..8)?.fill(0);
        if layout.part == Part::Tcp {
            *transport.get_mut(13)? = !TCP_PSH;
            transport.get_mut(16..18)?.fill(0);
        }
        Some(self)
    }

    /// By words and without a branch. The compiler does not vectorise a loop over bytes here.
    fn is_like(&self, bytes: &[u8; SEEN_BYTES]) -> bool {
        let [own, other, mask] = [&self.bytes, bytes, &self.mask].map(|it| it.as_chunks::<8>().0);
        let word = |bytes: &[u8; 8]| u64::from_ne_bytes(*bytes);
        let pairs = own.iter().zip(other).zip(mask);
        pairs.fold(0, |differs, ((a, b), mask)| differs | (word(a) ^ word(b)) & word(mask)) == 0
    }
}

impl Coalescer {
    /// Records the original headers of the last accepted segment.
    pub(crate) fn remember(&mut self, seen: Option<OriginalHeaders>) {
        if let Some(open) = &mut self.state {
            open.seen = seen.and_then(|seen| seen.masked(&open.layout, open.ipv4));
        }
    }

    /// Accepts the packet at `at` in the receive buffer if it continues the current one: same peer,
    /// same large packet, same headers. The previous decision then applies to it too. Returns the
    /// next sequence number, or 0 for UDP.
    pub(crate) fn follow(
        &mut self,
        from: PeerId,
        meta: Meta,
        packet: &[u8],
        at: usize,
    ) -> Option<u32> {
        let open = self.state.as_mut()?;
        let seen = open.seen.as_ref()?;
        let headers = open.layout.headers;
        let payload = packet.len().checked_sub(headers)?;
        let total = if open.ipv4 { packet.len() } else { packet.len().checked_sub(40)? };
        let length_at = if open.ipv4 { 2 } else { 4 };
        let next = seen.from == from
            && meta == Meta { index: open.next_index, ..open.meta }
            && !open.closed
            && (1..=open.segment_size).contains(&payload)
            && headers + open.payload_len + payload <= PACKET_MAX_BYTES
            && seen.is_like(packet.first_chunk()?)
            && usize::from(u16::from_be_bytes(*packet.get(length_at..)?.first_chunk()?)) == total;
        if !next {
            return None;
        }
        let (sequence, flags) = match open.layout.part {
            Part::Tcp => tcp_fields(&open.layout, packet)?,
            _ => (open.next_sequence, 0),
        };
        if sequence != open.next_sequence {
            return None;
        }
        self.joined.payloads.push(at + headers..at + packet.len()).ok()?;
        open.count(payload, flags);
        Some(open.next_sequence)
    }
}
