//! What the API says: JSON shapes shared by server and clients. Unknown fields are ignored by both, so that versions can mix.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// `GET /v1/nodes`: the flock as the answering node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Nodes {
    /// The node that answers.
    pub answered_by: String,
    /// Every node it knows, sorted by name.
    pub nodes: Vec<Node>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub name: String,
    /// `alive`, `suspect`, `dead` or `left`, in the view of the node that answers.
    pub state: String,
    pub address: String,
    /// Failure domains and other labels.
    pub labels: BTreeMap<String, String>,
    /// Thousandths of a CPU that pods may use.
    pub cpu_milli: u64,
    /// Thousandths of a CPU not yet claimed.
    pub cpu_free_milli: u64,
    /// Bytes that pods may use.
    pub memory_bytes: u64,
    /// Bytes not yet claimed.
    pub memory_free_bytes: u64,
    /// Pods running or starting there.
    pub pods: u32,
    /// Round trip time in microseconds; 0 for the node itself or where not measured.
    pub rtt_us: u64,
    pub api: String,
    /// The pods' IPv4 prefix.
    pub prefix: String,
    pub version: String,
    /// Nothing is left there that a drain moves, or its machine ends; `wish` says what an operator wants.
    pub draining: bool,
    /// What the machine lacks, in words.
    pub conditions: Vec<String>,
    /// What an operator wants of it: empty, `cordon` or `drain`.
    pub wish: String,
    /// Boot counter of the boot that tells all this: a machine that has just come back is known before its record is.
    pub boot: u64,
    /// Where each label came from.
    pub label_from: BTreeMap<String, String>,
    /// The machine's SMBIOS UUID, or what stands in for it; empty where unknown.
    pub uuid: String,
    pub kernel: String,
    /// Where its state lies: `disk` or `memory`; empty where nobody said.
    pub boot_state: String,
    /// When the kernel started, in milliseconds since 1970 by its clock; 0 where unknown.
    pub booted_ms: u64,
    /// Where PID 1 stands, and why; empty where PID 1 is not Quelea's.
    pub phase: String,
    /// The boot image it runs, as an upgrade named it; empty for another.
    pub image: String,
    /// It has been healthy for long enough since its agent's start to stay with this kernel.
    pub kept: bool,
}

/// `PUT /v1/node/wish`: what an operator wants of the node asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wish {
    /// Empty, `cordon` or `drain`.
    pub wish: String,
}

/// `POST /v1/node/power`: how the machine of the node asked is to end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PowerOrder {
    /// `off`, `reboot` or `halt`.
    pub power: String,
}

/// `GET /v1/node/console`: the end of the kernel's log, to which PID 1 writes as well.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Console {
    /// Lines `[SECONDS] TEXT`, the oldest first.
    pub text: String,
    /// Lines older than these were left out.
    pub cut: bool,
}

/// `POST /v1/node/adopt`: who the machine asked is from now on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adopt {
    pub name: String,
    /// Labels, added to those of its `node.toml`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Gossip addresses of running nodes; those it has where there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<std::net::SocketAddr>,
    /// Its credentials, by file name.
    pub files: BTreeMap<String, String>,
}

/// The answer to an adoption.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdoptAnswer {
    /// Where it was written, and for how long that lasts, in words.
    pub kept: String,
}

/// The answer to `POST /v1/node/upgrade`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpgradeResponse {
    /// By what the node says later that it runs this image.
    pub image: String,
    /// Its boot counter now.
    pub boot: u64,
}

/// The query of `GET /v1/apps` and `GET /v1/pods`: only those of a namespace, or of one app.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Only {
    /// Namespace of the app.
    #[serde(default)]
    pub namespace: Option<String>,
    #[serde(default)]
    pub app: Option<String>,
}

impl Only {
    /// Whether this app is meant.
    #[must_use]
    pub fn means(&self, namespace: &str, app: &str) -> bool {
        self.namespace.as_deref().is_none_or(|wanted| wanted == namespace)
            && self.app.as_deref().is_none_or(|wanted| wanted == app)
    }
}

