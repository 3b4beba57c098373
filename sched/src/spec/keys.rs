//! Every key that a spec may have, with what it means and an example: the one list that the parser accepts by, and that
//! `quelea spec --help` and `docs/spec.md` are printed from.
//!
//! A new key is one line here and its reading in `parse`. Tests parse each example, and compare the page with this list.

use std::fmt::Write as _;

use toml::de::DeValue;

#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// As it is written.
    pub name: &'static str,
    /// What it does, its shape, its bounds, and what counts without it.
    pub what: &'static str,
    /// A line that may stand where [`Section::place`] says.
    pub example: &'static str,
}

/// A table of the spec.
#[derive(Debug)]
pub struct Section {
    /// As messages name it.
    pub name: &'static str,
    /// What it is for.
    pub what: &'static str,
    /// Where the examples of its keys stand.
    pub place: Place,
    /// What may be in it.
    pub keys: &'static [Key],
    /// Keys of versions to come.
    pub later: &'static [&'static str],
}

/// Where an example stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Top,
    /// In `[[container]]`.
    Container,
    /// In a table of its own: its heading, and the lines that it cannot do without.
    Table(&'static str, &'static str),
}

const fn key(name: &'static str, what: &'static str, example: &'static str) -> Key {
    Key { name, what, example }
}

