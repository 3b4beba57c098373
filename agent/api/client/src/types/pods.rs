//! Pods and their containers.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// One replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub namespace: String,
    pub app: String,
    /// `APP.SLOT`, or `APP.NODE` for a daemon.
    pub name: String,
    pub node: String,
    /// Whether its node is alive, as the answering node sees it.
    pub node_alive: bool,
    /// `admitted`, `pulling`, `starting`, `running`, `exited`, `failed`, `stopping` or `completed`.
    pub state: String,
    /// It has ended and is not restarted.
    pub over: bool,
    /// Whether its probes pass.
    pub ready: bool,
    /// Whether it reports being the primary.
    pub primary: bool,
    pub ip: String,
    /// Restarts of its containers.
    pub restarts: u32,
    /// A message on the last exit or failure.
    pub reason: String,
    /// The generation of the app that it runs; 0 if unknown.
    pub generation: u64,
    /// When it last started, in milliseconds since 1970; 0 before.
    pub started_ms: u64,
    /// The id of its claim, unique in the flock.
    pub claim: String,
    /// Its counted devices, such as `nvidia.com/gpu=0`.
    pub devices: Vec<String>,
    /// The host access in its app's spec.
    pub host_access: Vec<String>,
    /// The labels of its app; empty once that is deleted.
    pub labels: BTreeMap<String, String>,
}

/// An entry of a pod's `/run/quelea/peers.json`: a replica of the same app, or the pod itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// `APP.SLOT`.
    pub pod: String,
    pub node: String,
    pub ip: String,
    /// Whether its probes pass.
    pub ready: bool,
}

/// A program to run in a container. Frames with its input and output follow.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Exec {
    /// The default is the first main container.
    #[serde(default)]
    pub container: Option<String>,
    pub argv: Vec<String>,
    /// Replaces and adds to the container's environment.
    #[serde(default)]
    pub env: Vec<(String, String)>,
    /// Allocate a terminal instead of three pipes.
    #[serde(default)]
    pub terminal: bool,
    /// Columns and rows of that terminal.
    #[serde(default)]
    pub size: Option<(u16, u16)>,
    /// `USER[:GROUP]`; the default is the container's.
    #[serde(default)]
    pub user: String,
    /// An absolute path; the default is the container's.
    #[serde(default)]
    pub workdir: String,
}

/// An ended replica whose logs a node still has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TerminatedPod {
    /// `APP.SLOT`; empty from older nodes.
    pub name: String,
    /// The id of its claim.
    pub claim: String,
    /// When it ended, milliseconds since 1970.
    pub ended_ms: u64,
    pub containers: Vec<String>,
}

/// A replica and its containers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodDetail {
    /// `APP.SLOT`.
    pub name: String,
    /// The id of its claim.
    pub claim: String,
    /// In the order of the spec.
    pub containers: Vec<Container>,
}

/// One container of a replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    pub name: String,
    /// `waiting`, `running`, `backing off`, `failed` or `done`.
    pub state: String,
    /// Starts after the first.
    pub restarts: u32,
    /// A message on the last exit or failure.
    pub reason: String,
    /// The last exit code; absent before the first exit, or after a signal.
    pub exit_code: Option<i32>,
    /// The signal that ended it last.
    pub signal: Option<i32>,
    /// At the last exit it left background processes, which were killed.
    pub left_processes: bool,
    /// Output missing from the log since the pod started, because of `log.rate` or a full disk.
    pub log_dropped_bytes: u64,
}

/// A program of a tool image to run in the namespaces of a pod or a node. Frames follow.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DebugRequest {
    /// The image's record, in hex.
    pub image: String,
    /// Without `argv`, the image's own command runs. `user` takes only numbers.
    pub process: Exec,
}
