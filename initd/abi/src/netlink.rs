//! Netlink framing (netlink(7)), common to all families: headers, attributes and replies.

use std::io::{self, Read};

pub const NLM_F_ACK: u16 = 0x4;
pub const NLM_F_REPLACE: u16 = 0x100;
pub const NLM_F_EXCL: u16 = 0x200;
pub const NLM_F_DUMP: u16 = 0x300;
pub const NLM_F_CREATE: u16 = 0x400;
pub const NLM_F_APPEND: u16 = 0x800;
/// Set in the type of an attribute whose value is a list of attributes.
pub const NLA_F_NESTED: u16 = 0x8000;

const NLA_F_NET_BYTEORDER: u16 = 0x4000;
const NLM_F_REQUEST: u16 = 0x1;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The kernel's datagrams are at most half this size.
const DATAGRAM_MAX_BYTES: usize = 64 * 1024;
/// A reply that has not ended after this many datagrams fails with `TimedOut`.
const DATAGRAMS_MAX: usize = 4096;

/// A received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    pub kind: u16,
    pub sequence: u32,
    /// The family's own header, followed by attributes.
    pub body: &'a [u8],
}

/// Encodes a request; `NLM_F_REQUEST` is added to `flags`.
#[must_use]
pub fn request(kind: u16, flags: u16, sequence: u32, body: &[u8]) -> Vec<u8> {
    // The kernel rejects a saturated length.
    let len = u32::try_from(HEADER_BYTES + body.len()).unwrap_or(u32::MAX);
    let (kind, flags) = (kind.to_ne_bytes(), (NLM_F_REQUEST | flags).to_ne_bytes());
    [&len.to_ne_bytes()[..], &kind, &flags, &sequence.to_ne_bytes(), &[0; 4], body].concat()
}

/// Encodes an attribute with its padding. The value must be shorter than 65,532 bytes.
#[must_use]
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let len = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut out = [&len.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    out.resize(out.len().next_multiple_of(4), 0);
    out
}

/// The messages of a datagram, up to the first truncated one.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let len = usize::try_from(u32_at(bytes, 0)?).ok()?;
        let body = bytes.get(HEADER_BYTES..len)?;
        let message = Message { kind: u16_at(bytes, 4)?, sequence: u32_at(bytes, 8)?, body };
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The type (without flags) and value of each attribute, up to the first truncated one.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let len = usize::from(u16_at(bytes, 0)?);
        let kind = u16_at(bytes, 2)? & !(NLA_F_NESTED | NLA_F_NET_BYTEORDER);
        let value = bytes.get(4..len)?;
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of this type.
#[must_use]
pub fn find_attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Passes the type and body of each reply to `each`, until the acknowledgement or the end of the
/// dump. Messages with another sequence number are skipped.
///
/// # Errors
/// The errno that the kernel reports for the request, or the error of the socket.
pub fn read_replies(
    socket: &mut impl Read,
    sequence: u32,
    mut each: impl FnMut(u16, &[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; DATAGRAM_MAX_BYTES];
    for _ in 0..DATAGRAMS_MAX {
        let len = socket.read(&mut buffer)?;
        let datagram = buffer.get(..len).unwrap_or_default();
        for Message { kind, body, .. } in messages(datagram).filter(|m| m.sequence == sequence) {
            if kind != NLMSG_ERROR && kind != NLMSG_DONE {
                each(kind, body);
                continue;
            }
            // `NLMSG_DONE` carries an error code too.
            return match u32_at(body, 0).map(u32::cast_signed) {
                Some(0) => Ok(()),
                Some(code) => Err(io::Error::from_raw_os_error(code.saturating_neg())),
                None => Err(io::ErrorKind::InvalidData.into()),
            };
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// The number at this offset, in native byte order.
#[must_use]
pub fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    bytes.get(offset..)?.first_chunk().map(|b| u16::from_ne_bytes(*b))
}

/// The number at this offset, in native byte order.
#[must_use]
pub fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().map(|b| u32::from_ne_bytes(*b))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_and_attributes_round_trip_with_padding() {
        let body = [attribute(1, b"abcde"), attribute(2 | NLA_F_NESTED, b"")].concat();
        assert_eq!(body.len(), 12 + 4);
        let bytes = request(20, NLM_F_ACK, 9, &body);
        assert_eq!(
            Vec::from_iter(messages(&bytes)),
            [Message { kind: 20, sequence: 9, body: &body }]
        );
        assert_eq!(Vec::from_iter(attributes(&body)), [(1, &b"abcde"[..]), (2, b"")]);
    }

    #[test]
    fn replies_end_with_the_code_for_their_own_sequence_number() {
        let end = |sequence, code: i32| request(NLMSG_ERROR, 0, sequence, &code.to_ne_bytes());
        let read = |datagram: &[u8]| {
            let mut kinds = Vec::new();
            read_replies(&mut &*datagram, 2, |kind, _| kinds.push(kind)).map(|()| kinds)
        };
        assert_eq!(read(&[end(1, -1), request(20, 0, 2, b""), end(2, 0)].concat()).unwrap(), [20]);
        assert_eq!(read(&end(2, -19)).unwrap_err().raw_os_error(), Some(19));
        assert!(read(&end(2, 0)[..19]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(messages(&bytes).count() <= bytes.len() / HEADER_BYTES);
            prop_assert!(attributes(&bytes).count() <= bytes.len() / 4);
        }
    }
}