pub const SPEC: Section = Section {
    name: "the spec",
    what: "What stands above all tables.",
    place: Place::Top,
    keys: &[
        key(
            "app",
            "Its name, `NAME` or `NAMESPACE/NAME`, each 1 to 63 of a-z, 0-9 and -. Needed.",
            "app = \"shop/web\"",
        ),
        key(
            "kind",
            "`service`: `replicas` pods, kept running. `daemon`: one on every node. `job`: `completions` pods that do their part and end. `cron`: one such pod at each time of `schedule`. Default: `service`.",
            "kind = \"daemon\"",
        ),
        key(
            "replicas",
            "How many pods a service has, 0 to 10000; with [scale], the count to start with. Default: 1, or `min` of [scale] if that is more.",
            "replicas = 3",
        ),
        key(
            "completions",
            "Of a job: how many pods have to end well, 1 to 10000; each finds its number in `$QUELEA_SLOT`. A pod runs at least once: again after a failure, or when its node is lost. Default: 1.",
            "completions = 10",
        ),
        key(
            "parallelism",
            "Of a job: how many of them run at a time. Default: all.",
            "parallelism = 2",
        ),
        key(
            "retries",
            "Of a job or cron app: how often a container is started again after it has failed, with `backoff`. Default: 3.",
            "retries = 0",
        ),
        key(
            "no_retry",
            "Of a job or cron app: exit codes after which a container is not started again, whatever `retries` says: its input is wrong, say.",
            "no_retry = [2, 78]",
        ),
        key(
            "deadline",
            "Of a job or cron app: how long a pod may take from its first start, retries included, up to 30d. Then it is stopped and has failed. Default: no bound.",
            "deadline = \"2h\"",
        ),
        key(
            "schedule",
            "Of a cron app: minute, hour, day of the month, month and day of the week, as crontab has them. Where neither day is a plain `*`, one that fits is enough, as in POSIX and Kubernetes: `0 0 */2 * 1` is each odd day and each Monday; Debian's cron wants both there. `$QUELEA_SLOT` of a run is the minute that it was due at, counted since 1970. Needed there.",
            "schedule = \"30 3 * * *\"",
        ),
        key(
            "zone",
            "The time zone of `schedule`. Where clocks change, a time that is skipped runs at the next minute that there is, and one that comes twice once. Default: `UTC`.",
            "zone = \"Europe/Berlin\"",
        ),
        key(
            "overlap",
            "A run is due while the one before it goes on. `skip`: it is left out. `queue`: it waits. `replace`: that one is stopped. Default: `skip`.",
            "overlap = \"queue\"",
        ),
        key(
            "catch_up",
            "So much later a run may begin that nobody could begin in time; of several the last. Up to a day. Default: 1h.",
            "catch_up = \"12h\"",
        ),
        key(
            "splay",
            "Of a cron app: its runs begin up to so much later, each app by a part of its own that stays the same, so that not all begin at midnight. Up to a day. Default: 0s.",
            "splay = \"10m\"",
        ),
        key(
            "before",
            "Apps of the same namespace that have to be ready, and jobs that must have ended well, as they were submitted last, before a new version of this app begins. Until then the old one serves.",
            "before = [\"db\", \"migrate\"]",
        ),
        key(
            "labels",
            "The app's own labels: letters, digits, `-_./`. Two more, `app` and `namespace`, are there by themselves.",
            "labels = { tier = \"front\" }",
        ),
        key(
            "limits",
            "`required`: a node that cannot enforce cpu, memory and pids refuses the pod. `preferred`: it runs it and says so in its conditions. Default: `preferred`.",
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
            "Names for `/etc/hosts` and their addresses.",
            "hosts = { db = \"10.0.0.9\" }",
        ),
        key(
            "drain",
            "How long a replica that has to go may finish the connections that it has, before it is told to stop: up to a day. Default: 5s.",
            "drain = \"1m\"",
        ),
        key(
            "publish",
            "Ports of nodes that lead to the app: see [[publish]]. At most 16 entries.",
            "publish = [{ port = 80, to = 8080 }]",
        ),
        key(
            "service",
            "Who answers at the app's own address: see [service]. Default: its ready replicas, in turn.",
            "service = { sticky = true }",
        ),
        key(
            "allow",
            "With whom its pods may speak: see [allow]. Default: with everybody.",
            "allow = { from = [\"app == web\"] }",
        ),
        key(
            "volume",
            "Files that containers of the pod share, or that outlive it: see [[volume]].",
            "volume = [{ name = \"cache\", size = \"64Mi\" }]",
        ),
        key(
            "container",
            "What runs: see [[container]]. At least one, at most 16; none in an app whose [service] names others.",
            "container = [{ name = \"web\", image = \"nginx:1\" }]",
        ),
        key("scale", "Autoscaling: see [scale].", "scale = { max = 10 }"),
        key("place", "Where pods go: see [place].", "place = { unique = \"host\" }"),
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

/// `[[container]]`.
pub const CONTAINER: Section = Section {
    name: "[[container]]",
    what: "One program of the pod. Containers of a pod share its network address and its volumes.",
    place: Place::Container,
    keys: &[
        key("name", "a-z, 0-9 and -, unique in the pod. Needed.", "name = \"web\""),
        key(
            "image",
            "An image: one that the flock has, else one of a registry, `nginx:1` or `ghcr.io/org/app:v2`, as other tools read it; `@sha256:DIGEST` names one for ever. Needed unless `exec` is given.",
            "image = \"nginx:1\"",
        ),
        key(
            "exec",
            "Instead of an image: a program of the host that the node's owner permits, and its arguments.",
            "exec = [\"/usr/bin/rsync\", \"--daemon\"]",
        ),
        key(
            "role",
            "`main`: what the pod is for. `init`: runs to its end before the next one starts. `sidecar`: starts before the main ones and stops after them. Default: `main`.",
            "role = \"main\"",
        ),
        key(
            "command",
            "Instead of the image's entrypoint and its default arguments. A shell has to be named: [\"sh\", \"-c\", \"...\"]. Empty: `args` are the whole command.",
            "command = [\"nginx\", \"-g\", \"daemon off;\"]",
        ),
        key(
            "args",
            "Instead of the image's default arguments. `{{ pod.ip }}` and the other names of `env` are replaced, as in `command` and probes; all other braces stay.",
            "args = [\"--verbose\"]",
        ),
        key(
            "env",
            "Environment variables, over those of the image. `{{ pod.ip }}` is replaced, as are pod.name, pod.slot, node.name, node.row, node.rack, node.power, app.name, app.namespace, app.generation; `{{{{` is `{{` itself. Below a header [container.env], a variable that is called like a key of the spec stands in quotes: `\"memory\" = \"1G\"`.",
            "env = { LISTEN = \"{{ pod.ip }}:80\", DEBUG = 1 }",
        ),
        key(
            "user",
            "`USER[:GROUP]`, names of the image or numbers. Default: the image's.",
            "user = \"1000:1000\"",
        ),
        key(
            "groups",
            "Supplementary groups beside the user's own: names of the image, or numbers.",
            "groups = [\"video\", \"109\"]",
        ),
        key(
            "workdir",
            "Where the program starts, absolute; made if it is missing. Default: the image's.",
            "workdir = \"/srv\"",
        ),
        key(
            "init",
            "A small init is PID 1: it passes signals on, to what a shell without `exec` has started too once that has ended, and reaps what the program leaves. false: the program is PID 1. Default: true, but it makes way for a program that has to be PID 1.",
            "init = false",
        ),
        key(
            "stdin",
            "What `quelea attach` writes to: `none`, a `pipe`, or a `terminal`. Default: `none`.",
            "stdin = \"terminal\"",
        ),
        key(
            "restart",
            "What follows when the program ends: `always`, `on-failure` (an exit code that is not 0), `never`. A pod that ends for good is completed or failed, and its slot with it, until the app is changed or started anew; if its node is lost before that, it runs again elsewhere. Default: `always`.",
            "restart = \"on-failure\"",
        ),
        key(
            "backoff",
            "How long to wait before it is started again: see backoff.",
            "backoff = { first = \"1s\" }",
        ),
        key(
            "stop",
            "How it is asked to end: see stop.",
            "stop = { signal = \"QUIT\", grace = \"30s\" }",
        ),
        key("ports", "Names of ports that it listens on.", "ports = { http = 80 }"),
        key(
            "ready",
            "Whether traffic may go there: see ready. It is asked at the pod's own address, where others ask: a server that listens on 127.0.0.1 alone is not ready.",
            "ready = { http = \":80/healthz\" }",
        ),
        key(
            "ready_after",
            "How long a container without `ready` and `start` must run before it counts as ready, so that one that falls at once replaces nothing. Default: 1s.",
            "ready_after = \"10s\"",
        ),
        key(
            "live",
            "Whether it is still alive; one that is not is stopped and started again: see ready for the keys.",
            "live = { tcp = \":80\", fail = 5 }",
        ),
        key(
            "start",
            "Whether it has come up; until then neither `ready` nor `live` is asked: see ready for the keys.",
            "start = { tcp = \":80\", every = \"5s\" }",
        ),
        key(
            "primary",
            "Whether it is the one that writes, for `role` in [service]; asked every second, and nothing is stopped or replaced for it: see ready for the keys.",
            "primary = { http = \":8008/primary\" }",
        ),
        key(
            "cpu",
            "CPUs that it is placed by, and its share when they are scarce: 0.001 to 1024. Default: 0.1.",
            "cpu = 0.5",
        ),
        key(
            "cpu_max",
            "CPUs that it may use at most, however idle the node is. Default: no bound.",
            "cpu_max = 2",
        ),
        key(
            "memory",
            "Bytes that it may use; beyond them it is killed. From 1Mi. Default: no limit; it is placed by what it uses, and ended first when its node runs out of memory.",
            "memory = \"256Mi\"",
        ),
        key(
            "memory_high",
            "Bytes from which on the kernel slows it down and takes memory back.",
            "memory_high = \"100Mi\"",
        ),
        key("pids", "Processes and threads at most. Default: 1024.", "pids = 200"),
        key(
            "disk",
            "Bytes that it may write beside its image and volumes. Default: the node's.",
            "disk = \"1Gi\"",
        ),
        key("io", "Disk bandwidth: see io.", "io = { read = \"50Mi\" }"),
        key("cpuset", "CPUs that it may run on, as the kernel lists them.", "cpuset = \"0-3,8\""),
        key(
            "hugepages",
            "Bytes of huge pages by their size, 2Mi or 1Gi.",
            "hugepages = { \"2Mi\" = \"64Mi\" }",
        ),
        key(
            "rlimits",
            "Limits of its processes by the names of prlimit(1): a number, `SOFT:HARD`, or `unlimited`. Default: 1,048,576 open files (`nofile`), 8Mi of stack and of locked memory, no core files; the same on all nodes.",
            "rlimits = { nofile = \"1024:65536\", core = 0 }",
        ),
        key(
            "read_only",
            "Its root file system cannot be written. Volumes, tmpfs and the image's own volumes can. Default: false.",
            "read_only = true",
        ),
        key("tmpfs", "Directories held in memory: see tmpfs.", "tmpfs = [{ path = \"/tmp\" }]"),
        key("mounts", "Where it sees volumes of the pod: see mounts.", "mounts = []"),
        key(
            "secrets",
            "Secrets that it is given: see secrets.",
            "secrets = [{ name = \"db-password\" }]",
        ),
        key(
            "configs",
            "Config objects that it is given: see secrets for the keys.",
            "configs = [{ name = \"nginx\", path = \"/etc/nginx/nginx.conf\" }]",
        ),
        key(
            "devices",
            "Devices, by the names under which nodes grant them, or counted: `VENDOR/CLASS=N` asks for N devices of a CDI kind (default 1; N is a count, not an index), each of which one pod has at a time. A pod has at most 64 counted devices of 4 kinds; a container with `exec` has none.",
            "devices = [\"kvm\", \"nvidia.com/gpu=1\"]",
        ),
        key(
            "profile",
            "`strict`: eight capabilities. `compat`: SETPCAP, SETFCAP, SYS_CHROOT and chroot(2) as well, as some images expect. Default: `strict`.",
            "profile = \"compat\"",
        ),
        key(
            "caps",
            "The capabilities that it has, instead of the profile's.",
            "caps = [\"NET_BIND_SERVICE\"]",
        ),
        key(
            "seccomp",
            "The filter of system calls: `default`, `compat`, `i386` (the default, also for 32-bit x86 programs), or one that nodes have under this name. Default: the profile's.",
            "seccomp = \"compat\"",
        ),
        key("log", "What is kept of its output: see log.", "log = { size = \"16Mi\" }"),
    ],
    later: &["files"],
};

/// `backoff` of a container.
pub const BACKOFF: Section = Section {
    name: "`backoff`",
    what: "The wait before a container is started again, which doubles from time to time.",
    place: Place::Container,
    keys: &[
        key("first", "The first wait. Default: 200ms.", "backoff = { first = \"1s\" }"),
        key("max", "The longest wait. Default: 30s.", "backoff = { max = \"5m\" }"),
        key(
            "reset",
            "A run of this length starts over with the first. Default: 1m.",
            "backoff = { reset = \"10m\" }",
        ),
    ],
    later: &[],
};

/// `stop` of a container.
pub const STOP: Section = Section {
    name: "`stop`",
    what: "How a container is asked to end.",
    place: Place::Container,
    keys: &[
        key(
            "signal",
            "A signal by its name or number, `RTMIN+3` too. Default: the image's, else TERM.",
            "stop = { signal = \"QUIT\" }",
        ),
        key(
            "grace",
            "It is killed when it still runs after this. Default: 10s.",
            "stop = { grace = \"1m\" }",
        ),
    ],
    later: &[],
};

const PROBE: &[Key] = &[
    key(
        "http",
        "GET `:PORT/PATH`; a status from 200 to 399 is good.",
        "ready = { http = \":8080/healthz\" }",
    ),
    key("tcp", "`:PORT`; a connection is enough.", "ready = { tcp = \":5432\" }"),
    key("grpc", "`:PORT` or `:PORT/SERVICE`, by grpc.health.v1.", "ready = { grpc = \":50051\" }"),
    key(
        "exec",
        "A program in the container; its exit code 0 is good.",
        "ready = { exec = [\"pg_isready\", \"-q\"] }",
    ),
    key(
        "every",
        "Time between two checks, from 100ms. Default: 2s; for `start` and `primary` 1s.",
        "ready = { tcp = \":80\", every = \"5s\" }",
    ),
    key(
        "timeout",
        "No answer after this is a failure. Default: 1s.",
        "ready = { tcp = \":80\", timeout = \"3s\" }",
    ),
    key(
        "fail",
        "Failures in a row before it counts as bad. Default: 3; for `start` 60.",
        "ready = { tcp = \":80\", fail = 5 }",
    ),
    key(
        "pass",
        "Successes in a row before a bad one is good again; for `ready` only. Default: 1.",
        "ready = { tcp = \":80\", pass = 2 }",
    ),
    key(
        "start_grace",
        "Failures this soon after the start do not count. Default: 0.",
        "ready = { tcp = \":80\", start_grace = \"30s\" }",
    ),
];

/// `ready` of a container.
pub const READY: Section = Section {
    name: "`ready`",
    what: "A check of a container: one of http, tcp, grpc or exec. The same keys make `live`, `start` and `primary`.",
    place: Place::Container,
    keys: PROBE,
    later: &[],
};
/// `live` of a container.
pub const LIVE: Section = Section { name: "`live`", ..READY };
/// `start` of a container.
pub const START: Section = Section { name: "`start`", ..READY };
/// `primary` of a container.
pub const PRIMARY: Section = Section { name: "`primary`", ..READY };

/// `io` of a container.
pub const IO: Section = Section {
    name: "`io`",
    what: "Disk bandwidth of a container on the disk that holds its files.",
    place: Place::Container,
    keys: &[
        key("read", "Bytes a second.", "io = { read = \"50Mi\" }"),
        key("write", "Bytes a second.", "io = { write = \"20Mi\" }"),
        key("read_ops", "Reads a second.", "io = { read_ops = 500 }"),
        key("write_ops", "Writes a second.", "io = { write_ops = 500 }"),
        key(
            "weight",
            "Its share among containers, 1 to 10000. Default: 100.",
            "io = { weight = 50 }",
        ),
    ],
    later: &[],
};

/// `tmpfs` of a container.
pub const TMPFS: Section = Section {
    name: "`tmpfs`",
    what: "A directory that is empty at each start and held in memory, which counts as the container's.",
    place: Place::Container,
    keys: &[
        key("path", "Where, absolute. Needed.", "tmpfs = [{ path = \"/run\" }]"),
        key(
            "size",
            "Bytes that it may hold. Default: 64Mi.",
            "tmpfs = [{ path = \"/tmp\", size = \"1Gi\" }]",
        ),
        key(
            "mode",
            "Its mode. Default: 1777.",
            "tmpfs = [{ path = \"/run/app\", mode = \"0750\" }]",
        ),
    ],
    later: &[],
};

/// `mounts` of a container.
pub const MOUNTS: Section = Section {
    name: "`mounts`",
    what: "A volume of the pod, in a container.",
    place: Place::Container,
    keys: &[
        key(
            "volume",
            "The name of a [[volume]]. Needed.",
            "mounts = [{ volume = \"data\", path = \"/data\" }]",
        ),
        key(
            "path",
            "Where, absolute. Needed.",
            "mounts = [{ volume = \"data\", path = \"/var/lib/postgresql/data\" }]",
        ),
        key(
            "read_only",
            "This container cannot write to it. Default: false.",
            "mounts = [{ volume = \"data\", path = \"/data\", read_only = true }]",
        ),
    ],
    later: &[],
};

const GIVEN: &[Key] = &[
    key(
        "name",
        "Its name in the app's namespace. Needed.",
        "secrets = [{ name = \"db-password\" }]",
    ),
    key(
        "path",
        "A file of its own, which keeps what the container started with. Without: /run/secrets/NAME (or /run/configs/NAME), which shows a new version at once.",
        "secrets = [{ name = \"tls-key\", path = \"/etc/ssl/key.pem\" }]",
    ),
    key(
        "env",
        "An environment variable that holds it as well.",
        "secrets = [{ name = \"db-password\", env = \"PGPASSWORD\" }]",
    ),
    key(
        "mode",
        "Mode of the file. Default: 0444.",
        "secrets = [{ name = \"tls-key\", mode = \"0400\" }]",
    ),
    key(
        "owner",
        "`UID` or `UID:GID`, numbers. Default: 0:0.",
        "secrets = [{ name = \"tls-key\", owner = \"101:101\" }]",
    ),
    key(
        "reload",
        "The signal that tells the container of a new version.",
        "secrets = [{ name = \"tls-key\", reload = \"HUP\" }]",
    ),
];

/// `secrets` of a container.
pub const SECRETS: Section = Section {
    name: "`secrets`",
    what: "A value that `quelea secret set` sealed, or for `configs` one of `quelea config set`.",
    place: Place::Container,
    keys: GIVEN,
    later: &[],
};
/// `configs` of a container.
pub const CONFIGS: Section = Section { name: "`configs`", ..SECRETS };

/// `log` of a container.
pub const LOG: Section = Section {
    name: "`log`",
    what: "What is kept of a container's output.",
    place: Place::Container,
    keys: &[
        key("size", "Bytes of one file, 64Ki to 1Gi. Default: 4Mi.", "log = { size = \"16Mi\" }"),
        key("files", "Files kept. Default: 3.", "log = { files = 10 }"),
        key(
            "rate",
            "Bytes a second that are kept; the rest is dropped and counted. Default: the program waits for the disk.",
            "log = { rate = \"1Mi\" }",
        ),
    ],
    later: &[],
};

/// `[[volume]]`.
pub const VOLUME: Section = Section {
    name: "[[volume]]",
    what: "Files that containers of a pod share. At most 16.",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\""),
    keys: &[
        key("name", "a-z, 0-9 and -. Needed.", "name = \"data\""),
        key(
            "kind",
            "`empty`: held in memory, gone with the pod. `local`: on the node's disk; it outlives the pod, and the slot stays with it. Default: `empty`.",
            "kind = \"local\"",
        ),
        key(
            "size",
            "Bytes that it may hold. Default: a `local` one has what its disk has beside the reserve, an `empty` one half of the node's memory. One that does not say its `kind` needs it.",
            "size = \"10Gi\"",
        ),
        key(
            "path",
            "The directory of the host; its node has to grant it in node.toml: [grants] host_paths.",
            "kind = \"host\"\npath = \"/srv/media\"",
        ),
        key(
            "class",
            "What the disk of a `local` one has to be, as a node calls its own in node.toml: [capacity] disk_class. Default: any.",
            "kind = \"local\"\nclass = \"ssd\"",
        ),
        key(
            "fill",
            "A new `local` one begins with the files that the image has at its path, their owners and modes. false: it begins empty, as with `nocopy` in Compose. Default: true.",
            "kind = \"local\"\nfill = false",
        ),
        key(
            "retain",
            "How long files of a `local` one are kept once they are deleted, 0s to 8760h. Default: 168h.",
            "kind = \"local\"\nretain = \"720h\"",
        ),
        key(
            "copy",
            "Copies of a `local` one that are made by themselves: see `copy`.",
            "kind = \"local\"\ncopy = { every = \"24h\" }",
        ),
    ],
    later: &["keep", "replicas", "snapshot"],
};

/// `copy` of a volume.
pub const COPY: Section = Section {
    name: "`copy`",
    what: "Copies of a volume, made while its pod runs. They are whole: of files that `run` has written and finished, or all files at one moment, where the disk can share blocks (btrfs, XFS).",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\"\nkind = \"local\""),
    keys: &[
        key(
            "every",
            "From one copy to the next, 10s to 8760h. Needed.",
            "copy = { every = \"6h\" }",
        ),
        key(
            "to",
            "A node, or a directory of the host that nodes grant (`host_paths`), a network file system for one. Default: the best other node.",
            "copy = { every = \"24h\", to = \"/mnt/backup\" }",
        ),
        key(
            "run",
            "A program and its arguments, run before each copy in the first container that has the volume; nothing is copied if it fails.",
            "copy = { every = \"24h\", run = [\"pg_dumpall\", \"-f\", \"/dump/all.sql\"] }",
        ),
        key("keep", "Copies kept, 1 to 100. Default: 3.", "copy = { every = \"24h\", keep = 14 }"),
    ],
    later: &[],
};

