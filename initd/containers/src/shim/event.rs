//! The events that a shim sends to its clients.

use std::os::fd::OwnedFd;

use super::wire::{Condition, Exit, PodStatus, Remark, Reply};
use crate::launch::Step;

/// Names a program started by [`Shim::exec`](super::Shim::exec) on this connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ExecId(pub u64);

/// Names a connection asked for by [`Shim::connect`](super::Shim::connect) on this connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectId(pub u64);

/// An event from a shim.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A snapshot. It answers [`Shim::request_status`](super::Shim::request_status), follows an
    /// attach, and replaces the events that a slow client missed.
    Status(PodStatus),
    /// A container's program has been executed.
    Started {
        container: String,
        /// PID in the shim's PID namespace.
        pid: u32,
        /// Starts before this one.
        restarts: u32,
    },
    Ready {
        container: String,
        ready: bool,
        pod_ready: bool,
    },
    /// Why a container is not ready: its probe's result, with advice.
    NotReady {
        container: String,
        text: String,
    },
    /// A `pre_stop` hook has failed. The stop goes on.
    HookFailed {
        container: String,
        text: String,
    },
    /// Whether the pod is the primary.
    Primary(bool),
    Exited {
        container: String,
        exit: Exit,
        /// When it will be started again.
        restart_in_ms: Option<u32>,
    },
    /// A container could not be started.
    Failed {
        container: String,
        /// At which step of the launch.
        step: Step,
        errno: i32,
        /// A message for the operator.
        text: String,
        /// When it will be tried again.
        retry_in_ms: Option<u32>,
    },
    /// The container failed its liveness probe and is being killed.
    Unhealthy {
        container: String,
        /// What the probe saw last.
        text: String,
    },
    /// Something that the operator should know.
    Remark {
        container: String,
        remark: Remark,
    },
    /// The last line that a container wrote; comes before the [`Event::Exited`] of one that failed.
    LastLine {
        container: String,
        /// At most [`LAST_LINE_BYTES_MAX`](crate::log::LAST_LINE_BYTES_MAX) bytes.
        text: String,
    },
    /// The machine lacks a feature.
    Condition(Condition),
    /// Every container is gone and none will be started again. The shim waits for
    /// [`Shim::quit`](super::Shim::quit).
    Stopped,
    /// A program of [`Shim::exec`](super::Shim::exec) runs.
    ExecStarted {
        exec: ExecId,
        /// PID in the shim's PID namespace.
        pid: u32,
    },
    ExecExited {
        exec: ExecId,
        exit: Exit,
    },
    /// It could not be started.
    ExecFailed {
        exec: ExecId,
        /// At which step of the launch.
        step: Step,
        errno: i32,
        /// A message for the operator.
        text: String,
    },
    /// The terminal of a program of [`Shim::exec_terminal`](super::Shim::exec_terminal).
    Terminal {
        exec: ExecId,
        /// The end that is ours.
        fd: OwnedFd,
    },
    /// The answer to [`Shim::attach_to`](super::Shim::attach_to). The container goes on when these
    /// are closed.
    Attached {
        container: String,
        /// Where its input is written to, if its spec gives it one. Of a terminal this is our end:
        /// it does not block, and `TIOCSWINSZ` on it resizes.
        input: Option<OwnedFd>,
        /// Its output from now on, which for a terminal includes errors. End of file means that the
        /// program has exited. A slow reader misses what does not fit into the pipe; the log does
        /// not.
        output: OwnedFd,
        /// Its standard error, when it is no terminal.
        errors: Option<OwnedFd>,
        /// Whether it runs on a terminal.
        terminal: bool,
    },
    /// It could not be attached to.
    AttachFailed {
        container: String,
        errno: i32,
        text: String,
    },
    /// The answer to [`Shim::connect`](super::Shim::connect): a connected TCP socket of the pod's
    /// network.
    Connected {
        connect: ConnectId,
        socket: OwnedFd,
    },
    /// There is no connection to that port.
    ConnectFailed {
        connect: ConnectId,
        /// With which errno: `ECONNREFUSED` when nobody listens.
        errno: i32,
        text: String,
    },
    /// The answer to [`Shim::request_fds`](super::Shim::request_fds).
    Fds {
        netns: Option<OwnedFd>,
        tun: Option<OwnedFd>,
        userns: Option<OwnedFd>,
    },
    /// The shim closed the connection: it quit, or it died and its containers with it. Always the
    /// last event.
    Gone,
}

/// Converts a reply to an event. Returns `None` if it is irrelevant to clients or its descriptors
/// are missing.
pub(super) fn event_of(reply: Reply, fds: Vec<OwnedFd>) -> Option<Event> {
    Some(match reply {
        Reply::Status(s) => Event::Status(s),
        Reply::Started { container, pid, restarts } => Event::Started { container, pid, restarts },
        Reply::Ready { container, ready, pod_ready } => {
            Event::Ready { container, ready, pod_ready }
        }
        Reply::Primary(primary) => Event::Primary(primary),
        Reply::HookFailed { container, text } => Event::HookFailed { container, text },
        Reply::NotReady { container, text } => Event::NotReady { container, text },
        Reply::Exited { container, exit, restart_in_ms } => {
            Event::Exited { container, exit, restart_in_ms }
        }
        Reply::Failed { container, step, errno, text, retry_in_ms } => {
            Event::Failed { container, step, errno, text, retry_in_ms }
        }
        Reply::Unhealthy { container, text } => Event::Unhealthy { container, text },
        Reply::Stopped => Event::Stopped,
        Reply::ExecStarted { exec, pid } => Event::ExecStarted { exec: ExecId(exec), pid },
        Reply::ExecExited { exec, exit } => Event::ExecExited { exec: ExecId(exec), exit },
        Reply::ExecFailed { exec, step, errno, text } => {
            Event::ExecFailed { exec: ExecId(exec), step, errno, text }
        }
        Reply::Fds { netns, tun, userns } => {
            let mut fds = fds.into_iter();
            let mut next = |there: bool| if there { fds.next() } else { None };
            Event::Fds { netns: next(netns), tun: next(tun), userns: next(userns) }
        }
        Reply::Attached { container, input, terminal } => {
            let mut fds = fds.into_iter();
            let input = if input { Some(fds.next()?) } else { None };
            Event::Attached { container, input, output: fds.next()?, errors: fds.next(), terminal }
        }
        Reply::AttachFailed { container, errno, text } => {
            Event::AttachFailed { container, errno, text }
        }
        Reply::Connected { connect } => {
            Event::Connected { connect: ConnectId(connect), socket: fds.into_iter().next()? }
        }
        Reply::ConnectFailed { connect, errno, text } => {
            Event::ConnectFailed { connect: ConnectId(connect), errno, text }
        }
        Reply::Remark { container, remark } => Event::Remark { container, remark },
        Reply::LastLine { container, text } => Event::LastLine { container, text },
        Reply::Condition(c) => Event::Condition(c),
        Reply::Unsupported => return None,
        Reply::Terminal { exec } => {
            Event::Terminal { exec: ExecId(exec), fd: fds.into_iter().next()? }
        }
    })
}
