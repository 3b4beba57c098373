//! One pass: fetch the branch, then deploy its commit or compare the project with it.

use ops_deploy::deploy::together::Rollouts;
use ops_deploy::project::status::Subject;
use ops_deploy::project::{self, undo};
use ops_deploy::release::verdict::{State as ReleaseState, Verdict as ReleaseVerdict};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use zeroize::Zeroizing;

use super::git::{self, Commit};
use super::release::Release;
use super::status::{State, Status, Step};
use super::{Settings, drift};
use ops_context::context::Context;
use ops_context::failure::Code;
use ops_context::input;
use ops_context::redact;
use ops_context::report::Silent;
use ops_deploy::app::wait::WaitOptions;
use ops_deploy::deploy::plan;

/// A plan asks registries, which limit requests. While neither the commit nor the project changes,
/// only a problem is planned again, after gaps that double up to this many passes.
const PLAN_GAP_MAX: u32 = 8;
/// A longer problem is cut.
const PROBLEM_BYTES_MAX: usize = 4096;
/// What a pass may take besides `git` and its rollouts. After that a node is taken to hang.
const PASS_MARGIN: Duration = Duration::from_secs(300);

/// A state and its cause.
type Verdict = (State, String);

/// A commit, the digest of its release, and the revisions of the project's records.
type PlanKey = (String, String, Vec<u64>);

const SYNCED: Verdict = (State::Synced, String::new());

/// Follows one branch for one project.
pub struct Follower {
    settings: Settings,
    /// Once it is known, no commit can choose another.
    project: Option<String>,
    commit: Option<Commit>,
    /// Whether the stored status has been ours.
    has_taken_over: bool,
    /// What the last plan depended on, and the passes since that changed.
    planned: Option<(PlanKey, u32)>,
}

impl Follower {
    /// # Errors
    /// A setting is invalid.
    pub fn new(settings: Settings) -> Result<Self> {
        settings.check()?;
        let project = settings.project.clone();
        Ok(Self { settings, project, commit: None, has_taken_over: false, planned: None })
    }

    /// Makes one pass. A problem of the repository or of a commit is in the returned status.
    ///
    /// # Errors
    /// The flock does not answer or refuses the key, or another follower has the project.
    pub async fn pass(&mut self, context: &Context, wait: &WaitOptions) -> Result<Status> {
        // There are four `git` commands. Volumes, jobs, services and a rollback wait in turn.
        let limit = 4 * (self.settings.git_timeout + wait.timeout) + PASS_MARGIN;
        let result = tokio::time::timeout(limit, self.try_pass(context, wait)).await;
        let result = result.with_context(|| format!("{} does not answer", context.endpoint));
        result.flatten().inspect_err(|_| self.planned = None)
    }

    async fn try_pass(&mut self, context: &Context, wait: &WaitOptions) -> Result<Status> {
        let release = self.fetch().await;
        let stored = match &self.project {
            Some(project) => Status::load(context, project).await?,
            None => None,
        };
        let mut status = stored.clone().unwrap_or_default();
        // Two followers would undo each other's deployments for ever. The later one wins.
        ensure!(
            !self.has_taken_over || stored.is_none() || status.origin == self.settings.origin,
            "another sync has taken {} over, for {}; stop that one, and restart this one",
            status.project,
            status.origin
        );
        let is_foreign = stored.is_some() && status.origin != self.settings.origin;
        // A mistyped address must not displace a follower that works.
        let takes_over = self.project.is_some() && (release.is_ok() || !is_foreign);
        status.project = self.project.clone().unwrap_or_default();
        status.origin = self.settings.origin.clone();
        self.commit.iter().for_each(|commit| status.commit.clone_from(&commit.id));
        let (state, problem) = match release {
            Ok(release) => self.reconcile(context, &release, &mut status, wait).await?,
            Err(verdict) => {
                self.planned = None;
                verdict
            }
        };
        (status.state, status.problem) = (state, self.presentable(&problem));
        if takes_over && stored.as_ref() != Some(&status) {
            status.save(&context.after_failover()).await?;
        }
        self.has_taken_over = takes_over;
        Ok(status)
    }

