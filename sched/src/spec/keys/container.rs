//! The keys of `[[container]]` and of its tables.

use super::{Key, Place, Section, key};

/// `[[container]]`.
pub const CONTAINER: Section = Section {
    name: "[[container]]",
    what: "One program of the pod. Containers of a pod share its network address and its volumes.",
    place: Place::Container,
    keys: &[
        key(
            "name",
            "The container's name: a-z, 0-9 and -, unique in the pod. Required.",
            "name = \"web\"",
        ),
        key(
            "image",
            "The image, such as `nginx:1` or `ghcr.io/org/app:v2`. Nodes look for the image in \
             the cluster first, then in its registry. Add `@sha256:DIGEST` to pin the image. \
             Required unless `exec` is given.",
            "image = \"nginx:1\"",
        ),
        key(
            "exec",
            "Runs a program installed on the node instead of an image. List the program and its \
             arguments. The node must allow the program in its node.toml.",
            "exec = [\"/usr/bin/rsync\", \"--daemon\"]",
        ),
        key(
            "role",
            "The container's role. A `main` container is the pod's workload. An `init` container \
             runs to completion before the next one starts. A `sidecar` starts before the main \
             containers and stops after them. Default: `main`.",
            "role = \"main\"",
        ),
        key(
            "command",
            "Overrides the image's entrypoint and default arguments. It is not run in a shell; to \
             use one, write [\"sh\", \"-c\", \"...\"]. If this list is empty, the `args` key gives \
             the whole command.",
            "command = [\"nginx\", \"-g\", \"daemon off;\"]",
        ),
        key(
            "args",
            "Overrides the image's default arguments. Placeholders such as `{{ pod.ip }}` (listed \
             under the `env` key) work here, in `command` and in probes. Other braces are left \
             unchanged.",
            "args = [\"--verbose\"]",
        ),
        key(
            "env",
            "Environment variables, which override the image's. Values may contain placeholders \
             such as `{{ pod.ip }}`. The others are pod.name, pod.slot, node.name, node.row, \
             node.rack, node.power, app.name, app.namespace and app.generation. \
             `{{ pod.env.NAME }}` inserts a variable that a secret or config sets. Write `{{{{` \
             for a literal `{{`. Under a [container.env] header, quote any variable name that is also a \
             spec key: `\"memory\" = \"1G\"`.",
            "env = { LISTEN = \"{{ pod.ip }}:80\", DEBUG = 1 }",
        ),
        key(
            "user",
            "`USER[:GROUP]` to run as: names from the image, or numeric IDs. Default: the image's.",
            "user = \"1000:1000\"",
        ),
        key(
            "groups",
            "Supplementary groups: names from the image, or numeric IDs.",
            "groups = [\"video\", \"109\"]",
        ),
        key(
            "workdir",
            "The working directory, an absolute path; created if it is missing. Default: the \
             image's.",
            "workdir = \"/srv\"",
        ),
        key(
            "init",
            "Runs a small init process as PID 1, which reaps orphans and forwards signals. If a \
             wrapper shell exits, its children get the signals too. Set to false to make your \
             program PID 1. Default: true, except for programs that must be PID 1.",
            "init = false",
        ),
        key(
            "standby",
            "Sets the container up without starting its program, and keeps it ready for `quelea \
             exec`. `quelea app run-once` uses this. Default: false.",
            "standby = true",
        ),
        key(
            "stdin",
            "The container's standard input, for `quelea pod attach`: `none`, a `pipe`, or a \
             `terminal`. Default: `none`.",
            "stdin = \"terminal\"",
        ),
        key(
            "restart",
            "Restart policy: `always`, `on-failure` (a non-zero exit code), `never`. A pod that \
             exits and is not restarted stays completed or failed until the app is changed or \
             restarted; if its node is lost before it ends, it runs again elsewhere. Default: \
             `always`.",
            "restart = \"on-failure\"",
        ),
        key(
            "backoff",
            "The delay before a restart. `quelea app spec --help backoff` lists the keys.",
            "backoff = { first = \"1s\" }",
        ),
        key(
            "stop",
            "The stop signal and grace period. `quelea app spec --help stop` lists the keys.",
            "stop = { signal = \"QUIT\", grace = \"30s\" }",
        ),
        key(
            "post_start",
            "Hooks that run after each start, one after the other. Probes and later containers \
             wait for them. If one fails, the container is stopped and its restart policy applies.",
            "post_start = [{ exec = [\"/register\"] }]",
        ),
        key(
            "pre_stop",
            "Hooks that run before the stop signal, one after the other, within `stop.grace`. If \
             they use it up, the program still gets the signal and 2s. They have the same keys as \
             `post_start`.",
            "pre_stop = [{ http = \":8080/quit\" }, { sleep = \"10s\" }]",
        ),
        key("ports", "Named ports that the container listens on.", "ports = { http = 80 }"),
        key(
            "ready",
            "Readiness probe: one of `http`, `tcp`, `grpc` or `exec`. It connects to the pod's \
             address, as clients do, so a server that listens only on 127.0.0.1 is not ready.",
            "ready = { http = \":80/healthz\" }",
        ),
        key(
            "ready_after",
            "How long a container with no readiness or startup probe must run before it counts as \
             ready. This keeps a container that crashes at once from replacing a working pod. \
             Default: 1s.",
            "ready_after = \"10s\"",
        ),
        key(
            "live",
            "Liveness probe: a container that fails it is restarted. Takes the same keys as \
             `ready`.",
            "live = { tcp = \":80\", fail = 5 }",
        ),
        key(
            "start",
            "Startup probe: the readiness and liveness probes begin only after it has passed. \
             Takes the same keys as the `ready` probe.",
            "start = { tcp = \":80\", every = \"5s\" }",
        ),
        key(
            "primary",
            "A probe that identifies the primary replica, which gets all connections if \
             `service.role` is `primary`. It runs every second. Failing it does not stop the \
             container. Takes the same keys as the `ready` probe.",
            "primary = { http = \":8008/primary\" }",
        ),
        key(
            "cpu",
            "CPU request: used for placement, and as the container's CPU share under contention. \
             0.001 to 1024. Default: 0.1.",
            "cpu = 0.5",
        ),
        key("cpu_max", "CPU limit, even on an idle node. Default: no limit.", "cpu_max = 2"),
        key(
            "memory",
            "The memory limit, at least 1Mi. A container that exceeds it is killed. By default \
             there is no limit: the container is scheduled by its actual use, and is killed first \
             if its node runs out of memory.",
            "memory = \"256Mi\"",
        ),
        key(
            "memory_high",
            "Memory use above which the kernel throttles the container and reclaims memory.",
            "memory_high = \"100Mi\"",
        ),
        key(
            "oom_score_adj",
            "When the node runs out of memory, containers with a higher value (0 to 1000) are \
             killed first. Default: 0 if the container has a memory limit, otherwise 1000, or \
             500 with a positive `priority`.",
            "oom_score_adj = 500",
        ),
        key("pids", "The maximum number of processes and threads. Default: 1024.", "pids = 200"),
        key(
            "disk",
            "Size limit of the container's writable layer, not counting volumes. Default: 10Gi, \
             or a quarter of the node's disk if that is less.",
            "disk = \"1Gi\"",
        ),
        key(
            "io",
            "Disk bandwidth limits. `quelea app spec --help io` lists the keys.",
            "io = { read = \"50Mi\" }",
        ),
        key(
            "cpuset",
            "The CPUs that the container may run on, in the kernel's cpuset list format.",
            "cpuset = \"0-3,8\"",
        ),
        key(
            "hugepages",
            "The amount of huge page memory for each page size, 2Mi or 1Gi.",
            "hugepages = { \"2Mi\" = \"64Mi\" }",
        ),
        key(
            "rlimits",
            "Process resource limits, named as in prlimit(1): a number, `SOFT:HARD`, or \
             `unlimited`. Default: 1,048,576 open files (`nofile`), 8Mi of stack and of locked \
             memory, no core files; the same on all nodes.",
            "rlimits = { nofile = \"1024:65536\", core = 0 }",
        ),
        key(
            "read_only",
            "Mount the root file system read-only. Volumes, tmpfs and the image's own volumes \
             stay writable. Default: false.",
            "read_only = true",
        ),
        key(
            "tmpfs",
            "Up to 128 directories held in memory. `quelea app spec --help tmpfs` lists the keys.",
            "tmpfs = [{ path = \"/tmp\" }]",
        ),
        key(
            "mounts",
            "The pod's volumes to mount in this container, at up to 128 paths. `quelea app spec \
             --help mounts` lists the keys.",
            "mounts = []",
        ),
        key(
            "secrets",
            "Up to 512 secrets to mount. `quelea app spec --help secrets` lists the keys.",
            "secrets = [{ name = \"db-password\" }]",
        ),
        key(
            "configs",
            "Up to 512 config objects to mount. Takes the same keys as `secrets`.",
            "configs = [{ name = \"nginx\", path = \"/etc/nginx/nginx.conf\" }]",
        ),
        key(
            "devices",
            "The devices that the container needs. Give a device name from the nodes' node.toml, \
             or `VENDOR/CLASS=N` to request N devices of a Container Device Interface (CDI) kind, \
             such as GPUs. N is a count, not an index, and defaults to 1. Each CDI device serves \
             one pod at a time. A pod can request up to 64 of them, of up to 4 kinds. A container \
             that runs a host program (`exec`) cannot request any.",
            "devices = [\"kvm\", \"nvidia.com/gpu=1\"]",
        ),
        key(
            "profile",
            "The security profile. `strict` grants a minimal set of eight Linux capabilities. \
             `compat` also allows SETPCAP, SETFCAP, SYS_CHROOT and chroot(2), which some images \
             need. Default: `strict`.",
            "profile = \"compat\"",
        ),
        key(
            "caps",
            "The container's full list of Linux capabilities; replaces those of `profile`.",
            "caps = [\"NET_BIND_SERVICE\"]",
        ),
        key(
            "host_access",
            "Access to the node, which it must grant to the app's namespace: `network`, \
             `gateway`, `api` and `pid` for the whole pod; `userns`, `privileged`, a capability \
             such as `SYS_ADMIN`, or a CDI kind to share such as `nvidia.com/gpu` for this \
             container. Default: none.",
            "host_access = [\"network\"]",
        ),
        key(
            "seccomp",
            "The seccomp filter: `default`, `compat`, `i386`, or the name of a filter installed on \
             the nodes. `i386` is the `default` filter extended to 32-bit x86 programs. If unset, \
             the `profile` key selects the filter.",
            "seccomp = \"compat\"",
        ),
        key(
            "log",
            "Log retention. `quelea app spec --help log` lists the keys.",
            "log = { size = \"16Mi\" }",
        ),
    ],
    later: &["files"],
};