/// `[[publish]]`.
pub const PUBLISH: Section = Section {
    name: "[[publish]]",
    what: "A port of nodes that leads to the app's ready replicas, whichever nodes these are on; or, with `host`, requests for a name: see https.md.",
    place: Place::Table("[[publish]]", "port = 80"),
    keys: &[
        key("port", "The port that the world asks. Needed without `host`.", "port = 443"),
        key(
            "end_port",
            "The last of a range that begins with `port`. An app publishes at most 16,384 ports. Default: `port` alone.",
            "end_port = 499",
        ),
        key(
            "to",
            "The replicas' port; of a range the first, and the others follow. Default: `port`.",
            "to = 8443",
        ),
        key("protocol", "`tcp` or `udp`. Default: `tcp`.", "protocol = \"udp\""),
        key(
            "nodes",
            "Conditions on the labels of the nodes that open it, all of which must hold. Default: all nodes.",
            "nodes = [\"ingress\"]",
        ),
        key(
            "address",
            "Only this IPv4 address of those nodes. At `127.0.0.1` each of them reaches the port itself, and nobody else does. Default: all, as `0.0.0.0`.",
            "address = \"203.0.113.7\"",
        ),
        key(
            "host",
            "A name, or several, that browsers ask for at the ports 443 and 80 of the nodes; `*.example.com` is each name with one label more. `to` is the replicas' port.",
            "host = [\"shop.example.com\", \"www.example.com\"]\nto = 8080",
        ),
        key(
            "path",
            "Only this path of `host`, and what is below it. Of several apps the longest path that fits decides. Default: `/`.",
            "host = \"shop.example.com\"\npath = \"/api\"\nto = 8080",
        ),
        key(
            "tls",
            "Where the certificate of `host` comes from. `acme`: Let's Encrypt, or the CA of `quelea ingress set`. `internal`: the flock's own authority. `secret:NAME`: a secret that holds certificates and key in PEM. `none`: HTTP alone. Default: `acme`; `internal` for private names such as `*.localhost`, and in `quelea dev`.",
            "host = \"shop.example.com\"\nto = 8080\ntls = \"secret:shop-tls\"",
        ),
        key(
            "redirect",
            "HTTP answers with the address of HTTPS. false: it answers as HTTPS does. Default: true.",
            "host = \"shop.example.com\"\nto = 8080\nredirect = false",
        ),
        key(
            "client_ca",
            "Clients need a certificate of the CA in this config object (PEM); the app gets it in the header `Client-Cert`. Default: none.",
            "host = \"admin.example.com\"\nto = 8080\nclient_ca = \"config:staff-ca\"",
        ),
        key(
            "max_body",
            "The largest request body; larger ones get 413. Default: no limit.",
            "host = \"shop.example.com\"\nto = 8080\nmax_body = \"100Mi\"",
        ),
    ],
    later: &[],
};

