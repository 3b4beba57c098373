//! The protocol between PID 1 and the agent: one short text message per packet, over a socket pair.
//!
//! ```text
//! agent ─▶ PID 1   alive · ready · extend MS · drained · power off|reboot|halt · kexec DIR
//!                  kept · retry
//! PID 1 ─▶ agent   phase NAME [REASON] · drain MS off|reboot|halt|kexec [button] · refused REASON
//! ```
//!
//! The socket is `SOCK_SEQPACKET`, so packets stay whole and ordered, and each side sees the other
//! close. The agent finds its descriptor in [`ENV`]; without that variable it runs without our
//! PID 1. Neither side ever blocks: a message that does not fit into the queue is dropped, and the
//! sender is told.

use std::fmt;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send};

use crate::machine::Power;
use crate::machine::phase::Phase;
use crate::{Error, Result, sys};

/// The environment variable with the agent's descriptor number.
pub const ENV: &str = "QUELEA_INIT";
/// The agent's heartbeat interval.
pub const ALIVE_EVERY_MS: u64 = 2_000;
/// PID 1 kills and restarts an agent that is silent for longer.
pub const ALIVE_MS_MAX: u64 = 10_000;
/// Longer packets are rejected.
pub const PACKET_BYTES_MAX: usize = 1024;
/// A longer reason is truncated.
const REASON_BYTES_MAX: usize = 900;

/// A message from the agent to PID 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ToInit {
    /// The core thread's heartbeat, sent every [`ALIVE_EVERY_MS`].
    Alive,
    /// The node is up: gossip runs, the API listens.
    Ready,
    /// The answer to [`ToAgent::Drain`]: the pods need this long from now. It counts once.
    Extend { within_ms: u32 },
    /// No pod runs any more.
    Drained,
    /// Shut the machine down in this way. [`Power::Kexec`] is not allowed, as it needs a directory.
    Power(Power),
    /// Boot the kernel in this directory (`kernel`, `initrd`, `cmdline`). The path is absolute
    /// UTF-8 without control characters.
    Kexec(PathBuf),
    /// The kernel on trial is healthy; cancel the rollback.
    Kept,
    /// An operator has fixed the cause of the crashes; leave maintenance mode now.
    Retry,
}

/// A message from PID 1 to the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ToAgent {
    /// The machine's phase, sent on every change and to every new agent.
    Phase {
        phase: Phase,
        /// One line; empty if the machine is healthy.
        reason: String,
    },
    /// Stop all pods, then send [`ToInit::Drained`]. Sent at most once to each agent.
    Drain {
        /// The timeout, unless the agent sends [`ToInit::Extend`].
        within_ms: u32,
        power: Power,
        /// The power button or SIGPWR asks, so the power may be cut soon.
        by_button: bool,
    },
    /// The last [`ToInit::Power`] or [`ToInit::Kexec`] was rejected, and nothing has changed.
    Refused { reason: String },
}

const BY_BUTTON: &str = " button";
const FOREIGN: &str = "internal message between the agent and the node's init process";

fn bad(why: &'static str) -> Error {
    Error::Format { what: FOREIGN, why }
}

/// Makes a reason fit one line: replaces control characters with spaces, truncates and trims.
fn reason_line(text: &str) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let cut = (0..=REASON_BYTES_MAX.min(line.len())).rev().find(|at| line.is_char_boundary(*at));
    line.truncate(cut.unwrap_or(0));
    line.trim().to_owned()
}

/// Splits a packet into its first word and the rest.
fn words(packet: &[u8]) -> Result<(&str, &str)> {
    if packet.len() > PACKET_BYTES_MAX {
        return Err(bad("the message is too long"));
    }
    let text = std::str::from_utf8(packet).map_err(|_| bad("not UTF-8"))?;
    if text.chars().any(char::is_control) {
        return Err(bad("the message contains a control character"));
    }
    Ok(text.split_once(' ').unwrap_or((text, "")))
}

fn alone<T>(rest: &str, message: T) -> Result<T> {
    if rest.is_empty() { Ok(message) } else { Err(bad("unexpected text after the message")) }
}

