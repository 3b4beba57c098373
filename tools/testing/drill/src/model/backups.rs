//! Rules 1 and 4 for backups: what a good one holds comes back, and damage is not called good.

use std::collections::BTreeMap;

use super::data::missing;
use super::{Verdict, require};
use crate::step::{Action, VolumeVerb};
use crate::view::{End, Occasion, Turn, View, Writes};

#[derive(Default)]
pub(super) struct Vault {
    /// What the newest good source of each volume has at least.
    saved: BTreeMap<String, Writes>,
    is_damaged: bool,
}

fn has_backed_up(turn: &Turn) -> bool {
    let is_round = |line: &str| ["now", "verify", "repair"].contains(&line);
    turn.end == End::Success && matches!(&turn.action, Action::Backup(line) if is_round(line))
}

/// The named volumes, and the local ones of existing replicas.
fn covered(view: &View) -> impl Iterator<Item = (&String, &Writes)> {
    let is_covered =
        |name: &str| name.split_once('.').is_none_or(|(app, _)| view.apps.contains_key(app));
    view.volumes
        .iter()
        .filter(move |(name, _)| is_covered(name))
        .map(|(name, it)| (name, &it.writes))
}

impl Vault {
    pub(super) fn damage(&mut self) {
        *self = Self { is_damaged: true, ..Self::default() };
    }

    pub(super) fn check(&self, turn: &Turn, now: &View) -> Verdict {
        match &turn.action {
            Action::Backup(line) if line != "repair" && has_backed_up(turn) => require(
                !self.is_damaged,
                4,
                "damage-unnoticed",
                "a damaged repository passes for good",
            ),
            Action::Volume(name, VolumeVerb::RestoreLatest) if turn.end == End::Success => {
                let found = now.volumes.get(name).map(|it| it.writes.clone()).unwrap_or_default();
                let lost = self.saved.get(name).map_or(0, |saved| missing(saved, &found));
                let detail = format_args!(
                    "the restored volume {name} lacks {lost} writes that were backed up"
                );
                require(lost == 0, 1, "restore-loses-writes", detail)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn commit(&mut self, turns: &[Turn], before: &View, now: &View) {
        for turn in turns.iter().filter(|turn| turn.may_have_acted()) {
            if let Action::Volume(name, VolumeVerb::Restore(_) | VolumeVerb::Import { .. }) =
                &turn.action
            {
                self.saved.remove(name);
            }
            // An operator who names a source decides which data counts from then on.
            if let Action::Volume(name, VolumeVerb::RestoreSource(_)) = &turn.action
                && let Some((saved, volume)) = self.saved.get(name).zip(now.volumes.get(name))
                && missing(saved, &volume.writes) > 0
            {
                self.saved.remove(name);
            }
            if has_backed_up(turn) && turn.occasion == Occasion::Plain {
                for (name, writes) in covered(before) {
                    let saved = self.saved.entry(name.clone()).or_default();
                    // The successor of an abandoned volume does not take its place.
                    if missing(saved, writes) == 0 {
                        saved.clone_from(writes);
                    }
                }
            }
        }
        self.is_damaged &= turns.iter().all(|it| it.action != Action::Backup("repair".into()));
    }
}

/// Compares a recovered flock with the original, as that was before its last backup.
pub fn check_recovery(original: &View, recovered: &View) -> Verdict {
    for (name, writes) in covered(original) {
        let is_whole =
            recovered.volumes.get(name).is_some_and(|it| missing(writes, &it.writes) == 0);
        require(
            is_whole,
            1,
            "recovery-loses-writes",
            format_args!("the recovered volume {name} is incomplete"),
        )?;
    }
    let is_same =
        original.apps.keys().eq(recovered.apps.keys()) && original.secret == recovered.secret;
    require(is_same, 4, "recovery-differs", "the recovered flock has other apps or another secret")
}
