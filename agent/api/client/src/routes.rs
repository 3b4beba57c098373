//! The table of API routes. The router, the clients, the access checks, the audit log and
//! `docs/reference/api.md` all derive from it.
//!
//! Each row yields a [`Route`] and a function that builds its path, such as `app("shop", "web")`.
//! Arguments are inserted as they are; see [`crate::escape`]. A new row does not compile until the
//! agent has a handler for it.

#[cfg(test)]
mod page;

use std::fmt::Display;

use hyper::Method;
use records::Verb;

/// The callers that may use a route. Root on the unix socket passes every operator's check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nodes and operators. The handler restricts it further.
    Member,
    /// Any operator. The handler filters the response or checks the request by their grants.
    Operator,
    /// Like [`Self::Operator`], and also keys that may only scrape metrics.
    Scraper,
    /// Operators who may read the path's `namespace`, or the whole flock if it has none.
    Read,
    /// Like [`Self::Read`], except keys that may not read logs.
    Logs,
    /// Operators with this grant in the path's `namespace`, or in the whole flock if it has none.
    Grant(Verb),
    /// Machines that present an invite instead of a certificate.
    Invite,
    /// Served by a machine that belongs to no flock yet.
    Unadopted,
}

/// The audit log's entry for a successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    Never,
    /// The entry depends on the body, so the handler provides it.
    ByHandler,
    /// A verb and a subject. The subject may use the path's parameters, and `{self}` for the node.
    Entry(&'static str, &'static str),
}

