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
            "`service`: `replicas` pods, kept running. `daemon`: one pod on every node. `job`: \
             `completions` pods that run to completion. `cron`: one such pod at each time of \
             `schedule`. Default: `service`.",
            "kind = \"daemon\"",
        ),
        key(
            "replicas",
            "How many pods a service has, 0 to 10000; with [scale], the count to start with. \
             Default: 1, or `min` of [scale] if that is more.",
            "replicas = 3",
        ),
        key(
            "completions",
            "Jobs: how many pods have to succeed, 1 to 10000; each finds its index in \
             `$QUELEA_SLOT`. A pod runs at least once: again after a failure, or when its node is \
             lost. Default: 1.",
            "completions = 10",
        ),
        key("parallelism", "Jobs: how many pods run at a time. Default: all.", "parallelism = 2"),
        key(
            "retries",
            "Jobs and cron apps: how often a failed container is restarted, with `backoff`. \
             Default: 3.",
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
             up to 30d. After that the pod is stopped and marked as failed. Default: no limit.",
            "deadline = \"2h\"",
        ),
        key(
            "schedule",
            "Cron apps: minute, hour, day of the month, month and day of the week, as in crontab. \
             If neither day field is a plain `*`, a match in either is enough, as in POSIX and \
             Kubernetes: `0 0 */2 * 1` is each odd day and each Monday (Debian's cron needs both \
             there). A run's `$QUELEA_SLOT` is the minute at which it was due, counted since 1970. \
             Required for cron apps.",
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
            "What to do with a run that is due while the previous one still runs. `skip` it, \
             `queue` it, or `replace` the previous one. Default: `skip`.",
            "overlap = \"queue\"",
        ),
        key(
            "catch_up",
            "Cron apps: how late a missed run may still begin, up to a day. Of several missed \
             runs only the last begins. Default: 1h.",
            "catch_up = \"12h\"",
        ),
        key(
            "splay",
            "Cron apps: the largest delay of a run, up to a day. Each app gets its own fixed \
             share of it, so that apps with the same schedule do not all start at once. Default: \
             0s.",
            "splay = \"10m\"",
        ),
        key(
            "before",
            "Dependencies in the same namespace. A new version of this app begins only when their \
             latest versions are ready or, for jobs, have succeeded. Until then the old version \
             serves.",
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
            "`required`: a node that cannot enforce cpu, memory and pids refuses the pod. \
             `preferred`: it runs the pod and reports a condition. Default: `preferred`.",
            "limits = \"required\"",
        ),
        key(
            "share_pid",
            "The pod's containers see and may signal each other's processes. Default: false.",
            "share_pid = true",
        ),
        key(
            "sysctls",
            "Kernel parameters of the pod's own network and IPC namespaces.",
            "sysctls = { \"net.core.somaxconn\" = 4096 }",
        ),
        key(
            "hosts",
            "Extra `/etc/hosts` entries: host names and their addresses.",
            "hosts = { db = \"10.0.0.9\" }",
        ),
        key(
            "drain",
            "How long a terminating replica may take to finish its open connections before it \
             gets the stop signal, up to a day. Default: 5s.",
            "drain = \"1m\"",
        ),
        key(
            "publish",
            "Node ports or host names that forward to the app: see [[publish]]. At most 16 \
             entries.",
            "publish = [{ port = 80, to = 8080 }]",
        ),
        key(
            "service",
            "The backends of the app's address: see [service]. Default: its ready replicas, round \
             robin.",
            "service = { sticky = true }",
        ),
        key(
            "allow",
            "Network policy: see [allow]. Default: all traffic is allowed.",
            "allow = { from = [\"app == web\"] }",
        ),
        key(
            "volume",
            "Volumes that the pod's containers share, or that outlive the pod: see [[volume]].",
            "volume = [{ name = \"cache\", size = \"64Mi\" }]",
        ),
        key(
            "container",
            "The containers: see [[container]]. At least one, at most 16; none if [service] names \
             other backends.",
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
