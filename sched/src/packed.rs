//! Claims in little memory. Every node holds every claim of the flock, but an app's claims differ
//! only in a few numbers. So a claim is split into a *shape*, which its replicas share, and about
//! 25 bytes of its own.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::record::{ClaimRecord, claim_id};

pub(crate) const OWN_BYTES_MAX: usize = 31;

/// A claim's id as six bytes, in the same order as its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId([u8; 6]);

impl ClaimId {
    /// `None` unless it is 12 lower-case hex digits.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let push = |number: u64, digit: u8| match digit {
            b'0'..=b'9' => Some(number << 4 | u64::from(digit - b'0')),
            b'a'..=b'f' => Some(number << 4 | u64::from(digit - b'a' + 10)),
            _ => None,
        };
        let [_, _, bytes @ ..] = text.bytes().try_fold(0, push)?.to_be_bytes();
        (text.len() == 12).then_some(Self(bytes))
    }

    pub(crate) fn digits(self) -> [u8; 12] {
        let nibble = |at: usize| self.0[at / 2] >> (4 - at % 2 * 4) & 15;
        std::array::from_fn(|at| b"0123456789abcdef"[usize::from(nibble(at))])
    }
}

impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.digits()).map_err(|_| fmt::Error)?)
    }
}

/// The fields that differ between replicas, besides node and id.
#[derive(Serialize, Deserialize)]
struct Own {
    slot: u32,
    seat: u32,
    seq: u64,
    restarts: u32,
    /// Random, so a varint would be longer.
    offer: [u8; 8],
    /// All zero until it is known.
    ip: [u8; 4],
    created_ms: u64,
    /// 0 until it has started, then 1 more than the time since `created_ms`.
    started: u64,
}

/// Moves a claim's own fields into `buffer` and clears its node and id, which leaves the shape.
/// Returns the bytes used; `None`, with the claim unchanged, if they do not fit.
pub(crate) fn split(claim: &mut ClaimRecord, buffer: &mut [u8; OWN_BYTES_MAX]) -> Option<usize> {
    let ClaimRecord { slot, seat, seq, restarts, offer, created_ms, started_ms, .. } = *claim;
    let ip = match claim.ip.as_str() {
        "" => Ipv4Addr::UNSPECIFIED,
        text => text.parse().ok().filter(|ip: &Ipv4Addr| !ip.is_unspecified())?,
    };
    let started = match started_ms {
        0 => 0,
        _ => started_ms.checked_sub(created_ms)?.checked_add(1)?,
    };
    let (offer, ip) = (offer.to_le_bytes(), ip.octets());
    let own = Own { slot, seat, seq, restarts, offer, ip, created_ms, started };
    let len = postcard::to_slice(&own, buffer).ok()?.len();
    (claim.slot, claim.seat, claim.seq, claim.restarts) = (0, 0, 0, 0);
    (claim.offer, claim.created_ms, claim.started_ms) = (0, 0, 0);
    (claim.node, claim.id, claim.ip) = Default::default();
    Some(len)
}

/// The inverse of [`split`], but for node and id.
pub(crate) fn join(shape: &mut ClaimRecord, own: &[u8]) -> Option<()> {
    let own: Own = postcard::from_bytes(own).ok()?;
    (shape.slot, shape.seat, shape.seq, shape.restarts) =
        (own.slot, own.seat, own.seq, own.restarts);
    (shape.offer, shape.created_ms) = (u64::from_le_bytes(own.offer), own.created_ms);
    if let Some(after_ms) = own.started.checked_sub(1) {
        shape.started_ms = own.created_ms.checked_add(after_ms)?;
    }
    if own.ip != [0; 4] {
        shape.ip = dotted(own.ip);
    }
    Some(())
}

/// Several times as fast as `Display`, which matters when all claims are read.
fn dotted(octets: [u8; 4]) -> String {
    let mut text = String::with_capacity(16);
    for octet in octets {
        let digits = [octet / 100, octet / 10 % 10, octet % 10];
        let leading_zeros = usize::from(octet < 100) + usize::from(octet < 10);
        text.extend(digits[leading_zeros..].iter().map(|digit| char::from(b'0' + digit)));
        text.push('.');
    }
    text.pop();
    text
}

/// Splits the body of a claim record into its encoded shape and its own bytes.
#[must_use]
pub fn split_body(body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (mut claim, mut own) = (ClaimRecord::decode(body).ok()?, [0; OWN_BYTES_MAX]);
    // The id's first two bytes follow from the node.
    let ClaimId([_, _, random @ ..]) = ClaimId::parse(&claim.id)?;
    let len = split(&mut claim, &mut own)?;
    Some((claim.encode(), [&random, &own[..len]].concat()))
}

/// The inverse of [`split_body`] for a claim that this build wrote, or could have.
#[must_use]
pub fn join_body(node: &str, shape: &[u8], own: &[u8]) -> Option<Vec<u8>> {
    let (mut claim, (random, own)) = (ClaimRecord::decode(shape).ok()?, own.split_first_chunk()?);
    join(&mut claim, own)?;
    claim.id = claim_id(node, u32::from_be_bytes(*random).into());
    claim.node = node.to_owned();
    Some(claim.encode())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replica(slot: u32) -> ClaimRecord {
        let node = format!("n{slot}");
        ClaimRecord {
            namespace: "shop".into(),
            app: "web".into(),
            id: claim_id(&node, u64::MAX - u64::from(slot)),
            node,
            slot,
            seat: 252,
            seq: 200,
            offer: u64::MAX - u64::from(slot),
            ip: format!("100.64.{}.254", slot % 256),
            created_ms: 1_800_000_000_000 + u64::from(slot),
            started_ms: 1_830_000_000_000,
            ..ClaimRecord::default()
        }
    }

    #[test]
    fn replicas_share_their_shape_even_after_a_year() {
        let [one, other] = [1, 9_999].map(|slot| split_body(&replica(slot).encode()).unwrap());
        assert_eq!(one.0, other.0);
        assert_eq!(join_body("n9999", &one.0, &other.1), Some(replica(9_999).encode()));
    }

    proptest! {
        #[test]
        fn a_claim_comes_back_exactly_or_is_left_alone(
            numbers in proptest::array::uniform4(prop_oneof![0..3u64, Just(u64::MAX), any::<u64>()]),
            ip in prop_oneof![
                any::<[u8; 4]>().prop_map(|ip| Ipv4Addr::from(ip).to_string()),
                "|0\\.0\\.0\\.0|fd00::1|10\\.0\\.0\\.01",
            ],
        ) {
            let [seq, offer, created_ms, started_ms] = numbers;
            let original = ClaimRecord { seq, offer, created_ms, started_ms, ip, ..replica(7) };
            let (mut claim, mut own) = (original.clone(), [0; OWN_BYTES_MAX]);
            if split(&mut claim, &mut own).is_some() {
                join(&mut claim, &own).unwrap();
                (claim.node, claim.id) = (original.node.clone(), original.id.clone());
            }
            prop_assert_eq!(claim, original);
        }

        #[test]
        fn ids_keep_their_text_and_order(a in "[0-9a-f]{12}", b in "[0-9a-f]{12}", odd in "[0-9a-fA-Fg]{0,20}") {
            let (id_a, id_b) = (ClaimId::parse(&a).unwrap(), ClaimId::parse(&b).unwrap());
            prop_assert_eq!((id_a.cmp(&id_b), id_a.to_string()), (a.cmp(&b), a));
            prop_assert!(ClaimId::parse(&odd).is_none_or(|id| id.to_string() == odd));
        }
    }
}