/// `backoff` of a container.
pub const BACKOFF: Section = Section {
    name: "`backoff`",
    what: "The delay before a container is restarted. It doubles with each restart.",
    place: Place::Container,
    keys: &[
        key(
            "first",
            "The delay before the first restart. Default: 200ms.",
            "backoff = { first = \"1s\" }",
        ),
        key(
            "max",
            "The longest delay between restarts. Default: 30s.",
            "backoff = { max = \"5m\" }",
        ),
        key(
            "reset",
            "Once a container has run this long, its restart delay is reset to `first`. Default: \
             1m.",
            "backoff = { reset = \"10m\" }",
        ),
    ],
    later: &[],
};

/// `stop` of a container.
pub const STOP: Section = Section {
    name: "`stop`",
    what: "How a container is stopped.",
    place: Place::Container,
    keys: &[
        key(
            "signal",
            "The stop signal, by name (also `RTMIN+3`) or number. Default: the image's, else TERM.",
            "stop = { signal = \"QUIT\" }",
        ),
        key(
            "grace",
            "The container is killed if it still runs after this time. Default: 10s.",
            "stop = { grace = \"1m\" }",
        ),
    ],
    later: &[],
};

/// A hook in `post_start` of a container.
pub const POST_START: Section = Section {
    name: "`post_start`",
    what: "A lifecycle hook: one of exec, http, https or sleep. `pre_stop` has the same keys.",
    place: Place::Container,
    keys: &[
        key(
            "exec",
            "A command in the container, which must exit with 0.",
            "post_start = [{ exec = [\"/register\"] }]",
        ),
        key(
            "http",
            "HTTP GET of `:PORT/PATH`, which must give a status from 200 to 399.",
            "post_start = [{ http = \":8080/warm-up\" }]",
        ),
        key("https", "As `http`, over TLS.", "post_start = [{ https = \":8443/warm-up\" }]"),
        key(
            "headers",
            "Headers of that request.",
            "post_start = [{ http = \":80/\", headers = { Host = \"admin\" } }]",
        ),
        key("sleep", "Waits for this long.", "post_start = [{ sleep = \"10s\" }]"),
        key(
            "user",
            "The command's user. Default: the container's.",
            "post_start = [{ exec = [\"/register\"], user = \"root\" }]",
        ),
        key(
            "workdir",
            "The command's working directory. Default: the container's.",
            "post_start = [{ exec = [\"/register\"], workdir = \"/data\" }]",
        ),
        key(
            "env",
            "Further environment variables of the command.",
            "post_start = [{ exec = [\"/register\"], env = { MODE = \"up\" } }]",
        ),
    ],
    later: &[],
};
/// A hook in `pre_stop` of a container.
pub const PRE_STOP: Section = Section { name: "`pre_stop`", ..POST_START };

