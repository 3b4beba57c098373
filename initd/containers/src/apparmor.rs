//! Keeps the host's AppArmor profiles out of pods.
//!
//! The kernel confines a program by its path, even if that path is in an image. It looks for the
//! profile only in the process's own policy namespace (`profile_transition` in Linux's
//! `security/apparmor/domain.c`), so pods run in an empty one. Unlike a permissive profile, that
//! needs no `apparmor_parser`, and a reload of the host's policy does not touch it.

use std::io::{ErrorKind, Result};

const NAMESPACE: &str = "/sys/kernel/security/apparmor/policy/namespaces/quelea";
const LABEL: &str = "/proc/thread-self/attr/apparmor/current";

/// Moves the calling thread, and all that it starts from now on, into the pods' policy namespace.
/// It does nothing without AppArmor, or if the host's owner has given the agent a profile.
///
/// Call it outside the pod's user namespace: with `apparmor_restrict_unprivileged_unconfined`, a
/// caller without the host's CAP_MAC_OVERRIDE stays subject to the host's policy as well.
///
/// # Errors
/// The kernel refuses, as it may inside another container. The thread is unchanged.
pub(crate) fn enter_namespace() -> Result<()> {
    if !std::fs::read(LABEL).is_ok_and(|label| label == b"unconfined\n") {
        return Ok(());
    }
    match std::fs::create_dir(NAMESPACE) {
        // Without securityfs, no profiles were loaded either.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => std::fs::write(LABEL, "changeprofile :quelea:unconfined"),
    }
}

/// Removes the policy namespace, if it exists. Processes that are still in it return to the host's.
pub fn remove_namespace() {
    // An empty namespace that stays until the next boot must not fail an uninstallation.
    let _ = std::fs::remove_dir(NAMESPACE);
}
