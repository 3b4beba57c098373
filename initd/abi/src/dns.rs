//! DNS messages (RFC 1035, with EDNS of RFC 6891): enough for a small authoritative server, a
//! caching forwarder and a stub resolver. Every length is checked before use.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub const A: u16 = 1;
pub const PTR: u16 = 12;
pub const TXT: u16 = 16;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;
const OPT: u16 = 41;
pub const ANY: u16 = 255;

const CLASS_IN: u16 = 1;
const HEADER: usize = 12;
/// The longest encoded name (RFC 1035, 2.3.4).
const NAME_MAX_BYTES: usize = 255;
/// The largest UDP reply, whatever the client offers: it is not fragmented on any path.
pub const UDP_MAX_BYTES: usize = 1_232;
/// The largest UDP reply to a client without EDNS.
const PLAIN_MAX_BYTES: usize = 512;
/// Records after this many in one message are ignored.
const RECORDS_MAX: usize = 512;

/// The response code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rcode {
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
}

/// The data of one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordData {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Ptr(String),
    Txt(String),
    /// `ip` is the target's address, which is sent in the additional section.
    Srv {
        port: u16,
        target: String,
        ip: Ipv4Addr,
    },
}

impl RecordData {
    /// The address of an A or AAAA record.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        match *self {
            Self::A(ip) => Some(ip.into()),
            Self::Aaaa(ip) => Some(ip.into()),
            _ => None,
        }
    }
}

/// A well-formed query with one question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query<'a> {
    id: [u8; 2],
    recursion: bool,
    /// Name, type and class as they were sent.
    question: &'a [u8],
    /// The name in lower case, dots between the labels.
    pub name: String,
    pub kind: u16,
    /// The UDP payload size that the client offers.
    edns: Option<u16>,
}

/// The error reply to a malformed query, or `None` if it must be dropped.
pub type Rejection = Option<Vec<u8>>;

impl<'a> Query<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Rejection> {
        let Some(header) = bytes.first_chunk::<HEADER>() else { return Err(None) };
        let [i0, i1, f0, _, q0, q1, ..] = *header;
        if f0 & 0x80 != 0 {
            // Replying to a reply could start an endless loop.
            return Err(None);
        }
        let refuse = |code| Err(Some(header_of([i0, i1], f0 & 1 != 0, code, [0; 4])));
        if f0 & 0x78 != 0 {
            return refuse(Rcode::NotImp);
        }
        if [q0, q1] != [0, 1] {
            return refuse(Rcode::FormErr);
        }
        let Some((name, after)) = read_name(bytes) else { return refuse(Rcode::FormErr) };
        let Some([t0, t1, c0, c1]) = bytes.get(after..).and_then(|rest| rest.first_chunk()) else {
            return refuse(Rcode::FormErr);
        };
        let class = u16::from_be_bytes([*c0, *c1]);
        if class != CLASS_IN && class != ANY {
            return refuse(Rcode::Refused);
        }
        let end = after + 4;
        let question = bytes.get(HEADER..end).unwrap_or_default();
        let kind = u16::from_be_bytes([*t0, *t1]);
        let edns = edns(bytes, end);
        Ok(Self { id: [i0, i1], recursion: f0 & 1 != 0, question, name, kind, edns })
    }

    /// The size limit of a UDP reply to this query.
    pub fn udp_limit_bytes(&self) -> usize {
        self.edns
            .map_or(PLAIN_MAX_BYTES, |size| usize::from(size).clamp(PLAIN_MAX_BYTES, UDP_MAX_BYTES))
    }

    /// An answer without records.
    pub fn empty_answer(&self, code: Rcode) -> Vec<u8> {
        self.answer(code, &[], PLAIN_MAX_BYTES)
    }

    /// Builds a reply from TTLs and records. If they exceed `limit_bytes`, it is marked as
    /// truncated and the client retries over TCP.
    pub fn answer(
        &self,
        code: Rcode,
        records: &[(u32, RecordData)],
        limit_bytes: usize,
    ) -> Vec<u8> {
        let mut out = vec![0; HEADER];
        out.extend_from_slice(self.question);
        let tail = if self.edns.is_some() { 11 } else { 0 };
        let (mut answers, mut extra, mut cut) = (0u16, 0u16, false);
        for (ttl, data) in records {
            let before = out.len();
            // The question's name begins right behind the header.
            out.extend_from_slice(&[0xc0, HEADER as u8]);
            record(&mut out, *ttl, data);
            if out.len() + tail > limit_bytes {
                out.truncate(before);
                cut = true;
                break;
            }
            answers += 1;
        }
        for (ttl, data) in records.iter().filter(|_| !cut) {
            let RecordData::Srv { target, ip, .. } = data else { continue };
            let before = out.len();
            write_name(&mut out, target);
            record(&mut out, *ttl, &RecordData::A(*ip));
            if out.len() + tail > limit_bytes {
                // Additional records are optional, so this is not a truncation.
                out.truncate(before);
                break;
            }
            extra += 1;
        }
        if self.edns.is_some() {
            let [s0, s1] = (UDP_MAX_BYTES as u16).to_be_bytes();
            out.extend_from_slice(&[0, 0, OPT as u8, s0, s1, 0, 0, 0, 0, 0, 0]);
            extra += 1;
        }
        let ([a0, a1], [e0, e1]) = (answers.to_be_bytes(), extra.to_be_bytes());
        let mut header = header_of(self.id, self.recursion, code, [a0, a1, e0, e1]);
        header[5] = 1;
        if cut {
            header[2] |= 0x02;
        }
        // `out` begins with as many bytes.
        out.iter_mut().zip(header).for_each(|(to, from)| *to = from);
        out
    }
}

