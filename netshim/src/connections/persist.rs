//! The file that keeps the connection table across restarts and upgrades: a header, and one
//! record for each entry, at the entry's position.

use std::net::Ipv4Addr;

use compact::Sort as _;

use super::{CLOCK_START_S, Connections, Direction, ENDED, Flow, Kind, State, shard_of};
use crate::forwarding::{End, PodId};
use crate::service::Place;
use crate::wire::PROTOCOL_TCP;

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

/// The connections to services in the file of [`crate::overlay::Host::flows`].
pub fn kept(file: &[u8]) -> impl Iterator<Item = ConnectionEntry> {
    records(file).filter_map(|record| {
        let flow = Flow::parse(record, 0, CLOCK_START_S)?;
        Some(ConnectionEntry {
            tcp: flow.protocol == PROTOCOL_TCP,
            client: flow.client,
            asked: match flow.kind {
                Kind::Client { front, .. } => Some(front),
                Kind::Replica { .. } => None,
                Kind::Direct { .. } => return None,
            },
            replica: flow.backend,
            answered: flow.answered,
            ending: flow.ended != 0,
        })
    })
}

/// Divides a file into one for each shard. Release 0.5 has translated ports without regard to
/// shards, so such a connection may be in two, one for each direction.
pub(crate) fn split(file: &[u8], shards: usize) -> Vec<Vec<u8>> {
    let mut parts = vec![head().to_vec(); shards];
    for record in records(file) {
        let Some(flow) = Flow::parse(record, 0, CLOCK_START_S) else { continue };
        let [request, reply] = [flow.client.1, flow.seen_port].map(|port| shard_of(port, shards));
        for shard in [request].into_iter().chain((reply != request).then_some(reply)) {
            parts.get_mut(shard).into_iter().for_each(|part| part.extend_from_slice(record));
        }
    }
    parts
}

/// The first keepalive probe after a restart waits for the node's pods and sessions.
const FIRST_PROBE_S: u32 = 5;

/// The records that release 0.5 reads, and how many of them one search looks at.
pub(super) const FRONT_LEN: u32 = 65_536;
const FRONT_TRIES: usize = 256;

/// What the file lacks.
#[derive(Debug, Default)]
pub(super) struct Changes {
    positions: Vec<u32>,
    /// The whole file must be written.
    is_blank: bool,
}

impl Connections {
    /// Restores the entries of an earlier agent, whatever their owners' shares are now, and starts
    /// tracking changes. The first [`Connections::changes`] rewrite the file.
    ///
    /// `boot_s` is the time since the machine booted, when the caller's clock was 0.
    pub(crate) fn restore(&mut self, now_us: u64, boot_s: u32, file: &[u8]) {
        if self.len() == 0 {
            self.epoch_s = CLOCK_START_S + boot_s;
        }
        let now_s = self.second(now_us);
        let parse = |record| Flow::parse(record, now_us, now_s);
        // Queues are in the order of the last packets.
        let mut order =
            Vec::from_iter(records(file).filter_map(|it| Some((parse(it)?.last_s, it))));
        order.stable_sort_by_key(|(last_s, _)| *last_s);
        for flow in order.into_iter().filter_map(|(_, record)| parse(record)) {
            // An agent that is killed while it moves an entry leaves two records.
            let is_free = |way| flow.key(way).is_none_or(|key| self.find(way, key).is_none());
            if is_free(Direction::Request) && is_free(Direction::Reply) {
                self.push(flow);
            }
        }
        self.file = Some(Changes { positions: Vec::new(), is_blank: true });
        self.is_changed = true;
    }

