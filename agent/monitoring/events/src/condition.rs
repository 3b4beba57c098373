//! The conditions of a node, in the order in which they are listed.

use crate::declare::declare;
use crate::field::size;
use crate::{Entry, Fields, Type};

/// What a condition means for the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// The node cannot do its work; the alert `NodeUnhealthy` fires.
    Failure,
    /// The node lacks a feature, or the problem has an alert of its own.
    Limitation,
}

impl ConditionReason {
    /// What the condition means for the node.
    #[must_use]
    pub fn impact(self) -> Impact {
        self.class()
    }
}

impl Entry for Condition {
    fn code(&self) -> &'static str {
        self.reason().as_str()
    }

    fn kind(&self) -> Type {
        Type::Warning
    }

    fn fields(&self) -> Fields {
        self.field_values()
    }
}

declare! {
/// A current problem of a node. It is part of the node's record, so every node knows it.
Condition, ConditionReason, Impact;

"Conditions that clear themselves" {
    /// The node runs no pods and waits for an operator. Fix the cause; the condition clears when
    /// an operator ends maintenance.
    Maintenance: Failure { cause: String } = "maintenance: {cause}";
    /// The machine's clock differs from its peers' by more than 30 s. Clears when they agree.
    ClockSkew: Failure { difference: String, effect: String }
        = "the clock is {difference}; {effect}; give the nodes a time server \
           (docs/guides/repairs.md)";
    /// The other nodes refuse this one. Clears when it has valid credentials.
    NodeRejected: Failure { peer: String, cause: String }
        = "node {peer} rejects this node: {cause}; give it new credentials \
           (docs/guides/repairs.md)";
    /// This node refuses another machine. Clears three minutes after its last attempt.
    PeerRejected: Limitation { node: String, address: String, cause: String }
        = "rejected node {node} at {address}: {cause}; switch it off, or give it new credentials \
           (docs/guides/repairs.md)";
    /// Node settings are invalid here, or were reverted. Clears when they are corrected.
    NodeSettingsFailed: Failure { error: String }
        = "node settings are not in effect: {error}; see `quelea node settings`";
    /// Pods that need the path are placed elsewhere. Create it, or remove the grant.
    HostPathMissing: Limitation { path: String }
        = "the granted host path {path} is missing on this node; create it, or remove the grant";
    /// Pods that need the interface are placed elsewhere. Correct its name, or remove the grant.
    InterfaceMissing: Limitation { interface: String }
        = "the granted network interface {interface} is missing on this node; correct or remove \
           the grant";
    /// Pods that need the tool are placed elsewhere. Install it, or remove the grant.
    HostToolMissing: Limitation { path: String }
        = "the granted host tool {path} is missing on this node; install it, or remove the grant";
    /// Pods that need the device are placed elsewhere. Load its driver, or remove the grant.
    DeviceMissing: Limitation { device: String, path: String }
        = "the granted device {device} is missing: {path} does not exist; load its driver, or \
           remove the grant";
    /// Pods that need the device are placed elsewhere. Correct the grant.
    DeviceInvalid: Limitation { device: String, path: String, max: u64 }
        = "the granted device {device} is invalid: {path} is not a device file, or a directory \
           under /dev with 1 to {max} device files; correct the grant";
    /// Pods that need the profile are placed elsewhere. Correct the file.
    SeccompProfileInvalid: Limitation { profile: String, path: String, error: String }
        = "cannot load the seccomp profile {profile} from {path}: {error}; pods that need it are \
           placed elsewhere; correct the file";
    /// PID 1 found a fault while booting. Clears when the machine boots without it.
    BootFault: Failure { error: String } = "boot: {error}";
    /// A boot partition cannot be read or written, or its default slot does not boot. `quelea
    /// node upgrade` writes a slot anew. Clears when a retry succeeds, or the default slot runs.
    BootDiskFailed: Failure { error: String } = "boot partition: {error}";
    /// One disk of the state mirror has failed or is missing. Clears when another is rebuilt.
    MirrorDegraded: Failure { state: String } = "only one disk of the state mirror is current; {state}";
    /// A pool is missing, has failed or does not answer, and its volumes wait. Clears when it is
    /// back, or after `quelea node pool rm`.
    PoolOffline: Failure { error: String } = "{error}; see `quelea node pool ls`";
    /// One disk of a pool's mirror has failed or is missing. Clears when another is rebuilt.
    PoolDegraded: Failure { pools: String }
        = "only one disk of the mirror of {pools} is current; see `quelea node pool ls`";
    /// Less than a tenth of a pool's space or inodes is free. Clears when an eighth is.
    PoolFilling: Failure { pools: String } = "{pools} is almost full; delete or move volumes";
    /// A pool of `rack.toml` cannot be made. Clears when its disks are there and blank.
    PoolPending: Limitation { class: String, error: String } = "cannot make the pool {class} of rack.toml: {error}";
    /// NVMe's critical warning or SATA's SMART status, of a disk with the node's state. Move its
    /// volumes with `quelea node drain`, or replace that disk of a mirror. Clears with the warning.
    StateDiskFailing: Failure { disk: String, warning: String }
        = "the state disk {disk} is failing: {warning}; the node gets no new volumes; replace the disk";
    /// The same of another disk.
    DiskFailing: Failure { disk: String, warning: String } = "the disk {disk} is failing: {warning}";
    /// The memory's ECC reports errors. Corrected ones clear after a day, the others at a reboot.
    MemoryErrors: Failure { errors: String }
        = "the memory has had {errors}; `quelea node console` names the module to replace";
    /// A sensor is within 5 °C of its critical limit. Clears when it has cooled by 3 °C.
    TemperatureHigh: Failure { sensor: String, limit: u64 }
        = "{sensor} has reached {limit} °C; check the fans and the airflow";
    /// The BMC reports a fault of a fan, a power supply, a drive, the memory or a temperature.
    /// Clears with its sensor; a logged memory error clears after a day, or with the BMC's log.
    HardwareFault: Failure { part: String, sensor: String, state: String }
        = "the BMC reports a {part} fault: {sensor}, {state}; check or replace that part";
    /// A machine that boots Quelea has no watchdog, and `quelea.watchdog` is not `off`.
    WatchdogMissing: Limitation {}
        = "the machine has no watchdog, and stays down if it hangs; enable one in its firmware";
    /// A port has lost its link five times in ten minutes, and since the last change of card
    /// settings. Clears when that has stopped.
    LinkFlapping: Failure { port: String }
        = "the port {port} keeps losing its link; check its cable and transceiver";
    /// A port of a bond is down, or is not in the bond's LACP group. Clears when it is back.
    BondDegraded: Failure { bond: String, cause: String } = "the bond {bond} is degraded: {cause}";
    /// A network, storage or USB controller has no driver or no firmware in the boot image.
    DriverMissing: Limitation { device: String, cause: String } = "{device}: {cause}";
    /// `network` of `rack.toml` does not fit the machine, or has cut it off from its flock. Clears
    /// with `quelea flock rack apply` of settings that work.
    NetworkSettingsFailed: Failure { error: String } = "`network` of rack.toml is not in effect: {error}";
    /// `install` of `rack.toml` finds no blank disk or no boot files. It is retried every minute.
    InstallPending: Limitation { error: String } = "not installed: {error}";
    /// The boot server for other machines has ended. It is started again every minute.
    NetbootServerFailed: Limitation { error: String }
        = "this node cannot boot other machines: {error}";
    /// The node's copy of `rack.toml` has keys of a newer build. Clears with `quelea flock rack
    /// apply`.
    RackFileInvalid: Limitation { error: String } = "the node's rack.toml is ignored: {error}";
    /// A CDI device spec is invalid or names a missing file. Clears when the spec is corrected.
    DeviceSpecInvalid: Failure { error: String }
        = "invalid CDI device spec: {error}; correct the spec file";
    /// The multicast socket cannot be bound; seeds in `join` still work. Clears when a restarted
    /// agent can bind it.
    DiscoveryUnavailable: Limitation { error: String }
        = "multicast discovery of other nodes is disabled: {error}; the addresses in the `join` \
           setting still work";
    /// The node has never reached another one. Clears when it joins.
    JoinPending: Limitation {}
        = "no node in `join` answers: check that one runs, and that UDP port 7400 is open. If this \
           node's credentials are older than the last `quelea flock key rotate`, forget it and add \
           it again";
    /// Almost no space is left on the state disk. Clears when space is freed.
    DiskFull: Limitation { size_bytes: u64, reserve_bytes: u64 }
        = "the node's disk is full: less than {reserve} of {total} is free; see `quelea volume \
           ls` and `quelea image ls`", reserve = size(*reserve_bytes), total = size(*size_bytes);
    /// Almost no inodes are left on the state disk, so few files can be created. Clears when files
    /// are deleted.
    DiskOutOfInodes: Limitation { inodes: u64, reserve_inodes: u64 }
        = "the node's disk is full: fewer than {reserve_inodes} of its {inodes} inodes are free; \
           delete files in volumes or elsewhere on that disk";
    /// The flock has replicated volumes, and this node can at most be their witness. Clears when
    /// a restarted agent finds the cause gone.
    ReplicationUnavailable: Limitation { error: String }
        = "this node gets no copies of replicated volumes: {error}";
    /// UDP port 7403 is in use, or no process can be started. Clears when a retry succeeds or
    /// another node is elected.
    GatewayFailed: Failure { error: String }
        = "this node cannot serve as a gateway to other sites: {error}; this is retried until it \
           succeeds or another node is elected";
    /// A node in maintenance cannot open its gossip log. Check the disk. Clears when a restarted
    /// agent can open the log.
    GossipLogUnavailable: Failure { error: String }
        = "cannot open the gossip log: {error}; cluster state is kept in memory only; check the \
           disk, then restart the agent";
    /// Cluster state does not reach the disk. Check the disk. Clears when a new log is written.
    GossipLogFailed: Failure { error: String }
        = "cannot write cluster state to the gossip log on disk: {error}; check the disk";
    /// The kernel refuses the firewall rules, forwarding or `mesh0`. Clears when a repair succeeds.
    HostNetworkFailed: Failure { error: String }
        = "pods cannot reach this host or external addresses: {error}; the agent keeps trying to \
           repair the host's network configuration";
    /// A disk was cloned, or two machines boot one image. Clears 60 s after the other machine was
    /// last seen.
    NodeNameConflict: Failure { node: String, address: String }
        = "another machine at {address} also uses the node name {node} (a cloned disk or a shared \
           boot image); give one of them its own credentials with `quelea node init`";
    /// The path to these nodes drops packets of the minimum MTU. Clears when it carries them.
    PathMtuTooSmall: Failure { mtu: u64, nodes: String }
        = "packets of {mtu} bytes do not reach {nodes}, but smaller ones do, so large packets \
           between pods are lost; raise the MTU of the network path";
    /// Two live nodes cannot use a port between them, and the fault is probably at this one. The
    /// alert of the same name fires. Clears when the port answers.
    PortUnreachable: Limitation { from: String, to: String, port: String, effect: String, cause: String }
        = "packets from {from} do not reach {port} of {to}, so {effect}; {cause}";
    /// The kernel refuses the rules for published ports. They are retried after 5 s to 5 min;
    /// clears when a retry succeeds.
    PortRulesFailed: Failure { ports: u64, error: String, retry_s: u64 }
        = "cannot install firewall rules for {ports} published ports: {error}; the previous rules \
           stay in place; retrying every {retry_s} s";
    /// An older app or a host program has an app's port or host name, or the ingress fails. The
    /// message lists `APP is not reached by this node: CAUSE`. Clears when the conflict ends.
    PortConflict: Limitation { conflicts: String } = "{conflicts}";
    /// Another machine uses a floating address, or the kernel or the address hook fails. Clears
    /// when that ends, or when the address is removed.
    FloatingAddressFailed: Failure { address: String, error: String }
        = "cannot hold the floating address {address}: {error}; change it with `quelea ingress set`";
    /// A router does not get this node's announcements. `state` is BIRD's.
    BgpSessionDown: Failure { peer: String, state: String }
        = "no BGP session with {peer} ({state}); check the router, `quelea node settings` and `quelea logs quelea-system/bgp`";
    /// The router notices a silent node only after BGP's hold time of 9 s.
    BfdDown: Limitation { peer: String }
        = "BFD with {peer} is down; enable it on the router, and let UDP 3784 pass from any source port, or set the node's `ip_local_port_range` to begin at 49152";
    /// BGP is on, but no router is told of the floating addresses.
    BgpWithoutPeers: Failure {}
        = "no node has a BGP peer, so the floating addresses are unreachable; set `bgp.peers` with `quelea node set`";
    /// A published port is not served to IPv6 clients. It is retried every 5 s.
    Ipv6PortsFailed: Limitation { error: String }
        = "published ports are not open for IPv6: {error}";
    /// Images or volumes have used the disk's reserve, so no images are fetched. Clears when space
    /// is freed.
    DiskPressure: Limitation { error: String }
        = "low disk space: {error}; no images are fetched until space is freed";
    /// Files of a terminated pod or a deleted volume are set aside, and still take disk space. The
    /// usual causes are a mount, `chattr +i` and a failing disk. Clears when a retry deletes them.
    FileCleanupFailed: Failure { path: String, error: String }
        = "cannot delete {path}, which a terminated pod or a deleted volume has left: {error}; fix \
           the cause; this is retried every 30 s";
    /// The node exceeds its quota of records, or a record is too large. Clears when the records
    /// are written.
    RecordsRejected: Failure { records: u32 }
        = "{records} updates from this node cannot be written to the cluster state, so other \
           nodes have outdated data; see `quelea events --reason RecordWriteFailed`";
    /// A machine was cloned, or its vendor set no unique UUID. Clears when only one is alive.
    DuplicateMachineUuid: Failure { uuid: String, nodes: String }
        = "machine UUID {uuid} is also used by node {nodes}; if a machine was cloned, give it its \
           own UUID";
    /// A background task has failed six times in a row; the alert `TaskFailing` fires. Clears when
    /// a retry succeeds.
    TaskFailing: Limitation { task: String, error: String }
        = "the background task {task} keeps failing: {error}; it is retried automatically";
    /// A run of a background task takes far too long; the alert `TaskFailing` fires. Clears when
    /// the run ends.
    TaskStuck: Limitation { task: String }
        = "the background task {task} is stuck; check the node's disks and network mounts, or \
           restart the agent";
    /// A pod, an app or a client fills one of the node's [shared limits](limits.md). The alert of
    /// the same name fires. Clears a minute after the last refusal.
    LimitReached: Limitation { limit: String, holder: String, effect: String, advice: String }
        = "{holder} has reached the limit {limit}: {effect}; {advice}";
    /// No live node matches the `nodes` or `address` of a published port. It is shown only by
    /// `quelea status`, and clears when a node matches.
    PortUnpublished: Limitation { app: String, error: String } = "{app}: {error}";
}

"Conditions that last until the agent restarts" {
    /// The machine has no cgroup v2 hierarchy. Mount one at `/sys/fs/cgroup`.
    CgroupsUnavailable: Limitation {}
        = "no cgroup v2: pods run without resource limits and are stopped by signals; mount cgroup \
           v2 at /sys/fs/cgroup, then restart the agent";
    /// Controllers are disabled in the kernel, or not delegated to the agent. Enable them.
    CgroupControllersMissing: Limitation { path: String, controllers: String }
        = "cgroup v2 at {path} lacks the controllers {controllers}: their limits are not enforced; \
           enable or delegate the controllers, then restart the agent";
    /// The kernel is older than the oldest supported one. Upgrade it.
    KernelTooOld: Limitation { error: String }
        = "unsupported kernel: {error}; upgrade the kernel";
    /// The kernel cannot mount image layers from files, or `images.unpack_layers` is set.
    ImageLayersUnpacked: Limitation {}
        = "images are unpacked into directories, which is slower and needs twice the disk space; \
           Linux 6.12 or later mounts them directly";
    /// No spec can refer to a label, disk class or device of `node.toml`, or a value there is
    /// clamped. Correct it.
    InvalidNodeSetting: Limitation { error: String }
        = "invalid setting in node.toml: {error}; correct it, then restart the agent";
    /// The clean-up at start failed. Unmount the leftovers, or reboot.
    MountCleanupFailed: Limitation { error: String }
        = "cannot unmount the file systems of terminated pods: {error}; unmount them by hand, or \
           reboot";
    /// The clean-up at start failed; the files still take disk space.
    LayerCleanupFailed: Limitation { error: String }
        = "cannot delete the writable layers of terminated pods: {error}; their files still take \
           disk space";
    /// Processes, mounts or files of a terminated pod remain. Other pods are not affected.
    PodCleanupFailed: Failure { error: String }
        = "a terminated pod was not cleaned up: {error}; fix the cause, then restart the agent";
    /// A volume operation that a crash interrupted cannot be completed. Check the disk.
    VolumeRecoveryFailed: Failure { error: String }
        = "volume recovery failed: {error}; an interrupted volume operation is unfinished; check \
           the disk, then restart the agent";
    /// The state disk has no enforced project quotas, so a volume can exceed its `size`.
    VolumeSizeNotEnforced: Limitation { cause: String }
        = "volume size limits are not enforced: {cause}; a volume can grow beyond its `size`";
    /// The state directory is not writable. History, events and audit log are lost at a reboot.
    JournalUnavailable: Failure { error: String }
        = "app history and the audit log are not saved to disk: {error}; make the state directory \
           writable, then restart the agent";
    /// The node has no addresses for pods, because every subnet of the pod range has a node.
    PodSubnetsExhausted: Limitation { range: String, subnets: u64 }
        = "all {subnets} node subnets of the pod range {range} are allocated, so this node gets \
           none for its pods; remove dead nodes with `quelea node forget`";
    /// The node may get another pod subnet after a restart. Check the disk.
    PodSubnetNotSaved: Limitation { path: String, error: String }
        = "cannot save the node's pod subnet to {path}: {error}; the node may get another subnet \
           after a restart; check the disk";
    /// The firewall cannot be installed, so pods get no route to the host. Load the kernel modules.
    EgressUnavailable: Failure { error: String }
        = "pods cannot reach addresses outside the flock, and this host cannot reach pods: \
           {error}; check that the kernel has nf_tables with ct, fib, masq, nat and reject";
    /// The host's side of the pod network cannot be set up. No pod runs on the node. Clears when a
    /// retry succeeds.
    PodNetworkFailed: Failure { error: String }
        = "cannot set up the pod network: {error}; no pod runs on this node; the agent keeps \
           trying";
    /// The kernel lacks IPv6 or a sysctl. Pods run without it.
    PodNetworkFeatureMissing: Limitation { error: String }
        = "a pod network feature is unavailable: {error}; pods run without it";
    /// A network of the host overlaps the pod range. Remove the route, or use another range.
    PodRangeRouteConflict: Limitation { route: String, range: String }
        = "the host route {route} overlaps the pod range {range}: pods with addresses in that \
           route are unreachable from this node; remove the route, or use another pod range";
    /// A thread cannot be started. Changes that other programs make are not repaired.
    FirewallWatchFailed: Limitation { error: String }
        = "cannot start monitoring the host firewall: {error}; changes by other programs are not \
           repaired; restart the agent";
    /// The process that carries the pods' packets cannot be started. Clears when one runs.
    OverlayUpdateFailed: Failure { error: String }
        = "the overlay process is not running: {error}; pods on this node have no network; see \
           `quelea node logs`";
    /// It comes and goes with `OverlayUpdateFailed`.
    ServiceUpdateFailed: Failure { error: String }
        = "cannot update the service routing table: {error}; see `quelea node logs`";
    /// It comes and goes with `OverlayUpdateFailed`.
    NetworkPolicyFailed: Failure { error: String }
        = "cannot apply network policies: {error}; see `quelea node logs`";
    /// Pods on the node cannot resolve names.
    DnsFailed: Failure { error: String }
        = "cannot start the DNS server for pods: {error}; pods on this node cannot resolve names; \
           fix the cause, then restart the agent";
    /// The node serves no host names.
    IngressFailed: Failure { error: String }
        = "cannot start the ingress: {error}; this node serves no host names; fix the cause, then \
           restart the agent";
    /// The image store cannot be read, so unused images are not removed. Check the disk.
    ImageScanFailed: Limitation { error: String }
        = "cannot list the image store for garbage collection: {error}; unused images are not \
           removed; check the disk, then restart the agent";
    /// No pod starts or is torn down on the node.
    WorkerStopped: Failure {}
        = "the agent's worker thread has stopped, so pods cannot start; restart the agent";
    /// No image is fetched to the node.
    ImageFetcherStopped: Failure {}
        = "the agent's image fetch thread has stopped; restart the agent";
    /// The disk usage of containers is not checked against their limits.
    DiskMonitorStopped: Limitation {}
        = "disk usage monitoring of containers has stopped; restart the agent";
}
}
