//! Hints for keys and files of Docker, Compose and Kubernetes.

/// Keys of Docker, Compose and Kubernetes, and their equivalents here.
pub(super) const ELSEWHERE: &[(&str, &str)] = &[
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
