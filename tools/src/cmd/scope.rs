//! Gives the names on a command line their namespace: that of `-n`, the user's default, or the
//! project of the current directory.

mod local;

use anyhow::{Result, bail};
use compact::BTreeSet;
use serde_json::json;

use self::local::Lookup;
use crate::cli::{
    self, AppAction, Apps, BackupAction, Command, Config, FlockAction, Global, Image, Net,
    PodAction, Registry, Secret, VolumeAction,
};
use crate::ops::context::{Context, split_namespace};
use crate::ops::namespace::{self, has_app};
use crate::ops::report::Silent;
use crate::ops::specs::foreign::ComposeOptions;
use crate::ops::specs::{self, from_image};
use crate::output::{Format, print_result};
use crate::text;

/// `quelea namespace use`.
pub(super) fn default(format: Format, name: Option<&str>, unset: bool) -> Result<()> {
    let name = name.map(namespace::as_stored);
    let name = name.as_deref();
    if name.is_some() || unset {
        namespace::set_default(name)?;
        if let Some(name) = name {
            eprintln!("lists now show only {name}; `quelea namespace use --unset` undoes that");
        }
        if std::env::var_os(namespace::VARIABLE).is_some() {
            eprintln!("${} is set, and overrides the stored default", namespace::VARIABLE);
        }
    }
    let namespace = namespace::default();
    let text = namespace.as_deref().unwrap_or("none: names are in `default`, and lists show all");
    let name = namespace.as_deref().unwrap_or("default");
    print_result(format, name, text, &json!({ "namespace": namespace }))
}

/// What an argument names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Object {
    /// An app or replica that exists.
    App,
    AppOrProject,
    /// Something that is created or deleted, or that is no app. It is never looked for.
    Other,
}

fn volume_names(action: &mut VolumeAction) -> Vec<&mut String> {
    match action {
        VolumeAction::Create(cli::VolumeCreate { name, .. })
        | VolumeAction::Inspect { name }
        | VolumeAction::Resize { name, .. }
        | VolumeAction::Repair { name }
        | VolumeAction::Unshare { name, .. }
        | VolumeAction::Rm { name, .. }
        | VolumeAction::Prune { name, .. }
        | VolumeAction::Move { name, .. }
        | VolumeAction::Restore { name, .. }
        | VolumeAction::Abandon { name, .. }
        | VolumeAction::Export { name, .. }
        | VolumeAction::Import { name, .. } => vec![name],
        VolumeAction::Copy(cli::VolumeCopy { name, app, .. }) => {
            [name].into_iter().chain(app).collect()
        }
        VolumeAction::Class(cli::ClassAction::Add(class)) => class.volume.iter_mut().collect(),
        VolumeAction::Ls(_) | VolumeAction::Class(_) => Vec::new(),
    }
}

