//! Keeps a volume from getting a second writer by accident. Two database servers on one directory
//! destroy it.
//!
//! Apps that are deployed together name each other as co-writers. Nodes check those lists too.

use compact::BTreeSet;
use records::Submission;

use crate::{App, Cause, Hazard, HazardKind, Removal, Transition, Update};

/// Whether two deployed apps are known not to belong on one volume.
fn are_rivals(one: &App, two: &App, volume: &str) -> bool {
    // Up to release 0.3, the only trace of a rename is that one app stopped before the other came.
    let gave_way = |old: &App, new: &App| {
        old.submission.retired || (!old.runs() && old.signed_ms <= new.submission.since_ms)
    };
    let (first, second) = (&one.submission, &two.submission);
    first.excludes(second, volume)
        || (one.name != two.name
            && (first.is_same_project(second)
                || first.retired
                || second.retired
                || are_twins(one, two, volume, true))
            && !first.shares_with(second, volume)
            && (gave_way(one, two) || gave_way(two, one)))
}

/// Whether a stopped app is no longer part of its project: it was retired, or another one of
/// `deployed` has taken its place on a volume.
#[must_use]
pub fn has_left(app: &App, deployed: &[App]) -> bool {
    let age = |app: &App| (app.submission.revision, app.submission.since_ms);
    let is_successor = |other: &App| {
        (other.runs() || (!other.submission.retired && age(other) > age(app)))
            && app.common_volumes(other).iter().any(|volume| are_rivals(app, other, volume))
    };
    !app.runs() && (app.submission.retired || deployed.iter().any(is_successor))
}

/// Whether `new` would join `other` on a volume that they do not share in the deployed state.
fn joins(transition: &Transition<'_>, new: &App, other: &App, volume: &str) -> bool {
    let writer = |app: &App| transition.deployed(&app.name).filter(|it| it.writes(volume));
    match (writer(new), writer(other)) {
        (Some(one), Some(two)) => {
            // Different programs may share a volume. An edit that makes them equal is a new join.
            let becomes_twin = transition.wanted.cause == Cause::Files
                && !new.submission.is_same_project(&other.submission)
                && is_same_service(new, other, volume)
                && !is_same_service(one, two, volume);
            becomes_twin || are_rivals(one, two, volume)
        }
        // Both come from a backup.
        (None, None) => new.submission.excludes(&other.submission, volume),
        _ => !new.submission.shares_with(&other.submission, volume),
    }
}

/// Stops the apps that give up a volume before others start on it.
pub(crate) fn hand_over(transition: &mut Transition<'_>) {
    let (wanted, mut found) = (transition.wanted, Vec::new());
    for old in transition.deployed.values().filter(|it| it.has_data()) {
        let next = transition.wanted(&old.name);
        let takes_over = |new: &App| {
            let has_left_file = wanted.cause == Cause::Files
                && old.submission.is_same_project(&new.submission)
                && !wanted.inactive.contains(&old.name);
            new.common_volumes(old).iter().any(|volume| {
                next.map_or(has_left_file, |next| !next.writes(volume))
                    && joins(transition, new, old, volume)
            })
        };
        if wanted.apps.iter().any(takes_over) {
            found.push((&old.name, next.map_or(Removal::Retire, |_| Removal::Stop)));
        }
    }
    for (name, removal) in found {
        transition.removals.entry(name.clone()).or_insert(removal);
    }
}

/// An image's name without its tag and digest.
#[must_use]
pub fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// Whether both run the same program on the volume, as one app under two names does.
fn are_twins(one: &App, two: &App, volume: &str, at_one_path: bool) -> bool {
    let programs = |app: &App| {
        let mounts = app.mounts.iter().filter(|mount| mount.volume == volume);
        Vec::from_iter(mounts.filter_map(|mount| {
            let it = app.spec.as_ref()?.containers.get(mount.container)?;
            Some((
                repository(&it.image).to_owned(),
                it.command.clone(),
                it.args.clone(),
                at_one_path.then(|| mount.path.clone()),
            ))
        }))
    };
    let theirs = programs(two);
    programs(one).iter().any(|program| theirs.contains(program))
}

/// Whether they are twins from the files of one namespace, as after a service was renamed.
fn is_same_service(one: &App, two: &App, volume: &str) -> bool {
    one.submission.has_project()
        && two.submission.has_project()
        && one.submission.namespace == two.submission.namespace
        && are_twins(one, two, volume, false)
}

/// The hazard of `new` joining a running app on a volume.
fn second_writer(transition: &Transition<'_>, new: &App, other: &App, volume: &str) -> Hazard {
    // One has replaced the other before, whatever their files and specs are now.
    let has_given_way =
        transition.deployed(&new.name).is_some_and(|it| it.submission.retired && it.writes(volume));
    let is_asked = transition.wanted.cause == Cause::Files
        && !has_given_way
        && !is_same_service(new, other, volume);
    let (name, other) = (&new.name, &other.name);
    let (effect, remedy) = match is_asked {
        true => (
            format!(
                "{name} and {other} both write volume {volume}; if one replaces the other, run \
                 `quelea stop {other}` first"
            ),
            None,
        ),
        false => (
            format!(
                "{name} would write volume {volume} beside {other}; two database servers on one \
                 volume lose data"
            ),
            Some(format!("run `quelea stop {other}` first")),
        ),
    };
    Hazard { kind: HazardKind::Writers, object: name.clone(), effect, remedy }
}

/// Returns the versions to submit, each with its co-writers.
pub(crate) fn updates(transition: &Transition<'_>, hazards: &mut Vec<Hazard>) -> Vec<Update> {
    let (wanted, bystanders) = (transition.wanted, Vec::from_iter(transition.bystanders()));
    let mut updates = Vec::new();
    for new in &wanted.apps {
        let may_fall_back = !transition.removals.contains_key(&new.name);
        let mut is_changed = !may_fall_back || !wanted.unchanged.contains(&new.name);
        let mut co_writers = BTreeSet::new();
        let others = wanted.apps.iter().filter(|other| other.name != new.name);
        let others = others.map(|other| (other, wanted.cause != Cause::Command));
        let rest = bystanders.iter().map(|other| (*other, wanted.inactive.contains(&other.name)));
        for (other, is_together) in others.chain(rest) {
            // Its old pods go on writing while both roll out.
            if let Some(old) = transition.deployed(&other.name) {
                let shared = new.common_volumes(old).into_iter();
                let shared = shared.filter(|volume| !joins(transition, new, old, volume));
                co_writers.extend(shared.map(|volume| (volume.to_owned(), old.name.clone())));
            }
            for volume in new.common_volumes(other) {
                let is_new = joins(transition, new, other, volume);
                if is_new && !is_together {
                    if !new.runs() || !other.runs() {
                        continue;
                    }
                    hazards.push(second_writer(transition, new, other, volume));
                }
                // Unless the other app is submitted with this pair, nodes would keep them apart.
                is_changed |= is_new && wanted.unchanged.contains(&other.name);
                co_writers.insert((volume.to_owned(), other.name.clone()));
            }
        }
        if is_changed {
            let mounts = new.spec.as_ref().is_some_and(sched::Spec::has_named_volumes);
            let co_writers = mounts.then(|| co_writers.into_iter().collect());
            let submission = Submission { co_writers, ..new.submission.clone() };
            updates.push(Update { submission, may_fall_back });
        }
    }
    updates
}
