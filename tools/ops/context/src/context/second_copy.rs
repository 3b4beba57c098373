//! Confirms that a second node has a submitted record. The first one may be cut off, and be lost
//! before it has gossiped anything.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use client::types::{Nodes, Records};
use client::{Endpoint, escape, routes};
use gossip::Record;
use records::Key;
use tokio::time::{sleep, timeout};

use super::Context;
use super::signed::send;

/// How long one node may take to confirm.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// After this many nodes, the operator is warned.
const PEERS_MAX: usize = 3;
/// The pauses in which gossip can deliver the record, in milliseconds.
const PAUSES_MS: [u64; 5] = [5, 15, 40, 140, 300];

/// The node that confirmed the last record, so that a long series needs one list of nodes.
pub(super) type LastPeer = Mutex<Option<(String, Endpoint)>>;

impl Context {
    /// Warns unless another node than `first` has `records`: any chunks, and then their record.
    pub(super) async fn confirm_second_copy(&self, first: &str, records: &[Record]) {
        let Some(record) = records.last() else { return };
        if self.find_second_copy(first, record, records).await.unwrap_or(false) {
            return;
        }
        let entry = Key::parse(&record.key).and_then(|key| key.audit_entry(false));
        let what = entry.map_or(record.key.to_string(), |(_, what)| what);
        let release = releases::commit::parse(&record.key);
        let what = release.map_or(what, |(namespace, _)| format!("the apps of {namespace}"));
        self.note(format!(
            "warning: no other node has confirmed the change to {what}; it may be only on {first}, \
             and is lost if that node fails now. See `quelea node ls`"
        ));
    }

    /// Also true in a flock of one node.
    async fn find_second_copy(&self, first: &str, record: &Record, all: &[Record]) -> Result<bool> {
        let last_peer = || self.last_peer.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last_peer().take();
        if let Some((_, peer)) = &last
            && self.confirms(peer, record, all).await
        {
            *last_peer() = last;
            return Ok(true);
        }
        let Nodes { mut nodes, .. } = self.endpoint.get(&routes::nodes()).await?;
        nodes.retain(|node| node.name != first);
        let tried = last.map(|(name, _)| name);
        let live =
            nodes.iter().filter(|it| it.state == "alive" && Some(&it.name) != tried.as_ref());
        for node in Vec::from_iter(live.take(PEERS_MAX)) {
            let peer = self.way_to(first, &node.name)?;
            if self.confirms(&peer, record, all).await {
                *last_peer() = Some((node.name.clone(), peer));
                return Ok(true);
            }
        }
        Ok(nodes.is_empty())
    }

    async fn confirms(&self, peer: &Endpoint, record: &Record, all: &[Record]) -> bool {
        matches!(timeout(PEER_TIMEOUT, self.deliver(peer, record, all)).await, Ok(Ok(())))
    }

    /// Gossip comes first, because a second submission is checked and audited again.
    async fn deliver(&self, peer: &Endpoint, record: &Record, all: &[Record]) -> Result<()> {
        let path = format!("{}?prefix={}", routes::records(), escape(&record.key));
        let mut connection = peer.kept();
        for pause_ms in PAUSES_MS {
            let answer: Records = connection.get(&path).await?;
            if self.decode(&answer)?.iter().any(|it| it.key == record.key && it.rev >= record.rev) {
                return Ok(());
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
        send(peer, all, self.is_restoring).await.map(drop)
    }
}
