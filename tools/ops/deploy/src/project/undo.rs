//! Completes the undoing of a release that has edited copied files. The flock brings the former
//! specs back by itself, but only a client can restore files.

use crate::release::edits;
use anyhow::Result;
use ops_context::context::Context;
use releases::Phase;

use super::Project;
use crate::app::outcome::{End, Outcome};
use crate::app::wait::WaitOptions;
use crate::deploy::together::{self, Rollouts};
use crate::release::snapshot::Snapshot;
use crate::specs::Input;

/// As [`together::run`], which it follows with [`edits()`] after a failure.
pub async fn run(context: &Context, args: &Input, options: &WaitOptions) -> Result<Rollouts> {
    let mut rollouts = Box::pin(together::run(context, args, options)).await?;
    let failed = rollouts.outcomes.iter().find(|it| it.outcome == End::Failed);
    let Some((project, revision)) = failed.map(|it| it.namespace.clone()).zip(rollouts.revision)
    else {
        return Ok(rollouts);
    };
    match edits(&context.after_failover(), &project, revision, options).await {
        Ok(Some(back)) if back.iter().all(Outcome::is_success) => {
            let failed = rollouts.outcomes.iter_mut().filter(|it| it.outcome == End::Failed);
            for outcome in failed {
                outcome.outcome = End::Undone;
                outcome.reason.truncate(outcome.reason.find('\n').unwrap_or(outcome.reason.len()));
            }
            context.note(format!(
                "revision {} has restored the former files, and is ready",
                revision + 1
            ));
        }
        Ok(_) => {}
        Err(error) => context.note(format!("{error:#}")),
    }
    Ok(rollouts)
}

/// Rolls back to the previous revision if the flock has undone this one, except for its files.
pub async fn edits(
    context: &Context,
    project: &str,
    revision: u64,
    options: &WaitOptions,
) -> Result<Option<Vec<Outcome>>> {
    let now = Snapshot::read(context, [project].into()).await?;
    let facts = now.facts(revision, &[]);
    let is_undone = facts.release.is_some_and(|it| it.phase == Phase::Undone);
    let has_edits = facts.entry.is_some_and(|it| !it.edited_volumes.is_empty());
    if !is_undone || !has_edits || revision != now.newest {
        return Ok(None);
    }
    let later = Vec::from_iter(facts.entry);
    for volume in later.iter().flat_map(|entry| &entry.edited_volumes) {
        if matches!(edits::plan(context, volume, &later).await?, edits::Plan::HasData) {
            context.reporter().warn(&edits::has_data(volume));
            return Ok(None);
        }
    }
    let Some(project) = Project::find(context, &format!("{project}/")).await? else {
        return Ok(None);
    };
    Box::pin(project.rollback(context, Some(revision - 1), &[], options)).await.map(Some)
}
