//! The spec of the app that runs a follower.
//!
//! The app is in `quelea-system`, where its key has no rights. So no commit can change it or mount
//! its secrets. Its image only has to have `git`: an init container brings `quelea` along.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use toml::Value;

use super::install::Placement;
use super::{LocalFiles, Settings, health};
use crate::system_app::{self, NAMESPACE};
use ops_objects::image::resolve::Pull;

/// The image that holds only `/quelea`.
pub(super) const PROGRAM_IMAGE: &str = "quelea-sync";
/// The first line of the spec.
pub(super) const HEADER: &str = "# Written by `quelea sync install`.";
const PREFIX: &str = "sync-";
/// The volume that both containers mount.
const SHARED: &str = "/sync";
const BUNDLE: &str = "/run/flock";

/// The name of a project's follower, as an app and as an operator.
pub(super) fn name(project: &str) -> String {
    format!("{PREFIX}{project}")
}

/// The project that `NAMESPACE/APP` follows a repository for.
pub(super) fn project_of(app: &str) -> Option<&str> {
    app.strip_prefix(NAMESPACE)?.strip_prefix('/')?.strip_prefix(PREFIX)
}

/// The name of the secret with one of the follower's files.
fn secret(project: &str, file: &str) -> String {
    system_app::secret(&name(project), file)
}

/// Each local file with its option, which also names its secret.
pub(super) fn options(files: &LocalFiles) -> [(&'static str, Option<&Path>); 5] {
    let LocalFiles { token, ca, ssh_key, known_hosts, variables } = files;
    [
        ("token-file", token.as_deref()),
        ("ca-file", ca.as_deref()),
        ("ssh-key", ssh_key.as_deref()),
        ("known-hosts", known_hosts.as_deref()),
        ("variables", variables.as_deref()),
    ]
}

/// The work of the init container: it puts this program and the probe into the shared volume.
pub fn unpack(dir: &Path) -> Result<()> {
    let probe = dir.join("check");
    std::env::current_exe()
        .and_then(|program| std::fs::copy(program, dir.join("quelea")))
        .and_then(|_| std::fs::write(&probe, health::probe_script(&format!("{SHARED}/health"))))
        .and_then(|()| std::fs::set_permissions(&probe, Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot copy quelea to {}", dir.display()))
}

fn command(project: &str, settings: &Settings, nodes: &[String]) -> Vec<String> {
    let Settings { origin, files, .. } = settings;
    let pull = match settings.pull {
        Pull::Always => "always",
        Pull::Missing => "missing",
        Pull::Never => "never",
    };
    let mut words = vec![
        format!("{SHARED}/quelea"),
        "sync".into(),
        format!("--flock={BUNDLE}"),
        format!("--health-file={SHARED}/health"),
        format!("--project={project}"),
        format!("--username={}", settings.username),
        format!("--pull={pull}"),
        format!("--interval={}", settings.interval.as_secs()),
        format!("--git-timeout={}", settings.git_timeout.as_secs()),
        format!("--timeout={}", settings.rollout_timeout.as_secs()),
    ];
    for (option, values) in [
        ("branch", origin.branch.as_slice()),
        ("profile", &settings.profiles),
        ("env-file", &settings.env_files),
        ("api", nodes),
    ] {
        words.extend(values.iter().map(|value| format!("--{option}={value}")));
    }
    for (option, _) in options(files).iter().filter(|(_, path)| path.is_some()) {
        words.push(format!("--{option}=/run/secrets/{}", secret(project, option)));
    }
    words.extend(settings.remove_orphans.then(|| "--remove-orphans".into()));
    words.extend(settings.self_heal.then(|| "--self-heal".into()));
    words.extend(["--".into(), origin.url.clone()]);
    words.extend(origin.paths.iter().cloned());
    words
}

/// `nodes` are the addresses of the API, each as `NAME@ADDRESS`. Without any, the pod reaches
/// its own node.
pub(super) fn document(
    project: &str,
    settings: &Settings,
    placement: &Placement,
    nodes: &[String],
) -> String {
    let given = options(&settings.files).into_iter().filter(|(_, path)| path.is_some());
    let given = given.map(|(option, _)| {
        format!("    {{ name = \"{}\", mode = \"0400\" }},\n", secret(project, option))
    });
    let secrets = system_app::bundle_mounts(&name(project), BUNDLE) + &String::from_iter(given);
    let access = if nodes.is_empty() { "host_access = [\"api\"]\n" } else { "" };
    let lan = String::from_iter(placement.lan.iter().map(|(interface, address)| {
        let (interface, address) = (Value::from(&**interface), Value::from(&**address));
        format!("lan = {{ interface = {interface}, address = {address} }}\n")
    }));
    let (app, image) = (name(project), Value::from(&*placement.image));
    let command = Value::from(command(project, settings, nodes));
    format!(
        r#"{HEADER}
app = "{NAMESPACE}/{app}"
drain = "0s"
allow = {{ from = [] }}
partition = {{ duplicates = false }}
update = {{ max_surge = 0, max_unavailable = 1, watch = "0s", ready_within = "24h" }}
volume = [{{ name = "sync", kind = "scratch" }}]
{lan}
[[container]]
name = "unpack"
role = "init"
image = "{PROGRAM_IMAGE}"
command = ["/quelea", "sync", "unpack", "{SHARED}"]
cpu = 0.01
mounts = [{{ volume = "sync", path = "{SHARED}" }}]

[[container]]
name = "sync"
image = {image}
command = {command}
{access}user = "0:0"
cpu = 0.05
env = {{ TMPDIR = "{SHARED}" }}
ready = {{ exec = ["{SHARED}/check"], timeout = "10s", fail = 1 }}
mounts = [{{ volume = "sync", path = "{SHARED}" }}]
secrets = [
{secrets}]
"#
    )
}
