//! Records as operators read and write them: a body of any length is one, however many records of the map it takes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::Endpoint;
use client::types::{Nodes, Records, SubmitResponse};
use gossip::{Record, Trust as _};
use hyper::Method;
use records::Key;
use records::chunks;

use super::Context;
use crate::cmd::escape;

/// How often a list is read that changes meanwhile.
const READS_MAX: usize = 10;
/// A second node that has not taken a value by then is passed over.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// Nodes that are asked to take it.
const COPIES_TRIED_MAX: usize = 3;

impl Context {
    /// The newest version of a record, if its signature is right: what it says orders what replaces it.
    ///
    /// # Errors
    /// The node does not answer, or what it answers was signed by nobody who may.
    pub async fn record(&self, key: &str) -> Result<Option<Record>> {
        let found = self.records(key).await?;
        Ok(found.into_iter().find(|record| *record.key == *key))
    }

    /// All signed records whose keys start so, deletions too. One that nobody rightly signed is an error: the node that answers lies, or has
    /// not heard of an operator.
    ///
    /// # Errors
    /// As [`Context::record`].
    pub async fn records(&self, prefix: &str) -> Result<Vec<Record>> {
        Ok(self.joined(prefix).await?.0)
    }

    /// The same for what would go wrong with those of some namespaces alone.
    ///
    /// # Errors
    /// As [`Context::record`]; or this operator may not read them all.
    pub async fn all_records(&self, prefix: &str) -> Result<Vec<Record>> {
        let (found, partial) = self.joined(prefix).await?;
        if partial {
            bail!(
                "this concerns all namespaces, and you may not read some: do it as another operator, or see `quelea operator grant --help` for --read-all"
            );
        }
        Ok(found)
    }

    /// Records with all of their bodies, and whether some were left out that this operator may not read.
    async fn joined(&self, prefix: &str) -> Result<(Vec<Record>, bool)> {
        // A long list comes in pieces, between which a record and its chunks may be replaced.
        for _ in 0..READS_MAX {
            let (found, partial) = self.verified(prefix).await?;
            if let Some(joined) = chunks::join(found) {
                return Ok((joined, partial));
            }
        }
        bail!("{} answers with parts of records: ask another node by --node", self.endpoint)
    }

    /// Records as they were signed.
    async fn verified(&self, prefix: &str) -> Result<(Vec<Record>, bool)> {
        let trust = self.trust().await?;
        let (found, partial) = self.fetch(prefix).await?;
        if let Some(bad) = found.iter().find(|record| !trust.admits(record)) {
            bail!(
                "{} answers with a record {} that no operator of this flock may have signed ({}): ask another node by --node",
                self.endpoint,
                bad.key,
                bad.writer
            );
        }
        Ok((found, partial))
    }

    pub(super) async fn fetch(&self, prefix: &str) -> Result<(Vec<Record>, bool)> {
        let (mut records, mut partial) = (Vec::<Record>::new(), false);
        loop {
            let after = records.last().map(|last| last.key.to_string()).unwrap_or_default();
            let path = format!("/v1/records?prefix={}&after={}", escape(prefix), escape(&after));
            let answer: Records = self.endpoint.get(&path).await?;
            partial |= answer.partial;
            let more = self.decode(&answer)?;
            let ended = !answer.cut || more.is_empty();
            records.extend(more);
            if ended {
                return Ok((records, partial));
            }
        }
    }

    /// The records of an answer. Nothing in them is verified.
    ///
    /// # Errors
    /// They are none.
    pub fn decode(&self, answer: &Records) -> Result<Vec<Record>> {
        let decode = |text: &String| identity::hex::decode(text).and_then(|b| Record::decode(&b));
        let records: Option<Vec<Record>> = answer.records.iter().map(decode).collect();
        records.with_context(|| format!("{} answers what is no record", self.endpoint))
    }

    /// Hands a signed record in.
    ///
    /// # Errors
    /// The node refuses it: why, and what to do.
    pub async fn submit(&self, record: &Record) -> Result<SubmitResponse> {
        Ok(self.hand_in(record).await?.0)
    }

    /// The same; also the record as the flock has it, whose hash is another one where it has chunks.
    ///
    /// # Errors
    /// As [`Context::submit`].
    pub async fn hand_in(&self, record: &Record) -> Result<(SubmitResponse, Record)> {
        let bytes = record.body.as_deref().map_or(0, <[u8]>::len);
        ensure!(
            bytes <= chunks::BODY_MAX_BYTES,
            "{} has {bytes} bytes with all that belongs to it, {} are allowed",
            record.key.split_once('/').map_or(&*record.key, |(_, name)| name),
            chunks::BODY_MAX_BYTES
        );
        let mut records = match bytes > gossip::BODY_MAX_BYTES {
            true => self.operator()?.in_chunks(record.clone()),
            false => vec![record.clone()],
        };
        let accepted = send(&self.endpoint, &records).await?;
        let is_value = matches!(Key::parse(&record.key), Some(Key::Config(..) | Key::Sealed(..)));
        if is_value && record.body.is_some() {
            self.copy(&records).await;
        }
        let own = records.pop().unwrap_or_else(|| record.clone());
        Ok((accepted, Record { body: record.body.clone(), ..own }))
    }

    /// Hands a value in at a second node as well: nobody may have it but the flock, and the first node may be lost before others have heard it.
    async fn copy(&self, records: &[Record]) {
        let Ok(nodes) = self.endpoint.get::<Nodes>("/v1/nodes").await else { return };
        let live =
            |node: &&client::types::Node| node.state == "alive" && node.name != nodes.answered_by;
        let others: Vec<_> = nodes.nodes.iter().filter(live).take(COPIES_TRIED_MAX).collect();
        for node in &others {
            let Ok(endpoint) = self.way_to(&nodes.answered_by, &node.name) else { continue };
            let sent = tokio::time::timeout(COPY_TIMEOUT, send(&endpoint, records)).await;
            if matches!(sent, Ok(Ok(_))) {
                return;
            }
        }
        if !others.is_empty() {
            let by = &nodes.answered_by;
            eprintln!("no other node has confirmed it yet: keep it until {by} has told them");
        }
    }
}

/// Hands signed records in at a node, one after the other; its answer to the last one.
async fn send(endpoint: &Endpoint, records: &[Record]) -> Result<SubmitResponse> {
    let (mut node, mut accepted) = (endpoint.kept(), None);
    for record in records {
        accepted = Some(node.json(Method::POST, "/v1/records", record.encode().into()).await?);
    }
    accepted.context("there is nothing to hand in")
}
