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
use crate::ops::context::Context;
use crate::ops::specs::Change;
use crate::ops::volumes::archive::{self, Input, LocalFiles};
use crate::ops::volumes::target::OneVolume;
use crate::ops::volumes::{current, named};

/// Begins the names of the configs that hold receipts.
pub const PREFIX: &str = "quelea-copy-";

#[derive(Default, Deserialize, Serialize)]
struct Receipt {
    /// Of the local files; empty while a copy is under way.
    digest: String,
    /// Their [`LocalFiles::content_digest`]; empty in a receipt of release 0.4.
    #[serde(default)]
    content: String,
    volume: Option<u64>,
}

impl Receipt {
    /// Large files are read only if the quick comparison fails.
    fn describes(&self, files: &LocalFiles) -> io::Result<bool> {
        Ok(self.digest == files.digest
            || !self.content.is_empty() && self.content == files.content_digest()?)
    }
}

/// `None` if a write might not show.
async fn fingerprint(context: &Context, owner: &Owner) -> Result<Option<u64>> {
    if named::get(context, owner).await?.kind().is_mounted() {
        return Ok(None);
    }
    Ok(current(context, owner).await?.1.fingerprint)
}

/// A copy that is due.
#[derive(Clone, Debug)]
pub(super) struct LocalCopy {
    pub(super) owner: Owner,
    pub(super) path: PathBuf,
    files: LocalFiles,
    /// Set if the volume has files, which are replaced.
    replaces: Option<u64>,
}

fn key(owner: &Owner) -> String {
    Key::Config(&owner.namespace, &format!("{PREFIX}{:016x}", owner.hash())).to_string()
}

fn not_copied(path: &Path, owner: &Owner) -> String {
    format!(
        "{} is not copied, because volume {owner} may have newer data; to overwrite that, see \
         `quelea {} --help`",
        path.display(),
        if path.is_dir() { "volume import" } else { "pod cp" }
    )
}

/// Returns the copies that are due, and reports the files that are not used. It changes nothing.
pub(super) async fn due(
    context: &Context,
    change: &Change,
    inventory: &Inventory,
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
            let now = fingerprint(context, &owner).await.ok().flatten();
            // It has held only mount points so far.
            if receipt.is_none() && !is_unfilled && now == Some(0) {
                receipt = Some(Receipt { volume: now, ..Receipt::default() });
            }
            receipt.take_if(|it| now.is_none() || it.volume != now);
            if receipt.is_none() && !is_unfilled {
                context.note(not_copied(&path, &owner));
                continue;
            }
        }
        let unreadable =
            || format!("nothing was submitted: cannot read the files for volume {owner}");
        let files = LocalFiles::scan(&path).with_context(unreadable)?;
        let is_current = receipt.as_ref().map_or(Ok(false), |it| it.describes(&files));
        if !is_current.with_context(unreadable)? {
            due.push(LocalCopy { owner, path, files, replaces: receipt.and_then(|it| it.volume) });
        }
    }
    Ok(due)
}

impl LocalCopy {
    /// Voids the receipt of an earlier volume of this name, before a new one is created.
    pub(super) async fn announce(&self, context: &Context) -> Result<()> {
        match self.replaces {
            None => self.store(context, Receipt::default()).await,
            Some(_) => Ok(()),
        }
    }

    /// The volume exists, and its apps are stopped.
    pub(super) async fn run(&self, context: &Context) -> Result<()> {
        let Self { owner, path, files, replaces } = self.clone();
        // An app may write when it stops.
        if replaces.is_some() && fingerprint(context, &owner).await? != replaces {
            context.note(not_copied(&path, &owner));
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
        self.store(context, Receipt { digest, content, volume }).await
    }

    async fn store(&self, context: &Context, receipt: Receipt) -> Result<()> {
        let (key, body) = (key(&self.owner), serde_json::to_vec(&receipt)?);
        let last = context.record(&key).await?;
        context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await.map(drop)
    }
}
