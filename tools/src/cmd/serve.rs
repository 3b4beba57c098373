//! `quelea serve`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::spellings::expiry;
use crate::cli::{Global, ServeAction, TokenAction};
use crate::ops::context::Context;
use crate::ops::serve::setup::Setup;
use crate::ops::serve::tokens::{self, View};
use crate::ops::serve::{self, install};
use crate::output::{self, Column, Format, column, print_result, rollout, wide};

/// The time that the app's pods get to become ready.
const INSTALL_TIMEOUT_S: u64 = 300;

const COLUMNS: &[Column<View>] = &[
    column("NAME", |it| it.name.clone()),
    column("ROLE", |it| it.role.clone()),
    column("STATE", |it| format!("{:?}", it.state).to_lowercase()),
    column(
        "EXPIRES",
        |it| if it.expires_ms == 0 { String::new() } else { output::time(it.expires_ms) },
    ),
    column("BY", |it| it.by.clone()),
    wide("SINCE", |it| output::time(it.since_ms)),
];

/// `quelea serve DIR`.
pub(super) fn serve(global: &Global, dir: &Path) -> Result<()> {
    let (setup, target) = (Setup::read(dir)?, super::target(global));
    let roles = Vec::from_iter(setup.roles()).join(", ");
    let ready = |address: &str| println!("serving {address} with the roles {roles}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the async runtime")?.block_on(async {
        // The flock finishes the releases that have begun.
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            result = serve::service(setup, &target, super::embedded::run, ready) => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    })
}

/// The process that the service starts for an upload. Its errors go to the service's log.
pub fn run_upload() -> ExitCode {
    let result = serve::run_upload().inspect_err(|error| eprintln!("quelea: {error:#}"));
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub(super) async fn run(
    context: &Context,
    format: Format,
    action: ServeAction,
) -> Result<ExitCode> {
    match action {
        ServeAction::Install { dir, on, .. } if on.is_empty() => {
            install::as_unit(context, Setup::read(&dir)?).await?;
            let message = format!("{} is installed and runs", install::UNIT);
            print_result(format, install::UNIT, &message, &json!({ "unit": install::UNIT }))?;
        }
        ServeAction::Install { dir, on, program } => {
            let (setup, options) = (Setup::read(&dir)?, rollout::show(false, INSTALL_TIMEOUT_S));
            let url = setup.url().unwrap_or_default().to_owned();
            let outcome =
                install::as_app(context, setup, (&on, program.as_deref()), &options).await?;
            if outcome.is_success() {
                context.note(format!("the service is at {url} once DNS points to the nodes"));
            }
            return rollout::finish(context, format, &outcome);
        }
        ServeAction::Token(action) => token(context, format, action).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn token(context: &Context, format: Format, action: TokenAction) -> Result<()> {
    match action {
        TokenAction::Add { name, role, expires } => {
            let at_ms = expiry(&expires, setup::host::wall_ms()).ok().filter(|at_ms| *at_ms > 0);
            let at_ms = at_ms.with_context(|| {
                format!("--expires {expires:?} is no time in the future; write 12h, 90d or a date")
            })?;
            let text = tokens::add(context, &name, &role, at_ms).await?;
            let time = output::time(at_ms);
            context.note(format!(
                "the token {name} has the role {role} until {time}; it is shown only now"
            ));
            let answer = json!({ "name": name, "role": role, "expires_ms": at_ms, "token": text });
            print_result(format, &text, &text, &answer)
        }
        TokenAction::Ls => {
            output::list(format, &tokens::list(context).await?, COLUMNS, |it| it.name.clone())
        }
        TokenAction::Rm { name } => {
            tokens::remove(context, &name).await?;
            print_result(
                format,
                &name,
                &format!("the token {name} is revoked"),
                &json!({ "name": name }),
            )
        }
    }
}
