//! The receipt of files that a project has copied into a volume. It describes both sides as they
//! were after the last copy.

use std::io;

use anyhow::Result;
use ops_context::context::Context;
use records::Key;
use sched::Owner;
use serde::{Deserialize, Serialize};

use super::archive::LocalFiles;
use super::{current, named};

/// Begins the names of the configs that hold receipts.
const PREFIX: &str = records::Internal::Receipt.name();

#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Receipt {
    /// Of the local files; empty while a copy is under way.
    pub digest: String,
    /// Their [`LocalFiles::content_digest`]; empty in a receipt of release 0.4.
    #[serde(default)]
    pub content: String,
    /// The volume's fingerprint.
    pub volume: Option<u64>,
    /// Its epoch, and the fingerprint that a move keeps.
    #[serde(default)]
    pub portable: Option<(u64, u64)>,
    /// `None` in a receipt of release 0.4.
    #[serde(default)]
    pub origin: Option<Origin>,
}

/// Where copied files came from.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Origin {
    /// Hashes of the path on that machine, and of the path in its work tree or else the same.
    pub path: u64,
    pub place: u64,
    pub entries: u64,
    pub is_tracked: bool,
    pub is_import: bool,
}

impl Receipt {
    /// Whether the volume, which is like `now`, has the copied files and no others.
    pub fn is_unwritten(&self, now: &Self) -> bool {
        let has_only_moved = self
            .portable
            .zip(now.portable)
            .is_some_and(|(old, new)| old.0 != new.0 && old.1 == new.1);
        now.volume.is_some() && (self.volume == now.volume || has_only_moved)
    }

    /// Large files are read only if the quick comparison fails.
    pub fn describes(&self, files: &LocalFiles) -> io::Result<bool> {
        Ok(self.digest == files.digest
            || !self.content.is_empty() && self.content == files.content_digest()?)
    }
}

/// The volume's side of a receipt; empty if a write might not show.
pub async fn fingerprint(context: &Context, owner: &Owner) -> Result<Receipt> {
    if named::get(context, owner).await?.kind().is_mounted() {
        return Ok(Receipt::default());
    }
    let (_, volume) = current(context, owner).await?;
    let portable = volume.portable_fingerprint.map(|it| (volume.epoch, it));
    Ok(Receipt { volume: volume.fingerprint, portable, ..Receipt::default() })
}

pub fn key(owner: &Owner) -> String {
    Key::Config(&owner.namespace, &format!("{PREFIX}{:016x}", owner.hash())).to_string()
}

pub async fn store(context: &Context, owner: &Owner, receipt: Receipt) -> Result<()> {
    let (key, body) = (key(owner), serde_json::to_vec(&receipt)?);
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await.map(drop)
}

pub async fn read(context: &Context, owner: &Owner) -> Result<Option<Receipt>> {
    let body = context.record(&key(owner)).await?.and_then(|record| record.body);
    Ok(body.and_then(|body| serde_json::from_slice(&body).ok()))
}
