//! The requests that [`volume_steps::command`] makes, sent to real nodes.

use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use client::types::{
    Conversion, ConvertVolume, CreateVolume, FilesOf, NamedVolume, Nodes, PlaceVolumes,
    RestoreFiles, VolumeLocation,
};
use client::{ErrorCode, escape, routes};
use gossip::Record;
use hyper::Method;
use sched::Owner;
use tokio::task::JoinSet;
use volume_steps::{Clock, command};

use crate::context::Context;
use anyhow::bail;
use client::Endpoint;
use client::types::{Volume, VolumeEpoch};

/// The time that a node may take from joining the flock to answering requests.
const START_TIMEOUT: Duration = Duration::from_secs(10);

impl Clock for Context {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_ms(&self) -> u64 {
        gossip::wall_ms()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl command::Api for Context {
    type Error = Error;

    fn code_of(error: &Error) -> Option<ErrorCode> {
        code_of(error)
    }

    fn explain(cause: Error, consequence: command::Error) -> Error {
        cause.context(consequence)
    }

    fn note(&self, text: String) {
        self.reporter.note(&text);
    }

    fn sign(&self, rev: u64, key: &str, last: Option<&Record>, body: Vec<u8>) -> Result<Record> {
        Ok(self.operator()?.record_at(rev, key, last, Some(body)))
    }

    async fn connect(&self, node: &str) -> Result<Self> {
        Ok(self.at(self.reach(node).await?))
    }

    async fn other_live_node(&self, node: &str) -> Result<Option<Self>> {
        let nodes: Nodes = self.endpoint.get(&routes::nodes()).await?;
        let is_alive = nodes.nodes.iter().any(|own| own.name == node && own.state == "alive");
        if !is_alive || node == nodes.answered_by {
            return Ok(None);
        }
        Ok(Some(self.at(self.way_to(&nodes.answered_by, node)?)))
    }

    async fn signed_record(&self, key: &str) -> Result<Option<Record>> {
        self.record(key).await
    }

    async fn submit_record(&self, record: &Record) -> Result<()> {
        self.submit(record).await.map(drop)
    }

    async fn volume(&self, owner: &Owner) -> Result<Option<NamedVolume>> {
        find(self, owner).await
    }

    async fn files_of(&self, owner: &Owner) -> Result<FilesOf> {
        files_of(self, owner).await
    }

    async fn place(&self, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>> {
        place(self, wanted).await
    }

    async fn create(
        &self,
        volumes: Vec<(String, Owner, CreateVolume)>,
    ) -> Result<Vec<Result<u64>>> {
        let nodes: Nodes = self.endpoint.get(&routes::nodes()).await?;
        let mut creations = JoinSet::new();
        for (at, (node, owner, create)) in volumes.into_iter().enumerate() {
            let endpoint = self.way_to(&nodes.answered_by, &node)?;
            creations.spawn(async move { (at, create_on(&endpoint, &owner, &create).await) });
        }
        let mut results = creations.join_all().await;
        results.sort_by_key(|(at, _)| *at);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }

    async fn has_retained(&self, owner: &Owner) -> Result<bool> {
        let found = on_node(&self.endpoint).await?;
        Ok(found.iter().any(|volume| self::owner(volume) == *owner && volume.kept.is_some()))
    }

    async fn restore(&self, owner: &Owner, source: &RestoreFiles) -> Result<u64> {
        let route = path(routes::restore_volume, owner);
        Ok(self.endpoint.post::<RestoreFiles>(&route, source).await?.epoch)
    }

    async fn convert(&self, owner: &Owner, to: &ConvertVolume) -> Result<Conversion> {
        let route = routes::convert_volume(escape(&owner.namespace), escape(&owner.app));
        Ok(self.endpoint.post(&route, to).await?)
    }

    async fn delete(&self, owner: &Owner, now: bool) -> Result<()> {
        let route = format!("{}?now={now}", path(routes::delete_volume, owner));
        Ok(self.endpoint.json(Method::DELETE, &route, client::empty()).await?)
    }
}

/// Returns the named volumes that the operator may read, without deleted ones.
pub async fn list(context: &Context) -> Result<Vec<NamedVolume>> {
    match context.endpoint.get(&routes::named_volumes()).await {
        // An older node has no named volumes.
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(Vec::new()),
        answer => Ok(answer?),
    }
}

/// The identity of a listed volume.
#[must_use]
pub fn owner_of(volume: &NamedVolume) -> Owner {
    Owner::named(&volume.namespace, &volume.name)
}

/// Returns one volume of [`list`].
pub async fn find(context: &Context, owner: &Owner) -> Result<Option<NamedVolume>> {
    Ok(list(context).await?.into_iter().find(|volume| owner_of(volume) == *owner))
}

/// Asks where volumes are, or should be created.
pub async fn place(context: &Context, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>> {
    match context.endpoint.post(&routes::place_volumes(), wanted).await {
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => bail!(
            "the node at {} is too old for named volumes; upgrade all nodes first",
            context.endpoint
        ),
        answer => Ok(answer?),
    }
}

/// Has one node create a volume, and returns the epoch to sign.
pub async fn create_on(endpoint: &Endpoint, owner: &Owner, create: &CreateVolume) -> Result<u64> {
    let path = routes::create_volume(escape(&owner.namespace), escape(&owner.app));
    let answer: VolumeEpoch = once_listening(|| endpoint.post(&path, create)).await?;
    Ok(answer.epoch)
}

/// Repeats a request to a node that has joined the flock, but may not listen yet.
async fn once_listening<T, F>(request: impl Fn() -> F) -> Result<T, client::Error>
where
    F: Future<Output = Result<T, client::Error>>,
{
    use client::Error::{Refused, Unreachable};
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match request().await {
            Err(Unreachable { .. } | Refused { code: ErrorCode::UpstreamFailed, .. })
                if Instant::now() < deadline => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The code with which a node refused a request.
pub fn code_of(error: &Error) -> Option<ErrorCode> {
    match error.downcast_ref() {
        Some(client::Error::Refused { code, .. }) => Some(*code),
        _ => None,
    }
}

/// The replica or named volume that listed data belongs to.
pub fn owner(volume: &Volume) -> Owner {
    Owner::replica(&volume.namespace, &volume.app, volume.slot)
}

/// Returns the path of one of the volume routes.
pub fn path(route: fn(String, String, u32) -> String, owner: &Owner) -> String {
    route(escape(&owner.namespace), escape(&owner.app), owner.slot)
}

/// Returns the nodes that announce an owner's data, dead ones too.
pub async fn files_of(context: &Context, owner: &Owner) -> Result<FilesOf> {
    Ok(context.endpoint.get(&path(routes::volume, owner)).await?)
}

pub async fn on_node(endpoint: &Endpoint) -> Result<Vec<Volume>> {
    Ok(endpoint.get(&routes::volumes()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_waits_for_a_node_that_starts() {
        let calls = std::cell::Cell::new(0);
        let request = || async {
            match calls.replace(calls.get() + 1) {
                0 => Err(client::Error::Unreachable { endpoint: "n2".into(), reason: "no".into() }),
                count => Ok(count),
            }
        };
        assert_eq!(once_listening(request).await.unwrap(), 1);
    }
}
