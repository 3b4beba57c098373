//! Scheduled backups: the bodies of `g/backup` and `b/<node>/<hash>`, and the names in a restic
//! repository. See ADR 026.
//!
//! An *item* is what is backed up as one: [`FLOCK`], `NAMESPACE/NAME` for a named volume, or
//! `NAMESPACE/APP.SLOT` for the local volumes of a replica. It is the `--host` of its snapshots.

use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use imagefs::ImageRecord;
use sched::Owner;
use serde::{Deserialize, Serialize};

use crate::{Key, Submission, SubmissionError};

/// The namespace of the app that runs restic, and of the repository's credentials.
pub const NAMESPACE: &str = "quelea-system";
/// That app. It is a daemon that requires [`TASK_LABEL`].
pub const APP: &str = "backup";
/// A node has this label while it needs the pod.
pub const TASK_LABEL: &str = "backup-task";
/// The node feature of builds that make backups.
pub const FEATURE: &str = "backups";

/// The item of the flock's apps, secrets, settings and imported images.
pub const FLOCK: &str = "flock";
/// The item that stands for `restic check` and `restic forget --prune`. It has no snapshots.
pub const RETENTION: &str = "retention";

/// The volumes of a test restore have names that begin so, and are not backed up.
pub const SCRATCH_PREFIX: &str = "quelea-backup-test-";

/// Every snapshot has this tag. Those without it are never listed or deleted.
pub const TAG: &str = "quelea";
/// The prefix of the tag that holds [`BackupSettings::lineage`].
pub const LINEAGE_TAG: &str = "flock=";
/// The prefix of the tag that says how a volume was made consistent.
pub const METHOD_TAG: &str = "method=";
/// The prefixes of the tag with the time at which a volume's files began, in Unix milliseconds: as
/// a new volume, or by a restore or an import.
pub const CREATED_TAG: &str = "created=";
pub const RESTORED_TAG: &str = "restored=";
/// The prefix of the tag with the disk usage of the files, which leaves their holes out.
pub const USAGE_TAG: &str = "usage=";
/// The tag of a snapshot that lacks some of its item's volumes.
pub const PARTIAL_TAG: &str = "partial";

/// The tag of a snapshot that was made for a check or a repair.
pub const EXTRA_TAG: &str = "extra";

/// Values of [`BackupSettings::work`]. Each also reads all data.
pub const VERIFY: &str = "verify";
/// Drops damaged data from the index, so that the next backups upload it again.
pub const REPAIR_INDEX: &str = "repair-index";
/// Removes from the snapshots what is still missing.
pub const REPAIR_SNAPSHOTS: &str = "repair-snapshots";

/// Snapshots of volumes have one directory for each below this one.
pub const VOLUMES_DIR: &str = "/volumes";
/// Snapshots of [`FLOCK`] have a [`FlockState`] in this file.
pub const STATE_FILE: &str = "/flock/state.json";
/// They have the blobs of images in this directory, named by their SHA-256.
pub const IMAGES_DIR: &str = "/images";

pub const PASSWORD: &str = "backup-password";
pub const S3_KEY_ID: &str = "backup-s3-key-id";
pub const S3_SECRET: &str = "backup-s3-secret";
pub const S3_REGION: &str = "backup-s3-region";
pub const S3_TOKEN: &str = "backup-s3-session-token";
pub const S3_LOOKUP: &str = "backup-s3-bucket-lookup";
pub const SSH_KEY: &str = "backup-ssh-key";
pub const KNOWN_HOSTS: &str = "backup-known-hosts";
pub const CA_CERT: &str = "backup-ca-cert";
/// The secrets that open a repository, each with its environment variable in the pod.
pub const CREDENTIALS: [(&str, &str); 9] = [
    (PASSWORD, "RESTIC_PASSWORD"),
    (S3_KEY_ID, "AWS_ACCESS_KEY_ID"),
    (S3_SECRET, "AWS_SECRET_ACCESS_KEY"),
    (S3_REGION, "AWS_DEFAULT_REGION"),
    (S3_TOKEN, "AWS_SESSION_TOKEN"),
    (S3_LOOKUP, "S3_BUCKET_LOOKUP"),
    (SSH_KEY, "SSH_KEY"),
    (KNOWN_HOSTS, "KNOWN_HOSTS"),
    (CA_CERT, "CA_CERT"),
];
/// The units of restic's `--keep-*` options.
pub const KEEP_UNITS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

