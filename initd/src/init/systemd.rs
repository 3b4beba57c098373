//! The agent as a systemd service: notifications, the watchdog, and why it is being stopped.
//!
//! ```text
//! agent ─▶ systemd   sd_notify(3): READY, STATUS, WATCHDOG, STOPPING, EXTEND_TIMEOUT_USEC
//! systemd ─▶ agent   SIGTERM; `systemctl list-jobs` shows whether the pods stop too
//! ```

use std::io::Read as _;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The variable in the agent's unit that names the pods' unit, `quelea-pods.service`.
const PODS_UNIT: &str = "QUELEA_PODS_UNIT";
/// The timeout for listing systemd's jobs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends an sd_notify(3) message; errors are ignored.
pub fn notify(text: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Some(address) = address(path.as_bytes())
        && let Ok(socket) = UnixDatagram::unbound()
    {
        // A full queue must not block the caller.
        let _ = socket.set_nonblocking(true);
        let _ = socket.send_to_addr(text.as_bytes(), &address);
    }
}

/// An absolute path, or `@` and an abstract name.
fn address(name: &[u8]) -> Option<SocketAddr> {
    match name.split_first()? {
        (b'@', name) => SocketAddr::from_abstract_name(name).ok(),
        (b'/', _) => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name)).ok(),
        _ => None,
    }
}

/// The cgroup that systemd has delegated for pods, relative to the cgroup root. `None` if the
/// agent's unit names no unit for pods.
#[must_use]
pub fn pods_cgroup() -> Option<String> {
    let unit = std::env::var(PODS_UNIT).ok()?;
    let show = ["show", "--property=ControlGroup", "--value", "--", &unit];
    let output = Command::new("systemctl").args(show).stdin(Stdio::null()).output().ok()?;
    let group = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    // The root cgroup would mean the whole machine.
    (group.len() > 1).then_some(group)
}

/// The connection to systemd of an agent that runs as its service.
#[derive(Debug)]
pub struct Service {
    watchdog_every: Option<Duration>,
    petted: Option<Instant>,
    ready: bool,
    status: String,
    question: Option<JobQuery>,
}

#[derive(Debug)]
struct JobQuery {
    systemctl: Child,
    asked: Instant,
    jobs: Vec<u8>,
}

impl Service {
    /// Returns `None` if this process is not a systemd service.
    #[must_use]
    pub fn from_env() -> Option<Self> {
        // A service's children inherit its variables, so the parent is checked too.
        let own = std::os::unix::process::parent_id() == 1;
        (own && std::env::var_os("INVOCATION_ID").is_some()).then(|| Self {
            watchdog_every: watchdog(std::env::var("WATCHDOG_USEC").ok().as_deref()),
            petted: None,
            ready: false,
            status: String::new(),
            question: None,
        })
    }

    /// Reports changes of readiness and status. Call it every second, as it also sends the watchdog
    /// heartbeat.
    pub fn tell(&mut self, ready: bool, status: Option<&str>) {
        let mut text = String::new();
        if ready && !self.ready {
            self.ready = true;
            text.push_str("READY=1\n");
        }
        if let Some(status) = status.filter(|status| *status != self.status) {
            status.clone_into(&mut self.status);
            text.push_str(&format!("STATUS={}\n", status.replace(char::is_control, " ")));
        }
        let due = |every| self.petted.is_none_or(|at| at.elapsed() >= every);
        if self.watchdog_every.is_some_and(due) {
            self.petted = Some(Instant::now());
            text.push_str("WATCHDOG=1\n");
        }
        if !text.is_empty() {
            notify(&text);
        }
    }

