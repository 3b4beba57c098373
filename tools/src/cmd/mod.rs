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
mod flock;
mod image;
mod ingress;
mod list;
mod machines;
mod monitor;
mod net;
mod node;
mod pod;
mod registry;
mod rights;
mod scope;
mod site;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use clap::FromArgMatches as _;
use sched::record::CORDON;

use self::app::{history, scale, stack};
pub use self::completion::complete_if_asked;
use self::data::{backup, restore, value, volume};
use self::deploy::{convert, plan};
use self::flock::{audit, init, keys, operator};
use self::image::{export, push, scan};
use self::monitor::{alerts, events, top, usage};
use self::pod::{exec, forward, logs};
use crate::cli::{Cli, Command, Global, Init};
use crate::ops::context::{Context, Target};
use crate::ops::flocks;
use crate::ops::list::AppList;
use crate::ops::node::Power;
use crate::output::Stderr;
use crate::output::watch::repeat;

/// Parses the command line, or exits with its usage. Where an app or file is missing, it takes the
/// Compose project of the current directory.
///
/// # Errors
/// The arguments do not fit their types.
pub fn parse() -> Result<Cli, clap::Error> {
    let is_missing = |error: &clap::Error| {
        error.kind() == clap::error::ErrorKind::MissingRequiredArgument
            && crate::ops::namespace::has_local_project()
    };
    Cli::from_arg_matches(&match crate::cli::command().try_get_matches() {
        Err(error) if is_missing(&error) => crate::cli::command_in_project().get_matches(),
        matches => matches.unwrap_or_else(|error| error.exit()),
    })
}

/// Returns what `quelea ps` lists at one of several sites.
pub(crate) async fn apps_in_scope(
    context: &mut Context,
    global: &Global,
    command: &mut Command,
) -> Result<AppList> {
    scope::apply(context, global, command).await?;
    rights::check(context, command).await?;
    let app = if let Command::Ps { app, .. } = command { app.as_deref() } else { None };
    crate::ops::list::apps(context, app).await
}

