//! Lets gossip pack claims, which are most of a large flock's records.

use sched::packed;

use crate::Key;

/// Splits a claim record into its app's shape and its own bytes.
#[derive(Debug)]
pub struct ClaimCodec;

impl gossip::Codec for ClaimCodec {
    fn split(&self, key: &str, body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let Key::Claim(..) = Key::parse(key)? else { return None };
        packed::split_body(body)
    }

    fn join(&self, key: &str, shared: &[u8], own: &[u8]) -> Option<Vec<u8>> {
        let Key::Claim(node, _) = Key::parse(key)? else { return None };
        packed::join_body(node, shared, own)
    }
}
