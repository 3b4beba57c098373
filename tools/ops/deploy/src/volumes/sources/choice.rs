//! Which source of a volume is meant. Every restore, recovery, test and piece of advice asks here.
//! No IO.

use anyhow::{Result, bail};
use client::types::{BackupSnapshot, Volume};
use sched::Owner;

use super::Source;
use ops_context::failure::missing;
use ops_context::text;

const REPLACED: &str = "replaced by an operator";
/// After this time, a volume that has replaced another one is taken to be the wanted one.
const SUCCESSOR_DOUBT_MS: u64 = 7 * 24 * 3_600_000;
/// Backups of a volume and of its successor that are this close may be in either order.
const OVERLAP_MS: u64 = 60_000;
const ID_DIGITS: usize = 64;

/// The default among the backups of one volume.
pub struct Choice<'a> {
    pub backup: &'a BackupSnapshot,
    /// Set if the volume has lately started again without its data, and has files again: the last
    /// backup from before that. Only the operator knows which of the two is wanted.
    pub rival: Option<&'a BackupSnapshot>,
    /// The newer backups are of an empty successor.
    skips_empty: bool,
}

impl<'a> Choice<'a> {
    /// The last backup up to a time. Without one, the newest that is not of an empty successor.
    /// `all` is oldest first.
    pub fn among(
        all: impl IntoIterator<Item = &'a BackupSnapshot>,
        at: Option<&str>,
    ) -> Option<Self> {
        let all = Vec::from_iter(all.into_iter().filter(|it| is_in_time(it, at)));
        let (newest, rival) = (*all.last()?, before_loss(&all));
        // By position, because times have whole seconds, and two nodes may start in the same one.
        let is_alone = |old: &&BackupSnapshot| {
            all.iter().rev().take_while(|it| it.id != old.id).all(|it| it.bytes == 0)
        };
        Some(match rival.filter(is_alone).filter(|_| at.is_none()) {
            Some(backup) => Self { backup, rival: None, skips_empty: true },
            None => Self { backup: newest, rival, skips_empty: false },
        })
    }

    /// What the operator has to know about it.
    #[must_use]
    pub fn note(&self, owner: &Owner) -> Option<String> {
        let Some(rival) = self.rival else {
            return self.skips_empty.then(|| {
                format!("the newer backups of {owner} are of an empty volume, and are passed over")
            });
        };
        Some(format!(
            "{owner} had lately started again without its data; backup {:.8} is from before that",
            rival.id
        ))
    }

    /// Refuses to guess. The advice has `option` before an id, to keep the target.
    pub fn check_clear(&self, owner: &Owner, option: &str) -> Result<()> {
        let Some(rival) = self.rival else { return Ok(()) };
        let [before, since] = [rival, self.backup].map(|it| {
            let id = if it.id.len() == ID_DIGITS { &it.id[..8] } else { &it.id };
            let (size, age) = (text::bytes(it.bytes), text::age(it.time_ms));
            let flags = format!("{option} {id}");
            format!("`quelea backup restore {owner} {flags}` ({size}, {age} old)")
        });
        bail!(
            "{owner} started again without its data {} ago, so the newest source may not be the \
             one that you want. Choose:\n  from before that: {before}\n  the newest: {since}\n\
             `quelea backup restore {owner} --list` shows all, also the data that nodes have kept",
            text::age(self.backup.history_ms)
        )
    }
}

/// A time with a fraction of a second would sort before the whole second.
pub fn is_in_time(backup: &BackupSnapshot, at: Option<&str>) -> bool {
    at.is_none_or(|at| backup.time.split(['.', 'Z']).next() <= at.split(['.', 'Z']).next())
}

/// The backup of one item whose id begins so.
pub fn by_id<'a>(
    all: &'a [BackupSnapshot],
    source: &Owner,
    id: &str,
) -> Result<&'a BackupSnapshot> {
    match Vec::from_iter(all.iter().filter(|own| own.id.starts_with(id))).as_slice() {
        [only] if !id.is_empty() => Ok(only),
        [_, _, ..] => bail!("several backups of {source} begin with {id:?}; give more of the id"),
        _ => Err(no_backup(source, &format!(" {id:?}"))),
    }
}