/// The node and flock that the global options name.
pub(crate) fn target(global: &Global) -> Target {
    Target {
        node: global.node.clone(),
        flock: global.flock.clone(),
        detailed_exitcode: global.detailed_exitcode,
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
        Command::Remove(args) => machines::remove(global, args)?,
        Command::Upgrade(args) if args.all && args.boot.is_empty() => {
            machines::upgrade_all(global)?
        }
        Command::Install(args) if args.ssh.is_some() => disks::install_by_ssh(global, &args)?,
        Command::Doctor(args) => return machines::doctor(global, &args),
        #[cfg(target_os = "linux")]
        Command::Dev(args) => dev::run(&args)?,
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) => needs_linux(
            "dev",
            "run it in a Linux virtual machine, or install nodes with `quelea up HOST`",
        )?,
        Command::Convert(args) => convert::convert(format, &args)?,
        Command::Init(Init::Flock { dir, name, operator, pods }) => {
            init::flock(format, &dir, (&name, &operator), pods.as_deref())?;
        }
        Command::Init(Init::Node { name, out, labels }) => {
            init::node(global, &name, &labels, &out)?
        }
        Command::Restore(crate::cli::Restore { dir, out: Some(out), .. }) => {
            restore::keys(&dir, &out, format)?;
        }
        Command::Image(crate::cli::Image::Pack(pack)) => image::pack(&pack, format)?,
        Command::Boot(args) => boot::run(global, args)?,
        Command::Spec(crate::cli::Spec { help: Some(key), .. }) => {
            app::explain(format, key.as_deref())?;
        }
        Command::Completion { shell } => completion::print_script(shell)?,
        Command::Namespace { name, unset } => scope::default(format, name.as_deref(), unset)?,
        _ => return run_connected(cli),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command that talks to a node.
fn run_connected(mut cli: Cli) -> Result<ExitCode> {
    let typed = cli.global.clone();
    let chosen = flocks::choose(target(&typed))?;
    (cli.global.node, cli.global.flock) = (chosen.node.clone(), chosen.flock.clone());
    let format = cli.global.output;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let code = runtime.block_on(async {
        match &cli.command {
            Command::Adopt(args) => {
                node::adopt(&cli.global, args).await?;
                return anyhow::Ok(ExitCode::SUCCESS);
            }
            Command::Strangers(args) => {
                node::strangers(&cli.global, args).await?;
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
        let mut context = Context::find(&chosen)?;
        scope::apply(&mut context, &typed, &mut cli.command).await?;
        rights::check(&context, &mut cli.command).await?;
        match cli.command {
            Command::Invite(args) => machines::invite(&context, format, &args).await?,
            Command::Nodes(it) => {
                repeat(it.watch, format, || list::nodes(&context, format)).await?
            }
            Command::Node { target } => node::show(&context, format, &target).await?,
            Command::Label { target, labels } => {
                node::label(&context, format, &target, &labels).await?
            }
            Command::Taint { target, taints } => {
                node::taint(&context, format, &target, &taints).await?
            }
            Command::Rebalance(args) => node::rebalance(&context, format, &args).await?,
            Command::Quota(action) => flock::quota::run(&context, format, &action).await?,
            Command::Cordon { target } => node::wish(&context, format, &target, CORDON).await?,
            Command::Uncordon { target } => node::wish(&context, format, &target, "").await?,
            Command::Drain(args) => node::drain(&context, format, &args).await?,
            Command::Reboot(args) => node::power(&context, format, &args, Power::Reboot).await?,
            Command::Poweroff(args) => node::power(&context, format, &args, Power::Off).await?,
            Command::Upgrade(args) => node::upgrade(&context, format, &args).await?,
            Command::Install(args) => disks::install(&context, format, &args).await?,
            Command::Disk(action) => disks::run(&context, format, action).await?,
            Command::Rack(action) => disks::rack(&context, format, &action).await?,
            Command::Console { target } => node::console(&context, format, &target).await?,
            Command::Retry { target } => node::retry(&context, format, &target).await?,
            Command::Forget { target } => node::forget(&context, format, &target).await?,
            Command::Ps { app, watch } => {
                list::ps(&context, format, app.as_deref(), watch).await?;
            }
            Command::Pod { target } => pod::show(&context, format, &target).await?,
            Command::Dashboard(args) => monitor::dashboard(context, target(&typed), &args).await?,
            Command::Monitor(args) => monitor::run(&context, format, args).await?,
            Command::Why { app, at: Some(at) } => usage::why(&context, format, &app, &at).await?,
            Command::Why { app, at: None } => list::why(&context, format, &app).await?,
            Command::Events(args) => events::events(&context, &typed, args).await?,
            Command::Alerts(args) => alerts::run(&context, format, &args).await?,
            Command::Status => list::status(&context, format).await?,
            Command::Run(args) => return deploy::run(&context, format, &args).await,
            Command::Stop(args) => return deploy::stop(&context, format, &args).await,
            Command::Start(args) => return app::start(&context, format, &args).await,
            Command::Restart(args) => return app::restart(&context, format, &args).await,
            Command::Scale(args) => return scale::scale(&context, format, &args).await,
            Command::Plan(args) => plan::plan(&context, format, &args).await?,
            Command::Rollback(args) => return app::rollback(&context, format, &args).await,
            Command::RunNow { app } => return app::run_now::run_now(&context, format, &app).await,
            Command::Pause { app } => return app::pause(&context, format, &app).await,
            Command::Resume(args) => return app::resume(&context, format, &args).await,
            Command::Ls(it) => repeat(it.watch, format, || stack::ls(&context, format)).await?,
            Command::Rm(args) => app::rm(&context, format, &args).await?,
            Command::Spec(args) => app::spec(&context, format, &args).await?,
            Command::History { app, generation: None } => {
                history::history(&context, format, &app).await?;
            }
            Command::History { app, generation } => {
                let args =
                    crate::cli::Spec { app: Some(app), help: None, generation, unverified: false };
                app::spec(&context, format, &args).await?;
            }
            Command::Audit { follow } => audit::audit(&context, format, follow).await?,
            Command::Operator(action) => operator::run(&context, format, &action).await?,
            Command::Secret(action) => value::secret(&context, format, &action).await?,
            Command::Config(action) => value::config(&context, format, &action).await?,
            Command::Registry(crate::cli::Registry::Serve { port }) => {
                registry::serve::serve(context, port).await?;
            }
            Command::Registry(action) => registry::run(&context, format, &action).await?,
            Command::Net(action) => net::run(&context, format, &action).await?,
            Command::Sites => site::list(&context, format).await?,
            Command::Site(action) => site::run(&context, format, action).await?,
            Command::Ingress(action) => ingress::run(&context, format, &action).await?,
            Command::Volume(action) => volume::run(&context, &typed, &action).await?,
            Command::Backup(args) => backup::run(&context, format, &args).await?,
            Command::Restore(args) => restore::restore(&context, format, &args).await?,
            Command::Top(args) if args.since.is_some() => {
                usage::top(&context, format, &args).await?
            }
            Command::Top(args) => top::top(&context, format, &args).await?,
            Command::Logs(args) => logs::logs(&context, &args).await?,
            Command::Exec(args) => return exec::exec(&context, &args).await,
            Command::RunOnce(args) => return exec::run_once(&context, &args).await,
            Command::Cp { from, to, container } => {
                crate::ops::pod::copy::copy(&context, &from, &to, container.as_deref()).await?;
            }
            Command::Attach(args) => return exec::attach(&context, &args).await,
            Command::PortForward(args) => forward::forward(&context, &args).await?,
            Command::Image(crate::cli::Image::Import { path, tag }) => {
                image::import(&context, format, &path, tag.as_deref()).await?;
            }
            Command::Image(crate::cli::Image::Push { what, tag, owners }) => {
                push::push(&context, format, &what, tag.as_deref(), owners).await?;
            }
            Command::Image(crate::cli::Image::Pull { image }) => {
                image::pull(&context, format, &image).await?;
            }
            Command::Image(crate::cli::Image::Inspect { image }) => {
                image::inspect(&context, format, &image).await?;
            }
            Command::Image(crate::cli::Image::Export { image, out }) => {
                export::export(&context, &image, out.as_deref()).await?;
            }
            Command::Image(crate::cli::Image::Copy { image, to }) => {
                export::copy_to_site(&context, &typed, &image, &to).await?;
            }
            Command::Image(crate::cli::Image::Scan(args)) => {
                scan::scan(&context, format, &args).await?
            }
            Command::Image(crate::cli::Image::Verify { image }) => {
                return export::verify(&context, format, &image).await;
            }
            Command::Image(crate::cli::Image::Rm { images }) => {
                return image::remove(&context, format, &images).await;
            }
            Command::Image(crate::cli::Image::Ls(it)) => {
                repeat(it.watch, format, || image::ls(&context, format)).await?
            }
            Command::Keys { action: None } => keys::list(&context, format).await?,
            Command::Keys { action: Some(crate::cli::Keys::Rotate(args)) } => {
                keys::rotate(&context, format, &args).await?;
            }
            // Handled before: these need no connection to a node.
            Command::Dev(_)
            | Command::Up(_)
            | Command::Doctor(_)
            | Command::Remove(_)
            | Command::Adopt(_)
            | Command::Strangers(_)
            | Command::Boot(_)
            | Command::Convert(_)
            | Command::Init(_)
            | Command::Image(crate::cli::Image::Pack(_))
            | Command::Namespace { .. }
            | Command::Completion { .. } => {}
        }
        Ok(ExitCode::SUCCESS)
    });
    // A thread may be blocked on standard input, and cannot be interrupted.
    runtime.shutdown_background();
    code
}
