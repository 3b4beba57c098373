//! The process as its agent sees it.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use containers::sys::{self, Strings};
use ingress::control::{self, Control};
use ingress::wire::Setup;
use netshim::listening::in_use;
use netshim::nft::PortMapping;

/// Its name in `ps`, and its role.
const WORDS: [&str; 2] = ["quelea-ingress", "ingress"];

pub(crate) struct Process {
    /// Where it listens to agents.
    path: PathBuf,
    cgroup: Option<PathBuf>,
    control: Option<Control>,
    /// What it was given last.
    given: Option<Setup>,
    /// Those that were started here and not reaped yet; some finish what they have.
    children: Vec<OwnedFd>,
}

impl Process {
    pub(crate) fn new(path: PathBuf, cgroup: Option<PathBuf>) -> Self {
        Self { path, cgroup, control: None, given: None, children: Vec::new() }
    }

    pub(crate) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.control.as_ref().map(Control::socket)
    }

    /// Ends the process once it has finished what it has, also one that an earlier agent has left.
    pub(crate) fn end(&mut self) {
        let control = self.control.take().or_else(|| Control::connect(&self.path).ok());
        if let Some(control) = control {
            // One that does not answer has gone.
            drop(control.retire());
            let _ = fs::remove_file(&self.path);
        }
        self.given = None;
        self.reap();
    }

    /// Has a process answer by this setup at these ports. Returns those that it cannot have, and why.
    pub(crate) fn serve(
        &mut self,
        setup: Setup,
        ports: &[u16],
        counters: Option<BorrowedFd<'_>>,
    ) -> io::Result<BTreeMap<u16, String>> {
        self.reap();
        let here =
            self.control.take().and_then(|mut control| control.look().ok().map(|()| control));
        let mut control = match here {
            Some(control) => control,
            None => {
                self.given = None;
                let mut control = self.find(&setup)?;
                counters.map_or(Ok(()), |file| control.count(file))?;
                control
            }
        };
        if self.given.as_ref() != Some(&setup) {
            control.serve(setup.clone())?;
            self.given = Some(setup);
        }
        let mut closed = BTreeMap::new();
        for port in ports {
            if control.last.listening.iter().any(|(open, _)| open == port) {
                continue;
            }
            match control::bind(*port) {
                Ok(socket) => control.listen(&[((*port, *port == 443), socket)])?,
                Err(error) => drop(closed.insert(*port, why_closed(*port, &error))),
            }
        }
        self.control = Some(control);
        Ok(closed)
    }

    /// The process that runs already, or a new one. One of another build hands over its sockets.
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
        // This program, also when its file was replaced.
        let program = CString::from(c"/proc/self/exe");
        let (words, nothing) = (Strings::new(WORDS.map(str::to_owned)), Strings::new([]));
        let cgroup = cgroup.as_ref().map(File::as_fd);
        let child = sys::spawn(&program, &words, &nothing, listener.as_fd(), null.as_fd(), cgroup)?;
        self.children.push(child);
        // Where it falls, nobody has the listener any more, and this ends at once.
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

fn why_closed(port: u16, error: &io::Error) -> String {
    let asked = PortMapping {
        tcp: true,
        port,
        end_port: port,
        address: None,
        to: ([0, 0, 0, 0].into(), 0),
    };
    match in_use(&[asked]).first() {
        Some(one) if error.kind() == io::ErrorKind::AddrInUse => {
            format!("{port}/tcp is used by {} of this machine", one.by)
        }
        _ => format!("{port}/tcp cannot be opened: {error}"),
    }
}