/// The arguments that may begin with `NAMESPACE/`.
pub(super) fn names(command: &mut Command) -> (Object, Vec<&mut String>) {
    let is_flock = |name: &&mut String| *name == records::backup::FLOCK;
    match command {
        Command::Stop(cli::Targets { names, .. })
        | Command::Start(cli::Forceable { app: cli::Targets { names, .. }, .. })
        | Command::Restart(cli::Targets { names, .. })
        | Command::Logs(cli::Logs { names, .. }) => {
            (Object::AppOrProject, names.iter_mut().collect())
        }
        Command::Rollback(cli::Rollback { app: cli::Start { app, .. }, .. })
        | Command::App(AppAction::History { app, .. }) => (Object::AppOrProject, vec![app]),
        Command::Scale(cli::Scale { app: cli::Start { app, .. }, more, .. }) => {
            (Object::App, [app].into_iter().chain(more.iter_mut().map(|(app, _)| app)).collect())
        }
        Command::App(AppAction::Resume(cli::Start { app, .. }))
        | Command::App(AppAction::RunNow { app })
        | Command::App(AppAction::Pause { app })
        | Command::Why { app, .. }
        | Command::Pod(PodAction::Inspect { target: app } | PodAction::Debug { target: app, .. })
        | Command::App(AppAction::RunOnce(cli::RunOnce { app, .. }))
        | Command::Exec(cli::Exec { pod: app, .. })
        | Command::Pod(PodAction::Attach(cli::Attach { pod: app, .. }))
        | Command::Pod(PodAction::PortForward(cli::PortForward { pod: app, .. }))
        | Command::Flock(FlockAction::Net(Net::Lookup { pod: app, .. })) => {
            (Object::App, vec![app])
        }
        Command::Ps { app, .. }
        | Command::Pod(PodAction::Ls { app, .. })
        | Command::App(AppAction::Spec(cli::Spec { app, .. }))
        | Command::Events(cli::Events { app, .. })
        | Command::Top(cli::Top { app, .. }) => (Object::App, app.iter_mut().collect()),
        Command::Flock(FlockAction::Net(Net::Trace { from, to })) => {
            let is_name = |it: &&mut String| it.parse::<std::net::IpAddr>().is_err();
            (Object::App, [from, to].into_iter().filter(is_name).collect())
        }
        Command::Pod(PodAction::Cp { from, to, .. }) => {
            (Object::App, [from, to].into_iter().filter(|it| it.contains(':')).collect())
        }
        Command::Rm(cli::Rm { app, .. }) => (Object::Other, app.iter_mut().collect()),
        Command::Secret(Secret::Set { name, .. } | Secret::Get { name } | Secret::Rm { name })
        | Command::Config(Config::Set { name, .. } | Config::Get { name } | Config::Rm { name }) => {
            (Object::Other, vec![name])
        }
        Command::Volume(action) => (Object::Other, volume_names(action)),
        Command::Backup(cli::Backup { action: Some(action), .. }) => match action {
            BackupAction::Ls { volume, .. } => {
                (Object::Other, volume.iter_mut().filter(|it| !is_flock(it)).collect())
            }
            BackupAction::Volume(cli::BackupVolume { volume, .. })
            | BackupAction::Test(cli::TestBackup { volume, .. })
            | BackupAction::Restore(cli::RestoreBackup { source: volume, .. }) => {
                (Object::Other, vec![volume])
            }
            _ => (Object::Other, Vec::new()),
        },
        _ => (Object::Other, Vec::new()),
    }
}

/// The app or object that an argument begins with, unless it has a namespace or is a path.
fn bare(argument: &str, may_be_file: bool) -> Option<&str> {
    let name = argument.split(':').next()?;
    let is_file = may_be_file && crate::ops::app::stack::is_file(argument);
    let stem = name.split('.').next().filter(|stem| !stem.is_empty());
    stem.filter(|_| !name.contains('/') && !is_file)
}

/// Spells the namespace and the app of an argument as a deployment has stored them.
fn as_stored(argument: &str, names_app: bool) -> String {
    let (head, tail) = argument.split_at(argument.find(['.', ':']).unwrap_or(argument.len()));
    let name = |name: &str| if names_app { namespace::as_stored(name) } else { name.to_owned() };
    match head.split_once('/') {
        Some((own, rest)) => format!("{}/{}{tail}", namespace::as_stored(own), name(rest)),
        None => name(head) + tail,
    }
}

/// `laravel.test` is the Compose service of that name, unless there is an app `laravel`.
async fn respell_dotted(context: &Context, scope: Option<&str>, argument: &mut String) {
    let whole = argument.split(':').next().unwrap_or_default();
    let (typed, replica) = whole.split_once('/').map_or((scope, whole), |(a, b)| (Some(a), b));
    let slot = replica.rsplit_once('.').filter(|(_, last)| last.parse::<u32>().is_ok());
    let service = slot.map_or(replica, |(service, _)| service);
    let Some((head, _)) = service.split_once('.') else { return };
    let project = typed.map(str::to_owned).or_else(namespace::local_project);
    let Some(project) = project else { return };
    let app = compose::project_name(service);
    let has = async |app| has_app(context, &project, app).await.ok();
    if has(&app).await == Some(true) && has(head).await == Some(false) {
        let start = whole.len() - replica.len();
        argument.replace_range(start..start + service.len(), &app);
    }
}