/// `[service]`.
pub const SERVICE: Section = Section {
    name: "[service]",
    what: "Who answers at the app's own address. An app that names others by `apps` or `external` has no containers: it is a name and an address for them.",
    place: Place::Table("[service]", ""),
    keys: &[
        key(
            "apps",
            "The ready replicas of these apps, written as in [allow].",
            "apps = [\"app == db\", \"tier == cache and namespace == shop\"]",
        ),
        key(
            "external",
            "IPv4 addresses outside of the flock, each with its port if that is another than the one that is asked. Nobody checks whether they are there.",
            "external = [\"10.0.0.5:3306\"]",
        ),
        key(
            "role",
            "`primary`: only the replica whose probe `primary` passes; without one, connections are refused. `any`: all that are ready. Default: `any`.",
            "role = \"any\"",
        ),
        key(
            "near",
            "Replicas on the client's node come first, then those of its rack. Default: false.",
            "near = true",
        ),
        key(
            "sticky",
            "All that one client address begins goes to the same replica while that is ready. Default: false.",
            "sticky = true",
        ),
    ],
    later: &["host", "tls"],
};

/// `[allow]`.
pub const ALLOW: Section = Section {
    name: "[allow]",
    what: "With whom the app's pods may speak, checked on both nodes. The same two keys in the config object `network` of a namespace are for its apps that do not have them.",
    place: Place::Table("[allow]", ""),
    keys: &[
        key(
            "from",
            "Who may begin to speak with them: apps of the namespace by their labels or by `app`, of another one with `and namespace == NAME`, or addresses outside of the flock; ` on 80,443` at its end: on these ports alone. `[]`: nobody. Default: everybody.",
            "from = [\"app == web on 5432\", \"tier == front and namespace == shop\"]",
        ),
        key(
            "to",
            "With whom they may begin to speak, written in the same way. Default: everybody.",
            "to = [\"app == db\", \"192.0.2.0/24\"]",
        ),
    ],
    later: &[],
};

