//! Resets the limits and priorities that containers would inherit from whatever started the agent
//! (a shell, systemd or PID 1). A spec's `rlimits` are applied later and take precedence.

use crate::sys;

const UNLIMITED: u64 = u64::MAX;
/// Open files, as Docker gives them; the kernel's own 1,024 are too few for most servers.
const FILES_MAX: u64 = 1 << 20;

/// `RLIMIT_*`, soft and hard, with the kernel's defaults (asm-generic/resource.h). The exceptions
/// are open files and two limits that the kernel derives from memory size: processes, which `pids`
/// bounds, and pending signals.
const LIMITS: [(libc::c_uint, u64, u64); 16] = [
    (libc::RLIMIT_CPU, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_FSIZE, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_DATA, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_STACK, 8 << 20, UNLIMITED),
    (libc::RLIMIT_CORE, 0, UNLIMITED),
    (libc::RLIMIT_RSS, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_NPROC, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_NOFILE, FILES_MAX, FILES_MAX),
    (libc::RLIMIT_MEMLOCK, 8 << 20, 8 << 20),
    (libc::RLIMIT_AS, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_LOCKS, UNLIMITED, UNLIMITED),
    (libc::RLIMIT_SIGPENDING, 1 << 16, 1 << 16),
    (libc::RLIMIT_MSGQUEUE, 819_200, 819_200),
    (libc::RLIMIT_NICE, 0, 0),
    (libc::RLIMIT_RTPRIO, 0, 0),
    (libc::RLIMIT_RTTIME, UNLIMITED, UNLIMITED),
];

/// Resets this process, and with it the shims and containers that descend from it.
pub(super) fn reset() {
    sys::reset_signals();
    sys::crash::catch_signals();
    sys::reset_priority();
    for (resource, soft, hard) in LIMITS {
        set(resource, soft, hard);
    }
}

/// Raises the open files of this process to 1,048,576, or as far as it may.
pub fn raise_open_files() {
    set(libc::RLIMIT_NOFILE, FILES_MAX, FILES_MAX);
}

/// If the hard limit cannot be raised (that needs CAP_SYS_RESOURCE, and `fs.nr_open` caps open
/// files), it stays, and the soft limit is capped by it.
fn set(resource: libc::c_uint, soft: u64, hard: u64) {
    if sys::set_rlimit(resource, soft, hard).is_err()
        && let Ok(given) = sys::hard_limit(resource)
    {
        let _ = sys::set_rlimit(resource, soft.min(given), hard.min(given));
    }
}
