//! Turns the operator's files into a planned release, for `quelea run` and `quelea plan` alike.

use anyhow::Result;
use compact::BTreeSet;
use planner::script::OnFailure;
use planner::{App, Cause, DesiredState, Removal, SecretChange};
use records::{Key, Submission, Verb};
use sched::spec::{Container, Kind};

use super::resolve::resolve;
use super::volumes::VolumePlan;
use super::{grants, rerun_if_failed};
use crate::app::stack::{self, Member};
use crate::deploy::remove::Selection;
use crate::release::{Release, State, writers};
use crate::specs::{Change, Input, Source, ValueChange};
use ops_context::context::Context;
use ops_context::failure::{Code, failure};

/// What some files would change.
pub(super) struct Proposal {
    pub(super) release: Release,
    pub(super) volumes: VolumePlan,
    /// The apps whose images have to be built first. Their submissions lack those.
    pub(super) unbuilt: BTreeSet<String>,
    /// The values to delete with orphans, once the release has succeeded.
    pub(super) unused: Selection,
    /// What becomes of the apps that are not in the files, one line each.
    pub(super) orphans: Vec<String>,
}

/// Resolves and plans the files. It changes nothing.
///
/// # Errors
/// An image, secret or config is missing. All such errors are reported.
pub(super) async fn propose(
    context: &Context,
    args: &Input,
    change: &mut Change,
    volumes: VolumePlan,
) -> Result<Proposal> {
    let state = State::read(context, change.namespaces()).await?;
    let values = change.plan_values(context).await?;
    let mut wanted = outline(change, &volumes);
    let (mut unbuilt, mut errors) = (BTreeSet::new(), Vec::new());
    let builds = change.stack.as_ref().map_or(&[][..], |stack| &stack.builds);
    let is_built = |it: &Container| builds.iter().any(|build| build.image == it.image);
    for source in &change.sources {
        let submission = match submission(context, args, source, &state).await {
            Ok(submission) => submission,
            Err(_) if source.spec.containers.iter().any(is_built) => {
                unbuilt.insert(source.app());
                let (namespace, app) = (source.spec.namespace.clone(), source.spec.app.clone());
                let (document, project) = (source.document.clone(), source.project.clone());
                let level = sched::spec::defaults::LEVEL;
                Submission { namespace, app, document, project, level, ..Submission::default() }
            }
            Err(error) => {
                errors.push((&source.name, error));
                continue;
            }
        };
        if state.apps.get(&source.app()).is_some_and(|now| now.has(&submission)) {
            wanted.unchanged.insert(source.app());
        }
        wanted.apps.push(App::wanted(submission));
    }
    if let Some((_, first)) = errors.first() {
        let lines = errors.iter().map(|(name, error)| format!("{name}: {error:#}\n"));
        return Err(failure(Code::of(first), String::from_iter(lines) + "nothing was submitted"));
    }
    writers::inspect_with_copies(context, &state, &mut wanted, &volumes.copied()).await?;
    grants::stop_withdrawn(context, &state, &mut wanted).await?;
    crate::release::downgrades::of_files(context, &state, &mut wanted).await?;
    let members = state.members();
    let (orphans, mut unused) = (stack::orphans(&members, change), Selection::default());
    if args.remove_orphans && !orphans.is_empty() {
        wanted.removals.extend(orphans.iter().map(|orphan| (orphan.name(), Removal::Delete)));
        unused = values_of(context, orphans.clone(), change, &members).await?;
    }
    wanted.secrets.extend(values.iter().filter_map(ValueChange::replaced_secret));
    if change.stack.as_ref().is_some_and(|stack| stack.is_chart) {
        let replaced = wanted.secrets.iter_mut().filter(|it| it.change == SecretChange::Replace);
        replaced.for_each(|secret| secret.change = SecretChange::Render);
    }
    wanted.secrets.extend(unused.secrets(SecretChange::Prune));
    let mut release = Release { values, ..Release::new(state, wanted) };
    let doomed = unused.secrets(SecretChange::Prune).map(|secret| secret.name);
    let doomed = doomed.filter(|name| !release.plan.kept_secrets.contains(name));
    release.unused_secrets = doomed.map(|name| format!("x/{name}")).collect();
    release.on_failure = on_failure(&release, change, &volumes);
    let fate =
        |orphan: Member| match (release.removed().find(|it| *it.0 == orphan.name()), orphan.name())
        {
            (None, app) => stack::orphan_warning(&app),
            (Some((_, Removal::Delete)), app) => {
                format!("{app} is no longer in the file and is deleted; its volumes are kept")
            }
            (Some(_), app) => format!("{app} is no longer in the file and is stopped"),
        };
    let orphans = orphans.into_iter().map(fate).chain(stack::strays(&members, change)).collect();
    Ok(Proposal { release, volumes, unbuilt, unused, orphans })
}

