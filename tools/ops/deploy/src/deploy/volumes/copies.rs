//! Copies the files that a Compose project mounts from this machine into their volumes.
//!
//! A volume is filled before its first app exists. Later edits follow only while nothing has
//! written to it: a receipt in the flock describes both sides as they were after the last copy.

use crate::release::edits;
use crate::release::revisions::Entry;
use crate::volumes::receipt::{self, Origin, Receipt, fingerprint, key, store};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use sched::Owner;

use super::inventory::Inventory;
use crate::deploy::work_tree;
use crate::specs::Change;
use crate::specs::foreign::ComposeOptions;
use crate::volumes::archive::LocalFiles;
use ops_context::context::Context;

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

/// A copy that is due.
#[derive(Clone, Debug)]
pub(super) struct LocalCopy {
    pub(super) owner: Owner,
    pub(super) path: PathBuf,
    files: LocalFiles,
    origin: Origin,
    /// Set if the volume has files, which are replaced.
    pub(super) replaces: Option<u64>,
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
            receipt = receipt::read(context, &owner).await?;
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
                "{} has {} files fewer than volume {owner}, which loses them; a rollback of the \
                 project brings them back",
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
    pub(super) async fn run(&self, context: &Context, revision: Option<&Entry>) -> Result<()> {
        let Self { owner, path, files, origin, replaces } = self.clone();
        // An app may write when it stops.
        if replaces.is_some() && fingerprint(context, &owner).await?.volume != replaces {
            context.reporter().warn(&not_copied(&path, &owner));
            return Ok(());
        }
        let failure = || format!("cannot copy {} into volume {owner}", path.display());
        let content = files.content_digest().with_context(failure)?;
        let receipt = Receipt {
            digest: files.digest.clone(),
            content,
            origin: Some(origin),
            ..Receipt::default()
        };
        let new = edits::NewFiles::Local(path.display().to_string(), files);
        let copied =
            edits::replace(context, &owner, (new, receipt), replaces.is_some(), revision).await;
        copied.with_context(failure)
    }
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
