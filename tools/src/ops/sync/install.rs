//! Installs a follower as an app with a key of its own, and removes it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use abi::Arch;
use anyhow::{Context as _, Result, bail, ensure};
use compact::BTreeMap;
use gossip::Record;
use records::{Key, KeyRecord, Right, Verb};
use zeroize::Zeroizing;

pub use super::manifest::unpack;
use super::manifest::{self, BUNDLE_FILES, NAMESPACE, PROGRAM_IMAGE};
use super::workspace::Workspace;
use super::{Settings, git, health, status};
use crate::ops::app::deployment::{Deployment, newest};
use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::submit::submit_with;
use crate::ops::context::Context;
use crate::ops::deploy::remove::{self, Selection};
use crate::ops::failure::undecided;
use crate::ops::flock::operator;
use crate::ops::image::owners::Owners;
use crate::ops::image::push;
use crate::ops::image::resolve::{Pull, Resolver};
use crate::ops::specs::{self, Input, Source};
use crate::ops::{deploy, input, list, values};

/// With this, the names of the follower's secrets are valid.
const PROJECT_BYTES_MAX: usize = 45;
/// The app is given the addresses of this many nodes.
const NODES_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// How the follower's pod runs.
#[derive(Clone, Debug)]
pub struct Placement {
    /// An image with `git` and `sh`.
    pub image: String,
    /// A `quelea` for the nodes; by default this program.
    pub program: Option<PathBuf>,
    /// A granted interface, and the pod's address on it.
    pub lan: Option<(String, String)>,
    /// Where the pod reaches the API, each as `NAME@ADDRESS`; by default the nodes' own addresses.
    pub api: Vec<String>,
}

/// `NAMESPACE/APP` of a project's follower.
#[must_use]
pub fn app(project: &str) -> String {
    format!("{NAMESPACE}/{}", manifest::name(project))
}

/// Installs or updates the follower of a project, and returns its generation. After an
/// interruption it can be repeated.
pub async fn install(context: &Context, settings: &Settings, placement: &Placement) -> Result<u64> {
    let project = check(settings)?;
    context.bundle()?.authority()?;
    is_installed(context, project).await?;
    let stored = stored_files(context, project).await?;
    let mut files = Vec::new();
    for (option, path) in manifest::options(&settings.files) {
        match path {
            Some(path) => files.push((option, read(path)?)),
            None => ensure!(
                !stored.contains_key(option),
                "the sync of {project} was installed with --{option}; pass it again, or run \
                 `quelea sync rm {project}` first"
            ),
        }
    }
    let document =
        manifest::document(project, settings, placement, &api(context, placement).await?);
    let spec = specs::parse(&document, "the sync app", context.reporter())?;
    // The program's image is in no registry.
    let pull = if settings.pull == Pull::Never { Pull::Never } else { Pull::Missing };
    Resolver::new(context, NAMESPACE, pull).resolve(&placement.image).await.context(
        "cannot get the image with git; without access to its registry, import one and name it \
         with --image",
    )?;
    let name = manifest::name(project);
    let has_key = has_operator(context, &name).await?;
    ensure!(
        !has_key || BUNDLE_FILES.iter().all(|file| stored.contains_key(*file)),
        "the flock has an operator {name}, whose key the sync does not have; revoke it with \
         `quelea flock operator rm {name}`"
    );
    push_program(context, placement.program.as_deref()).await?;
    if !has_key {
        // After an interruption, the files of a revoked key must not pass for the new one's.
        for revoked in BUNDLE_FILES.iter().filter_map(|file| stored.get(*file)) {
            values::delete(context, revoked).await?;
        }
        issue_key(context, project).await?;
    }
    for (file, bytes) in files {
        store(context, project, file, &bytes).await?;
    }
    let source = Source::new(name.clone(), document, spec);
    let mut submission =
        deploy::resolve(context, &Input { pull, ..Input::default() }, &source).await?;
    // A new pod, so that the next result is that of the new credentials.
    let before = Deployment::find(context, NAMESPACE, &name).await?;
    submission.restarted_ms = before.map_or(0, |before| before.restart_ms());
    // It is not ready while a commit is bad, which is no reason to go back to the old settings.
    let record = submit_with(context, submission, false).await?;
    Ok(Outcome::of(&record, End::Submitted).generation)
}

