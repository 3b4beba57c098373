//! The commands, in one module per topic.

mod app;
pub mod boot;
mod data;
mod deploy;
pub mod doctor;
pub mod flock;
mod image;
mod ingress;
pub mod invite;
mod list;
pub mod monitor;
mod net;
pub mod node;
mod pod;
mod registry;
pub mod remove;
pub mod site;
pub mod up;
mod upgrade;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use sched::record::CORDON;

pub(crate) use client::escape;

use self::app::{history, scale, stack};
use self::data::{backup, restore, value, volume};
use self::deploy::{convert, plan};
use self::flock::{audit, init, keys, operator};
use self::image::{export, push, scan};
use self::monitor::{dashboard, top, usage};
use self::node::stranger;
use self::pod::{exec, forward, logs};
use crate::cli::{Cli, Command, Init};
use crate::context::Context;

/// Runs one command.
///
/// # Errors
/// The error says what was attempted, why it failed and what to do.
pub fn run(mut cli: Cli) -> Result<ExitCode> {
    cli.global.flock = cli.global.flock.map(crate::flocks::resolve);
    match site::several::selected(&mut cli)?.as_slice() {
        [] => run_at_one_flock(cli),
        sites => site::several::run(cli, sites),
    }
}

fn run_at_one_flock(mut cli: Cli) -> Result<ExitCode> {
    match cli.command {
        Command::Up(up) => {
            up::run(&up, &cli.global)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Remove(args) => {
            remove::run(&args, &cli.global)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Upgrade(args) if args.all => {
            up::renew::all(&cli.global)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Doctor(args) => return doctor::run(&args, cli.global.output),
        Command::Dev(dev) => return crate::dev::run(&dev),
        Command::Convert(args) => {
            convert::convert(cli.global.output, &args)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Init(Init::Flock { dir, name, operator, pods }) => {
            init::flock(cli.global.output, &dir, (&name, &operator), pods.as_deref())?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Init(Init::Node { name, out, labels }) => {
            init::node(&cli.global, &name, &labels, &out)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Restore(crate::cli::Restore { dir, out: Some(out), .. }) => {
            restore::keys(&dir, &out, cli.global.output)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Image(crate::cli::Image::Pack(pack)) => {
            image::pack(&pack, cli.global.output)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Boot(boot) => return boot::run(&boot, &cli.global),
        Command::Spec(crate::cli::Spec { help: Some(key), .. }) => {
            app::explain(cli.global.output, key.as_deref())?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Completion { shell } => {
            let mut command = <Cli as clap::CommandFactory>::command();
            clap_complete::generate(shell, &mut command, "quelea", &mut std::io::stdout());
            return Ok(ExitCode::SUCCESS);
        }
        _ => {}
    }
    let typed = cli.global.clone();
    cli.global = crate::flocks::choose(cli.global)?;
    let format = cli.global.output;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let code = runtime.block_on(async {
        match &cli.command {
            Command::Adopt(args) => {
                stranger::adopt_any(&cli.global, args, format).await?;
                return anyhow::Ok(ExitCode::SUCCESS);
            }
            Command::Strangers(args) => {
                stranger::list(&cli.global, args).await?;
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
        let context = Context::find(&cli.global)?;
        match cli.command {
            Command::Invite(args) => invite::run(&context, format, &args).await?,
            Command::Nodes => list::nodes(&context, format).await?,
            Command::Node { target } => node::show(&context, format, &target).await?,
            Command::Label { target, labels } => {
                node::label(&context, format, &target, &labels).await?
            }
            Command::Taint { target, taints } => {
                node::taint(&context, format, &target, &taints).await?
            }
            Command::Rebalance(args) => node::rebalance::run(&context, format, &args).await?,
            Command::Quota(action) => flock::quota::run(&context, format, &action).await?,
            Command::Cordon { target } => node::wish(&context, format, &target, CORDON).await?,
            Command::Uncordon { target } => node::wish(&context, format, &target, "").await?,
            Command::Drain(args) => node::drain(&context, format, &args).await?,
            Command::Reboot(args) => node::end(&context, format, &args, "reboot").await?,
            Command::Poweroff(args) => node::end(&context, format, &args, "off").await?,
            Command::Upgrade(args) => upgrade::upgrade(&context, format, &args).await?,
            Command::Console { target } => node::console(&context, format, &target).await?,
            Command::Retry { target } => node::retry(&context, format, &target).await?,
            Command::Forget { target } => node::forget(&context, format, &target).await?,
            Command::Ps { app, watch } => {
                list::ps(&context, format, app.as_deref(), watch).await?;
            }
            Command::Pod { target } => pod::show(&context, format, &target).await?,
            Command::Dashboard(args) => dashboard::run(context, typed, &args).await?,
            Command::Monitor(args) => monitor::run(&context, format, args).await?,
            Command::Why { app, at: Some(at) } => usage::why(&context, format, &app, &at).await?,
            Command::Why { app, at: None } => list::why(&context, format, &app).await?,
            Command::Events { follow } => list::events(&context, format, follow).await?,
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
            Command::Ls => stack::ls(&context, format).await?,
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
            Command::Backup { dir } => backup::backup(&context, format, &dir).await?,
            Command::Restore(args) => restore::restore(&context, format, &args).await?,
            Command::Top(args) if args.since.is_some() => {
                usage::top(&context, format, &args).await?
            }
            Command::Top(args) => top::top(&context, format, &args).await?,
            Command::Logs(args) => logs::logs(&context, &args).await?,
            Command::Exec(args) => return exec::exec(&context, &args).await,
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
            Command::Image(crate::cli::Image::Ls) => image::ls(&context, format).await?,
            Command::Keys { action: None } => keys::list(&context, format).await?,
            Command::Keys { action: Some(crate::cli::Keys::Rotate(args)) } => {
                keys::rotate(&context, format, &args).await?;
            }
            // Handled above: these need no connection to a node.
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
            | Command::Completion { .. } => {}
        }
        Ok(ExitCode::SUCCESS)
    });
    // A thread may be blocked on standard input, and cannot be interrupted.
    runtime.shutdown_background();
    code
}