    async fn fetch(&mut self) -> Result<Release, Verdict> {
        let newer = git::newer(&self.settings, self.commit.as_ref()).await.map_err(|error| {
            (State::Unreachable, format!("cannot fetch {}: {error:#}", self.settings.origin.url))
        })?;
        self.commit = newer.or(self.commit.take());
        let commit = self.commit.as_ref().expect("without a known commit, each is newer");
        let release = Release::read(&self.settings, &commit.root).and_then(|mut release| {
            let namespace = &release.namespace;
            let project = self.project.get_or_insert_with(|| namespace.clone());
            ensure!(namespace == project, "its apps are in {namespace}, not in {project}");
            release.input.message =
                format!("{} {}", super::status::short(&commit.id), commit.subject);
            Ok(release)
        });
        release.map_err(|error| refused(&commit.id, &error))
    }

    async fn reconcile(
        &mut self,
        context: &Context,
        release: &Release,
        status: &mut Status,
        wait: &WaitOptions,
    ) -> Result<Verdict> {
        let key = input::SETTINGS.read(context.bundle_dir()?.join("operator.key"));
        let digest = release.digest(&Zeroizing::new(key.context("cannot read operator.key")?));
        let revisions = drift::revisions(context, &status.project).await?;
        if !self.is_plan_due((status.commit.clone(), digest.clone(), revisions), status.state) {
            return Ok((status.state, status.problem.clone()));
        }
        let mut quiet = context.at(context.endpoint.clone());
        quiet.reporter = Arc::new(Silent);
        let preview = match (plan::plan(&quiet, &release.input).await, status.step(&digest)) {
            (Err(error), _) if Code::of(&error) == Code::Unreachable => return Err(error),
            (Err(_), Step::Hold(error)) => return Ok(failed(status, &error)),
            (Err(error), _) => return Ok(refused(&status.commit, &error)),
            (Ok(preview), _) => preview,
        };
        let drift = drift::find(context, &preview).await?;
        let verdict = match status.step(&digest) {
            _ if !drift.restoring.is_empty() => Ok(restoring(status, &drift.restoring)),
            // A slow rollout has ended after all, or an operator has deployed the commit.
            Step::Hold(_) if drift.differences.is_empty() && drift.is_settled => {
                status.succeed(&digest, setup::host::wall_ms());
                Ok(SYNCED)
            }
            Step::Hold(error) => Ok(failed(status, &error)),
            Step::Compare if drift.differences.is_empty() => Ok(SYNCED),
            Step::Compare if !self.settings.self_heal => Ok(drifted(status, &drift.differences)),
            Step::Deploy if !preview.unreadable_secrets.is_empty() => {
                Ok(lacks_right(status, &preview.unreadable_secrets))
            }
            Step::Compare | Step::Deploy => match plan::check(&preview) {
                Ok(()) => self.deploy(context, (release, &digest), status, wait).await,
                Err(error) => Ok(refused(&status.commit, &error)),
            },
        }?;
        let conflicts = preview.volumes.conflicts.join("\n");
        Ok(if verdict == SYNCED && !conflicts.is_empty() {
            (State::Drifted, conflicts)
        } else {
            verdict
        })
    }

    fn is_plan_due(&mut self, now: PlanKey, state: State) -> bool {
        let same = self.planned.take().filter(|(before, _)| *before == now);
        let passes = same.map_or(0, |(_, passes)| passes.wrapping_add(1));
        self.planned = Some((now, passes));
        let is_retry = passes.is_power_of_two() || passes.is_multiple_of(PLAN_GAP_MAX);
        passes == 0 || (is_retry && state != State::Synced)
    }

