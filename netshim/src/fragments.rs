//! IPv4 reassembly and fragmentation (RFC 791, section 3.2).
//!
//! Only the first fragment has ports, but services, policies and sites need them for every packet.
//! Fragments are therefore joined where they enter a node. A TUN takes the datagram whole; for a
//! peer it is fragmented again.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::ops::Range;

use limits::Limit;
use smoltcp::wire::Ipv4Packet;

use crate::counters::{Counters, DropReason};
use crate::forwarding::End;
use crate::gauges::Owner;
use crate::wire::{self, Inner};

/// Incomplete datagrams, of up to 64 KiB each. One more evicts the oldest of the sender that has
/// the most, so that a pod cannot displace those of others.
const DATAGRAMS_MAX: usize = 32;
/// Enough for the largest datagram at an MTU of 576. One with more fragments is dropped.
const FRAGMENTS_MAX: usize = 128;
/// A sender emits the fragments of a datagram together, so a later one is lost.
const TIMEOUT_US: u64 = 2_000_000;

/// The sender is part of the key, so that nobody can add to another's datagram.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Key {
    from: End,
    addresses: [IpAddr; 2],
    protocol: u8,
    id: u16,
}

struct Datagram {
    key: Key,
    until_us: u64,
    /// The IP header of the first fragment; empty until that arrives.
    header: Vec<u8>,
    payload: Vec<u8>,
    /// The disjoint parts of `payload` that have arrived.
    received: Vec<Range<usize>>,
    /// The payload's length, known from the last fragment.
    len: Option<usize>,
}

impl Datagram {
    fn accepts(&self, range: &Range<usize>, is_last: bool) -> bool {
        self.received.len() < FRAGMENTS_MAX
            && self.received.iter().all(|had| had.end <= range.start || range.end <= had.start)
            && self.len.is_none_or(|len| range.end <= len)
            && (!is_last || self.payload.len() <= range.end)
    }

    fn is_complete(&self) -> bool {
        self.len == Some(self.received.iter().map(ExactSizeIterator::len).sum())
    }

    /// `None` if it exceeds the largest IP packet.
    fn into_packet(self) -> Option<Vec<u8>> {
        let mut packet = [&self.header[..], &self.payload].concat();
        set_position(&mut packet, self.header.len(), self.key.id, 0, false)?;
        Some(packet)
    }
}

/// The incomplete datagrams of one worker, oldest first.
#[derive(Default)]
pub(crate) struct Reassembly(VecDeque<Datagram>);

impl Reassembly {
    /// Adds a fragment, and returns the datagram that it completes.
    pub(crate) fn push(
        &mut self,
        now_us: u64,
        from: End,
        (inner, packet): (&Inner, &[u8]),
        counters: &Counters,
    ) -> Option<Vec<u8>> {
        self.expire(now_us, counters);
        let ip = Ipv4Packet::new_unchecked(packet);
        let (header, payload) = packet.split_at_checked(inner.header_len)?;
        let (start, is_last) = (usize::from(ip.frag_offset()), !ip.more_frags());
        let range = start..start + payload.len();
        if range.is_empty() || range.end > usize::from(u16::MAX) {
            counters.dropped(DropReason::Malformed);
            return None;
        }
        let addresses = [inner.source, inner.destination];
        let key = Key { from, addresses, protocol: inner.protocol, id: ip.ident() };
        let known = self.0.iter().position(|datagram| datagram.key == key);
        let fits = |at: &usize| self.0.get(*at).is_some_and(|d| d.accepts(&range, is_last));
        let at = match known.filter(fits) {
            Some(at) => at,
            None => self.begin(now_us, key, known, counters),
        };
        let datagram = self.0.get_mut(at)?;
        datagram.payload.resize(datagram.payload.len().max(range.end), 0);
        datagram.payload.get_mut(range.clone())?.copy_from_slice(payload);
        if start == 0 {
            datagram.header = header.to_vec();
        }
        datagram.len = datagram.len.or(is_last.then_some(range.end));
        datagram.received.push(range);
        if !datagram.is_complete() {
            return None;
        }
        let whole = self.0.remove(at)?.into_packet();
        if whole.is_none() {
            counters.dropped(DropReason::Malformed);
        }
        whole
    }

    /// Adds an empty datagram in place of the one at `stale`, and returns its index.
    fn begin(&mut self, now_us: u64, key: Key, stale: Option<usize>, counters: &Counters) -> usize {
        let share = |of: &Datagram| self.0.iter().filter(|d| d.key.from == of.key.from).count();
        let evicted = || self.0.iter().enumerate().rev().max_by_key(|(_, d)| share(d));
        let is_full = self.0.len() >= DATAGRAMS_MAX;
        if let Some(at) = stale.or_else(|| Some(is_full.then(evicted)??.0)) {
            let lost = self.0.remove(at).filter(|_| stale.is_none());
            counters.dropped(DropReason::Incomplete);
            if let Some(Key { from, addresses: [IpAddr::V4(source), _], .. }) =
                lost.map(|it| it.key)
            {
                let is_pod = matches!(from, End::Pod(_));
                counters.refuse(Limit::Fragments, is_pod.then_some(Owner::Pod(source)));
            }
        }
        let (header, payload, received, len) = Default::default();
        let until_us = now_us + TIMEOUT_US;
        self.0.push_back(Datagram { key, until_us, header, payload, received, len });
        self.0.len() - 1
    }

