//! Shell completion. The script calls `quelea` for each completion, which asks the flock for names.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Arg, Command};
use clap_complete::env::{CompleteEnv, Shells};
use clap_complete::{ArgValueCandidates, CompletionCandidate, Shell};

use crate::ops::context::{Context, Target, split_namespace};
use crate::ops::report::Silent;
use crate::ops::{flocks, list, namespace, values, volumes};

/// The script sets it to the name of its shell.
const VARIABLE: &str = "QUELEA_COMPLETE";
/// A flock that is slower offers no names, so that the shell does not hang.
const TIMEOUT: Duration = Duration::from_secs(2);
/// When zsh loads the script from its `fpath`, that is already a request for a completion.
const ZSH_AUTOLOAD: &str =
    "if [ \"$funcstack[1]\" = _quelea ]; then _clap_dynamic_completer_quelea \"$@\"; fi";

/// `quelea completion`.
pub(super) fn print_script(shell: Shell) -> Result<()> {
    let (shells, mut script) = (Shells::builtins(), Vec::new());
    let completer = shells.completer(&shell.to_string());
    let completer = completer.with_context(|| format!("there is no completion for {shell}"))?;
    completer.write_registration(VARIABLE, "quelea", "quelea", "quelea", &mut script)?;
    let last = if shell == Shell::Zsh { ZSH_AUTOLOAD } else { "" };
    println!("{}{last}", String::from_utf8(script)?);
    Ok(())
}

/// If a shell has called `quelea` for a completion, prints the candidates and exits.
pub fn complete_if_asked() {
    CompleteEnv::with_factory(|| with_names(crate::cli::command(), None)).var(VARIABLE).complete();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Names {
    Apps,
    Replicas,
    Nodes,
    Namespaces,
    Volumes,
    Secrets,
    Configs,
}

/// What an argument takes. `of_parent` is the object of the command group that it is in.
fn names_of(arg: &Arg, of_parent: Option<Names>) -> Option<Names> {
    let value = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let is_namespaced =
        arg.get_help().is_some_and(|help| help.to_string().contains("[NAMESPACE/]"));
    match value {
        "NODE" | "NODE|HOST" => Some(Names::Nodes),
        "NAMESPACE" => Some(Names::Namespaces),
        "REPLICA" => Some(Names::Replicas),
        _ => is_namespaced.then(|| of_parent.unwrap_or(Names::Apps)),
    }
}

fn with_names(command: Command, of_parent: Option<Names>) -> Command {
    let own = match command.get_name() {
        "volume" | "backup" => Some(Names::Volumes),
        "secret" => Some(Names::Secrets),
        "config" => Some(Names::Configs),
        _ => of_parent,
    };
    let add = |arg: Arg| match names_of(&arg, own) {
        Some(names) => arg.add(ArgValueCandidates::new(move || candidates(names))),
        None => arg,
    };
    command.mut_args(add).mut_subcommands(|it| with_names(it, own))
}

/// The value of an option on the line that is being completed.
fn typed(spellings: &[&str]) -> Option<String> {
    let words = Vec::from_iter(std::env::args_os().filter_map(|word| word.into_string().ok()));
    // The last word is incomplete.
    let words = words.split_last()?.1;
    let value = |(at, word): (usize, &String)| match word.split_once('=') {
        Some((option, value)) => spellings.contains(&option).then(|| value.to_owned()),
        None => words.get(at + 1).filter(|_| spellings.contains(&word.as_str())).cloned(),
    };
    words.iter().enumerate().rev().find_map(value)
}

fn candidates(names: Names) -> Vec<CompletionCandidate> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        sender.send(runtime.ok().and_then(|runtime| runtime.block_on(fetch(names)).ok()))
    });
    let mut found = receiver.recv_timeout(TIMEOUT).ok().flatten().unwrap_or_default();
    // Names come from nodes, and a shell evaluates what it inserts.
    found.retain(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c)));
    found.sort();
    found.dedup();
    found.into_iter().map(CompletionCandidate::new).collect()
}

async fn fetch(names: Names) -> Result<Vec<String>> {
    let setting = |option, variable| typed(&[option]).or_else(|| std::env::var(variable).ok());
    let context = Context::find(&flocks::choose(Target {
        node: setting("--node", "QUELEA_NODE"),
        flock: setting("--flock", "QUELEA_FLOCK").map(|it| flocks::resolve(it.into())),
        detailed_exitcode: false,
        person: None,
        reporter: Arc::new(Silent),
    })?)?;
    let scope = typed(&["-n", "--namespace"]).or_else(namespace::default);
    let project = match names {
        Names::Apps | Names::Replicas if scope.is_none() => namespace::local_project(),
        _ => None,
    };
    let spellings = |namespace: &str, name: &str| {
        let is_near = namespace == scope.as_deref().unwrap_or("default");
        let short = (is_near || Some(namespace) == project.as_deref()).then(|| name.to_owned());
        short.into_iter().chain((!is_near).then(|| format!("{namespace}/{name}")))
    };
    let of_values = |all: Vec<values::View>| {
        let parts = all.iter().map(|it| split_namespace(&it.name));
        parts.flat_map(|(namespace, name)| spellings(namespace, name)).collect()
    };
    Ok(match names {
        Names::Nodes => list::nodes(&context).await?.nodes.into_iter().map(|it| it.name).collect(),
        Names::Secrets => of_values(values::secrets(&context).await?),
        Names::Configs => of_values(values::configs(&context).await?),
        Names::Volumes => {
            let (rows, _) = volumes::list::rows(&context).await?;
            let names = Vec::from_iter(rows.iter().map(|row| volumes::name(&row.volume)));
            let parts = names.iter().map(|name| split_namespace(name));
            parts.flat_map(|(namespace, name)| spellings(namespace, name)).collect()
        }
        Names::Namespaces => {
            list::apps(&context, None).await?.apps.into_iter().map(|it| it.namespace).collect()
        }
        Names::Apps | Names::Replicas => {
            let all = list::apps(&context, None).await?;
            let pods = all.pods.iter().filter(|it| names == Names::Replicas && !it.over);
            let apps = all.apps.iter().flat_map(|it| spellings(&it.namespace, &it.app));
            apps.chain(pods.flat_map(|it| spellings(&it.namespace, &it.name))).collect()
        }
    })
}
