//! `quelea rm` of files and directories: their objects leave the project, and the apps that stay
//! lose what those gave them.

use std::time::Duration;

use anyhow::{Result, bail};
use records::Key;

use super::sources::SourceSet;
use super::together;
use crate::app::stack;
use crate::app::wait::WaitOptions;
use crate::deploy::remove::Selection;
use crate::specs::foreign::{ComposeOptions, convert_stored};
use crate::specs::{self, Input, Source};
use ops_context::context::Context;
use ops_context::failure::missing;
use ops_context::report::Silent;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Updates the apps that stay, and returns what to delete; `None` unless all names are files or
/// directories. An app wins over a directory of its name.
pub async fn select(
    context: &Context,
    names: &[String],
    options: &ComposeOptions,
    remove_orphans: bool,
) -> Result<Option<Selection>> {
    let Some((what, more)) = names.split_first() else { return Ok(None) };
    for name in names.iter().filter(|name| !stack::is_file(name)) {
        let (namespace, app) = ops_context::context::split_namespace(name);
        // Its tombstone counts too, so that a repeated command means the same.
        if !specs::is_directory(name)
            || context.record(&Key::App(namespace, app).to_string()).await?.is_some()
        {
            return Ok(None);
        }
    }
    let mut change = specs::change(names, &options.lenient(), &Silent)?;
    let compose = ComposeOptions { is_removal: true, ..options.lenient() };
    let args = Input {
        what: what.clone(),
        more: more.to_vec(),
        compose,
        remove_orphans,
        ..Input::default()
    };
    change.set = SourceSet::merge(context, &args, &change).await?;
    let (others, mut affects_others) = (change.set.others(), false);
    let after = convert_stored(others.clone(), options)?;
    for app in change.set.bases(options).into_iter().flat_map(|it| it.apps) {
        let spec = specs::parse(&app.text, &app.name, &Silent)?;
        match after.apps.iter().find(|it| (&it.namespace, &it.name) == (&app.namespace, &app.name))
        {
            Some(new) => affects_others |= new.text != app.text,
            // The name of a Service goes with that Service, or with its workload.
            None if spec.containers.is_empty() => {
                change.sources.push(Source::new(app.name, app.text, spec))
            }
            None => {}
        }
    }
    if let Some(stack) = &mut change.stack {
        let own = stack
            .objects
            .iter()
            .filter(|it| change.set.namespaces().any(|own| own == it.namespace));
        stack.values.extend(own.flat_map(|it| it.secrets.values().cloned()));
    }
    let mut selection = Selection::of_change(context, &change, remove_orphans).await?;
    let kept =
        Vec::from_iter(others.iter().flat_map(|it| it.secrets.values()).chain(&after.values));
    selection.keep_values(|key| {
        kept.iter().any(|it| it.is_secret && key == Key::Sealed(&it.namespace, &it.name))
    });
    if selection.counts() == (0, 0) && !change.set.knows_input() {
        let (names, namespaces) =
            (names.join(", "), Vec::from_iter(change.namespaces()).join(", "));
        return Err(missing(format!(
            "nothing from {names} exists in the namespace {namespaces}; see `quelea namespace ls`"
        )));
    }
    if affects_others {
        // Routes, names and rules apply to the pods that run.
        let wait = WaitOptions { detach: true, timeout: TIMEOUT, progress: Box::new(|_, _| {}) };
        let rollouts = together::run(context, &args, &wait).await?;
        if let Some(failed) = rollouts.outcomes.iter().find(|it| !it.is_success()) {
            bail!("cannot update {}: {}; no app was deleted", failed.name(), failed.reason);
        }
    }
    change.set.store(context).await?;
    change.set.removed().for_each(|object| context.note(format!("{object} is deleted")));
    Ok(Some(selection))
}