    async fn deploy(
        &self,
        context: &Context,
        (release, digest): (&Release, &str),
        status: &mut Status,
        wait: &WaitOptions,
    ) -> Result<Verdict> {
        context.note(format!("{}: deploying {}", status.project, release.input.message));
        status.begin(digest);
        status.save(context).await?;
        let failure = match undo::run(context, &release.input, wait).await {
            Ok(rollouts) => failure_of(context, &status.project, &rollouts).await,
            Err(error) => Some((format!("{error:#}"), false)),
        };
        let Some((error, is_final)) = failure else {
            status.succeed(digest, setup::host::wall_ms());
            return Ok(SYNCED);
        };
        status.fail(self.presentable(&error), is_final);
        Ok(failed(status, &error))
    }

    /// A message with paths as they are in the repository, and without passwords.
    fn presentable(&self, text: &str) -> String {
        // Keys without the right to logs read the status too.
        let text = text.split("\nLast log lines").next().unwrap_or_default();
        let mut text = redact::passwords(client::quotes::remove(text).trim_end());
        if let Some(commit) = &self.commit {
            let root = commit.root.display().to_string();
            text = text.replace(&format!("{root}/"), "").replace(&root, ".");
        }
        text.truncate(text.floor_char_boundary(PROBLEM_BYTES_MAX));
        text
    }
}

/// What has failed, and whether that was the release rather than the connection to the flock.
async fn failure_of(
    context: &Context,
    project: &str,
    rollouts: &Rollouts,
) -> Option<(String, bool)> {
    let failed = rollouts.outcomes.iter().find(|it| !it.is_success())?;
    let subject = Subject { revision: rollouts.revision, ..Subject::default() };
    match project::status::read(
        &context.after_failover(),
        project,
        &subject,
        &mut Default::default(),
    )
    .await
    {
        Ok(project::status::Status { revision, verdict, .. })
            if verdict.state != ReleaseState::Succeeded =>
        {
            // Its next step would be drift.
            let verdict = ReleaseVerdict { next_step: String::new(), ..verdict };
            Some((verdict.summary(&format!("revision {revision}")), true))
        }
        _ => Some((format!("{}: {}", failed.app, failed.reason), !failed.is_unwatched())),
    }
}

fn refused(commit: &str, error: &anyhow::Error) -> Verdict {
    let advice = "push a fix; sync forces nothing, so deploy an intended hazard with `quelea run`";
    (
        State::Refused,
        format!("commit {} is refused: {error:#}\n{advice}", super::status::short(commit)),
    )
}

fn lacks_right(Status { commit, .. }: &Status, secrets: &[String]) -> Verdict {
    let (commit, secrets) = (super::status::short(commit), secrets.join(", "));
    let problem = format!(
        "commit {commit} is refused: without the grant `secret`, this key can neither compare nor \
         replace its secrets ({secrets})\nadd that verb with `quelea flock operator grant`, or keep \
         their values out of the files, as with `external: true`"
    );
    (State::Refused, problem)
}

fn restoring(Status { project, .. }: &Status, apps: &[String]) -> Verdict {
    let problem = format!(
        "a restore has stopped {} in {project}, so nothing is deployed until it ends\nif it was \
         interrupted, repeat it, or go on with the present files: `quelea start {project}/`",
        apps.join(", ")
    );
    (State::Drifted, problem)
}

fn failed(Status { project, commit, .. }: &Status, error: &str) -> Verdict {
    let advice = format!("push a fix, or run `quelea sync retry {project}`");
    (
        State::Failed,
        format!("commit {} has failed: {error}\n{advice}", super::status::short(commit)),
    )
}

fn drifted(Status { project, commit, .. }: &Status, differences: &[String]) -> Verdict {
    let (commit, differences) = (super::status::short(commit), differences.join("; "));
    let advice = format!("commit the change, or undo it with `quelea sync retry {project}`");
    (State::Drifted, format!("{project} has drifted from commit {commit}: {differences}\n{advice}"))
}
