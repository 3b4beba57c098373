//! The interface for signatures and authorization. The layer above knows the keys of nodes and
//! operators. Gossip consults it before accepting anything, so a compromised node can speak only
//! for itself.

use std::fmt;
use std::sync::Arc;

use crate::map::Record;

/// Bytes of a signature.
pub const PROOF_BYTES: usize = 64;
/// A signature. Clones of a record share it.
pub type Proof = Arc<[u8; PROOF_BYTES]>;

/// When to merge a record that depends on others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Now,
    /// After its dependencies arrive; otherwise an incomplete value would replace a complete one.
    Later,
    /// It is part of an obsolete value.
    Never,
}

/// Signs for this node and verifies others' signatures.
///
/// Results may depend only on the arguments and on the records passed to [`Trust::learn`], so that
/// nodes with the same records agree.
pub trait Trust: fmt::Debug + Send + Sync {
    /// Signs as this node. It must be deterministic, like Ed25519, so that a node can recognize its
    /// own signatures.
    fn sign(&self, statement: &[u8]) -> Option<Proof>;

    /// Whether the record's writer may write this key and signed the record.
    fn admits(&self, record: &Record) -> bool;

    /// Whether `proof` is this member's signature over `statement`.
    fn vouches(&self, member: &str, statement: &[u8], proof: Option<&Proof>) -> bool;

    /// Whether this member has a key. `None` if no keys are used, so that any holder of the gossip
    /// key is a member.
    ///
    /// If members have keys, deleting a member's key is the only way to remove it.
    fn knows(&self, member: &str) -> Option<bool>;

    /// Observes a merged record or tombstone. Returns a writer's name if the record adds, replaces
    /// or revokes its key. Gossip then revalidates that writer's records and pending updates.
    /// A record that has become void is passed again without its body.
    fn learn(&self, record: &Record) -> Option<Arc<str>>;

    /// The key of the record that holds a member's public key.
    fn member_key(&self, _member: &str) -> Option<String> {
        None
    }

    /// The key of the record that holds the public key for this one. If this record is refused and
    /// that one is missing, it is pulled at once.
    fn signer_key(&self, _record: &Record) -> Option<String> {
        None
    }

    /// Decides when to merge a record, given a lookup of the stored ones, so that a value can span
    /// several records. Parts that become [`Delivery::Never`] when record `K` changes must have
    /// keys under `K/`, and are dropped.
    fn delivery(&self, _record: &Record, _held: &dyn Fn(&str) -> Option<Record>) -> Delivery {
        Delivery::Now
    }
}

/// Trusts every holder of the gossip key and signs nothing. For tests.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrustAll;

impl Trust for TrustAll {
    fn sign(&self, _statement: &[u8]) -> Option<Proof> {
        None
    }

    fn admits(&self, _record: &Record) -> bool {
        true
    }

    fn vouches(&self, _member: &str, _statement: &[u8], _proof: Option<&Proof>) -> bool {
        true
    }

    fn knows(&self, _member: &str) -> Option<bool> {
        None
    }

    fn learn(&self, _record: &Record) -> Option<Arc<str>> {
        None
    }
}

/// A token bucket for signature checks. One takes 90 µs, so forged messages use a bounded share of
/// a core.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenBucket {
    left: u64,
    /// The time up to which tokens have been added.
    at_us: u64,
}

impl TokenBucket {
    /// Enough to verify a whole flock that joins at once.
    pub(crate) const BURST: u64 = 2_048;
    /// The refill interval, which allows a quarter of a core.
    const EACH_US: u64 = 360;

    pub(crate) fn new() -> TokenBucket {
        TokenBucket { left: TokenBucket::BURST, at_us: 0 }
    }

    /// Takes a token if one is available.
    pub(crate) fn take(&mut self, now_us: u64) -> bool {
        let more = now_us.saturating_sub(self.at_us) / TokenBucket::EACH_US;
        self.at_us += more * TokenBucket::EACH_US;
        self.left = self.left.saturating_add(more).min(TokenBucket::BURST);
        let may = self.left > 0;
        self.left = self.left.saturating_sub(1);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_checks_take_a_quarter_of_a_core() {
        let mut budget = TokenBucket::new();
        let mut checked = |from_us: u64, time_us: u64| {
            (from_us..from_us + time_us).step_by(10).filter(|now_us| budget.take(*now_us)).count()
        };
        let burst = checked(1_000_000, 1_000_000) as u64;
        assert!((TokenBucket::BURST..TokenBucket::BURST + 2_800).contains(&burst), "{burst}");
        let second = checked(2_000_000, 1_000_000);
        assert!((2_770..2_780).contains(&second), "{second}");
    }
}
