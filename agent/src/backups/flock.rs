//! Backs up the flock's state: the operators' records, the secrets in plain text, and the images
//! that no registry has. The state passes through memory only.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use client::types::{App, AppPhase, Only};
use client::{Endpoint, empty, paths};
use compact::BTreeMap;
use gossip::Record;
use http_body_util::BodyExt as _;
use hyper::Method;
use identity::hex;
use imagefs::{BlobRef, ImageRecord};
use records::backup::{self, BackupSettings, FlockState};
use records::sealed::SealedValue;
use records::{Key, OPERATOR_KINDS, chunks};
use rustix::fs::{AtFlags, CWD};
use storage::disk::QuotaMode;
use storage::reserve;
use storage::volumes::StagingDir;

use super::BackupError;
use super::pod::bind;
use super::restic::{Label, Repository, Restic, Summary, new_file};
use crate::boxed::blocking;
use crate::node::{Cluster, Images, Volumes, backups, views};
use crate::state::ServerState;

/// A node that sends nothing of a blob for this long is given up.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn back_up(
    shared: &ServerState,
    settings: &BackupSettings,
    repository: &Repository,
) -> Result<Summary, BackupError> {
    let (records, secrets) = shared.core.read(operator_records).await?;
    let mut state = describe(shared, &records).await?;
    let holders = shared.core.read(Cluster::nearest_peers).await?;
    let opener = shared.opener.clone();
    let file = blocking(move || {
        for (record, pages) in secrets {
            let sealed = record.body.as_deref().and_then(|body| SealedValue::decode(body).ok());
            // Every node can open the repository, so it holds only what every node may read.
            if sealed.is_some_and(|sealed| !sealed.circle().admits("", &BTreeMap::new())) {
                state.restricted.push(record.key.trim_start_matches("x/").to_owned());
                continue;
            }
            let value = opener.open_record(&record, &pages, &holders)?;
            state.secrets.insert(record.key.to_string(), hex::encode(&value));
        }
        let mut file = new_file()?;
        let json = serde_json::to_vec_pretty(&state).map_err(io::Error::from);
        let written = json.and_then(|json| file.write_all(&json)).and_then(|()| file.rewind());
        written.map(|()| file).map_err(BackupError::io("encode the flock's state"))
    });
    let file = file.await??;
    let blobs = StagingDir::new(&shared.state, Vec::new(), &QuotaMode::Quota);
    let blobs = blobs.map_err(BackupError::io("create a directory for images"))?;
    let mut missing = Vec::new();
    for image in backup::images(&records)?.into_values().filter(|image| image.origin.is_empty()) {
        if !collect(shared, &image, blobs.dir()).await? {
            missing.push(image.reference);
        }
    }
    let binds = vec![bind(blobs.dir().to_owned(), backup::IMAGES_DIR.into(), true)];
    let restic = Restic::open(shared, repository, binds).await?;
    restic.write_file(backup::STATE_FILE, file).await?;
    let paths = [backup::STATE_FILE, backup::IMAGES_DIR].map(str::to_owned);
    let summary = restic
        .back_up(settings, &Label { item: backup::FLOCK, ..Label::default() }, &paths)
        .await?;
    if missing.is_empty() {
        Ok(summary)
    } else {
        Err(BackupError::ImagesMissing { images: missing })
    }
}

/// A secret's record, and the pages of its wrapped keys.
type Secret = (Record, Vec<Record>);

/// The records that a new flock needs, with their chunks joined.
fn operator_records(cluster: &Cluster) -> (Vec<Record>, Vec<Secret>) {
    let (mut records, mut secrets) = (Vec::new(), Vec::new());
    let kinds = OPERATOR_KINDS.iter().filter(|kind| **kind != "k/");
    for record in kinds.flat_map(|kind| cluster.gossip().range(kind)) {
        let key = Key::parse(&record.key).filter(|_| chunks::parse(&record.key).is_none());
        let Some(key) = key.filter(|key| !backup::is_own(key)) else { continue };
        // A record is merged only after its chunks.
        let Some(whole) = cluster.assemble(&record) else { continue };
        match key {
            Key::Sealed(_, name) if name.contains('/') => {}
            Key::Sealed(..) => secrets.push((whole, cluster.key_pages(&record.key))),
            _ => records.push(whole),
        }
    }
    (records, secrets)
}

