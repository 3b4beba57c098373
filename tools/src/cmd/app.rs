//! Commands for a deployed app: `start`, `restart`, `rollback`, `pause`, `resume`, `rm`, `spec`.

pub(super) mod history;
pub(super) mod run_now;
pub(super) mod scale;
pub(super) mod stack;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::ops::app::spec;
use crate::ops::context::Context;
use crate::ops::deploy::remove::{Selection, remove};
use crate::ops::project::lifecycle;
use crate::ops::project::{self, Project};
use crate::output::{self, Format, rollout};
use crate::{cli, terminal};

/// `quelea app ls`.
pub(super) async fn ls(context: &Context, format: Format) -> Result<()> {
    output::lists::print_app_table(format, &crate::ops::list::apps(context, None).await?.apps)
}

/// `None` if the command names one app.
pub(super) async fn project(context: &Context, args: &cli::Targets) -> Result<Option<Project>> {
    match (args.names.as_slice(), &args.labels.selector) {
        ([name], None) => Project::find(context, name).await,
        (names, _) => Project::of_names(context, names).await.map(Some),
    }
}

/// `quelea start`.
pub(super) async fn start(
    context: &Context,
    format: Format,
    cli::Forceable { app: args, force }: &cli::Forceable,
) -> Result<ExitCode> {
    let options = rollout::show(args.detach, args.timeout);
    if let Some(project) = project(context, args).await? {
        return rollout::summarize(
            context,
            format,
            &project.start(context, force, &options).await?,
        );
    }
    rollout::finish(
        context,
        format,
        &lifecycle::start(context, &args.names[0], force, &options).await?,
    )
}

/// `quelea restart`.
pub(super) async fn restart(
    context: &Context,
    format: Format,
    args: &cli::Targets,
) -> Result<ExitCode> {
    let options = rollout::show(args.detach, args.timeout);
    if let Some(project) = project(context, args).await? {
        return rollout::summarize(context, format, &project.restart(context, &options).await?);
    }
    rollout::finish(context, format, &lifecycle::restart(context, &args.names[0], &options).await?)
}

/// `quelea scale`. It ends at the first app that fails.
pub(super) async fn scale_each(
    context: &Context,
    format: Format,
    mut args: cli::Scale,
) -> Result<ExitCode> {
    if args.more.is_empty() {
        return scale::scale(context, format, &args).await;
    }
    let options = rollout::show(args.app.detach, args.app.timeout);
    let mut outcomes = Vec::new();
    args.more.insert(0, (args.app.app, args.replicas));
    for (app, replicas) in &args.more {
        let outcome = project::scale::scale(context, app, *replicas, &args.force, &options).await?;
        let code = rollout::finish(context, Format::Table, &outcome)?;
        outcomes.push(outcome);
        if code != ExitCode::SUCCESS {
            break;
        }
    }
    rollout::finish_all(context, format, &outcomes)
}

/// `quelea rollback`.
pub(super) async fn rollback(
    context: &Context,
    format: Format,
    args: &cli::Rollback,
) -> Result<ExitCode> {
    let options = rollout::show(args.app.detach, args.app.timeout);
    if let Some(project) = Project::find(context, &args.app.app).await? {
        let outcomes = project.rollback(context, args.generation, &args.force, &options).await?;
        return rollout::summarize(context, format, &outcomes);
    }
    let outcome =
        lifecycle::rollback(context, &args.app.app, args.generation, &args.force, &options).await?;
    rollout::finish(context, format, &outcome)
}

/// `quelea app pause`.
pub(super) async fn pause(context: &Context, format: Format, app: &str) -> Result<ExitCode> {
    rollout::finish(context, format, &lifecycle::pause(context, app).await?)
}

/// `quelea app resume`.
pub(super) async fn resume(
    context: &Context,
    format: Format,
    args: &cli::Start,
) -> Result<ExitCode> {
    let options = rollout::show(args.detach, args.timeout);
    rollout::finish(context, format, &lifecycle::resume(context, &args.app, &options).await?)
}

/// `quelea rm`.
pub(super) async fn rm(context: &Context, format: Format, args: &cli::Rm) -> Result<()> {
    let selection = match &args.namespace {
        Some(namespace) => {
            let selection = Selection::namespace(context, namespace).await?;
            if !args.yes {
                confirm(namespace, &selection)?;
            }
            selection
        }
        None => {
            Selection::of_names(
                context,
                &args.app,
                &(&args.translation).into(),
                args.remove_orphans,
            )
            .await?
        }
    };
    let timeout = (!args.detach).then_some(Duration::from_secs(args.timeout));
    let removed = remove(context, &selection, timeout).await?;
    for volume in &removed.kept_volumes {
        context.note(format!("volume {volume} is kept; `quelea volume rm {volume}` deletes it"));
    }
    match format {
        Format::Json => output::json(&removed),
        Format::Name | Format::Table | Format::Wide => {
            for name in removed.apps.iter().chain(&removed.sealed) {
                let suffix = if format == Format::Name { "" } else { " is deleted" };
                println!("{name}{suffix}");
            }
            Ok(())
        }
    }
}

fn confirm(namespace: &str, selection: &Selection) -> Result<()> {
    let (apps, secrets) = selection.counts();
    let what = format!("{apps} apps and {secrets} secrets of {namespace}");
    ensure!(terminal::is_interactive(), "{what} would be deleted: confirm with --yes");
    ensure!(terminal::confirm(&format!("delete {what}?"))?, "nothing was deleted");
    Ok(())
}

/// `quelea app spec --help`: prints its options and the spec keys; with `-o wide`,
/// `docs/reference/spec.md`.
pub(super) fn explain(format: Format, key: Option<&str>) -> Result<()> {
    if format == Format::Wide {
        print!("{}", sched::spec::keys::page());
        return Ok(());
    }
    if key.is_none()
        && let Some(app) = cli::command().find_subcommand("app")
        && let Some(command) = app.find_subcommand("spec")
    {
        println!("{}", command.clone().bin_name("quelea app spec").render_help());
    }
    print!("{}", sched::spec::keys::help(key)?);
    Ok(())
}

/// `quelea app spec`.
pub(super) async fn spec(context: &Context, format: Format, args: &cli::Spec) -> Result<()> {
    let app = args.app.as_deref().unwrap_or_default();
    let view = spec::spec(context, app, args.generation, args.unverified).await?;
    if format == Format::Json {
        return output::json(&view);
    }
    // Written unchanged, because the output may be submitted and signed again.
    std::io::stdout().write_all(view.document.as_bytes())?;
    Ok(())
}