/// `[place]`.
pub const PLACE: Section = Section {
    name: "[place]",
    what: "Where pods go.",
    place: Place::Table("[place]", ""),
    keys: &[
        key(
            "require",
            "Conditions on a node's labels, all of which must hold.",
            "require = [\"arch == amd64\"]",
        ),
        key(
            "spread",
            "Over which labels pods are spread: see spread. Default: row, then rack, both soft.",
            "spread = [{ by = \"rack\" }]",
        ),
        key(
            "unique",
            "`host`: at most one pod of the app on a node. Default: `none`.",
            "unique = \"host\"",
        ),
        key(
            "with",
            "Pod affinity: a pod runs only on a node that runs a pod of these apps, for each of up to 8 entries. An entry is an app (`NAME`, `NAMESPACE/NAME`), a selector as in [allow], or a table: see with. Not for daemons.",
            "with = [\"cache\"]",
        ),
        key(
            "apart",
            "Pod anti-affinity: a pod runs only on a node that runs no pod of these apps. Written like `with`; an entry may select the app itself. Not for daemons.",
            "apart = [\"tier == db\"]",
        ),
        key(
            "tolerate",
            "Taints that the pods tolerate: `KEY` with any value, `KEY=VALUE`, or `*` for all. A taint is a node label `taint/KEY = VALUE`; no other pod is placed on that node.",
            "tolerate = [\"gpu\", \"dedicated=db\"]",
        ),
        key(
            "priority",
            "-1000 to 1000. A pod that fits nowhere may preempt pods of a lower priority. Default: 0.",
            "priority = 100",
        ),
    ],
    later: &["prefer"],
};

/// An entry of `with` in `[place]`.
pub const WITH: Section = Section {
    name: "`with`",
    what: "An entry of `with` or `apart` that is about a group of nodes, such as a rack.",
    place: Place::Table("[place]", ""),
    keys: &[
        key(
            "apps",
            "An app (`NAME`, `NAMESPACE/NAME`) or a selector as in [allow]. Needed.",
            "with = [{ apps = \"shop/cache\" }]",
        ),
        key(
            "by",
            "A node label: nodes with the same value count as one place. Default: `host`, the node itself.",
            "apart = [{ apps = \"tier == db\", by = \"rack\" }]",
        ),
    ],
    later: &[],
};
/// An entry of `apart` in `[place]`.
pub const APART: Section = Section { name: "`apart`", ..WITH };

/// `[scale]`.
pub const SCALE: Section = Section {
    name: "[scale]",
    what: "Autoscaling of a service without `local` volumes. Of several targets, the one that needs the most replicas decides.",
    place: Place::Table("[scale]", "max = 10"),
    keys: &[
        key(
            "min",
            "Fewest replicas. 0 needs a published `host`: a request wakes the app. Default: 1.",
            "min = 2",
        ),
        key("max", "Most replicas, 1 to 10000. Needed.", "max = 10"),
        key(
            "cpu",
            "Target CPU use, as a share of the pod's `cpu`. Default: 70% if no target is named.",
            "cpu = \"70%\"",
        ),
        key(
            "memory",
            "Target memory use, as a share of the pod's limit. Its containers then need `memory`.",
            "memory = \"80%\"",
        ),
        key(
            "requests",
            "Target requests per second and replica, counted at the ingress. Needs a published `host`.",
            "requests = 50",
        ),
        key(
            "latency",
            "Target mean latency, measured at the ingress. Needs a published `host`.",
            "latency = \"200ms\"",
        ),
        key(
            "metric",
            "A target for a metric that the pods export: see metric.",
            "metric = { http = \":9100/metrics\", name = \"queue_length\", target = 30 }",
        ),
        key(
            "down_after",
            "How long the load must stay low before replicas are removed, 1s to 24h. Default: 5m.",
            "down_after = \"10m\"",
        ),
    ],
    later: &[],
};

/// `metric` in `[scale]`.
pub const METRIC: Section = Section {
    name: "`metric`",
    what: "A metric that each pod exports in the Prometheus text format.",
    place: Place::Table(
        "[scale]\nmax = 10\n[scale.metric]",
        "http = \":9100\"\nname = \"queue_length\"\ntarget = 30",
    ),
    keys: &[
        key(
            "http",
            "`:PORT/PATH` on the pod; the path defaults to `/metrics`. Needed.",
            "http = \":9100/metrics\"",
        ),
        key("name", "The metric's name, without labels. Needed.", "name = \"queue_length\""),
        key("target", "The wanted mean over the replicas, from 0.001. Needed.", "target = 30"),
    ],
    later: &[],
};