/// The state without its secrets.
async fn describe(shared: &ServerState, records: &[Record]) -> Result<FlockState, BackupError> {
    let page =
        |cluster: &Cluster, after: Option<&str>| views::apps_page(cluster, &Only::default(), after);
    let apps = shared.core.list(page).await?;
    let versions = |is_listed: fn(&App) -> bool| {
        let listed = apps.iter().filter(|app| is_listed(app));
        listed.map(|app| (Key::App(&app.namespace, &app.app).to_string(), app.rev)).collect()
    };
    let read = |cluster: &Cluster, volumes: &Volumes| {
        (cluster.credentials.info.name.clone(), backups::items(cluster, volumes))
    };
    let (flock, items) = shared.core.read(read).await?;
    let volumes = items.into_iter().filter(|item| backup::owner_of(&item.name).is_some());
    Ok(FlockState {
        version: FlockState::VERSION,
        quelea: env!("CARGO_PKG_VERSION").into(),
        flock,
        records: records.iter().map(|record| hex::encode(&record.encode())).collect(),
        completed: versions(|app| app.phase == AppPhase::Completed && !app.stopped),
        undone: versions(|app| app.undone || serves_previous_version(app)),
        failed: versions(|app| app.phase == AppPhase::Failed && !app.stopped),
        volumes: volumes.map(|item| (item.name, item.node.unwrap_or_default())).collect(),
        ..FlockState::default()
    })
}

/// Whether no pod of an update is ready, for example because it waits for a failed migration.
fn serves_previous_version(app: &App) -> bool {
    !app.stopped && app.ready == 0 && app.available > 0
}

/// Puts the blobs of an image into `dir`. Returns false if no live node has one of them.
async fn collect(
    shared: &ServerState,
    image: &ImageRecord,
    dir: &Path,
) -> Result<bool, BackupError> {
    let (reference, digest) = (image.reference.clone(), image.manifest_digest.to_string());
    let read = move |images: &Images, cluster: &Cluster| {
        let nodes = images.view_with_record(&reference, &digest, cluster).nodes.into_iter();
        let live = nodes.filter(|node| node != cluster.name() && cluster.is_live(node));
        let holders = live.filter_map(|node| Some((cluster.api_of(&node).ok()?, node)));
        (Vec::<(SocketAddr, String)>::from_iter(holders), cluster.config.credentials.clone())
    };
    let (holders, credentials) = shared.core.read(read).await?;
    'blobs: for blob in image.blobs() {
        let path = dir.join(blob.digest.hex());
        if path.exists() {
            continue;
        }
        if let Ok((file, _)) = shared.store.open_blob(&blob) {
            let linked = blocking(move || link_or_copy(file, &path)).await?;
            linked.map_err(BackupError::io("stage an image for its backup"))?;
            continue;
        }
        reserve::check(&shared.state, blob.size_bytes)?;
        let tls = identity::tls::peer(&credentials, shared.trust.clone()).map_err(io::Error::other);
        let tls = tls.map_err(BackupError::io("read the node's credentials"))?;
        for (addr, node) in &holders {
            let peer = Endpoint::Https { addr: *addr, node: node.clone(), tls: tls.clone() };
            match download(&peer, &blob, &path).await {
                Ok(()) => continue 'blobs,
                Err(error) => {
                    tracing::warn!(node, %error, "cannot fetch an image for its backup");
                    // It may not have been created.
                    let _ = fs::remove_file(&path);
                }
            }
        }
        return Ok(false);
    }
    Ok(true)
}

fn link_or_copy(mut file: File, to: &Path) -> io::Result<()> {
    let from = format!("/proc/self/fd/{}", file.as_raw_fd());
    if rustix::fs::linkat(CWD, from, CWD, to, AtFlags::SYMLINK_FOLLOW).is_err() {
        io::copy(&mut file, &mut File::create(to)?)?;
    }
    Ok(())
}

async fn download(peer: &Endpoint, blob: &BlobRef, to: &Path) -> io::Result<()> {
    let path = paths::blob(blob);
    let response = tokio::time::timeout(READ_TIMEOUT, peer.send(Method::GET, &path, empty()));
    let mut body = response.await?.map_err(io::Error::other)?.into_body();
    let (mut file, mut left) = (File::create(to)?, blob.size_bytes);
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    let wrong =
        || io::Error::other(format!("the node sent a damaged copy of blob {}", blob.digest));
    while let Some(frame) = tokio::time::timeout(READ_TIMEOUT, body.frame()).await? {
        let bytes = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        left = left.checked_sub(bytes.len() as u64).ok_or_else(wrong)?;
        hash.update(&bytes);
        file.write_all(&bytes)?;
    }
    (hex::encode(hash.finish().as_ref()) == blob.digest.hex()).then_some(()).ok_or_else(wrong)
}
