//! Copies the files that a Compose project mounts from this machine into their volumes.
//!
//! A volume is filled before its first app exists. Later edits follow only while nothing has
//! written to it: a receipt in the flock describes both sides as they were after the last copy.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use records::Key;
use sched::Owner;
use serde::{Deserialize, Serialize};

use super::inventory::Inventory;
use crate::deploy::work_tree;
use crate::specs::Change;
use crate::specs::foreign::ComposeOptions;
use crate::volumes::archive::{self, Input, LocalFiles};
use crate::volumes::target::OneVolume;
use crate::volumes::{current, named};
use ops_context::context::Context;

/// Begins the names of the configs that hold receipts.
const PREFIX: &str = records::Internal::Receipt.name();

#[derive(Default, Deserialize, Serialize)]
struct Receipt {
    /// Of the local files; empty while a copy is under way.
    digest: String,
    /// Their [`LocalFiles::content_digest`]; empty in a receipt of release 0.4.
    #[serde(default)]
    content: String,
    /// The volume's fingerprint.
    volume: Option<u64>,
    /// Its epoch, and the fingerprint that a move keeps.
    #[serde(default)]
    portable: Option<(u64, u64)>,
    /// `None` in a receipt of release 0.4.
    #[serde(default)]
    origin: Option<Origin>,
}

/// Where copied files came from.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Origin {
    /// Hashes of the path on that machine, and of the path in its work tree or else the same.
    path: u64,
    place: u64,
    entries: u64,
    is_tracked: bool,
    is_import: bool,
}

impl Origin {
    fn of(options: &ComposeOptions, path: &Path, files: &LocalFiles) -> Self {
        let hash = |path: &Path| sched::hash::stable(&[path.as_os_str().as_encoded_bytes()]);
        let own = path.canonicalize().unwrap_or_default();
        Self {
            path: hash(&own),
            place: hash(&work_tree::place(options, path).unwrap_or(own)),
            entries: files.entries,
            is_tracked: work_tree::is_tracked(options, path),
            is_import: false,
        }
    }

    /// Whether `new` may be an edit of the same files. It is none if those were imported from
    /// elsewhere, or if a clone lacks the ones that are not in Git.
    fn is_edited_as(&self, new: &Self) -> bool {
        let is_clone = new.is_tracked && !self.is_tracked && new.entries < self.entries;
        self.path == new.path || !is_clone && (!self.is_import || self.place == new.place)
    }
}

impl Receipt {
    /// Whether the volume, which is like `now`, has the copied files and no others.
    fn is_unwritten(&self, now: &Self) -> bool {
        let has_only_moved = self
            .portable
            .zip(now.portable)
            .is_some_and(|(old, new)| old.0 != new.0 && old.1 == new.1);
        now.volume.is_some() && (self.volume == now.volume || has_only_moved)
    }

    /// Large files are read only if the quick comparison fails.
    fn describes(&self, files: &LocalFiles) -> io::Result<bool> {
        Ok(self.digest == files.digest
            || !self.content.is_empty() && self.content == files.content_digest()?)
    }
}

/// The volume's side of a receipt; empty if a write might not show.
async fn fingerprint(context: &Context, owner: &Owner) -> Result<Receipt> {
    if named::get(context, owner).await?.kind().is_mounted() {
        return Ok(Receipt::default());
    }
    let (_, volume) = current(context, owner).await?;
    let portable = volume.portable_fingerprint.map(|it| (volume.epoch, it));
    Ok(Receipt { volume: volume.fingerprint, portable, ..Receipt::default() })
}

/// A copy that is due.
#[derive(Clone, Debug)]
pub(super) struct LocalCopy {
    pub(super) owner: Owner,
    pub(super) path: PathBuf,
    files: LocalFiles,
    origin: Origin,
    /// Set if the volume has files, which are replaced.
    replaces: Option<u64>,
}

fn key(owner: &Owner) -> String {
    Key::Config(&owner.namespace, &format!("{PREFIX}{:016x}", owner.hash())).to_string()
}

fn not_copied(path: &Path, owner: &Owner) -> String {
    format!(
        "conflict: {} is not copied, because volume {owner} may have newer data; to overwrite \
         that, see `quelea {} --help`",
        path.display(),
        if path.is_dir() { "volume import" } else { "pod cp" }
    )
}