macro_rules! routes {
    ($(
        $section:literal {$(
            #[doc = $doc:literal]
            $route:ident, $function:ident($($parameter:ident),*): $method:ident $pattern:literal,
            $access:expr, $audit:expr, $request:literal => $response:literal;
        )*}
    )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Route {
            $($(#[doc = $doc] $route,)*)*
        }

        impl Route {
            pub const ALL: &[Self] = &[$($(Self::$route,)*)*];

            #[must_use]
            pub const fn method(self) -> Method {
                match self { $($(Self::$route => Method::$method,)*)* }
            }

            /// The path, with its parameters in braces.
            #[must_use]
            pub const fn pattern(self) -> &'static str {
                match self { $($(Self::$route => $pattern,)*)* }
            }

            #[must_use]
            pub const fn access(self) -> Access {
                use Access::*;
                match self { $($(Self::$route => $access,)*)* }
            }

            #[must_use]
            pub const fn audit(self) -> Audit {
                use Audit::*;
                match self { $($(Self::$route => $audit,)*)* }
            }

            /// Section, summary, request and response for `docs/reference/api.md`.
            #[cfg(test)]
            fn documentation(self) -> [&'static str; 4] {
                match self { $($(Self::$route => [$section, $doc, $request, $response],)*)* }
            }
        }

        $($(
            #[doc = $doc]
            #[must_use]
            #[allow(clippy::useless_format, reason = "some paths have no parameters")]
            pub fn $function($($parameter: impl Display),*) -> String {
                format!($pattern, $($parameter = $parameter),*)
            }
        )*)*
    };
}

routes! {
    "Apps and records" {
        /// Lists apps. `selector` has conditions on labels, such as `tier=front,env!=test`.
        Apps, apps(): GET "/v1/apps", Operator, Never, "?namespace ?app ?selector" => "[App]";
        /// Returns an app with its spec.
        App, app(namespace, app): GET "/v1/apps/{namespace}/{app}", Read, Never, "" => "AppDetail";
        /// Explains why an app is not in its desired state.
        Why, why(namespace, app): GET "/v1/apps/{namespace}/{app}/why", Read, Never, "" => "Why";
        /// Lists the versions of an app that this node has, oldest first.
        AppHistory, app_history(namespace, app): GET "/v1/apps/{namespace}/{app}/history",
            Read, Never, "" => "Records";
        /// Lists the releases of a namespace that are under way, and some that have ended.
        Releases, releases(namespace): GET "/v1/releases/{namespace}", Read, Never, "" => "Releases";
        /// Lists the mounted secrets and configs that an app's pods on this node have changed.
        ChangedFiles, changed_files(namespace, app): GET "/v1/apps/{namespace}/{app}/changed-files",
            Read, Never, "" => "[ChangedFile]";
        /// Streams changes of apps, one JSON value per line, from the cursor `since`.
        Watch, watch(): GET "/v1/watch", Operator, Never, "?namespace ?app ?since" => "News";
        /// Lists the service addresses that are in use: all, or those in the /24 of `near`.
        Addresses, addresses(): GET "/v1/addresses", Operator, Never, "?near" => "[string]";
        /// Lists signed cluster state entries whose keys begin with `prefix` and follow `after`.
        Records, records(): GET "/v1/records", Operator, Never, "?prefix ?after" => "Records";
        /// Stores a change that `quelea` created and signed, if the signer's permissions allow it.
        Submit, submit(): POST "/v1/records",
            Operator, ByHandler, "?restore a signed record" => "SubmitResponse";
        /// Reports what deploying an app spec would change. Needs `deploy` in its namespace.
        Plan, plan(): POST "/v1/plan", Operator, Never, "an app spec" => "the planned changes";
        /// Lists what the nodes grant to a namespace, and the addresses that it can take.
        Offers, offers(namespace): GET "/v1/plan/offers/{namespace}", Read, Never, "" => "Offers";
        /// Lists the data directories of database servers below a host path that this node grants.
        HostDatabases, host_databases(namespace): GET "/v1/plan/databases/{namespace}",
            Read, Never, "?path" => "[HostDatabase]";
        /// Refuses specs that reach beyond the caller's rights or a disk quota. It changes nothing.
        CheckSpecs, check_specs(): POST "/v1/plan/check", Operator, Never, "[PlannedApp]" => "null";
    }
    "Pods" {
        /// Lists the pods of the flock.
        Pods, pods(): GET "/v1/pods", Operator, Never, "?namespace ?app ?selector" => "[Pod]";
        /// Returns a pod of this node with its containers.
        Pod, pod(namespace, pod): GET "/v1/pods/{namespace}/{pod}", Read, Never, "" => "PodDetail";
        /// Streams the logs of a pod of this node.
        Logs, logs(namespace, pod): GET "/v1/pods/{namespace}/{pod}/logs",
            Logs, Never, "?container ?tail ?since ?follow ?claim" => "text";
        /// Resolves a name as a pod of this node would.
        Lookup, lookup(namespace, pod): GET "/v1/pods/{namespace}/{pod}/lookup",
            Read, Never, "?name" => "Lookup";
        /// Lists the ended pods of this name or app whose logs this node has, newest first.
        EndedPods, ended_pods(namespace, pod): GET "/v1/ended/{namespace}/{pod}",
            Read, Never, "" => "[TerminatedPod]";
        /// Runs a program in a container of this node, or holds the `lease` of a one-off pod.
        Exec, exec(namespace, pod): POST "/v1/pods/{namespace}/{pod}/exec",
            Grant(Verb::Exec), Entry("exec", "pod/{namespace}/{pod}"),
            "?standby ?lease Exec" => "HTTP 101 upgrade";
        /// Copies files out of a container of this node, or `into` it, as a tar in exec frames.
        Copy, copy(namespace, pod): POST "/v1/pods/{namespace}/{pod}/copy",
            Grant(Verb::Exec), Entry("copy", "pod/{namespace}/{pod}"),
            "?path ?container ?into" => "HTTP 101 upgrade";
        /// Runs a tool image in the network and process namespaces of a container of this node.
        DebugPod, debug_pod(namespace, pod): POST "/v1/pods/{namespace}/{pod}/debug",
            Grant(Verb::Debug), Entry("debug", "pod/{namespace}/{pod}"),
            "DebugRequest" => "HTTP 101 upgrade";
        /// Attaches to the streams of a container of this node.
        Attach, attach(namespace, pod): POST "/v1/pods/{namespace}/{pod}/attach",
            Grant(Verb::Exec), Entry("attach", "pod/{namespace}/{pod}"),
            "?container" => "HTTP 101 upgrade";
        /// Connects to a TCP port of a pod of this node.
        Forward, forward(namespace, pod, port): POST "/v1/pods/{namespace}/{pod}/forward/{port}",
            Grant(Verb::Exec), Entry("forward", "pod/{namespace}/{pod}"), "" => "HTTP 101 upgrade";
    }
    "Images" {
        /// Lists images.
        Images, images(): GET "/v1/images", Operator, Never, "" => "[Image]";
        /// Imports an image into this node's store. `quelea` names it in a second request.
        ImportImage, import_image(): POST "/v1/images",
            Grant(Verb::Image), Entry("import", "node/{self}"),
            "?reference ?file a tar of an OCI layout or of `docker save`" => "Image";
        /// Returns the image that a reference names.
        ResolveImage, resolve_image(): GET "/v1/images/resolve",
            Operator, Never, "?reference" => "Image";
        /// Checks this node's copy of an image against its digests.
        VerifyImage, verify_image(): POST "/v1/images/verify",
            Grant(Verb::Image), Entry("verify", "node/{self}"), "?reference" => "VerifyResponse";
        /// Restores an image from a backup, or lists its missing blobs.
        RestoreImage, restore_image(): POST "/v1/images/restore",
            Grant(Verb::Image), ByHandler, "an image record" => "RestoreResponse";
        /// Uploads one blob of a backup.
        RestoreBlob, restore_blob(kind, digest, size):
            PUT "/v1/images/restore/{kind}/{digest}/{size}",
            Grant(Verb::Image), Never, "the blob" => "RestoreResponse";
        /// Registers the image with a project's read-only files, or lists its missing blobs.
        AddContent, add_content(namespace): POST "/v1/content/{namespace}",
            Grant(Verb::Deploy), ByHandler, "an image record" => "RestoreResponse";
        /// Uploads one blob of such an image.
        ContentBlob, content_blob(namespace, kind, digest, size):
            PUT "/v1/content/{namespace}/{kind}/{digest}/{size}", Grant(Verb::Deploy),
            Entry("upload", "content/{namespace}/{digest}"), "the blob" => "RestoreResponse";
        /// Downloads a blob. Status 202 names another node to download it from.
        Blob, blob(kind, digest, size): GET "/v1/blobs/{kind}/{digest}/{size}",
            Member, Never, "?next" => "the blob, or BlobProgress";
        /// Has this node pull a blob from its registry. Status 202 reports progress.
        Pull, pull(manifest, kind, digest): GET "/v1/pulls/{manifest}/{kind}/{digest}",
            Member, Never, "?next" => "the blob, or BlobProgress";
    }
    "Volumes" {
        /// Lists this node's volumes, also `lost` ones, or `mounted` replicated and network ones.
        Volumes, volumes(): GET "/v1/volumes", Operator, Never, "?mounted ?lost ?retired" => "[Volume]";
        /// Lists the nodes that have a replica's volumes, or with the slot `named` a named volume.
        Volume, volume(namespace, app, slot): GET "/v1/volumes/{namespace}/{app}/{slot}",
            Read, Never, "" => "FilesOf";
        /// Deletes a replica's volumes on this node. With `now`, no copy is kept.
        DeleteVolume, delete_volume(namespace, app, slot):
            DELETE "/v1/volumes/{namespace}/{app}/{slot}",
            Grant(Verb::Deploy), Entry("delete", "volume/{namespace}/{app}.{slot}"), "?now" => "";
        /// Deletes one numbered copy of a replica's volumes, or of a named volume, on this node.
        PruneVolume, prune_volume(namespace, app, slot, number):
            DELETE "/v1/volumes/{namespace}/{app}/{slot}/kept/{number}",
            Grant(Verb::Deploy), Entry("prune", "volume/{namespace}/{app}.{slot}"), "" => "null";
        /// Starts moving a replica's volumes from this node to another.
        MoveVolume, move_volume(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/move",
            Grant(Verb::Deploy), Entry("move", "volume/{namespace}/{app}.{slot}"),
            "MoveFiles" => "MoveFiles";
        /// Copies a replica's volumes to a node or host directory; `wait` ties it to the request.
        CopyVolume, copy_volume(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/copy",
            Grant(Verb::Deploy), Entry("copy", "volume/{namespace}/{app}.{slot}"),
            "?wait CopyFiles" => "";
        /// Streams a consistent copy of a replica's volumes, for another site.
        ExportVolume, export_volume(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/export",
            Grant(Verb::Deploy), Entry("export", "volume/{namespace}/{app}.{slot}"),
            "CopyFiles" => "a stream of files";
        /// Stores volumes that another site exported as a copy on this node.
        ImportVolume, import_volume(namespace, app, slot):
            PUT "/v1/volumes/{namespace}/{app}/{slot}/import",
            Grant(Verb::Deploy), Entry("import", "volume/{namespace}/{app}.{slot}"),
            "?from ?volume ?bytes a stream of files" => "";
        /// Streams one volume of any kind, or its copy with the number `kept` or at `path`.
        ExportVolumeTar, export_volume_tar(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/tar",
            Grant(Verb::Deploy), Entry("export", "volume/{namespace}/{app}.{slot}"),
            "?volume ?kept ?path" => "a tar";
        /// Fills one volume of any kind, which must be empty unless `replace` is set.
        ImportVolumeTar, import_volume_tar(namespace, app, slot):
            PUT "/v1/volumes/{namespace}/{app}/{slot}/tar",
            Grant(Verb::Deploy), Entry("import", "volume/{namespace}/{app}.{slot}"),
            "?volume ?replace a tar" => "VolumeEpoch";
        /// Restores a replica's volumes from a copy on this node.
        RestoreVolume, restore_volume(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/restore",
            Grant(Verb::Deploy), Entry("restore", "volume/{namespace}/{app}.{slot}"),
            "RestoreFiles" => "RestoreFiles";
        /// Lists the volumes that would be lost with a node; with `unused`, also of deleted apps.
        NodeVolumes, node_volumes(name): GET "/v1/nodes/{name}/files",
            Read, Never, "?unused" => "[FilesOf]";
        /// Lists the named volumes of the flock.
        NamedVolumes, named_volumes(): GET "/v1/named-volumes",
            Operator, Never, "" => "[NamedVolume]";
        /// Reports where named volumes are or should be created. Needs `deploy` for each.
        PlaceVolumes, place_volumes(): POST "/v1/named-volumes/place",
            Operator, Never, "PlaceVolumes" => "[VolumeLocation]";
        /// Creates a named volume on this node. `quelea` signs its record in a second request.
        CreateVolume, create_volume(namespace, name): POST "/v1/named-volumes/{namespace}/{name}",
            Grant(Verb::Deploy), Entry("create", "volume/{namespace}/{name}"),
            "CreateVolume" => "VolumeEpoch";
        /// Measures a named volume, unless it is in use elsewhere or has to be repaired.
        VolumeUsage, volume_usage(namespace, name):
            GET "/v1/named-volumes/{namespace}/{name}/usage", Read, Never, "" => "bytes, or null";
        /// Lists the apps that write a named volume, and its parts that this node finds exclusive.
        VolumeWriters, volume_writers(namespace, name):
            GET "/v1/named-volumes/{namespace}/{name}/writers",
            Operator, Never, "" => "VolumeWriters";
        /// Streams a consistent copy of a named volume on this node.
        ExportTar, export_tar(namespace, name): POST "/v1/named-volumes/{namespace}/{name}/export",
            Grant(Verb::Deploy), Entry("export", "volume/{namespace}/{name}"), "" => "a tar";
        /// Fills a named volume on this node, which must be empty unless `replace` is set.
        ImportTar, import_tar(namespace, name): PUT "/v1/named-volumes/{namespace}/{name}/import",
            Grant(Verb::Deploy), Entry("import", "volume/{namespace}/{name}"),
            "?replace a tar" => "VolumeEpoch";
        /// Copies a named volume on this node into a replicated one, or back into a directory.
        ConvertVolume, convert_volume(namespace, name):
            POST "/v1/named-volumes/{namespace}/{name}/convert",
            Grant(Verb::Deploy), Entry("convert", "volume/{namespace}/{name}"),
            "ConvertVolume" => "Conversion";
        /// Runs e2fsck on a replicated volume that no pod uses.
        RepairVolume, repair_volume(namespace, name):
            POST "/v1/named-volumes/{namespace}/{name}/repair",
            Grant(Verb::Deploy), Entry("repair", "volume/{namespace}/{name}"),
            "" => "the end of its output, as a string";
        /// Checks that this node can use a storage class's server.
        TestClass, test_class(): POST "/v1/storage-classes/test",
            Grant(Verb::Node), Entry("test", "storage-class"), "TestClass" => "null";
        /// Creates a volume's place on the server of a class. `quelea` then signs its record.
        CreateNetworkFiles, create_network_files(class, namespace, name):
            PUT "/v1/storage-classes/{class}/volumes/{namespace}/{name}",
            Grant(Verb::Deploy), Entry("create", "volume/{namespace}/{name}"), "" => "NetworkFiles";
        /// Deletes the files of a deleted volume from the server of a class.
        DeleteNetworkFiles, delete_network_files(class, namespace, name):
            DELETE "/v1/storage-classes/{class}/volumes/{namespace}/{name}",
            Grant(Verb::Deploy), Entry("delete", "volume/{namespace}/{name}"), "" => "null";
    }
    "Backups" {
        /// Lists what is backed up, each with its last good backup.
        Backups, backups(): GET "/v1/backups", Operator, Never, "" => "Backups";
        /// Lists the volumes of this node of which no consistent backup can be made.
        BackupObstacles, backup_obstacles(): GET "/v1/backups/obstacles",
            Operator, Never, "" => "[BackupObstacle]";
        /// Lists all backups that the caller may read, oldest first. Deleted volumes have them too.
        AllSnapshots, all_snapshots(): GET "/v1/backups/snapshots",
            Operator, Never, "" => "[BackupSnapshot]";
        /// Lists the backups of the flock's state, oldest first.
        FlockSnapshots, flock_snapshots(): GET "/v1/backups/flock",
            Read, Never, "" => "[BackupSnapshot]";
        /// Lists the backups of a replica's volumes or of a named volume, oldest first.
        VolumeSnapshots, volume_snapshots(namespace, app, slot):
            GET "/v1/volumes/{namespace}/{app}/{slot}/backups",
            Read, Never, "" => "[BackupSnapshot]";
        /// Replaces a replica's volumes or a named volume on this node with a backup.
        RestoreBackup, restore_backup(namespace, app, slot):
            POST "/v1/volumes/{namespace}/{app}/{slot}/backups",
            Grant(Verb::Deploy), Entry("restore", "volume/{namespace}/{app}.{slot}"),
            "RestoreBackup" => "VolumeEpoch";
        /// Opens a repository from this node. With `create`, a missing one is initialised.
        InspectRepository, inspect_repository(): POST "/v1/backups/repository",
            Grant(Verb::Node), Entry("inspect", "backup"),
            "?create RepositoryAccess" => "RepositoryContent";
        /// Adds or removes a password of a repository.
        RepositoryKeys, repository_keys(): POST "/v1/backups/repository/keys",
            Grant(Verb::Node), Entry("rekey", "backup"), "ChangeRepositoryKeys" => "a key's id";
        /// Streams the `state` or the `images` of a backup of a flock's state.
        DownloadBackup, download_backup(snapshot, part):
            POST "/v1/backups/repository/{snapshot}/{part}",
            Grant(Verb::Node), Entry("export", "backup"), "RepositoryAccess" => "JSON, or a tar";
    }
    "Scheduling" {
        /// Lists namespaces with their quotas and reservations.
        Namespaces, namespaces(): GET "/v1/namespaces", Operator, Never, "" => "the namespaces";
        /// Forecasts what each node's death would do to its pods.
        Failover, failover(): GET "/v1/failover", Read, Never,
            "" => "the effect of each node's failure";
        /// Forecasts what each rack's loss would do to the flock, its apps and its volumes.
        RackFailover, rack_failover(): GET "/v1/failover/racks", Read, Never,
            "" => "the effect of each rack's loss";
        /// Lists the moves that would balance the flock.
        Rebalance, rebalance(): GET "/v1/rebalance",
            Read, Never, "?volumes" => "the proposed pod moves";
        /// Has a pod of this node replaced on another node.
        MovePod, move_pod(): POST "/v1/node/move",
            Grant(Verb::Node), Entry("rebalance", "node/{self}"),
            "the pod to move" => "the accepted pod move";
    }
    "Nodes" {
        /// Lists nodes.
        Nodes, nodes(): GET "/v1/nodes", Operator, Never, "" => "Nodes";
        /// Returns one node.
        Node, node(name): GET "/v1/nodes/{name}", Operator, Never, "" => "Node";
        /// Returns this node's status.
        Status, status(): GET "/v1/status", Member, Never, "" => "Status";
        /// Cordons, drains or uncordons this node.
        Availability, availability(): PUT "/v1/node/wish",
            Grant(Verb::Node), ByHandler, "Availability" => "Availability";
        /// Drains this machine, then powers it off, reboots or halts it.
        Power, power(): POST "/v1/node/power",
            Grant(Verb::Node), ByHandler, "PowerOrder" => "PowerOrder";
        /// Ends this node's maintenance mode, so that it runs pods again.
        Retry, retry(): POST "/v1/node/retry",
            Grant(Verb::Node), Entry("retry", "node/{self}"), "" => "Availability";
        /// Returns the tail of this machine's kernel log.
        Console, console(): GET "/v1/node/console", Logs, Never, "" => "Console";
        /// Returns the tail of the agent's log since the machine booted.
        AgentLog, agent_log(): GET "/v1/node/log", Logs, Never, "" => "Console";
        /// Runs a tool image as root on this node. It also needs the grant `node`.
        DebugNode, debug_node(): POST "/v1/node/debug",
            Grant(Verb::Debug), Entry("debug", "node/{self}"), "DebugRequest" => "HTTP 101 upgrade";
        /// Returns the settings that this node has besides `node.toml`.
        Settings, settings(): GET "/v1/node/settings", Read, Never, "" => "SettingsStatus";
        /// Returns what new settings of a target would lead to. It changes nothing.
        CheckSettings, check_settings(): POST "/v1/node/settings",
            Grant(Verb::Node), Never, "SettingsSource" => "SettingsStatus";
        /// Returns this machine's time. A node that cannot gossip gives its `key_epoch`.
        PeerStatus, peer_status(): GET "/v1/node/peer", Member, Never, "?key_epoch" => "PeerStatus";
        /// Gives this machine, which is in maintenance, its own name and credentials.
        Adopt, adopt(): POST "/v1/node/adopt",
            Grant(Verb::Node), Entry("adopt", "node/{self}"), "Adopt" => "AdoptAnswer";
        /// Verifies a boot image and boots this machine into it.
        Upgrade, upgrade(): POST "/v1/node/upgrade",
            Grant(Verb::Node), Entry("upgrade", "node/{self}"),
            "a signed boot image" => "UpgradeResponse";
        /// Returns this machine's disks and boot slots.
        MachineDetail, machine_detail(): GET "/v1/node/machine", Read, Never, "" => "MachineDetail";
        /// Installs, upgrades a boot slot, or wipes, replaces or repairs a disk.
        MachineOrder, machine_order(): POST "/v1/node/orders",
            Grant(Verb::Node), ByHandler, "a signed order, with boot files" => "OrderResponse";
        /// Returns this node's copy of `rack.toml`.
        Rack, rack(): GET "/v1/node/rack", Read, Never, "" => "RackFile";
        /// Replaces this node's copy of `rack.toml`.
        SetRack, set_rack(): PUT "/v1/node/rack",
            Grant(Verb::Node), Entry("configure", "node/{self}"), "RackFile" => "RackFile";
        /// Returns the state of this node's gossip keys, without secrets.
        Keys, keys(): GET "/v1/keys", Read, Never, "" => "the gossip keys' status";
        /// Internal to `quelea flock key rotate`: takes one step of the key rotation on this node.
        RotateKeys, rotate_keys(): POST "/v1/keys",
            Grant(Verb::Node), Entry("rotate", "keys/{self}"),
            "the key rotation step" => "the gossip keys' status";
        /// Internal to `quelea`: gives the gossip keys to administrators and for `ca.key`.
        RecoverKeys, recover_keys(): POST "/v1/keys/recover",
            Grant(Verb::Node), Entry("recover", "keys/{self}"),
            "the CA's signature for the caller's key" => "GossipKeys";
        /// Tunnels to another node. The caller's TLS ends there, where its grants are checked.
        Relay, relay(node): POST "/v1/relay/{node}", Operator, Never, "" => "HTTP 101 upgrade";
    }
    "Network" {
        /// Lists this node's overlay peers.
        NetPeers, net_peers(): GET "/v1/net/peers", Operator, Never, "" => "[NetPeer]";
        /// Tries the ports to and from the nearest peers, or to `node`. Needs the verb `node`.
        NetCheck, net_check(): POST "/v1/net/check", Member, Never, "?node" => "NetCheck";
        /// Has this node contact a new one, which may be unable to reach it.
        NetSeeds, net_seeds(): POST "/v1/net/seeds",
            Grant(Verb::Node), Entry("introduce", "node/{self}"), "array of gossip addresses" => "";
        /// Lists the connections to services that this node tracks.
        NetFlows, net_flows(): GET "/v1/net/flows", Operator, Never, "" => "[Flow]";
        /// Reports whether network policy lets a connection pass.
        NetTrace, net_trace(): GET "/v1/net/trace", Operator, Never, "?from ?to" => "Trace";
        /// Lists the joined sites, with their links and apps.
        Sites, sites(): GET "/v1/net/sites", Operator, Never, "" => "Sites";
        /// Lists published host names.
        Ingress, ingress(): GET "/v1/net/ingress", Operator, Never, "" => "[IngressRoute]";
        /// Returns the namespace that owns a host name; `null` if no app publishes it.
        HostOwner, host_owner(host): GET "/v1/net/hosts/{host}", Operator, Never, "" => "string";
        /// Returns the certificate of the flock's internal CA, in PEM.
        IngressAuthority, ingress_authority(): GET "/v1/net/ingress/authority",
            Operator, Never, "" => "string";
    }
    "Monitoring" {
        /// Lists this node's events from the cursor `since`. With `wait`, waits up to 15 s for one.
        Events, events(): GET "/v1/events", Operator, Never, "?since ?wait" => "[Event]";
        /// Lists this node's events of one namespace and of the flock.
        NamespaceEvents, namespace_events(namespace): GET "/v1/history/events/{namespace}",
            Operator, Never, "" => "[Event]";
        /// Returns this node's events and its copies; with `observations`, also what all nodes see.
        Timeline, timeline(): GET "/v1/timeline",
            Operator, Never, "?since_ms ?observations" => "Timeline";
        /// Lists the problems that this node sees; with `own`, those that no other node can see.
        Alerts, alerts(): GET "/v1/alerts", Operator, Never, "?own" => "[Alert]";
        /// Lists this node's audit log behind the time `after`, oldest first.
        AuditLog, audit_log(): GET "/v1/audit", Operator, Never, "?after" => "[Change]";
        /// Returns the resource usage of this node and its pods.
        Usage, usage(): GET "/v1/usage", Operator, Never, "" => "Usage";
        /// Returns this node's resource usage samples of the last day.
        History, history(): GET "/v1/history",
            Operator, Never, "?since ?until ?step ?prefix" => "[Series]";
        /// Returns this node's metrics.
        Metrics, metrics(): GET "/v1/metrics", Scraper, Never, "" => "Prometheus text";
        /// Lists the nodes as scrape targets.
        MetricsTargets, metrics_targets(): GET "/v1/metrics/targets",
            Scraper, Never, "" => "Prometheus HTTP service discovery";
    }
    "Adding machines" {
        /// Searches this node's links for machines that belong to no flock.
        Strangers, strangers(): GET "/v1/node/strangers", Read, Never, "" => "[Card]";
        /// Opens a tunnel through this node to a machine that has not joined a flock yet.
        RelayToStranger, relay_to_stranger(address): POST "/v1/node/strangers/{address}",
            Grant(Verb::Node), Entry("strangers", "node/{self}"), "" => "HTTP 101 upgrade";
        /// Tunnels the DHCP, TFTP and HTTP ports of one of this node's interfaces.
        Netboot, netboot(): POST "/v1/node/netboot",
            Grant(Verb::Node), Entry("netboot", "node/{self}"),
            "?interface ?http" => "HTTP 101 upgrade";
        /// Internal to `quelea boot serve`: accepts a TCP connection from a booting machine.
        NetbootConnection, netboot_connection(number): POST "/v1/node/netboot/{number}",
            Grant(Verb::Node), Entry("netboot", "node/{self}"), "" => "HTTP 101 upgrade";
        /// Returns the shell script that installs `quelead` and joins.
        JoinScript, join_script(ticket): GET "/join/{ticket}", Invite, Never, "" => "text";
        /// Downloads this node's `quelead`.
        JoinBinary, join_binary(ticket): GET "/join/{ticket}/quelead",
            Invite, Never, "" => "the quelead binary";
        /// Joins the calling machine to the flock with a single-use invite.
        Join, join(ticket): POST "/join/{ticket}", Invite, Never, "?address" => "Admission";
        /// Describes a machine that belongs to no flock.
        StrangerCard, stranger_card(): GET "/v1/stranger", Unadopted, Never, "" => "Card";
        /// Makes a machine that has not joined a flock yet a node of the caller's flock.
        AdoptStranger, adopt_stranger(): POST "/v1/adopt",
            Unadopted, Never, "Adopt" => "AdoptAnswer";
        /// Gives a machine with a locked disk its recovery key.
        UnlockDisk, unlock_disk(): POST "/v1/unlock",
            Unadopted, Never, "string" => "null";
    }
    "Between nodes" {
        /// Internal, between nodes: returns a secret's key, encrypted for the calling node.
        SecretKey, secret_key(namespace, name): GET "/v1/shares/{namespace}/{name}",
            Member, Never, "" => "the secret's key, encrypted for the caller";
        /// Internal, between nodes: stores copies of the calling node's latest events.
        EventCopies, event_copies(): POST "/v1/timeline", Member, Never, "events" => "null";
        /// Internal, between nodes: sends an alert or the heartbeat for a node that cannot.
        Notify, notify(): POST "/v1/alerts",
            Member, Never, "the alert, or null" => "why the receiver rejects it, or null";
        /// Internal, between nodes: a message among the voters of a replicated volume.
        ReplicaMessage, replica_message(set): POST "/v1/replicas/{set}",
            Member, Never, "a message" => "";
        /// Internal, between nodes: the blocks that a new copy of a replicated volume has to fetch.
        ReplicaBlocks, replica_blocks(set): GET "/v1/replicas/{set}/blocks",
            Member, Never, "" => "ranges of bytes";
        /// Internal, between nodes: describes a part of a replicated volume to its other copy.
        ReplicaDigests, replica_digests(set, at): GET "/v1/replicas/{set}/digests/{at}",
            Member, Never, "" => "digests";
        /// Internal, between nodes: announces a move or a copy of a replica's volumes.
        ExpectFiles, expect_files(namespace, app, slot):
            POST "/v1/files/{namespace}/{app}/{slot}/expect",
            Member, Never, "?epoch ?bytes ?copy the volumes' history" => "";
        /// Internal, between nodes: sends one round of the files of a volume move or copy.
        SendFiles, send_files(namespace, app, slot): PUT "/v1/files/{namespace}/{app}/{slot}/pass",
            Member, Never, "?epoch a stream of files" => "";
        /// Internal, between nodes: sends a volume's last files, and returns once they are on disk.
        SendLastFiles, send_last_files(namespace, app, slot):
            PUT "/v1/files/{namespace}/{app}/{slot}/last",
            Member, Never, "?epoch a stream of files" => "";
        /// Internal, between nodes: makes the receiving node the owner of a replica's volumes.
        TakeFiles, take_files(namespace, app, slot): POST "/v1/files/{namespace}/{app}/{slot}/take",
            Member, Never, "?epoch" => "";
        /// Internal, between nodes: has the receiving node keep a replica's volumes as a copy.
        KeepFiles, keep_files(namespace, app, slot): POST "/v1/files/{namespace}/{app}/{slot}/keep",
            Member, Never, "?epoch ?keep ?volume ?by_hand ?bytes" => "";
    }
}

impl Route {
    /// The parameters of `path`, which must match this route: each name with its braces, and its
    /// value as sent.
    pub fn parameters(self, path: &str) -> impl Iterator<Item = (&'static str, &str)> {
        self.pattern().split('/').zip(path.split('/')).filter(|(name, _)| name.starts_with('{'))
    }

    /// The namespace that `path` names, if this route has one.
    #[must_use]
    pub fn namespace(self, path: &str) -> Option<&str> {
        self.parameters(path).find(|(name, _)| *name == "{namespace}").map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_built_and_taken_apart() {
        let path = forward("shop", "web.0", 80);
        assert_eq!(path, "/v1/pods/shop/web.0/forward/80");
        assert_eq!(Route::Forward.namespace(&path), Some("shop"));
        assert_eq!(Route::Node.namespace(&node("n1")), None);
    }

    #[test]
    fn every_change_that_needs_a_grant_is_audited() {
        for &route in Route::ALL {
            let changes = matches!(route.access(), Access::Grant(_));
            // The image is audited when its last blob has arrived. A check changes nothing.
            let exempt = matches!(route, Route::RestoreBlob | Route::CheckSettings);
            assert!(!changes || exempt || route.audit() != Audit::Never, "{route:?}");
            let reads = matches!(route.access(), Access::Read | Access::Logs | Access::Scraper);
            assert!(!reads || route.method() == Method::GET, "{route:?}");
        }
    }
}
