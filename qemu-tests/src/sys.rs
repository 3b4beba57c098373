//! Calls that std has no safe form for.
#![allow(unsafe_code)]

use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use std::{os::unix::process::CommandExt as _, process::Command};

/// Makes the program end with the thread that starts it, however that ends: no machine outlives its
/// test.
pub(crate) fn die_with_us(command: &mut Command) {
    let us = getpid();
    let arm = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have exited before the signal was set.
        if getppid() == Some(us) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: between fork and exec this makes two system calls; it allocates nothing and takes no
    // lock.
    unsafe { command.pre_exec(arm) };
}

/// The frequency of the host's time stamp counter, which TCG passes through to guests.
#[cfg(target_arch = "x86_64")]
pub(crate) fn tsc_khz() -> Option<u64> {
    use std::time::{Duration, Instant};

    // SAFETY: RDTSC has no operands and exists on every x86-64 CPU.
    let sample = || (Instant::now(), unsafe { std::arch::x86_64::_rdtsc() });
    let (start, first) = sample();
    std::thread::sleep(Duration::from_millis(200));
    let (end, last) = sample();
    u64::try_from(u128::from(last.checked_sub(first)?) * 1_000_000 / (end - start).as_nanos()).ok()
}

#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn tsc_khz() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn a_child_is_killed_when_its_thread_ends() {
        let start = || {
            let mut command = Command::new("sleep");
            command.arg("1000");
            die_with_us(&mut command);
            command.spawn().expect("sleep")
        };
        let mut child = std::thread::spawn(start).join().expect("thread");
        assert_eq!(child.wait().expect("wait").signal(), Some(9));
    }
}
