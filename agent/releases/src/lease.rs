//! The lease of an operation that a client carries out, such as a restore. The client rewrites it
//! while it works, and deletes it at the end.

use records::Key;

const PREFIX: &str = records::Internal::Lease.name();
pub const RENEW_MS: u64 = 2_000;
/// A lease that is not renewed for this long holds up no other command.
pub const EXPIRY_MS: u64 = 4 * RENEW_MS;
/// After this long, its operation counts as interrupted.
pub(crate) const ALERT_MS: u64 = 2 * EXPIRY_MS;

sched::tagged! {
    /// The body of `c/<namespace>/quelea-revision-lease-<hash>`.
    pub struct Lease("lease", max gossip::BODY_MAX_BYTES) {
        /// As in "the restore of shop/data".
        1 => operation: String,
        /// How to continue after an interruption.
        2 => advice: String,
        /// The apps that no other command may change, as `NAMESPACE/APP`.
        3 => apps: Vec<String>,
        /// A random number that identifies the client's process.
        4 => holder: u64,
        /// Nobody works on it. It only raises the alert, until files or a revision are deployed.
        5 => is_abandoned: bool,
    }
}

/// The prefix of a namespace's leases.
#[must_use]
pub fn prefix(namespace: &str) -> String {
    Key::Config(namespace, PREFIX).to_string()
}

/// A repeated operation has the key of the interrupted one.
#[must_use]
pub fn key(namespace: &str, operation: &str) -> String {
    format!("{}{:016x}", prefix(namespace), sched::hash::stable(&[operation.as_bytes()]))
}

/// The namespace, if this is the key of a lease.
#[must_use]
pub fn parse(key: &str) -> Option<&str> {
    let (namespace, name) = key.strip_prefix("c/")?.split_once('/')?;
    name.starts_with(PREFIX).then_some(namespace)
}
