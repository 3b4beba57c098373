//! DNS messages (RFC 1035, RFC 6891): questions as pods send them, answers, and the times to live of answers that came from outside.
//! Written here because that is all that is needed of them; each length is checked before it is believed.

use std::net::{Ipv4Addr, Ipv6Addr};

pub(crate) const A: u16 = 1;
pub(crate) const PTR: u16 = 12;
pub(crate) const TXT: u16 = 16;
pub(crate) const AAAA: u16 = 28;
pub(crate) const SRV: u16 = 33;
const OPT: u16 = 41;
pub(crate) const ANY: u16 = 255;

const CLASS_IN: u16 = 1;
const HEADER: usize = 12;
/// Bytes of a name (RFC 1035, 2.3.4).
const NAME_MAX: usize = 255;
/// What fits one datagram everywhere; who asks for more gets no more.
pub(crate) const UDP_MAX: usize = 1_232;
/// What a resolver without EDNS takes.
const PLAIN_MAX: usize = 512;
/// Records walked through in one message.
const RECORDS_MAX: usize = 512;

/// What became of a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    Ok = 0,
    Format = 1,
    Failed = 2,
    NoName = 3,
    NotImplemented = 4,
    Refused = 5,
}

/// The data of one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Ptr(String),
    Txt(String),
    /// With the target's address, which goes along.
    Srv {
        port: u16,
        target: String,
        ip: Ipv4Addr,
    },
}

/// A question that can be answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query<'a> {
    id: [u8; 2],
    recursion: bool,
    /// Name, type and class as they were sent.
    question: &'a [u8],
    /// The name in lower case, dots between the labels.
    pub(crate) name: String,
    pub(crate) kind: u16,
    /// Bytes that the asker takes in one datagram, if it has told.
    edns: Option<u16>,
}

/// A message that was refused: what to answer, if anything may be answered.
pub(crate) type Refused = Option<Vec<u8>>;

