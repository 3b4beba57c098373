//! Backs up the operators' records, the flock's keys and the referenced images to a directory.
//!
//! ```text
//! DIR/backup.toml  version, date, flock and kinds of record
//!     flock/     the flock's bundle without its gossip keys
//!     records    the signed records of [`records::OPERATOR_KINDS`], one per line, in hex
//!     completed  keys and revisions of completed apps, one per line
//!     undone     the same for apps whose newest version was rolled back
//!     blobs/     manifests, configs and layers of images, by SHA-256
//! ```
//!
//! `records` is written last, so an interrupted backup leaves the previous one intact.
//! Scheduled backups, which include volumes, are in [`schedule`].

mod manifest;
pub mod password;
pub mod test_restore;

pub use ops_deploy::backup::{repository, schedule};

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use client::paths;
use client::routes;
use client::types::{App, AppPhase, Image, Nodes};
use client::{Endpoint, empty};
use compact::BTreeSet;
use gossip::{Record, Trust as _};
use http_body_util::BodyExt as _;
use hyper::Method;
use identity::wall_ms;
use imagefs::{BlobRef, ImageRecord};
use manifest::Manifest;
use records::backup::images;
use records::{Key, Keyring, OPERATOR_KINDS, Signatures};
use sched::Owner;
use sched::volume::VolumeRecord;
use serde::Serialize;

use ops_context::context::Context;
use ops_context::input;
use ops_context::report::Reporter;
use ops_context::text;

/// A download fails if the node sends nothing for this long.
const READ_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// Lists the completed apps, which a restore runs again only for other apps.
pub const COMPLETED: &str = "completed";
/// Lists the apps whose last update failed, which a restore must not try again.
pub const UNDONE: &str = "undone";

/// The directory of a backup.
pub struct Backup(PathBuf);

impl Backup {
    pub fn at(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    pub fn flock(&self) -> PathBuf {
        self.0.join("flock")
    }

    pub fn blob(&self, blob: &BlobRef) -> PathBuf {
        self.0.join("blobs").join(blob.digest.hex())
    }

    /// Returns the keys and revisions in [`COMPLETED`] or [`UNDONE`]; none for a backup from an
    /// older build.
    pub fn apps_in(&self, list: &str) -> Result<BTreeSet<(String, u64)>> {
        let path = self.0.join(list);
        let text = match input::BULK.read_text(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(BTreeSet::new());
            }
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let read = |line: &str| {
            let (key, rev) = line.rsplit_once(' ')?;
            Some((key.to_owned(), rev.parse().ok()?))
        };
        let apps: Option<BTreeSet<_>> = text.lines().map(read).collect();
        apps.with_context(|| format!("the backup file {} is damaged", path.display()))
    }

    /// Returns the verified records of all kinds that this build knows.
    pub fn records(&self, reporter: &dyn Reporter) -> Result<Vec<Record>> {
        let manifest = Manifest::read(&self.0)?;
        let path = self.0.join("records");
        let text = input::BULK.read_text(&path).with_context(|| {
            format!("{} is not a backup: cannot read {}", self.0.display(), path.display())
        })?;
        let decode =
            |line: &str| identity::hex::decode(line).and_then(|bytes| Record::decode(&bytes));
        let records: Option<Vec<Record>> = text.lines().map(decode).collect();
        let mut records =
            records.with_context(|| format!("the backup file {} is damaged", path.display()))?;
        let all = records.len();
        records.retain(|record| Key::parse(&record.key).is_some());
        if records.len() < all {
            reporter.note(&format!(
                "{} of {all} records (apps, secrets, settings) in the backup need a newer version \
                 of quelea and are skipped: restore them with quelea {}, which made the backup",
                all - records.len(),
                manifest.quelea
            ));
        }
        let trust =
            Keyring::new(identity::tls::authority(&self.flock())?, Signatures::ed25519(None));
        trust.learn_all(&records);
        if let Some(bad) = records.iter().find(|record| !trust.admits(record)) {
            bail!(
                "{}: the record {} has no valid signature, so the backup was altered: use another \
                 copy",
                path.display(),
                bad.key
            );
        }
        Ok(records)
    }
}

/// Returns the named volumes among the records, without deleted ones.
pub fn named_volumes(records: &[Record]) -> Vec<(Owner, VolumeRecord)> {
    let read = |record: &Record| {
        let Key::Volume(namespace, name) = Key::parse(&record.key)? else { return None };
        let volume = VolumeRecord::decode(record.body.as_deref()?).ok()?;
        (!volume.deleted).then(|| (Owner::named(namespace, name), volume))
    };
    records.iter().filter_map(read).collect()
}

/// The result of `quelea backup`.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub apps: usize,
    pub sealed: usize,
    pub images: usize,
    /// Named volumes. The backup has their settings, but not their files.
    pub volumes: usize,
    pub fetched_bytes: u64,
    /// Incomplete images, each with the reason.
    pub missing: Vec<String>,
}

