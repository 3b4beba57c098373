//! Resets inherited scheduling attributes to the kernel's defaults.

use std::ffi::{c_int, c_void};

use super::{Result, check};

/// `IOPRIO_WHO_PROCESS` (linux/ioprio.h).
const IOPRIO_WHO_PROCESS: c_int = 1;
/// Nanoseconds (prctl(2), `PR_SET_TIMERSLACK`).
const TIMER_SLACK_NS: usize = 50_000;
/// Words of a CPU mask: 8,192 CPUs, the most that a kernel can be built for.
const CPU_WORDS: usize = 128;

/// Scheduling, CPUs, memory policy and personality. What this process may not change stays as it
/// is.
pub fn reset_priority() {
    let cpus = [u64::MAX; CPU_WORDS];
    let plain = libc::sched_param { sched_priority: 0 };
    // SAFETY: numbers, and pointers to values that outlive the calls, which the kernel only reads.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_OTHER, &raw const plain);
        libc::setpriority(libc::PRIO_PROCESS, 0, 0);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, 0);
        libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(&cpus), cpus.as_ptr());
        libc::syscall(libc::SYS_set_mempolicy, 0, std::ptr::null::<c_void>(), 0);
        libc::prctl(libc::PR_SET_TIMERSLACK, TIMER_SLACK_NS, 0, 0, 0);
        libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
        libc::personality(0);
    }
}

/// The hard limit of this process.
pub fn hard_limit(resource: u32) -> Result<u64> {
    let mut limit = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    let none = std::ptr::null::<libc::rlimit64>();
    // SAFETY: the kernel writes one rlimit64.
    check(unsafe { libc::syscall(libc::SYS_prlimit64, 0, resource, none, &raw mut limit) })?;
    Ok(limit.rlim_max)
}