    /// Announces that the agent will exit within this time.
    pub fn stopping(&self, within: Duration, status: &str) {
        let us = within.as_micros();
        notify(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={us}\nSTATUS={status}\n"));
    }

    /// Starts a query whether pods must stop with the agent. The descriptor becomes readable when
    /// the answer is ready.
    ///
    /// # Errors
    /// If `systemctl` cannot be run.
    pub fn ask(&mut self) -> std::io::Result<RawFd> {
        let mut command = Command::new("systemctl");
        command.args(["list-jobs", "--no-legend", "--plain"]);
        let mut systemctl =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let no_pipe = || std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let fd = systemctl.stdout.as_ref().map(|out| (out.as_fd(), out.as_raw_fd()));
        let (borrowed, fd) = fd.ok_or_else(no_pipe)?;
        let nonblocking = set_nonblocking(borrowed);
        if let Err(error) = nonblocking {
            let _ = systemctl.kill();
            return Err(error);
        }
        self.question = Some(JobQuery { systemctl, asked: Instant::now(), jobs: Vec::new() });
        Ok(fd)
    }

    /// Whether a query is in progress.
    #[must_use]
    pub fn is_querying(&self) -> bool {
        self.question.is_some()
    }

    /// Takes the answer. If systemd does not answer in time, only the agent stops.
    pub fn answer(&mut self) -> Option<bool> {
        let question = self.question.as_mut()?;
        let ended = match question.systemctl.stdout.as_mut() {
            Some(out) => out.read_to_end(&mut question.jobs).map_err(|error| error.kind()),
            None => Ok(0),
        };
        let late = question.asked.elapsed() >= ANSWER_TIMEOUT;
        if ended == Err(std::io::ErrorKind::WouldBlock) && !late {
            return None;
        }
        let mut question = self.question.take()?;
        if late {
            let _ = question.systemctl.kill();
        }
        let _ = question.systemctl.wait();
        let unit = std::env::var(PODS_UNIT).unwrap_or_default();
        Some(pods_end(&String::from_utf8_lossy(&question.jobs), &unit))
    }
}

fn set_nonblocking(fd: BorrowedFd<'_>) -> std::io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(fd)?;
    Ok(rustix::fs::fcntl_setfl(fd, flags | rustix::fs::OFlags::NONBLOCK)?)
}

/// A third of systemd's watchdog timeout, so that one late heartbeat does no harm.
fn watchdog(usec: Option<&str>) -> Option<Duration> {
    usec?.parse().ok().filter(|us| *us > 0).map(|us: u64| Duration::from_micros(us / 3))
}

/// Whether systemd's jobs (`ID UNIT TYPE STATE`, one per line) stop the machine or the pods' unit.
fn pods_end(jobs: &str, pods_unit: &str) -> bool {
    jobs.lines().any(|line| {
        let mut words = line.split_ascii_whitespace().skip(1);
        match (words.next(), words.next()) {
            (Some("shutdown.target"), Some("start")) => true,
            (Some(unit), Some("stop" | "restart")) => unit == pods_unit,
            _ => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_end_with_the_machine_and_with_their_unit() {
        const PODS: &str = "quelea-pods.service";
        let cases = [
            ("", false),
            ("31 quelea.service restart waiting\n", false),
            ("31 quelea.service stop running\n32 ssh.service stop waiting\n", false),
            ("680 shutdown.target start waiting\n", true),
            (
                "725 quelea.service      stop  running\n680 quelea-pods.service stop  waiting\n",
                true,
            ),
            ("725 quelea-pods.service restart waiting\n", true),
            ("725 quelea-pods.service start waiting\n", false),
        ];
        for (jobs, expected) in cases {
            assert_eq!(pods_end(jobs, PODS), expected, "{jobs}");
        }
        assert!(!pods_end("1 a.service stop running\n", ""), "a unit that names none");
    }

    #[test]
    fn sockets_are_paths_or_abstract_names() {
        assert_eq!(address(b"/run/n").unwrap().as_pathname(), Some("/run/n".as_ref()));
        assert_eq!(address(b"@n/1").unwrap().as_abstract_name(), Some(&b"n/1"[..]));
        assert!(address(b"").is_none() && address(b"vsock:2:1").is_none());
    }

    #[test]
    fn the_heartbeat_interval_is_within_the_watchdog_timeout() {
        assert_eq!(watchdog(Some("30000000")), Some(Duration::from_secs(10)));
        assert_eq!((watchdog(Some("0")), watchdog(Some("x")), watchdog(None)), (None, None, None));
    }
}