/// Writes or updates the backup in `dir`. Images that no node can deliver are only listed.
pub async fn backup(context: &Context, dir: &Path) -> Result<Summary> {
    let bundle = context.bundle()?;
    // A backup without the CA key could not be restored.
    bundle.authority()?;
    let backup = Backup::at(dir);
    let mut records = Vec::new();
    for kind in OPERATOR_KINDS {
        let mut found = match context.all_records(kind).await {
            // An older node has no named volumes or classes, and rejects their kinds.
            Err(error) if matches!(*kind, "v/" | "y/") && is_invalid_request(&error) => continue,
            found => found?,
        };
        // A new flock needs no tombstones, except that revoked keys must stay revoked.
        found.retain(|record| *kind == "k/" || !record.is_tombstone());
        records.extend(found);
    }
    let count = |kind: &str| records.iter().filter(|r| r.key.starts_with(kind)).count();
    let wanted = images(&records)?;
    let mut summary = Summary {
        apps: count("s/"),
        sealed: count("x/"),
        images: wanted.len(),
        volumes: named_volumes(&records).len(),
        ..Summary::default()
    };
    bundle.copy_for_backup(&backup.flock())?;
    let blobs = dir.join("blobs");
    std::fs::create_dir_all(&blobs)
        .with_context(|| format!("cannot create {}", blobs.display()))?;
    let mut source = Source::new(context).await?;
    for (digest, image) in &wanted {
        for blob in image.blobs() {
            if backup.blob(&blob).exists() {
                continue;
            }
            match source.fetch(digest, &blob, &backup).await {
                Ok(()) => summary.fetched_bytes += blob.size_bytes,
                Err(error) => {
                    summary.missing.push(format!("{}: {error:#}", image.reference));
                    break;
                }
            }
        }
    }
    let lines: String =
        records.iter().map(|record| identity::hex::encode(&record.encode()) + "\n").collect();
    let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
    let completed = app_list(&apps, |app| app.phase == AppPhase::Completed && !app.stopped);
    replace(&dir.join(COMPLETED), completed.as_bytes())?;
    replace(&dir.join(UNDONE), app_list(&apps, |app| app.undone).as_bytes())?;
    let manifest = Manifest::new(&bundle.info, text::time(wall_ms()), OPERATOR_KINDS);
    replace(&dir.join(manifest::FILE), toml::to_string(&manifest)?.as_bytes())?;
    replace(&dir.join("records"), lines.as_bytes())?;
    remove_others(&blobs, wanted.values())?;
    Ok(summary)
}

fn is_invalid_request(error: &anyhow::Error) -> bool {
    let code = client::ErrorCode::InvalidRequest;
    matches!(error.downcast_ref(), Some(client::Error::Refused { code: own, .. }) if *own == code)
}

/// The lines of [`COMPLETED`] or [`UNDONE`].
fn app_list(apps: &[App], is_listed: impl Fn(&App) -> bool) -> String {
    let line = |app: &App| format!("{} {}\n", Key::App(&app.namespace, &app.app), app.rev);
    apps.iter().filter(|app| is_listed(app)).map(line).collect()
}

/// Deletes the blobs that no record refers to.
fn remove_others<'a>(dir: &Path, images: impl Iterator<Item = &'a ImageRecord>) -> Result<()> {
    let named: BTreeSet<String> =
        images.flat_map(ImageRecord::blobs).map(|blob| blob.digest.hex()).collect();
    for entry in std::fs::read_dir(dir)?.flatten() {
        if !entry.file_name().to_str().is_some_and(|name| named.contains(name)) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn replace(path: &Path, bytes: &[u8]) -> Result<()> {
    abi::file::replace_synced(path, bytes)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// The nodes that hold images.
struct Source<'a> {
    context: &'a Context,
    asked: String,
    live: BTreeSet<String>,
    images: Vec<Image>,
}

impl<'a> Source<'a> {
    async fn new(context: &'a Context) -> Result<Self> {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        let live =
            nodes.nodes.into_iter().filter(|n| matches!(n.state.as_str(), "alive" | "suspect"));
        let live = live.map(|node| node.name).collect();
        let images = context.endpoint.get(&routes::images()).await?;
        Ok(Self { context, asked: nodes.answered_by, live, images })
    }

    /// Downloads a blob from the first node that can deliver it.
    async fn fetch(&mut self, digest: &str, blob: &BlobRef, backup: &Backup) -> Result<()> {
        let mut holders: BTreeSet<&String> =
            self.images.iter().filter(|i| i.digest == digest).flat_map(|i| &i.nodes).collect();
        holders.retain(|name| self.live.contains(*name));
        let mut tried = Vec::new();
        let mut unreachable = Vec::new();
        for name in holders {
            let endpoint = self.context.way_to(&self.asked, name)?;
            match download(&endpoint, blob, &backup.blob(blob)).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    if matches!(error.downcast_ref(), Some(client::Error::Unreachable { .. })) {
                        unreachable.push(name.clone());
                    }
                    tried.push(format!("{name}: {error:#}"));
                }
            }
        }
        // Skip unreachable nodes for the remaining blobs.
        self.live.retain(|name| !unreachable.contains(name));
        let tried = if tried.is_empty() {
            "no live node holds this part of the image".into()
        } else {
            tried.join("; ")
        };
        bail!("{} {}: {tried}", blob.kind, blob.digest)
    }
}

/// Downloads a blob. The file gets its final name only after the digest is verified.
async fn download(endpoint: &Endpoint, blob: &BlobRef, path: &Path) -> Result<()> {
    let mut body = endpoint.send(Method::GET, &paths::blob(blob), empty()).await?.into_body();
    let new = path.with_extension("new");
    let mut file = File::create(&new).with_context(|| format!("cannot write {}", new.display()))?;
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    loop {
        let frame = tokio::time::timeout(READ_TIMEOUT, body.frame()).await;
        let Some(frame) = frame.context("the download timed out")? else { break };
        if let Ok(bytes) = frame.context("the download was interrupted")?.into_data() {
            hash.update(&bytes);
            file.write_all(&bytes).with_context(|| format!("cannot write {}", new.display()))?;
        }
    }
    if identity::hex::encode(hash.finish().as_ref()) != blob.digest.hex() {
        bail!("the downloaded blob does not match its digest");
    }
    file.sync_all()?;
    std::fs::rename(&new, path).with_context(|| format!("cannot write {}", path.display()))
}
