//! Starts, finds and kills overlay processes.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use containers::cgroup::NodeCgroup;
use containers::sys::{self, Strings};
use netshim::overlay::{Launcher, Process};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{PidfdFlags, pidfd_open};

use super::ROLE;

/// The control socket in the run directory, and that of a process which is being prepared.
const SOCKET: &str = "overlay";
const NEW_SOCKET: &str = "overlay.new";
/// How long a killed process may take to exit.
const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

pub(crate) struct Processes {
    run: PathBuf,
    /// It is beside the pods' cgroups, so that it outlives the agent's systemd unit.
    cgroup: Option<PathBuf>,
}

impl Processes {
    pub(crate) fn new(run: &Path, cgroup: Option<&NodeCgroup>) -> Self {
        let cgroup = cgroup.and_then(|it| Some(it.shim(ROLE).ancestors().nth(2)?.join(ROLE)));
        Self { run: run.into(), cgroup }
    }

    fn open_cgroup(&self) -> io::Result<Option<File>> {
        let Some(path) = &self.cgroup else { return Ok(None) };
        match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => File::open(path).map(Some),
        }
    }
}

impl Launcher for Processes {
    fn connect(&mut self) -> Option<Process> {
        let socket = UnixStream::connect(self.run.join(SOCKET)).ok()?;
        // The kernel names the process, also one that hangs or lies.
        let pid = rustix::net::sockopt::socket_peercred(&socket).ok().map(|peer| peer.pid);
        let pidfd = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        Some(Process { socket, kill: Box::new(move || pidfd.into_iter().for_each(kill)) })
    }

    fn start(&mut self) -> io::Result<Process> {
        let path = self.run.join(NEW_SOCKET);
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        let (socket, cgroup) = (UnixStream::connect(&path)?, self.open_cgroup()?);
        let null = File::options().write(true).open("/dev/null")?;
        let argv = ["quelea-overlay".into(), ROLE.into(), self.run.display().to_string()];
        let (argv, env) = (Strings::new(argv), Strings::new([]));
        // Runs this same binary, even if its file has been replaced.
        let (program, cgroup) = (c"/proc/self/exe", cgroup.as_ref().map(File::as_fd));
        let pidfd = sys::spawn(program, &argv, &env, listener.as_fd(), null.as_fd(), cgroup)?;
        Ok(Process { socket, kill: Box::new(move || kill(pidfd)) })
    }

    fn publish(&mut self) {
        // If this fails, the next agent starts only when the process's lease has run out.
        let _ = fs::rename(self.run.join(NEW_SOCKET), self.run.join(SOCKET));
    }
}

fn kill(pidfd: OwnedFd) {
    // It may have exited, and may be the child of an earlier agent.
    let _ = sys::pidfd_signal(pidfd.as_fd(), nix::libc::SIGKILL);
    let _ = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&EXIT_TIMEOUT));
    let _ = sys::reap_pidfd(pidfd.as_fd(), false);
}