pub(super) async fn apply(
    context: &mut Context,
    global: &Global,
    command: &mut Command,
) -> Result<()> {
    let is_typed = global.scope.is_some();
    if is_typed
        && matches!(
            command,
            Command::Flock(FlockAction::Operator(_))
                | Command::Image(Image::Registry(Registry::Login { .. } | Registry::Logout { .. }))
        )
    {
        bail!("-n does not apply to this command; give --namespace after it");
    }
    let scope =
        global.scope.clone().or_else(namespace::default).map(|it| namespace::as_stored(&it));
    scope.as_deref().map(namespace::check).transpose()?;
    context.namespace = scope.clone().filter(|_| !global.all_namespaces);
    if let Some(scope) = &scope {
        text::name_default_namespace(scope != "default");
        if let Command::Run(cli::Run { apps, .. }) | Command::Plan(apps) = command {
            return deploy_in(context, (scope, is_typed), apps);
        }
        if let Command::Rm(rm) = command
            && is_typed
            && rm.app.iter().any(|name| crate::ops::app::stack::is_file(name))
        {
            rm.translation.project.get_or_insert_with(|| scope.clone());
        }
    }
    if let Command::Rm(cli::Rm { namespace: Some(name), .. }) = command {
        *name = namespace::as_stored(name);
    }
    let (is_rm, lookup) = (matches!(command, Command::Rm(_)), Lookup::of(command));
    let (object, names) = names(command);
    for name in names {
        let takes_project = object == Object::AppOrProject;
        if let Some(scope) = scope.as_ref().filter(|_| is_typed && takes_project && name == ".") {
            *name = format!("{scope}/");
        }
        if !((takes_project || is_rm) && crate::ops::app::stack::is_file(name)) {
            let names_app = object != Object::Other || is_rm;
            *name = as_stored(name, names_app);
            if names_app {
                respell_dotted(context, scope.as_deref(), name).await;
            }
        }
        let Some(app) = bare(name, takes_project || is_rm) else { continue };
        let namespace = match &scope {
            Some(scope)
                if takes_project && name == scope && !has_app(context, scope, app).await? =>
            {
                name.push('/');
                continue;
            }
            Some(scope) => Some(scope.clone()),
            None => lookup.project(context, name).await?,
        };
        if let Some(namespace) = namespace {
            *name = format!("{namespace}/{name}");
        }
    }
    Ok(())
}

/// Gives a command the names that its `-l` selects. Lists filter by themselves.
pub(super) async fn select(
    context: &Context,
    global: &Global,
    command: &mut Command,
) -> Result<()> {
    let may_span = global.all_namespaces || matches!(command, Command::Logs(_));
    let (Command::Stop(cli::Targets { names, labels, .. })
    | Command::Start(cli::Forceable { app: cli::Targets { names, labels, .. }, .. })
    | Command::Restart(cli::Targets { names, labels, .. })
    | Command::Rm(cli::Rm { app: names, labels, .. })
    | Command::Logs(cli::Logs { names, labels, .. })) = command
    else {
        return Ok(());
    };
    let selected = crate::ops::list::labels::select(context, labels.selector.as_ref()).await?;
    let namespaces = BTreeSet::from_iter(selected.iter().map(|name| split_namespace(name).0));
    if namespaces.len() > 1 && !may_span {
        bail!(
            "the labels select apps in the namespaces {}; choose one with -n, or all with -A",
            Vec::from_iter(namespaces).join(", ")
        );
    }
    names.extend(selected);
    Ok(())
}

