//! Confinement of the agent's helper processes, which parse untrusted input.

use std::io;

use crate::seccomp::table::{NUMBERS, Profile, Verdict};
use crate::seccomp::{self, names};
use crate::sys;
use crate::userns::IdMap;

/// Each helper has its own user id, above the pods' id ranges.
#[derive(Clone, Copy)]
pub enum Helper {
    Ingress,
    Decompressor,
    Exchange,
    Overlay,
}

/// A profile of these calls; all others fail with ENOSYS. Names of other architectures are skipped.
pub fn profile<'a>(calls: impl IntoIterator<Item = (&'a str, Verdict)>) -> Profile {
    let mut profile = [Verdict::Enosys; NUMBERS];
    for (call, verdict) in calls {
        if let Some(slot) = names::number(call).and_then(|number| profile.get_mut(number)) {
            *slot = verdict;
        }
    }
    profile
}

/// Gives up all privileges. Call it before starting threads, which would keep theirs.
///
/// # Errors
/// The kernel refuses a step: the process has to exit.
pub fn confine(helper: Helper, profile: &Profile) -> io::Result<()> {
    let id = ((IdMap::SLOTS_MAX + 1) << 16) + helper as u32;
    caps::clear(None, caps::CapSet::Bounding).map_err(io::Error::other)?;
    sys::set_groups(&[])?;
    sys::set_gid(id)?;
    sys::set_uid(id)?;
    sys::set_caps(0, 0)?;
    rustix::thread::set_no_new_privs(true)?;
    Ok(sys::seccomp(seccomp::compile(profile).map_err(io::Error::other)?.insns())?)
}
