//! The overlay process's entry point and its sandbox.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, IntoRawFd as _};
use std::os::unix::net::UnixListener;
use std::path::Path;

use containers::sandbox::{self, Helper};
use containers::seccomp::table::{Profile, Verdict};
use containers::sys;
use rustix::fs::inotify;

/// The first argument of the process.
pub const ROLE: &str = "overlay";

/// Allowed system calls: sockets, descriptors that it has been given, memory, threads and time. The
/// process can open no file and execute nothing.
const SYSCALLS: &str = "accept4 bind brk clock_gettime clock_nanosleep close connect epoll_create1 \
    epoll_ctl epoll_pwait epoll_wait eventfd2 exit exit_group fallocate fcntl flock fstat ftruncate \
    futex getpeername getpid getrandom getsockname getsockopt gettid madvise mmap mprotect mremap \
    munmap poll ppoll prctl pread64 pwrite64 read recvfrom recvmsg restart_syscall rseq \
    rt_sigaction rt_sigprocmask rt_sigreturn sched_getaffinity sched_getattr sched_setattr \
    sched_yield sendmsg sendto set_robust_list setsockopt shutdown sigaltstack sysinfo tgkill timerfd_create timerfd_settime \
    write writev";

/// Serves until an agent retires the process. Descriptor 0 is the listening control socket.
#[must_use]
pub fn main(run: Option<&Path>) -> i32 {
    let Err(error) = run.ok_or(io::ErrorKind::InvalidInput.into()).and_then(serve) else {
        return 0;
    };
    eprintln!("quelead overlay: {error}");
    1
}

fn serve(run: &Path) -> io::Result<()> {
    let listener = UnixListener::from(sys::inherited_fd(0)?);
    // This makes it the peer whose credentials the next agent sees.
    rustix::net::listen(&listener, 8)?;
    // It does not take the signals of the agent's terminal.
    let _ = rustix::process::setpgid(None, None);
    let _ = fs::write("/proc/self/oom_score_adj", "-999");
    containers::shim::raise_open_files();
    let older_agents = OlderAgents::watch(run).ok();
    sandbox::confine(Helper::Overlay, &profile())?;
    let has_started = || older_agents.as_ref().is_some_and(OlderAgents::has_started);
    let exit = older_agents.as_ref().map(|it| (it.events.as_fd(), &has_started as _));
    netshim::overlay::serve(&listener, exit)
}

fn profile() -> Profile {
    let by_argument = [
        ("clone", Verdict::CloneWithoutNamespaces),
        ("socket", Verdict::SafeSocket),
        ("ioctl", Verdict::SafeIoctl),
    ];
    let calls = SYSCALLS.split(' ').map(|call| (call, Verdict::Allow));
    sandbox::profile(calls.chain(by_argument))
}

/// Tells an overlay process that this agent knows of it. Call it before crashes are recorded.
pub(crate) fn announce_agent(run: &Path) {
    let directory = fs::create_dir_all(run).and_then(|()| File::open(run));
    if let Some(directory) = directory.ok().filter(|directory| directory.lock_shared().is_ok()) {
        // The lock lasts as long as the agent.
        let _ = directory.into_raw_fd();
    }
}

/// Notices the start of an agent of release 0.5, which needs the overlay's port and `mesh0`. Every
/// agent first allocates the record of crashes, but only later ones have locked the run directory.
/// The running agent only reads that file, which does not wake this process.
struct OlderAgents {
    events: std::os::fd::OwnedFd,
    run: File,
}

impl OlderAgents {
    fn watch(run: &Path) -> io::Result<Self> {
        let events = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
        let crashes = run.join(containers::crash::NAME);
        inotify::add_watch(&events, crashes, inotify::WatchFlags::MODIFY)?;
        Ok(Self { events, run: File::open(run)? })
    }

    fn has_started(&self) -> bool {
        let _ = rustix::io::read(&self.events, &mut [0; 1_024]);
        self.run.try_lock().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use containers::seccomp::names;

    use super::*;

    #[test]
    fn the_process_opens_no_file_and_executes_nothing() {
        let profile = profile();
        for call in ["openat", "openat2", "execve", "ptrace", "kill", "bpf", "setns", "mount"] {
            assert_eq!(profile[names::number(call).unwrap()], Verdict::Enosys, "{call}");
        }
        let unknown = Vec::from_iter(SYSCALLS.split(' ').filter(|it| names::number(it).is_none()));
        assert!(unknown.is_empty() || cfg!(not(target_arch = "x86_64")), "{unknown:?}");
    }

    #[test]
    fn only_an_agent_without_the_lock_makes_it_exit() {
        let run = scratch::temp_dir("overlay-role");
        let run = run.as_path();
        let start = |run: &Path| {
            let mut options = File::options();
            let file = options.append(true).create(true).open(run.join(containers::crash::NAME))?;
            io::Result::Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, 1)?)
        };
        start(run).unwrap();
        let older = OlderAgents::watch(run).unwrap();
        let is_woken = || rustix::io::ioctl_fionread(&older.events).unwrap() > 0;
        assert!(containers::crash::recorded(run).is_empty() && !is_woken());
        start(run).unwrap();
        assert!(is_woken() && older.has_started() && !is_woken());
        older.run.unlock().unwrap();
        announce_agent(run);
        start(run).unwrap();
        assert!(is_woken() && !older.has_started());
    }
}