impl<'a> Query<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Refused> {
        let Some(header) = bytes.first_chunk::<HEADER>() else { return Err(None) };
        let [i0, i1, f0, _, q0, q1, ..] = *header;
        if f0 & 0x80 != 0 {
            // An answer: to answer it could go on for ever.
            return Err(None);
        }
        let refuse = |code| Err(Some(header_of([i0, i1], f0 & 1 != 0, code, [0; 4])));
        if f0 & 0x78 != 0 {
            return refuse(Code::NotImplemented);
        }
        if [q0, q1] != [0, 1] {
            return refuse(Code::Format);
        }
        let Some((name, after)) = read_name(bytes) else { return refuse(Code::Format) };
        let Some([t0, t1, c0, c1]) = bytes.get(after..).and_then(|rest| rest.first_chunk()) else {
            return refuse(Code::Format);
        };
        let class = u16::from_be_bytes([*c0, *c1]);
        if class != CLASS_IN && class != ANY {
            return refuse(Code::Refused);
        }
        let end = after + 4;
        let question = bytes.get(HEADER..end).unwrap_or_default();
        let kind = u16::from_be_bytes([*t0, *t1]);
        let edns = edns(bytes, end);
        Ok(Self { id: [i0, i1], recursion: f0 & 1 != 0, question, name, kind, edns })
    }

    /// How many bytes an answer by datagram may have.
    pub(crate) fn room(&self) -> usize {
        self.edns.map_or(PLAIN_MAX, |size| usize::from(size).clamp(PLAIN_MAX, UDP_MAX))
    }

    /// An answer without records.
    pub(crate) fn refuse(&self, code: Code) -> Vec<u8> {
        self.answer(code, &[], PLAIN_MAX)
    }

    /// The answer, of at most `room` bytes; if that is too little it says so, and who asks comes again by TCP.
    pub(crate) fn answer(&self, code: Code, records: &[(u32, Data)], room: usize) -> Vec<u8> {
        let mut out = vec![0; HEADER];
        out.extend_from_slice(self.question);
        let tail = if self.edns.is_some() { 11 } else { 0 };
        let (mut answers, mut extra, mut cut) = (0u16, 0u16, false);
        for (ttl, data) in records {
            let before = out.len();
            // The question's name begins right behind the header.
            out.extend_from_slice(&[0xc0, HEADER as u8]);
            record(&mut out, *ttl, data);
            if out.len() + tail > room {
                out.truncate(before);
                cut = true;
                break;
            }
            answers += 1;
        }
        for (ttl, data) in records.iter().filter(|_| !cut) {
            let Data::Srv { target, ip, .. } = data else { continue };
            let before = out.len();
            write_name(&mut out, target);
            record(&mut out, *ttl, &Data::A(*ip));
            if out.len() + tail > room {
                // Who wants them asks for them.
                out.truncate(before);
                break;
            }
            extra += 1;
        }
        if self.edns.is_some() {
            let [s0, s1] = (UDP_MAX as u16).to_be_bytes();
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
fn header_of(id: [u8; 2], recursion: bool, code: Code, [a0, a1, e0, e1]: [u8; 4]) -> Vec<u8> {
    let flags = [0x84 | u8::from(recursion), 0x80 | code as u8];
    vec![id[0], id[1], flags[0], flags[1], 0, 0, a0, a1, 0, 0, e0, e1]
}

/// Type, class, time to live and data.
fn record(out: &mut Vec<u8>, ttl: u32, data: &Data) {
    let kind = match data {
        Data::A(_) => A,
        Data::Aaaa(_) => AAAA,
        Data::Ptr(_) => PTR,
        Data::Txt(_) => TXT,
        Data::Srv { .. } => SRV,
    };
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(&CLASS_IN.to_be_bytes());
    out.extend_from_slice(&ttl.to_be_bytes());
    let at = out.len();
    out.extend_from_slice(&[0, 0]);
    match data {
        Data::A(ip) => out.extend_from_slice(&ip.octets()),
        Data::Aaaa(ip) => out.extend_from_slice(&ip.octets()),
        Data::Ptr(name) => write_name(out, name),
        Data::Txt(text) => {
            // Labels have at most 63 bytes on each side of the `=`.
            let text = text.as_bytes().get(..255).unwrap_or(text.as_bytes());
            out.push(text.len() as u8);
            out.extend_from_slice(text);
        }
        Data::Srv { port, target, .. } => {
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

/// Names of the flock: each label has at most 63 bytes.
fn write_name(out: &mut Vec<u8>, name: &str) {
    for label in name.split('.') {
        let label = label.as_bytes().get(..63).unwrap_or(label.as_bytes());
        out.push(label.len() as u8);
        out.extend_from_slice(label);
    }
    out.push(0);
}

/// The first question's name, and where it ends. Questions are not compressed: nothing is before them.
fn read_name(bytes: &[u8]) -> Option<(String, usize)> {
    let (mut at, mut name) = (HEADER, String::new());
    loop {
        let len = usize::from(*bytes.get(at)?);
        at += 1;
        if len == 0 {
            return Some((name, at));
        }
        if len > 63 || at + len - HEADER > NAME_MAX {
            return None;
        }
        let label = bytes.get(at..at + len)?;
        if !name.is_empty() {
            name.push('.');
        }
        // A dot inside of a label would make two of one: no name of ours has it, nor any other odd byte.
        name.extend(label.iter().map(|b| match b {
            b'.' | 0x80.. | 0..=0x20 => '\u{fffd}',
            b => char::from(b.to_ascii_lowercase()),
        }));
        at += len;
    }
}

/// The bytes that the asker takes, if the first record behind the question is an OPT record.
fn edns(bytes: &[u8], at: usize) -> Option<u16> {
    match bytes.get(at..)?.first_chunk::<5>()? {
        [0, 0, 41, s0, s1] => Some(u16::from_be_bytes([*s0, *s1])),
        _ => None,
    }
}

/// Where in an answer the times to live stand, and the least of them; `None` if it is no whole answer.
pub(crate) fn lifetimes(message: &[u8]) -> Option<(Vec<usize>, u32)> {
    let (mut places, mut least) = (Vec::new(), u32::MAX);
    let end = walk(message, |at, kind, ttl, _| {
        if kind != OPT {
            places.push(at);
            least = least.min(ttl);
        }
    })?;
    (end <= message.len()).then_some((places, least))
}

/// The addresses in an answer, with their times to live.
pub(crate) fn addresses(message: &[u8]) -> Vec<(u32, Data)> {
    let mut found = Vec::new();
    // What comes behind a broken record is lost.
    let _ = walk(message, |_, kind, ttl, data| {
        let data = match kind {
            A => <[u8; 4]>::try_from(data).ok().map(|ip| Data::A(ip.into())),
            AAAA => <[u8; 16]>::try_from(data).ok().map(|ip| Data::Aaaa(ip.into())),
            _ => None,
        };
        found.extend(data.map(|data| (ttl, data)));
    });
    found
}

/// Shows each record of a message: where its time to live stands, its type, that time and its data. Returns where the last one ends.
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

/// What an answer says of its question: the number of a [`Code`], or of one that this server never gives.
pub(crate) fn code(message: &[u8]) -> Option<u8> {
    message.get(3).map(|flags| flags & 15)
}

/// Whether a resolver could not answer, so that another one may. As libc has it: it failed or refused, or knows nobody who knows.
pub(crate) fn is_refusal(message: &[u8]) -> bool {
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

/// The same question for the name in a domain. `None` if that is too long for a name.
pub(crate) fn within(query: &[u8], domain: &str) -> Option<Vec<u8>> {
    let (_, end) = read_name(query)?;
    let mut longer = query.get(..end - 1)?.to_vec();
    write_name(&mut longer, domain);
    let fits = longer.len() - HEADER <= NAME_MAX;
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

/// Whether a message answers a question: its number and all of its question.
pub(crate) fn answers(reply: &[u8], query: &[u8]) -> bool {
    let Some((_, end)) = read_name(query) else { return false };
    let question = query.get(HEADER..end + 4);
    let answer = reply.get(2).is_some_and(|flags| flags & 0x80 != 0);
    answer
        && question.is_some()
        && reply.get(..2) == query.get(..2)
        && reply.get(HEADER..end + 4).zip(question).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
}

/// A recursive query.
pub(crate) fn question(id: u16, name: &str, kind: u16, edns: Option<u16>) -> Vec<u8> {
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
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn many_replicas_are_cut_and_whole_by_tcp() {
        let records: Vec<_> = (0..200u8).map(|n| (0, Data::A([10, 0, 0, n].into()))).collect();
        for (edns, most) in [(None, 512), (Some(4_096), UDP_MAX), (Some(9), 512)] {
            let bytes = question(7, "Web", A, edns);
            let query = Query::parse(&bytes).unwrap();
            assert_eq!(query.name, "web");
            let short = query.answer(Code::Ok, &records, query.room());
            assert!(short.len() <= most && short.len() > most - 16, "{}", short.len());
            assert_eq!(short[2] & 2, 2, "it says that there is more");
            let (places, _) = lifetimes(&short).unwrap();
            assert_eq!(places.len(), usize::from(short[7]));
            let whole = query.answer(Code::Ok, &records, usize::MAX);
            assert_eq!((whole[2] & 2, whole[7]), (0, 200));
            assert!(answers(&whole, &bytes));
            assert!(!answers(&whole, &question(8, "web", A, edns)));
            assert!(!answers(&whole, &question(7, "web2", A, edns)));
        }
    }

    #[test]
    fn odd_questions_are_refused_by_their_code_or_not_answered() {
        let good = question(1, "web", A, None);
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
        let long = question(1, &["a"; 140].join("."), A, None);
        assert_eq!(code(&long), Some(1));
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes in proptest::collection::vec(any::<u8>(), 0..600), shaped: bool) {
            let mut bytes = bytes;
            if shaped && bytes.len() > 12 {
                bytes[2] &= 1;
                bytes[4..6].copy_from_slice(&[0, 1]);
            }
            if let Ok(query) = Query::parse(&bytes) {
                prop_assert!(query.refuse(Code::Failed).len() <= PLAIN_MAX);
            }
            if let Some((places, _)) = lifetimes(&bytes) {
                prop_assert!(places.iter().all(|at| at + 4 <= bytes.len()));
            }
            answers(&bytes, &bytes);
        }
    }
}
