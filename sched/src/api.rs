//! What goes into and comes out of [`Sched`](crate::Sched).

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

use crate::autoscale::Load;
use crate::error::Error;
use crate::guard::Hold;
use crate::msg::Refusal;
use crate::paths::{Port, Signal};
use crate::quota::Quota;
use crate::reason::{MoveReason, ScaleReason, UpdateFault};
use crate::record::{ClaimRecord, NodeRecord};
use crate::spec::Spec;
use crate::volume::{Owner, VolumeRecord};

/// Timing and bounds. The defaults are for one LAN.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: String,
    /// Whether this node may start pods before it has met another: true for the first or only node
    /// of a flock.
    pub bootstrap: bool,
    /// A new coordinator waits this long for claims to arrive, milliseconds.
    pub settle_ms: u64,
    /// The same where the roster has at most [`SMALL_FLOCK`] nodes.
    pub settle_small_ms: u64,
    /// No start earlier than this after a loss, milliseconds. A small flock goes on as soon as all
    /// other nodes have answered.
    pub loss_hold_ms: u64,
    /// Losses are counted over this window for the mass-loss guard, milliseconds.
    pub mass_window_ms: u64,
    /// How long a mass loss holds starts, milliseconds.
    pub mass_hold_ms: u64,
    /// How long rejoining nodes hold starts, milliseconds of quiet.
    pub rejoin_quiet_ms: u64,
    /// The loss or return of one node holds starts only once in this time, milliseconds.
    pub hold_again_ms: u64,
    /// An unanswered offer is sent again after this, milliseconds, with up to half of it as jitter.
    pub offer_retry_ms: u64,
    /// First backoff of a slot that failed, milliseconds; doubles up to `backoff_max_ms`.
    pub backoff_ms: u64,
    /// Longest backoff of a slot, milliseconds.
    pub backoff_max_ms: u64,
    /// A node on which an app failed is avoided by it for this long, milliseconds.
    pub flap_ms: u64,
    /// A step this far past its deadline means that the node was stalled; it then settles again.
    pub stall_ms: u64,
}

/// The largest roster that uses [`Config::settle_small_ms`]: gossip reaches all of it in one round.
pub const SMALL_FLOCK: usize = 16;

impl Config {
    /// The defaults for a node of this name.
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            bootstrap: true,
            settle_ms: 2_000,
            settle_small_ms: 1_000,
            loss_hold_ms: 1_500,
            mass_window_ms: 15_000,
            mass_hold_ms: 20_000,
            rejoin_quiet_ms: 3_000,
            hold_again_ms: 60_000,
            offer_retry_ms: 300,
            backoff_ms: 1_000,
            backoff_max_ms: 60_000,
            flap_ms: 60_000,
            stall_ms: 1_500,
        }
    }
}

/// A member as SWIM sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    Alive,
    /// Has not answered for a moment; treated as alive but offered nothing new.
    Suspect,
    /// Declared dead; still on the roster.
    Dead,
    /// Left in order; not on the roster.
    Left,
    /// Removed from the roster by an operator; its records may be deleted by others.
    Forgotten,
}

