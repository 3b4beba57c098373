//! Scheduled backups and their repository.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// The state of the flock's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// The schedule is on.
    pub enabled: bool,
    /// Empty if backups were never enabled.
    pub items: Vec<BackupItem>,
}

/// The state of the backups of one item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupItem {
    /// `flock`, `retention`, `NAMESPACE/VOLUME` or `NAMESPACE/APP.SLOT`.
    pub item: String,
    /// The node that backs it up; empty if no single node has the volume.
    pub node: String,
    pub node_alive: bool,
    /// `ok`, `pending`, `running`, `failed`, `partial`, `damaged`, `overdue`, `skipped` or `off`.
    pub state: String,
    /// When the last good backup began, in milliseconds since 1970; 0 if there is none.
    pub good_ms: u64,
    /// Its snapshot in the repository.
    pub snapshot: String,
    /// How it was made consistent: `stopped`, `snapshot`, `unsynced`, `dump` or `live`.
    pub method: String,
    /// What it added to the repository.
    pub added_bytes: u64,
    /// Why the last attempt failed; empty if it did not.
    pub error: String,
    /// The number of the last `quelea backup now` that was answered.
    pub request: u64,
    /// When a check last found the repository with its backups intact; 0 for never.
    pub verified_ms: u64,
    /// When a test restore last passed; 0 for never.
    pub tested_ms: u64,
}

/// A volume of which its node cannot make a consistent backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupObstacle {
    pub item: String,
    /// The cause and the choices.
    pub reason: String,
}

/// One backup in the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSnapshot {
    /// Its id in restic.
    pub id: String,
    pub item: String,
    /// RFC 3339 in UTC, in whole seconds.
    pub time: String,
    /// The volumes in it.
    pub volumes: Vec<String>,
    /// The size of its files.
    pub bytes: u64,
    pub method: String,
    /// The id of the flock that first wrote to the repository.
    pub lineage: String,
    /// `time` in milliseconds since 1970.
    pub time_ms: u64,
    /// When the volume was created, or its files were last replaced; 0 if unknown.
    pub history_ms: u64,
    /// It began empty at that time, and not from a restore or an import.
    pub began_empty: bool,
    /// It lacks some volumes, or a repair has removed damaged files from it.
    pub partial: bool,
    /// The disk usage of its files, if known.
    pub used_bytes: Option<u64>,
}

impl BackupSnapshot {
    /// Whether the volume's files were replaced between an earlier backup and this one.
    #[must_use]
    pub fn replaces(&self, earlier: &Self) -> bool {
        match (earlier.history_ms, self.history_ms) {
            (0, own_ms) => own_ms > earlier.time_ms.saturating_add(1000),
            (earlier_ms, own_ms) => own_ms > 0 && own_ms != earlier_ms,
        }
    }
}

/// Adds or removes a password of a repository. The answer is the id of the key that opened it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeRepositoryKeys {
    pub access: RepositoryAccess,
    /// The password to add.
    pub add: Option<String>,
    /// The id of another key.
    pub remove: Option<String>,
}

/// The address and credentials of a repository.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepositoryAccess {
    pub repository: String,
    /// By the name of their secret, such as `backup-password`.
    pub credentials: BTreeMap<String, String>,
    /// Tried by an inspection if the password is wrong.
    pub former_password: Option<String>,
}

/// What a repository holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepositoryContent {
    pub id: String,
    /// This request has created it.
    pub is_new: bool,
    /// Only the request's `former_password` opens it.
    pub has_former_password: bool,
    /// Oldest first.
    pub snapshots: Vec<BackupSnapshot>,
    /// How many more there are whose files cannot be read.
    pub unreadable: u64,
}

/// Asks for a restore from the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreBackup {
    /// The item that was backed up. The caller needs `deploy` in its namespace too.
    pub item: String,
    /// The whole id of one of its snapshots.
    pub snapshot: String,
    /// The volume of the snapshot that a named volume gets, if it has several.
    pub volume: Option<String>,
    /// A volume on network storage may lose the files that it has. Without this it keeps them, and
    /// the answer is epoch 0.
    pub overwrite: bool,
}