/// `spread` of `[place]`.
pub const SPREAD: Section = Section {
    name: "`spread`",
    what: "One level of spreading.",
    place: Place::Table("[place]", ""),
    keys: &[
        key("by", "A label of nodes. Needed.", "spread = [{ by = \"power\" }]"),
        key(
            "max_skew",
            "Difference between the fullest and the emptiest, from 1. Default: 1.",
            "spread = [{ by = \"rack\", max_skew = 2 }]",
        ),
        key(
            "mode",
            "`hard`: a pod waits rather than exceed it. `soft`: it is preferred. Default: `soft`.",
            "spread = [{ by = \"rack\", mode = \"hard\" }]",
        ),
    ],
    later: &[],
};

/// `[update]`.
pub const UPDATE: Section = Section {
    name: "[update]",
    what: "How a new version replaces the old one, and when it is undone: see updates.md.",
    place: Place::Table("[update]", ""),
    keys: &[
        key(
            "max_unavailable",
            "Replicas that may be missing meanwhile: a number or a share. Default: 10%.",
            "max_unavailable = 1",
        ),
        key(
            "max_surge",
            "Replicas that may be there beyond `replicas`. Default: 10%, but 0 where a container has a device or writes to a directory of the host, which only one may have: the old one ends first.",
            "max_surge = \"25%\"",
        ),
        key(
            "watch",
            "How long the first new pods have to serve before others follow, and all of them before it counts as done. Default: 10s.",
            "watch = \"1m\"",
        ),
        key(
            "ready_within",
            "How long a new pod may take to get ready, its image included. Default: 5m.",
            "ready_within = \"30m\"",
        ),
        key(
            "on_failure",
            "`undo`: the version before comes back. `pause`: the update goes no further. Default: `undo`.",
            "on_failure = \"pause\"",
        ),
        key(
            "canary",
            "So many pods of a new version serve for `bake` before the others follow. Default: one, for `watch`.",
            "canary = { replicas = 2, bake = \"5m\" }",
        ),
    ],
    later: &[],
};

/// `canary` in `[update]`.
pub const CANARY: Section = Section {
    name: "canary",
    what: "The first pods of a new version.",
    place: Place::Table("[update.canary]", ""),
    keys: &[
        key("replicas", "How many they are, from 1. Default: 1.", "replicas = 2"),
        key("bake", "How long they have to serve, up to a day. Default: `watch`.", "bake = \"5m\""),
    ],
    later: &[],
};

/// `[partition]`.
pub const PARTITION: Section = Section {
    name: "[partition]",
    what: "What happens when nodes cannot be reached.",
    place: Place::Table("[partition]", ""),
    keys: &[
        key(
            "replace_after",
            "From a node's known death to the replacement of its pods, up to a day. Default: 0s, as soon as the scheduler can rule out a partition.",
            "replace_after = \"1m\"",
        ),
        key(
            "duplicates",
            "When the flock is split into equal halves, replicas without `local` volumes may start on both sides until it heals. false: they never do. Default: true.",
            "duplicates = false",
        ),
        key("minority", "`keep`: pods on the smaller side go on.", "minority = \"keep\""),
        key(
            "reconcile",
            "`oldest`: of two pods of a slot the older stays.",
            "reconcile = \"oldest\"",
        ),
    ],
    later: &[],
};

/// All that have an entry of their own in the reference. `live`, `start` and `primary` are explained with `ready`, `configs` with `secrets`.
pub const SECTIONS: [&Section; 23] = [
    &SPEC, &CONTAINER, &READY, &STOP, &BACKOFF, &LOG, &IO, &TMPFS, &MOUNTS, &SECRETS, &VOLUME,
    &COPY, &PUBLISH, &SERVICE, &ALLOW, &PLACE, &SPREAD, &WITH, &SCALE, &METRIC, &UPDATE, &CANARY,
    &PARTITION,
];