/// `GET /v1/pods`: one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    /// Namespace of the app.
    pub namespace: String,
    pub app: String,
    /// `APP.SLOT`, or `APP.NODE` for a daemon.
    pub name: String,
    /// The node it runs on.
    pub node: String,
    /// Whether that node is alive in the view of the node that answers.
    pub node_alive: bool,
    /// `admitted`, `pulling`, `starting`, `running`, `exited`, `failed`, `stopping` or `completed`.
    pub state: String,
    /// It has ended, well or not, and is not started again.
    pub over: bool,
    /// Whether its probes pass.
    pub ready: bool,
    /// Whether it says that it is the one that writes.
    pub primary: bool,
    pub ip: String,
    /// Restarts of its containers.
    pub restarts: u32,
    /// The last exit or failure, in words.
    pub reason: String,
    /// The app's generation that it runs: that of [`App::generation`] once the newest has replaced it; 0 where that is not known.
    pub generation: u64,
    /// When it last started, in milliseconds since 1970; 0 before.
    pub started_ms: u64,
    /// The id of its claim, unique in the flock.
    pub claim: String,
}

/// `GET /v1/apps`: one app.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct App {
    pub namespace: String,
    pub app: String,
    /// `service` or `daemon`.
    pub kind: String,
    pub desired: u32,
    pub ready: u32,
    /// How often it was submitted since it was made.
    pub generation: u64,
    /// The revision of its record in the map.
    pub rev: u64,
    /// Whether it was told to stop.
    pub stopped: bool,
    /// Of a cron app: when it runs next, `2026-12-19 03:00 UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run: Option<String>,
    /// `placing`, `starting`, `rolling`, `steady`, `held`, `stopping`, `stopped`; `paused`, `undoing` or `undone` after an update
    /// that failed; `completed` or `failed` where all replicas have ended for good.
    pub phase: String,
    /// It is being updated, and would be undone if the newest generation failed now.
    pub on_trial: bool,
    /// What of the newest generation failed; empty while nothing did.
    pub fault: String,
    /// Because of that the generation before it runs; `ready` and `desired` are its.
    pub undone: bool,
    /// The node that coordinates it.
    pub coordinator: String,
    /// Who signed the spec.
    pub operator: String,
    /// The address that all its replicas share.
    pub address: String,
}

/// `GET /v1/apps/NAMESPACE/APP`: one app with its spec.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppDetail {
    #[serde(flatten)]
    pub summary: App,
    /// The spec text as submitted.
    pub document: String,
    /// The images that it means.
    pub images: BTreeMap<String, String>,
}

/// `POST /v1/records`: the answer. The request's body is a signed record of the map: what an operator decides.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SubmitResponse {
    /// The revision that is now in the map.
    pub rev: u64,
    /// The node that took it.
    pub node: String,
}

/// `GET /v1/records?prefix=PREFIX`: signed records whose keys start so, deletions too.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    /// Each as it travels, in hex: who reads them checks the signatures.
    pub records: Vec<String>,
    /// There are more: ask again with a longer prefix.
    pub cut: bool,
    /// Some are left out: they are in namespaces that the caller may not read.
    pub partial: bool,
}

/// `GET /v1/audit?after=MS`: something that an operator changed, as the node that took it wrote it down; the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// The node's clock, milliseconds since 1970; no two lines of a node have the same.
    pub at_ms: u64,
    /// The node that took it.
    pub node: String,
    /// Who signed it, or who called where nothing was signed.
    pub who: String,
    /// `run`, `stop`, `delete`, `exec`, `drain`, ...
    pub verb: String,
    /// `app/default/web`, `image/web:1`, `pod/default/web.0`, `node/n1`.
    pub what: String,
    /// Where the call came from, and who made it, if somebody else has signed.
    pub from: String,
    /// The app's generation before; 0 for none.
    pub before: u64,
    /// The app's generation after; 0 for none.
    pub after: u64,
}

/// `POST /v1/images/restore` with an image record: whether the node has all of the image.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreResponse {
    /// Blobs that it lacks: where each is sent by `PUT`. Ask again then.
    pub missing: Vec<String>,
}

/// `GET /v1/apps/NAMESPACE/APP/why`: why replicas are not running.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Why {
    /// The node that knows: the app's coordinator.
    pub coordinator: String,
    /// Words for people, one line or more.
    pub text: String,
}

/// What a node found as it read its copy of an image again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifyResponse {
    pub node: String,
    /// What is not as its digest says; none: all is.
    pub damaged: Vec<String>,
}

/// [`Image::goes`] of one whose last copies have made room for others: only its name is left.
pub const GONE: &str = "gone, for room";

