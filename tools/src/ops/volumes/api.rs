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

use super::{named, on_node, path};
use crate::ops::context::Context;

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
        named::code_of(error)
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
        named::find(self, owner).await
    }

    async fn files_of(&self, owner: &Owner) -> Result<FilesOf> {
        super::files_of(self, owner).await
    }

    async fn place(&self, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>> {
        named::place(self, wanted).await
    }

    async fn create(
        &self,
        volumes: Vec<(String, Owner, CreateVolume)>,
    ) -> Result<Vec<Result<u64>>> {
        let nodes: Nodes = self.endpoint.get(&routes::nodes()).await?;
        let mut creations = JoinSet::new();
        for (at, (node, owner, create)) in volumes.into_iter().enumerate() {
            let endpoint = self.way_to(&nodes.answered_by, &node)?;
            creations
                .spawn(async move { (at, named::create_on(&endpoint, &owner, &create).await) });
        }
        let mut results = creations.join_all().await;
        results.sort_by_key(|(at, _)| *at);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }

    async fn has_retained(&self, owner: &Owner) -> Result<bool> {
        let found = on_node(&self.endpoint).await?;
        Ok(found.iter().any(|volume| super::owner(volume) == *owner && volume.kept.is_some()))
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
