//! Installs the service: as a systemd unit on this machine, or as an app on chosen nodes.
//!
//! Both get a packed copy of the directory, so a change takes another installation.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use abi::file::{Durability, replace_with};
use anyhow::{Context as _, Result, ensure};
use quelea_http::Url;
use records::Submission;
use toml::Value;

use super::connection;
use super::setup::{FILE, PORT, Setup};
use ops_admin::system_app::{self, NAMESPACE};
use ops_context::context::Context;
use ops_deploy::app::deployment::{Deployment, newest};
use ops_deploy::app::outcome::Outcome;
use ops_deploy::app::submit::submit_with;
use ops_deploy::app::wait::{WaitOptions, wait};
use ops_deploy::deploy;
use ops_deploy::list;
use ops_deploy::specs::{self, Input, Source};
use ops_objects::values;

pub const UNIT: &str = "quelea-serve.service";
const UNIT_DIR: &str = "/etc/systemd/system";
const PACKED_FILE: &str = "/etc/quelea-serve.json";
/// The unit has failed if it has not stayed up for this long.
const START_TIME: Duration = Duration::from_secs(2);

/// Above the sum of the service's own limits on bodies, uploads' processes and their files.
const MEMORY_MIB_MAX: u64 = 1024;

const APP: &str = "serve";
const PROGRAM_IMAGE: &str = "quelea-serve";
/// The first line of the spec and of the unit.
const HEADER: &str = "# Written by `quelea serve install`.";
const ZONES: &str = "/usr/share/zoneinfo";

/// Fails for a role that the service could not use.
async fn check_roles(context: &Context, setup: &Setup) -> Result<()> {
    let ring = context.trust().await?;
    for (role, dir) in &setup.bundles()?.dirs {
        let public = identity::OperatorKey::open(dir)?.public_key();
        let key = ring.operator(role).filter(|key| key.public == public);
        let key = key.with_context(|| {
            format!("this flock does not have the key of the role {role}; replace or delete it")
        })?;
        connection::check_is_limited(role, &key)?;
    }
    Ok(())
}

/// The service's user is made for it, and sees neither home directories nor a node's files.
fn unit(program: &Path) -> String {
    let program = program.display().to_string().replace('%', "%%");
    format!(
        r#"{HEADER}
[Unit]
Description=Quelea's dashboard and API
Wants=network-online.target
After=network-online.target

[Service]
Type=exec
ExecStart="{program}" serve ${{CREDENTIALS_DIRECTORY}}/setup
LoadCredential=setup:{PACKED_FILE}
DynamicUser=yes
ProtectHome=yes
InaccessiblePaths=-/etc/quelea -/run/quelea -/var/lib/quelea
AmbientCapabilities=CAP_NET_BIND_SERVICE
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
MemoryMax={MEMORY_MIB_MAX}M
OOMPolicy=continue
Restart=always
RestartSec=3

[Install]
WantedBy=multi-user.target
"#
    )
}

fn systemctl(words: &[&str]) -> Result<()> {
    let output = Command::new("systemctl").args(words).output().context("cannot run systemctl")?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`systemctl {}` has failed: {}", words.join(" "), text.trim());
    Ok(())
}