/// Returns the project.
fn check(settings: &Settings) -> Result<&str> {
    settings.check()?;
    let project = settings.project.as_deref();
    let project = project.context("pass --project NAME, to which the app's key is limited")?;
    ensure!(project != NAMESPACE, "{NAMESPACE} holds the keys of all syncs; use another project");
    ensure!(
        project.len() <= PROJECT_BYTES_MAX,
        "the name {project} is too long for a sync; use at most {PROJECT_BYTES_MAX} characters"
    );
    let Settings { origin, files, .. } = settings;
    ensure!(
        origin.url.contains(':') && !origin.url.starts_with("file:"),
        "{} is on this machine, where the app cannot fetch it; pass a server's URL",
        origin.url
    );
    let is_ssh = git::http_server(&origin.url).is_none() && !origin.url.starts_with("git://");
    ensure!(
        !is_ssh || (files.ssh_key.is_some() && files.known_hosts.is_some()),
        "the app has none of your SSH settings; pass --ssh-key and --known-hosts"
    );
    Ok(project)
}

/// The addresses at which the pod reaches the API. The pod network leads to no node.
async fn api(context: &Context, placement: &Placement) -> Result<Vec<String>> {
    let mut nodes = list::nodes(context).await?.nodes;
    nodes.retain(|node| node.state == "alive");
    if let Some((interface, _)) = &placement.lan {
        ensure!(
            nodes.iter().any(|node| node.interfaces.contains(interface)),
            "no node grants the interface {interface}; {}",
            sched::spec::Demand::Interface(interface.clone()).fix(Some(NAMESPACE))
        );
    }
    if !placement.api.is_empty() {
        return Ok(placement.api.clone());
    }
    ensure!(nodes.len() > 1, "--lan needs two nodes, because a pod does not reach its own node");
    Ok(nodes.iter().take(NODES_MAX).map(|node| format!("{}@{}", node.name, node.api)).collect())
}

/// Fails if another app has the follower's name.
async fn is_installed(context: &Context, project: &str) -> Result<bool> {
    let found = newest(context, NAMESPACE, &manifest::name(project)).await?;
    ensure!(
        found.as_ref().is_none_or(|it| it.document.starts_with(manifest::HEADER)),
        "the app {} exists, and the sync needs that name; deploy it under another one",
        app(project)
    );
    Ok(found.is_some())
}

async fn has_operator(context: &Context, name: &str) -> Result<bool> {
    Ok(operator::list(context).await?.iter().any(|operator| operator.name == name))
}

/// The secrets whose names have a prefix, by the rest of their names.
async fn secrets(
    context: &Context,
    namespace: &str,
    prefix: &str,
) -> Result<BTreeMap<String, Record>> {
    let prefix = Key::Sealed(namespace, prefix).to_string();
    let named = |record: Record| {
        // A name with a slash is that of a page of wrapped keys.
        let rest = record.key.strip_prefix(&prefix).filter(|rest| !rest.contains('/'))?.to_owned();
        record.body.is_some().then_some((rest, record))
    };
    Ok(context.records(&prefix).await?.into_iter().filter_map(named).collect())
}

async fn stored_files(context: &Context, project: &str) -> Result<BTreeMap<String, Record>> {
    secrets(context, NAMESPACE, &manifest::secret(project, "")).await
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let bytes = input::SETTINGS.read(path).map(Zeroizing::new);
    bytes.with_context(|| format!("cannot read {}", path.display()))
}

async fn store(context: &Context, project: &str, file: &str, bytes: &[u8]) -> Result<()> {
    let key = Key::Sealed(NAMESPACE, &manifest::secret(project, file)).to_string();
    values::seal_for(context, &key, bytes, values::circle(&[])).await.map(drop)
}

