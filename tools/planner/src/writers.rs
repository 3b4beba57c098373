//! Keeps a volume from getting a second writer by accident. Two database servers on one directory
//! destroy it.
//!
//! Apps that are deployed together name each other as co-writers. Nodes check those lists too.

use records::Submission;

use crate::{App, Cause, Hazard, HazardKind, Removal, Transition, Update, exclusive};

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
                || are_twins(one, two, volume))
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
    let is_exclusive = transition.exclusion(new, other, volume).is_some();
    match (writer(new), writer(other)) {
        (Some(one), Some(two)) => {
            let (first, second) = (&one.submission, &two.submission);
            let have_lists = first.co_writers.is_some()
                && second.co_writers.is_some()
                && first.namespace == second.namespace;
            let has_consent = if have_lists {
                first.shares_with(second, volume)
            } else {
                first.may_join(second, volume)
            };
            let have_met = transition.exclusion(one, two, volume).is_some();
            (is_exclusive && !(has_consent && have_met)) || are_rivals(one, two, volume)
        }
        _ if is_exclusive => true,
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
                && (old.submission.is_same_project(&new.submission)
                    || wanted.dropped.contains(&old.name))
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
fn are_twins(one: &App, two: &App, volume: &str) -> bool {
    let programs = |app: &App| {
        let mounts = app.mounts.iter().filter(|mount| mount.volume == volume);
        Vec::from_iter(mounts.filter_map(|mount| {
            let it = app.spec.as_ref()?.containers.get(mount.container)?;
            Some((
                repository(&it.image).to_owned(),
                it.command.clone(),
                it.args.clone(),
                mount.path.clone(),
            ))
        }))
    };
    let theirs = programs(two);
    programs(one).iter().any(|program| theirs.contains(program))
}

/// The hazard of an app joining another on a volume. With a reason against that, it is refused.
pub(crate) fn second_writer(name: &str, other: &str, volume: &str, reason: Option<&str>) -> Hazard {
    let stop = format!("if one replaces the other, run `quelea stop {other}` first");
    let (effect, remedy) = match reason {
        None => (format!("{name} and {other} both write volume {volume}; {stop}"), None),
        Some(reason) => (
            format!("{name} would write volume {volume} beside {other}; {reason}"),
            Some(format!("use another volume, or mount it read-only; {stop}")),
        ),
    };
    Hazard { kind: HazardKind::Writers, object: name.to_owned(), effect, remedy }
}

/// Whether `new` may write a volume beside `other` after the change. That may take a hazard.
fn admit(
    transition: &Transition<'_>,
    new: &App,
    other: &App,
    volume: &str,
    hazards: &mut Vec<Hazard>,
) -> bool {
    let (wanted, reason) = (transition.wanted, transition.exclusion(new, other, volume));
    let (now, is_wanted) = (
        transition.deployed(&new.name).filter(|it| it.writes(volume)),
        transition.wanted(&other.name).is_some(),
    );
    let is_together =
        (is_wanted && wanted.cause != Cause::Command) || wanted.inactive.contains(&other.name);
    if is_together
        && (reason.is_none() || wanted.files.get(&new.name) == wanted.files.get(&other.name))
    {
        return true;
    }
    let has_completed = !is_wanted
        && reason
            .and(transition.volume(volume))
            .is_some_and(|it| !it.writers.contains_key(&other.name));
    // The newcomer of the two gets the hazard.
    let is_joined = is_wanted && now.is_some() && transition.deployed(&other.name).is_none();
    if !new.runs() || !other.runs() || has_completed || is_joined {
        return false;
    }
    // A retired app has been replaced, whatever the files and specs are now.
    let is_asked = wanted.cause == Cause::Files && !now.is_some_and(|it| it.submission.retired);
    let reason = reason.or((!is_asked).then_some("two database servers on one volume lose data"));
    hazards.push(second_writer(&new.name, &other.name, volume, reason));
    true
}

/// Returns the versions to submit, each with its co-writers.
pub(crate) fn updates(transition: &Transition<'_>, hazards: &mut Vec<Hazard>) -> Vec<Update> {
    let (wanted, bystanders) = (transition.wanted, Vec::from_iter(transition.bystanders()));
    let mut updates = Vec::new();
    for new in &wanted.apps {
        let (may_fall_back, known_hazards) =
            (!transition.removals.contains_key(&new.name), hazards.len());
        let mut is_changed = !may_fall_back || !wanted.unchanged.contains(&new.name);
        let mut co_writers = exclusive::foreign_writers(transition, new, hazards);
        let writing_pods = exclusive::writing_pods(transition, new, hazards);
        // A node may be keeping the two apart, for a reason that nobody has asked it for.
        let may_be_apart = |other: &App, volume: &str| {
            let now = transition
                .deployed(&new.name)
                .filter(|it| it.writes(volume) && wanted.volumes.is_none());
            now.is_some_and(|now| {
                [now, new].iter().all(|it| !it.submission.may_join(&other.submission, volume))
            })
        };
        let others = wanted.apps.iter().filter(|other| other.name != new.name);
        for other in others.chain(bystanders.iter().copied()) {
            // Its old pods go on writing while both roll out.
            if let Some(old) = transition.deployed(&other.name) {
                let shared = new.common_volumes(old).into_iter();
                let shared =
                    shared.filter(|it| !joins(transition, new, old, it) && !may_be_apart(old, it));
                co_writers.extend(shared.map(|volume| (volume.to_owned(), old.name.clone())));
            }
            for volume in new.common_volumes(other) {
                let is_new = joins(transition, new, other, volume);
                let is_admitted = if is_new {
                    admit(transition, new, other, volume, hazards)
                } else {
                    !may_be_apart(other, volume)
                };
                if is_admitted {
                    // Unless one of them is submitted with this pair, nodes would keep them apart.
                    is_changed |= is_new && wanted.unchanged.contains(&other.name);
                    co_writers.insert((volume.to_owned(), other.name.clone()));
                }
            }
        }
        if is_changed || hazards.len() > known_hazards {
            let mounts = new.spec.as_ref().is_some_and(sched::Spec::has_named_volumes);
            let co_writers = mounts.then(|| co_writers.into_iter().collect());
            let submission = Submission { co_writers, writing_pods, ..new.submission.clone() };
            updates.push(Update { submission, may_fall_back });
        }
    }
    updates
}
