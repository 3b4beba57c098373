//! Watches who else uses a mounted volume. Pods on other nodes do not wait for an operation here,
//! so the operation gives way to them.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mounter::Session;
use sched::Owner;
use storage::volumes::send::PassSummary;
use storage::volumes::source::{Sink, Source, Stream};
use tokio::runtime::Handle;

use super::{Error, Mount};
use crate::boxed;
use crate::calls::Core;
use crate::node::Cluster;
use crate::node::volume_error::Conflict;

const INTERVAL: Duration = Duration::from_millis(250);
/// The time for this node to hear that a pod or an operation elsewhere has just ended.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);

/// The pods that do an operation no harm.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tolerance {
    Writers,
    /// They can be paused.
    LocalWriters,
    Readers,
    Nobody,
}

pub(super) struct Guard {
    pub(super) mount: Arc<Mount>,
    core: Core,
    runtime: Handle,
    tolerated: Tolerance,
    /// The first one that was seen.
    conflict: OnceLock<Conflict>,
    /// That of a [`Reader`]. A conflict unmounts it, even if the reader's client stalls.
    session: OnceLock<Session>,
}

fn conflict(
    cluster: &Cluster,
    owner: &Owner,
    tolerated: Tolerance,
    is_block: bool,
) -> Option<Conflict> {
    let Some(usage) = cluster.network_usage(owner) else { return Some(Conflict::Gone) };
    let (mut users, hash) = (usage.users, owner.hash());
    for (node, record) in cluster.nodes.iter().filter(|(node, _)| cluster.is_live(node)) {
        if node != cluster.name() && record.frozen.contains(&hash) {
            return Some(Conflict::Replacement { node: node.clone() });
        }
        // Also a pod whose app is deleted, or no longer mounts the volume.
        if tolerated == Tolerance::Nobody && record.attached.contains_key(&hash) {
            users.insert(node.clone());
        }
    }
    let disturbs = |node: &String| {
        let (is_remote, writes) = (node != cluster.name(), usage.writers.contains(node));
        match tolerated {
            // A live node needs the device, and mounting it locks a lost one out.
            _ if is_block && is_remote => cluster.is_live(node),
            Tolerance::Writers => false,
            Tolerance::LocalWriters => writes && is_remote,
            Tolerance::Readers => writes,
            Tolerance::Nobody => true,
        }
    };
    users.into_iter().find(disturbs).map(|node| Conflict::Pod { node })
}

impl Guard {
    /// Watches until it is dropped.
    pub(super) async fn new(
        core: &Core,
        mount: &Arc<Mount>,
        tolerated: Tolerance,
    ) -> Result<Arc<Self>, Error> {
        let (core, mount, runtime) = (core.clone(), mount.clone(), Handle::current());
        let (conflict, session) = Default::default();
        let guard = Arc::new(Self { mount, core, runtime, tolerated, conflict, session });
        let began = Instant::now();
        while let Some(conflict) = guard.look().await? {
            if began.elapsed() > GOSSIP_DELAY {
                return Err(conflict.into());
            }
            tokio::time::sleep(INTERVAL).await;
        }
        let weak = Arc::downgrade(&guard);
        boxed::spawn(async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let Some(guard) = weak.upgrade() else { return };
                if guard.check().await.is_err() {
                    guard.session.get().into_iter().for_each(Session::abort);
                }
            }
        });
        Ok(guard)
    }

    async fn look(&self) -> Result<Option<Conflict>, Error> {
        let (mount, tolerated) = (self.mount.clone(), self.tolerated);
        let read = move |cluster: &Cluster| {
            conflict(cluster, &mount.volume.owner, tolerated, mount.is_block())
        };
        Ok(self.core.read(read).await?)
    }

    /// Fails if there has been a conflict at any time.
    pub(super) async fn check(&self) -> Result<(), Error> {
        if let Some(conflict) = self.look().await? {
            self.conflict.get_or_init(|| conflict);
        }
        self.conflict.get().map_or(Ok(()), |conflict| Err(conflict.clone().into()))
    }

    /// The same on a thread that may block.
    pub(super) fn check_blocking(&self) -> Result<(), Error> {
        self.runtime.block_on(self.check())
    }

    /// Mounts the volume at the first call. May block.
    pub(super) fn session(&self) -> io::Result<&Session> {
        match self.session.get() {
            Some(session) => Ok(session),
            None => self.mount.session().map(|new| self.session.get_or_init(|| new)),
        }
    }
}

/// Reads a mounted volume. A stream gets its end only if there was no conflict.
pub(super) struct Reader(pub(super) Arc<Guard>);

impl Source for Reader {
    fn read(&mut self, stream: Stream, sink: &mut Sink<'_>) -> io::Result<PassSummary> {
        read_checked(sink, &mut |sink| self.0.session()?.read(stream, sink), &|| {
            self.0.check_blocking()
        })
    }
}

/// Holds back the last piece of a stream until `check` has passed. Its error explains that of
/// `read`.
pub(super) fn read_checked(
    sink: &mut Sink<'_>,
    read: &mut dyn FnMut(&mut Sink<'_>) -> io::Result<PassSummary>,
    check: &dyn Fn() -> Result<(), Error>,
) -> io::Result<PassSummary> {
    let mut last = None;
    let read = read(&mut |piece| last.replace(piece).map_or(Ok(()), &mut *sink));
    check().map_err(io::Error::other)?;
    read.and_then(|summary| last.map_or(Ok(()), sink).map(|()| summary))
}