pub fn no_backup(source: &Owner, what: &str) -> anyhow::Error {
    missing(format!("{source} has no backup{what}; see `quelea backup ls {source}`"))
}

/// If the volume has lately started again without its data, the last backup from before that.
/// `all` are those of one item.
fn before_loss<'a>(all: &[&'a BackupSnapshot]) -> Option<&'a BackupSnapshot> {
    let (newest, mut found) = (*all.last()?, None);
    let mut later = newest;
    for &own in all.iter().rev() {
        if later.replaces(own) {
            let is_recent = newest.bytes == 0
                || newest.time_ms < later.history_ms.saturating_add(SUCCESSOR_DOUBT_MS);
            // The old node may make a backup before it hears of the successor.
            let is_older = |it: &&BackupSnapshot| {
                it.history_ms == later.history_ms && it.time_ms + OVERLAP_MS <= own.time_ms
            };
            let is_first = later.history_ms > own.history_ms && !all.iter().any(is_older);
            let is_successor = later.history_ms >= own.time_ms || later.bytes == 0 || is_first;
            if !(later.began_empty && is_recent && is_successor) {
                break;
            }
            found = Some(own).filter(|it| it.bytes > 0).or(found);
        }
        later = own;
    }
    found
}

/// The local volumes of a spec that are not among these.
#[must_use]
pub fn lacking(spec: Option<&sched::Spec>, volumes: &[String]) -> Vec<String> {
    let local = spec.iter().flat_map(|spec| &spec.volumes).filter(|entry| entry.is_local());
    local.map(|entry| entry.name.clone()).filter(|name| !volumes.contains(name)).collect()
}

/// What speaks against a copy. `data` is all that live nodes have of its volume.
fn flaw_of(copy: &Volume, data: &[&Volume]) -> Option<&'static str> {
    let continues_it = |it: &&Volume| {
        let is_whole =
            !matches!(it.state.as_str(), "arriving" | "copy" | "moved" | Volume::RETIRED);
        is_whole && it.history_ms == copy.history_ms && it.epoch > copy.epoch
    };
    match copy.state.as_str() {
        _ if copy.written_ms == 0 => Some("empty"),
        // Nothing is lost, so the restore is to undo a mistake, which may be older than the move.
        "moved" if data.iter().any(continues_it) => Some("left by a move of data that is not lost"),
        "copy" | "moved" | "deleted" => None,
        // Otherwise a repeated restore would undo itself.
        _ => Some(REPLACED),
    }
}

/// The sources among a volume's backups and its `data` on nodes, newest first. `newest` is the
/// epoch of its current data.
pub fn describe(
    owner: &Owner,
    spec: Option<&sched::Spec>,
    backups: &[BackupSnapshot],
    data: &[&Volume],
    newest: u64,
) -> Vec<Source> {
    let is_current = |it: &Volume| it.state == "arriving" || (it.live && it.epoch >= newest);
    let copies = data.iter().filter(|it| !is_current(it)).map(|it| (*it, flaw_of(it, data)));
    let source = |volumes: &[String], flaw: Option<&str>| {
        let lacking = lacking(spec, volumes).into_iter().map(|it| format!("lacks volume {it}"));
        let note = Vec::from_iter(flaw.map(str::to_owned).into_iter().chain(lacking)).join("; ");
        Source {
            volume: owner.to_string(),
            is_candidate: note.is_empty(),
            note,
            ..Source::default()
        }
    };
    let mut all = Vec::from_iter(backups.iter().rev().map(|it| Source {
        id: format!("{:.8}", it.id),
        kind: "backup".into(),
        time_ms: it.time_ms,
        bytes: it.bytes,
        backup: Some(it.clone()),
        ..source(&it.volumes, it.partial.then_some("partial"))
    }));
    all.extend(copies.map(|(it, flaw)| {
        Source {
            id: it.kept.as_ref().map_or(it.node.clone(), |number| format!("{}:{number}", it.node)),
            kind: if crate::volumes::is_diverged(it) { "diverged" } else { &it.state }.to_owned(),
            // A node that was down learns late that its data is outdated.
            time_ms: if flaw == Some(REPLACED) { it.written_ms } else { it.since_ms },
            bytes: it.bytes,
            copy: Some(it.clone()),
            ..source(&it.volumes, flaw)
        }
    }));
    // What a clock that was ahead has dated must not pass for the newest.
    all.sort_by_cached_key(|it| {
        (gossip::clock::is_in_future(it.time_ms), std::cmp::Reverse(it.time_ms))
    });
    let timeline = timeline(&Vec::from_iter(&all));
    let last_good = before_loss(&Vec::from_iter(&timeline)).map(|it| &it.id);
    let is_last_good =
        |it: &Source| last_good == Some(it.backup.as_ref().map_or(&it.id, |it| &it.id));
    let newer = all.iter().position(is_last_good).unwrap_or(0);
    for source in all.iter_mut().take(newer).filter(|it| it.note.is_empty()) {
        source.note = "made after the volume started again without its data".into();
    }
    all
}

