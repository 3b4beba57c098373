//! Why the node refuses a command or a query, and why a transfer of volumes fails.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use client::ErrorCode;
use sched::VolumeError;
use sched::spec::units::show_size;
use storage::volumes::Owner;
use storage::volumes::slots::SlotError;

use crate::error::ApiError;

/// A refused command has changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    // Submitted records.
    #[error(transparent)]
    Tenancy(Box<super::tenancy::Refusal>),
    #[error(
        "{key} was signed {} s ahead of the clock of {node}: synchronize the clocks (node: \
         {node_ms}, yours: {signed_ms} ms since 1970)",
        (.signed_ms - .node_ms) / 1000
    )]
    ClockAhead { key: String, node: String, node_ms: u64, signed_ms: u64 },
    #[error(
        "cannot store {key}: it is uploaded in several parts, and some have not reached this \
         node; submit it again"
    )]
    ChunksMissing { key: String },
    #[error("{key} has a newer version: it was changed concurrently; review it and submit again")]
    StaleRevision { key: String },
    #[error(
        "{key}: the signature is invalid, or {writer} is not an operator of this flock who may \
         write it; see `quelea flock operator ls`"
    )]
    Untrusted { key: String, writer: String },
    #[error(
        "{key} is not a record that operators can write to the cluster state; if `quelea` is newer \
         than this node, upgrade the node"
    )]
    NotWritable { key: String },
    #[error("cannot store {key}: {error}")]
    LogFailed { key: String, error: Box<gossip::Error> },
    #[error("cannot store {key}: {error}")]
    MapFull { key: String, error: Box<gossip::Error> },
    #[error(transparent)]
    InvalidRecord(#[from] records::BodyError),
    #[error(transparent)]
    InvalidSubmission(#[from] records::SubmissionError),
    #[error(transparent)]
    InvalidApp(Box<wiring::AppError>),
    #[error("{}", .diagnostics.join("\n"))]
    InvalidSpec { diagnostics: Vec<String> },
    #[error(
        "{key}: network rules are limited to {} bytes, but these have {bytes}; shorten the `from` \
         and `to` lists",
        gossip::BODY_MAX_BYTES
    )]
    RulesTooLarge { key: String, bytes: usize },
    #[error(
        "{key} is larger than {} bytes, which the older build on {nodes} cannot read: run `quelea \
         node upgrade --all` first, or `quelea node forget` nodes that are gone",
        gossip::BODY_MAX_BYTES
    )]
    ChunksUnsupported { key: String, nodes: String },
    #[error(
        "the older build on {nodes} cannot make backups: run `quelea node upgrade --all` first, or \
         `quelea node forget` nodes that are gone"
    )]
    BackupsUnsupported { nodes: String },
    #[error(
        "the older build on {node} takes no node settings: run `quelea node upgrade --all` first, \
         or `quelea node forget` nodes that are gone"
    )]
    SettingsUnsupported { node: String },
    #[error("image {reference} is not built for this node's architecture, {}", abi::Arch::HOST)]
    OtherPlatform { reference: String },
    #[error(
        "app {app} needs {needs}, and {nodes} runs an older one: run `quelea node upgrade --all` \
         first, or `quelea node forget` nodes that are gone"
    )]
    KeysUnsupported { app: String, needs: String, nodes: String },
    #[error("no app {namespace}/{app} in this flock; see `quelea ps`")]
    AppNotFound { namespace: String, app: String },

    // Services.
    #[error("invalid service address {address}: expected an address in {range}")]
    InvalidServiceAddress { address: String, range: String },
    #[error("an app that publishes ports needs a service address: submit it with a newer `quelea`")]
    ServiceAddressMissing,
    #[error("the service address {address} was just assigned to {namespace}/{app}: submit again")]
    ServiceAddressTaken { address: String, namespace: String, app: String },
    /// `conflict` names the port or host name, the other app and the remedy.
    #[error("{conflict}")]
    PublishConflict { conflict: String },
    #[error(
        "{host} cannot be published: the older build on {nodes} does not support `host` in \
         [[publish]]; run `quelea node upgrade --all` first, or `quelea node forget` nodes that \
         are gone"
    )]
    HostsUnsupported { host: String, nodes: String },
    #[error("cannot create the certificate of the ingress CA: {0}")]
    IngressAuthority(pki::Error),
    #[error("no replica has the address {ip}")]
    AddressNotFound { ip: Ipv4Addr },
    #[error(
        "no running replica matches {name:?}; expected [NAMESPACE/]APP[.SLOT], or an IPv4 address"
    )]
    EndpointNotFound { name: String },
    #[error("invalid port in {endpoint:?}: expected PORT or PORT/udp, up to 65535")]
    InvalidPort { endpoint: String },
    #[error("neither {from} nor {to} is in a namespace that you may read")]
    TraceForbidden { from: String, to: String },

    // Images.
    #[error(transparent)]
    InvalidImage(Box<imagefs::Error>),
    #[error("image name mismatch: the metadata submitted for {expected} describes image {actual}")]
    ImageNameMismatch { expected: String, actual: String },
    #[error("no image {reference} in this flock; see `quelea image ls`")]
    ImageNameNotFound { reference: String },
    /// `known` says which images the flock has.
    #[error(
        "image {reference} not found by node {node} ({known}); import it with `quelea image \
         import LAYOUT`"
    )]
    ImageNotFound { reference: String, node: String, known: String },
    #[error(
        "image {reference} is used by {}; stop it first: `quelea stop {}`",
        .apps.join(", "),
        .apps.first().map_or("APP", String::as_str)
    )]
    ImageInUse { reference: String, apps: Vec<String> },
    #[error("image {reference} was garbage-collected during the import: import it again")]
    ImageCollected { reference: String },
    #[error(
        "the image from {origin} was pulled with a login of the namespace {owner}; to use it in \
         {namespace}, run `quelea image registry login {origin} --namespace {namespace}`"
    )]
    PrivateImage { origin: String, owner: String, namespace: String },
    #[error("image {digest} is unknown to the flock; import it with `quelea image import`")]
    ImageRecordMissing { digest: String },
    #[error(
        "cannot fetch image {digest} yet: {} other fetches are queued; try again later",
        fetch::ORDERS_MAX
    )]
    FetchQueueFull { digest: String },
    #[error("{}", events::Condition::ImageFetcherStopped {})]
    FetcherStopped,

    // Nodes, invites and keys.
    #[error("{asked} knows no node {node} in this flock; see `quelea node ls`")]
    NodeNotFound { asked: String, node: String },
    #[error("{node} is not a live node; see `quelea node ls`")]
    NodeNotLive { node: String },
    #[error("node {node} has not published its API address yet; try again in a few seconds")]
    NoApiAddress { node: String },
    #[error("node {node} cannot evict itself: send the request to another node with --node")]
    SelfEviction { node: String },
    #[error("this node was removed from the flock, so it runs no pods; see docs/guides/repairs.md")]
    NodeRemoved,
    #[error("node {node} cannot rotate its gossip key: {error}")]
    KeyStep { node: String, error: identity::rotation::StepError },
    #[error("node {node} cannot use the new gossip keys: {error}")]
    KeyRing { node: String, error: Box<gossip::Error> },
    #[error(
        "node {node} rejected the invite: {error}; create a new one with `quelea node invite NAME`"
    )]
    InvalidInvite { node: String, error: Box<identity::Error> },
    #[error("the invite has a format that this node does not support; upgrade the node")]
    InviteUnsupported,
    #[error(
        "the invite's node key is invalid: {error}; create a new invite with `quelea node invite`"
    )]
    InviteKeyInvalid { error: String },
    #[error(
        "the invite for {name} expired {minutes} min ago by the clock of {node}; create a new one \
         with `quelea node invite {name}`"
    )]
    InviteExpired { name: String, minutes: u64, node: String },
    #[error(
        "the invite for {name} was already used; create a new one with `quelea node invite \
         {name}`, after `quelea node forget {name}` if that node joined and is lost"
    )]
    InviteUsed { name: String },
    #[error(
        "the invite for {name} was revoked or replaced by a newer one; create a new one with \
         `quelea node invite {name}`"
    )]
    InviteRevoked { name: String },
    #[error(
        "cannot use the invite: a node named {name} already exists; run `quelea node forget \
         {name}` if it is gone, or invite this machine under another name"
    )]
    NodeNameTaken { name: String },
    /// Credential files cannot be read or written.
    #[error(transparent)]
    Credentials(Box<identity::Error>),

    // The machine.
    #[error("invalid availability {text:?}: expected cordon, drain or an empty string")]
    InvalidAvailability { text: String },
    #[error("invalid power action {text:?}: expected off, reboot or halt")]
    InvalidPowerAction { text: String },
    #[error("{node} is already draining to reboot or power off; see `quelea node inspect {node}`")]
    ShuttingDown { node: String },
    #[error(
        "PID 1 of {node} is not Quelea's: reboot, power off or upgrade that machine with the \
         tools of its operating system"
    )]
    ForeignInit { node: String },
    #[error("{node} is not in maintenance")]
    NotInMaintenance { node: String },
    #[error(
        "{node} stays in maintenance, because its node.toml has `maintenance = true`; remove that \
         line, or run `quelea node adopt`"
    )]
    MaintenanceByFile { node: String },
    #[error("{node} is already an active node: only a machine in maintenance can be adopted")]
    AlreadyActive { node: String },
    #[error(transparent)]
    InvalidAdoption(Box<identity::Error>),

    // Pods.
    #[error("{namespace}/{pod} does not run on {node}; see `quelea ps`")]
    PodNotFound { namespace: String, pod: String, node: String },
    #[error("pod {pod} (id {claim}) does not run on {node}; see `quelea ps`")]
    PodIdNotFound { pod: String, claim: String, node: String },
    #[error("{pod} is not running now; see `quelea ps`")]
    PodNotRunning { pod: String },
    #[error("{node} has no movable pod with the id {claim}; run `quelea flock rebalance` again")]
    PodNotMovable { node: String, claim: String },
    #[error("{pod} has no container {container}; its containers are: {}", .known.join(", "))]
    ContainerNotFound { pod: String, container: String, known: Vec<String> },
    #[error("pod {pod} already has {max} open sessions; try again when some have ended")]
    TooManySessions { pod: String, max: usize },
    #[error("cannot send the request to the supervisor of pod {pod}: {error}")]
    Supervisor { pod: String, error: Box<containers::Error> },
    #[error("cannot attach to container {container}: {detail} ({error})")]
    Attach { container: String, detail: String, error: io::Error },
    #[error("cannot connect to the pod: {detail} ({error})")]
    Connect { detail: String, error: io::Error },
    #[error(
        "no {kind} {namespace}/{name} in this flock; create it with `quelea {kind} set \
         {namespace}/{name}`"
    )]
    ValueNotFound { kind: &'static str, namespace: String, name: String },
    #[error("{kind} {namespace}/{name} has not been fully replicated to this node yet; try again")]
    ValueIncomplete { kind: &'static str, namespace: String, name: String },
    #[error("cannot give the pod an IP address: this node has no pod subnet yet")]
    NoPodSubnet,
    #[error(transparent)]
    PodAddress(Box<netshim::Error>),
    #[error("the node is busy: {} pod operations are queued; try again", pods::worker::JOBS_MAX)]
    WorkerBusy,
    #[error(transparent)]
    Storage(#[from] super::cluster::storage::StorageError),
    #[error("{}", events::Condition::WorkerStopped {})]
    WorkerStopped,

    // Volumes.
    #[error(transparent)]
    Volume(Box<SlotError>),
    #[error("{node} does not grant {needed}: {}", .needed.fix(None))]
    NotGranted { node: String, needed: sched::spec::Demand },
    #[error("no container of {owner} mounts the volume {volume}")]
    VolumeNotMounted { owner: Owner, volume: String },
    #[error("app {app}, whose spec has the command, has no ready pod; see `quelea why {app}`")]
    NoPodForHook { app: String },
    /// A named volume cannot be placed or created.
    #[error(transparent)]
    NewVolume(Box<VolumeError>),
    #[error("volume {owner} not found; see `quelea volume ls`")]
    VolumeNotFound { owner: Owner },
    #[error("the volumes of {owner} are not on this node's disk; see `quelea volume ls`")]
    VolumesMissing { owner: Owner },
    #[error("invalid volume or namespace name {name:?}: use at most 63 of a-z, 0-9 and -")]
    InvalidVolumeName { name: String },
    #[error(
        "cannot use {what}: the older build on {nodes} does not support named or scratch volumes, \
         `subpath` or `fs_group`; run `quelea node upgrade --all` first, or `quelea node forget` \
         nodes that are gone"
    )]
    VolumesUnsupported { what: String, nodes: String },
    #[error(
        "app {app} cannot mount volume {volume}: it does not exist, or is not shared with \
         namespace {namespace}; an operator of its namespace can share it with `quelea volume \
         create {volume} --share-with {namespace}`"
    )]
    VolumeNotShared { app: String, volume: String, namespace: String },
    #[error(
        "the record of volume {owner} cannot be removed; delete the volume with `quelea volume rm \
         {owner}`"
    )]
    VolumeTombstone { owner: Owner },
    #[error(
        "volume {owner} was changed concurrently: the request is for version {epoch}, but the \
         volume has version {known}; check `quelea volume inspect {owner}`, then retry"
    )]
    StaleVolume { owner: Owner, epoch: u64, known: u64 },
    #[error(
        "cannot change volume {owner}: node {node} does not reach a majority of the flock, and \
         may not know the volume's latest state; retry when more nodes are back, see `quelea node \
         ls`"
    )]
    VolumeNeedsMajority { owner: Owner, node: String },
    #[error(
        "volume {owner} needs {}, but node {node} has only {} for it; choose a smaller size or \
         another node, or free space with `quelea volume rm`",
        show_size(*.size_bytes),
        show_size(*.free_bytes)
    )]
    NoDiskSpace { node: String, owner: Owner, size_bytes: u64, free_bytes: u64 },
    #[error("node {node} creates no volumes while it shuts down or is in maintenance; retry")]
    TakesNoVolumes { node: String },
    #[error("node {node} does not have the current volumes of {replica}; see `quelea volume ls`")]
    NothingToAdopt { node: String, replica: Owner },
    #[error(transparent)]
    Pool(#[from] super::volumes::PoolError),
}