const PROBE: &[Key] = &[
    key(
        "http",
        "HTTP GET of `:PORT/PATH`; the probe passes on a status from 200 to 399.",
        "ready = { http = \":8080/healthz\" }",
    ),
    key(
        "https",
        "As `http`, over TLS. The certificate is not verified.",
        "ready = { https = \":8443/healthz\" }",
    ),
    key(
        "headers",
        "Request headers for `http` and `https`. `Host` is `localhost` unless it is set here.",
        "ready = { http = \":80/status\", headers = { Host = \"shop.example.com\" } }",
    ),
    key(
        "tcp",
        "`:PORT`; the probe passes if a TCP connection opens.",
        "ready = { tcp = \":5432\" }",
    ),
    key(
        "grpc",
        "`:PORT` or `:PORT/SERVICE`, checked with the gRPC health protocol (grpc.health.v1).",
        "ready = { grpc = \":50051\" }",
    ),
    key(
        "exec",
        "A command to run in the container; the probe passes on exit code 0.",
        "ready = { exec = [\"pg_isready\", \"-q\"] }",
    ),
    key(
        "every",
        "The time between checks, at least 100ms. Default: 2s, or 1s for the `start` and `primary` \
         probes.",
        "ready = { tcp = \":80\", every = \"5s\" }",
    ),
    key(
        "timeout",
        "A check fails if it takes longer than this. Default: 1s.",
        "ready = { tcp = \":80\", timeout = \"3s\" }",
    ),
    key(
        "fail",
        "How many checks in a row must fail before the probe fails. Default: 3, or 60 for a \
         startup probe.",
        "ready = { tcp = \":80\", fail = 5 }",
    ),
    key(
        "pass",
        "How many checks in a row must succeed before a failed probe passes again. Only readiness \
         probes take this key. Default: 1.",
        "ready = { tcp = \":80\", pass = 2 }",
    ),
    key(
        "start_grace",
        "Probe failures within this time after the container starts are ignored. Default: 0.",
        "ready = { tcp = \":80\", start_grace = \"30s\" }",
    ),
];

