//! Compares a project with the plan of a commit.

use anyhow::Result;
use ops_deploy::project::status::{self, Subject};
use ops_deploy::release::verdict::State;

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
    let mut differences = Vec::new();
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
    }
    let copies = preview
        .volumes
        .changes
        .iter()
        .filter(|it| it.action == ops_deploy::deploy::volumes::Action::Copy);
    differences.extend(copies.map(|it| format!("volume {} has other files", it.name)));
    let mut is_settled = false;
    if let Some(view) = preview.apps.first().filter(|_| differences.is_empty()) {
        let generations = preview.apps.iter().map(|view| (view.app.clone(), 0)).collect();
        let subject = Subject { generations, after: u64::MAX, ..Subject::default() };
        let status =
            status::read(context, &view.namespace, &subject, &mut Default::default()).await?;
        is_settled = status.verdict.state == State::Succeeded;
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
