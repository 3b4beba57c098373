//! What a follower has deployed and tried. It is a config of the project, so that a follower on
//! another machine continues from it.

use anyhow::{Context as _, Result};
use gossip::Record;
use records::{ConfigObject, Key};
use serde::{Deserialize, Serialize};
use std::fmt;

use ops_context::context::Context;
use ops_context::failure::missing;

/// The config's name.
pub const CONFIG: &str = records::Internal::Sync.name();
/// A release whose deployment was cut short this often counts as failed.
const ATTEMPTS_MAX: u32 = 3;

/// Where a project's files are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    pub url: String,
    /// A branch or a tag; `None` for the repository's default branch.
    pub branch: Option<String>,
    /// Files and directories, relative to the repository's root.
    pub paths: Vec<String>,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.url, self.paths.join(" "))?;
        self.branch.iter().try_for_each(|branch| write!(f, " ({branch})"))
    }
}

/// The result of the last pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The project is as the newest commit describes it.
    Synced,
    Deploying,
    /// The commit is invalid or has a hazard. Nothing was changed.
    Refused,
    /// The commit's rollout has failed.
    Failed,
    /// The project was changed after the commit was deployed.
    Drifted,
    /// The branch cannot be fetched.
    Unreachable,
    /// No pass has ended yet, or a later version has written the state.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A deployment that has begun and not succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    digest: String,
    count: u32,
    error: String,
}

/// The state of one project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Empty until a commit has named it.
    pub project: String,
    #[serde(flatten)]
    pub origin: Origin,
    pub state: State,
    /// The cause of a state other than `Synced` and `Deploying`.
    pub problem: String,
    /// The newest commit of the branch.
    pub commit: String,
    /// The last commit that was deployed successfully.
    pub deployed: String,
    pub deployed_ms: u64,
    /// The digest of the deployed release.
    digest: String,
    attempt: Option<Attempt>,
}

/// What a pass does with the newest commit.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Deploy,
    /// It is deployed; look for drift.
    Compare,
    /// It has failed with this error, and is not deployed again.
    Hold(String),
}

impl Status {
    /// `digest` is that of the release in [`Status::commit`].
    pub fn step(&self, digest: &str) -> Step {
        match &self.attempt {
            Some(it) if it.digest == digest && it.count >= ATTEMPTS_MAX => {
                Step::Hold(it.error.clone())
            }
            None if self.deployed == self.commit && self.digest == digest => Step::Compare,
            _ => Step::Deploy,
        }
    }

    /// Counts an attempt beforehand, since the follower may die in it.
    pub fn begin(&mut self, digest: &str) {
        let before = self.attempt.take().filter(|attempt| attempt.digest == digest);
        let count = before.map_or(0, |attempt| attempt.count) + 1;
        let error = format!("its deployment was interrupted {count} times");
        self.attempt = Some(Attempt { digest: digest.to_owned(), count, error });
        (self.state, self.problem) = (State::Deploying, String::new());
    }

    /// Ends an attempt. After a final error there is no other one.
    pub fn fail(&mut self, error: String, is_final: bool) {
        if let Some(attempt) = &mut self.attempt {
            attempt.error = error;
            attempt.count = if is_final { ATTEMPTS_MAX } else { attempt.count };
        }
    }

    pub fn succeed(&mut self, digest: &str, now_ms: u64) {
        (self.deployed, self.deployed_ms) = (self.commit.clone(), now_ms);
        (self.digest, self.attempt) = (digest.to_owned(), None);
    }

    /// The abbreviation of [`Status::deployed`].
    #[must_use]
    pub fn deployed_short(&self) -> &str {
        short(&self.deployed)
    }

    fn decode(record: &Record) -> Option<Self> {
        let Key::Config(project, CONFIG) = Key::parse(&record.key)? else { return None };
        let config = ConfigObject::from_body(record.body.as_deref()?).ok()?;
        Some(Self { project: project.to_owned(), ..serde_json::from_slice(&config.bytes).ok()? })
    }

    pub async fn load(context: &Context, project: &str) -> Result<Option<Self>> {
        Ok(context.record(&key(project)).await?.as_ref().and_then(Self::decode))
    }

    pub async fn save(&self, context: &Context) -> Result<()> {
        let key = key(&self.project);
        let body = ConfigObject { bytes: serde_json::to_vec_pretty(self)? }.to_body();
        let last = context.record(&key).await?;
        let record = context.operator()?.record(&key, last.as_ref(), Some(body));
        let saved = context.submit(&record).await.map(drop);
        saved.with_context(|| format!("cannot store the config {}/{CONFIG}", self.project))
    }
}

/// Says so at once, because no follower may be running that would find it out.
pub(crate) async fn note_deletion(context: &Context, project: &str) -> Result<()> {
    match Status::load(context, project).await? {
        Some(status) if status.state == State::Synced => {
            let problem = format!("its apps were deleted; see `quelea sync rm {project}`");
            Status { state: State::Drifted, problem, ..status }.save(context).await
        }
        _ => Ok(()),
    }
}

pub fn key(project: &str) -> String {
    Key::Config(project, CONFIG).to_string()
}

pub fn not_followed(project: &str) -> anyhow::Error {
    missing(format!("the project {project} is not deployed from Git; see `quelea sync ls`"))
}

/// Returns the projects that follow a repository.
pub async fn list(context: &Context) -> Result<Vec<Status>> {
    let configs = context.records("c/").await?;
    Ok(configs.iter().filter_map(Status::decode).filter(|it| context.lists(&it.project)).collect())
}

/// Has the next pass deploy the newest commit, even if that has failed or is deployed already.
pub async fn retry(context: &Context, project: &str) -> Result<Status> {
    let mut status = Status::load(context, project).await?.ok_or_else(|| not_followed(project))?;
    status.attempt = Some(Attempt::default());
    status.save(context).await?;
    Ok(status)
}

/// The abbreviation of a commit's id.
pub fn short(id: &str) -> &str {
    id.get(..10).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_release_is_held_until_its_content_changes() {
        let mut status = Status { commit: "1".into(), ..Status::default() };
        status.succeed("good", 5);
        assert_eq!((status.step("good"), status.step("new")), (Step::Compare, Step::Deploy));
        status.commit = "2".into();
        status.begin("bad");
        status.fail("crashed".into(), true);
        status.commit = "3".into();
        assert_eq!(status.step("bad"), Step::Hold("crashed".into()));
        status.commit = "1".into();
        assert_eq!(status.step("good"), Step::Deploy, "the failed one may have left changes");
    }

    #[test]
    fn an_interrupted_deployment_is_repeated_a_few_times() {
        let mut status = Status::default();
        for _ in 0..ATTEMPTS_MAX {
            assert_eq!(status.step("a"), Step::Deploy);
            status.begin("a");
        }
        assert!(matches!(status.step("a"), Step::Hold(_)));
        status.begin("b");
        status.fail("no node answers".into(), false);
        assert_eq!(status.step("b"), Step::Deploy);
    }
}