impl ToInit {
    /// Parses one packet.
    ///
    /// # Errors
    /// [`Error::Format`].
    pub fn parse(packet: &[u8]) -> Result<Self> {
        let (word, rest) = words(packet)?;
        match word {
            "alive" => alone(rest, Self::Alive),
            "ready" => alone(rest, Self::Ready),
            "extend" => match rest.parse() {
                Ok(within_ms) => Ok(Self::Extend { within_ms }),
                Err(_) => Err(bad("expected a timeout in milliseconds after `extend`")),
            },
            "drained" => alone(rest, Self::Drained),
            "kept" => alone(rest, Self::Kept),
            "retry" => alone(rest, Self::Retry),
            "power" => match Power::by_word(rest) {
                Some(Power::Kexec) | None => Err(bad("expected off, reboot or halt after `power`")),
                Some(power) => Ok(Self::Power(power)),
            },
            "kexec" if Path::new(rest).is_absolute() => Ok(Self::Kexec(rest.into())),
            "kexec" => Err(bad("kexec needs an absolute path")),
            _ => Err(bad("unknown message type")),
        }
    }
}

impl fmt::Display for ToInit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alive => f.write_str("alive"),
            Self::Ready => f.write_str("ready"),
            Self::Extend { within_ms } => write!(f, "extend {within_ms}"),
            Self::Drained => f.write_str("drained"),
            Self::Power(power) => write!(f, "power {}", power.word()),
            Self::Kexec(dir) => write!(f, "kexec {}", dir.display()),
            Self::Kept => f.write_str("kept"),
            Self::Retry => f.write_str("retry"),
        }
    }
}

impl ToAgent {
    /// Parses one packet.
    ///
    /// # Errors
    /// [`Error::Format`].
    pub fn parse(packet: &[u8]) -> Result<Self> {
        let (word, rest) = words(packet)?;
        match word {
            "phase" => {
                let (name, reason) = rest.split_once(' ').unwrap_or((rest, ""));
                let phase = Phase::by_name(name).ok_or_else(|| bad("unknown boot phase"))?;
                Ok(Self::Phase { phase, reason: reason_line(reason) })
            }
            "drain" => {
                let (ms, power) = rest
                    .split_once(' ')
                    .ok_or_else(|| bad("expected a timeout and a power action after `drain`"))?;
                let within_ms = ms
                    .parse()
                    .map_err(|_| bad("expected a timeout in milliseconds after `drain`"))?;
                let (power, by_button) =
                    power.strip_suffix(BY_BUTTON).map_or((power, false), |power| (power, true));
                let power = Power::by_word(power).ok_or_else(|| bad("unknown power action"))?;
                Ok(Self::Drain { within_ms, power, by_button })
            }
            "refused" => Ok(Self::Refused { reason: reason_line(rest) }),
            _ => Err(bad("unknown message type")),
        }
    }
}

impl fmt::Display for ToAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Phase { phase, reason } => match reason_line(reason).as_str() {
                "" => write!(f, "phase {}", phase.name()),
                reason => write!(f, "phase {} {reason}", phase.name()),
            },
            Self::Drain { within_ms, power, by_button } => {
                let button = if *by_button { BY_BUTTON } else { "" };
                write!(f, "drain {within_ms} {}{button}", power.word())
            }
            Self::Refused { reason } => write!(f, "refused {}", reason_line(reason)),
        }
    }
}

/// Returns whether the packet was queued. A full queue drops it, which is not an error.
fn put(fd: &OwnedFd, message: &dyn fmt::Display) -> Result<bool> {
    let text = message.to_string();
    if text.len() > PACKET_BYTES_MAX {
        return Err(bad("the message is too long"));
    }
    loop {
        match send(fd, text.as_bytes(), SendFlags::NOSIGNAL | SendFlags::DONTWAIT) {
            Ok(_) => return Ok(true),
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN | Errno::NOBUFS) => return Ok(false),
            Err(e) => return Err(Error::sys("send", "the socket between the agent and PID 1", e)),
        }
    }
}

/// The outcome of one read.
#[derive(Debug)]
enum ReadResult<T> {
    Message(T),
    Nothing,
    Closed,
}

fn get<T>(fd: &OwnedFd, parse: fn(&[u8]) -> Result<T>) -> Result<ReadResult<T>> {
    let mut packet = [0; PACKET_BYTES_MAX];
    loop {
        return match recv(fd, &mut packet[..], RecvFlags::DONTWAIT | RecvFlags::TRUNC) {
            // No message is empty, so a length of zero means that the peer has closed.
            Ok((_, 0)) | Err(Errno::CONNRESET) => Ok(ReadResult::Closed),
            Ok((_, len)) if len > PACKET_BYTES_MAX => Err(bad("the message is too long")),
            Ok((_, len)) => parse(packet.get(..len).unwrap_or_default()).map(ReadResult::Message),
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) => Ok(ReadResult::Nothing),
            Err(e) => Err(Error::sys("recv", "the socket between the agent and PID 1", e)),
        };
    }
}