/// Keys that people know from Docker, Compose and Kubernetes, and what does the same here.
const ELSEWHERE: [(&str, &str); 67] = [
    (
        "volumes",
        "declare [[volume]] with `name` and `kind = \"local\"`, and mount it: mounts = [{ volume = \"data\", path = \"/data\" }]",
    ),
    ("volumeMounts", "mounts = [{ volume = \"data\", path = \"/data\" }]"),
    (
        "healthcheck",
        "ready = { exec = [\"/check\"] } for traffic, live = { exec = [\"/check\"] } to start it again",
    ),
    ("readinessProbe", "ready = { http = \":80/\" }"),
    ("livenessProbe", "live = { http = \":80/\" }"),
    ("startupProbe", "start = { http = \":80/\" }"),
    ("environment", "env = { NAME = \"value\" }"),
    (
        "env_file",
        "env = { NAME = \"value\" }, or a config object: `quelea config set`, then configs = [{ name = \"settings\" }]",
    ),
    ("envFrom", "env = { NAME = \"value\" }, or secrets = [{ name = \"key\", env = \"KEY\" }]"),
    ("entrypoint", "command = [\"/program\"]"),
    ("cmd", "args = [\"--option\"]"),
    ("working_dir", "workdir = \"/srv\""),
    ("workingDir", "workdir = \"/srv\""),
    ("cap_add", "caps = [\"CHOWN\", \"NET_RAW\"]: all that it has"),
    ("cap_drop", "caps = [\"CHOWN\"]: all that it has; [] for none"),
    ("privileged", "no container is: name what it needs in `caps` and `devices`"),
    ("security_opt", "seccomp = \"compat\", profile = \"compat\""),
    ("securityContext", "`user`, `caps`, `read_only` and `seccomp`"),
    ("ulimits", "rlimits = { nofile = 65536 }"),
    (
        "mem_limit",
        "memory = \"256Mi\"; Compose's `512M` is `512Mi` or `512m` here: `M` and `G` are powers of ten, as in Kubernetes",
    ),
    ("memswap_limit", "memory = \"256Mi\"; containers do not swap beyond it"),
    ("nocopy", "fill = false in [[volume]]"),
    ("shm_size", "tmpfs = [{ path = \"/dev/shm\", size = \"1Gi\" }]"),
    ("cpus", "cpu = 0.5 to be placed by, cpu_max = 2 as a bound"),
    ("cpu_shares", "cpu = 0.5"),
    ("pids_limit", "pids = 200"),
    ("resources", "cpu = 0.5, memory = \"256Mi\""),
    (
        "deploy",
        "`replicas` above all tables, `cpu` and `memory` in [[container]], [place] and [update]",
    ),
    ("scale", "replicas = 3, or [scale] with `min` and `max` for autoscaling"),
    ("gpus", "devices = [\"nvidia.com/gpu=1\"] in [[container]]"),
    ("podAffinity", "[place] with `with = [\"cache\"]`"),
    ("podAntiAffinity", "[place] with `apart = [\"tier == db\"]`"),
    ("avoid", "[place] with `apart = [\"tier == db\"]`"),
    ("tolerations", "[place] with tolerate = [\"dedicated=db\"]"),
    ("priorityClassName", "[place] with priority = 100"),
    ("backoffLimit", "retries = 3, with kind = \"job\""),
    ("activeDeadlineSeconds", "deadline = \"1h\", with kind = \"job\""),
    ("podFailurePolicy", "no_retry = [2, 78], with kind = \"job\""),
    ("RandomizedDelaySec", "splay = \"10m\", with kind = \"cron\""),
    ("concurrencyPolicy", "overlap = \"skip\", with kind = \"cron\""),
    ("startingDeadlineSeconds", "catch_up = \"1h\", with kind = \"cron\""),
    ("timeZone", "zone = \"Europe/Berlin\", with kind = \"cron\""),
    ("stop_signal", "stop = { signal = \"QUIT\" }"),
    ("stop_grace_period", "stop = { grace = \"30s\" }"),
    ("terminationGracePeriodSeconds", "stop = { grace = \"30s\" } in [[container]]"),
    (
        "depends_on",
        "before = [\"db\"]: the app begins once db is ready, or has ended well if it is a job",
    ),
    ("initContainers", "[[container]] with role = \"init\""),
    ("containers", "[[container]], one for each"),
    ("services", "one spec for each app; containers that belong together are [[container]] of one"),
    ("container_name", "`name` in [[container]], `app` for the whole"),
    ("extra_hosts", "hosts = { db = \"10.0.0.9\" } above all tables"),
    ("hostAliases", "hosts = { db = \"10.0.0.9\" } above all tables"),
    ("hostname", "a pod is named by its app and slot: web-0"),
    ("expose", "ports = { http = 80 }"),
    ("hostPort", "[[publish]] with port = 80"),
    ("network_mode", "each pod has an address of its own; its containers share it"),
    ("networks", "each pod has an address of its own that all others reach"),
    ("tty", "stdin = \"terminal\""),
    ("stdin_open", "stdin = \"pipe\""),
    ("restartPolicy", "restart = \"on-failure\" in [[container]]"),
    ("restart_policy", "restart = \"on-failure\" in [[container]]"),
    ("nodeSelector", "[place] with require = [\"arch == amd64\"]"),
    ("affinity", "[place] with `require`, `spread`, `unique`, `with` and `apart`"),
    ("logging", "log = { size = \"16Mi\", files = 3 }"),
    ("group_add", "groups = [\"video\"]"),
    ("build", "build the image where you build images, then `quelea image import`"),
    ("platform", "[place] with require = [\"arch == arm64\"]"),
];

/// What does here what `key` does elsewhere.
#[must_use]
pub fn elsewhere(key: &str) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(name, _)| *name == key).map(|(_, here)| *here)
}

/// Keys above all tables that a service cannot have.
pub(super) const OF_WORK: [&str; 10] = [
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

/// Where a key belongs that stands in another table: TOML gives a line to the last header above it.
pub(super) fn right_place(key: &str) -> Option<String> {
    let has = |section: &Section| section.names().any(|name| name == key);
    if has(&SPEC) {
        Some(format!("`{key}` belongs above all tables: move it up to `app`"))
    } else {
        has(&CONTAINER).then(|| format!("`{key}` belongs in [[container]]"))
    }
}

/// What a text is that is no spec of ours but one of a neighbour, and what to do with it.
#[must_use]
pub(super) fn foreign(text: &str) -> Option<(&'static str, &'static str)> {
    let begins = |word: &str| text.lines().any(|line| line.starts_with(word));
    if begins("services:") {
        return Some((
            "this is a Compose file, and a spec is wanted",
            "`quelea run` takes the file itself; `quelea convert` prints the specs that it becomes",
        ));
    }
    if begins("apiVersion:") || begins("kind:") {
        return Some((
            "this is a Kubernetes manifest, and a spec is wanted",
            "`quelea run` takes the file itself; `quelea convert` prints the specs that it becomes",
        ));
    }
    let first = text.lines().find(|line| !line.trim().is_empty() && !line.starts_with('#'))?;
    first.to_ascii_uppercase().starts_with("FROM ").then_some((
        "this is a Dockerfile; a spec names an image that is built",
        "build it, bring it in with `quelea image import`, and name it: image = \"web:latest\"",
    ))
}

impl Section {
    /// The name without its signs: `container` for `[[container]]`.
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.name.trim_matches(|c| matches!(c, '[' | ']' | '`'))
    }

    /// The names of its keys.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.keys.iter().map(|key| key.name)
    }

    /// Whether a value is of the kind that the key has in its example.
    pub(super) fn takes(&self, key: &str, value: &DeValue<'_>) -> bool {
        let Some(key) = self.keys.iter().find(|known| known.name == key) else { return false };
        let begin = format!("{} = ", key.name);
        let example = key.example.lines().find_map(|line| line.strip_prefix(&*begin));
        match example.and_then(|value| value.chars().next()) {
            Some('"') => value.is_str(),
            Some('[') => value.is_array(),
            Some('{') => value.is_table(),
            Some('t' | 'f') => value.is_bool(),
            _ => value.is_integer() || value.is_float(),
        }
    }

    /// A whole spec with the example of one of its keys in it.
    #[must_use]
    pub fn whole(&self, key: &Key) -> String {
        let name = |line: &str| line.split(" = ").next().unwrap_or_default().to_owned();
        let own: Vec<String> = key.example.lines().map(name).collect();
        // What the example says itself is not said twice.
        let rest = |lines: &str| -> String {
            let others = lines.lines().filter(|line| !own.contains(&name(line)));
            others.map(|line| format!("{line}\n")).collect()
        };
        let example = key.example;
        let top = "app = \"example\"";
        let container = "name = \"main\"\nimage = \"example:1\"";
        // Some keys are of one kind of app only.
        let top = match key.name {
            "completions" | "parallelism" | "retries" | "no_retry" | "deadline" => {
                "app = \"example\"\nkind = \"job\""
            }
            "schedule" | "zone" | "overlap" | "catch_up" | "splay" => {
                "app = \"example\"\nkind = \"cron\"\nschedule = \"@daily\""
            }
            _ => top,
        };
        let mut text = match self.place {
            Place::Top if own.contains(&"container".to_owned()) => {
                format!("{}{example}\n", rest(top))
            }
            Place::Top => format!("{}{example}\n[[container]]\n{container}\n", rest(top)),
            Place::Container if own.contains(&"exec".to_owned()) => {
                format!("{top}\n[[container]]\nname = \"main\"\n{example}\n")
            }
            Place::Container => format!("{top}\n[[container]]\n{}{example}\n", rest(container)),
            // An address for others: it runs nothing.
            Place::Table("[service]", _) if matches!(key.name, "apps" | "external") => {
                format!("{top}\n[service]\n{example}\n")
            }
            // A directory of the host has no size.
            Place::Table("[[volume]]", _) if key.name == "path" => {
                format!(
                    "{top}\n[[container]]\n{container}\n[[volume]]\nname = \"data\"\n{example}\n"
                )
            }
            // Its targets need a memory limit and a host name.
            Place::Table("[scale]", needs) => format!(
                "{top}\n[[container]]\n{container}\nmemory = \"1Gi\"\n\
                 [[publish]]\nhost = \"example.com\"\nto = 80\n[scale]\n{}{example}\n",
                rest(needs)
            ),
            Place::Table(heading, needs) => {
                let needs = if own.contains(&"host".to_owned()) { "" } else { needs };
                format!("{top}\n[[container]]\n{container}\n{heading}\n{}{example}\n", rest(needs))
            }
        };
        if example.contains("volume = \"data\"") {
            text.push_str("[[volume]]\nname = \"data\"\nsize = \"1Gi\"\n");
        }
        text
    }
}