/// `ready` of a container.
pub const READY: Section = Section {
    name: "`ready`",
    what: "A probe: one of http, https, tcp, grpc or exec. `live`, `start` and `primary` have the same \
         keys.",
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
        key("read", "Read limit, in bytes per second.", "io = { read = \"50Mi\" }"),
        key("write", "Write limit, in bytes per second.", "io = { write = \"20Mi\" }"),
        key("read_ops", "Limit on disk read operations per second.", "io = { read_ops = 500 }"),
        key("write_ops", "Limit on disk write operations per second.", "io = { write_ops = 500 }"),
        key(
            "weight",
            "The container's IO weight relative to others, 1 to 10000. Default: 100.",
            "io = { weight = 50 }",
        ),
    ],
    later: &[],
};

/// `tmpfs` of a container.
pub const TMPFS: Section = Section {
    name: "`tmpfs`",
    what: "A directory that is empty at each start and held in memory; it counts toward the \
         container's memory use.",
    place: Place::Container,
    keys: &[
        key("path", "The absolute mount path. Required.", "tmpfs = [{ path = \"/run\" }]"),
        key(
            "size",
            "Size limit of the tmpfs. Default: 64Mi.",
            "tmpfs = [{ path = \"/tmp\", size = \"1Gi\" }]",
        ),
        key(
            "mode",
            "Permission bits of the directory, in octal. Default: 1777.",
            "tmpfs = [{ path = \"/run/app\", mode = \"0750\" }]",
        ),
        key(
            "noexec",
            "Programs in it cannot be executed. Default: false.",
            "tmpfs = [{ path = \"/tmp\", noexec = true }]",
        ),
    ],
    later: &[],
};