fn on_failure(release: &Release, change: &Change, volumes: &VolumePlan) -> OnFailure {
    let touched = release.touched();
    match change.stack {
        // There is nothing to go back to, and the operator needs the failed pods to see why.
        _ if !touched.iter().any(|app| release.state.apps.contains_key(app)) => OnFailure::Ignore,
        Some(_) => volumes.conversion().map_or(OnFailure::Undo, OnFailure::Pause),
        None if touched.len() == 1 => OnFailure::Ignore,
        // They may have nothing to do with each other.
        None => OnFailure::Pause("spec files are rolled back one by one".into()),
    }
}

/// What the files ask for, without the apps themselves.
pub(super) fn outline(change: &Change, volumes: &VolumePlan) -> DesiredState {
    let mut wanted = DesiredState {
        cause: Cause::Files,
        removals: volumes.removals(),
        ..DesiredState::default()
    };
    if let Some(stack) = &change.stack {
        let in_full = |app: &String| format!("{}/{app}", stack.namespace);
        wanted.inactive = stack.inactive.iter().map(in_full).collect();
        wanted.unpublished =
            stack.unpublished.iter().map(|(app, hosts)| (in_full(app), hosts.clone())).collect();
    }
    wanted.files.extend(change.sources.iter().map(|it| (it.app(), it.file.clone())));
    wanted.files.extend(wanted.inactive.iter().map(|app| (app.clone(), String::new())));
    wanted.inactive.extend(change.set.bystanders().cloned());
    wanted.dropped.extend(change.set.left().cloned());
    wanted
}

async fn submission(
    context: &Context,
    args: &Input,
    source: &Source,
    state: &State,
) -> Result<Submission> {
    let submission = resolve(context, args, source).await?;
    let now = state.apps.get(&source.app()).map(|now| &now.member.submission);
    // An interrupted command may have stored a secret, but not restarted its readers.
    let is_stale = |now: &&Submission| {
        source.is_stale || source.secrets_set_ms > now.revision_ms.max(now.restarted_ms)
    };
    match now.filter(is_stale).filter(|_| source.spec.kind != Kind::Job) {
        Some(now) => {
            let after_ms = now.restarted_ms.max(source.secrets_set_ms) + 1;
            Ok(Submission { restarted_ms: setup::host::wall_ms().max(after_ms), ..submission })
        }
        None => rerun_if_failed(context, submission).await,
    }
}

/// Selects the values that only these orphans mount, and that the operator may delete.
async fn values_of(
    context: &Context,
    orphans: Vec<Member>,
    change: &Change,
    members: &[Member],
) -> Result<Selection> {
    let mut selection = Selection::with_values(context, orphans, BTreeSet::new(), members).await?;
    let (ring, operator) = (context.trust().await?, context.operator()?);
    selection.keep_values(|key| {
        let mut values = change.stack.iter().flat_map(|stack| &stack.values);
        let is_allowed = |namespace| ring.allows(operator.name(), Verb::Secret, Some(namespace));
        match key {
            Key::Sealed(namespace, _) if !is_allowed(namespace) => true,
            Key::Sealed(namespace, name) | Key::Config(namespace, name) => {
                values.any(|value| value.namespace == namespace && value.name == name)
            }
            _ => true,
        }
    });
    Ok(selection)
}
