//! Restic's commands for a repository as a whole: checks, repairs, deletions and passwords.

use std::os::unix::fs::FileExt as _;

use client::types::BackupSnapshot;
use compact::BTreeMap;
use records::backup;
use serde::Deserialize;
use serde_json::Value;

use super::{LIST_TIMEOUT, OPEN_TIMEOUT, REPAIRED_TAG, TRANSFER_TIMEOUT, WRAPPER};
use super::{Restic, Snapshot, duplicate, new_file, oldest_first, parse};
use crate::backups::{BackupError, retries};

/// The ids in one command line. More take several commands.
const IDS_MAX: usize = 200;

/// What a check has found.
pub(in crate::backups) struct Damage {
    pub(in crate::backups) first_error: String,
    broken_packs: Vec<String>,
}

/// An entry of `restic forget --json`.
#[derive(Deserialize)]
struct Group {
    keep: Option<Vec<Snapshot>>,
    remove: Option<Vec<Snapshot>>,
}

impl Group {
    /// The snapshots that checks and repairs have made displace none of the `last` ordinary ones.
    fn expired(self, last: usize) -> (Vec<BackupSnapshot>, Vec<String>) {
        let mut ids = Vec::from_iter(self.remove.iter().flatten().map(|it| it.id.clone()));
        let all = Vec::from_iter([self.keep, self.remove].into_iter().flatten().flatten());
        let extra = all.iter().filter(|it| it.tags.iter().any(|tag| tag == backup::EXTRA_TAG));
        let (extra, all) = (Vec::from_iter(extra.map(|it| it.id.clone())), oldest_first(all));
        for kept in all.iter().rev().filter(|it| !extra.contains(&it.id)).take(last) {
            ids.retain(|id| *id != kept.id);
        }
        (all, ids)
    }
}