impl Error {
    /// The code in the API, which determines the HTTP status.
    pub(crate) fn code(&self) -> ErrorCode {
        use Error::*;
        match self {
            ClockAhead { .. }
            | NotWritable { .. }
            | InvalidRecord(_)
            | RulesTooLarge { .. }
            | InvalidServiceAddress { .. }
            | ServiceAddressMissing
            | InvalidPort { .. }
            | InvalidImage(_)
            | ImageNameMismatch { .. }
            | InviteKeyInvalid { .. }
            | InvalidAvailability { .. }
            | InvalidPowerAction { .. }
            | InvalidVolumeName { .. }
            | VolumeTombstone { .. }
            | InvalidAdoption(_) => ErrorCode::InvalidRequest,
            InvalidSubmission(_) | InvalidApp(_) | InvalidSpec { .. } => ErrorCode::InvalidSpec,
            Untrusted { .. }
            | TraceForbidden { .. }
            | PrivateImage { .. }
            | VolumeNotShared { .. } => ErrorCode::Forbidden,
            Tenancy(refusal) => refusal.code(),
            InvalidInvite { .. } | InviteUnsupported => ErrorCode::InvalidInvite,
            AppNotFound { .. }
            | AddressNotFound { .. }
            | EndpointNotFound { .. }
            | ImageNameNotFound { .. }
            | ImageNotFound { .. }
            | ImageRecordMissing { .. }
            | NodeNotFound { .. }
            | PodNotFound { .. }
            | PodIdNotFound { .. }
            | ContainerNotFound { .. }
            | VolumeNotFound { .. }
            | VolumesMissing { .. }
            | NothingToAdopt { .. }
            | ValueNotFound { .. } => ErrorCode::NotFound,
            ChunksMissing { .. }
            | PublishConflict { .. }
            | ImageInUse { .. }
            | NodeNotLive { .. }
            | SelfEviction { .. }
            | NodeRemoved
            | KeyStep { .. }
            | InviteExpired { .. }
            | InviteUsed { .. }
            | InviteRevoked { .. }
            | NodeNameTaken { .. }
            | ShuttingDown { .. }
            | ForeignInit { .. }
            | NotInMaintenance { .. }
            | MaintenanceByFile { .. }
            | AlreadyActive { .. }
            | PodNotRunning { .. }
            | PodNotMovable { .. }
            | Attach { .. }
            | Volume(_)
            | NotGranted { .. }
            | NoPodForHook { .. }
            | TakesNoVolumes { .. }
            | Pool(_)
            | Storage(_)
            | VolumeNotMounted { .. } => ErrorCode::Conflict,
            NewVolume(error) => match **error {
                VolumeError::UnknownNode { .. } => ErrorCode::NotFound,
                VolumeError::NoMajority { .. } | VolumeError::MayExist { .. } => {
                    ErrorCode::Unavailable
                }
                VolumeError::SizeRequired { .. } | VolumeError::ScratchSizeRequired { .. } => {
                    ErrorCode::InvalidRequest
                }
                VolumeError::NoNode { .. }
                | VolumeError::OverQuota { .. }
                | VolumeError::AppOverQuota { .. }
                | VolumeError::QuotaExhausted { .. } => ErrorCode::InsufficientStorage,
                _ => ErrorCode::Conflict,
            },
            StaleRevision { .. } | StaleVolume { .. } => ErrorCode::StaleRevision,
            ServiceAddressTaken { .. } => ErrorCode::AddressInUse,
            BackupsUnsupported { .. }
            | SettingsUnsupported { .. }
            | OtherPlatform { .. }
            | KeysUnsupported { .. } => ErrorCode::UpgradeRequired,
            ChunksUnsupported { .. } | HostsUnsupported { .. } | VolumesUnsupported { .. } => {
                ErrorCode::UpgradeRequired
            }
            LogFailed { .. }
            | IngressAuthority(_)
            | FetcherStopped
            | KeyRing { .. }
            | Credentials(_)
            | Supervisor { .. }
            | WorkerStopped => ErrorCode::Internal,
            Connect { .. } => ErrorCode::UpstreamFailed,
            ImageCollected { .. }
            | FetchQueueFull { .. }
            | NoApiAddress { .. }
            | TooManySessions { .. }
            | ValueIncomplete { .. }
            | VolumeNeedsMajority { .. }
            | NoPodSubnet
            | PodAddress(_)
            | WorkerBusy => ErrorCode::Unavailable,
            MapFull { .. } | NoDiskSpace { .. } => ErrorCode::InsufficientStorage,
        }
    }
}

