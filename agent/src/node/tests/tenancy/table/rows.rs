//! Every spec key and API route, by what it can name outside its namespace.

use axum::http::Method;
use client::routes;
use records::Submission;
use sched::volume::VolumeRecord;

use super::Probe::{Filtered, Forbidden, ForbiddenBody, NotGranted, Other, Refused, Unqualified};
use super::{Row, Tenants, document, is_refused, private};

const MOUNT: &str = "mounts = [{ volume = 'v', path = '/v' }],";

pub(super) const ROWS: &[Row] = &[
    Row {
        names: "spec.app Submit Plan",
        rule: "refused: a record needs its verb in its own namespace",
        probes: &[Other(foreign_records)],
    },
    Row {
        names: "spec.before secrets.name container.secrets container.configs publish.tls \
                publish.client_ca publish.basic_auth",
        rule: "only names of the own namespace are valid",
        probes: &[
            Unqualified("before = ['NAME']", ""),
            Unqualified("", "secrets = [{ name = 'NAME' }],"),
            Unqualified("", "configs = [{ name = 'NAME' }],"),
            Unqualified("publish = [{ host = 'c.test', to = 80, tls = 'secret:NAME' }]", ""),
            Unqualified("publish = [{ host = 'c.test', to = 80, client_ca = 'config:NAME' }]", ""),
            Unqualified("publish = [{ host = 'c.test', to = 80, basic_auth = 'secret:NAME' }]", ""),
        ],
    },
    Row {
        names: "spec.labels allow.from allow.to NetTrace",
        rule: "they open no other app: `namespace` is always the app's own. A trace needs \
               one end that the key may read",
        probes: &[Other(policy_holds)],
    },
    Row {
        names: "container.image volume.image Images ResolveImage",
        rule: "an image that was pulled with another namespace's login is refused and not \
               listed",
        probes: &[Other(private_image)],
    },
    Row {
        names: "Blob Pull",
        rule: "refused for the blobs of such an image",
        probes: &[Forbidden],
    },
    Row {
        names: "service.apps publish.forward_auth",
        rule: "refused unless [the app admits it](#routes-to-other-apps)",
        probes: &[
            Refused(
                "service.apps = ['namespace == shop']\npublish = [{ host = 'c.test', to = 80 \
                 }]",
                "",
                "leads to shop/db",
            ),
            Refused(
                "service.apps = ['namespace == shop']\npublish = [{ port = 81, to = 80 }]",
                "",
                "leads to shop/db",
            ),
            Refused(
                "publish = [{ host = 'c.test', to = 80, forward_auth = 'http://db.shop' }]",
                "",
                "leads to shop/db",
            ),
        ],
    },
    Row {
        names: "service.external",
        rule: "refused for addresses of the pod network",
        probes: &[
            Refused("service.external = ['241.0.0.2']", "", "pod network"),
            Other(pod_address),
        ],
    },
    Row {
        names: "publish.host publish.path publish.match",
        rule: "refused unless [the owner shares the name](#host-names)",
        probes: &[
            Refused(
                "publish = [{ host = 'SHOP.test.', path = '/login', to = 80 }]",
                "",
                "belongs to namespace shop",
            ),
            Refused(
                "publish = [{ host = 'shop.test', match = 'exact', to = 80 }]",
                "",
                "belongs to namespace shop",
            ),
            Refused(
                "publish = [{ host = 'www.shop.test', to = 80 }]",
                "",
                "belongs to namespace shop",
            ),
            Refused(
                "publish = [{ host = 'shop.test', path = '/a', redirect_to = '/' }]",
                "",
                "belongs to namespace shop",
            ),
        ],
    },
    Row {
        names: "publish.port publish.end_port publish.address publish.pool",
        rule: "refused for a port of another app, and for [the flock's own](#ports)",
        probes: &[
            Refused("publish = [{ port = 5432, address = '127.0.0.1' }]", "", "by shop/db"),
            Refused("publish = [{ port = 443 }]", "", "by shop/db"),
            Refused("publish = [{ port = 443, address = '192.0.2.1', pool = true }]", "", "pool"),
            Refused("publish = [{ port = 7755 }]", "", "reserved"),
            Refused("publish = [{ port = 7410, end_port = 7999 }]", "", "reserved"),
            Refused("publish = [{ port = 7403, protocol = 'udp' }]", "", "reserved"),
        ],
    },
    Row {
        names: "volume.path volume.create mounts.subpath copy.to",
        rule: "needs [a grant](#host-resources) for the namespace; refused for the backup \
               repository",
        probes: &[
            NotGranted("volume = [{ name = 'v', kind = 'host', path = '/usr/lib' }]", MOUNT),
            NotGranted(
                "volume = [{ name = 'v', kind = 'local', copy = { every = '1h', to = '/usr' \
                 } }]",
                MOUNT,
            ),
            Refused(
                "volume = [{ name = 'v', kind = 'host', path = '/var/backup' }]",
                MOUNT,
                "backup repository",
            ),
            Refused(
                "volume = [{ name = 'v', kind = 'host', path = '/var' }]",
                "mounts = [{ volume = 'v', path = '/v', subpath = 'backup/restic/keys', \
                 read_only = true }],",
                "backup repository",
            ),
            Refused(
                "volume = [{ name = 'v', kind = 'local', copy = { every = '1h', to = \
                 '/var/backup/restic' } }]",
                MOUNT,
                "backup repository",
            ),
        ],
    },
    Row {
        names: "CopyVolume RestoreVolume",
        rule: "the same for a directory in the request",
        probes: &[
            ForbiddenBody(r#"{"to": "/var/backup/restic", "path": "/var/backup/restic"}"#),
            Other(foreign_directory),
        ],
    },
    Row {
        names: "container.exec container.devices container.seccomp lan.interface lan.address \
                lan.gateway lan.mac container.host_access",
        rule: "needs a grant for the namespace",
        probes: &[
            NotGranted("", "exec = ['/bin/sh'],"),
            NotGranted("", "devices = ['null'],"),
            NotGranted("", "seccomp = 'db',"),
            NotGranted("", "host_access = ['privileged'],"),
            NotGranted("hosts.h = 'host-gateway'", ""),
            NotGranted("lan = { interface = 'home', address = '192.0.2.9/24' }", ""),
        ],
    },
    Row {
        names: "volume.source",
        rule: "refused unless the volume is [shared](#shared-volumes)",
        probes: &[Other(unshared_volume)],
    },
    Row {
        names: "volume.copy MoveVolume",
        rule: "refused if it would copy or move a shared volume",
        probes: &[
            Refused(
                "volume = [{ name = 'v', kind = 'named', source = 'shop/lent', copy.every = \
                 '1h' }]",
                MOUNT,
                "`deploy` in shop",
            ),
            Other(borrowed_move),
        ],
    },
    Row {
        names: "volume.class CreateNetworkFiles DeleteNetworkFiles",
        rule: "refused unless the storage class lists the namespace",
        probes: &[Other(foreign_class)],
    },
    Row {
        names: "place.apart with.apps",
        rule: "`apart` is refused if it can select apps there; `with` places only the app \
               itself",
        probes: &[
            Refused("place.apart = ['shop/db']", "", "`deploy` in shop"),
            Refused("place.apart = [{ apps = 'namespace != ci' }]", "", "all namespaces"),
        ],
    },
    Row {
        names: "CheckSpecs",
        rule: "refused for a spec of that namespace",
        probes: &[ForbiddenBody(r#"[{"document": "app = 'shop/a'\nservice.apps = ['a']"}]"#)],
    },
    Row {
        names: "PlaceVolumes",
        rule: "refused for its volumes, unless they are shared",
        probes: &[ForbiddenBody(r#"{"volumes": [{"namespace": "shop", "name": "db"}]}"#)],
    },
    Row {
        names: "VolumeWriters",
        rule: "the same; for a shared volume it names the apps of all namespaces that mount it",
        probes: &[Forbidden],
    },
    Row {
        names: "RestoreBackup",
        rule: "refused for a backup of its volumes",
        probes: &[ForbiddenBody(r#"{"item": "shop/db", "snapshot": "1"}"#)],
    },
    Row {
        names: "App Why AppHistory Pod Logs Lookup EndedPods Exec Copy Attach Forward Volume \
                DeleteVolume PruneVolume MoveVolume CopyVolume ExportVolume ImportVolume \
                RestoreVolume CreateVolume ExportTar ImportTar ConvertVolume RepairVolume \
                ExportVolumeTar ImportVolumeTar VolumeUsage DebugPod Offers Releases \
                ChangedFiles AddContent ContentBlob HostDatabases \
                CreateNetworkFiles DeleteNetworkFiles VolumeSnapshots RestoreBackup",
        rule: "refused by the namespace in the path",
        probes: &[Forbidden],
    },
    Row {
        names: "NodeVolumes TestClass FlockSnapshots InspectRepository DownloadBackup \
                RepositoryKeys RackFailover \
                Failover Rebalance MovePod Availability Power Retry Console Adopt Upgrade \
                MachineDetail MachineOrder Rack SetRack Keys RotateKeys Strangers \
                RelayToStranger Netboot NetbootConnection AgentLog DebugNode Settings \
                CheckSettings RecoverKeys NetCheck NetSeeds",
        rule: "refused: they are about the whole flock",
        probes: &[Forbidden],
    },
    Row {
        names: "SecretKey EventCopies Notify ReplicaMessage ExpectFiles SendFiles SendLastFiles \
                TakeFiles KeepFiles ReplicaBlocks ReplicaDigests",
        rule: "refused: only nodes call them",
        probes: &[Forbidden],
    },
    Row {
        names: "Apps Pods Volumes Backups BackupObstacles AllSnapshots Namespaces Nodes Node Status \
                NetFlows Sites Ingress Events NamespaceEvents Timeline Alerts AuditLog Usage \
                History Metrics PeerStatus",
        rule: "the answer leaves that namespace out",
        probes: &[Filtered],
    },
    Row {
        names: "Records Watch NamedVolumes",
        rule: "the same, but for the volumes that it shares",
        probes: &[Other(filtered_lists)],
    },
    Row {
        names: "place.priority place.require place.tolerate publish.nodes",
        rule: "**allowed**: nodes are for all. A priority evicts pods of any namespace, \
               unless a [quota](scheduling.md#quotas) caps it",
        probes: &[],
    },
    Row {
        names: "ImportImage VerifyImage RestoreImage RestoreBlob",
        rule: "**allowed** with the verb `image`: image names belong to the whole flock",
        probes: &[],
    },
    Row {
        names: "Addresses HostOwner NetPeers IngressAuthority MetricsTargets Relay",
        rule: "**allowed**: deploying needs them. The node behind a relay checks the key \
               again",
        probes: &[],
    },
    Row {
        names: "JoinScript JoinBinary Join StrangerCard AdoptStranger UnlockDisk",
        rule: "not served to operators' keys of a flock",
        probes: &[],
    },
];

/// By section, the keys that name nothing outside their app.
pub(super) const LOCAL_KEYS: &[(&str, &str)] = &[
    (
        "spec",
        "kind replicas completions parallelism retries no_retry deadline schedule zone \
         overlap catch_up splay limits share_pid fs_group sysctls hosts hostname domainname \
         drain publish service lan allow volume container scale place update disruption partition \
         ordered strict_names",
    ),
    (
        "container",
        "name role command args env user groups workdir init standby stdin restart backoff \
         stop ports ready ready_after live start primary cpu cpu_max memory memory_high \
         oom_score_adj pids disk io cpuset hugepages rlimits read_only tmpfs mounts profile \
         caps log post_start pre_stop",
    ),
    ("post_start", "exec http https headers sleep user workdir env"),
    ("ready", "http https headers tcp grpc exec every timeout fail pass start_grace"),
    ("stop", "signal grace"),
    ("backoff", "first max reset"),
    ("log", "size files rate"),
    ("io", "read write read_ops write_ops weight"),
    ("tmpfs", "path size mode noexec"),
    ("mounts", "volume path read_only"),
    ("secrets", "path env mode owner reload writable"),
    ("volume", "name kind external size replicas single_node fill retain exclusive propagate"),
    ("copy", "every run keep"),
    (
        "publish",
        "to protocol redirect max_body rewrite redirect_to redirect_status request_headers \
         response_headers from trusted_proxies auth_headers auth_signin rate_limit \
         rate_burst sticky_cookie scheme compress",
    ),
    ("lan", "mode"),
    ("service", "role near sticky aliases ports headless unready replica"),
    ("place", "spread unique with"),
    ("spread", "by max_skew mode"),
    ("with", "by"),
    ("scale", "min max cpu memory requests latency metric down_after spill_over"),
    ("metric", "http name target"),
    ("update", "max_unavailable max_surge watch ready_within on_failure canary"),
    ("canary", "replicas bake"),
    ("disruption", "max_unavailable min_available"),
    ("partition", "replace_after reset_after duplicates minority reconcile"),
];

fn foreign_records(flock: &mut Tenants) {
    let app = flock.submission(&document("shop/new", "", ""));
    assert_eq!(flock.submit(&app).unwrap_err().0, 403);
    assert_eq!(flock.call(Method::POST, &routes::plan(), app.encode()).0, 403);
    is_refused(flock.submit(&Submission { namespace: "ci".into(), ..app }), "is for shop/new");
    for key in ["c/shop/quelea-hosts", "c/shop/network", "x/shop/staff", "q/ci", "g/backup"] {
        let record = flock.signed(key, Vec::new()).encode();
        assert_eq!(flock.call(Method::POST, &routes::submit(), record).0, 403, "{key}");
    }
    let copies = VolumeRecord { epoch: 1, on_network: true, replica_set: 7, ..Default::default() };
    let deleted = VolumeRecord { deleted: true, ..copies.clone() };
    flock.rig.put("v/shop/pair", Some(deleted.encode())).unwrap();
    let answer = flock.rig.submit(flock.signed("v/ci/pair", copies.encode()));
    is_refused(answer.map(drop), "the copies of another volume");
}

fn policy_holds(flock: &mut Tenants) {
    flock.rig.run(&document("shop/api", "allow.from = ['tier == web']", "")).unwrap();
    let rules = "allow = { from = ['namespace == shop'], to = ['namespace == shop'] }";
    let mut app =
        flock.submission(&document("ci/web", &format!("labels.tier = 'web'\n{rules}"), ""));
    flock.submit(&app).unwrap();
    app.document.insert_str(0, "labels.namespace = 'shop'\n");
    // Whether or not that label is accepted, it must not count.
    let _ = flock.submit(&app);
    flock.rig.until("all have addresses", |rig| {
        rig.node.services.directory().apps.values().filter(|app| app.pods.len() == 1).count() == 3
    });
    let mut trace =
        |from| flock.call(Method::GET, &format!("/v1/net/trace?from={from}&to=shop/api"), "").1;
    assert!(trace("ci/web").contains("shop/api denies") && trace("shop/db").contains("neither"));
}

fn private_image(flock: &mut Tenants) {
    let mut app = flock.submission(&document("ci/web", "", ""));
    app.images.values_mut().for_each(|image| *image = private().encode());
    is_refused(flock.submit(&app), "a login of the namespace shop");
    let digest = private().manifest_digest.to_string();
    assert!(flock.rig.get(&routes::images()).1.contains(&digest));
    assert!(!flock.call(Method::GET, &routes::images(), "").1.contains(&digest));
    let resolve = format!("{}?reference=web@{digest}", routes::resolve_image());
    assert_eq!(flock.rig.get(&resolve).0, 200);
    assert_ne!(flock.call(Method::GET, &resolve, "").0, 200);
}

fn pod_address(flock: &mut Tenants) {
    let spec = format!("app = 'ci/raw'\nservice.external = ['{}']", flock.rig.pods()[0].ip);
    is_refused(flock.run(&spec), "pod network");
}

fn foreign_directory(flock: &mut Tenants) {
    for path in
        [routes::copy_volume("ci", "db", "named"), routes::restore_volume("ci", "db", "named")]
    {
        let body = r#"{"to": "/usr/none", "path": "/usr/none"}"#;
        is_refused(Err(flock.call(Method::POST, &path, body)), "host_paths");
    }
}

/// An app that mounts its own volume, and this one.
fn borrowing(source: &str) -> String {
    let own = "{ name = 'db', kind = 'named' }";
    let volumes =
        format!("volume = [{own}, {{ name = 'v', kind = 'named', source = '{source}' }}]");
    document("ci/web", &volumes, &MOUNT.replace('[', "[{ volume = 'db', path = '/db' }, "))
}

fn unshared_volume(flock: &mut Tenants) {
    let app = flock.submission(&borrowing("shop/db"));
    let update = flock.submission(&borrowing("shop/lent")).or_else(Some(app.clone()));
    for app in [Submission { stopped: true, ..app.clone() }, update, app] {
        is_refused(flock.submit(&app), "--share-with");
    }
}

fn borrowed_move(flock: &mut Tenants) {
    flock.run(&borrowing("shop/lent")).unwrap();
    let answer = flock.call(Method::POST, &routes::move_volume("ci", "db", "named"), "{}");
    is_refused(Err(answer), "would take volume shop/lent along");
}

fn foreign_class(flock: &mut Tenants) {
    let class = Some("nas".into());
    let record = VolumeRecord { epoch: 1, on_network: true, class, ..VolumeRecord::default() };
    is_refused(flock.rig.submit(flock.signed("v/ci/new", record.encode())).map(drop), "is not for");
    for method in [Method::PUT, Method::DELETE] {
        let answer = flock.call(method, &routes::create_network_files("nas", "ci", "new"), "");
        is_refused(Err(answer), "is not for");
    }
}

fn filtered_lists(flock: &mut Tenants) {
    for kind in ["s/shop", "x/shop", "v/shop", "q/shop", "g/"] {
        let (_, text) = flock.call(Method::GET, &format!("/v1/records?prefix={kind}"), "");
        let found: client::types::Records = serde_json::from_str(&text).unwrap();
        assert!(found.records.is_empty() && found.partial, "{kind}");
    }
    let (_, text) = flock.call(Method::GET, &routes::named_volumes(), "");
    let volumes: Vec<client::types::NamedVolume> = serde_json::from_str(&text).unwrap();
    assert!(volumes.iter().all(|it| it.namespace == "ci" || it.name == "lent"), "{text}");
    let (stream, mut text) =
        (flock.rig.follow_as(flock.rig.caller("robot"), "/v1/watch"), String::new());
    flock.run(&document("ci/web", "", "")).unwrap();
    flock.rig.until("its own app is ready", |_| {
        text.extend(stream.try_iter());
        text.contains("\"ready\":true")
    });
    assert!(!text.contains("shop"), "{text}");
}
