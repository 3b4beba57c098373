//! Parses each generated spec, and reports its mistakes by the keys that the user wrote.

use sched::Spec;
use sched::spec::bounds::Bounds;
use sched::spec::defaults::LEVEL;
use sched::spec::{CONTAINERS_MAX, Diagnostic};

use crate::budget::Budget;
use crate::clip::clipped;
use crate::schema::Dialect;
use crate::write::Document;
use crate::yaml::{At, Key, Node};
use crate::{App, Error};

/// The size of all specs of one conversion.
const SPECS_BYTES_MAX: usize = 16 << 20;
/// Mistakes that one message lists.
const MISTAKES_MAX: usize = 3;

/// A spec's key or table, with what it comes from in a Compose file and in a manifest. The first
/// match of `TABLE.KEY`, then of `TABLE`, counts.
const ORIGINS: &[(&str, &str, &str)] = &[
    (".app", "name", "metadata.name"),
    (".replicas", "deploy.replicas", "replicas"),
    (".labels", "labels", "metadata.labels"),
    (".hosts", "extra_hosts", "hostAliases"),
    (".before", "depends_on", "helm.sh/hook"),
    (".retries", "restart", "backoffLimit"),
    (".deadline", "", "activeDeadlineSeconds"),
    (".catch_up", "", "startingDeadlineSeconds"),
    (".zone", "", "timeZone"),
    ("publish", "ports", "ports"),
    ("volume", "volumes", "volumes"),
    ("container.env", "environment", "env"),
    ("container.command", "entrypoint", "command"),
    ("container.args", "command", "args"),
    ("container.workdir", "working_dir", "workingDir"),
    ("container.user", "user", "runAsUser"),
    ("container.groups", "group_add", "supplementalGroups"),
    ("container.caps", "cap_add", "capabilities"),
    ("container.mounts", "volumes", "volumeMounts"),
    ("container.secrets", "secrets", "Secrets in env, envFrom or volumes"),
    ("container.configs", "configs, or files in volumes", "ConfigMaps in volumes"),
    ("container.ready", "healthcheck", "readinessProbe"),
    ("container.live", "healthcheck", "livenessProbe"),
    ("container.start", "", "startupProbe"),
    ("container.memory", "mem_limit, or limits.memory", "resources.limits.memory"),
    ("container.disk", "", "resources.limits.ephemeral-storage"),
    ("container.cpu", "cpu_shares, or reservations.cpus", "resources.requests.cpu"),
    ("container.cpu_max", "cpus", "resources.limits.cpu"),
    ("container.pids", "pids_limit", ""),
    ("container.rlimits", "ulimits", ""),
    ("container.io", "blkio_config", ""),
    ("container.log", "logging", ""),
    (
        "container.stop",
        "stop_signal, or stop_grace_period",
        "stopSignal, or terminationGracePeriodSeconds",
    ),
    ("container.devices", "devices", "resources.limits"),
    ("place", "deploy.placement", "nodeSelector, affinity or tolerations"),
    ("update", "deploy.update_config", "strategy"),
    ("service.aliases", "aliases, links or container_name", "hostname"),
    ("service", "links", "its Service"),
    ("allow", "networks", "its NetworkPolicies"),
    ("scale", "", "its HorizontalPodAutoscaler"),
];

