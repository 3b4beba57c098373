//! The rights that each command needs, checked before it starts.
//!
//! Nodes enforce rights request by request, and leave out what a key may not read. Without this
//! check a command would stop halfway, or take what is hidden for missing.

use anyhow::Result;
use records::{Grants, Right, Verb};
use sched::Owner;

use super::scope::{self, Object};
use crate::cli::{
    self, AlertAction, AppAction, BackupAction, ClassAction, Command, Config, DiskAction,
    FlockAction, Image, Ingress, KeyAction, NamespaceAction, Net, NodeAction, PodAction,
    QuotaAction, RackAction, Registry, Secret, ServeAction, SiteAction, SyncAction, VolumeAction,
};
use crate::ops::app::stack;
use crate::ops::context::{Context, split_namespace};
use crate::ops::report::Silent;
use crate::ops::specs::{self, foreign::ComposeOptions};
use crate::ops::volumes::named;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// Any key will do, or the command needs `ca.key` or SSH instead.
    Nothing,
    Flock(Right<'static>),
    /// The command shows the flock's data, and needs `node` only if it then changes something.
    ReadAllOrNode,
    // The others apply to the namespaces that the command names.
    Read,
    Logs,
    Verbs(&'static [Verb]),
}

const DEPLOY: Access = Access::Verbs(&[Verb::Deploy]);
const SECRET: Access = Access::Verbs(&[Verb::Secret]);
const IMAGE: Access = Access::Flock(Right::Verb(Verb::Image, None));
const NODE: Access = Access::Flock(Right::Verb(Verb::Node, None));
const READ_ALL: Access = Access::Flock(Right::Read(None));
const EXEC: Access = Access::Verbs(&[Verb::Exec]);

/// It has no default, so that a new command does not compile without an entry.
fn need(command: &Command) -> Access {
    use Command as C;
    match command {
        C::Run(_) | C::Plan(_) | C::Scale(_) | C::Stop(_) | C::Start(_) | C::Restart(_) => DEPLOY,
        C::Rm(_) | C::Rollback(_) => DEPLOY,
        C::Ps { .. } | C::Why { .. } | C::Top(_) | C::Events(_) => Access::Read,
        C::Sync(sync) => match &sync.action {
            Some(SyncAction::Ls(_)) => Access::Read,
            Some(SyncAction::Retry { .. } | SyncAction::Rm { .. }) => DEPLOY,
            Some(SyncAction::Install(_) | SyncAction::Unpack { .. }) | None => Access::Nothing,
        },
        C::Logs(_) => Access::Logs,
        C::Exec(_) => EXEC,
        C::App(AppAction::Ls(_) | AppAction::Spec(_) | AppAction::History { .. }) => Access::Read,
        C::App(AppAction::RunNow { .. } | AppAction::Pause { .. } | AppAction::Resume(_)) => DEPLOY,
        C::App(AppAction::RunOnce(_)) => Access::Verbs(&[Verb::Deploy, Verb::Exec]),
        C::App(AppAction::Convert(_)) => Access::Nothing,
        C::Pod(PodAction::Ls { .. } | PodAction::Inspect { .. }) => Access::Read,
        C::Pod(PodAction::Cp { .. } | PodAction::Attach(_) | PodAction::PortForward(_)) => EXEC,
        C::Pod(PodAction::Debug { .. }) => Access::Verbs(&[Verb::Debug]),
        C::Namespace(NamespaceAction::Ls(_)) => Access::Read,
        C::Namespace(NamespaceAction::Use { .. }) => Access::Nothing,
        C::Secret(Secret::Ls(_)) | C::Config(Config::Ls(_) | Config::Get { .. }) => Access::Read,
        C::Secret(_) => SECRET,
        C::Image(Image::Registry(Registry::Login { .. } | Registry::Logout { .. })) => SECRET,
        C::Image(Image::Registry(Registry::Set { .. } | Registry::Unset { .. })) => IMAGE,
        C::Image(Image::Import { .. } | Image::Push { .. } | Image::Pull { .. }) => IMAGE,
        C::Image(Image::Verify { .. } | Image::Rm { .. }) => IMAGE,
        C::Volume(VolumeAction::Class(ClassAction::Ls)) => Access::Nothing,
        C::Volume(VolumeAction::Class(_)) => NODE,
        C::Volume(VolumeAction::Ls(_) | VolumeAction::Inspect { .. }) => Access::Read,
        C::Volume(_) | C::Config(_) => DEPLOY,
        C::Backup(backup) => match &backup.action {
            None => READ_ALL,
            Some(
                BackupAction::Ls { .. }
                | BackupAction::Restore(cli::RestoreBackup { list: true, .. }),
            ) => Access::Read,
            Some(BackupAction::Test(_)) => Access::Verbs(&[Verb::Deploy, Verb::Exec]),
            Some(BackupAction::Restore(_)) => DEPLOY,
            Some(_) => NODE,
        },
        C::Alert(AlertAction::Ls(_)) | C::Ingress(Ingress::Ls(_)) => Access::Read,
        C::Alert(AlertAction::Silences) => READ_ALL,
        C::Alert(_) | C::Ingress(Ingress::Renew { .. }) => NODE,
        C::Ingress(Ingress::Set(_)) => Access::ReadAllOrNode,
        C::Site(SiteAction::Init { .. } | SiteAction::Join { .. }) => NODE,
        C::Site(SiteAction::Leave { .. }) => NODE,
        C::Node(action) => need_for_node(action),
        C::Flock(action) => need_for_flock(action),
        C::Image(_) | C::Ingress(_) | C::Site(_) | C::Status | C::Dashboard(_) => Access::Nothing,
        C::Dev(_) | C::Up(_) | C::Boot(_) | C::Completion { .. } => Access::Nothing,
        C::Serve(cli::TeamService { action: Some(ServeAction::Install { on, .. }), .. })
            if !on.is_empty() =>
        {
            NODE
        }
        C::Serve(_) => Access::Nothing,
    }
}

/// Whether an interruption can leave a command half done, and it has no clean-up of its own.
pub(super) fn may_stop_half_way(command: &Command) -> bool {
    use VolumeAction::{Export, Import};
    match command {
        Command::Plan(_) | Command::Volume(Export { .. } | Import { .. }) => false,
        Command::Node(NodeAction::Forget { .. }) | Command::Flock(FlockAction::Restore(_)) => true,
        _ => [DEPLOY, SECRET, IMAGE, NODE, Access::ReadAllOrNode].contains(&need(command)),
    }
}

fn need_for_node(action: &NodeAction) -> Access {
    use NodeAction as N;
    match action {
        N::Disk(DiskAction::Ls { .. })
        | N::Pool(cli::PoolAction::Ls { .. })
        | N::Settings { .. } => READ_ALL,
        N::Debug { .. } => Access::Flock(Right::Verb(Verb::Debug, None)),
        N::Console { .. } | N::Logs { .. } => Access::Flock(Right::Logs(None)),
        N::Label { .. } | N::Taint { .. } | N::Cordon { .. } | N::Uncordon(_) => NODE,
        N::Drain(_) | N::Reboot(_) | N::Poweroff(_) | N::Retry { .. } => NODE,
        N::Upgrade(_) | N::Install(_) | N::Disk(_) | N::Pool(_) | N::Set { .. } => NODE,
        N::Ls { .. } | N::Inspect { .. } | N::Strangers(_) | N::Invite(_) => Access::Nothing,
        N::Inventory { .. } => READ_ALL,
        // It needs the BMC's login, and nodes check the right to ask their gate.
        N::Power(_) => Access::Nothing,
        N::Adopt(_) | N::Unlock(_) | N::Init { .. } | N::Rm(_) | N::Forget { .. } => {
            Access::Nothing
        }
    }
}

fn need_for_flock(action: &FlockAction) -> Access {
    use FlockAction as F;
    match action {
        F::Monitor(it) => {
            let sets_url = [&it.logs, &it.webhook, &it.heartbeat].iter().any(|url| url.is_some());
            if sets_url || it.alert_after.is_some() { NODE } else { READ_ALL }
        }
        F::Net(Net::Lookup { .. } | Net::Trace { .. }) => Access::Read,
        F::Rack(RackAction::Inspect { .. }) | F::Key(KeyAction::Ls) => READ_ALL,
        F::Rebalance(cli::Rebalance { dry_run: true, .. }) => READ_ALL,
        F::Rebalance(_) => Access::ReadAllOrNode,
        F::Quota(QuotaAction::Ls) | F::Net(_) | F::Audit { .. } | F::Doctor(_) => Access::Nothing,
        F::Rack(_) | F::Quota(_) => NODE,
        F::Operator(_) | F::Key(_) | F::Init { .. } | F::Restore(_) => Access::Nothing,
    }
}

/// The namespaces of the apps in some files. The command itself reports their errors.
fn namespaces_in(files: &[String], options: ComposeOptions) -> Vec<String> {
    let options = ComposeOptions { force: vec!["all".into()], ..options };
    let change = specs::change(files, &options, &Silent).unwrap_or_default();
    change.specs().map(|spec| spec.namespace.clone()).collect()
}

/// The namespaces that a command acts on.
fn namespaces(context: &Context, grants: &Grants, command: &mut Command) -> Vec<String> {
    let of = |name: &str| split_namespace(name.split(':').next().unwrap_or(name)).0.to_owned();
    let reads = |namespace: &String| grants.reads(Some(namespace));
    match &*command {
        Command::Run(cli::Run { apps, .. }) | Command::Plan(apps) => {
            return match specs::is_spec(&apps.what) || specs::are_several(&apps.all()) {
                true => namespaces_in(&apps.all(), (&apps.translation).into()),
                false => vec![of(apps.options.name.as_deref().unwrap_or_default())],
            };
        }
        Command::Rm(cli::Rm { app: names, namespace: None, translation, .. }) => {
            let (files, apps): (Vec<_>, Vec<_>) =
                names.iter().cloned().partition(|name| stack::is_file(name));
            let of_files = (!files.is_empty()).then(|| namespaces_in(&files, translation.into()));
            return apps.iter().map(|app| of(app)).chain(of_files.unwrap_or_default()).collect();
        }
        Command::Rm(cli::Rm { namespace: Some(namespace), .. })
        | Command::Events(cli::Events { project: Some(namespace), .. })
        | Command::Image(Image::Registry(
            Registry::Login { namespace, .. } | Registry::Logout { namespace, .. },
        )) => {
            return vec![namespace.clone()];
        }
        Command::Sync(cli::GitSync {
            action: Some(SyncAction::Retry { project } | SyncAction::Rm { project }),
            ..
        }) => return vec![project.clone()],
        // Either end is enough, and only the node knows whose an address is.
        Command::Flock(FlockAction::Net(Net::Trace { from, to })) => {
            let may_be_own =
                |end: &str| end.starts_with(|c: char| c.is_ascii_digit()) || reads(&of(end));
            return if may_be_own(from) || may_be_own(to) { Vec::new() } else { vec![of(from)] };
        }
        // One of them is a local path with a colon.
        Command::Pod(PodAction::Cp { from, to, .. }) if from.contains(':') == to.contains(':') => {
            return Vec::new();
        }
        _ => {}
    }
    let (object, names) = scope::names(command);
    if names.is_empty() {
        return Vec::from_iter(context.namespace.clone());
    }
    // The second name of a volume's command is only looked at.
    let count = if object == Object::Other { 1 } else { names.len() };
    let of_name = |name: String| match object {
        Object::AppOrProject if stack::is_file(&name) => {
            namespaces_in(&[name], ComposeOptions::default())
        }
        // An app of `default`, or a project. The node checks the one that it turns out to be.
        Object::AppOrProject if identity::name_is_valid(&name) && reads(&name) => Vec::new(),
        _ => vec![of(&name)],
    };
    names.into_iter().take(count).flat_map(|name| of_name(name.clone())).collect()
}

/// Whether a command only shows volumes that their namespace shares with the operator's.
async fn shows_shared_volume(context: &Context, command: &Command) -> Result<bool> {
    Ok(match command {
        Command::Volume(VolumeAction::Inspect { name }) => {
            let (namespace, name) = split_namespace(name);
            named::find(context, &Owner::named(namespace, name)).await?.is_some()
        }
        Command::Volume(VolumeAction::Ls(_)) => {
            named::list(context).await?.iter().any(|volume| context.lists(&volume.namespace))
        }
        _ => false,
    })
}

/// Refuses a command for which the operator lacks a right. Names have their namespaces by now.
pub(super) async fn check(context: &Context, command: &mut Command) -> Result<()> {
    let need = need(command);
    let is_about_keys = matches!(command, Command::Flock(FlockAction::Operator(_)));
    if (need != Access::Nothing || is_about_keys) && !context.is_root() {
        context.warn_of_expiry().await?;
    }
    if need != Access::Nothing {
        context.refresh_known_nodes().await;
    }
    let names_nothing = context.namespace.is_none() && scope::names(command).1.is_empty();
    let is_list = need == Access::Read && names_nothing && !matches!(command, Command::Events(_));
    // Root sees everything, and is refused only what takes the operator's key.
    let is_order = matches!(
        command,
        Command::Node(
            NodeAction::Upgrade(_)
                | NodeAction::Install(_)
                | NodeAction::Disk(_)
                | NodeAction::Pool(_)
        ) | Command::Flock(FlockAction::Rack(_))
    );
    let takes_key = need == SECRET || (need == NODE && is_order);
    if need == Access::Nothing || is_list || (context.is_root() && !takes_key) {
        return Ok(());
    }
    let Some((operator, grants)) = context.limits().await? else { return Ok(()) };
    let need = match need {
        Access::ReadAllOrNode if grants.reads(None) => return Ok(()),
        Access::ReadAllOrNode => NODE,
        need => need,
    };
    if let Access::Flock(right) = need {
        return Ok(grants.require(&operator, right)?);
    }
    let namespaces = namespaces(context, &grants, command);
    for namespace in namespaces.iter().filter(|name| identity::name_is_valid(name)) {
        let hint = context.namespace_hint(namespace).await?;
        let namespace = Some(namespace.as_str());
        let require = |right| {
            grants.require(&operator, right).map_err(|missing| match &hint {
                Some(hint) => anyhow::Error::new(missing).context(hint.clone()),
                None => missing.into(),
            })
        };
        match need {
            Access::Verbs(verbs) => {
                verbs.iter().try_for_each(|verb| require(Right::Verb(*verb, namespace)))?
            }
            Access::Logs => require(Right::Logs(namespace))?,
            _ if grants.reads(namespace) || shows_shared_volume(context, command).await? => {}
            // As in release 0.3, the list is empty.
            _ if matches!(command, Command::Ps { app: None, .. }) => {
                require(Right::Read(namespace)).unwrap_or_else(|it| context.note(format!("{it:#}")))
            }
            _ => require(Right::Read(namespace))?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(line: &str) -> Grants {
        match cli::parse(line.split(' '), || false).expect(line).command {
            Command::Flock(FlockAction::Operator(cli::Operator::Grant { granted, .. })) => {
                Grants::of(&granted.record())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_advised_command_adds_the_right_and_takes_none_away() {
        let mut rights = vec![Right::Verb(Verb::Node, None), Right::Verb(Verb::Image, None)];
        for place in [None, Some("ci"), Some("shop")] {
            rights.extend([Right::Read(place), Right::Logs(place)]);
            rights.extend([Verb::Deploy, Verb::Secret].map(|verb| Right::Verb(verb, place)));
        }
        for verbs in ["", " --verb deploy,exec", " --verb metrics", " --read-only --no-logs"] {
            for place in ["", " --namespace ci", " --namespace ci,web --read-all"] {
                let old = granted(&format!("quelea flock operator grant ann{verbs}{place}"));
                for right in rights.iter().filter(|right| !old.have(**right)) {
                    let refusal = old.require("ann", *right).unwrap_err().to_string();
                    let new = granted(refusal.rsplit('`').nth(1).unwrap());
                    assert!(new.have(*right), "{refusal}");
                    for other in &rights {
                        let is_verb = |right: &Right<'_>| matches!(right, Right::Verb(..));
                        let may_change = !old.have(*other) && (is_verb(right) || !is_verb(other));
                        assert!(may_change || new.have(*other) == old.have(*other), "{refusal}");
                    }
                }
            }
        }
    }
}