/// The candidates in the terms of backups, oldest first.
fn timeline(all: &[&Source]) -> Vec<BackupSnapshot> {
    let candidates = all.iter().rev().filter(|it| it.is_candidate);
    let points = candidates.filter_map(|Source { id, time_ms, backup, copy, .. }| {
        let Some(&Volume { history_ms, began_empty, bytes, .. }) = copy.as_ref() else {
            return backup.clone();
        };
        Some(BackupSnapshot {
            id: id.clone(),
            time_ms: *time_ms,
            history_ms,
            began_empty,
            bytes,
            ..Default::default()
        })
    });
    points.collect()
}

/// The newest good source up to a time, if there is one.
pub fn latest<'a>(
    owner: &Owner,
    all: &[&'a Source],
    at_ms: Option<u64>,
    option: &str,
) -> Result<Option<&'a Source>> {
    if at_ms.is_none()
        && let Some(choice) = Choice::among(&timeline(all), None)
    {
        choice.check_clear(owner, option)?;
    }
    let is_wanted = |it: &&Source| at_ms.map_or(it.note.is_empty(), |at_ms| it.time_ms <= at_ms);
    Ok(all.iter().copied().filter(|it| it.is_candidate).find(is_wanted))
}

/// The copy that `quelea volume restore --from NODE` takes of those on that node.
pub fn last_written<'a>(copies: impl IntoIterator<Item = &'a Volume>) -> Option<&'a Volume> {
    copies.into_iter().max_by_key(|copy| copy.written_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_that_is_backed_up_in_the_same_second_is_not_taken_in_silence() {
        // The volume began at 1 s, and its successor at 99 s. Each is a name, a time and a size.
        let chosen = |later: &[(&str, u64, u64)]| {
            let all =
                [&[("old-1", 90, 9)], later].concat().into_iter().map(|(id, time_s, bytes)| {
                    BackupSnapshot {
                        id: id.into(),
                        time_ms: time_s * 1000,
                        history_ms: if id.starts_with("old") { 1000 } else { 99_000 },
                        began_empty: true,
                        bytes,
                        ..Default::default()
                    }
                });
            let owner = Owner::named("shop", "data");
            let all = describe(&owner, None, &Vec::from_iter(all), &[], 0);
            match latest(&owner, &Vec::from_iter(&all), None, "--from") {
                Ok(source) => source.unwrap().id.clone(),
                Err(choice) => {
                    choice.to_string().split("--from ").nth(1).unwrap()[..5].to_owned() + "?"
                }
            }
        };
        assert_eq!(chosen(&[("old-2", 100, 9), ("new-1", 100, 0)]), "old-2");
        assert_eq!(chosen(&[("old-2", 100, 9), ("new-1", 100, 1)]), "old-2?");
        assert_eq!(chosen(&[("new-1", 100, 1), ("old-2", 100, 9)]), "old-2");
        assert_eq!(chosen(&[("new-1", 100, 1), ("old-2", 101, 9), ("new-2", 120, 2)]), "old-2?");
        let revived = [("new-1", 100, 1), ("old-2", 900, 9), ("new-2", 990, 2)];
        assert_eq!(chosen(&revived), "new-2", "an operator has gone back and forth");
    }
}