/// An input of [`Sched::step`](crate::Sched::step).
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "inputs are never stored, so size is harmless")]
pub enum Input<'a> {
    /// A member changed. This node itself is always alive and need not be fed.
    Member { name: &'a str, state: MemberState },
    /// The answer to [`Output::Probe`]: this node's own probes do not reach the member. It holds
    /// until the member is alive again.
    Unreachable { name: &'a str },
    /// A member that counts as dead because it flaps has been heard again: its pods still run.
    Flapping { name: &'a str },
    /// News about the path to a member's port.
    Path { name: &'a str, port: Port, signal: Signal },
    /// A record under `n/`, `a/` or `r/` changed or was read back from disk. Other keys are
    /// ignored. The node's own writes may be fed back; they change nothing.
    Record {
        key: &'a str,
        /// `None`: deleted.
        body: Option<&'a [u8]>,
        writer: &'a str,
    },
    /// The map refused an [`Output::Put`]. It is written again until the map takes it.
    Unwritten {
        /// As in the put.
        key: &'a str,
        /// For people: `n1 holds as many records or bytes as allowed`.
        reason: &'a str,
    },
    /// A spec whose signature was checked by the caller. An older generation than the newest seen
    /// is ignored; of one generation the last fed counts.
    Spec {
        namespace: &'a str,
        app: &'a str,
        /// Generation, rising with every change.
        generation: u64,
        /// `None`: deleted, which also stops it.
        spec: Option<Arc<Spec>>,
        /// The rollback target that was signed with the spec. It may run until the spec has
        /// settled.
        fallback: Option<Arc<Spec>>,
        stopped: bool,
    },
    /// The signer of an app's spec is no longer an operator. Unlike a deletion, this stops no pod;
    /// but none is started, replaced or updated until a new spec arrives, of any generation.
    Void { namespace: &'a str, app: &'a str },
    /// Bytes that another node's [`Output::Send`] carried.
    Message { from: &'a str, bytes: &'a [u8] },
    /// An observation of a local pod.
    Pod { claim: &'a str, observed: PodObservation },
    /// At the agent's start, once for each pod whose shim still lives: this claim is still here.
    Adopt {
        claim: &'a str,
        /// As [`Claim::record`] was given with its start, or newer.
        record: ClaimRecord,
        observed: PodObservation,
    },
    /// Encloses the replay of persisted records and members. No app is coordinated meanwhile, and
    /// the wait for gossip to catch up begins at its end: a large flock's replay takes longer.
    Replaying(bool),
    /// Messages are this many microseconds later than usual, so answers get more time.
    Delay(u64),
    /// Ends the agent's start, after all persisted records and all [`Input::Adopt`]. Local claims
    /// that were not adopted are removed. Offers are refused until then.
    Recovered,
    /// This node's capacity and labels. Its `drain` is ignored: see [`Input::Drain`].
    SelfRecord(NodeRecord),
    /// This node was paused or stalled, and others may have declared it dead. Its pods are not
    /// shown as ready until it has heard from the flock, and those that were replaced are stopped.
    Away,
    /// Begins or ends a drain.
    Drain(bool),
    /// This node wants to go down, or no longer does. Its record then says whether it
    /// [is cleared](NodeRecord::is_cleared).
    Depart(Departure),
    /// Asks whether the local users of a group of volumes may stop for its move. It must be
    /// repeated until [`Sched::move_permit`](crate::Sched::move_permit) grants that.
    AskToMove { group: &'a [Owner] },
    /// A local claim's volumes are moving to another node: its pod stops without a coordinator's
    /// order.
    Leave { claim: &'a str },
    /// An operator wants a pod of this node on another node.
    Move { claim: &'a str, to: &'a str },
    /// The counted devices of this machine: names by kind, such as `0` of `nvidia.com/gpu`.
    Devices(BTreeMap<String, Vec<String>>),
    /// A namespace's quota with the revision of its record; `None`: it has none.
    Quota { namespace: &'a str, quota: Option<(u64, Quota)> },
    /// A named volume's record, whose signature was checked by the caller; `None`: it became void.
    Volume { owner: &'a Owner, record: Option<VolumeRecord> },
    /// Asks the flock whether this node may create a named volume; the answer is in
    /// [`Sched::creation`](crate::Sched::creation). With `abandon` it replaces an existing one.
    CreateVolume { owner: &'a Owner, abandon: bool },
    /// This node will not create the volume after all, and has made no directory for it.
    EndCreation { owner: &'a Owner },
    /// This node's measurement of an app that has `[scale]`.
    Load { namespace: &'a str, app: &'a str, load: Load },
    /// The joined sites that no gateway reaches.
    LostSites(BTreeSet<String>),
    /// The answer to [`Output::SyncLog`].
    LogSynced { ticket: u64 },
    /// A tiebreaker address answered [`Output::ProbeTiebreaker`].
    TiebreakerReplied,
    /// [`Sched::next_deadline`](crate::Sched::next_deadline) came.
    Timer,
}

/// What a node asks of the disruption gate, beside a [drain](Input::Drain).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Departure {
    #[default]
    Stay,
    /// It wants to be cleared for a shutdown. Its pods run until then.
    Reboot { is_forced: bool },
    /// A planned drain: once it is cleared, all pods but daemons stop, and none starts.
    Vacate { is_forced: bool },
    /// The same, if an earlier agent has got that far.
    Vacated,
    /// An ordinary drain that ignores budgets.
    ForcedDrain,
}

impl Departure {
    /// A shutdown that has begun, and that no budget can stop.
    pub const SHUTDOWN: Self = Self::Reboot { is_forced: true };
}

/// An answer of the disruption gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit<'a> {
    Granted,
    /// Other nodes have yet to answer.
    Pending,
    /// For now; with the reason.
    Refused(&'a str),
}

/// The agent's observation of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodObservation {
    /// Its node has no address for it yet. Any later state ends the wait.
    AwaitsAddress,
    /// Its image is being fetched; it will have this address.
    Pulling { ip: String },
    /// Its network and containers are being made.
    Starting { ip: String },
    Running {
        ip: String,
        /// All probes pass (or there are none).
        ready: bool,
    },
    /// A container exited; its shim restarts it.
    Exited {
        code: Option<i32>,
        /// Or the signal that ended it.
        signal: Option<i32>,
        /// The kernel killed it for memory.
        oom: bool,
        restarts: u32,
        reason: String,
    },
    /// It cannot run here. The agent has cleaned it up.
    Failed {
        /// For people: what was tried, why it failed.
        reason: String,
        /// Trying again here may help: admission does so, up to [`LOCAL_TRIES_MAX`] times.
        retryable: bool,
    },
    /// Its program has ended and is not restarted (`restart`). The agent has cleaned it up.
    Over {
        /// It succeeded.
        ok: bool,
        /// For people: how it ended.
        reason: String,
    },
    /// A note for operators while it runs; empty clears it.
    Noted { note: String },
    /// Memory use in bytes by container, for those without a limit.
    Memory { used: BTreeMap<String, u64> },
    /// Other nodes have to know its address before it is ready, for their network policy.
    AddressNeeded,
    /// The result of its `primary` probe.
    Primary(bool),
    /// Nothing of it is left: the answer to [`Output::Stop`], or its shim is gone.
    Gone,
}

/// Starts of one claim on one node before it is reported failed.
pub const LOCAL_TRIES_MAX: u32 = 3;

/// A pod to start.
#[derive(Clone, Debug)]
pub struct Claim {
    /// Unique in the flock: 12 hex digits; fit for paths.
    pub id: String,
    pub spec: Arc<Spec>,
    /// Its record as just written. The agent keeps it with the pod for [`Input::Adopt`].
    pub record: ClaimRecord,
}

impl Claim {
    /// `<app>.<slot>`, for a daemon `<app>.<node>`.
    #[must_use]
    pub fn pod_name(&self) -> String {
        self.record.pod_name()
    }
}

/// An action for the caller.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "outputs are short-lived, so size is harmless")]
pub enum Output {
    /// Write a record of this node, or a rollout record.
    Put {
        key: String,
        /// At most [`BODY_MAX`](crate::record::BODY_MAX) bytes.
        body: Vec<u8>,
    },
    Delete {
        key: String,
    },
    /// Carry a message to a node, at most [`MESSAGE_MAX`](crate::msg::MESSAGE_MAX) bytes; it may be
    /// lost. Never to this node itself.
    Send {
        to: String,
        bytes: Vec<u8>,
    },
    /// Probe this member directly, and send [`Input::Unreachable`] if it does not answer. Others
    /// call it dead; the result decides which coordinator this node obeys.
    Probe {
        name: String,
    },
    /// Send a probe to this port of a member; report by [`Input::Path`].
    ProbePath {
        name: String,
        port: Port,
    },
    /// Ping the tiebreaker addresses; report a reply by [`Input::TiebreakerReplied`].
    ProbeTiebreaker,
    /// Make all records that were fed so far durable; report by [`Input::LogSynced`].
    SyncLog {
        ticket: u64,
    },
    /// Start a pod; report by [`Input::Pod`]. May come again for the same claim after
    /// [`PodObservation::Failed`].
    Start(Claim),
    /// Stop a pod; report [`PodObservation::Gone`]. Comes again until then.
    Stop {
        claim: String,
        /// Until `KILL`, milliseconds.
        grace_ms: u64,
    },
    /// For logs and watchers. Nothing has to be done.
    Event(Event),
}

/// An event for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// This node coordinates the app from now on.
    TookOver {
        /// `ns/app`
        app: String,
        term: u64,
    },
    SteppedDown {
        /// `ns/app`
        app: String,
    },
    /// A slot's pod was accepted.
    Placed {
        /// `ns/app`
        app: String,
        slot: u32,
        node: String,
    },
    /// A node refused an offer.
    Refused {
        /// `ns/app`
        app: String,
        slot: u32,
        node: String,
        reason: Refusal,
    },
    /// A slot is moved: its pod failed, its node died or drains.
    Moving {
        /// `ns/app`
        app: String,
        slot: u32,
        node: String,
        reason: MoveReason,
    },
    /// A pod of this node is evicted for an app of a higher priority.
    Preempted {
        /// `ns/app`
        app: String,
        slot: u32,
        /// `ns/app`
        by: String,
    },
    /// A pod of this node is stopped: an earlier submission has the quota.
    OverQuota {
        /// `ns/app`
        app: String,
        slot: u32,
    },
    /// The autoscaler changed an app's replica count.
    Scaled {
        /// `ns/app`
        app: String,
        from: u32,
        to: u32,
        reason: ScaleReason,
    },
    /// An update failed and is rolled back.
    Undone {
        /// `ns/app`
        app: String,
        reason: UpdateFault,
    },
    /// A surplus pod of a slot is stopped.
    Duplicate {
        /// `ns/app`
        app: String,
        slot: u32,
        /// Where the loser runs.
        node: String,
    },
    /// Starts are held, or free again.
    Held {
        /// `None`: they are free again.
        reason: Option<Hold>,
    },
    /// An app's phase changed.
    Phase {
        /// `ns/app`
        app: String,
        /// As in [`RolloutRecord::phase`](crate::RolloutRecord::phase).
        phase: String,
    },
    /// A pod of this node cannot run here.
    Failed {
        claim: String,
        /// `<app>.<slot>`
        pod: String,
        reason: String,
    },
    /// The map refuses a record of this node, or has accepted it at last. Refused records are a
    /// node condition.
    Unwritten {
        /// Records of this node that the map does not have now.
        records: u32,
        key: String,
        /// Why; empty when it is written, or not wanted any more.
        reason: String,
    },
    /// Orders of a node that does not coordinate the app were dropped. Reported at the 1st, 2nd,
    /// 4th, 8th and so on.
    Disobeyed {
        from: String,
        /// `ns/app`
        app: String,
        /// Orders of that node that were dropped so far.
        dropped: u64,
    },
    /// Bytes from outside were not understood and dropped.
    Malformed {
        /// The record's writer or the message's sender.
        from: String,
        /// The record's key; `None` for a message.
        key: Option<String>,
        error: Error,
    },
}
