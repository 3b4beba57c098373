//! Compares a project with the plan of a commit.

use anyhow::Result;

use ops_context::context::Context;
use ops_deploy::app::changes;
use ops_deploy::app::deployment::Deployment;
use ops_deploy::deploy::plan::Preview;

/// The result of a comparison.
pub(super) struct Drift {
    /// One line for each. A tag that has moved at its registry is none.
    pub(super) differences: Vec<String>,
    /// Whether all rollouts have ended well.
    pub(super) is_settled: bool,
    /// The apps that a restore has stopped, and will start again.
    pub(super) restoring: Vec<String>,
}

pub(super) async fn find(context: &Context, preview: &Preview) -> Result<Drift> {
    let (mut differences, mut is_settled) = (Vec::new(), true);
    let mut restoring = Vec::new();
    for view in &preview.apps {
        let mut add = |text: &str| differences.push(format!("{} {text}", view.app));
        let Some(app) = Deployment::find(context, &view.namespace, &view.app).await? else {
            add("is deleted");
            continue;
        };
        if app.newest.stopped {
            add("is stopped");
            restoring.extend(app.newest.stopped_for_restore.then(|| view.app.clone()));
        } else if app.is_rolled_back() {
            add("is rolled back");
        } else if !view.changes.is_empty() {
            add(&format!("needs {}", changes::summary(&view.changes)));
        } else if !view.values.is_empty() {
            add(&format!("has another value of {}", view.values.join(", ")));
        }
        is_settled &= app.status.is_some_and(|it| {
            let is_done = it.phase.is_settled();
            (is_done || it.desired == 0) && it.fault.is_empty() && !it.on_trial && !it.is_degraded()
        });
    }
    Ok(Drift { differences, is_settled, restoring })
}

/// The revisions of a project's apps, configs and secrets. While they stay, nothing has drifted.
pub(super) async fn revisions(context: &Context, project: &str) -> Result<Vec<u64>> {
    let mut revisions = Vec::new();
    for kind in ["s", "c", "x"] {
        let records = context.records(&format!("{kind}/{project}/")).await?;
        revisions.extend(records.iter().map(|record| record.rev));
    }
    Ok(revisions)
}