async fn push_program(context: &Context, program: Option<&Path>) -> Result<()> {
    let path = program.map_or_else(std::env::current_exe, |path| Ok(path.to_owned()))?;
    let bytes = input::BULK.read(&path);
    let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
    let wanted = push::flock_architectures(context).await;
    ensure!(
        Arch::of_elf(&bytes).is_some_and(|arch| wanted.iter().any(|it| it == arch.name())),
        "{} does not run on the nodes; pass this release's quelea for Linux on {} with --program",
        path.display(),
        wanted.join(" or ")
    );
    let root = Workspace::create()?;
    let copy = root.path().join("quelea");
    std::fs::write(&copy, bytes)
        .and_then(|()| std::fs::set_permissions(&copy, Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot write {}", copy.display()))?;
    let dir = root.path().to_string_lossy();
    push::push(context, &dir, Some(PROGRAM_IMAGE), Owners::Root).await.map(drop)
}

/// Adds the follower as an operator of the project alone.
async fn issue_key(context: &Context, project: &str) -> Result<()> {
    let verbs = [Verb::Deploy, Verb::Secret].map(|verb| verb.as_str().to_owned()).into();
    let granted = KeyRecord { verbs, namespaces: vec![project.into()], ..KeyRecord::default() };
    let workspace = Workspace::create()?;
    let bundle = workspace.path().join("bundle");
    operator::add(context, &manifest::name(project), &bundle, &granted).await?;
    // A key cannot read what was sealed before it existed. It would take each secret of a commit
    // for changed, and could use no registry login.
    for (name, secret) in secrets(context, project, "").await? {
        match values::reseal(context, &secret).await {
            Ok(record) => drop(context.submit(&record).await?),
            Err(error) => context.note(format!(
                "the sync cannot read the secret {project}/{name} until it is set again: {error:#}"
            )),
        }
    }
    for file in BUNDLE_FILES {
        store(context, project, file, &read(&bundle.join(file))?).await?;
    }
    Ok(())
}

/// Waits for the first pass of a new follower, and fails with its problem.
pub async fn wait(
    context: &Context,
    project: &str,
    generation: u64,
    timeout: Duration,
) -> Result<()> {
    let (app, start) = (app(project), Instant::now());
    let mut reason = "it has no pod".to_owned();
    while start.elapsed() < timeout {
        for pod in context.find_pods(&app).await?.iter().filter(|it| it.generation == generation) {
            if pod.ready {
                return Ok(());
            }
            let crash = (pod.restarts > 0).then_some(pod.reason.as_str());
            if let Some(problem) = health::problem(pod).or(crash) {
                bail!("{app} is installed and keeps trying, but: {problem}");
            }
            reason = format!("its pod is {}; {}", pod.state, pod.reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(undecided(format!("{app} is installed, but {reason}; see `quelea why {app}`")))
}

/// Deletes a project's follower with its key, secrets and status. The project keeps running.
pub async fn uninstall(context: &Context, project: &str) -> Result<()> {
    crate::ops::namespace::check(project)?;
    // To a key that cannot see the app, it would look deleted.
    context.require(Right::Verb(Verb::Deploy, Some(NAMESPACE))).await?;
    let (has_app, files) =
        (is_installed(context, project).await?, stored_files(context, project).await?);
    let name = manifest::name(project);
    let has_key = !files.is_empty() && has_operator(context, &name).await?;
    if has_key {
        context.bundle()?.authority()?;
    }
    if has_app {
        let selection = Selection::app(context, &app(project)).await?;
        remove::remove(context, &selection, Some(STOP_TIMEOUT)).await?;
    }
    if has_key {
        operator::remove(context, &name).await?;
    }
    let status = context.record(&status::key(project)).await?.filter(|it| it.body.is_some());
    if !has_app && files.is_empty() && status.is_none() {
        return Err(status::not_followed(project));
    }
    for record in files.values().chain(&status) {
        values::delete(context, record).await?;
    }
    Ok(())
}
