//! Apps, signed records and the audit log.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::{AppPhase, Pod};

/// A filter for lists of apps and pods.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Only {
    #[serde(default)]
    pub namespace: Option<String>,
    #[serde(default)]
    pub app: Option<String>,
}

impl Only {
    /// Whether an app passes the filter.
    #[must_use]
    pub fn means(&self, namespace: &str, app: &str) -> bool {
        self.namespace.as_deref().is_none_or(|wanted| wanted == namespace)
            && self.app.as_deref().is_none_or(|wanted| wanted == app)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct App {
    pub namespace: String,
    pub app: String,
    /// `service`, `daemon`, `job` or `cron`.
    pub kind: String,
    pub desired: u32,
    /// Replicas that are ready in the newest version.
    pub ready: u32,
    /// Replicas that are ready in any version; absent from older nodes.
    pub available: u32,
    /// Counts the app's submissions.
    pub generation: u64,
    /// The revision of its record in the map.
    pub rev: u64,
    /// Whether an operator stopped it.
    pub stopped: bool,
    /// The next run of a cron app, such as `2026-12-19 03:00 UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run: Option<String>,
    pub phase: AppPhase,
    /// An update is under way, and a failure would roll it back.
    pub on_trial: bool,
    /// How the newest generation failed; otherwise empty.
    pub fault: String,
    /// The update was rolled back; `ready` and `desired` refer to the previous generation.
    pub undone: bool,
    /// The node that coordinates it.
    pub coordinator: String,
    /// The operator who signed the spec.
    pub operator: String,
    /// Its service address.
    pub address: String,
    /// Its labels, with `app` and `namespace`; absent from older nodes.
    pub labels: BTreeMap<String, String>,
}

impl App {
    /// Whether it has failed, or should serve and lacks replicas.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        let serves =
            matches!(self.kind.as_str(), "service" | "daemon") && self.phase != AppPhase::Completed;
        !self.stopped && (self.phase == AppPhase::Failed || serves && self.available < self.desired)
    }
}

impl App {
    /// Replicas that are ready in any version, as far as the answering node's build reports them.
    #[must_use]
    pub fn serving(&self) -> u32 {
        self.available.max(self.ready)
    }
}

/// An app with its spec.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppDetail {
    #[serde(flatten)]
    pub summary: App,
    /// The spec text as submitted.
    pub document: String,
    /// The manifest digest of each image reference.
    pub images: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Releases {
    /// Whether all nodes can carry out releases.
    pub supported: bool,
    /// Each has `id`, `revision`, `phase` and `reason`. The phase is `applying`, `watching`,
    /// `complete`, `paused`, `undoing`, `undone` or `superseded`.
    pub releases: Vec<releases::Report>,
}

/// The acknowledgement of a signed record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SubmitResponse {
    /// The revision that is now in the map.
    pub rev: u64,
    /// The node that accepted it.
    pub node: String,
}

/// Signed records, including tombstones.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    /// Each in its wire format, in hex. The reader verifies the signatures.
    pub records: Vec<String>,
    /// There are more: repeat with `after` set to the last key.
    pub cut: bool,
    /// Records of namespaces that the caller may not read were left out.
    pub partial: bool,
}

/// An entry of a node's audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// The node's clock in milliseconds since 1970; unique on that node.
    pub at_ms: u64,
    /// The node that accepted it.
    pub node: String,
    /// The signer, or the caller if nothing was signed.
    pub who: String,
    /// The person or job that `who` acted for, as `who` has stated it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// `run`, `stop`, `delete`, `exec`, `drain`, ...
    pub verb: String,
    /// `app/default/web`, `image/web:1`, `pod/default/web.0`, `node/n1`.
    pub what: String,
    /// The caller's address, and its name if somebody else signed.
    pub from: String,
    /// The app's generation before; 0 for none.
    pub before: u64,
    /// The app's generation after; 0 for none.
    pub after: u64,
    /// The command of a debug session, or the changed node settings. It needs the grant `node`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The host access of that generation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_access: Vec<String>,
}

/// What the flock offers to the apps of one namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Offers {
    /// By node, its features and its grants for the namespace.
    pub nodes: compact::BTreeMap<String, sched::spec::Features>,
    /// The addresses of the pool that no other namespace has.
    pub pool: Vec<std::net::Ipv4Addr>,
}

/// Why an app is not in its desired state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Why {
    /// The app's coordinator.
    pub coordinator: String,
    /// One or more lines of explanation.
    pub text: String,
    /// By port or host name, why no live node publishes it. Older builds send none.
    pub unpublished: Option<BTreeMap<String, String>>,
    /// The pods and named volumes whose current data is on no live node. Older builds send none.
    pub awaiting_volumes: Option<Vec<String>>,
}

/// A line of a watch stream. Each change of an app is sent as its current state.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum News {
    /// The cursor is unknown here. All apps follow; those that do not are deleted.
    Resync,
    /// An app and its replicas.
    App {
        namespace: String,
        app: String,
        /// `None` if the app is deleted.
        summary: Option<Box<App>>,
        pods: Vec<Pod>,
    },
    /// The stream has caught up.
    Now {
        /// Resumes the watch as `since`, at the same node.
        cursor: String,
    },
}