    /// Says that so many tables share the file, and with it the records that release 0.5 reads.
    /// Each but the first also has its header there.
    pub(crate) fn share_file(&mut self, tables: u32) {
        self.front_len = FRONT_LEN / tables - u32::from(tables > 1);
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// Release 0.5 reads only the file's first records. So that going back to it keeps them, an
    /// established connection behind those changes places with an entry that matters less. Returns
    /// its position.
    pub(super) fn move_forward(&mut self, at: u32) -> u32 {
        let matters =
            |flow: &Flow| flow.state.is_protected() && !matches!(flow.kind, Kind::Direct { .. });
        if at < self.front_len || !self.get(at).is_some_and(matters) {
            return at;
        }
        for _ in 0..FRONT_TRIES {
            self.front_hand = (self.front_hand + 1) % self.front_len;
            let (other, spare) = (self.front_hand, self.len());
            if self.get(other).is_some_and(|flow| !matters(flow)) {
                for (from, to) in [(other, spare), (at, other), (spare, at)] {
                    self.entries.relocate(from, to);
                    self.shares.point_neighbours(&mut self.entries, to, (to, to));
                }
                self.mark_changed(other);
                self.mark_changed(at);
                return other;
            }
        }
        at
    }

    /// The most bytes that the file can need.
    pub(crate) fn file_bytes_max(&self) -> usize {
        place(self.len().max(self.shares.pools[0].capacity) + 1)
    }

    /// Whether the file must be cut to the length that the next [`Connections::changes`] return.
    pub(crate) fn is_rewritten(&self) -> bool {
        self.file.as_ref().is_some_and(|changes| changes.is_blank)
    }

    pub(super) fn mark_changed(&mut self, at: u32) {
        self.is_changed = true;
        if let Some(changes) = &mut self.file {
            changes.positions.push(at);
        }
    }

    /// Calls `write` with the file offset and bytes of each changed record. Returns the length of
    /// the file, without the zeros at its end, if there was any.
    pub(crate) fn changes(&mut self, mut write: impl FnMut(usize, &[u8])) -> Option<usize> {
        let changes = self.file.as_mut().filter(|it| it.is_blank || !it.positions.is_empty())?;
        let len = self.entries.len();
        let all = if std::mem::take(&mut changes.is_blank) {
            write(0, &head());
            0..len
        } else {
            0..0
        };
        // An entry that has moved is written before its old record is cleared.
        let (live, free) = (|at: &&u32| **at < len, |at: &&u32| **at >= len);
        let changed = changes.positions.iter().filter(live);
        for at in all.chain(changed.chain(changes.positions.iter().filter(free)).copied()) {
            write(place(at), &self.entries.get(at).map_or([0; _], |entry| entry.flow.record()));
        }
        changes.positions.clear();
        Some(place(len))
    }
}

/// A record has the time of the last packet to an eighth of the timeout, so that few packets change
/// it.
fn time_step_s(state: State) -> u32 {
    state.timeout_s() / 8
}

/// Whether a change of state or time needs a new record.
pub(super) fn is_outdated(before: &Flow, now: &Flow) -> bool {
    let step_s = time_step_s(now.state);
    before.state != now.state || before.last_s / step_s != now.last_s / step_s
}

/// The size of a record. A later build may append to it.
const RECORD: usize = 32;
/// The file's magic. Its first byte is not a valid connection kind, so builds that predate the
/// header skip it.
const MAGIC: [u8; 6] = *b"\xffflows";
/// A build increments this if its records are incompatible. A reader of another version starts with
/// an empty table, and the connections are reset.
const VERSION: u8 = 1;

/// The file header. It has the size of a record, so every build can read it.
fn head() -> [u8; RECORD] {
    let mut head = [0; RECORD];
    let bytes = MAGIC.into_iter().chain([VERSION, RECORD as u8]);
    head.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
    head
}

/// A connection's offset in the file.
fn place(at: u32) -> usize {
    (at as usize + 1) * RECORD
}

/// The part of each record that this build understands.
fn records(file: &[u8]) -> impl Iterator<Item = &[u8; RECORD]> {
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
    /// Encodes an entry; a free position is all zeros.
    fn record(&self) -> [u8; RECORD] {
        let (kind, detail, front) = match self.kind {
            Kind::Client { end: End::Pod(PodId(pod)), front } => (1, pod, front),
            Kind::Client { front, .. } => (2, 0, front),
            Kind::Replica { gateway } => (3, 0, (gateway, 0)),
            Kind::Direct { is_ipv6, is_from_pod } => {
                (4, u8::from(is_ipv6) | u8::from(is_from_pod) << 1, (Ipv4Addr::UNSPECIFIED, 0))
            }
        };
        let flags = u8::from(self.answered)
            | self.ended << 1
            | (self.state as u8 + 1) << 3
            | u8::from(self.crosses_host) << 6;
        // Zero means the client's own port. Builds without port translation ignore the field, which
        // breaks a translated connection.
        let seen = if self.seen_port == self.client.1 { 0 } else { self.seen_port };
        let time = if self.state == State::Probed { self.probes.into() } else { self.last_s };
        let mut record = [0; RECORD];
        record[..4].copy_from_slice(&[kind, detail, self.protocol, flags]);
        let places = record[4..22].as_chunks_mut::<6>().0.iter_mut();
        for (bytes, (ip, port)) in places.zip([front, self.client, self.backend]) {
            bytes[..4].copy_from_slice(&ip.octets());
            bytes[4..].copy_from_slice(&port.to_be_bytes());
        }
        record[22..26].copy_from_slice(&self.sequence.to_be_bytes());
        record[26..28].copy_from_slice(&seen.to_be_bytes());
        record[28..].copy_from_slice(&time.to_be_bytes());
        record
    }

    fn parse(record: &[u8; RECORD], now_us: u64, now_s: u32) -> Option<Self> {
        let [kind, detail, protocol, flags, rest @ ..] = *record;
        let place = |at: usize| {
            let [a, b, c, d, high, low] = *rest.get(at..)?.first_chunk::<6>()?;
            Some((Ipv4Addr::from([a, b, c, d]), u16::from_be_bytes([high, low])))
        };
        let front = place(0)?;
        let kind = match kind {
            1 => Kind::Client { end: End::Pod(PodId(detail)), front },
            2 => Kind::Client { end: End::Host, front },
            3 => Kind::Replica { gateway: front.0 },
            4 => Kind::Direct { is_ipv6: detail & 1 != 0, is_from_pod: detail & 2 != 0 },
            _ => return None,
        };
        let [.., s0, s1, s2, s3, p0, p1, t0, t1, t2, t3] = rest;
        let mut flow = Self::new(now_us, kind, protocol, (place(6)?, place(12)?));
        if [p0, p1] != [0, 0] {
            flow.seen_port = u16::from_be_bytes([p0, p1]);
        }
        (flow.answered, flow.ended) = (flags & 1 != 0, flags >> 1 & 3);
        flow.crosses_host |= flags >> 6 & 1 != 0;
        flow.sequence = u32::from_be_bytes([s0, s1, s2, s3]);
        let state = usize::from(flags >> 3 & 7).checked_sub(1).and_then(|it| State::ALL.get(it));
        flow.state = state.copied().unwrap_or_else(|| flow.state_of_older_build());
        flow.last_s = if flow.state == State::Probed {
            flow.probes = t3;
            now_s - State::Probed.timeout_s() + FIRST_PROBE_S
        } else if state.is_some() {
            let (last_s, step_s) = (u32::from_be_bytes([t0, t1, t2, t3]), time_step_s(flow.state));
            (last_s / step_s * step_s).saturating_add(step_s - 1).min(now_s)
        } else {
            now_s
        };
        Some(flow)
    }

    /// Up to 0.5, records did not tell established connections from abandoned handshakes.
    fn state_of_older_build(&self) -> State {
        match (self.protocol == PROTOCOL_TCP, self.answered) {
            (true, _) if self.ended == ENDED => State::Closed,
            (_, false) => State::Handshake,
            (true, true) => State::Probed,
            (false, true) => State::Exchange,
        }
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
        kept(file).map(|kept| kept.client.1 & 0xff).collect()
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
        assert!(Flow::parse(&head(), 0, CLOCK_START_S).is_none());
        assert_eq!(ports(&two[..40]), [1]);
        assert!(ports(b"short").is_empty());
    }
}
