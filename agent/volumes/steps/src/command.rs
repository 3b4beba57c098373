//! What an operator's commands do to named volumes. A command has a node change the data, and then
//! signs the volume's record. It may die between any two requests, and can be repeated.

mod create;
mod error;
mod record;
mod replace;
pub mod replicated;
#[cfg(test)]
mod tests;

use std::time::Duration;

use client::ErrorCode;
use client::types::{
    Conversion, ConvertVolume, CreateVolume, FilesOf, NamedVolume, PlaceVolumes, RestoreFiles,
    VolumeLocation,
};
use gossip::Record;
use sched::Owner;

pub use self::create::{Outcome, Request, ensure};
pub use self::error::Error;
pub use self::record::{choose, record, sign, sign_deletion, sign_size, update};
pub use self::replace::{release, replace, restore, successor};
use crate::Clock;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An operator's connection to one node.
pub trait Api: Clock + Sized {
    type Error: From<Error>;

    /// The code with which a node has refused a request.
    fn code_of(error: &Self::Error) -> Option<ErrorCode>;
    /// Adds its consequence to a failed request.
    fn explain(cause: Self::Error, consequence: Error) -> Self::Error;
    /// Tells the operator.
    fn note(&self, text: String);
    /// Signs the successor of `last` with the operator's key.
    fn sign(
        &self,
        revision: u64,
        key: &str,
        last: Option<&Record>,
        body: Vec<u8>,
    ) -> Result<Record, Self::Error>;

    /// Connects to a node through this one.
    async fn connect(&self, node: &str) -> Result<Self, Self::Error>;
    /// The same, unless it is this node or is not alive.
    async fn other_live_node(&self, node: &str) -> Result<Option<Self>, Self::Error>;

    async fn signed_record(&self, key: &str) -> Result<Option<Record>, Self::Error>;
    async fn submit_record(&self, record: &Record) -> Result<(), Self::Error>;
    /// `None` if the volume has no record or is deleted.
    async fn volume(&self, owner: &Owner) -> Result<Option<NamedVolume>, Self::Error>;
    async fn files_of(&self, owner: &Owner) -> Result<FilesOf, Self::Error>;
    async fn place(&self, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>, Self::Error>;
    /// Has each volume created on its node, all at once. Returns their epochs in the same order.
    async fn create(
        &self,
        volumes: Vec<(String, Owner, CreateVolume)>,
    ) -> Result<Vec<Result<u64, Self::Error>>, Self::Error>;

    /// Whether this node keeps copies or older data of a volume.
    async fn has_retained(&self, owner: &Owner) -> Result<bool, Self::Error>;
    /// Makes a copy on this node live, and returns its epoch.
    async fn restore(&self, owner: &Owner, source: &RestoreFiles) -> Result<u64, Self::Error>;
    async fn convert(&self, owner: &Owner, to: &ConvertVolume) -> Result<Conversion, Self::Error>;
    /// Deletes this node's directory. With `now`, it retains neither that nor any older copy.
    async fn delete(&self, owner: &Owner, now: bool) -> Result<(), Self::Error>;
}

/// Returns a volume that must exist.
pub async fn get<A: Api>(api: &A, owner: &Owner) -> Result<NamedVolume, A::Error> {
    Ok(api.volume(owner).await?.ok_or_else(|| Error::NotFound(owner.clone()))?)
}
