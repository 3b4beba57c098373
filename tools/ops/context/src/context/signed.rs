//! Reading and writing signed records. Long bodies are split into chunks and joined here.

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Records, SubmitResponse};
use client::{Endpoint, escape, routes};
use gossip::{Record, Trust as _};
use hyper::Method;
use records::{Right, chunks};

use super::Context;
use crate::failure::Code;

/// Attempts to read a list that keeps changing.
const READS_MAX: usize = 10;

impl Context {
    /// Returns the newest version of a record, verified. A replacement is ordered after it.
    ///
    /// # Errors
    /// The node does not answer, or the record has no authorized signature.
    pub async fn record(&self, key: &str) -> Result<Option<Record>> {
        let found = self.records(key).await?;
        Ok(found.into_iter().find(|record| *record.key == *key))
    }

    /// Returns all records with this key prefix, including tombstones. A record without an
    /// authorized signature is an error: the node is lying or has missed an operator change.
    ///
    /// # Errors
    /// As [`Context::record`].
    pub async fn records(&self, prefix: &str) -> Result<Vec<Record>> {
        let (found, _) = self.joined(prefix).await?;
        // The flock's settings would look unset to a key from which they are hidden.
        if found.is_empty() && prefix.starts_with("g/") && !self.is_root() {
            self.require(Right::Read(None)).await?;
        }
        Ok(found)
    }

    /// Like [`Context::records`], for callers that need the records of all namespaces.
    ///
    /// # Errors
    /// As [`Context::record`]; or this operator may not read them all.
    pub async fn all_records(&self, prefix: &str) -> Result<Vec<Record>> {
        let (found, partial) = self.joined(prefix).await?;
        if partial {
            self.require(Right::Read(None)).await?;
            bail!("{} left out some records: repeat the command", self.endpoint);
        }
        Ok(found)
    }

    /// Returns records with their chunks joined, and whether any were withheld from this operator.
    async fn joined(&self, prefix: &str) -> Result<(Vec<Record>, bool)> {
        // A long list is paged, and a record and its chunks may be replaced between pages.
        for _ in 0..READS_MAX {
            let (found, partial) = self.verified(prefix).await?;
            if let Some(joined) = chunks::join(found) {
                return Ok((joined, partial));
            }
        }
        bail!(
            "{} returned an incomplete copy of the cluster state: try another node with \
            --node",
            self.endpoint
        )
    }

    /// Returns the verified records, with chunks not yet joined.
    async fn verified(&self, prefix: &str) -> Result<(Vec<Record>, bool)> {
        let trust = self.trust().await?;
        let (found, partial) = self.fetch(prefix).await?;
        if let Some(bad) = found.iter().find(|record| !trust.admits(record)) {
            bail!(
                "{} returned the record {}, which is not signed by an authorized operator ({}): try another node with --node",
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
            let path =
                format!("{}?prefix={}&after={}", routes::records(), escape(prefix), escape(&after));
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

    /// Decodes the records of a response without verifying them.
    ///
    /// # Errors
    /// A record is malformed.
    pub fn decode(&self, answer: &Records) -> Result<Vec<Record>> {
        let decode = |text: &String| identity::hex::decode(text).and_then(|b| Record::decode(&b));
        let records: Option<Vec<Record>> = answer.records.iter().map(decode).collect();
        records.with_context(|| {
            format!(
                "{} returned a malformed record of the cluster state: try \
            another node with --node",
                self.endpoint
            )
        })
    }

    /// Submits a signed record, and warns if only one node has it.
    ///
    /// # Errors
    /// The node refuses it.
    pub async fn submit(&self, record: &Record) -> Result<SubmitResponse> {
        Ok(self.submit_and_return(record).await?.0)
    }

    /// Like [`Context::submit`], but also returns the stored record, whose hash differs if it was
    /// split into chunks.
    ///
    /// # Errors
    /// As [`Context::submit`].
    pub async fn submit_and_return(&self, record: &Record) -> Result<(SubmitResponse, Record)> {
        let bytes = record.body.as_deref().map_or(0, <[u8]>::len);
        ensure!(
            bytes <= chunks::BODY_MAX_BYTES,
            "{} is {bytes} bytes including its metadata; the limit is {}",
            record.key.split_once('/').map_or(&*record.key, |(_, name)| name),
            chunks::BODY_MAX_BYTES
        );
        let mut records = match bytes > gossip::BODY_MAX_BYTES {
            true => self.operator()?.split_into_chunks(record.clone()),
            false => vec![record.clone()],
        };
        let accepted = self.submit_all(&records).await?;
        let own = records.pop().unwrap_or_else(|| record.clone());
        Ok((accepted, Record { body: record.body.clone(), ..own }))
    }

    /// Submits a small record whose loss would do no harm.
    pub async fn submit_unconfirmed(&self, record: &Record) -> Result<()> {
        send(&self.for_person(&self.endpoint), std::slice::from_ref(record), false).await.map(drop)
    }

    /// Like [`Context::submit`], for signed chunks that are followed by their record.
    pub async fn submit_all(&self, records: &[Record]) -> Result<SubmitResponse> {
        let accepted = send(&self.for_person(&self.endpoint), records, self.is_restoring).await;
        // An older node reports a missing right as an invalid signature.
        if accepted.as_ref().is_err_and(|error| Code::of(error) == Code::Forbidden)
            && let Some(record) = records.last()
            && let Some(right) = Right::to_write(&record.key)
        {
            let name = record.key.split_once('/').map_or(&*record.key, |(_, name)| name);
            self.require(right).await.with_context(|| format!("cannot change {name}"))?;
        }
        let accepted = accepted?;
        Box::pin(self.confirm_second_copy(&accepted.node, records)).await;
        Ok(accepted)
    }
}

/// Submits records in order and returns the response to the last one.
pub(super) async fn send(
    endpoint: &Endpoint,
    records: &[Record],
    is_restore: bool,
) -> Result<SubmitResponse> {
    let path = routes::submit() + if is_restore { "?restore=true" } else { "" };
    let (mut node, mut accepted) = (endpoint.kept(), None);
    for record in records {
        accepted = Some(node.json(Method::POST, &path, record.encode().into()).await?);
    }
    accepted.context("internal error: there is no change to submit to the node")
}