    /// Updates the counters that say how full it is.
    pub(crate) fn report(&self, counters: &Counters) {
        counters.limit(Limit::Fragments).set_used(self.0.len() as u64);
        counters.limit(Limit::Fragments).set_max(DATAGRAMS_MAX as u64);
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.0.front().map(|datagram| datagram.until_us)
    }

    pub(crate) fn expire(&mut self, now_us: u64, counters: &Counters) {
        while self.0.pop_front_if(|datagram| datagram.until_us <= now_us).is_some() {
            counters.dropped(DropReason::Incomplete);
        }
    }
}

/// Whether a packet above the pods' MTU is forwarded, in fragments if need be.
///
/// The DF flag of the host's datagrams is ignored. They fitted the link that they came by, an ICMP
/// error would cost the sender at least one, and programs like WireGuard cannot send smaller ones.
pub(crate) fn may_fragment(from: End, inner: &Inner, packet: &[u8]) -> bool {
    let ignores_df = from == End::Host && inner.protocol != wire::PROTOCOL_TCP;
    inner.is_ipv4() && (ignores_df || !Ipv4Packet::new_unchecked(packet).dont_frag())
}

/// The fragments of a whole IPv4 packet, of at most `mtu` bytes each.
pub(crate) fn split<'a>(
    inner: &Inner,
    packet: &'a [u8],
    mtu: usize,
    id: u16,
) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let (header, payload) = packet.split_at_checked(inner.header_len).unwrap_or_default();
    // Offsets count units of eight bytes.
    let step = (mtu.saturating_sub(header.len()) & !7).max(8);
    payload.chunks(step).enumerate().filter_map(move |(index, part)| {
        let (mut fragment, offset) = ([header, part].concat(), index * step);
        set_position(&mut fragment, header.len(), id, offset, offset + step < payload.len())?;
        Some(fragment)
    })
}

/// Completes the header of a fragment or a reassembled packet.
fn set_position(
    packet: &mut [u8],
    header_len: usize,
    id: u16,
    offset: usize,
    has_more: bool,
) -> Option<()> {
    let len = u16::try_from(packet.len()).ok()?;
    let mut ip = Ipv4Packet::new_unchecked(packet.first_chunk_mut::<20>()?);
    ip.set_total_len(len);
    ip.set_ident(id);
    ip.clear_flags();
    ip.set_more_frags(has_more);
    ip.set_frag_offset(u16::try_from(offset).ok()?);
    wire::fill_ipv4_checksum(packet, header_len);
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::forwarding::PodId;

    const POD: End = End::Pod(PodId(2));

    fn datagram(id: u16, payload_bytes: usize, fill: u8) -> Vec<u8> {
        let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        packet.extend((0..payload_bytes).map(|n| (n % 251) as u8 ^ fill));
        set_position(&mut packet, 20, id, 0, false).unwrap();
        packet
    }

    fn fragments(packet: &[u8], mtu: usize) -> Vec<Vec<u8>> {
        let id = Ipv4Packet::new_unchecked(packet).ident();
        split(&Inner::parse(packet).unwrap(), packet, mtu, id).collect()
    }

    fn push(table: &mut Reassembly, now_us: u64, from: End, packet: &[u8]) -> Option<Vec<u8>> {
        table.push(
            now_us,
            from,
            (&Inner::parse(packet).unwrap(), packet),
            &crate::status::CountersRef::default(),
        )
    }

    proptest! {
        #[test]
        fn fragments_in_any_order_make_their_datagram(
            bytes in 1_400..=65_515_usize,
            mtu in 576..=1_400_usize,
            swaps in proptest::collection::vec(any::<(usize, usize)>(), 0..9),
        ) {
            let (whole, mut table) = (datagram(7, bytes, 0), Reassembly::default());
            let mut parts = fragments(&whole, mtu);
            prop_assert!(parts.iter().all(|part| part.len() <= mtu));
            let count = parts.len();
            swaps.into_iter().for_each(|(a, b)| parts.swap(a % count, b % count));
            let made = Vec::from_iter(parts.iter().filter_map(|part| push(&mut table, 0, POD, part)));
            prop_assert_eq!(made, [whole]);
            prop_assert_eq!(table.next_deadline(), None);
        }
    }

    #[test]
    fn foreign_overlapping_and_late_fragments_complete_nothing() {
        let whole = datagram(7, 2_000, 0);
        let (parts, smaller) = (fragments(&whole, 1_400), fragments(&whole, 1_200));
        for (now_us, from, second) in [
            (0, End::Pod(PodId(3)), &parts[1]),
            (0, POD, &smaller[1]),
            (TIMEOUT_US, POD, &parts[1]),
        ] {
            let mut table = Reassembly::default();
            assert_eq!(push(&mut table, 0, POD, &parts[0]), None);
            assert_eq!(push(&mut table, now_us, from, second), None);
        }
    }

    #[test]
    fn a_flood_displaces_only_its_senders_datagrams() {
        let (mut table, whole) = (Reassembly::default(), datagram(7, 2_000, 0));
        let parts = fragments(&whole, 1_400);
        push(&mut table, 0, End::Host, &parts[0]);
        for id in 0..200 {
            push(&mut table, 0, POD, &fragments(&datagram(id, 2_000, 0), 1_400)[0]);
        }
        assert_eq!(table.0.len(), DATAGRAMS_MAX);
        assert_eq!(push(&mut table, 0, End::Host, &parts[1]), Some(whole));
        table.expire(TIMEOUT_US, &crate::status::CountersRef::default());
        assert!(table.0.is_empty());
    }
}