impl From<SlotError> for Error {
    fn from(error: SlotError) -> Self {
        Self::Volume(error.into())
    }
}

impl From<VolumeError> for Error {
    fn from(error: VolumeError) -> Self {
        Self::NewVolume(error.into())
    }
}

impl From<wiring::AppError> for Error {
    fn from(error: wiring::AppError) -> Self {
        Self::InvalidApp(error.into())
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::new(error.code(), error)
    }
}

/// Why a move or a copy of volumes failed. Those not handed over still belong to this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// This node refuses the transfer.
    #[error(transparent)]
    Node(#[from] Error),
    /// The target refuses the transfer, or cannot be reached.
    #[error(transparent)]
    Target(#[from] client::Error),
    #[error("the target node {node} is no longer alive")]
    TargetDead { node: String },
    #[error("{}: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("cannot read {}: {error}", .owner.subject())]
    Read { owner: Owner, error: io::Error },
    #[error("cannot write the volume's metadata for the copy: {0}; check the node's disk")]
    Mark(io::Error),
    #[error("internal error: the volume transfer thread failed: {0}")]
    Thread(#[from] tokio::task::JoinError),
    #[error("the move was cancelled before the pod had stopped")]
    Cancelled,
    #[error("the agent is stopping")]
    AgentStopping,
    /// `cause` is the hook's last line of output, or why it did not run.
    #[error("the pre-copy command `{program}` failed {} {owner}: {cause}", hook_place(.owner))]
    Hook { program: String, owner: Owner, cause: String },
    #[error(transparent)]
    Volume(#[from] super::volume_error::Error),
}

fn hook_place(owner: &Owner) -> &'static str {
    if owner.is_named() { "for volume" } else { "in" }
}
