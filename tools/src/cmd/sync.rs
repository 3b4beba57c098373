//! `quelea sync`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{Follow, GitSync, Global, InstallSync, SyncAction};
use crate::ops::context::Context;
use crate::ops::sync::follower::Follower;
use crate::ops::sync::install::{self, Placement};
use crate::ops::sync::status::{self, State, Status};
use crate::ops::sync::{LocalFiles, Origin, Settings, health, nodes};
use crate::output::{self, Column, Format, column, print_result, rollout, wide};

const COLUMNS: &[Column<Status>] = &[
    column("PROJECT", |it| it.project.clone()),
    column("STATE", |it| format!("{:?}", it.state).to_lowercase()),
    column("DEPLOYED", |it| it.deployed_short().to_owned()),
    wide("AT", |it| if it.deployed_ms == 0 { String::new() } else { output::time(it.deployed_ms) }),
    column("SOURCE", |it| it.origin.to_string()),
    column("PROBLEM", |it| health::one_line(&it.problem)),
];

fn settings(global: &Global, args: &Follow) -> Settings {
    if args.token_file.is_some() && args.url.as_ref().is_some_and(|it| it.starts_with("http://")) {
        eprintln!("warning: the token travels unencrypted to an http:// URL; use https:// or SSH");
    }
    Settings {
        origin: Origin {
            url: args.url.clone().unwrap_or_default(),
            branch: args.branch.clone(),
            paths: args.paths.clone(),
        },
        project: args.project.clone().or_else(|| global.scope.clone()),
        profiles: args.profile.clone(),
        env_files: args.env_file.clone(),
        username: args.username.clone(),
        files: LocalFiles {
            token: args.token_file.clone(),
            ca: args.ca_file.clone(),
            ssh_key: args.ssh_key.clone(),
            known_hosts: args.known_hosts.clone(),
            variables: args.variables.clone(),
        },
        pull: args.pull.into(),
        remove_orphans: args.remove_orphans,
        self_heal: args.self_heal,
        interval: Duration::from_secs(args.interval),
        git_timeout: Duration::from_secs(args.git_timeout),
        rollout_timeout: Duration::from_secs(args.timeout),
    }
}

/// `quelea sync URL`. It connects for each pass, and so starts even while no node answers.
pub(super) fn follow(global: &Global, args: &GitSync) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the async runtime")?.block_on(async {
        // Dropping the passes ends `git` and removes the checkout.
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            result = passes(global, args) => return result,
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        let message = "interrupted; a rollout that has begun goes on, and the next sync resumes it";
        ensure!(!args.once, message);
        eprintln!("{message}");
        Ok(())
    })
}

async fn passes(global: &Global, args: &GitSync) -> Result<()> {
    let mut follower = Follower::new(settings(global, &args.follow))?;
    let (target, mut api) = (super::target(global), args.follow.api.clone());
    let (wait, mut last_line) = (rollout::show_lines(false, args.follow.timeout), String::new());
    loop {
        let pass = async { follower.pass(&nodes::connect(&target, &mut api).await?, &wait).await };
        let result = pass.await;
        let problem = result.as_ref().map_or_else(|it| format!("{it:#}"), |it| it.problem.clone());
        args.health_file.iter().try_for_each(|file| health::write(file, &problem))?;
        if args.once {
            return finish(global.output, &result?);
        }
        let line = result.as_ref().map_or(problem, describe);
        match &result {
            _ if line == last_line => {}
            Ok(status) if global.output == Format::Json => println!("{}", json!(status)),
            _ => eprintln!("{line}"),
        }
        last_line = line;
        tokio::time::sleep(Duration::from_secs(args.follow.interval)).await;
    }
}

fn describe(status: &Status) -> String {
    match status.state {
        State::Synced => format!("{} is in sync with {}", status.project, status.deployed_short()),
        _ => status.problem.clone(),
    }
}

fn finish(format: Format, status: &Status) -> Result<()> {
    if status.state == State::Synced || format == Format::Json {
        print_result(format, &status.project, &describe(status), status)?;
    }
    ensure!(status.state == State::Synced, "{}", status.problem);
    Ok(())
}

/// The subcommands.
pub(super) async fn run(context: &Context, global: &Global, args: &GitSync) -> Result<()> {
    let format = global.output;
    match &args.action {
        Some(SyncAction::Install(args)) => run_install(context, global, args).await,
        Some(SyncAction::Ls(it)) => {
            output::watch::repeat(it.watch, format, || list(context, format)).await
        }
        Some(SyncAction::Retry { project }) => {
            let status = status::retry(context, project).await?;
            let message = format!("the next pass deploys {project} again; see `quelea sync ls`");
            print_result(format, project, &message, &status)
        }
        Some(SyncAction::Rm { project }) => {
            install::uninstall(context, project).await?;
            let message = format!("the sync of {project} is deleted; its apps keep running");
            print_result(format, project, &message, &json!({ "project": project }))
        }
        Some(SyncAction::Unpack { .. }) | None => Ok(()),
    }
}

async fn list(context: &Context, format: Format) -> Result<()> {
    output::list(format, &status::list(context).await?, COLUMNS, |it| it.project.clone())
}

async fn run_install(context: &Context, global: &Global, args: &InstallSync) -> Result<()> {
    let lan =
        args.lan.as_ref().map(|it| it.split_once('=').context("write --lan INTERFACE=ADDRESS"));
    let placement = Placement {
        image: args.image.clone(),
        program: args.program.clone(),
        lan: lan.transpose()?.map(|(interface, address)| (interface.into(), address.into())),
        api: args.follow.api.clone(),
    };
    let settings = settings(global, &args.follow);
    let generation = install::install(context, &settings, &placement).await?;
    let project = settings.project.as_deref().unwrap_or_default();
    let app = install::app(project);
    if !args.detach {
        context.note(format!("waiting for the first pass; `quelea logs {app}` shows its progress"));
        let timeout = settings.git_timeout + settings.rollout_timeout;
        install::wait(context, project, generation, timeout).await?;
    }
    let message = format!("{project} follows {}, through the app {app}", settings.origin);
    print_result(global.output, project, &message, &json!({ "project": project, "app": app }))
}
