//! Changes which directory of a node is a volume's live one.

use std::io;
use std::sync::Arc;

use compact::BTreeSet;
use events::Event;
use sched::Owner;
use sched::volume::VolumeRecord;
use storage::volumes::mark::{self, Disk, Mark, Places, State};
use tokio::sync::Mutex;

use super::Refusal;
use crate::Clock;

/// The volumes whose files are being replaced. A handover holds the lock while it renames.
pub type Replacements = Arc<Mutex<BTreeSet<Owner>>>;

/// A node's disk, and its table of volumes.
pub trait Files: Clock {
    type Error: From<Refusal>;

    fn node(&self) -> String;
    fn replacements(&self) -> Replacements;
    /// Runs disk work, which goes on to its end if the caller goes away.
    async fn on_disk<T: Send + 'static>(
        &self,
        owner: &Owner,
        work: impl FnOnce(&dyn Disk, &Places) -> T + Send + 'static,
    ) -> Result<T, Self::Error>;
    /// Keeps pods and transfers away, and returns the epoch for files that replace these.
    async fn lock(&self, owner: &Owner, status: &'static str) -> Result<u64, Self::Error>;
    /// Ends the lock, and announces the files that were put in place meanwhile.
    async fn unlock(&self, owner: &Owner, new: Option<(Mark, Event)>) -> Result<(), Self::Error>;
    /// Announces files that another node has handed over.
    async fn received(&self, owner: &Owner, mark: Mark) -> Result<(), Self::Error>;
}

/// Replaces volumes while no pod can start on them, and returns their new epoch. `work` gets that
/// epoch, and returns the new mark. If this is cancelled, the volumes stay locked.
pub async fn replace<N: Files, F: Future<Output = Result<Mark, N::Error>>>(
    node: &N,
    owner: &Owner,
    (status, event): (&'static str, Event),
    work: impl FnOnce(u64) -> F,
) -> Result<u64, N::Error> {
    let (epoch, replacements) = (node.lock(owner, status).await?, node.replacements());
    replacements.lock().await.insert(owner.clone());
    let result = work(epoch).await;
    replacements.lock().await.remove(owner);
    let new = result.as_ref().ok().map(|mark| (mark.clone(), event));
    node.unlock(owner, new).await?;
    result.map(|_| epoch)
}

/// Makes the node the owner of the files that `from` has sent with this epoch.
pub async fn take<N: Files>(
    node: &N,
    owner: &Owner,
    from: String,
    epoch: u64,
) -> Result<(), N::Error> {
    let replacements = node.replacements().lock_owned().await;
    if replacements.contains(owner) {
        return Err(Refusal::Replacing { node: node.node(), owner: owner.clone() }.into());
    }
    let now_ms = node.wall_ms();
    let rename = move |disk: &dyn Disk, places: &Places| {
        let _guard = replacements;
        mark::take(disk, places, epoch, &from, now_ms)
    };
    let taken = node.on_disk(owner, rename).await?;
    let mark = taken.map_err(|error| Refusal::Handover {
        node: node.node(),
        owner: owner.clone(),
        error,
    })?;
    failpoint::hit("files-taken");
    node.received(owner, mark).await
}

/// Marks a directory as deleted; with `purge`, discards it and all older copies. Returns false if
/// there was nothing to delete.
pub fn delete(
    disk: &dyn Disk,
    places: &Places,
    record: Option<&VolumeRecord>,
    purge: bool,
    now_ms: u64,
) -> io::Result<bool> {
    let exists = disk.is_dir(&places.home());
    if let Some(record) = record {
        // The record's retention may be newer than the mark's.
        mark::resize(disk, places, record.size_bytes, record.retain_ms)?;
    }
    mark::set_aside(disk, places, State::Deleted, now_ms)?;
    Ok((purge && mark::discard_retained(disk, places)?) || exists)
}