/// A header without a question: an authoritative answer, recursion available.
fn header_of(id: [u8; 2], recursion: bool, code: Rcode, [a0, a1, e0, e1]: [u8; 4]) -> Vec<u8> {
    let flags = [0x84 | u8::from(recursion), 0x80 | code as u8];
    vec![id[0], id[1], flags[0], flags[1], 0, 0, a0, a1, 0, 0, e0, e1]
}

/// Appends a record's type, class, TTL and data.
fn record(out: &mut Vec<u8>, ttl: u32, data: &RecordData) {
    let kind = match data {
        RecordData::A(_) => A,
        RecordData::Aaaa(_) => AAAA,
        RecordData::Ptr(_) => PTR,
        RecordData::Txt(_) => TXT,
        RecordData::Srv { .. } => SRV,
    };
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(&CLASS_IN.to_be_bytes());
    out.extend_from_slice(&ttl.to_be_bytes());
    let at = out.len();
    out.extend_from_slice(&[0, 0]);
    match data {
        RecordData::A(ip) => out.extend_from_slice(&ip.octets()),
        RecordData::Aaaa(ip) => out.extend_from_slice(&ip.octets()),
        RecordData::Ptr(name) => write_name(out, name),
        RecordData::Txt(text) => {
            // Labels have at most 63 bytes on each side of the `=`.
            let text = text.as_bytes().get(..255).unwrap_or(text.as_bytes());
            out.push(text.len() as u8);
            out.extend_from_slice(text);
        }
        RecordData::Srv { port, target, .. } => {
            out.extend_from_slice(&[0, 0, 0, 0]);
            out.extend_from_slice(&port.to_be_bytes());
            write_name(out, target);
        }
    }
    // One name, or one text.
    let len = (out.len() - at - 2) as u16;
    if let Some(field) = out.get_mut(at..at + 2) {
        field.copy_from_slice(&len.to_be_bytes());
    }
}

/// Labels longer than 63 bytes are cut; see [`is_name`].
fn write_name(out: &mut Vec<u8>, name: &str) {
    for label in name.split('.') {
        let label = label.as_bytes().get(..63).unwrap_or(label.as_bytes());
        out.push(label.len() as u8);
        out.extend_from_slice(label);
    }
    out.push(0);
}

/// The first question's name and its end offset. It cannot be compressed, as no name precedes it.
fn read_name(bytes: &[u8]) -> Option<(String, usize)> {
    let (mut at, mut name) = (HEADER, String::new());
    loop {
        let len = usize::from(*bytes.get(at)?);
        at += 1;
        if len == 0 {
            return Some((name, at));
        }
        if len > 63 || at + len - HEADER > NAME_MAX_BYTES {
            return None;
        }
        let label = bytes.get(at..at + len)?;
        if !name.is_empty() {
            name.push('.');
        }
        // A dot inside a label would split it. Such bytes are replaced, so that no name matches.
        name.extend(label.iter().map(|b| match b {
            b'.' | 0x80.. | 0..=0x20 => '\u{fffd}',
            b => char::from(b.to_ascii_lowercase()),
        }));
        at += len;
    }
}

/// The client's UDP payload size, if the first record after the question is an OPT record.
fn edns(bytes: &[u8], at: usize) -> Option<u16> {
    match bytes.get(at..)?.first_chunk::<5>()? {
        [0, 0, 41, s0, s1] => Some(u16::from_be_bytes([*s0, *s1])),
        _ => None,
    }
}

/// The offsets of a reply's TTL fields and the smallest TTL; `None` if the reply is incomplete.
pub fn ttl_fields(message: &[u8]) -> Option<(Vec<usize>, u32)> {
    let (mut places, mut least) = (Vec::new(), u32::MAX);
    let end = walk(message, |at, kind, ttl, _| {
        if kind != OPT {
            places.push(at);
            least = least.min(ttl);
        }
    })?;
    (end <= message.len()).then_some((places, least))
}

