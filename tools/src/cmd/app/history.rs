//! `quelea app history`.

use anyhow::Result;

use crate::ops::app::history::{self, Version};
use crate::ops::context::{Context, split_namespace};
use crate::ops::project::Project;
use crate::ops::project::history::Revision;
use crate::output::{self, Column, Format, column, wide};

const COLUMNS: &[Column<Version>] = &[
    column("GENERATION", |v| output::generation(v.generation)),
    column("TIME", |v| output::time(v.at_ms)),
    column("BY", |v| match v.verified {
        _ if v.key_retired => format!("{} (retired key)", output::actor(&v.operator, &v.person)),
        Some(false) => format!("{} (former operator)", output::actor(&v.operator, &v.person)),
        _ => output::actor(&v.operator, &v.person),
    }),
    column("ENDED", |v| if v.ended.is_empty() { "-".into() } else { v.ended.clone() }),
    column("WHAT CHANGED", |v| v.description.clone()),
    wide("AGE", |v| output::age(v.at_ms)),
    wide("WHAT FAILED", |v| v.fault.clone()),
];

const PROJECT_COLUMNS: &[Column<Revision>] = &[
    column("REVISION", |it| it.revision.to_string()),
    column("TIME", |it| output::time(it.at_ms)),
    column("BY", |it| output::actor(&it.operator, &it.person)),
    column("ENDED", |it| it.ended.clone()),
    column("WHAT CHANGED", |it| match it.restores {
        Some(revision) => format!("rollback to revision {revision}"),
        None => changes(it),
    }),
    wide("AGE", |it| output::age(it.at_ms)),
    wide("WHAT FAILED", |it| per_app(it, |version| &version.fault)),
];

fn changes(revision: &Revision) -> String {
    let deleted = revision.deleted.iter().map(|app| format!("{}: deleted", split_namespace(app).1));
    let secrets = revision.secrets.iter().map(|name| format!("secret {}", split_namespace(name).1));
    let parts = [revision.message.clone(), per_app(revision, |version| &version.description)];
    let parts = parts.into_iter().filter(|part| !part.is_empty()).chain(deleted).chain(secrets);
    let files = |name: &String| format!("files of volume {}", split_namespace(name).1);
    let parts = parts.chain(revision.edited_volumes.iter().map(files));
    Vec::from_iter(parts).join("; ")
}

fn per_app(revision: &Revision, text: fn(&Version) -> &String) -> String {
    let apps = revision.apps.iter().filter(|(_, version)| !text(version).is_empty());
    let parts = apps.map(|(app, version)| format!("{}: {}", split_namespace(app).1, text(version)));
    Vec::from_iter(parts).join("; ")
}

pub(crate) async fn history(context: &Context, format: Format, app: &str) -> Result<()> {
    if let Some(project) = Project::find(context, app).await? {
        let revisions = project.history(context).await?;
        if let Some(last) = revisions.last().filter(|it| !it.next_step.is_empty()) {
            let Revision { revision, state, cause, next_step, .. } = last;
            context.note(format!("revision {revision} {}: {cause}\n{next_step}", state.phrase()));
        }
        return output::list(format, &revisions, PROJECT_COLUMNS, |it| it.revision.to_string());
    }
    let versions = history::history(context, app).await?;
    output::list(format, &versions, COLUMNS, |v| v.generation.to_string())
}
