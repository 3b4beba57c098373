//! Finds the stored versions that would leave an app without its data. Files say for themselves
//! what they mount, and are checked against the flock's volumes when those are planned.

use compact::BTreeSet;

use crate::{App, Cause, Hazard, HazardKind, Transition};

/// The words by which the reason of a paused release is recognised.
pub const UPGRADE_RISK: &str = "may have upgraded the data";

pub(crate) fn check(transition: &Transition<'_>, hazards: &mut Vec<Hazard>) {
    let wanted = transition.wanted;
    for old in transition.outgoing().filter(|old| !old.submission.retired) {
        let mut add = |effect, remedy: Option<&str>| {
            let (kind, object, remedy) =
                (HazardKind::Volumes, old.name.clone(), remedy.map(Into::into));
            hazards.push(Hazard { kind, object, effect, remedy });
        };
        if wanted.cause != Cause::Files {
            for effect in lost_mounts(transition, old) {
                add(effect, Some("to keep its data, edit the file and run that"));
            }
        }
        let is_refused = wanted.upgraded.contains(&old.name);
        if is_refused || wanted.downgraded.contains(&old.name) {
            let remedy = "keep the new image in corrected files, or restore a backup of the volume";
            match downgrade(transition, old) {
                Some(effect) if is_refused => add(effect, Some(remedy)),
                Some(effect) => add(format!("{effect}, which the older image may not read"), None),
                None => {}
            }
        }
    }
}

fn lost_mounts(transition: &Transition<'_>, old: &App) -> Vec<String> {
    let (name, wanted, mut effects) = (&old.name, &transition.wanted.apps, Vec::new());
    for mount in &old.mounts {
        let (volume, path) = (&mount.volume, &mount.path);
        let at_path = |new: &App| new.mounts.iter().find(|it| it.path == *path).cloned();
        let is_used = wanted.iter().any(|new| new.writes(volume));
        // Without a new version, an app that returns in its place may be the same service.
        let returns = |new: &&App| {
            let now = transition.deployed(&new.name);
            !is_used && now.is_none_or(|it| it.submission.retired) && at_path(new).is_some()
        };
        let Some(new) = transition.wanted(name).or_else(|| wanted.iter().find(returns)) else {
            continue;
        };
        let instead = match at_path(new) {
            _ if new.mounts.iter().any(|it| (&it.volume, &it.path) == (volume, path)) => continue,
            Some(other) => format!("volume {}", other.volume),
            None if is_used => continue,
            None => "no writable volume".to_owned(),
        };
        effects.push(format!(
            "{} would have {instead} at {path}, and not the data that {name} has written to volume \
             {volume}",
            new.name
        ));
    }
    effects
}

/// A program that has upgraded its data's format leaves files that its predecessor may damage.
fn downgrade(transition: &Transition<'_>, old: &App) -> Option<String> {
    let images = |app: &App| BTreeSet::from_iter(app.submission.digests().into_values());
    let wanted = transition.wanted.apps.iter();
    let is_heir = |new: &&App| match transition.wanted(&old.name) {
        Some(next) => next.name == new.name,
        None => transition.deployed(&new.name).is_none_or(|now| !now.runs()),
    };
    let mut heirs = wanted.filter(is_heir).filter(|new| images(new) != images(old));
    let volume = heirs.find_map(|new| old.common_volumes(new).pop_first())?;
    Some(format!("the new image of {} {UPGRADE_RISK} in volume {volume}", old.name))
}
