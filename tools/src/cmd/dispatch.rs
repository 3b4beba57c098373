//! Passes each command that needs a connection to its function. Commands that need none have been
//! run by [`super::run`], and have empty arms here.

use std::process::ExitCode;

use anyhow::Result;
use sched::record::CORDON;

use super::app::{history, run_now, stack};
use super::data::{backup, restore, value, volume};
use super::deploy::plan;
use super::flock::{audit, keys, operator, quota};
use super::image::{export, push, scan};
use super::monitor::{alerts, events, top, usage};
use super::node::maintenance;
use super::pod::{debug, exec, forward, logs};
use super::{
    app, deploy, disks, image, ingress, list, machines, monitor, net, node, pod, registry, serve,
    settings, site, sync,
};
use crate::cli::{
    self, AppAction, Command, FlockAction, Global, Image, KeyAction, NamespaceAction, NodeAction,
    PodAction, Registry,
};
use crate::ops::context::Context;
use crate::ops::node::power::Power;
use crate::output::Format;
use crate::output::watch::repeat;

/// `typed` has the options as the user gave them, before a node was chosen.
pub(super) async fn run(context: Context, typed: &Global, command: Command) -> Result<ExitCode> {
    let format = typed.output;
    match command {
        Command::Run(args) => return deploy::run(&context, format, &args).await,
        Command::Plan(args) => plan::plan(&context, format, &args).await?,
        Command::Sync(args) => sync::run(&context, typed, &args).await?,
        Command::Ps { app, watch, labels } => {
            list::ps(&context, format, app.as_deref(), labels.selector.as_ref(), watch).await?
        }
        Command::Scale(args) => return app::scale_each(&context, format, args).await,
        Command::Stop(args) => return deploy::stop(&context, format, &args).await,
        Command::Start(args) => return app::start(&context, format, &args).await,
        Command::Restart(args) => return app::restart(&context, format, &args).await,
        Command::Rollback(args) => return app::rollback(&context, format, &args).await,
        Command::Rm(args) => app::rm(&context, format, &args).await?,
        Command::Why { app, at: Some(at) } => usage::why(&context, format, &app, &at).await?,
        Command::Why { app, at: None } => list::why(&context, format, &app).await?,
        Command::Logs(args) => logs::logs(&context, &args).await?,
        Command::Exec(args) => return exec::exec(&context, &args).await,
        Command::Top(args) if args.since.is_some() => usage::top(&context, format, &args).await?,
        Command::Top(args) => top::top(&context, format, &args).await?,
        Command::Events(args) => events::events(&context, typed, args).await?,
        Command::Status => list::status(&context, format).await?,
        Command::Dashboard(args) => {
            monitor::dashboard(context, super::target(typed), &args).await?
        }
        Command::Serve(cli::TeamService { action: Some(action), .. }) => {
            return serve::run(&context, format, action).await;
        }
        Command::App(action) => return run_app(&context, format, action).await,
        Command::Pod(action) => return run_pod(&context, format, action).await,
        Command::Namespace(NamespaceAction::Ls(it)) => {
            repeat(it.watch, format, || stack::ls(&context, format)).await?;
        }
        Command::Image(action) => return run_image(context, typed, action).await,
        Command::Secret(action) => value::secret(&context, format, &action).await?,
        Command::Config(action) => value::config(&context, format, &action).await?,
        Command::Volume(action) => volume::run(&context, typed, &action).await?,
        Command::Backup(args) => backup::run(&context, format, &args).await?,
        Command::Ingress(action) => ingress::run(&context, format, &action).await?,
        Command::Alert(action) => alerts::run(&context, format, &action).await?,
        Command::Node(NodeAction::Debug { target, tool }) => {
            return debug::node(&context, &target, &tool).await;
        }
        Command::Node(action) => run_node(&context, format, action).await?,
        Command::Flock(action) => run_flock(&context, format, action).await?,
        Command::Site(action) => site::run(&context, format, action).await?,
        Command::Namespace(NamespaceAction::Use { .. })
        | Command::Dev(_)
        | Command::Up(_)
        | Command::Serve(_)
        | Command::Boot(_)
        | Command::Completion { .. } => {}
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_app(context: &Context, format: Format, action: AppAction) -> Result<ExitCode> {
    match action {
        AppAction::Ls(it) => repeat(it.watch, format, || app::ls(context, format)).await?,
        AppAction::Spec(args) => app::spec(context, format, &args).await?,
        AppAction::History { app, generation: None } => {
            history::history(context, format, &app).await?;
        }
        AppAction::History { app, generation } => {
            let args = cli::Spec { app: Some(app), help: None, generation, unverified: false };
            app::spec(context, format, &args).await?;
        }
        AppAction::Pause { app } => return app::pause(context, format, &app).await,
        AppAction::Resume(args) => return app::resume(context, format, &args).await,
        AppAction::RunNow { app } => return run_now::run_now(context, format, &app).await,
        AppAction::RunOnce(args) => return exec::run_once(context, &args).await,
        AppAction::Convert(_) => {}
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_pod(context: &Context, format: Format, action: PodAction) -> Result<ExitCode> {
    match action {
        PodAction::Ls { app, watch } => {
            repeat(watch.watch, format, || pod::ls(context, format, app.as_deref())).await?;
        }
        PodAction::Inspect { target } => pod::show(context, format, &target).await?,
        PodAction::Cp { from, to, container } => {
            crate::ops::pod::copy::copy(context, &from, &to, container.as_deref()).await?;
        }
        PodAction::Debug { target, container, tool } => {
            return debug::pod(context, &target, container, &tool).await;
        }
        PodAction::Attach(args) => return exec::attach(context, &args).await,
        PodAction::PortForward(args) => forward::forward(context, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_image(context: Context, typed: &Global, action: Image) -> Result<ExitCode> {
    let format = typed.output;
    match action {
        Image::Import { path, tag } => {
            image::import(&context, format, &path, tag.as_deref()).await?
        }
        Image::Push { what, tag, owners } => {
            push::push(&context, format, &what, tag.as_deref(), owners).await?;
        }
        Image::Pull { image } => image::pull(&context, format, &image).await?,
        Image::Inspect { image } => image::inspect(&context, format, &image).await?,
        Image::Export { image, out } => export::export(&context, &image, out.as_deref()).await?,
        Image::Copy { image, to } => export::copy_to_site(&context, typed, &image, &to).await?,
        Image::Scan(args) => scan::scan(&context, format, &args).await?,
        Image::Verify { image } => return export::verify(&context, format, &image).await,
        Image::Rm { images } => return image::remove(&context, format, &images).await,
        Image::Ls(it) => repeat(it.watch, format, || image::ls(&context, format)).await?,
        Image::Registry(Registry::Serve { port }) => registry::serve::serve(context, port).await?,
        Image::Registry(action) => registry::run(&context, format, &action).await?,
        Image::Pack(_) => {}
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_node(context: &Context, format: Format, action: NodeAction) -> Result<()> {
    use NodeAction as N;
    match action {
        N::Ls { selector, watch } => {
            repeat(watch.watch, format, || node::ls(context, format, selector.as_ref())).await
        }
        N::Inspect { target } => node::show(context, format, &target).await,
        N::Inventory { selector } => {
            super::inventory::run(context, format, selector.as_ref()).await
        }
        N::Label { nodes, labels } => {
            maintenance::label(context, format, &nodes, &labels, false).await
        }
        N::Taint { nodes, taints } => {
            maintenance::label(context, format, &nodes, &taints, true).await
        }
        N::Cordon { nodes, away_s } => {
            maintenance::wish(context, format, &nodes, CORDON, away_s).await
        }
        N::Uncordon(nodes) => maintenance::wish(context, format, &nodes, "", None).await,
        N::Drain(args) => maintenance::drain(context, format, &args).await,
        N::Reboot(args) => maintenance::power(context, format, &args, Power::Reboot).await,
        N::Poweroff(args) => maintenance::power(context, format, &args, Power::Off).await,
        N::Upgrade(args) => node::upgrade(context, format, &args).await,
        N::Console { target } => node::logs(context, format, &target, true, false).await,
        N::Logs { target, kernel, follow } => {
            node::logs(context, format, &target, kernel, follow).await
        }
        N::Set { target, changes } => settings::set(context, format, &target, &changes).await,
        N::Settings { target } => settings::list(context, format, target.as_deref()).await,
        N::Retry { target } => node::retry(context, format, &target).await,
        N::Invite(args) => machines::invite(context, format, &args).await,
        N::Install(args) => disks::install(context, format, &args).await,
        N::Pool(action) => super::pools::run(context, format, action).await,
        N::Disk(action) => disks::run(context, format, action).await,
        N::Forget { target } => node::forget(context, format, &target).await,
        N::Strangers(_)
        | N::Adopt(_)
        | N::Unlock(_)
        | N::Init { .. }
        | N::Rm(_)
        | N::Power(_)
        | N::Debug { .. } => Ok(()),
    }
}

async fn run_flock(context: &Context, format: Format, action: FlockAction) -> Result<()> {
    match action {
        FlockAction::Monitor(args) => monitor::run(context, format, args).await,
        FlockAction::Audit { follow } => audit::audit(context, format, follow).await,
        FlockAction::Operator(action) => operator::run(context, format, &action).await,
        FlockAction::Quota(action) => quota::run(context, format, &action).await,
        FlockAction::Key(KeyAction::Ls) => keys::list(context, format).await,
        FlockAction::Key(KeyAction::Rotate(args)) => keys::rotate(context, format, &args).await,
        FlockAction::Net(action) => net::run(context, format, &action).await,
        FlockAction::Rack(action) => disks::rack(context, format, &action).await,
        FlockAction::Rebalance(args) => node::rebalance(context, format, &args).await,
        FlockAction::Restore(args) => restore::restore(context, format, &args).await,
        FlockAction::Key(KeyAction::Export { .. } | KeyAction::Recover { .. })
        | FlockAction::Doctor(_)
        | FlockAction::Init { .. } => Ok(()),
    }
}
