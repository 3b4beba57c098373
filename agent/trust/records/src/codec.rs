//! Lets gossip pack claims, which are most of a large flock's records.

use gossip::BodyParts;
use sched::packed;

use crate::Key;

/// Splits a claim record into its app's shape, its node's subnet and its own bytes.
#[derive(Debug)]
pub struct ClaimCodec;

impl gossip::Codec for ClaimCodec {
    fn split(&self, key: &str, body: &[u8]) -> Option<BodyParts<Vec<u8>>> {
        let Key::Claim(..) = Key::parse(key)? else { return None };
        let (shared, subnet, own) = packed::split_body(body)?;
        Some(BodyParts { shared, local: subnet.into(), own })
    }

    fn join(&self, key: &str, parts: BodyParts<&[u8]>) -> Option<Vec<u8>> {
        let Key::Claim(node, _) = Key::parse(key)? else { return None };
        packed::join_body(node, parts.shared, parts.local.try_into().ok()?, parts.own)
    }
}
