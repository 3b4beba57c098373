//! Scheduled copies: which one is due, where it goes, and which are late.

use std::fmt::Display;

use sched::spec::schedule;

use super::{Copy, Due, Files, LocalVolume, Moves, Slots, View};
use crate::volumes::Owner;
use crate::volumes::retention::LastCopy;

/// A failed copy is tried again after this time, or after its period if that is shorter.
const COPY_RETRY_US: u64 = 300_000_000;

/// The volumes of all kinds that this node copies, each with whether a pod is ready with it.
fn sources<'a>(
    files: &'a Files,
    moves: &'a Moves,
    view: &'a impl View,
) -> impl Iterator<Item = (&'a LocalVolume, Option<bool>)> {
    let current = files.values().filter(|local| local.moved.is_none());
    let mounted = moves.mounted().filter(|own| own.is_read_here());
    current
        .map(|local| (local, view.pod(&local.owner)))
        .chain(mounted.map(|own| (&own.copies, own.is_ready)))
}

/// The volumes here with a scheduled copy that has failed or is a period late, and the reasons.
#[must_use]
pub fn missed_copies(files: &Files, moves: &Moves, view: &impl View) -> Vec<(Owner, String)> {
    let missed = |(local, is_ready): (&LocalVolume, Option<bool>)| {
        let volumes = view.sched().volumes_of(&local.owner)?;
        let reasons = volumes.iter().filter_map(|volume| {
            let (name, every_ms, now_ms) =
                (&volume.name, volume.copy.as_ref()?.every_ms, view.now_ms());
            let reason = match local.copy_failures.get(name) {
                Some((_, reason)) if local.history.is_due(name, every_ms, now_ms) => reason,
                _ if !local.history.is_overdue(name, every_ms, now_ms) => return None,
                _ if is_ready? => "the scheduled backup copy is overdue",
                _ => "the scheduled backup copy is overdue because the pod is not ready",
            };
            Some(format!("volume {name}: {reason}"))
        });
        let reasons = Vec::from_iter(reasons);
        (!reasons.is_empty()).then(|| (local.owner.clone(), reasons.join("\n")))
    };
    sources(files, moves, view).filter_map(missed).collect()
}

impl Slots<'_> {
    /// Records a copy's result. Returns the cause of a failure with the time of the last good copy;
    /// empty on success.
    pub fn copied(
        &mut self,
        owner: &Owner,
        volume: &str,
        result: Result<LastCopy, impl Display>,
        now_us: u64,
    ) -> String {
        let mounted = self.moves.mounted.get_mut(&owner.hash()).map(|own| &mut own.copies);
        let Some(local) = mounted.or(self.files.get_mut(&owner.hash())) else {
            return String::new();
        };
        match result {
            Ok(copied) => {
                local.history.copied.insert(volume.to_owned(), copied);
                local.copy_failures.remove(volume);
                String::new()
            }
            Err(reason) => {
                local.copy_failures.insert(volume.to_owned(), (now_us, reason.to_string()));
                let last = local.history.copied.get(volume).map_or(String::new(), |last| {
                    let at = schedule::text(schedule::minute(last.at_ms));
                    format!("; the last successful copy was made at {at} to {}", last.to)
                });
                format!("{reason}{last}")
            }
        }
    }

    /// The next copy that a spec wants and that is due.
    pub(super) fn copy_due(&self, view: &impl View) -> Option<Due> {
        for (local, is_ready) in sources(self.files, self.moves, view) {
            if is_ready != Some(true) || !self.moves.is_free(local.owner.hash()) {
                continue;
            }
            for volume in view.sched().volumes_of(&local.owner).unwrap_or_default() {
                let Some(wanted) = &volume.copy else { continue };
                let retry_us = COPY_RETRY_US.min(wanted.every_ms.saturating_mul(1000));
                let failure = local.copy_failures.get(&volume.name);
                if failure.is_some_and(|(at_us, _)| view.now_us() < at_us + retry_us)
                    || !local.history.is_due(&volume.name, wanted.every_ms, view.now_ms())
                {
                    continue;
                }
                let mounted = self.moves.mounted.get(&local.owner.hash());
                // A copy beside the only directory would be lost with it.
                let elsewhere = |to: &&String| mounted.is_some() || **to != *self.name;
                let last = local.history.copied.get(&volume.name).map(|last| &last.to);
                let last = last.filter(|to| !to.starts_with('/') && view.is_live(to));
                let to = wanted.to.as_ref().filter(elsewhere).or(last.filter(elsewhere));
                let to = match (to, mounted) {
                    (Some(to), _) => Ok(to.clone()),
                    (None, Some(own)) => {
                        let bytes = own.usage.map_or(0, |(usage, _)| usage.used_bytes);
                        view.sched().copy_node(&local.owner, bytes)
                    }
                    (None, None) => view.sched().new_home(std::slice::from_ref(&local.owner), None),
                };
                let copy = |to| Copy {
                    to,
                    volume: Some(volume.name.clone()),
                    run: wanted.run.clone(),
                    whole: false,
                    keep: wanted.keep,
                    by_hand: false,
                };
                let (owner, volume) = (local.owner.clone(), volume.name.clone());
                return Some(match to {
                    Ok(to) => Due::Copy(owner, copy(to)),
                    Err(error) => Due::NoCopyTarget { owner, volume, error: error.into() },
                });
            }
        }
        None
    }
}