sched::tagged! {
    /// The body of `g/backup`. It stays when the schedule is off, so that volumes can be restored.
    pub struct BackupSettings("backup settings", max gossip::BODY_MAX_BYTES) {
        1 => enabled: bool,
        /// `s3:…`, `sftp:…`, or a directory that the nodes grant.
        2 => repository: String,
        /// The id in the repository's config. Another repository at that address is refused.
        3 => repository_id: String,
        /// The id of the flock that wrote there first. A recovered flock inherits it.
        4 => lineage: String,
        /// The secrets of [`CREDENTIALS`] that apply, each with the revision that was checked.
        5 => credentials: BTreeMap<String, u64>,
        6 => every_ms: u64,
        /// Periods begin at this minute of the day in UTC; otherwise with the last backup.
        7 => at_minute: Option<u32>,
        /// Snapshots to keep of each item, by [`KEEP_UNITS`].
        8 => keep: BTreeMap<String, u32>,
        /// Items that are read while pods write to them.
        9 => live: BTreeSet<String>,
        /// Items that are left out.
        10 => skip: BTreeSet<String>,
        /// Raising it makes every item due.
        11 => request: u64,
        /// When the schedule was turned on, in Unix milliseconds.
        12 => since_ms: u64,
        /// The snapshot of [`FLOCK`] that this flock was recovered from, if any.
        13 => recovered_from: String,
        /// That recovery is unfinished.
        14 => recovering: bool,
        /// It takes the backups up to this time, in RFC 3339.
        15 => recovered_at: String,
        /// It is a drill beside the original flock.
        16 => is_drill: bool,
        /// Further work on the repository, and the request that it belongs to.
        17 => work: Option<(String, u64)>,
        /// The id of the repository's key that a change of the password has yet to remove.
        18 => old_key: String,
        /// By item, when a test restore last passed.
        19 => tested_ms: BTreeMap<String, u64>,
        _ => unknown,
    }
}

sched::tagged! {
    /// The body of `b/<node>/<hash>`: a node's backups of one item. Times are Unix milliseconds.
    pub struct BackupStatus("backup status", max 4096) {
        1 => item: String,
        /// A status of another repository does not count.
        2 => repository_id: String,
        /// When the last good backup began; 0 if there is none.
        3 => good_ms: u64,
        4 => snapshot: String,
        5 => method: String,
        /// What it added to the repository.
        6 => added_bytes: u64,
        /// When the last attempt began, or ended if it failed.
        7 => attempt_ms: u64,
        8 => running: bool,
        /// Why the last attempt failed; empty if it did not.
        9 => error: String,
        /// [`BackupSettings::request`] at the start of the last attempt that has ended.
        10 => request: u64,
        /// The last attempt has saved only some of the volumes; `error` says why.
        11 => is_partial: bool,
        /// Trying again soon would pause the pods or run their dump in vain.
        12 => waits_longer: bool,
        /// A dump command may have been cut off since the last good backup.
        13 => dump_in_doubt: bool,
        /// Of [`RETENTION`]: when the last check of the repository began, and how many have passed.
        14 => checked_ms: u64,
        15 => checks: u64,
        /// What that check has found; empty if nothing.
        16 => damage: String,
        /// The last [`BackupSettings::work`] that is done, by its request.
        17 => work: u64,
        _ => unknown,
    }
}

