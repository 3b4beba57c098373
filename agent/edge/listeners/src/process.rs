//! Starting, adopting and stopping the ingress process.

use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use containers::sys::{self, Strings};
use ingress::control::{self, Control};
use ingress::wire::Setup;
use netshim::listening::in_use;
use netshim::nft::PortMapping;

/// The argv: its name in `ps`, and its role.
const ARGV: [&str; 2] = ["quelea-ingress", "ingress"];

/// So many exits, each within [`CRASH_WINDOW`] of the one before, are a crash loop.
const CRASHES_MIN: u32 = 3;
const CRASH_WINDOW: Duration = Duration::from_secs(300);

pub(crate) struct Process {
    /// The path of the control socket.
    path: PathBuf,
    cgroup: Option<PathBuf>,
    control: Option<Control>,
    /// The setup that was last sent.
    last_setup: Option<Setup>,
    /// Pidfds of unreaped children, some of which may still be draining.
    children: Vec<OwnedFd>,
    /// The recent exits that nobody asked for, and the time of the last.
    crashes: Option<(u32, Instant)>,
}

impl Process {
    pub(crate) fn new(path: PathBuf, cgroup: Option<PathBuf>) -> Self {
        Self { path, cgroup, control: None, last_setup: None, children: Vec::new(), crashes: None }
    }

    fn recent_crashes(&self) -> u32 {
        self.crashes.filter(|(_, at)| at.elapsed() < CRASH_WINDOW).map_or(0, |(count, _)| count)
    }

    pub(crate) fn keeps_crashing(&self) -> bool {
        self.recent_crashes() >= CRASHES_MIN
    }

    pub(crate) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.control.as_ref().map(Control::socket)
    }

    /// Copies the process's lines to the agent's log. Returns false if it does not answer.
    pub(crate) fn copy_log(&mut self) -> bool {
        let Some(Ok(lines)) = self.control.as_mut().map(Control::take_log) else {
            // A late reply would be taken for that of the next request.
            self.control = None;
            return false;
        };
        lines.iter().for_each(|line| tracing::debug!("upstream: {line}"));
        true
    }

    /// Drains and stops the process, including one left by an earlier agent.
    pub(crate) fn end(&mut self) {
        let control = self.control.take().or_else(|| Control::connect(&self.path).ok());
        if let Some(control) = control {
            // An error means that it has already exited.
            drop(control.retire());
            let _ = fs::remove_file(&self.path);
        }
        self.last_setup = None;
        self.reap();
    }

    /// Ensures that a process serves this setup on these ports. Returns the ports that could not be
    /// bound, with the reason.
    pub(crate) fn serve(
        &mut self,
        setup: Setup,
        ports: &[u16],
        counters: Option<BorrowedFd<'_>>,
    ) -> io::Result<BTreeMap<u16, String>> {
        self.reap();
        let was_running = self.control.is_some();
        let here =
            self.control.take().and_then(|mut control| control.refresh().ok().map(|()| control));
        let mut control = match here {
            Some(control) => control,
            None => {
                if was_running {
                    self.crashes = Some((self.recent_crashes() + 1, Instant::now()));
                }
                self.last_setup = None;
                let mut control = self.find(&setup)?;
                counters.map_or(Ok(()), |file| control.count(file))?;
                control
            }
        };
        if self.last_setup.as_ref() != Some(&setup) {
            control.serve(setup.clone())?;
            self.last_setup = Some(setup);
        }
        let mut closed = BTreeMap::new();
        for port in ports {
            if control.last.listening.iter().any(|(open, _)| open == port) {
                continue;
            }
            match control::bind(*port) {
                Ok(socket) => control.listen(&[((*port, *port == 443), socket)])?,
                Err(error) => drop(closed.insert(*port, bind_error(*port, &error))),
            }
        }
        self.control = Some(control);
        Ok(closed)
    }

    /// Adopts the running process, or starts a new one. A process of another build hands over its
    /// sockets.
    fn find(&mut self, setup: &Setup) -> io::Result<Control> {
        let sockets = match Control::connect(&self.path) {
            Ok(control) if control.last.build == control::build() => return Ok(control),
            Ok(control) => control.retire()?,
            Err(_) => Vec::new(),
        };
        let mut control = self.start()?;
        if !sockets.is_empty() {
            control.serve(setup.clone())?;
            control.listen(&sockets)?;
        }
        Ok(control)
    }

    fn start(&mut self) -> io::Result<Control> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&self.path)?;
        fs::set_permissions(&self.path, Permissions::from_mode(0o600))?;
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let cgroup = self.cgroup.as_deref().map(open_cgroup).transpose()?;
        // Runs this same binary, even if its file has been replaced.
        let program = CString::from(c"/proc/self/exe");
        let (argv, env) = (Strings::new(ARGV.map(str::to_owned)), Strings::new([]));
        let cgroup = cgroup.as_ref().map(File::as_fd);
        let child = sys::spawn(&program, &argv, &env, listener.as_fd(), null.as_fd(), cgroup)?;
        self.children.push(child);
        // Without our copy of the listener, connecting fails at once if the child has crashed.
        drop(listener);
        Control::connect(&self.path)
    }

    fn reap(&mut self) {
        self.children.retain(|child| matches!(sys::reap_pidfd(child.as_fd(), false), Ok(None)));
    }
}

fn open_cgroup(path: &Path) -> io::Result<File> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => File::open(path),
    }
}

fn bind_error(port: u16, error: &io::Error) -> String {
    let mapping = PortMapping {
        tcp: true,
        port,
        end_port: port,
        address: None,
        to: ([0, 0, 0, 0].into(), 0),
    };
    match in_use(&[mapping]).first() {
        Some(one) if error.kind() == io::ErrorKind::AddrInUse => {
            format!("{port}/tcp is used by {} on this machine", one.by)
        }
        _ => format!("cannot listen on {port}/tcp: {error}"),
    }
}