/// `mounts` of a container.
pub const MOUNTS: Section = Section {
    name: "`mounts`",
    what: "Mounts one of the pod's volumes in a container.",
    place: Place::Container,
    keys: &[
        key(
            "volume",
            "The name of a [[volume]]. Required.",
            "mounts = [{ volume = \"data\", path = \"/data\" }]",
        ),
        key(
            "path",
            "The absolute mount path. Required.",
            "mounts = [{ volume = \"data\", path = \"/var/lib/postgresql/data\" }]",
        ),
        key(
            "read_only",
            "Mount the volume read-only in this container. Default: false.",
            "mounts = [{ volume = \"data\", path = \"/data\", read_only = true }]",
        ),
        key(
            "subpath",
            "A directory or file in the volume to mount instead of its root: a relative path \
             without `..`. A missing one is created as a directory. Default: the whole volume.",
            "mounts = [{ volume = \"data\", path = \"/var/log/web\", subpath = \"logs/web\" }]",
        ),
    ],
    later: &[],
};

const GIVEN: &[Key] = &[
    key(
        "name",
        "The name of the secret or config object in the app's namespace. Required.",
        "secrets = [{ name = \"db-password\" }]",
    ),
    key(
        "path",
        "The path of the file in the container. A file at a custom path keeps the value that the \
         container started with. The default file, /run/secrets/NAME or /run/configs/NAME, is \
         updated as soon as the value changes.",
        "secrets = [{ name = \"tls-key\", path = \"/etc/ssl/key.pem\" }]",
    ),
    key(
        "env",
        "Also pass the value in this environment variable.",
        "secrets = [{ name = \"db-password\", env = \"PGPASSWORD\" }]",
    ),
    key(
        "mode",
        "Mode of the file. Default: 0444.",
        "secrets = [{ name = \"tls-key\", mode = \"0400\" }]",
    ),
    key(
        "owner",
        "Owner of the file: numeric `UID` or `UID:GID`. Default: 0:0.",
        "secrets = [{ name = \"tls-key\", owner = \"101:101\" }]",
    ),
    key(
        "reload",
        "The signal sent to the container when the value changes.",
        "secrets = [{ name = \"tls-key\", reload = \"HUP\" }]",
    ),
    key(
        "writable",
        "The container's user may change the file at `path`. The replica's later pods on that node \
         then get the changed file. Default: false.",
        "secrets = [{ name = \"peers\", path = \"/etc/peers\", writable = true }]",
    ),
];

/// `secrets` of a container.
pub const SECRETS: Section = Section {
    name: "`secrets`",
    what: "Mounts a secret stored with `quelea secret set` or, for `configs`, a config object \
         stored with `quelea config set`.",
    place: Place::Container,
    keys: GIVEN,
    later: &[],
};
/// `configs` of a container.
pub const CONFIGS: Section = Section { name: "`configs`", ..SECRETS };

/// `log` of a container.
pub const LOG: Section = Section {
    name: "`log`",
    what: "How much of a container's output is kept.",
    place: Place::Container,
    keys: &[
        key(
            "size",
            "Size of one log file, 64Ki to 1Gi. Default: 4Mi.",
            "log = { size = \"16Mi\" }",
        ),
        key("files", "Number of log files to keep. Default: 3.", "log = { files = 10 }"),
        key(
            "rate",
            "Log rate limit in bytes per second; excess output is dropped and counted. Default: \
             no limit; writes block until the disk catches up.",
            "log = { rate = \"1Mi\" }",
        ),
    ],
    later: &[],
};
