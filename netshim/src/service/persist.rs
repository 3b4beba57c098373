//! The file that persists service connections across agent restarts and upgrades.

use super::Place;
use super::flows::{Flow, Kind};
use crate::forwarding::{End, PodId};
use crate::wire::PROTOCOL_TCP;
use std::net::Ipv4Addr;

/// A service connection, for display.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionEntry {
    pub tcp: bool,
    pub client: Place,
    /// The service or published port that the client connected to. `None` if an external client
    /// entered through another node.
    pub asked: Option<Place>,
    pub replica: Place,
    /// Whether the replica has answered.
    pub answered: bool,
    /// Whether either side has closed it.
    pub ending: bool,
}

/// The connections in a file of [`crate::Overlay::persist_flows`].
pub fn kept(file: &[u8]) -> Vec<ConnectionEntry> {
    let flows = records(file).filter_map(|record| Flow::parse(record, 0));
    let shown = |flow: Flow| ConnectionEntry {
        tcp: flow.protocol == PROTOCOL_TCP,
        client: flow.client,
        asked: match flow.kind {
            Kind::Client { front, .. } => Some(front),
            Kind::Replica { .. } => None,
        },
        replica: flow.backend,
        answered: flow.answered,
        ending: flow.ended != 0,
    };
    flows.map(shown).collect()
}

/// The size of a record. A later build may use the bytes that are zero now, and append more.
const RECORD: usize = 32;
/// The file's magic. Its first byte is not a valid connection kind, so builds that predate the
/// header skip it.
const MAGIC: [u8; 6] = *b"\xffflows";
/// A build increments this if its records are incompatible. A reader of another version starts with
/// an empty table, and the connections are reset.
const VERSION: u8 = 1;

/// The file header. It has the size of a record, so every build can read it.
pub(super) fn head() -> [u8; RECORD] {
    let mut head = [0; RECORD];
    let bytes = MAGIC.into_iter().chain([VERSION, RECORD as u8]);
    head.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
    head
}

/// A connection's offset in the file.
pub(super) fn place(at: u32) -> u64 {
    (u64::from(at) + 1) * RECORD as u64
}

/// The part of each record that this build understands.
pub(super) fn records(file: &[u8]) -> impl Iterator<Item = &[u8; RECORD]> {
    let (step, rest) = match file.split_first_chunk::<RECORD>() {
        Some((head, rest)) if head.starts_with(&MAGIC) => match head.get(MAGIC.len()..) {
            Some([VERSION, step, ..]) if usize::from(*step) >= RECORD => (usize::from(*step), rest),
            _ => (RECORD, &[][..]),
        },
        _ => (RECORD, file),
    };
    rest.chunks_exact(step).filter_map(|record| record.first_chunk())
}

impl Flow {
    /// Encodes a connection; a free slot is all zeros.
    pub(super) fn record(flow: Option<&Self>) -> [u8; RECORD] {
        let mut record = [0; RECORD];
        let Some(flow) = flow else { return record };
        let (kind, pod, (ip, port)) = match flow.kind {
            Kind::Client { end: End::Pod(PodId(pod)), front } => (1, pod, front),
            Kind::Client { front, .. } => (2, 0, front),
            Kind::Replica { gateway } => (3, 0, (gateway, 0)),
        };
        let state = [kind, pod, flow.protocol, u8::from(flow.answered) | flow.ended << 1];
        let places = [(ip, port), flow.client, flow.backend];
        let places = places.iter().flat_map(|(ip, port)| {
            let ([a, b, c, d], [high, low]) = (ip.octets(), port.to_be_bytes());
            [a, b, c, d, high, low]
        });
        // Zero means the client's own port. Builds without port translation ignore the field, which
        // breaks a translated connection.
        let seen = if flow.seen.1 == flow.client.1 { 0 } else { flow.seen.1 };
        let bytes = state.into_iter().chain(places).chain(flow.sequence.to_be_bytes());
        let bytes = bytes.chain(seen.to_be_bytes());
        record.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
        record
    }

    pub(super) fn parse(record: &[u8; RECORD], now_us: u64) -> Option<Self> {
        let [kind, pod, protocol, state, rest @ ..] = *record;
        let place = |at: usize| {
            let [a, b, c, d, high, low] = *rest.get(at..)?.first_chunk::<6>()?;
            Some((Ipv4Addr::from([a, b, c, d]), u16::from_be_bytes([high, low])))
        };
        let front = place(0)?;
        let kind = match kind {
            1 => Kind::Client { end: End::Pod(PodId(pod)), front },
            2 => Kind::Client { end: End::Host, front },
            3 => Kind::Replica { gateway: front.0 },
            _ => return None,
        };
        let sequence = u32::from_be_bytes(*rest.get(18..)?.first_chunk::<4>()?);
        let seen = u16::from_be_bytes(*rest.get(22..)?.first_chunk::<2>()?);
        let (client, backend) = (place(6)?, place(12)?);
        Some(Self {
            kind,
            protocol,
            client,
            seen: kind.seen(client, backend, if seen == 0 { client.1 } else { seen }),
            backend,
            answered: state & 1 != 0,
            ended: state >> 1 & 3,
            tried_us: now_us,
            last_us: now_us,
            sequence,
            awaits_data: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(client_port: u8) -> [u8; RECORD] {
        let mut record = [0; RECORD];
        record[..4].copy_from_slice(&[1, 2, PROTOCOL_TCP, 1]);
        record[4..22].copy_from_slice(&[
            10,
            9,
            0,
            7,
            0,
            80,
            10,
            1,
            0,
            2,
            40,
            client_port,
            10,
            1,
            1,
            2,
            0,
            80,
        ]);
        record
    }

    fn ports(file: &[u8]) -> Vec<u16> {
        kept(file).iter().map(|kept| kept.client.1 & 0xff).collect()
    }

    #[test]
    fn other_builds_files_are_read_or_refused() {
        let two = [record(1), record(2)].concat();
        assert_eq!(ports(&two), [1, 2], "of a build without a head");
        assert_eq!(ports(&[&head()[..], &two].concat()), [1, 2]);
        assert_eq!(ports(&[&[0; RECORD][..], &two].concat()), [1, 2]);
        // A later build appends to each record.
        let mut longer = head();
        longer[MAGIC.len() + 1] = 40;
        let long: Vec<u8> =
            [record(1), record(2)].iter().flat_map(|r| [&r[..], &[7; 8]].concat()).collect();
        assert_eq!(ports(&[&longer[..], &long].concat()), [1, 2]);
        for (at, value) in [(MAGIC.len(), VERSION + 1), (MAGIC.len() + 1, 31), (MAGIC.len() + 1, 0)]
        {
            let mut other = head();
            other[at] = value;
            assert!(ports(&[&other[..], &two].concat()).is_empty(), "{at}: {value}");
        }
        // The previous build reads the header as a connection of an invalid kind.
        assert!(Flow::parse(&head(), 0).is_none());
        assert_eq!(ports(&two[..40]), [1]);
        assert!(ports(b"short").is_empty());
    }
}