/// Returns the copies that are due, and adds a conflict for each other edit. It changes nothing.
pub(super) async fn due(
    context: &Context,
    options: &ComposeOptions,
    change: &Change,
    inventory: &Inventory,
    conflicts: &mut Vec<String>,
) -> Result<Vec<LocalCopy>> {
    let mut due = Vec::new();
    for (owner, path) in change.stack.iter().flat_map(|stack| stack.copies.clone()) {
        let mut receipt = None;
        if let Some(volume) = inventory.named.get(&owner) {
            let body = context.record(&key(&owner)).await?.and_then(|record| record.body);
            receipt = body.and_then(|body| serde_json::from_slice::<Receipt>(&body).ok());
            let is_mounted = volume.kind().is_mounted();
            // An interrupted command has left it. The node refuses the files unless it is empty.
            let is_unfilled = volume.apps.is_empty()
                && (inventory.empty.contains(&owner)
                    || is_mounted && receipt.as_ref().is_some_and(|it| it.digest.is_empty()));
            let now = fingerprint(context, &owner).await.ok();
            let (is_silent, now) = (now.is_none(), now.unwrap_or_default());
            // It has held only mount points so far.
            if receipt.is_none() && !is_unfilled && now.volume == Some(0) {
                receipt = Some(Receipt { volume: now.volume, ..Receipt::default() });
            }
            let outdated = receipt.take_if(|it| !it.is_unwritten(&now));
            receipt.iter_mut().for_each(|it| it.volume = now.volume);
            if receipt.is_none() && !is_unfilled {
                let is_same =
                    |it: Receipt| LocalFiles::scan(&path).and_then(|files| it.describes(&files));
                if !matches!(outdated.map(is_same), Some(Ok(true))) {
                    conflicts.push(match is_silent {
                        true => format!(
                            "{} is not copied, because the node of volume {owner} does not answer",
                            path.display()
                        ),
                        false => not_copied(&path, &owner),
                    });
                }
                continue;
            }
        }
        let unreadable =
            || format!("nothing was submitted: cannot read the files for volume {owner}");
        let files = LocalFiles::scan(&path).with_context(unreadable)?;
        let is_current = receipt.as_ref().map_or(Ok(false), |it| it.describes(&files));
        if is_current.with_context(unreadable)? {
            continue;
        }
        let origin = Origin::of(options, &path, &files);
        match receipt.as_ref().and_then(|it| it.origin.as_ref()) {
            Some(old) if !old.is_edited_as(&origin) => {
                conflicts.push(not_copied(&path, &owner));
                continue;
            }
            Some(old) if origin.entries < old.entries => context.reporter().warn(&format!(
                "{} has {} files fewer than volume {owner}, which loses them; `quelea backup \
                 restore {owner} --list` shows the copy that keeps them",
                path.display(),
                old.entries - origin.entries
            )),
            _ => {}
        }
        due.push(LocalCopy {
            owner,
            path,
            files,
            origin,
            replaces: receipt.and_then(|it| it.volume),
        });
    }
    Ok(due)
}

impl LocalCopy {
    /// Voids the receipt of an earlier volume of this name, before a new one is created.
    pub(super) async fn announce(&self, context: &Context) -> Result<()> {
        match self.replaces {
            None => store(context, &self.owner, Receipt::default()).await,
            Some(_) => Ok(()),
        }
    }

    /// The volume exists, and its apps are stopped.
    pub(super) async fn run(&self, context: &Context) -> Result<()> {
        let Self { owner, path, files, origin, replaces } = self.clone();
        // An app may write when it stops.
        if replaces.is_some() && fingerprint(context, &owner).await?.volume != replaces {
            context.reporter().warn(&not_copied(&path, &owner));
            return Ok(());
        }
        let failure = || format!("cannot copy {} into volume {owner}", path.display());
        let content = files.content_digest().with_context(failure)?;
        let (digest, progress) = (files.digest.clone(), context.reporter().upload(files.bytes));
        let input = Input::of_files(path.display().to_string(), files, progress);
        let volume = OneVolume { owner: owner.clone(), local: None };
        let imported = archive::import(context, &volume, input, replaces.is_some()).await;
        imported.with_context(failure)?;
        let volume = fingerprint(context, &owner).await?;
        store(context, &owner, Receipt { digest, content, origin: Some(origin), ..volume }).await
    }
}

async fn store(context: &Context, owner: &Owner, receipt: Receipt) -> Result<()> {
    let (key, body) = (key(owner), serde_json::to_vec(&receipt)?);
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await.map(drop)
}

/// After a directory was imported over the copy of a bind mount, its later edits follow.
pub async fn renew_receipt(context: &Context, owner: &Owner, directory: &Path) -> Result<()> {
    if context.record(&key(owner)).await?.is_none() {
        return Ok(());
    }
    let (files, volume) = (LocalFiles::scan(directory)?, fingerprint(context, owner).await?);
    let origin = Some(Origin {
        is_import: true,
        ..Origin::of(&ComposeOptions::default(), directory, &files)
    });
    store(
        context,
        owner,
        Receipt { content: files.content_digest()?, digest: files.digest, origin, ..volume },
    )
    .await
}
