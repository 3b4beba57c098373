//! The top-level keys.

use super::{Place, Section, key};

pub const SPEC: Section = Section {
    name: "the spec",
    what: "The top-level keys of a spec; write them before the first [table] header.",
    place: Place::Top,
    keys: &[
        key(
            "app",
            "`NAME` or `NAMESPACE/NAME`, each 1 to 63 characters of a-z, 0-9 and -. Required.",
            "app = \"shop/web\"",
        ),
        key(
            "kind",
            "The type of app. A `service` keeps a number of replicas running. A `daemon` runs one \
             pod on every node. A `job` runs pods to completion. A `cron` app runs one pod to \
             completion on a schedule. Default: `service`.",
            "kind = \"daemon\"",
        ),
        key(
            "replicas",
            "The number of pods of a service, 0 to 10000. With autoscaling, this is only the \
             initial number. Default: 1, or `scale.min` if that is higher.",
            "replicas = 3",
        ),
        key(
            "completions",
            "The number of pods of a job that must succeed, 1 to 10000. Each pod finds its index \
             in `$QUELEA_SLOT`. A pod may run more than once: it runs again if it fails or its \
             node is lost. Default: 1.",
            "completions = 10",
        ),
        key("parallelism", "Jobs: how many pods run at a time. Default: all.", "parallelism = 2"),
        key(
            "retries",
            "How many times a failed container of a job or cron app is restarted. The container's \
             `backoff` key sets the delay. Default: 3.",
            "retries = 0",
        ),
        key(
            "no_retry",
            "Jobs and cron apps: exit codes after which a container is not restarted, regardless \
             of `retries`; for example for invalid input.",
            "no_retry = [2, 78]",
        ),
        key(
            "deadline",
            "Jobs and cron apps: how long a pod may take from its first start, retries included, \
             up to 30d. After that the pod is stopped and marked as failed. A pod whose program \
             cannot be started has no first start, and raises an alert. Default: no limit.",
            "deadline = \"2h\"",
        ),
        key(
            "schedule",
            "When a cron app runs, in crontab format: minute, hour, day of the month, month, day \
             of the week. If neither day field is a plain `*`, the app runs when either matches, \
             as in Kubernetes. For example, `0 0 */2 * 1` runs on odd days and on Mondays \
             (Debian's cron requires both). In each run, `$QUELEA_SLOT` holds the scheduled time \
             in minutes since 1970. Required for cron apps.",
            "schedule = \"30 3 * * *\"",
        ),
        key(
            "zone",
            "The time zone of `schedule`. When clocks change, a skipped time runs at the next \
             valid minute, and a repeated time runs once. Default: `UTC`.",
            "zone = \"Europe/Berlin\"",
        ),
        key(
            "overlap",
            "What happens if a cron run is due while the previous one is still running. `skip` \
             drops the new run, `queue` makes it wait, and `replace` stops the previous run. \
             Default: `skip`.",
            "overlap = \"queue\"",
        ),
        key(
            "catch_up",
            "How late a missed cron run may still start, up to a day. If several runs were missed, \
             only the latest starts. Default: 1h.",
            "catch_up = \"12h\"",
        ),
        key(
            "splay",
            "Delays the runs of a cron app by up to this time, so that apps with the same schedule \
             do not all start at once. Each app always gets the same delay. At most one day. \
             Default: 0s.",
            "splay = \"10m\"",
        ),
        key(
            "before",
            "The apps that this app depends on, in the same namespace. A new version of this app \
             starts only after their latest versions are ready (for jobs, have succeeded). Until \
             then, the old version keeps serving. After a reboot or a failover, a pod waits up to \
             3 minutes for those that are starting. A node that shuts down stops them last.",
            "before = [\"db\", \"migrate\"]",
        ),
        key(
            "labels",
            "The app's labels: letters, digits, `-_./`. The labels `app` and `namespace` are set \
             automatically.",
            "labels = { tier = \"front\" }",
        ),
        key(
            "limits",
            "What a node does if it cannot enforce the CPU, memory and process limits. With \
             `required`, it refuses the pod. With `preferred`, it runs the pod and reports the \
             problem. Default: `preferred`.",
            "limits = \"required\"",
        ),
        key(
            "share_pid",
            "The pod's containers see and may signal each other's processes. Default: false.",
            "share_pid = true",
        ),
        key(
            "fs_group",
            "A group ID, 0 to 65535, that owns the pod's writable volumes, except `host` volumes. \
             Every container is a member, so containers with different users can write to the \
             same files. The group can also read secrets and configs that have no `owner`. \
             Default: the owners stay as they are.",
            "fs_group = 2000",
        ),
        key(
            "sysctls",
            "Kernel parameters of the pod's own network and IPC namespaces.",
            "sysctls = { \"net.core.somaxconn\" = 4096 }",
        ),
        key(
            "hosts",
            "Extra `/etc/hosts` entries: host names and their addresses. The address `host-gateway` \
             leads to the servers of the pod's node, and needs the host access `gateway`.",
            "hosts = { db = \"10.0.0.9\" }",
        ),
        key(
            "hostname",
            "The pods' host name, at most 64 bytes; it may contain placeholders such as \
             `{{ pod.slot }}`. Other pods resolve it only if it is in `service.aliases`. Default: \
             the app and the replica's index, such as `web-0`.",
            "hostname = \"mail.example.com\"",
        ),
        key(
            "domainname",
            "The domain that `hostname -f` appends to the host name. Default: none.",
            "domainname = \"db.shop.svc.cluster.local\"",
        ),
        key(
            "strict_names",
            "Names resolve as in Kubernetes and Docker: a pod's own only to its IPv4 address, and \
             those of a `headless` service only to ready replicas. Default: false, but true in \
             converted files.",
            "strict_names = true",
        ),
        key(
            "drain",
            "How long a terminating replica may take to finish its open connections before it \
             gets the stop signal, up to a day. Default: 5s.",
            "drain = \"1m\"",
        ),
        key(
            "publish",
            "Node ports or host names that forward to the app: see [[publish]]. At most 128 \
             entries.",
            "publish = [{ port = 80, to = 8080 }]",
        ),
        key(
            "service",
            "How connections to the app's service address are routed; the keys are listed under \
             [service]. Default: round robin over the app's ready replicas.",
            "service = { sticky = true }",
        ),
        key(
            "lan",
            "An address on a network of the node: see [lan]. Default: none.",
            "lan = { interface = \"home\", address = \"192.168.1.50/24\" }",
        ),
        key(
            "allow",
            "Network policy: see [allow]. Default: all traffic is allowed.",
            "allow = { from = [\"app == web\"] }",
        ),
        key(
            "volume",
            "Volumes that containers or apps share, or that outlive the pod: see [[volume]].",
            "volume = [{ name = \"cache\", size = \"64Mi\" }]",
        ),
        key(
            "container",
            "The pod's containers, 1 to 16; their keys are listed under [[container]]. Leave them \
             out if `service.apps` or `service.external` is set.",
            "container = [{ name = \"web\", image = \"nginx:1\" }]",
        ),
        key(
            "scale",
            "Horizontal autoscaling; its keys are listed under [scale].",
            "scale = { max = 10 }",
        ),
        key(
            "place",
            "Which nodes the pods may run on; the keys are listed under [place].",
            "place = { unique = \"host\" }",
        ),
        key(
            "update",
            "How a new version replaces the old one: see [update].",
            "update = { max_surge = 1 }",
        ),
        key(
            "ordered",
            "`always`: replicas start from the lowest index up, each once all lower ones are \
             ready, and they are updated and stopped from the highest down, as a StatefulSet's. \
             `updates`: only updates have that order. With either, a replica never has two pods. \
             Default: `never`.",
            "ordered = \"always\"",
        ),
        key(
            "disruption",
            "How many replicas maintenance may take down: see [disruption].",
            "disruption = { max_unavailable = 1 }",
        ),
        key(
            "partition",
            "What happens when nodes cannot be reached: see [partition].",
            "partition = { replace_after = \"10s\" }",
        ),
    ],
    later: &["metrics", "exec"],
};

/// Top-level keys of jobs and cron apps only.
pub(in crate::spec) const JOB_KEYS: [&str; 10] = [
    "completions",
    "parallelism",
    "retries",
    "no_retry",
    "deadline",
    "schedule",
    "zone",
    "overlap",
    "catch_up",
    "splay",
];
