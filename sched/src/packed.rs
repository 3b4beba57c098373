//! Claims in little memory. Every node holds every claim of the flock, but an app's claims differ
//! only in a few numbers. So a claim is split into a *shape*, which its replicas share, its
//! node's subnet, and a few bytes of its own.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::record::{ClaimRecord, claim_id};

/// A claim's id as six bytes, in the same order as its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId(pub(crate) [u8; 6]);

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

/// The first three octets of a pod's address; all four are zero until it is known.
pub type Subnet = [u8; 3];

/// A longer reason stays in the shape.
const OWN_REASON_MAX: usize = 64;

/// The fields that differ between replicas, besides node and id.
#[derive(Serialize, Deserialize)]
struct Own {
    slot: u32,
    seat: u32,
    /// Twice the `seq`, plus 1 if the restart count and the reason follow.
    seq: u64,
    /// The address's last octet.
    host: u8,
    /// Since the generation, which is a wall clock too.
    created_ms: i64,
    /// 0 until it has started, then 1 more than the time since `created_ms`.
    started: u64,
}

/// Moves a claim's own fields to the end of `bytes` and clears its node and id, which leaves the
/// shape. Returns `None`, with the claim unchanged, if they have no short form.
pub(crate) fn split(claim: &mut ClaimRecord, mut bytes: Vec<u8>) -> Option<(Subnet, Vec<u8>)> {
    let ClaimRecord { slot, seat, seq, offer, created_ms, started_ms, .. } = *claim;
    let ip = match claim.ip.as_str() {
        "" => Ipv4Addr::UNSPECIFIED,
        text => text.parse().ok().filter(|ip: &Ipv4Addr| !ip.is_unspecified())?,
    };
    let started = match started_ms {
        0 => 0,
        _ => started_ms.checked_sub(created_ms)?.checked_add(1)?,
    };
    let created_ms = created_ms.wrapping_sub(claim.generation).cast_signed();
    let [subnet @ .., host] = ip.octets();
    let has_restarted = claim.restarts > 0 && claim.reason.len() <= OWN_REASON_MAX;
    let seq = seq.checked_mul(2)? + u64::from(has_restarted);
    let own = Own { slot, seat, seq, host, created_ms, started };
    postcard::to_extend(&own, &mut bytes).ok()?;
    if has_restarted {
        postcard::to_extend(&(claim.restarts, &claim.reason), &mut bytes).ok()?;
        (claim.restarts, claim.reason) = Default::default();
    }
    // It is random, so a varint would be longer.
    bytes.extend(offer.to_le_bytes().iter().take(8 - offer.leading_zeros() as usize / 8));
    (claim.slot, claim.seat, claim.seq) = (0, 0, 0);
    (claim.offer, claim.created_ms, claim.started_ms) = (0, 0, 0);
    (claim.node, claim.id, claim.ip) = Default::default();
    Some((subnet, bytes))
}

/// The slot in what [`split`] has appended.
pub(crate) fn slot(own: &[u8]) -> Option<u32> {
    postcard::take_from_bytes(own).ok().map(|(Own { slot, .. }, _)| slot)
}

/// The address in what [`split`] has returned.
pub(crate) fn address([a, b, c]: Subnet, own: &[u8]) -> Option<Ipv4Addr> {
    let (Own { host, .. }, _) = postcard::take_from_bytes(own).ok()?;
    Some(Ipv4Addr::new(a, b, c, host)).filter(|ip| !ip.is_unspecified())
}

/// The inverse of [`split`], but for node and id.
pub(crate) fn join(shape: &mut ClaimRecord, [a, b, c]: Subnet, own: &[u8]) -> Option<()> {
    let (own, mut offer): (Own, &[u8]) = postcard::take_from_bytes(own).ok()?;
    if own.seq % 2 == 1 {
        ((shape.restarts, shape.reason), offer) = postcard::take_from_bytes(offer).ok()?;
    }
    (shape.slot, shape.seat, shape.seq) = (own.slot, own.seat, own.seq / 2);
    shape.offer = offer.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    shape.created_ms = shape.generation.wrapping_add_signed(own.created_ms);
    if let Some(after_ms) = own.started.checked_sub(1) {
        shape.started_ms = shape.created_ms.checked_add(after_ms)?;
    }
    let ip = [a, b, c, own.host];
    if ip != [0; 4] {
        shape.ip = dotted(ip);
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

/// Splits the body of a claim record into its encoded shape, its subnet and its own bytes.
#[must_use]
pub fn split_body(body: &[u8]) -> Option<(Vec<u8>, Subnet, Vec<u8>)> {
    let mut claim = ClaimRecord::decode(body).ok()?;
    // The id's first two bytes follow from the node.
    let ClaimId([_, _, random @ ..]) = ClaimId::parse(&claim.id)?;
    let (subnet, own) = split(&mut claim, random.into())?;
    Some((claim.encode(), subnet, own))
}

/// The inverse of [`split_body`] for a claim that this build wrote, or could have.
#[must_use]
pub fn join_body(node: &str, shape: &[u8], subnet: Subnet, own: &[u8]) -> Option<Vec<u8>> {
    let (mut claim, (random, own)) = (ClaimRecord::decode(shape).ok()?, own.split_first_chunk()?);
    join(&mut claim, subnet, own)?;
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
            restarts: slot,
            reason: format!("container c exited with code {slot}"),
            ..ClaimRecord::default()
        }
    }

    #[test]
    fn replicas_share_their_shape_even_after_a_year_of_restarts() {
        let [one, other] = [1, 9_999].map(|slot| split_body(&replica(slot).encode()).unwrap());
        assert_eq!(one.0, other.0);
        assert_eq!(join_body("n9999", &one.0, other.1, &other.2), Some(replica(9_999).encode()));
    }

    proptest! {
        #[test]
        fn a_claim_comes_back_exactly_or_is_left_alone(
            numbers in proptest::array::uniform5(prop_oneof![0..3u64, Just(u64::MAX), any::<u64>()]),
            ip in prop_oneof![
                any::<[u8; 4]>().prop_map(|ip| Ipv4Addr::from(ip).to_string()),
                "|0\\.0\\.0\\.0|fd00::1|10\\.0\\.0\\.01",
            ],
            (restarts, reason) in (0..3u32, "|é{1,40}"),
        ) {
            let [seq, offer, created_ms, started_ms, generation] = numbers;
            let base = ClaimRecord { restarts, reason, ..replica(7) };
            let original = ClaimRecord { seq, offer, created_ms, started_ms, generation, ip, ..base };
            let mut claim = original.clone();
            if let Some((subnet, own)) = split(&mut claim, Vec::new()) {
                join(&mut claim, subnet, &own).unwrap();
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