/// The agent's end. Nonblocking, close-on-exec; poll it for reading.
#[derive(Debug)]
pub struct AgentEnd(OwnedFd);

static TAKEN: AtomicBool = AtomicBool::new(false);

impl AgentEnd {
    /// Takes the descriptor that PID 1 passed to this process. Returns `None` without our PID 1, or
    /// if it was already taken.
    ///
    /// # Errors
    /// [`Error::Format`] if [`ENV`] does not name such a socket.
    pub fn from_env() -> Result<Option<Self>> {
        let Some(value) = std::env::var_os(ENV) else { return Ok(None) };
        let number: RawFd =
            value.to_str().and_then(|v| v.parse().ok()).filter(|n| *n > 2).ok_or_else(|| {
                bad("QUELEA_INIT is not a file descriptor number; unset this environment variable")
            })?;
        if TAKEN.swap(true, Ordering::Relaxed) {
            return Ok(None);
        }
        let no = |_| {
            bad("the file descriptor in QUELEA_INIT is not a socket to PID 1; unset this \
             environment variable")
        };
        let fd = sys::inherited_fd(number).map_err(no)?;
        if rustix::net::sockopt::socket_type(&fd).map_err(no)? != SocketType::SEQPACKET {
            // The descriptor belongs to other code, so it must stay open.
            let _ = fd.into_raw_fd();
            return Err(no(Errno::NOTSOCK));
        }
        rustix::io::fcntl_setfd(&fd, rustix::io::FdFlags::CLOEXEC).map_err(no)?;
        Ok(Some(Self(fd)))
    }

    /// Returns `false` if the queue was full and the message was dropped; the caller may retry
    /// later.
    ///
    /// # Errors
    /// [`Error::Sys`] with `EPIPE` when PID 1 has closed its end; [`Error::Format`] for a path that
    /// is too long.
    pub fn send(&self, message: &ToInit) -> Result<bool> {
        put(&self.0, message)
    }

    /// The next message, if one is queued.
    ///
    /// # Errors
    /// [`Error::Format`] for a message of a newer version, which the caller should skip.
    /// [`Error::Sys`] with `EPIPE` once the link is closed.
    pub fn receive(&self) -> Result<Option<ToAgent>> {
        match get(&self.0, ToAgent::parse)? {
            ReadResult::Message(message) => Ok(Some(message)),
            ReadResult::Nothing => Ok(None),
            ReadResult::Closed => {
                Err(Error::sys("recv", "the socket between the agent and PID 1", Errno::PIPE))
            }
        }
    }
}

impl AsFd for AgentEnd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for AgentEnd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// PID 1's end. Each run of the agent gets a new one.
#[derive(Debug)]
pub struct InitEnd {
    fd: OwnedFd,
    /// Messages dropped because the queue was full.
    pub dropped: u64,
}

impl InitEnd {
    /// Creates a connected pair.
    ///
    /// # Errors
    /// [`Error::Sys`]: `EMFILE`, `ENOMEM`.
    pub fn pair() -> Result<(Self, AgentEnd)> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (ours, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)
                .map_err(|e| {
                    Error::sys("socketpair", "the socket between the agent and PID 1", e)
                })?;
        Ok((Self { fd: ours, dropped: 0 }, AgentEnd(theirs)))
    }

    /// Sends a message or counts it as dropped: a stuck agent must not block PID 1.
    pub fn send(&mut self, message: &ToAgent) {
        if !matches!(put(&self.fd, message), Ok(true)) {
            self.dropped = self.dropped.saturating_add(1);
        }
    }

    /// The next message, if one is queued.
    ///
    /// # Errors
    /// [`Error::Format`] for a malformed packet; the next one may be valid. [`Error::Sys`] with
    /// `EPIPE` once the link is closed: it then stays readable, so the caller must drop it.
    pub fn receive(&self) -> Result<Option<ToInit>> {
        match get(&self.fd, ToInit::parse)? {
            ReadResult::Message(message) => Ok(Some(message)),
            ReadResult::Nothing => Ok(None),
            ReadResult::Closed => {
                Err(Error::sys("recv", "the socket between PID 1 and the agent", Errno::PIPE))
            }
        }
    }
}

impl AsFd for InitEnd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

#[cfg(test)]
mod tests;