/// Installs or updates the unit, and starts it.
pub async fn as_unit(context: &Context, mut setup: Setup) -> Result<()> {
    ensure!(
        Path::new("/run/systemd/system").exists(),
        "this machine does not run systemd; install the service as an app with --on NODE"
    );
    ensure!(
        nix::unistd::geteuid().is_root(),
        "installing a unit needs root; use sudo, or --on NODE"
    );
    let program = std::env::current_exe()?;
    ensure!(
        !["/home", "/root", "/tmp", "/var/tmp"].iter().any(|dir| program.starts_with(dir)),
        "the unit cannot see {}; install quelea in /usr/bin or /usr/local/bin first",
        program.display()
    );
    setup.certificate()?;
    check_roles(context, &setup).await?;
    if setup.settings.nodes.is_empty() {
        setup.settings.nodes = connection::addresses(context).await?;
    }

    let (path, packed, text) = (Path::new(UNIT_DIR).join(UNIT), setup.pack()?, unit(&program));
    for (path, mode, bytes) in
        [(Path::new(PACKED_FILE), 0o600, &packed[..]), (&path, 0o644, text.as_bytes())]
    {
        let written = replace_with(path, mode, Durability::PowerCut, |file| file.write_all(bytes));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    for words in [&["daemon-reload"][..], &["enable", UNIT], &["restart", UNIT]] {
        systemctl(words)?;
    }
    tokio::time::sleep(START_TIME).await;
    let is_active = systemctl(&["is-active", UNIT]).is_ok();
    ensure!(is_active, "{UNIT} is installed, but does not run; see `journalctl -u {UNIT}`");
    Ok(())
}

/// An app's limit is also reserved for it, so it takes at most half of a small node.
async fn memory_mib(context: &Context, nodes: &[&str]) -> Result<u64> {
    let all = list::nodes(context).await?.nodes;
    let chosen = all.iter().filter(|it| nodes.contains(&it.name.as_str()) && it.memory_bytes > 0);
    let half = chosen.map(|it| (it.memory_bytes >> 21, &it.name)).min();
    let Some((mib, node)) = half.filter(|(mib, _)| *mib < MEMORY_MIB_MAX) else {
        return Ok(MEMORY_MIB_MAX);
    };
    context.note(format!(
        "the service gets {mib} MiB, half of the memory of {node}, so large uploads can restart \
         it; choose larger nodes to give it {MEMORY_MIB_MAX} MiB"
    ));
    Ok(mib)
}

fn document(host: &str, replicas: usize, memory_mib: u64) -> String {
    let (host, secret) = (Value::from(host), system_app::secret(APP, "setup"));
    format!(
        r#"{HEADER}
app = "{NAMESPACE}/{APP}"
replicas = {replicas}
publish = [{{ host = {host}, to = {PORT} }}]

[[container]]
name = "serve"
image = "{PROGRAM_IMAGE}"
command = ["/quelea", "serve", "/run/secrets/{secret}"]
host_access = ["api"]
user = "0:0"
init = true
cpu = 0.05
memory = "{memory_mib}Mi"
read_only = true
ready = {{ http = ":{PORT}/sign-in" }}
tmpfs = [{{ path = "/tmp", size = "128Mi" }}]
secrets = [{{ name = "{secret}", mode = "0400" }}]
"#
    )
}

/// What the program reads of its machine: the CAs of registries and providers, and time zones.
fn copy_system_files(root: &Path) -> Result<()> {
    let store = pki::roots::bundles().into_iter().find(|file| file.is_file());
    let store = store.map(|file| (file, "etc/ssl/certs/ca-certificates.crt"));
    let zones = Path::new(ZONES).exists().then(|| (ZONES.into(), &ZONES[1..]));
    for (from, to) in store.into_iter().chain(zones) {
        let to = root.join(to);
        std::fs::create_dir_all(to.parent().unwrap_or(root))?;
        // Links become files, and a broken one is left out.
        Command::new("cp").arg("-RL").arg(&from).arg(&to).output().context("cannot run cp")?;
        ensure!(to.exists(), "cannot copy {}", from.display());
    }
    Ok(())
}

/// Installs or updates the app, behind the ingress. Only the nodes that `on` selects can read its
/// keys, and two of them run it. After an interruption it can be repeated.
pub async fn as_app(
    context: &Context,
    setup: Setup,
    (on, program): (&[String], Option<&Path>),
    options: &WaitOptions,
) -> Result<Outcome> {
    let url = setup
        .url()
        .with_context(|| format!("set `url` in {FILE}, such as https://quelea.example.com"))?;
    let url = Url::parse(url)?;
    ensure!(
        url.is_tls() && !url.host().contains(':'),
        "the ingress serves https:// on port 443; change `url`"
    );
    let found = newest(context, NAMESPACE, APP).await?;
    ensure!(
        found.is_none_or(|it| it.document.starts_with(HEADER)),
        "the app {NAMESPACE}/{APP} exists, and the service needs that name; deploy it under another one"
    );
    check_roles(context, &setup).await?;
    let circle = values::circle(on);
    let ring = context.trust().await?;
    let all = ring.nodes();
    let chosen = all.iter().filter(|(name, key)| circle.admits(name, &key.labels));
    let nodes = Vec::from_iter(chosen.map(|(name, _)| &**name));
    ensure!(!nodes.is_empty(), "--on selects no node; see `quelea node ls`");
    if setup.settings.certificate.is_some() {
        context.note("the ingress provides the certificate, so `certificate` is not used");
    }

    let document = document(url.host(), nodes.len().min(2), memory_mib(context, &nodes).await?);
    let spec = specs::parse(&document, "the service's app", context.reporter())?;
    system_app::grant_api(context).await?;
    system_app::push_program_with(context, program, PROGRAM_IMAGE, copy_system_files).await?;
    system_app::store_file(context, (APP, "setup"), &setup.for_ingress().pack()?, &circle).await?;
    let source = Source::new(APP.into(), document, spec);
    let submission = deploy::resolve(context, &Input::default(), &source).await?;
    // The program reads its settings only at its start.
    let before = Deployment::find(context, NAMESPACE, APP).await?;
    let restarted_ms = before.map_or(0, |before| before.restart_ms());
    let record = submit_with(context, Submission { restarted_ms, ..submission }, false).await?;
    wait(context, &record, options).await
}
