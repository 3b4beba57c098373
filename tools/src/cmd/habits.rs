//! Command lines of Docker and kubectl that are valid here too, with another meaning. What exists
//! in the flock decides which one is meant.

use anyhow::{Result, bail, ensure};
use records::Key;

use crate::cli::{self, Command, Config, Global, PodAction, Secret};
use crate::ops::app::deployment::newest;
use crate::ops::app::stack;
use crate::ops::context::{Context, split_namespace};
use crate::ops::namespace;
use crate::ops::specs::from_image;

pub(super) async fn apply(context: &Context, global: &Global, command: &mut Command) -> Result<()> {
    match command {
        Command::Logs(cli::Logs { names, .. }) => {
            if let Some(lines) = global.scope.as_ref().filter(|it| it.parse::<u32>().is_ok())
                && !stack::exists(context, lines).await
            {
                context
                    .note(format!("-n names a namespace; for the last lines, use --tail {lines}"));
            }
            for name in names {
                remove_kind(context, name).await;
            }
        }
        Command::Exec(cli::Exec { pod, .. })
        | Command::Pod(PodAction::PortForward(cli::PortForward { pod, .. })) => {
            remove_kind(context, pod).await;
        }
        Command::Top(cli::Top { app: Some(app), .. })
            if ["pod", "pods", "node", "nodes"].contains(&app.as_str()) =>
        {
            context.note(format!("{app} is read as an app; `quelea top` shows all nodes and pods"));
        }
        // `docker compose run web sh` must not deploy whatever image is named like the service.
        Command::Run(cli::Run { apps, .. }) if apps.has_bare_command => {
            let project =
                namespace::has_local_project().then(|| stack::read(".", &Default::default()));
            if project
                .and_then(Result::ok)
                .is_some_and(|it| it.specs().any(|it| it.app == apps.what))
            {
                let (name, command) = (&apps.what, apps.args.join(" "));
                bail!(
                    "{name} is a service of this directory: use `quelea app run-once {name} -- {command}`; for an image of that name, put -- before the command"
                );
            }
            check_replaces_nothing(context, global, apps).await?;
        }
        _ => {}
    }
    Ok(())
}

/// `docker run redis redis-cli` leaves the server of that image alone.
async fn check_replaces_nothing(
    context: &Context,
    global: &Global,
    apps: &cli::Apps,
) -> Result<()> {
    let scope = global.scope.clone().or_else(namespace::default);
    let name = apps.options.name.clone().unwrap_or_else(|| from_image::name_of(&apps.what));
    let (namespace, app) =
        name.split_once('/').unwrap_or((scope.as_deref().unwrap_or("default"), &name));
    ensure!(
        newest(context, namespace, app).await?.is_none_or(|now| now.stopped),
        "the app {namespace}/{app} runs already: use `quelea app run-once {namespace}/{app} -- {}`, or \
         another --name; to replace the app, put -- before the command",
        apps.args.join(" ")
    );
    Ok(())
}

/// Reads `deployment/web` as `web`, unless a namespace has that name.
async fn remove_kind(context: &Context, name: &mut String) {
    if let Some((kind, app)) = cli::split_kind(name)
        && !stack::exists(context, kind).await
    {
        *name = app.to_owned();
    }
}

/// Scripts repeat `secret create` with a new random value, and rely on its failure.
pub(super) async fn check_is_new(context: &Context, command: &Command) -> Result<()> {
    let (noun, name, key): (_, _, fn(_, _) -> _) = match command {
        Command::Secret(Secret::Set { name, .. }) => ("secret", name, Key::Sealed),
        Command::Config(Config::Set { name, .. }) => ("config", name, Key::Config),
        _ => return Ok(()),
    };
    let (namespace, short) = split_namespace(name);
    let record = context.record(&key(namespace, short).to_string()).await?;
    ensure!(
        record.is_none_or(|record| record.is_tombstone()),
        "{noun} {name} exists already; `quelea {noun} set {name}` replaces it"
    );
    Ok(())
}
