//! The messages between shim and client: one `SOCK_SEQPACKET` message each, a version byte and
//! postcard.
//!
//! An old shim must serve a new agent and the other way round, so variants are only ever appended
//! and an unknown one is answered by [`Reply::Unsupported`] or ignored. File descriptors travel
//! beside a message by `SCM_RIGHTS`.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::launch::Step;
use crate::userns::IdMap;

/// Version byte of every message.
pub(crate) const WIRE_VERSION: u8 = 1;
/// Largest message. `SO_SNDBUF` starts at 208 KiB, so one always fits.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Most descriptors beside a message.
pub(crate) const FDS_MAX: usize = 5;

/// A message from a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The first message to a fresh shim; descriptors: spec memfd, locked directory, then those
    /// named here.
    Launch { netns: bool, tun: bool, userns: Option<IdMap> },
    /// Answered by [`Reply::Status`].
    Status,
    /// Stop all containers in the reverse order of their start.
    Stop { grace_ms: Option<u32> },
    /// Run a program inside a container; descriptors: stdin, stdout, stderr.
    Exec(u64, ExecSpec),
    /// Answered by [`Reply::Fds`] and the descriptors.
    Fds,
    /// Forget the pod. Refused while a container runs.
    Quit,
    /// A signal to a container's program.
    Signal { container: String, signal: i32 },
    /// Kill a program started by `Exec` on this connection.
    ExecKill(u64),
    /// As `Exec`, on a new terminal of the container.
    ExecTerminal(u64, ExecSpec),
    /// The input and output of a container's program: answered by [`Reply::Attached`] and the
    /// descriptors.
    AttachTo { container: String },
    /// The end of a container's input, once nobody else has it open.
    CloseStdin { container: String },
    /// A TCP connection to a port of the pod: answered by [`Reply::Connected`] and its descriptor.
    Connect { connect: u64, port: u16 },
    /// The size of terminals that `ExecTerminal` creates for this client from now on.
    TerminalSize { columns: u16, rows: u16 },
}

/// A message from a shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Status(PodStatus),
    Started {
        container: String,
        pid: u32,
        restarts: u32,
    },
    Ready {
        container: String,
        ready: bool,
        pod_ready: bool,
    },
    Exited {
        container: String,
        exit: Exit,
        restart_in_ms: Option<u32>,
    },
    Failed {
        container: String,
        step: Step,
        errno: i32,
        text: String,
        retry_in_ms: Option<u32>,
    },
    Unhealthy {
        container: String,
        text: String,
    },
    Stopped,
    ExecStarted {
        exec: u64,
        pid: u32,
    },
    ExecExited {
        exec: u64,
        exit: Exit,
    },
    ExecFailed {
        exec: u64,
        step: Step,
        errno: i32,
        text: String,
    },
    Fds {
        netns: bool,
        tun: bool,
        userns: bool,
    },
    Condition(Condition),
    Unsupported,
    /// Answers `ExecTerminal`, with the terminal's descriptor.
    Terminal {
        exec: u64,
    },
    /// Descriptors: the input, if there is one, then the output and the errors.
    Attached {
        container: String,
        input: bool,
        terminal: bool,
    },
    AttachFailed {
        container: String,
        errno: i32,
        text: String,
    },
    Connected {
        connect: u64,
    },
    ConnectFailed {
        connect: u64,
        errno: i32,
        text: String,
    },
    /// Unsolicited. A remark about an exit or a kill precedes [`Reply::Exited`].
    Remark {
        container: String,
        remark: Remark,
    },
    /// The last line that a container wrote before it failed; comes before [`Reply::Exited`].
    LastLine {
        container: String,
        text: String,
    },
    /// Whether the pod is the primary. It follows each status of a pod with that probe.
    Primary(bool),
    /// The failing result of a container's `ready` or `start` probe. It is sent when it changes, at
    /// growing intervals, and after each status.
    NotReady {
        container: String,
        text: String,
    },
    /// A `pre_stop` hook has failed. The stop goes on.
    HookFailed {
        container: String,
        text: String,
    },
}

/// Something about a container that its operator should know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Remark {
    /// It did not end within its grace and is killed.
    IgnoredStopSignal {
        /// The signal that it was sent.
        signal: i32,
        /// How long it was waited for.
        grace_ms: u32,
    },
    /// Its program ended and left processes, which end with it.
    LeftProcesses,
    /// Output was dropped, because it exceeds the log's rate limit or the disk is full. It is
    /// reported once.
    LogDropped,
}

/// A feature that the machine lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// The root file system cannot be idmapped: the container runs without a user namespace.
    NoIdmap { container: String, errno: i32 },
    /// A bind mount shows its host owners (as `nobody`).
    BindNotMapped { container: String, target: String, errno: i32 },
    /// No cgroup: the pod is stopped by its PID namespaces and has no limits.
    NoCgroup {
        path: String,
        /// 0 if the caller gave no cgroup.
        errno: i32,
    },
    /// A limit was asked for and its controller or file is not there.
    NoLimit {
        /// Empty for a limit of the pod as a whole.
        container: String,
        /// The file, `memory.max` for example.
        file: String,
        errno: i32,
    },
    /// The node lacks the privilege for a setting: a lower `oom_score_adj`.
    NotPermitted { container: String, what: String, errno: i32 },
    /// The caller gave no user namespace: root inside is root outside, with the capabilities of the
    /// spec.
    NoUserns,
    /// The container runs without a system call filter, as its spec asks.
    Unconfined { container: String },
    /// The container's cgroup has no device filter, so only the absence of nodes keeps it from
    /// other devices.
    NoDeviceFilter {
        container: String,
        /// 0 without a cgroup.
        errno: i32,
    },
}