impl Restic<'_> {
    /// Checks the structure, and reads one part of the data. It takes no lock, which would keep
    /// all backups waiting.
    pub(in crate::backups) async fn verify(
        &self,
        part: u64,
        parts: u64,
    ) -> Result<Option<Damage>, BackupError> {
        let (subset, output) =
            (format!("--read-data-subset={}/{parts}", part % parts + 1), new_file()?);
        let (args, stdio) =
            (["check", "--json", "--no-lock", &subset], [new_file()?.into(), duplicate(&output)?]);
        let (code, messages) = self.exec((WRAPPER, &args), stdio, TRANSFER_TIMEOUT).await?;
        let summary: Value = parse("check", &output).unwrap_or_default();
        if code == 0 || summary["num_errors"].as_u64().unwrap_or(0) == 0 {
            return self.check("check", code, &messages).map(|()| None);
        }
        let packs = summary["broken_packs"].as_array().into_iter().flatten();
        let mut first_error = messages.first_error.clone().unwrap_or_else(|| messages.summary());
        if first_error.contains(retries::UNREADABLE_SNAPSHOT) {
            first_error +=
                "; no repair removes that file, so delete it from `snapshots` in the repository";
        }
        Ok(Some(Damage {
            first_error,
            broken_packs: packs.filter_map(|id| Some(id.as_str()?.to_owned())).collect(),
        }))
    }

    /// Makes the index list only intact data. Restic leaves the damaged packs in the cache.
    pub(in crate::backups) async fn repair_index(
        &self,
        damage: &Damage,
    ) -> Result<(), BackupError> {
        self.change_each(&["repair", "packs"], &damage.broken_packs).await?;
        self.change(&["repair", "index"]).await
    }

    /// Replaces the snapshots that lack data by what is left of them. With `--forget`, restic
    /// would not tag those.
    pub(in crate::backups) async fn repair_snapshots(&self) -> Result<(), BackupError> {
        self.change(&["repair", "snapshots", "--tag", backup::TAG]).await?;
        let list = ["snapshots", "--json", "--no-lock", "--tag", backup::TAG];
        let all: Vec<Snapshot> = self.json(&list, LIST_TIMEOUT).await?;
        let repaired = all.iter().filter(|it| it.tags.iter().any(|tag| tag == REPAIRED_TAG));
        let originals = repaired.filter_map(|it| it.original.clone());
        let originals = Vec::from_iter(originals.filter(|id| all.iter().any(|it| it.id == *id)));
        self.change_each(&["forget"], &originals).await
    }

    /// The snapshots of each item, oldest first, with the ids that the rules would delete.
    pub(in crate::backups) async fn expired(
        &self,
        keep: &BTreeMap<String, u32>,
    ) -> Result<Vec<(Vec<BackupSnapshot>, Vec<String>)>, BackupError> {
        let items = self.expired_by(keep, 0).await?;
        // Restic takes those of a clock that was ahead for the newest, so they get places besides.
        let is_misdated = |it: &&BackupSnapshot| gossip::clock::is_in_future(it.time_ms);
        match items.iter().map(|(all, _)| all.iter().filter(is_misdated).count()).max() {
            None | Some(0) => Ok(items),
            Some(misdated) => self.expired_by(keep, misdated).await,
        }
    }

    async fn expired_by(
        &self,
        keep: &BTreeMap<String, u32>,
        more: usize,
    ) -> Result<Vec<(Vec<BackupSnapshot>, Vec<String>)>, BackupError> {
        let rules = Vec::from_iter(
            keep.iter().map(|(unit, count)| format!("--keep-{unit}={}", *count as usize + more)),
        );
        let mut args = vec!["forget", "--dry-run", "--no-lock", "--json", "--group-by=host"];
        args.extend(["--tag", backup::TAG].into_iter().chain(rules.iter().map(String::as_str)));
        let output = new_file()?;
        self.run(&args, duplicate(&output)?, LIST_TIMEOUT).await?;
        if output.metadata().is_ok_and(|it| it.len() == 0) {
            return Ok(Vec::new());
        }
        let last = keep.get("last").map_or(1, |count| *count as usize);
        Ok(parse::<Vec<Group>>("forget", &output)?.into_iter().map(|it| it.expired(last)).collect())
    }

    /// Deletes snapshots, and the data that only they use.
    pub(in crate::backups) async fn delete(&self, ids: &[String]) -> Result<(), BackupError> {
        let (first, last) = ids.split_at(ids.len().saturating_sub(IDS_MAX));
        self.change_each(&["forget"], first).await?;
        self.change_each(&["forget", "--prune"], last).await
    }

    /// Returns the id of the key that the credentials open.
    pub(crate) async fn change_keys(
        &self,
        add: Option<&str>,
        remove: Option<&str>,
    ) -> Result<String, BackupError> {
        let keys: Value = self.json(&["key", "list", "--json", "--no-lock"], OPEN_TIMEOUT).await?;
        let keys = || keys.as_array().into_iter().flatten();
        if let Some(password) = add {
            let (file, path) = (new_file()?, "/tmp/new-password");
            file.write_all_at(password.as_bytes(), 0)
                .map_err(BackupError::io("pass a file to restic"))?;
            self.write_file(path, file).await?;
            self.change(&["key", "add", "--new-password-file", path]).await?;
        }
        if let Some(id) =
            remove.filter(|id| keys().any(|it| it["id"] == *id && it["current"] == false))
        {
            self.change(&["key", "remove", id]).await?;
        }
        let current = keys().find(|key| key["current"] == true);
        Ok(current.and_then(|key| key["id"].as_str()).unwrap_or_default().to_owned())
    }

    async fn change_each(&self, command: &[&str], ids: &[String]) -> Result<(), BackupError> {
        for ids in ids.chunks(IDS_MAX) {
            let args = [command, &Vec::from_iter(ids.iter().map(String::as_str))].concat();
            self.change(&args).await?;
        }
        Ok(())
    }

    async fn change(&self, args: &[&str]) -> Result<(), BackupError> {
        let (code, messages) =
            self.run_locking(&[args, &["--quiet"]].concat(), &new_file()?).await?;
        self.check(args.first().unwrap_or(&""), code, &messages)
    }
}
