//! `quelead ingress`: the process's entry point and seccomp profile.

use std::os::unix::net::UnixListener;

use containers::sandbox::{self, Helper};
use containers::seccomp::table::{Profile, Verdict};
use containers::shim::raise_open_files;
use containers::sys;
use ingress::{Sizes, control, server};

/// A machine has this many threads if it has the CPUs for them.
const THREADS_MIN: usize = 4;
/// Leaves most CPUs of a large machine to the apps.
const CPUS_PER_THREAD: usize = 4;

/// Allowed syscalls: sockets, memory, threads and time. The process can open no file and execute
/// nothing.
const SYSCALLS: [&str; 56] = [
    "accept",
    "accept4",
    "brk",
    "clock_getres",
    "clock_gettime",
    "clock_nanosleep",
    "close",
    "connect",
    "dup",
    "epoll_create1",
    "epoll_ctl",
    "epoll_pwait",
    "epoll_wait",
    "eventfd2",
    "exit",
    "exit_group",
    "fcntl",
    "futex",
    "getpeername",
    "getpid",
    "getrandom",
    "getsockname",
    "getsockopt",
    "gettid",
    "madvise",
    "mmap",
    "mprotect",
    "mremap",
    "munmap",
    "nanosleep",
    "poll",
    "ppoll",
    "prctl",
    "read",
    "readv",
    "recvfrom",
    "recvmsg",
    "restart_syscall",
    "rseq",
    "rt_sigaction",
    "rt_sigprocmask",
    "rt_sigreturn",
    "sched_getaffinity",
    "sched_yield",
    "sendmsg",
    "sendto",
    "set_robust_list",
    "set_tid_address",
    "setsockopt",
    "shutdown",
    "socketpair",
    "sigaltstack",
    "tgkill",
    "tkill",
    "write",
    "writev",
];

/// Serves until an agent retires the process. Descriptor 0 is the listening control socket.
#[must_use]
pub fn main() -> i32 {
    let run = || {
        let agent = UnixListener::from(sys::inherited_fd(0)?);
        let build = control::build();
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        raise_open_files();
        let open_files = sys::hard_limit(libc::RLIMIT_NOFILE)?;
        let sizes = Sizes::for_machine(setup::host::memory_bytes(), open_files);
        sandbox::confine(Helper::Ingress, &profile())?;
        server::run(&agent, &build, threads(cpus), sizes)
    };
    match run() {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("quelead ingress: {error}");
            1
        }
    }
}

fn threads(cpus: usize) -> usize {
    (cpus / CPUS_PER_THREAD).max(THREADS_MIN).min(cpus)
}

fn profile() -> Profile {
    // seccomp cannot inspect `clone3`'s flags, so it gets ENOSYS and libc falls back to `clone`.
    let by_argument = [
        ("clone", Verdict::CloneWithoutNamespaces),
        ("socket", Verdict::SafeSocket),
        ("ioctl", Verdict::SafeIoctl),
    ];
    sandbox::profile(SYSCALLS.into_iter().map(|call| (call, Verdict::Allow)).chain(by_argument))
}

#[cfg(test)]
mod tests {
    use containers::seccomp::{self, names};

    use super::*;

    #[test]
    fn threads_follow_the_cpus() {
        assert_eq!([1, 2, 4, 8, 19, 20, 64, 256].map(threads), [1, 2, 4, 4, 4, 5, 16, 64]);
    }

    #[test]
    fn the_process_opens_no_file_and_executes_nothing() {
        let profile = profile();
        let verdict = |call: &str| profile[names::number(call).unwrap()];
        for call in ["openat", "execve", "ptrace", "mount", "setns", "bind", "clone3", "kill"] {
            assert_eq!(verdict(call) as u8, Verdict::Enosys as u8, "{call}");
        }
        for call in SYSCALLS {
            assert!(names::number(call).is_some() || cfg!(not(target_arch = "x86_64")), "{call}");
        }
        seccomp::verify(seccomp::compile(&profile).unwrap().insns()).unwrap();
    }
}
