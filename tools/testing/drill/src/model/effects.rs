//! Rule 4 for single commands: exit code 0 means that it happened, and nothing else did.

use super::data::missing;
use super::{Verdict, require};
use crate::step::{Action, RackVerb, Target, VolumeVerb, rack_of};
use crate::view::{End, Occasion, Turn, View};

pub(super) fn check(turn: &Turn, before: &View, now: &View) -> Verdict {
    if turn.end != End::Success || turn.occasion == Occasion::Disturbance {
        return Ok(());
    }
    let (command, is_done) = (turn.action.command(), has_happened(turn, before, now));
    if turn.occasion == Occasion::CutOff {
        let warns = ["warning", "only on"].iter().any(|word| turn.output.contains(word));
        let detail = format_args!("`{command}` did not warn, and its change went with one node");
        return require(is_done || warns, 1, "lost-setting", detail);
    }
    let detail = format_args!("`{}` exited with 0, but has not happened", turn.action.line("."));
    require(is_done, 4, &format!("no-effect-of-{command}"), detail)
}

fn covers(target: &Target, app: &str) -> bool {
    target.as_ref().is_none_or(|name| name == app)
}

/// Whether the flock is as the command asks. `releases` checks what depends on earlier files.
pub(super) fn has_happened(turn: &Turn, before: &View, now: &View) -> bool {
    let has_ended = |app: &str| turn.pods_at_exit.iter().chain(&now.pods).all(|it| it.app != app);
    let is_gone = |app: &String| has_ended(app) && !now.apps.contains_key(app);
    let is_stopped = |app: &String| now.apps.get(app).is_some_and(|it| it.is_stopped);
    let wish = |node: &String| now.nodes.get(node).map(String::as_str);
    match &turn.action {
        Action::Run { project, .. } => {
            project.services.iter().all(|(app, service)| now.runs(app, &project.stamp(service)))
        }
        Action::Stop(target) => {
            let mut apps = now.apps.iter().filter(|(app, it)| covers(target, app) && !it.is_job);
            apps.all(|(app, _)| is_stopped(app) && has_ended(app))
        }
        // The released outcome `unchanged`, which has to say that the app is down.
        Action::Start(Some(app)) if turn.output.contains("is not stopped, but") => !is_stopped(app),
        Action::Start(Some(app)) => now.is_up(app),
        Action::Rollback(Some(app)) | Action::Resume(app) => now.is_up(app) || is_stopped(app),
        Action::Restart(target) => {
            let mut old = before.pods.iter().filter(|pod| covers(target, &pod.app));
            old.all(|pod| now.is_up(&pod.app) && now.pods.iter().all(|it| it.id != pod.id))
        }
        Action::Remove(app) => is_gone(app),
        Action::RemoveFile(project) => project.services.keys().all(is_gone),
        Action::Scale(app, replicas) => is_stopped(app) || now.pods_of(app).count() == *replicas,
        Action::SetSecret(value) => now.secret == Some(*value),
        Action::Volume(name, verb) => volume_has_changed(turn, name, verb, before, now),
        Action::Cordon(node) => wish(node).is_some_and(|wish| !wish.is_empty()),
        Action::Uncordon(node) => wish(node) == Some(""),
        Action::Drain(node) => now.pods.iter().all(|pod| pod.node != *node),
        Action::Rack(rack, RackVerb::Uncordon) => {
            now.nodes.iter().all(|(node, wish)| rack_of(node) != *rack || wish.is_empty())
        }
        Action::Rack(rack, _) => now.pods.iter().all(|pod| rack_of(&pod.node) != *rack),
        Action::Forget(node) => wish(node).is_none(),
        Action::Setting { word, is_set, .. } => now.listing.contains(word) == *is_set,
        Action::Start(None)
        | Action::Rollback(None)
        | Action::Backup(_)
        | Action::Stage { .. }
        | Action::Pause(_)
        | Action::RunOnce { .. }
        | Action::Rebalance
        | Action::RotateKey
        | Action::Other(_) => true,
    }
}

fn volume_has_changed(
    turn: &Turn,
    name: &str,
    verb: &VolumeVerb,
    before: &View,
    now: &View,
) -> bool {
    let (old, new) = (before.volumes.get(name), now.volumes.get(name));
    match verb {
        // An existing volume is kept, even if its node is down.
        VolumeVerb::Create => new.is_some() || !now.is_calm(),
        VolumeVerb::Resize { mebibytes } => new.is_none_or(|it| it.size_bytes == mebibytes << 20),
        VolumeVerb::Move(node) | VolumeVerb::Restore(Some(node)) => {
            let moves_on = now.nodes.get(node).is_some_and(|wish| wish == "drain");
            new.is_some_and(|it| it.node == *node || moves_on)
        }
        VolumeVerb::Restore(None) | VolumeVerb::RestoreLatest | VolumeVerb::RestoreSource(_) => {
            new.is_some()
        }
        VolumeVerb::Copy(node) => now.copies.contains(&(name.into(), node.clone())),
        VolumeVerb::Abandon => now.pods.iter().all(|pod| {
            pod.volume.as_deref() != Some(name)
                || turn.end != End::Success
                || !before.pods.contains(pod)
        }),
        VolumeVerb::Remove => new.is_none(),
        VolumeVerb::Prune => now.copies.iter().all(|(volume, _)| volume != name),
        VolumeVerb::Export => old.is_none_or(|it| missing(&it.writes, &turn.archive) == 0),
        VolumeVerb::Import { .. } => new.is_some_and(|it| missing(&turn.archive, &it.writes) == 0),
    }
}

/// Only a command that is about an app stops it, starts it, deletes it or changes its version.
pub(super) fn check_bystanders(turns: &[Turn], before: &View, now: &View) -> Verdict {
    for (name, old) in before.apps.iter().filter(|(_, app)| !app.is_job) {
        let is_meant = turns.iter().any(|turn| match &turn.action {
            Action::Run { .. } | Action::RemoveFile(_) | Action::Other(_) => true,
            Action::Rollback(target) | Action::Stop(target) | Action::Start(target) => {
                covers(target, name)
            }
            Action::Restart(Some(app)) | Action::Scale(app, _) => app == name && old.is_stopped,
            Action::Remove(app) | Action::Resume(app) => app == name,
            Action::Volume(_, VolumeVerb::RestoreLatest | VolumeVerb::RestoreSource(_)) => {
                turn.end != End::Success || (old.is_stopped && turn.occasion != Occasion::Advice)
            }
            _ => false,
        });
        let stamp = before.pods_of(name).next().filter(|_| old.is_at_rest).map(|pod| &pod.stamp);
        let is_same = now.apps.get(name).is_some_and(|new| new.is_stopped == old.is_stopped)
            && stamp.is_none_or(|stamp| now.pods_of(name).all(|pod| pod.stamp == *stamp));
        let detail = format_args!("{name} has changed, although no command asked for that");
        require(is_meant || is_same, 4, "side-effect", detail)?;
    }
    Ok(())
}