/// An image runs in the namespace. A file names its own, which only `-n` overrides.
fn deploy_in(context: &Context, (scope, is_typed): (&str, bool), apps: &mut Apps) -> Result<()> {
    if !specs::is_spec(&apps.what) && !specs::are_several(&apps.all()) {
        let name = apps.options.name.get_or_insert_with(|| from_image::name_of(&apps.what));
        if !name.contains('/') {
            *name = format!("{scope}/{name}");
        }
        return Ok(());
    }
    if is_typed {
        apps.translation.project.get_or_insert_with(|| scope.to_owned());
    }
    let options = ComposeOptions { force: vec!["all".into()], ..(&apps.translation).into() };
    // The deployment reports the errors of the files.
    let sources = specs::change(&apps.all(), &options, &Silent).unwrap_or_default().sources;
    match sources.iter().find(|source| source.spec.namespace != scope) {
        Some(source) if is_typed => bail!(
            "{} deploys {}, which is not in the namespace {scope}; change the file, or leave out -n",
            source.name,
            source.app()
        ),
        Some(source) => context.note(format!(
            "{} deploys {}; the default namespace {scope} does not apply to files",
            source.name,
            source.app()
        )),
        None => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command line for each argument whose help says that it takes a namespace.
    fn lines(command: &clap::Command, path: &str, found: &mut Vec<String>) {
        let help = |arg: &clap::Arg| arg.get_help().map(ToString::to_string).unwrap_or_default();
        for wanted in command.get_positionals().filter(|arg| help(arg).contains("[NAMESPACE/]")) {
            let word = |arg: &clap::Arg| match arg.get_long() {
                _ if arg.get_id() == wanted.get_id() => "wanted".to_owned(),
                _ if arg.is_last_set() => "-- 1".to_owned(),
                Some(long) => format!("--{long} 1"),
                None => "1".to_owned(),
            };
            let args = command.get_arguments().filter(|it| it.is_required_set() || *it == wanted);
            let choice = if path.ends_with("backup volume") { " --skip" } else { "" };
            found.push(format!("{path} {}{choice}", Vec::from_iter(args.map(word)).join(" ")));
        }
        command
            .get_subcommands()
            .for_each(|it| lines(it, &format!("{path} {}", it.get_name()), found));
    }

    #[test]
    fn every_name_that_takes_a_namespace_is_given_one() {
        let mut found = Vec::new();
        lines(&cli::command(), "quelea", &mut found);
        assert!(found.len() > 35, "{found:?}");
        for line in found {
            let mut cli = cli::parse(line.split(' '), || false).expect(&line);
            assert!(names(&mut cli.command).1.iter().any(|name| *name == "wanted"), "{line}");
        }
    }

    #[test]
    fn names_are_spelled_as_they_were_deployed() {
        for (typed, stored) in [
            ("my_notes/", "my-notes/"),
            ("My_Notes/my_db.0:/a_b/c_d", "my-notes/my-db.0:/a_b/c_d"),
            ("my_db.node_1", "my-db.node_1"),
            ("/a_b/c_d:e", "/a_b/c_d:e"),
            ("_", "_"),
        ] {
            assert_eq!(as_stored(typed, true), stored);
        }
        assert_eq!(as_stored("my_notes/db_key", false), "my-notes/db_key");
    }

    #[test]
    fn paths_and_qualified_names_are_left_alone() {
        let arguments =
            ["web", "web.0", "web.0:/etc", "shop/web", "shop/", "./a:b", ".", "Cargo.toml"];
        let stems = arguments.map(|it| bare(it, true).unwrap_or("-"));
        assert_eq!(stems, ["web", "web", "web", "-", "-", "-", "-", "-"]);
    }

    #[test]
    fn the_short_option_never_selects_a_namespace_to_delete() {
        let parse = |line: &str| cli::parse(line.split(' '), || false);
        for line in [
            "quelea rm -n shop",
            "quelea -n shop rm",
            "quelea --namespace shop rm",
            "quelea app --namespace shop rm",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        let cli = parse("quelea rm web -n shop").unwrap();
        assert_eq!(cli.global.scope.as_deref(), Some("shop"));
        assert!(matches!(cli.command, Command::Rm(cli::Rm { namespace: None, .. })));
    }
}
