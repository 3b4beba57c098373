//! Lifecycle hooks, the order of replicas and strict names, and where a spec goes without them.

use crate::deployed::Container;
use crate::note::{Notes, Weight};
use crate::write::{Document, Table};
use crate::yaml::{Key, Node};
use crate::{Error, Request, environment, words};

const HOOKS: [&str; 2] = ["post_start", "pre_stop"];
const OLD_NODES: &str = "left out, because a node runs a release before 0.6; once all nodes are \
    upgraded, run this file again with `--force reconvert`";

/// Compose's `post_start` or `pre_stop`.
pub(crate) fn compose_hooks(key: &str, list: &Node, container: &mut Table) -> Result<(), Error> {
    for item in list.items() {
        let command = match item.get("command").and_then(Node::scalar) {
            Some(line) => words::split(&line).map_err(|it| Error::at(&item.at, it.to_string()))?,
            None => item.strings_at("command"),
        };
        let command = command.iter().map(|word| sched::spec::template::escape(word));
        let mut hook = Table::default().with("exec", Vec::from_iter(command));
        for (theirs, ours) in [("user", "user"), ("working_dir", "workdir")] {
            if let Some(text) = item.text_at(theirs).filter(|text| !text.is_empty()) {
                hook.set(ours, text);
            }
        }
        let env = environment::of_hook(item.get("environment"));
        container.push(key, if env.is_empty() { hook } else { hook.with("env", env) });
    }
    Ok(())
}

/// Gives a complete document strict names, or takes out what the flock must not get yet.
///
/// Hooks replace the pods. So an app that an earlier release has converted, which lacks
/// `strict_names`, stays as it is until a new image replaces them anyway.
pub(crate) fn finish(request: &Request, key: &Key, document: &mut Document, notes: &mut Notes) {
    let app = document.top.text("app").unwrap_or_default().to_owned();
    let (namespace, app) = app.split_once('/').unwrap_or_default();
    let deployed = |table: &Table| {
        let old = Container::of_workload(request, namespace, app, table.text("name")?);
        let is_older = !old.deployed?.0.strict_names;
        (is_older && old.runs(table.text("image")?)).then_some(old)
    };
    let kept =
        Option::<Vec<_>>::from_iter(document.containers.iter().map(|it| deployed(&it.table)));
    let kept = kept.and_then(|all| all.into_iter().next());
    let has_old_nodes = request.flock.lacks_lifecycle;
    if !has_old_nodes && kept.is_none() {
        return document.top.set("strict_names", true);
    }
    for name in HOOKS {
        let tables = document.containers.iter_mut().map(|it| &mut it.table);
        let with_hooks = tables.filter(|table| table.get(name).is_some());
        match (with_hooks.map(|table| table.remove(name)).count(), &kept) {
            (0, _) => {}
            (_, Some(kept)) if !has_old_nodes => {
                kept.note_kept(name, "its hooks do not run", &key.at, notes);
            }
            _ => notes.add(Weight::Lacking, name, &key.name, &key.at, OLD_NODES),
        }
    }
    if has_old_nodes && document.top.get("ordered").is_some() {
        document.top.remove("ordered");
        notes.add(Weight::Lacking, "the order of replicas", &key.name, &key.at, OLD_NODES);
    }
}