/// `GET /v1/images` and the answer to `POST /v1/images`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// The name by which specs ask for it.
    pub reference: String,
    /// The manifest's digest, `sha256:…`.
    pub digest: String,
    /// Bytes of all layers, uncompressed.
    pub size_bytes: u64,
    pub layers: u32,
    /// Nodes that hold all of it.
    pub nodes: Vec<String>,
    /// Apps that are wanted and whose spec names it: `NAMESPACE/APP`.
    pub used_by: Vec<String>,
    /// When nodes give it up; empty: it stays. "next, for room": the first whose last copies go where a disk wants their room.
    pub goes: String,
    /// Its image record in hex, where one image was asked for: what an operator signs under its name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub record: String,
}

/// `GET /v1/status`: the answering node itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub name: String,
    pub version: String,
    pub flock: String,
    /// Boot counter.
    pub boot: u64,
    /// Whether it has joined: it knows at least one peer, or is the first.
    pub joined: bool,
    /// Whether its pods have addresses: the IPv4 prefix is claimed.
    pub network_ready: bool,
    /// Members alive, itself included.
    pub alive: u32,
    /// Records in the map, tombstones included.
    pub records: u64,
    /// Hash of the map: equal on nodes that know the same.
    pub map_root: String,
    /// Resident memory of the agent, in bytes.
    pub rss_bytes: u64,
    /// What of it is its own: the rest are pages of its program, which the kernel may drop, and which agents of one machine share.
    #[serde(default)]
    pub own_bytes: u64,
    /// Milliseconds since the agent started.
    pub uptime_ms: u64,
    /// CPU time of the longest turn of the core thread's loop since then, in microseconds: so long timers and gossip have waited
    /// for it.
    pub longest_turn_us: u64,
    /// Where containers' layers are and how they are bounded; empty in maintenance.
    pub layers: String,
    /// What the machine lacks, in words.
    pub conditions: Vec<String>,
    /// Packet counters of the overlay.
    pub overlay: BTreeMap<String, u64>,
    /// What the world reaches by this node.
    pub published: Vec<PublishedPort>,
}

/// A port of a node that leads to an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedPort {
    /// `80/tcp`.
    pub port: String,
    /// The one address of the node that has it; empty for each.
    pub address: String,
    /// `NAMESPACE/APP`.
    pub app: String,
    pub to: u16,
}

/// `GET /v1/watch`: a line for each change of an app, as it is now, and one when there are no more for the moment. Which apps: see [`Only`]. With
/// `since`, the cursor of an earlier answer, it begins with what has changed after that.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum News {
    /// What changed since the cursor is not known here: all apps that there are follow, and those that do not are gone.
    Resync,
    /// An app and its replicas.
    App {
        namespace: String,
        app: String,
        /// None: it is deleted.
        summary: Option<Box<App>>,
        pods: Vec<Pod>,
    },
    /// That was all until now.
    Now {
        /// For `since`, at the same node.
        cursor: String,
    },
}

/// `GET /v1/events`: one thing that happened on the answering node, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// Counts up by one on each node.
    pub cursor: u64,
    /// The node's clock, milliseconds since 1970.
    pub at_ms: u64,
    /// What it is about: `node/n2`, `app/default/hello`, `pod/hello.3`.
    pub about: String,
    /// What happened, in words.
    pub message: String,
}

/// `GET /v1/usage`: what the answering node and its pods have used. Times and bytes that count up are since each began: two
/// answers make a rate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The node that answers.
    pub node: String,
    /// When it was read, in microseconds of a clock of the node's own.
    pub at_us: u64,
    pub machine: NodeUsage,
    /// The pods that the node has.
    pub pods: Vec<PodUsage>,
}

/// What a machine has used, pods and all else.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUsage {
    /// Thousandths of CPUs that there are.
    pub cpus_milli: u64,
    /// CPU time used, of all CPUs; counts up.
    pub cpu_us: u64,
    /// Memory that is not available to others.
    pub memory_bytes: u64,
    /// Memory that there is.
    pub memory_total_bytes: u64,
    /// How much was waited.
    pub pressure: Stall,
    /// Bytes over its interfaces; counts up.
    pub net: Option<Traffic>,
    /// CPU time that the agent used; counts up.
    pub agent_cpu_us: u64,
    /// The agent's resident memory.
    pub agent_rss_bytes: u64,
}