/// The specs of one conversion.
pub(crate) struct Verifier<'a> {
    dialect: Dialect,
    budget: &'a Budget,
    bytes: usize,
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(dialect: Dialect, budget: &'a Budget) -> Self {
        Self { dialect, budget, bytes: 0 }
    }

    /// Counts the size of a spec, which may be incomplete yet.
    ///
    /// # Errors
    /// It is too large, or all specs together are, or the budget is used up.
    pub(crate) fn count(&mut self, key: &Key, bytes: usize) -> Result<(), Error> {
        self.budget.check(&key.at)?;
        let most = Bounds::of(LEVEL).text_bytes;
        self.bytes += bytes;
        if bytes > most {
            let message = format!(
                "the variables, arguments, mounts and other settings of `{}` take more than {most} \
                 bytes",
                key.name
            );
            return Err(Error::at(&key.at, message).help("move large values into mounted files"));
        }
        if self.bytes > SPECS_BYTES_MAX {
            let message =
                format!("the settings of all apps take more than {SPECS_BYTES_MAX} bytes");
            return Err(Error::at(&key.at, message).help("split the input into smaller projects"));
        }
        Ok(())
    }

    /// `service` is the service of a Compose file, for the positions of its keys.
    ///
    /// # Errors
    /// As [`Verifier::count`], or the document is not a valid spec.
    pub(crate) fn app(
        &mut self,
        key: &Key,
        service: Option<&Node>,
        document: &Document,
    ) -> Result<App, Error> {
        let text = document.text();
        self.count(key, text.len())?;
        if let Err(mistakes) = Spec::parse(&text, "") {
            let origins = mistakes.iter().map(|it| (it, origin(self.dialect, &text, it)));
            let origins = Vec::from_iter(origins.take(MISTAKES_MAX));
            let node = origins.first().and_then(|(_, (_, origin))| service?.at_path(origin));
            let mut lines = Vec::from_iter(origins.iter().map(|(it, keys)| reworded(it, *keys)));
            lines.dedup();
            let message = format!("`{}` cannot run on Quelea: {}", key.name, lines.join("; "));
            return Err(Error::at(node.map_or(&key.at, |node| &node.at), message));
        }
        let app = document.top.text("app").unwrap_or_default();
        let (namespace, name) = app.split_once('/').unwrap_or(("default", app));
        Ok(App { namespace: namespace.into(), name: name.into(), at: key.at.clone(), text })
    }
}

/// The spec's key at a mistake, and the user's.
fn origin<'t>(dialect: Dialect, text: &'t str, mistake: &Diagnostic) -> (&'t str, &'t str) {
    let (mut table, mut key) = ("", "");
    for line in text.lines().take(mistake.line) {
        if line.starts_with('[') {
            (table, key) = (line.trim_matches(['[', ']']), "");
        } else if let Some((name, _)) = line.split_once(" = ").filter(|_| !line.starts_with(' ')) {
            key = name;
        }
    }
    let find = |path: &str| ORIGINS.iter().find(|(known, ..)| *known == path);
    let found = find(&format!("{table}.{key}")).or_else(|| find(table));
    let own = found.map(|it| if dialect == Dialect::Compose { it.1 } else { it.2 });
    (key, own.filter(|own| !own.is_empty()).unwrap_or(key))
}

/// A mistake without the spec's tables, and without a hint that is written in TOML.
fn reworded(mistake: &Diagnostic, (key, origin): (&str, &str)) -> String {
    let mut message = mistake.message.clone();
    for table in ["[[container]]", "[[volume]]", "[[publish]]", "the spec"] {
        message = message.replace(&format!(" in {table}"), "");
    }
    if !key.is_empty() && key != origin {
        message = message.replace(&format!("`{key}` "), "it ");
    }
    let help = mistake.help.as_ref().filter(|it| !it.contains(" = ") && !it.contains("[["));
    let help = help.map(|help| format!(" ({help})")).unwrap_or_default();
    let origin = if origin.is_empty() { String::new() } else { format!("{origin}: ") };
    format!("{origin}{}{help}", clipped(&message, 300))
}

/// # Errors
/// A pod has too many containers.
pub(crate) fn check_containers(name: &str, count: usize, at: &At) -> Result<(), Error> {
    if count > CONTAINERS_MAX {
        let message = format!(
            "`{name}` has {count} containers in one pod; at most {CONTAINERS_MAX} are supported"
        );
        return Err(Error::at(at, message));
    }
    Ok(())
}
