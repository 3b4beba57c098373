//! Installs a follower as an app with a key of its own, and removes it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use records::{KeyRecord, Right, Verb};

pub use super::manifest::unpack;
use super::manifest::{self, PROGRAM_IMAGE};
use super::{Settings, git, health, status};
use crate::flock::operator;
use crate::system_app::{self, NAMESPACE, has_operator, stored_files};
use ops_context::context::Context;
use ops_context::failure::undecided;
use ops_deploy::app::deployment::{Deployment, newest};
use ops_deploy::app::outcome::{End, Outcome};
use ops_deploy::app::submit::submit_with;
use ops_deploy::deploy;
use ops_deploy::deploy::remove::{self, Selection};
use ops_deploy::list;
use ops_deploy::specs::{self, Input, Source};
use ops_objects::image::resolve::{Pull, Resolver};
use ops_objects::values;

/// With this, the names of the follower's secrets are valid.
const PROJECT_BYTES_MAX: usize = 45;
/// With `--lan`, the app is given the addresses of this many nodes.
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
    /// Where the pod reaches the API, each as `NAME@ADDRESS`; by default at its own node.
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
    context.issuer().await?;
    is_installed(context, project).await?;
    let name = manifest::name(project);
    let stored = stored_files(context, &name).await?;
    let mut files = Vec::new();
    for (option, path) in manifest::options(&settings.files) {
        match path {
            Some(path) => files.push((option, system_app::read_file(path)?)),
            None => ensure!(
                !stored.contains_key(option),
                "the sync of {project} was installed with --{option}; pass it again, or run \
                 `quelea sync rm {project}` first"
            ),
        }
    }
    let nodes = api(context, placement).await?;
    let document = manifest::document(project, settings, placement, &nodes);
    let spec = specs::parse(&document, "the sync app", context.reporter())?;
    // The program's image is in no registry.
    let pull = if settings.pull == Pull::Never { Pull::Never } else { Pull::Missing };
    Resolver::new(context, NAMESPACE, pull).resolve(&placement.image).await.context(
        "cannot get the image with git; without access to its registry, import one and name it \
         with --image",
    )?;
    if nodes.is_empty() {
        system_app::grant_api(context).await?;
    }
    system_app::push_program(context, placement.program.as_deref(), PROGRAM_IMAGE).await?;
    let verbs = [Verb::Deploy, Verb::Secret].map(|verb| verb.as_str().to_owned()).into();
    let granted = KeyRecord { verbs, namespaces: vec![project.into()], ..KeyRecord::default() };
    let all_nodes = values::circle(&[]);
    system_app::add_key(context, &name, &granted, &all_nodes).await?;
    for (file, bytes) in files {
        system_app::store_file(context, (&name, file), &bytes, &all_nodes).await?;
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

/// The addresses at which the pod reaches the API; none if it uses the host access `api`.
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
    if placement.lan.is_none() || !placement.api.is_empty() {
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
    ops_deploy::namespace::check(project)?;
    // To a key that cannot see the app, it would look deleted.
    context.require(Right::Verb(Verb::Deploy, Some(NAMESPACE))).await?;
    let name = manifest::name(project);
    let (has_app, files) =
        (is_installed(context, project).await?, stored_files(context, &name).await?);
    let has_key = !files.is_empty() && has_operator(context, &name).await?;
    if has_key {
        context.issuer().await?;
    }
    if has_app {
        let selection = Selection::app(context, &app(project)).await?;
        remove::remove(context, &selection, Some(STOP_TIMEOUT)).await?;
    }
    if has_key {
        operator::remove(context, &name, operator::Removal::Revoke).await?;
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
