//! `--site`, and `sites` in a spec: runs a command at each site, with that site's own keys.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use compact::BTreeMap;

use crate::cli::{
    AppAction, Apps, Cli, Command, Global, Image, NamespaceAction, NodeAction, PodAction,
    SiteAction,
};
use crate::cmd;
use crate::exit::Codes;
use crate::ops::failure::Code;
use crate::ops::flocks;
use crate::ops::input;
use crate::ops::site::known;
use crate::ops::specs::is_spec;
use crate::ops::specs::sites::{KEY, counts};
use crate::output::lists::print_apps_by_site;

/// Runs a command line: at the sites that it selects, or else at one flock.
///
/// # Errors
/// The error says what was attempted, why it failed and what to do.
pub fn run(mut cli: Cli) -> Result<ExitCode> {
    cli.global.flock = cli.global.flock.map(flocks::resolve);
    match selected(&mut cli)?.as_slice() {
        [] => cmd::run(cli),
        sites => run_at(cli, sites),
    }
}

fn apps(command: &mut Command) -> Option<&mut Apps> {
    match command {
        Command::Run(run) => Some(&mut run.apps),
        Command::Plan(apps) => Some(apps),
        _ => None,
    }
}

/// The sites that a command line selects; empty for an ordinary command.
fn selected(cli: &mut Cli) -> Result<Vec<String>> {
    let typed = cli.global.site.clone();
    let is_one_file = |apps: &&mut Apps| {
        apps.more.is_empty() && is_spec(&apps.what) && Path::new(&apps.what).is_file()
    };
    let Some(apps) = apps(&mut cli.command).filter(is_one_file) else { return Ok(typed) };
    // Other errors are reported when the spec is parsed.
    let document = input::SPECS.read_text(&apps.what).unwrap_or_default();
    let Some((replicas, _)) = counts(&document).with_context(|| apps.what.clone())? else {
        return Ok(typed);
    };
    if typed.is_empty() || typed.iter().any(|name| name == known::ALL) {
        return Ok(replicas.into_iter().map(|(site, _)| site).collect());
    }
    if let Some(name) = typed.iter().find(|name| !replicas.iter().any(|(site, _)| site == *name)) {
        bail!(
            "`{KEY}` in {} has no {name}: add that site to the spec, or leave it out of --site",
            apps.what
        );
    }
    Ok(typed)
}

/// Whether a command can be repeated: it ends by itself and does not read standard input.
fn repeats(command: &mut Command) -> bool {
    match command {
        Command::Run(_) | Command::Plan(_) => {
            apps(command).is_some_and(|apps| apps.all().iter().all(|word| word != "-"))
        }
        Command::Ps { watch, .. } => !*watch,
        Command::Image(Image::Import { path, .. }) => path != Path::new("-"),
        Command::Image(Image::Ls(list))
        | Command::App(AppAction::Ls(list))
        | Command::Pod(PodAction::Ls { watch: list, .. })
        | Command::Namespace(NamespaceAction::Ls(list))
        | Command::Node(NodeAction::Ls { watch: list, .. }) => !list.watch,
        Command::Image(Image::Pull { .. } | Image::Push { .. })
        | Command::Site(SiteAction::Ls)
        | Command::Why { .. }
        | Command::Scale(_)
        | Command::Stop(_)
        | Command::Start(_)
        | Command::Restart(_)
        | Command::Rollback(_)
        | Command::Rm(_) => true,
        _ => false,
    }
}

/// Runs the command at one site after the other. A site that cannot be reached is skipped. Any
/// other failure stops the rest, so a bad version does not spread.
fn run_at(mut cli: Cli, names: &[String]) -> Result<ExitCode> {
    let typed = cmd::target(&cli.global);
    let sites = known::find(names, &typed)?;
    let is_alone = sites.len() == 1 && names != [known::ALL];
    ensure!(
        is_alone || repeats(&mut cli.command),
        "this command cannot run at several sites at once (nor can any that reads standard \
         input): name one site"
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (codes, mut code) = (Codes::new(&cli), ExitCode::SUCCESS);
    let mut listed = BTreeMap::new();
    for (at, site) in sites.iter().enumerate() {
        let options = site.options(&typed, is_alone);
        let (options, mut context) = match runtime.block_on(known::connect(site, options)) {
            Ok(connected) => connected,
            Err(error) if !is_alone && Code::of(&error) == Code::Unreachable => {
                eprintln!("quelea: {} is skipped: {error:#}", site.name);
                code = codes.of(&error);
                continue;
            }
            Err(error) => return Err(error.context(site.name.clone())),
        };
        if !is_alone && matches!(cli.command, Command::Ps { .. }) {
            let view =
                runtime.block_on(cmd::apps_in_scope(&mut context, &cli.global, &mut cli.command));
            listed.insert(site.name.clone(), view.with_context(|| site.name.clone())?);
            continue;
        }
        if !is_alone {
            eprintln!("{}{}:", if at == 0 { "" } else { "\n" }, site.name);
        }
        let mut again = cmd::parse()?;
        again.global = Global {
            node: options.node,
            flock: options.flock,
            site: Vec::new(),
            ..cli.global.clone()
        };
        if let Some(apps) = apps(&mut again.command) {
            apps.at_site = Some(site.name.clone());
        }
        let ended = cmd::run(again);
        let rest: Vec<&str> = sites.iter().skip(at + 1).map(|site| site.name.as_str()).collect();
        if !ended.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS) {
            if !rest.is_empty() {
                eprintln!(
                    "the command failed at site {}, so it is not run at {}",
                    site.name,
                    rest.join(", ")
                );
            }
            return ended;
        }
    }
    if !listed.is_empty() {
        print_apps_by_site(cli.global.output, &listed)?;
    }
    Ok(code)
}
