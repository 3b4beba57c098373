//! The events of a node, grouped by subject.

use crate::declare::declare;
use crate::field::{optional, seconds, size};
use crate::termination::stop_timeout;
use crate::{Entry, Fields, Signal, Termination, Type};

impl Entry for Event {
    fn code(&self) -> &'static str {
        self.reason().as_str()
    }

    fn kind(&self) -> Type {
        self.reason().class()
    }

    fn fields(&self) -> Fields {
        self.field_values()
    }
}

// Membership events have the member's state as their message: scripts for the releases compare it.
declare! {
/// Something that happened, as one node saw it.
Event, EventReason, Type;

"Membership and cluster state: `flock`, `node/NAME`, `keys`, `map`, keys of records" {
    /// This node has reached another member.
    FlockJoined: Normal { members: usize } = "flock joined: {members} members";
    /// This node's agent is stopping.
    FlockLeft: Normal {} = "left";
    /// A node joined, or answers again.
    NodeAlive: Normal { node: String } = "alive";
    /// A node has missed probes. It is declared dead unless it answers soon.
    NodeSuspect: Warning { node: String } = "suspect";
    /// A node is down or unreachable. Its pods are replaced, except those with volumes on it.
    NodeDead: Warning { node: String } = "dead";
    /// A node has failed three times in a row although its agent kept running.
    NodeFlapping: Warning { node: String, address: String }
        = "node {node} keeps failing and returning, and counts as dead until it has answered for \
           10 s; check its link, and that no firewall or NAT is in front of UDP {address}";
    /// A node's agent stopped in an orderly way.
    NodeLeft: Normal { node: String } = "left";
    /// A dead node is no longer listed.
    NodeForgotten: Normal { node: String } = "forgotten";
    /// This node admitted a new machine.
    NodeAdmitted: Normal { node: String } = "node {node} joined the flock with an invite";
    /// An operator revoked a node's key. It needs new credentials to join again.
    NodeEvicted: Warning { node: String }
        = "node {node} was evicted: its key was revoked; it needs new credentials to join again";
    /// The other node may run a later build. Upgrade this one.
    NodeRecordInvalid: Warning { node: String, error: String }
        = "cannot decode the status record of node {node}: {error}; if that node runs a newer \
           Quelea, upgrade this one";
    /// A node is faulty or compromised. Its further records are ignored.
    NodeQuotaExceeded: Warning { node: String }
        = "node {node} has written more to the cluster state than one node may, so its further \
           entries are ignored; check whether that node is faulty or compromised";
    /// Nodes briefly disagree about an app's coordinator, or the sender is faulty.
    SchedulingMessagesDropped: Warning { node: String, app: String, dropped: u64 }
        = "dropped {dropped} scheduling messages for {app} from node {node}, which is not the \
           app's coordinator; no action is needed unless this continues, which points to a fault \
           on that node";
    /// The sender may run a later build. The message or record is ignored.
    SchedulingDataInvalid: Warning { node: String, key: Option<String>, error: String }
        = "cannot decode scheduling data from node {node}{record}: {error}; the data is ignored; \
           if that node runs a newer Quelea, upgrade this one",
          record = optional(" in record ", key.as_ref());
    /// Pods on the two nodes cannot reach each other.
    OverlayPeerRejected: Warning { node: String, error: String }
        = "cannot add node {node} to the overlay network: {error}; pods on that node and on this \
           one cannot reach each other";
    /// A failed log was replaced; the condition `GossipLogFailed` is cleared.
    GossipLogRestored: Normal {} = "cluster state is being written to the gossip log again";
    /// A step of a key rotation.
    GossipKeyChanged: Normal { key: u32, accepted: String }
        = "gossip is now encrypted with key {key}; accepted keys: {accepted}";
    /// A record is outdated, too large or wrongly signed.
    RecordRejected: Warning { error: String }
        = "a cluster state update was rejected: {error}; this node ignores the update; if this \
           repeats, check the node or operator that sends it";
    /// Two writers changed one record at once. Check that the result is the one you want.
    RecordOverwritten: Warning { key: String, writer: String }
        = "a change to {key} in the cluster state was overwritten by a concurrent update from \
           {writer}; check that the result is the one you want, and repeat your change if not";
    /// A record of this node was rejected and is retried; see the condition `RecordsRejected`.
    RecordWriteFailed: Warning { key: String, error: String }
        = "cannot write {key} to the cluster state: {error}; the write is retried automatically, \
           and other nodes miss this update until it succeeds; `quelea node ls` shows whether the \
           problem persists";
    /// A retry succeeded.
    RecordWritten: Normal { key: String } = "{key} was written to the cluster state after a retry";
}

"Scheduling: `app/NAMESPACE/APP`, `sched`" {
    /// This node now places the app's replicas.
    CoordinatorElected: Normal { app: String, node: String, term: u64 }
        = "node {node} now coordinates the scheduling of {app} (term {term})";
    /// Another node places the app's replicas from now on.
    CoordinatorResigned: Normal { app: String, node: String }
        = "node {node} no longer coordinates the scheduling of {app}";
    /// A node accepted a replica.
    ReplicaPlaced: Normal { app: String, replica: u32, node: String }
        = "replica {replica} of {app} placed on node {node}";
    /// The replica is offered to another node. `quelea why` explains one that stays pending.
    ReplicaRefused: Warning {
        app: String, replica: u32, node: String, cause: &'static str, detail: String,
    } = "replica {replica} of {app} refused by node {node}: {detail}; another node is tried \
           automatically; if the replica stays pending, see `quelea why`";
    /// A pod is replaced because of an update, a drain, a failure, affinity or a rebalance.
    ReplicaMoving: Normal {
        app: String, replica: u32, node: String, cause: &'static str, detail: String,
    } = "replacing replica {replica} of {app} on node {node}: {detail}";
    /// Two pods ran for one replica, as after a partition.
    DuplicatePodStopped: Normal { app: String, replica: u32, node: String }
        = "stopping the duplicate pod of replica {replica} of {app} on node {node}";
    /// A pod of this node makes room for an app of higher priority.
    ReplicaPreempted: Warning { app: String, replica: u32, by: String }
        = "replica {replica} of {app} is preempted by {by}; that app has a higher priority, and \
           the replica runs again when a node has room";
    /// Apps that were submitted earlier use the namespace's quota. Raise it, or scale down.
    ReplicaOverQuota: Warning { app: String, replica: u32 }
        = "stopping replica {replica} of {app}: it exceeds the quota of its namespace; raise the \
           quota with `quelea flock quota set`, or scale down";
    /// The autoscaler changed the number of replicas.
    AppScaled: Normal { app: String, from: u32, to: u32, cause: &'static str, detail: String }
        = "{app} scaled from {from} to {to} replicas: {detail}";
    /// Pods of a new version failed, and the previous version runs again.
    UpdateRolledBack: Warning { app: String, cause: &'static str, detail: String }
        = "update failed, rolling {app} back to the previous version: {detail}";
    /// A release has failed, and the project is back in its previous state.
    ReleaseUndone: Warning { release: String, detail: String } = "{release} is undone: {detail}";
    /// A release has failed, and an operator has to decide.
    ReleasePaused: Warning { release: String, detail: String } = "{release} is paused: {detail}";
    /// The rollout entered this `phase`, as the API reports it for an app.
    RolloutPhaseChanged: Normal { app: String, phase: String } = "rollout of {app}: {phase}";
    /// This node accepted a change. `quelea flock audit` has more of them, and sessions in pods.
    OperatorAction: Normal { operator: String, action: String, object: String, generation: Option<u64> }
        = "{operator}: {action} {object}{version}", version = optional(", generation ", *generation);
    /// An operator deleted the app.
    AppDeleted: Normal { app: String, operator: String } = "app {app} was deleted by {operator}";
    /// This build cannot read the spec. Upgrade the node.
    SpecIgnored: Warning { app: String, operator: String, error: String }
        = "ignoring the spec of {app} submitted by {operator}: {error}; if a newer Quelea wrote \
           the spec, upgrade this node";
    /// The app's signer was removed. Its pods keep running; submit it again as a current operator.
    SpecSignerRevoked: Warning { app: String }
        = "the spec of {app} is no longer valid: its signer is no longer an operator of the flock; \
           its pods keep running; submit the spec again as a current operator";
    /// No pods start for a while after nodes were lost, or while this node is in a minority.
    SchedulingPaused: Warning { cause: &'static str, detail: String }
        = "scheduling of new pods is paused: {detail}; it resumes by itself when the cause ends";
    /// The cause of `SchedulingPaused` has ended.
    SchedulingResumed: Normal {} = "scheduling of new pods has resumed";
}

"Pods: `pod/NAME`" {
    /// A container exited with code 0.
    ContainerCompleted: Normal { container: String, exit: Termination }
        = "container {container} {exit}";
    /// A container exited with another code, or after a failed probe. See `quelea logs`.
    ContainerExited: Warning { container: String, exit: Termination }
        = "container {container} {exit}";
    /// A container ended by SIGTERM or SIGINT while its pod was being stopped.
    ContainerStopped: Normal { container: String, exit: Termination }
        = "container {container} {exit}";
    /// A signal ended a container.
    ContainerKilled: Warning { container: String, exit: Termination }
        = "container {container} {exit}";
    /// A container exceeded its memory limit. Raise `memory`.
    ContainerOOMKilled: Warning { container: String, exit: Termination }
        = "container {container} {exit}";
    /// The program, user or working directory is wrong, or the container cannot be set up.
    ContainerStartFailed: Warning { container: String, error: String, retry_in_ms: Option<u32> }
        = "container {container} could not be started: {error}{retry}",
          retry = optional("; retrying in ", retry_in_ms.map(seconds));
    /// A readiness probe fails. The pod gets no new connections until it passes.
    ContainerNotReady: Warning { container: String, error: String }
        = "container {container} is not ready: {error}";
    /// A `pre_stop` hook failed, or used up the grace period.
    ContainerHookFailed: Warning { container: String, error: String }
        = "container {container} is stopped although {error}";
    /// A liveness or startup probe, or a `post_start` hook, failed. The restart policy applies.
    ContainerUnhealthy: Warning { container: String, error: String }
        = "stopping the unhealthy container {container}: {error}; its restart policy applies";
    /// A container ignored its stop signal for the whole grace period, or until the time that the
    /// node `setting` allows a shutdown was over.
    ContainerStopTimeout: Warning {
        container: String, signal: Signal, grace_ms: u32, setting: Option<&'static str>
    } = "container {container} {timeout}", timeout = stop_timeout(*signal, *grace_ms, *setting);
    /// The node ran short of memory or disk space, and stopped this pod to free it.
    PodEvicted: Warning { resource: &'static str, used_bytes: u64 }
        = "the pod was evicted: its node is short of {resource}, of which it used {used}; \
           limit its use, or raise its `priority`", used = size(*used_bytes);
    /// A container's writable layer, volume or process limit is used up. Raise the limit.
    ResourceLimitReached: Warning { container: String, usage: String }
        = "limit reached: {usage}; raise the limit if the container needs more";
    /// Lines are missing from `quelea logs`.
    ContainerLogDropped: Warning { container: String }
        = "container {container}: some log output was dropped because it exceeds `log.rate` or \
           the disk is full; raise `log.rate` or log less";
    /// The file system under the images does not support idmapped mounts.
    RootfsNotIdmapped: Warning { container: String, error: String }
        = "container {container} runs without a user namespace: cannot idmap its root file system: \
           {error}; to isolate it, keep images on a file system that supports idmapped mounts";
    /// The file system of a mount does not support idmapped mounts.
    MountNotIdmapped: Warning { container: String, path: String, error: String }
        = "container {container}: cannot idmap the mount {path}, so its files appear to belong to \
           the user `nobody`: {error}; use a file system that supports idmapped mounts";
    /// The agent lacks a privilege. The container runs without the setting.
    SettingNotPermitted: Warning { container: String, setting: String, error: String }
        = "container {container}: cannot apply {setting}: {error}; the container runs without this \
           setting";
    /// The spec or the machine rules out a user namespace.
    UserNamespaceDisabled: Normal {}
        = "the pod runs without a user namespace: root in its containers is root on the host";
    /// The spec asks for no system call filter.
    SeccompDisabled: Normal { container: String }
        = "container {container} runs without a seccomp filter";
    /// A pod could not be set up, exceeded a disk limit, or failed for good. It is replaced.
    PodFailed: Warning { pod: String, error: String } = "pod {pod} failed: {error}";
    /// The pod starts once an app that its spec lists in `before` is ready, or after 3 minutes.
    PodAwaitsDependency: Normal { app: String } = "waiting for the dependency {app} to become ready";
    /// A crashing pod reads the secret or config only at start, so it is replaced.
    PodReplacedForNewValue: Normal { value: String }
        = "replacing the crashing pod to apply a new version of the secret or config {value}";
    /// The pod's reads and writes wait until the server is back.
    VolumeServerUnreachable: Warning { error: String } = "{error}";
    /// A replicated volume has completed no request for 25 s. The pod is not ready until it does.
    VolumeStuck: Warning { error: String } = "{error}";
    /// The volume's directory was replaced on the server, or Ceph has fenced this node.
    VolumeMountBroken: Warning { error: String } = "{error}; replacing the pod to mount it again";
    /// The pod keeps the previous version. Restart the app to apply the new one.
    ValueUpdateFailed: Warning { error: String }
        = "cannot update a secret or config in the running pod: {error}; the pod keeps the \
           previous version; apply the new one with `quelea restart APP`";
    /// The agent stopped during a pod's start. The pod is replaced.
    PodStartInterrupted: Warning { node: String, stage: &'static str }
        = "the agent on node {node} stopped while {stage}; the pod is cleaned up and replaced";
    /// The process that supervises a pod's containers died. The pod is replaced.
    PodSupervisorLost: Warning { node: String }
        = "the pod supervisor exited while the agent on node {node} was down; the pod is cleaned \
           up and replaced";
    /// The agent may miss changes of the pod's containers. Restart the agent.
    PodWatchFailed: Warning { error: String }
        = "cannot watch the socket of the pod supervisor: {error}; the agent may miss changes of \
           the pod's containers; restart the agent";
    /// The pod's supervisor is faulty, or of an incompatible build. The pod is replaced.
    PodSupervisorUnreadable: Warning { error: String }
        = "cannot read a message from the pod supervisor: {error}; the pod is replaced \
           automatically";
    /// The node cannot write to its state directory.
    PodAddressNotKept: Warning { error: String }
        = "the replica may get another address after a reboot: {error}";
    /// A pod that outlived its agent has no working network. Restart the app.
    PodAddressOutsideSubnet: Warning { address: String }
        = "the pod's address {address} is outside this node's pod subnet; the pod has no working \
           network; run `quelea restart APP`";
    /// A pod that outlived its agent has no working network. Restart the app.
    PodNetworkDeviceMissing: Warning {}
        = "the pod has no network after the agent restart: its TUN device is missing; run \
           `quelea restart APP`";
    /// A pod that outlived its agent has no working network. Restart the app.
    PodNetworkRestoreFailed: Warning { error: String }
        = "cannot reconnect the pod to the overlay network after the agent restart: {error}; the \
           pod has no working network; run `quelea restart APP`";
    /// A mount, directory or cgroup remains. The next agent removes it.
    PodCleanupIncomplete: Warning { error: String }
        = "clean-up of the terminated pod is incomplete: {error}; the leftovers are removed when \
           the agent next starts";
}

"Images: `image/NAME`, `image/DIGEST`, `images`" {
    /// An operator uploaded an image to this node.
    ImageImported: Normal { image: String, digest: String } = "image {image} imported as {digest}";
    /// An image arrived from other nodes or from a registry.
    ImageFetched: Normal { digest: String, bytes: u64, source: String }
        = "image {digest}: {bytes} bytes fetched from {source}";
    /// Pods that need the image wait, and the fetch is retried.
    ImageFetchFailed: Warning { digest: String, error: String }
        = "image fetch failed: {error}; the fetch is retried, and pods that need the image wait";
    /// A later build may have written the record. Upgrade this node, or import the image again.
    ImageRecordInvalid: Warning { image: String, error: String }
        = "cannot decode the record of image {image} in the cluster state: {error}; upgrade this \
           node, or import the image again";
    /// Garbage collection removed an unused image.
    ImageRemoved: Normal { digest: String, cause: String }
        = "image {digest} removed from this node: {cause}";
    /// A garbage collection ended.
    ImagesCollected: Normal { images: usize, bytes: u64 }
        = "image garbage collection: {images} images removed, {bytes} bytes freed";
    /// Garbage collection removed layers that this node had pulled for others.
    LayerCacheFreed: Normal { bytes: u64 }
        = "image garbage collection: {bytes} bytes freed from layers cached for other nodes";
    /// The next collection tries again. Check the disk.
    ImageCollectionFailed: Warning { error: String }
        = "cannot remove unused images: {error}; the next garbage collection tries again; check \
           the disk";
}

"Volumes: `volume/NAMESPACE/APP.REPLICA`, `volume/NAMESPACE/NAME`" {
    /// An empty named volume was created on this node.
    VolumeCreated: Normal { volume: String, node: String }
        = "volume {volume} created on node {node}";
    /// A new named volume took over the files of a replica's local volume, without copying them.
    VolumeAdopted: Normal { volume: String, pod: String, local: String }
        = "volume {volume} took over the files of the local volume {local} of {pod}";
    /// A tar archive became the contents of a named volume.
    VolumeImported: Normal { volume: String } = "volume {volume} imported from a tar archive";
    /// The size or retention of a named volume was applied. `bytes` is 0 for no limit.
    VolumeResized: Normal { volume: String, bytes: u64 }
        = "volume {volume} now has {limit}", limit = size_limit(*bytes);
    /// The volume keeps its previous size, and the resize is retried.
    VolumeResizeFailed: Warning { volume: String, error: String }
        = "cannot resize volume {volume}: {error}; the resize is retried automatically";
    /// A volume's files were copied into a replicated volume, or back into a directory.
    VolumeConverted: Normal { volume: String, replicas: u64 }
        = "volume {volume} converted to replicas = {replicas}";
    /// No deployment had both apps on the volume, and it is exclusive or they are of one project.
    PodAwaitsWriter: Warning { volume: String, app: String }
        = "the pod waits because {app} writes volume {volume}; run `quelea stop {app}`, or stop \
           this app";
    /// More pods of an app would write an exclusive volume than were consented to.
    PodAwaitsReplica: Warning { volume: String }
        = "the pod waits because another pod of this app writes the exclusive volume {volume}; \
           deploy one replica without `max_surge`, or pass --force writers";
    /// A container has written to a `writable` secret or config.
    MountedFileChanged: Warning { path: String, copy: String }
        = "the pod has changed {path}, which is kept only on this node, as {copy}; save it into \
           the project with `quelea pod cp`";
    /// Such a file cannot be saved.
    MountedFileNotKept: Warning { path: String, error: String }
        = "the pod has changed {path}, which will be lost with it: {error}; save it with `quelea \
           pod cp`, and mount a volume";
    /// This node's copy of a replicated volume has taken over from the other one.
    VolumePromoted: Normal { volume: String, node: String, from: String }
        = "node {node} is now the primary of volume {volume}, instead of {from}";
    /// The primary goes on alone. The other copy catches up when it is back, or is replaced.
    VolumeDegraded: Warning { volume: String, node: String }
        = "volume {volume} has only one current copy, on node {node}; see `quelea volume ls`";
    /// The secondary of a replicated volume has caught up.
    VolumeRedundant: Normal { volume: String, nodes: String }
        = "volume {volume} has two current copies, on {nodes}";
    /// A step for this node's copy or vote has failed, and is repeated. Check the node's disk.
    VolumeReplicaFailed: Warning { volume: String, error: String }
        = "replicated volume {volume}: {error}; this is retried";
    /// A move began, on the sending node. In these events `pod` is a replica or a named volume.
    VolumeMoveStarted: Normal { pod: String, to: String }
        = "moving {what} to node {to}", what = volumes("the ", pod);
    /// A move ended, on the sending node. With `handover_error`, the handover is retried.
    VolumeMoved: Normal {
        pod: String, to: String, bytes: u64, downtime_ms: u64, handover_error: Option<String>,
    } = "{what} moved to node {to}: {copied} copied, {pods} stopped for {downtime}{late}",
        what = volumes("", pod), pods = if is_replica(pod) { "pod" } else { "pods" },
        copied = size(*bytes), downtime = seconds(*downtime_ms),
        late = optional("; that node has not confirmed the move yet: ", handover_error.as_ref());
    /// The volumes and their pod stay on this node. A drain tries again.
    VolumeMoveFailed: Warning { pod: String, error: String }
        = "cannot move {what}; {stay} on this node: {error}", what = volumes("the ", pod),
          stay = if is_replica(pod) { "they stay" } else { "it stays" };
    /// A drain found no node for the volumes. It tries again.
    VolumeMoveBlocked: Warning { pod: String, error: String }
        = "cannot move {what} off the draining node: {error}; the drain keeps trying",
          what = volumes("the ", pod);
    /// A move or restore ended, on the receiving node.
    VolumeReceived: Normal { pod: String, node: String }
        = "node {node} now has {what}", what = volumes("the ", pod);
    /// A copy ended. `paused_ms` is set if it was taken from a snapshot of a running pod.
    VolumeCopied: Normal { pod: String, to: String, bytes: u64, paused_ms: Option<u64> }
        = "{what} copied to {to}: {copied}{snapshot}",
          what = volumes("", pod), copied = size(*bytes),
          snapshot = optional(", from a snapshot; pod paused for ", paused_ms.map(millis));
    /// A copy failed; it is also noted on the pod. A scheduled copy is retried.
    VolumeCopyFailed: Warning { pod: String, volume: Option<String>, error: String }
        = "{what} is not copied: {error}",
          what = volume.as_ref().map_or("the pod's data".into(), |name| format!("volume {name}"));
}

"Backups: `backup`, `volume/NAMESPACE/NAME`" {
    /// `item` is `flock`, or names a volume or a replica.
    BackupCompleted: Normal { item: String, bytes: u64 }
        = "{item} is backed up; {added} added to the repository", added = size(*bytes);
    /// It is tried again after five minutes. The item `retention` is the removal of old backups.
    BackupFailed: Warning { item: String, error: String } = "backup of {item} failed: {error}";
    /// The previous files are kept as an outdated copy.
    VolumeRestoredFromBackup: Normal { volume: String, snapshot: String }
        = "{volume} restored from backup {snapshot}";
}

"Sites: `site/NAME`" {
    /// The first link to the site is up.
    SiteReachable: Normal { site: String } = "site {site} is reachable";
    /// The last link is down. Clients of the site's apps go to other sites or are refused.
    SiteUnreachable: Warning { site: String }
        = "site {site} is unreachable from every gateway; clients of its apps go to other sites or \
           are refused; check the network between the sites";
}

"The node itself: `machine`, `agent`, `network`, `monitor`" {
    /// The node takes no new pods.
    NodeCordoned: Normal {} = "node cordoned by an operator";
    /// The node takes no new pods, and its pods are moved away.
    NodeDraining: Normal {} = "node drain requested by an operator";
    /// The node takes pods again.
    NodeUncordoned: Normal {} = "node uncordoned by an operator";
    /// A cordon or drain outlasts restarts, until `quelea node uncordon`.
    AvailabilityRestored: Normal { availability: String }
        = "this node takes no new pods: its {availability} from before the agent restart is still \
           in effect; end it with `quelea node uncordon`";
    /// An operator asked PID 1 to power off, reboot, halt or change the kernel.
    PowerRequested: Normal { action: &'static str } = "an operator requested a machine {action}";
    /// The machine keeps running.
    PowerRequestRefused: Warning { error: String }
        = "init (PID 1) refused the power or upgrade request: {error}; the machine keeps running";
    /// An order to reboot or power off has waited for a disruption budget in vain.
    PowerRequestExpired: Warning { reason: String }
        = "gave up the reboot or power-off, because {reason}; the machine keeps running";
    /// PID 1 has begun to shut the machine down.
    ShutdownStarted: Normal { action: &'static str, within_ms: u64 }
        = "draining the node for {action} in at most {within_ms} ms";
    /// The machine or `quelea-pods.service` is stopping.
    SystemdStopping: Normal { within_ms: u64 }
        = "draining the node: systemd stops its pods in at most {within_ms} ms";
    /// A shutdown stops the pods that were not moved.
    PodsStopping: Normal { pods: usize } = "stopping the remaining {pods} pods on this node";
    /// The machine drains and boots the new image.
    UpgradeStarted: Normal { operator: String, image: String }
        = "{operator} is upgrading this node to the boot image {image}";
    /// The node was installed, a boot slot was written or confirmed, or a disk was wiped, repaired
    /// or added to the mirror.
    DisksChanged: Normal { result: String } = "{result}";
    /// The node has reached its flock with new network settings, and keeps them.
    NetworkChanged: Normal {} = "the network settings of rack.toml have passed their trial";
    /// A machine in maintenance got its own name and credentials.
    MachineAdopted: Normal { node: String, location: String }
        = "machine adopted as node {node}; {location}";
    /// The agent restarts and runs pods again.
    MaintenanceEnded: Normal {} = "an operator ended maintenance mode";
    /// `quelea boot serve` boots machines on a network of this node.
    NetbootStarted: Normal { operator: String, interface: String }
        = "{operator} started serving network boot on interface {interface} of this node";
    /// The operator disconnected.
    NetbootStopped: Normal { operator: String, interface: String }
        = "{operator} stopped serving network boot on interface {interface} of this node";
    /// The address had no holder, or its holder handed it over.
    FloatingAddressAcquired: Normal { address: String }
        = "this node now holds the floating address {address}";
    /// The node drains, stops, has lost its link or gateway, or has met another holder.
    FloatingAddressReleased: Normal { address: String }
        = "this node no longer holds the floating address {address}";
    /// The machine got another address, as from DHCP.
    NodeAddressChanged: Normal { old: String, new: String }
        = "the node's address changed from {old} to {new}; restarting the agent, pods keep running";
    /// The agent got SIGTERM.
    AgentStopping: Normal {} = "agent stopping; pods keep running";
    /// The machine was paused or is overloaded.
    AgentStalled: Warning { stall_ms: u64 }
        = "the agent was stalled for {stall_ms} ms; if this repeats, check whether the machine is \
           overloaded or being paused";
    /// The disk is slow, or the machine is overloaded.
    GossipSlow: Warning { took_ms: u64, count: u64 }
        = "processing gossip took {took_ms} ms ({count} slow rounds since the agent started); if \
           this repeats, check for a slow disk or an overloaded machine";
    /// The node was paused or declared dead. This ends when it has heard from the flock.
    NodeFenced: Warning { cause: &'static str }
        = "this node was {cause}, so other nodes may have replaced its pods; the pods are marked \
           not ready until this node has caught up with the cluster; no action is needed";
    /// The node can run pods.
    PodSubnetAssigned: Normal { ipv4: String, ipv6: String }
        = "pods on this node get addresses from {ipv4} and {ipv6}";
    /// Two nodes chose one subnet, as in a partition.
    PodSubnetLost: Warning { subnet: String, node: String }
        = "this node's pod subnet {subnet} now belongs to node {node}, which had allocated it too; \
           pods on this node restart with new addresses";
    /// The node allocates a pod subnet again.
    PodSubnetFileInvalid: Warning { path: String }
        = "ignoring the saved pod subnet: cannot parse {path}; the node allocates a subnet again, \
           and no action is needed";
    /// The process that carries the pods' packets has crashed or hung. Connections continue.
    OverlayRestarted: Warning { error: String }
        = "restarting the overlay process: {error}; if this repeats, see `quelea node logs`";
    /// Another program changed the firewall, forwarding or `mesh0`.
    HostNetworkRepaired: Warning { change: String }
        = "repaired the host network configuration: {change}; if this repeats, find the program \
           that changes it";
    /// Usage history, alerts or log forwarding fails, and is retried.
    MonitorTaskFailed: Warning { task: String, error: String }
        = "{task} failed: {error}; it is retried automatically";
    /// A retry succeeded.
    MonitorTaskRecovered: Normal { task: String } = "{task} works again";
}
}

/// Whether the `pod` of a volume event is `APP.REPLICA`. The name of a volume has no dot.
fn is_replica(pod: &str) -> bool {
    pod.contains('.')
}

fn volumes(article: &str, pod: &str) -> String {
    if is_replica(pod) { format!("{article}volumes of {pod}") } else { format!("volume {pod}") }
}

fn size_limit(bytes: u64) -> String {
    if bytes == 0 { "no size limit".into() } else { format!("a size of {}", size(bytes)) }
}

fn millis(ms: u64) -> String {
    format!("{ms} ms")
}