/// How a program ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code, when it exited.
    pub code: Option<i32>,
    /// Signal, when it was killed by one.
    pub signal: Option<i32>,
    /// The kernel killed something in the container for memory.
    pub oom: bool,
}

impl Exit {
    /// Ended with 0.
    #[must_use]
    pub fn success(self) -> bool {
        self.code == Some(0) && !self.oom
    }

    /// The exit code as a shell reports it: the code, or 128 + signal.
    #[must_use]
    pub fn shell_code(self) -> i32 {
        self.code.or(self.signal.map(|s| 128 + s)).unwrap_or(255)
    }
}

/// The phase of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodPhase {
    /// Init containers run, or main ones have not all been started once.
    Starting,
    /// Main containers run or wait for a restart.
    Running,
    /// A stop was asked for.
    Stopping,
    /// All main containers ended and none will be started again, or everything has been stopped.
    Stopped,
}

/// The state of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerState {
    Waiting,
    Running {
        /// PID in the shim's PID namespace.
        pid: u32,
        ready: bool,
    },
    /// Ended, will be started again.
    Backoff {
        /// Time left at the moment of the status.
        restart_in_ms: u32,
    },
    /// Told to stop, not gone yet.
    Stopping,
    /// Ended for good (or never started).
    Done,
}

/// One container in a [`PodStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// Name in the spec.
    pub name: String,
    pub state: ContainerState,
    /// Starts after the first.
    pub restarts: u32,
    /// How it ended last.
    pub last_exit: Option<Exit>,
    /// Why it could not be started last: step, errno and text.
    pub last_failure: Option<(Step, i32, String)>,
    /// Log bytes dropped by policy or for want of space since the shim started.
    pub log_dropped_bytes: u64,
}

/// A snapshot, as `status` gives it and as `<pod dir>/status` keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodStatus {
    pub id: String,
    /// The shim's PID in its own PID namespace.
    pub shim_pid: u32,
    pub phase: PodPhase,
    /// All main containers run and are ready.
    pub ready: bool,
    /// In the order of the spec.
    pub containers: Vec<ContainerStatus>,
    /// The features that the machine lacks.
    pub conditions: Vec<Condition>,
}

/// A program to run inside a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    pub container: String,
    pub argv: Vec<String>,
    /// Replaces and adds to the container's environment.
    pub env: Vec<(String, String)>,
    pub workdir: String,
    pub user: String,
}

/// Version byte and postcard.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>> {
    let too_big =
        Error::Format { what: "pod supervisor message", why: "the message is larger than 64 KiB" };
    let mut bytes = vec![WIRE_VERSION];
    postcard::to_extend(message, &mut bytes).map_err(|_| too_big.clone())?;
    if bytes.len() > MESSAGE_BYTES_MAX { Err(too_big) } else { Ok(bytes) }
}

/// `Ok(None)` for a message that this version does not know.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<Option<T>> {
    let (version, body) = bytes
        .split_first()
        .ok_or(Error::Format { what: "pod supervisor message", why: "empty" })?;
    if *version != WIRE_VERSION {
        return Ok(None);
    }
    Ok(postcard::from_bytes(body).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests of a newer version, with one more variant.
    #[derive(Serialize)]
    enum Later {
        _A,
        _B,
        _C,
        _D,
        _E,
        _F,
        _G,
        _H,
        _I,
        _J,
        _K,
        _L,
        _M,
        _N,
        New { words: Vec<String> },
    }

    #[test]
    fn messages_of_a_newer_version_are_ignored() {
        let bytes = encode(&Later::New { words: vec!["x".into()] }).expect("small");
        assert_eq!(decode::<Request>(&bytes), Ok(None));
        let mut other = encode(&Request::Status).expect("small");
        other[0] = WIRE_VERSION + 1;
        assert_eq!(decode::<Request>(&other), Ok(None));
        assert!(decode::<Request>(&[]).is_err());
    }

    #[test]
    fn an_oversized_message_is_rejected_by_the_encoder() {
        let text = "x".repeat(MESSAGE_BYTES_MAX);
        assert!(encode(&Reply::Unhealthy { container: String::new(), text }).is_err());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = decode::<Request>(&bytes);
            let _ = decode::<Reply>(&bytes);
            let _ = decode::<PodStatus>(&bytes);
        }

        #[test]
        fn requests_round_trip(id: u64, words: Vec<String>, grace: Option<u32>) {
            let exec = ExecSpec {
                container: "c".into(),
                argv: words,
                env: vec![("A".into(), "b".into())],
                workdir: String::new(),
                user: "web".into(),
            };
            for request in [Request::Exec(id, exec), Request::Stop { grace_ms: grace }] {
                if let Ok(bytes) = encode(&request) {
                    proptest::prop_assert_eq!(decode::<Request>(&bytes), Ok(Some(request)));
                }
            }
        }
    }
}
