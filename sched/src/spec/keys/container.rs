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
            "The image, such as `nginx:1` or `ghcr.io/org/app:v2`. It is looked up in the flock \
             first, then in its registry. `@sha256:DIGEST` pins it. Required unless `exec` is \
             given.",
            "image = \"nginx:1\"",
        ),
        key(
            "exec",
            "A program of the host and its arguments, run instead of an image. The node must \
             permit the program.",
            "exec = [\"/usr/bin/rsync\", \"--daemon\"]",
        ),
        key(
            "role",
            "`main`: the pod's workload. `init`: runs to completion before the next container \
             starts. `sidecar`: starts before the main containers and stops after them. Default: \
             `main`.",
            "role = \"main\"",
        ),
        key(
            "command",
            "Overrides the image's entrypoint and default arguments. No shell is implied; for \
             one, write [\"sh\", \"-c\", \"...\"]. If empty, `args` are the whole command.",
            "command = [\"nginx\", \"-g\", \"daemon off;\"]",
        ),
        key(
            "args",
            "Overrides the image's default arguments. `{{ pod.ip }}` and the other placeholders \
             of `env` are replaced here, in `command` and in probes; all other braces are kept.",
            "args = [\"--verbose\"]",
        ),
        key(
            "env",
            "Environment variables; they override the image's. `{{ pod.ip }}` is replaced, as are \
             pod.name, pod.slot, node.name, node.row, node.rack, node.power, app.name, \
             app.namespace, app.generation; `{{{{` is a literal `{{`. Below a header \
             [container.env], quote a variable that has the name of a spec key: `\"memory\" = \
             \"1G\"`.",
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
            "Run a small init as PID 1. It reaps orphans and forwards signals, also to the \
             children of a shell without `exec` once the shell has exited. false: the program is \
             PID 1. Default: true, except for programs that have to be PID 1.",
            "init = false",
        ),
        key(
            "stdin",
            "The container's standard input, for `quelea attach`: `none`, a `pipe`, or a \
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
            "The delay before a restart. `quelea spec --help backoff` lists the keys.",
            "backoff = { first = \"1s\" }",
        ),
        key(
            "stop",
            "The stop signal and grace period. `quelea spec --help stop` lists the keys.",
            "stop = { signal = \"QUIT\", grace = \"30s\" }",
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
            "How long a container without `ready` and `start` must run before it counts as ready, \
             so that a container that crashes at once does not replace a working pod. Default: 1s.",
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
            "Startup probe: `ready` and `live` wait until it has passed. Takes the same keys as \
             `ready`.",
            "start = { tcp = \":80\", every = \"5s\" }",
        ),
        key(
            "primary",
            "A probe that passes on the primary replica, for `role` in [service]. It runs every \
             second, and a failure stops nothing. Takes the same keys as `ready`.",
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
            "Memory limit, from 1Mi; the container is killed beyond it. Default: no limit; it is \
             placed by its actual use, and killed first when its node runs out of memory.",
            "memory = \"256Mi\"",
        ),
        key(
            "memory_high",
            "Memory use above which the kernel throttles the container and reclaims memory.",
            "memory_high = \"100Mi\"",
        ),
        key(
            "oom_score_adj",
            "0 to 1000: when the node runs out of memory, containers with a higher value are \
             killed first. Default: 0 with `memory`, else 1000.",
            "oom_score_adj = 500",
        ),
        key("pids", "The maximum number of processes and threads. Default: 1024.", "pids = 200"),
        key(
            "disk",
            "Size limit of the container's writable layer, not counting volumes. Default: the \
             node's setting.",
            "disk = \"1Gi\"",
        ),
        key(
            "io",
            "Disk bandwidth limits. `quelea spec --help io` lists the keys.",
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
            "Directories held in memory. `quelea spec --help tmpfs` lists the keys.",
            "tmpfs = [{ path = \"/tmp\" }]",
        ),
        key(
            "mounts",
            "The pod's volumes to mount in this container. `quelea spec --help mounts` \
                 lists the keys.",
            "mounts = []",
        ),
        key(
            "secrets",
            "The secrets to mount. `quelea spec --help secrets` lists the keys.",
            "secrets = [{ name = \"db-password\" }]",
        ),
        key(
            "configs",
            "The config objects to mount. Takes the same keys as `secrets`.",
            "configs = [{ name = \"nginx\", path = \"/etc/nginx/nginx.conf\" }]",
        ),
        key(
            "devices",
            "Devices, by the names under which nodes grant them, or counted: `VENDOR/CLASS=N` \
             asks for N devices of a CDI kind (default 1; N is a count, not an index), each \
             assigned to one pod at a time. A pod has at most 64 counted devices of 4 kinds; a \
             container with `exec` has none.",
            "devices = [\"kvm\", \"nvidia.com/gpu=1\"]",
        ),
        key(
            "profile",
            "The security profile. `strict`: a minimal set of eight Linux capabilities. `compat`: \
             SETPCAP, SETFCAP, SYS_CHROOT and chroot(2) as well, as some images expect. Default: \
             `strict`.",
            "profile = \"compat\"",
        ),
        key(
            "caps",
            "The container's full list of Linux capabilities; replaces those of `profile`.",
            "caps = [\"NET_BIND_SERVICE\"]",
        ),
        key(
            "seccomp",
            "The seccomp filter: `default`, `compat`, `i386` (the default, also for 32-bit x86 \
             programs), or the name of a filter installed on the nodes. Default: the profile's.",
            "seccomp = \"compat\"",
        ),
        key(
            "log",
            "Log retention. `quelea spec --help log` lists the keys.",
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

const PROBE: &[Key] = &[
    key(
        "http",
        "HTTP GET of `:PORT/PATH`; the probe passes on a status from 200 to 399.",
        "ready = { http = \":8080/healthz\" }",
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
        "Time between two checks, from 100ms. Default: 2s; for `start` and `primary` 1s.",
        "ready = { tcp = \":80\", every = \"5s\" }",
    ),
    key(
        "timeout",
        "A check fails if it takes longer than this. Default: 1s.",
        "ready = { tcp = \":80\", timeout = \"3s\" }",
    ),
    key(
        "fail",
        "Consecutive failures before the probe counts as failed. Default: 3; for `start` 60.",
        "ready = { tcp = \":80\", fail = 5 }",
    ),
    key(
        "pass",
        "Consecutive successes before a failed probe passes again; for `ready` only. Default: 1.",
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
    what: "A probe: one of http, tcp, grpc or exec. `live`, `start` and `primary` have the same \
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
        "The file to mount the value at; it keeps the version that the container started with. \
         Default: /run/secrets/NAME (or /run/configs/NAME), which is updated at once.",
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
