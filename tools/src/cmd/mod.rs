//! The commands, in one module per topic. Each passes its arguments to an operation of
//! [`crate::ops`] and prints the result with [`crate::output`].

mod app;
mod boot;
mod completion;
mod data;
mod deploy;
#[cfg(target_os = "linux")]
mod dev;
mod disks;
mod dispatch;
mod embedded;
mod flock;
mod habits;
mod image;
mod ingress;
mod inventory;
mod list;
mod machines;
mod monitor;
mod net;
mod node;
mod pod;
mod pools;
mod registry;
mod rights;
mod scope;
mod serve;
mod settings;
mod site;
mod sync;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result};

pub use self::completion::complete_if_asked;
use self::data::restore;
use self::deploy::convert;
use self::flock::init;
pub use self::serve::run_upload;
use crate::cli::{
    AppAction, Cli, Command, FlockAction, GitSync, Global, KeyAction, NamespaceAction, NodeAction,
    SyncAction,
};
use crate::ops::context::{Context, Target};
use crate::ops::flocks;
use crate::ops::list::AppList;
pub use crate::ops::serve::UPLOAD_PROGRAM;
use crate::output::Stderr;

/// Parses the command line of this process.
///
/// # Errors
/// The usage is invalid, or the user asked for help.
pub fn parse() -> Result<Cli, clap::Error> {
    crate::cli::parse(std::env::args_os(), crate::ops::namespace::has_local_project)
}

/// Returns what `quelea ps` lists at one of several sites.
pub(crate) async fn apps_in_scope(
    context: &mut Context,
    global: &Global,
    command: &mut Command,
) -> Result<AppList> {
    scope::apply(context, global, command).await?;
    rights::check(context, command).await?;
    let Command::Ps { app, labels, .. } = command else { anyhow::bail!("this is not `quelea ps`") };
    let all = crate::ops::list::apps(context, app.as_deref()).await?;
    crate::ops::list::labels::filter(all, labels.selector.as_ref())
}

/// The node and flock that the global options name.
pub(crate) fn target(global: &Global) -> Target {
    Target {
        node: global.node.clone(),
        flock: global.flock.clone(),
        detailed_exitcode: global.detailed_exitcode,
        person: None,
        reporter: Arc::new(Stderr),
    }
}

/// The error of a command on another operating system.
fn needs_linux(command: &str, instead: &str) -> Result<()> {
    anyhow::bail!("`quelea {command}` needs Linux; {instead}")
}

/// Runs one command, at one flock if it needs any.
pub(crate) fn run(cli: Cli) -> Result<ExitCode> {
    let (global, format) = (&cli.global, cli.global.output);
    match cli.command {
        Command::Up(args) => machines::up(global, args)?,
        Command::Node(NodeAction::Rm(args)) => machines::remove(global, args)?,
        Command::Node(NodeAction::Power(action)) => node::power::run(global, &action)?,
        Command::Node(NodeAction::Upgrade(args))
            if (args.all || args.selector.is_some()) && args.boot.is_empty() =>
        {
            machines::upgrade_all(global, &args)?
        }
        Command::Node(NodeAction::Install(args)) if args.ssh.is_some() => {
            disks::install_by_ssh(global, &args)?
        }
        Command::Flock(FlockAction::Doctor(args)) => return machines::doctor(global, &args),
        #[cfg(target_os = "linux")]
        Command::Dev(args) => dev::run(&args)?,
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) => needs_linux(
            "dev",
            "run it in a Linux virtual machine, or install nodes with `quelea up HOST`",
        )?,
        Command::App(AppAction::Convert(args)) => convert::convert(format, &args)?,
        Command::Flock(FlockAction::Init { dir, name, operator, pods }) => {
            init::flock(format, &dir, (&name, &operator), pods.as_deref())?;
        }
        Command::Flock(FlockAction::Operator(crate::cli::Operator::Keygen { dir })) => {
            flock::operator::keygen(format, &dir)?
        }
        Command::Flock(FlockAction::Key(KeyAction::Export { file })) => {
            flock::keys::export(global, &file)?
        }
        Command::Flock(FlockAction::Key(KeyAction::Recover { file, out })) => {
            flock::keys::recover(global, &file, out)?
        }
        Command::Node(NodeAction::Init { name, out, labels }) => {
            init::node(global, &name, &labels, &out)?
        }
        Command::Flock(FlockAction::Restore(crate::cli::Restore {
            dir, out: Some(out), ..
        })) => {
            restore::keys(&dir, &out, format)?;
        }
        Command::Image(crate::cli::Image::Pack(pack)) => image::pack(&pack, format)?,
        Command::Sync(args) if args.action.is_none() => sync::follow(global, &args)?,
        Command::Sync(GitSync { action: Some(SyncAction::Unpack { dir }), .. }) => {
            crate::ops::sync::install::unpack(&dir)?;
        }
        Command::Serve(crate::cli::TeamService { dir: Some(dir), .. }) => {
            serve::serve(global, &dir)?
        }
        Command::Boot(args) => boot::run(global, args)?,
        Command::App(AppAction::Spec(crate::cli::Spec { help: Some(key), .. })) => {
            app::explain(format, key.as_deref())?;
        }
        Command::Completion { shell } => completion::print_script(shell)?,
        Command::Namespace(NamespaceAction::Use { name, unset }) => {
            scope::default(format, name.as_deref(), unset)?
        }
        _ => return run_connected(cli),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command that talks to a node.
fn run_connected(mut cli: Cli) -> Result<ExitCode> {
    let typed = cli.global.clone();
    let chosen = flocks::choose(target(&typed))?;
    (cli.global.node, cli.global.flock) = (chosen.node.clone(), chosen.flock.clone());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let code = runtime.block_on(async {
        match &cli.command {
            Command::Node(NodeAction::Adopt(args)) => {
                node::adopt(&cli.global, args).await?;
                return anyhow::Ok(ExitCode::SUCCESS);
            }
            Command::Node(NodeAction::Unlock(args)) => {
                return disks::unlock(&cli.global, args).await.map(|()| ExitCode::SUCCESS);
            }
            Command::Node(NodeAction::Strangers(args)) => {
                node::strangers(&cli.global, args).await?;
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
        let mut context = Context::find(&chosen)?;
        if typed.flock.is_some() {
            context.drop_root().await?;
        }
        habits::apply(&context, &typed, &mut cli.command).await?;
        scope::apply(&mut context, &typed, &mut cli.command).await?;
        scope::select(&context, &typed, &mut cli.command).await?;
        rights::check(&context, &mut cli.command).await?;
        if cli.only_creates {
            habits::check_is_new(&context, &cli.command).await?;
        }
        if rights::may_stop_half_way(&cli.command) {
            crate::sys::explain_interruption();
        }
        dispatch::run(context, &typed, cli.command).await
    });
    crate::output::live::end();
    // A thread may be blocked on standard input, and cannot be interrupted.
    runtime.shutdown_background();
    code
}