/// The content of [`STATE_FILE`]. Unknown fields are ignored.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FlockState {
    /// The minimum version that a reader must support.
    pub version: u32,
    /// The build that wrote it.
    pub quelea: String,
    /// The flock's name.
    pub flock: String,
    /// The operators' records in hex, without keys and secrets.
    pub records: Vec<String>,
    /// The values of secrets in hex, by record key.
    pub secrets: BTreeMap<String, String>,
    /// The secrets that only some nodes may read, as `NAMESPACE/NAME`. They are left out.
    pub restricted: Vec<String>,
    /// The keys and revisions of apps that had completed.
    pub completed: BTreeSet<(String, u64)>,
    /// The same for apps whose newest version was rolled back, or did not serve yet.
    pub undone: BTreeSet<(String, u64)>,
    /// The same for apps that had failed.
    pub failed: BTreeSet<(String, u64)>,
    /// The items of all volumes, each with the node that had it.
    pub volumes: BTreeMap<String, String>,
}

impl FlockState {
    /// The version that this build reads and writes.
    pub const VERSION: u32 = 1;
}

/// The item of a named volume, or of a replica's local volumes.
#[must_use]
pub fn item_of(owner: &Owner) -> String {
    let Owner { namespace, app, slot } = owner;
    match owner.is_named() {
        true => format!("{namespace}/{app}"),
        false => format!("{namespace}/{app}.{slot}"),
    }
}

/// The inverse of [`item_of`]; `None` for [`FLOCK`] and [`RETENTION`].
#[must_use]
pub fn owner_of(item: &str) -> Option<Owner> {
    let (namespace, name) = item.split_once('/')?;
    match name.rsplit_once('.') {
        Some((app, slot)) => Some(Owner::replica(namespace, app, slot.parse().ok()?)),
        None => Some(Owner::named(namespace, name)),
    }
}

/// The key of a node's [`BackupStatus`] of an item.
#[must_use]
pub fn status_key(node: &str, item: &str) -> String {
    let hash = format!("{:016x}", sched::hash::stable(&[item.as_bytes()]));
    Key::BackupStatus(node, &hash).to_string()
}

/// Whether a record is the backup app or one of its credentials. A recovery brings its own.
#[must_use]
pub fn is_own(key: &Key<'_>) -> bool {
    match *key {
        Key::App(NAMESPACE, APP) => true,
        Key::Sealed(NAMESPACE, name) => CREDENTIALS.iter().any(|(own, _)| *own == name),
        _ => false,
    }
}

/// Why the images of a record cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImagesError {
    #[error(transparent)]
    Image(#[from] imagefs::Error),
    #[error(transparent)]
    Submission(#[from] SubmissionError),
}

/// Returns the images that the records refer to, by manifest digest.
///
/// # Errors
/// A record is malformed.
pub fn images(records: &[Record]) -> Result<BTreeMap<String, ImageRecord>, ImagesError> {
    let mut images = BTreeMap::new();
    for record in records {
        let Some(body) = record.body.as_deref() else { continue };
        let found = match Key::parse(&record.key) {
            Some(Key::ImageName(_)) => vec![ImageRecord::decode(body)?],
            Some(Key::App(..)) => {
                let submission = Submission::from_body(body)?;
                let mut found: Vec<ImageRecord> =
                    submission.image_records()?.into_values().collect();
                if let Some(before) = submission.fallback()? {
                    found.extend(before.image_records()?.into_values());
                }
                found
            }
            _ => continue,
        };
        // Images for other platforms are pulled from their registry, if they have one.
        let others = found.iter().flat_map(|image| image.says.others.clone());
        let others: Vec<ImageRecord> = others.filter(|other| other.origin.is_empty()).collect();
        let all = found.into_iter().chain(others);
        images.extend(all.map(|image| (image.manifest_digest.to_string(), image)));
    }
    Ok(images)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_names_its_volumes() {
        let owners = [Owner::replica("default", "db", 2), Owner::named("default", "db")];
        assert_eq!(owners.each_ref().map(item_of), ["default/db.2", "default/db"]);
        for owner in owners {
            assert_eq!(owner_of(&item_of(&owner)), Some(owner));
        }
        assert_eq!([FLOCK, RETENTION, "shop/db.x"].map(owner_of), [None, None, None]);
    }
}