/// What `quelea spec --help` prints: all keys, or those that `word` names: `cpu`, `stop.signal`, `place`.
///
/// # Errors
/// What is known instead, for people.
pub fn help(word: Option<&str>) -> Result<String, String> {
    let mut out = String::new();
    let Some(word) = word else {
        out.push_str(
            "A spec is TOML. `quelea spec --help KEY` explains a key and shows an example.\n",
        );
        for section in SECTIONS {
            let _ = write!(out, "\n{}: {}\n", section.name, section.what);
            let width = section.names().map(str::len).max().unwrap_or(0);
            for key in section.keys {
                let _ = writeln!(out, "  {:width$}  {}", key.name, key.what);
            }
        }
        return Ok(out);
    };
    let bare = word.trim_matches(|c| matches!(c, '[' | ']' | '`'));
    let (above, last) =
        bare.rsplit_once('.').map_or((None, bare), |(above, last)| (Some(above), last));
    for section in SECTIONS.iter().filter(|s| above.is_none_or(|above| s.word() == above)) {
        for key in section.keys.iter().filter(|key| key.name == last) {
            let _ = write!(
                out,
                "{} in {}\n  {}\n\n  {}\n\n",
                key.name, section.name, key.what, key.example
            );
        }
    }
    if let Some(section) = SECTIONS.iter().find(|s| above.is_none() && s.word() == last) {
        let _ = write!(out, "{}\n  {}\n", section.name, section.what);
        let width = section.names().map(str::len).max().unwrap_or(0);
        for key in section.keys {
            let _ = writeln!(out, "  {:width$}  {}", key.name, key.what);
        }
        out.push('\n');
    }
    if !out.is_empty() {
        return Ok(out.trim_end().to_owned() + "\n");
    }
    if let Some(here) = elsewhere(bare) {
        return Ok(format!("{bare} is no key of a spec. Here it is: {here}\n"));
    }
    let all: Vec<&str> = SECTIONS.iter().flat_map(|s| s.names()).collect();
    Err(match super::diag::nearest(last, &all) {
        Some(near) => format!("no key of a spec is called `{word}`; did you mean `{near}`?"),
        None => format!("no key of a spec is called `{word}`; `quelea spec --help` lists them all"),
    })
}

/// `docs/spec.md`.
#[must_use]
pub fn page() -> String {
    let mut out = String::from(
        "# The spec of an app\n\n\
        A spec is a TOML file that `quelea run` takes. This page is printed from the list that the parser reads by: \
        `quelea spec --help > docs/spec.md` with `-o wide`. `quelea spec --help KEY` shows one key.\n\n\
        Sizes are written `64Mi`, `1.5Gi`, `1g` or `500M`, times `200ms`, `30s`, `1m30s` or `7d`: as in Docker, Compose and Kubernetes, where these mean one thing.\n",
    );
    for section in SECTIONS {
        let _ = write!(
            out,
            "\n## {}\n\n{}\n\n| key | what it does | example |\n|---|---|---|\n",
            section.name, section.what
        );
        let cell = |text: &str| text.replace('|', "\\|");
        for key in section.keys {
            let _ =
                writeln!(out, "| `{}` | {} | `{}` |", key.name, cell(key.what), cell(key.example));
        }
        if !section.later.is_empty() {
            let _ = write!(out, "\nNot supported yet: `{}`.\n", section.later.join("`, `"));
        }
    }
    out.push_str("\n## What other tools call it\n\n| there | here |\n|---|---|\n");
    for (there, here) in ELSEWHERE {
        let _ = writeln!(out, "| `{there}` | {} |", here.replace('|', "\\|"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Spec;

    #[test]
    fn each_example_is_a_spec() {
        for section in SECTIONS {
            for key in section.keys {
                let text = section.whole(key);
                let parsed = Spec::parse(&text, key.name);
                assert!(parsed.is_ok(), "{} in {}: {text}\n{parsed:?}", key.name, section.name);
                assert!(key.example.contains(key.name), "{} is not in its own example", key.name);
            }
        }
    }

    #[test]
    fn help_finds_keys_tables_and_what_others_call_them() {
        let signal = help(Some("stop.signal")).unwrap();
        assert!(
            signal.starts_with("signal in `stop`") && signal.contains("stop = { signal"),
            "{signal}"
        );
        assert!(help(Some("[place]")).unwrap().contains("unique"));
        assert!(help(Some("healthcheck")).unwrap().contains("ready = {"));
        assert!(help(Some("memry")).unwrap_err().contains("did you mean `memory`?"));
        let all = help(None).unwrap();
        assert!(SECTIONS.iter().flat_map(|s| s.names()).all(|name| all.contains(name)));
    }

    #[test]
    fn the_page_is_what_the_parser_knows() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/spec.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, page()).unwrap();
        }
        let printed = std::fs::read_to_string(path).unwrap();
        assert!(printed == page(), "run this test with UPDATE_DOCS=1");
    }
}