/// The A and AAAA records of a reply's answer section, with their TTLs. Addresses in the other
/// sections belong to other names, such as those of name servers.
pub fn addresses(message: &[u8]) -> Vec<(u32, RecordData)> {
    let mut found = Vec::new();
    let count = message.get(6..).and_then(|rest| rest.first_chunk());
    let mut answers = 0..count.map_or(0, |count| u16::from_be_bytes(*count));
    // The records before a malformed one are still usable.
    let _ = walk(message, |_, kind, ttl, data| {
        if answers.next().is_none() {
            return;
        }
        let data = match kind {
            A => <[u8; 4]>::try_from(data).ok().map(|ip| RecordData::A(ip.into())),
            AAAA => <[u8; 16]>::try_from(data).ok().map(|ip| RecordData::Aaaa(ip.into())),
            _ => None,
        };
        found.extend(data.map(|data| (ttl, data)));
    });
    found
}

/// The first string of each TXT record in a reply.
pub fn texts(message: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    // The records before a malformed one are still usable.
    let _ = walk(message, |_, kind, _, data| {
        let text = data.split_first().and_then(|(length, rest)| rest.get(..usize::from(*length)));
        found.extend(
            text.filter(|_| kind == TXT).map(|it| String::from_utf8_lossy(it).into_owned()),
        );
    });
    found
}

/// Calls `each` with the TTL offset, type, TTL and data of every record. Returns the end offset of
/// the last one.
fn walk(message: &[u8], mut each: impl FnMut(usize, u16, u32, &[u8])) -> Option<usize> {
    let header = message.first_chunk::<HEADER>()?;
    let count = |at: usize| {
        let [high, low] = [*header.get(at)?, *header.get(at + 1)?];
        Some(usize::from(u16::from_be_bytes([high, low])))
    };
    let mut at = HEADER;
    for _ in 0..count(4)?.min(RECORDS_MAX) {
        at = skip_name(message, at)? + 4;
    }
    let records = count(6)? + count(8)? + count(10)?;
    for _ in 0..records.min(RECORDS_MAX) {
        at = skip_name(message, at)?;
        let [k0, k1, _, _, t0, t1, t2, t3, l0, l1] = *message.get(at..)?.first_chunk::<10>()?;
        let (kind, ttl) = (u16::from_be_bytes([k0, k1]), u32::from_be_bytes([t0, t1, t2, t3]));
        let end = at + 10 + usize::from(u16::from_be_bytes([l0, l1]));
        each(at + 4, kind, ttl, message.get(at + 10..end).unwrap_or_default());
        at = end;
    }
    Some(at)
}

/// A reply's response code, which may be one that [`Rcode`] does not list.
pub fn rcode(message: &[u8]) -> Option<u8> {
    message.get(3).map(|flags| flags & 15)
}

/// Whether the next server should be tried. As in libc, that is after SERVFAIL, NOTIMP, REFUSED or
/// an empty reply from a server that is neither authoritative nor recursive.
pub fn is_refusal(message: &[u8]) -> bool {
    let Some([_, _, f0, f1, _, _, a0, a1, _, _, e0, e1]) = message.first_chunk() else {
        return false;
    };
    let (authoritative, recursion) = (f0 & 0x04 != 0, f1 & 0x80 != 0);
    match f1 & 15 {
        2 | 4 | 5 => true,
        0 => [a0, a1, e0, e1] == [&0; 4] && !authoritative && !recursion,
        _ => false,
    }
}

/// The same query with `domain` appended to its name; `None` if the name gets too long.
pub fn with_domain(query: &[u8], domain: &str) -> Option<Vec<u8>> {
    let (_, end) = read_name(query)?;
    let mut longer = query.get(..end - 1)?.to_vec();
    write_name(&mut longer, domain);
    let fits = longer.len() - HEADER <= NAME_MAX_BYTES;
    longer.extend_from_slice(query.get(end..)?);
    fits.then_some(longer)
}

fn skip_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            0xc0.. => return Some(at + 2),
            len @ 1..=63 => at += 1 + usize::from(len),
            _ => return None,
        }
    }
}

/// Whether `reply` is a response with the id and the question of `query`.
pub fn is_reply_to(reply: &[u8], query: &[u8]) -> bool {
    let Some((_, end)) = read_name(query) else { return false };
    let question = query.get(HEADER..end + 4);
    let answer = reply.get(2).is_some_and(|flags| flags & 0x80 != 0);
    answer
        && question.is_some()
        && reply.get(..2) == query.get(..2)
        && reply.get(HEADER..end + 4).zip(question).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
}

