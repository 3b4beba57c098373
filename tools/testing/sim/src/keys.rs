//! The keys of a simulated flock. The shipped code decides who may write what; only signatures are
//! cheaper: a hash that names its signer, as long on the wire as a real signature.

use std::cell::Cell;
use std::sync::Arc;

use gossip::{PROOF_BYTES, Proof, Record};
use records::{AUTHORITY, Key, KeyRecord, Keyring, Signatures};
use sched::hash::stable;

/// The operator of every simulated flock.
pub const OPERATOR: &str = "operator";

thread_local! {
    /// Signatures that nodes have made and checked. A run stays on one thread.
    static OPERATIONS: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// The signatures made and checked since the last call, for which real nodes need time.
pub(crate) fn take_operations() -> (u64, u64) {
    OPERATIONS.take()
}

fn count(signed: u64, verified: u64) {
    let before = OPERATIONS.get();
    OPERATIONS.set((before.0 + signed, before.1 + verified));
}

/// A key is derived from the name: no simulated node guesses another's.
fn public(of: &str) -> [u8; 32] {
    let mut key = [0; 32];
    for (part, slot) in key.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        slot.copy_from_slice(&stable(&[b"key", of.as_bytes(), &[part as u8]]).to_le_bytes());
    }
    key
}

fn prove(public: &[u8; 32], statement: &[u8]) -> [u8; PROOF_BYTES] {
    let mut proof = [0; PROOF_BYTES];
    proof[..8].copy_from_slice(&stable(&[public, statement]).to_le_bytes());
    proof
}

/// A node's keyring and signer.
#[must_use]
pub fn trust(node: &str) -> Arc<Keyring> {
    let mine = public(node);
    let sign: records::Sign = Box::new(move |statement| {
        count(1, 0);
        prove(&mine, statement)
    });
    let verify = |public: &[u8; 32], statement: &[u8], proof: &[u8; PROOF_BYTES]| {
        count(0, 1);
        prove(public, statement) == *proof
    };
    Arc::new(Keyring::new(public(AUTHORITY), Signatures { sign: Some(sign), verify }))
}

/// A record as its writer signs it.
#[must_use]
pub fn sign(record: Record) -> Record {
    let proof = prove(&public(&record.writer), &record.statement());
    record.signed(Some(Proof::new(proof)))
}

/// A key record, or its revocation.
#[must_use]
pub fn certify(key: Key<'_>, rev: u64, valid: bool) -> Record {
    let (Key::NodeKey(name) | Key::OperatorKey(name)) = key else {
        panic!("{key} is no key record");
    };
    let record = KeyRecord { public: public(name).to_vec(), ..KeyRecord::default() };
    let body = valid.then(|| record.encode().into());
    sign(Record::new(&key.to_string(), rev, rev, AUTHORITY.into(), 0, body))
}

/// The key records in a node's credentials: its own and the operator's.
#[must_use]
pub fn credentials(node: &str) -> [Record; 2] {
    [certify(Key::OperatorKey(OPERATOR), 1, true), certify(Key::NodeKey(node), 1, true)]
}
