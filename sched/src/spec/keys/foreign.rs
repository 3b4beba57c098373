//! Hints for keys and files of Docker, Compose and Kubernetes.

/// Keys of Docker, Compose and Kubernetes, and their equivalents here.
pub(super) const ELSEWHERE: &[(&str, &str)] = &[
    (
        "volumes",
        "declare [[volume]] with `name` and `kind = \"named\"`, and mount it: mounts = [{ volume \
         = \"data\", path = \"/data\" }]",
    ),
    ("volumeMounts", "mounts = [{ volume = \"data\", path = \"/data\" }]"),
    ("volumes_from", "declare the same [[volume]] with kind = \"named\" in both apps"),
    ("mountPath", "path = \"/data\" in `mounts`"),
    ("subPath", "subpath = \"logs\" in `mounts`"),
    ("readOnly", "read_only = true in `mounts`"),
    ("fsGroup", "fs_group = 2000 above all tables"),
    ("emptyDir", "[[volume]] with kind = \"scratch\" on disk, or kind = \"empty\" in memory"),
    ("sizeLimit", "size = \"1Gi\" in [[volume]]"),
    ("hostPath", "[[volume]] with kind = \"host\" and path = \"/srv/media\""),
    ("persistentVolumeClaim", "[[volume]] with kind = \"named\""),
    ("claimName", "source = \"data\" in a [[volume]] with kind = \"named\""),
    ("volumeClaimTemplates", "[[volume]] with kind = \"local\": one volume per replica"),
    ("storageClassName", "class = \"ssd\" in [[volume]]"),
    ("accessModes", "single_node = true in [[volume]] for ReadWriteOnce on network storage"),
    (
        "healthcheck",
        "ready = { exec = [\"/check\"] } for readiness, live = { exec = [\"/check\"] } for \
         liveness",
    ),
    ("readinessProbe", "ready = { http = \":80/\" }"),
    ("livenessProbe", "live = { http = \":80/\" }"),
    ("startupProbe", "start = { http = \":80/\" }"),
    ("environment", "env = { NAME = \"value\" }"),
    (
        "env_file",
        "env = { NAME = \"value\" }, or a config object: `quelea config set`, then configs = [{ \
         name = \"settings\" }]",
    ),
    ("envFrom", "env = { NAME = \"value\" }, or secrets = [{ name = \"key\", env = \"KEY\" }]"),
    ("entrypoint", "command = [\"/program\"]"),
    ("cmd", "args = [\"--option\"]"),
    ("working_dir", "workdir = \"/srv\""),
    ("workingDir", "workdir = \"/srv\""),
    ("cap_add", "caps = [\"CHOWN\", \"NET_RAW\"], the container's full list of capabilities"),
    ("cap_drop", "caps = [\"CHOWN\"], the container's full list of capabilities; [] drops all"),
    ("privileged", "host_access = [\"privileged\"] in [[container]]; prefer `caps` and `devices`"),
    ("security_opt", "seccomp = \"compat\", profile = \"compat\""),
    (
        "securityContext",
        "use the container keys `user`, `caps`, `read_only` and `seccomp`, and `fs_group` above \
         all tables",
    ),
    ("ulimits", "rlimits = { nofile = 65536 }"),
    (
        "mem_limit",
        "memory = \"256Mi\"; Compose's `512M` is `512Mi` or `512m` here: `M` and `G` are powers \
         of ten, as in Kubernetes",
    ),
    ("memswap_limit", "memory = \"256Mi\"; there is no separate swap limit"),
    ("nocopy", "fill = false in [[volume]]"),
    ("shm_size", "tmpfs = [{ path = \"/dev/shm\", size = \"1Gi\" }]"),
    ("cpus", "cpu = 0.5 as the request, cpu_max = 2 as the limit"),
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
        "before = [\"db\"]: the app starts once db is ready or, if db is a job, has completed",
    ),
    ("initContainers", "[[container]] with role = \"init\""),
    ("containers", "one [[container]] table per container"),
    (
        "services",
        "one spec per service; containers that share a pod are [[container]] tables of one spec",
    ),
    ("container_name", "`name` in [[container]], `app` for the app's name"),
    ("extra_hosts", "hosts = { db = \"10.0.0.9\" } above all tables"),
    ("hostAliases", "hosts = { db = \"10.0.0.9\" } above all tables"),
    ("expose", "ports = { http = 80 }"),
    ("hostPort", "[[publish]] with port = 80"),
    (
        "network_mode",
        "not configurable; each pod has its own IP address, which its containers share",
    ),
    ("networks", "all pods share one network; restrict traffic with [allow]"),
    ("tty", "stdin = \"terminal\""),
    ("stdin_open", "stdin = \"pipe\""),
    ("restartPolicy", "restart = \"on-failure\" in [[container]]"),
    ("restart_policy", "restart = \"on-failure\" in [[container]]"),
    ("nodeSelector", "[place] with require = [\"arch == amd64\"]"),
    ("affinity", "[place] with `require`, `spread`, `unique`, `with` and `apart`"),
    ("logging", "log = { size = \"16Mi\", files = 3 }"),
    ("group_add", "groups = [\"video\"]"),
    ("build", "build the image with your usual tool, then run `quelea image import`"),
    ("platform", "[place] with require = [\"arch == arm64\"]"),
];

/// The equivalent of another tool's key.
#[must_use]
pub fn elsewhere(key: &str) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(name, _)| *name == key).map(|(_, here)| *here)
}

/// Recognises another tool's file; returns a message and a hint.
#[must_use]
pub(in crate::spec) fn foreign(text: &str) -> Option<(&'static str, &'static str)> {
    let begins = |word: &str| text.lines().any(|line| line.starts_with(word));
    if begins("services:") {
        return Some((
            "expected a TOML spec, but this is a Compose file",
            "`quelea run` accepts the file directly; `quelea app convert` prints the equivalent \
             specs",
        ));
    }
    if begins("apiVersion:") || begins("kind:") {
        return Some((
            "expected a TOML spec, but this is a Kubernetes manifest",
            "`quelea run` accepts the file directly; `quelea app convert` prints the equivalent \
             specs",
        ));
    }
    let first = text.lines().find(|line| !line.trim().is_empty() && !line.starts_with('#'))?;
    first.to_ascii_uppercase().starts_with("FROM ").then_some((
        "expected a TOML spec, but this is a Dockerfile",
        "build the image, load it with `quelea image import`, and name it in a spec: image = \
         \"web:latest\"",
    ))
}