/// Whether `name`, without a trailing dot, fits the length limits of a DNS name.
#[must_use]
pub fn is_name(name: &str) -> bool {
    name.len() <= NAME_MAX_BYTES - 2 && name.split('.').all(|label| (1..=63).contains(&label.len()))
}

/// Builds a recursive query. Check `name` with [`is_name`] first. `edns` is the UDP payload size to
/// offer.
pub fn build_query(id: u16, name: &str, kind: u16, edns: Option<u16>) -> Vec<u8> {
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend_from_slice(&[1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(edns.is_some())]);
    write_name(&mut bytes, name);
    bytes.extend_from_slice(&kind.to_be_bytes());
    bytes.extend_from_slice(&[0, 1]);
    if let Some(size) = edns {
        let [s0, s1] = size.to_be_bytes();
        bytes.extend_from_slice(&[0, 0, 41, s0, s1, 0, 0, 0, 0, 0, 0]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn large_answers_are_truncated_over_udp_and_complete_over_tcp() {
        let records: Vec<_> =
            (0..200u8).map(|n| (0, RecordData::A([10, 0, 0, n].into()))).collect();
        for (edns, most) in [(None, 512), (Some(4_096), UDP_MAX_BYTES), (Some(9), 512)] {
            let bytes = build_query(7, "Web", A, edns);
            let query = Query::parse(&bytes).unwrap();
            assert_eq!(query.name, "web");
            let short = query.answer(Rcode::NoError, &records, query.udp_limit_bytes());
            assert!(short.len() <= most && short.len() > most - 16, "{}", short.len());
            assert_eq!(short[2] & 2, 2, "the TC bit is set");
            let (places, _) = ttl_fields(&short).unwrap();
            assert_eq!(places.len(), usize::from(short[7]));
            let whole = query.answer(Rcode::NoError, &records, usize::MAX);
            assert_eq!((whole[2] & 2, whole[7]), (0, 200));
            assert!(is_reply_to(&whole, &bytes));
            assert!(!is_reply_to(&whole, &build_query(8, "web", A, edns)));
            assert!(!is_reply_to(&whole, &build_query(7, "web2", A, edns)));
        }
    }

    #[test]
    fn malformed_queries_get_an_error_code_or_are_dropped() {
        let good = build_query(1, "web", A, None);
        let code = |bytes: &[u8]| match Query::parse(bytes) {
            Ok(_) => panic!("taken"),
            Err(answer) => answer.map(|a| a[3] & 15),
        };
        let with = |at: usize, byte: u8| {
            let mut bytes = good.clone();
            bytes[at] = byte;
            bytes
        };
        assert_eq!(code(&with(2, 0x80)), None, "an answer");
        assert_eq!(code(&good[..11]), None);
        assert_eq!(code(&with(2, 0x28)), Some(4), "an update");
        assert_eq!(code(&with(4, 0xff)), Some(1), "65,281 questions");
        assert_eq!(code(&with(12, 0xc0)), Some(1), "a name that points to itself");
        assert_eq!(code(&good[..14]), Some(1));
        assert_eq!(code(&with(good.len() - 1, 3)), Some(5), "chaos");
        let long = build_query(1, &["a"; 140].join("."), A, None);
        assert_eq!(code(&long), Some(1));
    }

    #[test]
    fn addresses_follow_aliases_and_skip_the_additional_section() {
        let mut reply = build_query(7, "reg.example", A, None);
        (reply[2], reply[7], reply[11]) = (0x81, 2, 1);
        let address = |last| [1, b'x', 0, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, last];
        reply.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 3, 1, b'x', 0]);
        reply.extend(address(9));
        assert_eq!(addresses(&reply[..reply.len() - 1]), []);
        reply.extend(address(53));
        assert_eq!(addresses(&reply), [(9, RecordData::A([10, 0, 0, 9].into()))]);
    }

    #[test]
    fn names_have_bounded_labels_and_length() {
        assert!(is_name(&["a"; 127].join(".")));
        for bad in ["", "a..b", "a.", &"a".repeat(64), &["a"; 128].join(".")] {
            assert!(!is_name(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600), shaped: bool) {
            let mut bytes = bytes;
            if shaped && bytes.len() > 12 {
                bytes[2] &= 1;
                bytes[4..6].copy_from_slice(&[0, 1]);
            }
            if let Ok(query) = Query::parse(&bytes) {
                prop_assert!(query.empty_answer(Rcode::ServFail).len() <= PLAIN_MAX_BYTES);
            }
            if let Some((places, _)) = ttl_fields(&bytes) {
                prop_assert!(places.iter().all(|at| at + 4 <= bytes.len()));
            }
            is_reply_to(&bytes, &bytes);
        }
    }
}