/// What one pod has used. A field is absent where the machine does not tell.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodUsage {
    /// Namespace of the app.
    pub namespace: String,
    pub app: String,
    /// `APP.SLOT`, or `APP.NODE` for a daemon.
    pub name: String,
    /// The id of its claim.
    pub claim: String,
    /// Thousandths of a CPU that it has claimed.
    pub cpu_milli: u64,
    /// Bytes that it has claimed; its containers get no more.
    pub memory_limit_bytes: u64,
    /// CPU time; counts up.
    pub cpu_us: Option<u64>,
    /// Memory, page cache included.
    pub memory_bytes: Option<u64>,
    pub pids: Option<u64>,
    /// How much was waited.
    pub pressure: Stall,
    /// Bytes read from disks; counts up.
    pub read_bytes: Option<u64>,
    /// Bytes written to disks; counts up.
    pub written_bytes: Option<u64>,
    /// Bytes over its interface; counts up.
    pub net: Option<Traffic>,
}

/// Share of the last 10 s in which something waited, in hundredths of a percent (pressure stall information, `some`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stall {
    pub cpu_permyriad: Option<u32>,
    pub memory_permyriad: Option<u32>,
    pub io_permyriad: Option<u32>,
}

/// Bytes over interfaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// The body of every answer that is not a success.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// What was attempted, on what, why it failed, and what to do.
    pub error: String,
}

/// One line of a pod's `/run/quelea/peers.json`: a replica of the same app, itself included.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// `APP.SLOT`.
    pub pod: String,
    /// The node it runs on.
    pub node: String,
    pub ip: String,
    /// Whether its probes pass.
    pub ready: bool,
}

/// `POST /v1/pods/NAMESPACE/POD/exec`: what to run. The answer is an upgrade to frames, see [`crate::exec`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Exec {
    /// Which container; the first where none is given.
    #[serde(default)]
    pub container: Option<String>,
    pub argv: Vec<String>,
    /// Replaces and adds to the container's environment.
    #[serde(default)]
    pub env: Vec<(String, String)>,
    /// On a terminal of its own instead of three pipes.
    #[serde(default)]
    pub terminal: bool,
    /// Columns and rows of that terminal.
    #[serde(default)]
    pub size: Option<(u16, u16)>,
    /// `USER[:GROUP]`; the container's where none is given.
    #[serde(default)]
    pub user: String,
    /// Absolute; the container's where none is given.
    #[serde(default)]
    pub workdir: String,
}

/// `GET /v1/ended/NAMESPACE/POD`, of one node: a replica that is gone and whose logs are kept there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TerminatedPod {
    /// The id of its claim.
    pub claim: String,
    /// When it ended, milliseconds since 1970.
    pub ended_ms: u64,
    pub containers: Vec<String>,
}

/// `GET /v1/pods/NAMESPACE/POD`, of the node that has it: a replica and its containers.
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
    /// How it ended or what failed last, in words.
    pub reason: String,
    /// The exit code that its program ended with last; none where it has not ended, or a signal ended it.
    pub exit_code: Option<i32>,
    /// The signal that ended it last.
    pub signal: Option<i32>,
    /// Its program had gone to the background then: what it left ended with it.
    pub left_processes: bool,
    /// Bytes of its output that are not in its log, since the pod started: it wrote faster than `log.rate`, or the disk was full.
    pub log_dropped_bytes: u64,
}

/// Files of a slot that outlive its pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The node that has them.
    pub node: String,
    /// Namespace of the app.
    pub namespace: String,
    pub app: String,
    pub slot: u32,
    /// Names of the volumes.
    pub volumes: Vec<String>,
    /// Higher than that of older files of the slot.
    #[serde(default)]
    pub epoch: u64,
    /// Whether the slot starts from them.
    #[serde(default)]
    pub live: bool,
    /// `live`, `arriving`, `moved`, `superseded`, `copy`, `deleted`, or `unknown`: of a later build. Empty where an earlier one answers.
    #[serde(default)]
    pub state: String,
    /// What is being done with them, or why they do not count.
    #[serde(default)]
    pub note: String,
    /// Why the last try to move them failed; empty once they move again.
    #[serde(default)]
    pub fault: String,
    /// When any of them was written last, milliseconds since 1970.
    #[serde(default)]
    pub written_ms: u64,
    /// Their place on the disk.
    #[serde(default)]
    pub bytes: u64,
    /// Of files that are kept beside the slot's own: their number there.
    #[serde(default)]
    pub kept: Option<String>,
    /// Since when they are what they are, milliseconds since 1970: a copy's age.
    #[serde(default)]
    pub since_ms: u64,
    /// The last copy of each of its volumes that was made from here; all of them together by an empty name.
    #[serde(default)]
    pub copied: std::collections::BTreeMap<String, VolumeCopy>,
}

/// A copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// When it was made, milliseconds since 1970.
    pub at_ms: u64,
    /// A node, or a directory of the host.
    pub to: String,
}

/// `GET /v1/volumes/NAMESPACE/APP/SLOT`: which nodes have files of a slot, dead ones too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesOf {
    /// Namespace of the app.
    pub namespace: String,
    pub app: String,
    pub slot: u32,
    /// The highest epoch of any; 0 where there are none.
    pub newest: u64,
    pub nodes: std::collections::BTreeMap<String, u64>,
}

/// `POST /v1/volumes/NAMESPACE/APP/SLOT/restore`: the slot is to go on with files that the node asked has kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreFiles {
    /// Which: see [`Volume::kept`]; none for the old copy of files that were moved on.
    #[serde(default)]
    pub kept: Option<String>,
    /// Instead: a copy in a directory of the host that the node grants.
    #[serde(default)]
    pub path: Option<String>,
    /// In the answer: their epoch from now on.
    #[serde(default)]
    pub epoch: u64,
}

/// `POST /v1/volumes/NAMESPACE/APP/SLOT/copy`: another node, or a directory of the host, is to have a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFiles {
    /// The node, or the directory.
    pub to: String,
    /// The only volume that is meant.
    #[serde(default)]
    pub volume: Option<String>,
    /// A program has just left whole files in that volume: they may be copied while the replica runs.
    #[serde(default)]
    pub whole: bool,
}

/// `POST /v1/volumes/NAMESPACE/APP/SLOT/move`: files are to go to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFiles {
    /// The node; in the answer the one that was chosen.
    #[serde(default)]
    pub to: Option<String>,
}

/// `GET /v1/net/trace`: what becomes of a connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Trace {
    pub from: String,
    pub to: String,
    pub passes: bool,
    /// Who is asked, in order; after one that drops it there is none.
    pub steps: Vec<Step>,
}

/// A node that is asked about a connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub node: String,
    /// Whether it lets it pass.
    pub passes: bool,
    pub rule: String,
}

/// `GET /v1/net/flows`: a connection to a service that the answering node keeps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// `tcp` or `udp`.
    pub protocol: String,
    pub client: String,
    /// Whom; empty where a client outside of the flock came by another node.
    pub asked: String,
    pub replica: String,
    /// `asking`, `open` or `ending`.
    pub state: String,
}

/// `GET /v1/net/peers`: another node as the answering one sends it packets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetPeer {
    pub node: String,
    pub address: String,
    pub pods: String,
    /// Whether there is a session. None is made before it is needed.
    pub session: bool,
    /// The MTU of the path there, in bytes, where it is less than pods' packets need; 0 where not even 1,280 pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
}

/// How far a blob is: the answer with status 202.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobProgress {
    /// Bytes that have come from the registry.
    pub come_bytes: u64,
    /// Another node that is to be asked instead: who asked before, and has it or gets it.
    #[serde(default)]
    pub ask: Option<Link>,
}

/// A node and its API's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its name, which its certificate must have.
    pub node: String,
    /// Where it is asked.
    pub addr: SocketAddr,
}

/// A published host name as one node sees it: an entry of `GET /v1/net/ingress`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressRoute {
    pub host: String,
    pub path: String,
    /// `NAMESPACE/APP`.
    pub app: String,
    /// The replicas' port.
    pub to: u16,
    /// `acme`, `internal`, `secret:NAME` or `none`.
    pub tls: String,
    /// The live nodes that are to serve it.
    pub nodes: Vec<String>,
    /// When this node's certificate expires, in seconds since 1970.
    pub expires_s: Option<u64>,
    pub errors: Vec<String>,
    /// Of the whole app through this node, since the machine started.
    pub traffic: HttpTraffic,
}

/// Requests through the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpTraffic {
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// By status class, 1xx to 5xx.
    pub responses: [u64; 5],
    /// A histogram of the time to the response head; the last count has no bound.
    pub latency_bounds_ms: Vec<u64>,
    pub latency_counts: Vec<u64>,
    pub latency_sum_us: u64,
}

/// `GET /v1/pods/NAMESPACE/POD/lookup?name=NAME`: the IPv4 addresses that a pod gets for a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lookup {
    /// `NOERROR`, `NXDOMAIN` or `SERVFAIL`.
    pub status: String,
    pub addresses: Vec<String>,
    /// Where the answer is from, in words.
    pub source: String,
}
