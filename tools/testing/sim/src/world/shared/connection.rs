//! The requests of the shipped commands, to simulated nodes. The client may die before any change.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::ErrorCode;
use client::types::{
    Conversion, ConvertVolume, CreateVolume, FilesOf, NamedVolume, PlaceVolumes, RestoreFiles,
    VolumeLocation,
};
use gossip::Record;
use rand::RngExt;
use sched::volume::{NewVolume, VolumePlacement, VolumeRecord, volume_key};
use sched::{Owner, Sched, Spec};
use volume_steps::node::admission::{self, Conflict};
use volume_steps::node::convert;
use volume_steps::node::views::{self, View};
use volume_steps::{Clock, command};

use super::{apps, handlers};
use crate::keys;
use crate::node::{AppVersion, Node};
use crate::volumes::mover::Flock as _;
use crate::volumes::tasks::{Agent, Executor, Failure, Result};
use crate::volumes::{index, places};
use crate::world::{S, World};

/// A client dies before one of this many changes.
const DIES_ONE_OF: u32 = 40;

#[derive(Clone)]
pub(super) struct Client {
    pub(super) executor: Rc<Executor<World>>,
    /// The node that relays its requests. The client is on that node's side of every partition.
    via: usize,
    /// The node that answers them.
    node: usize,
    is_dead: Rc<Cell<bool>>,
}

impl Client {
    pub(super) fn new(executor: Rc<Executor<World>>, via: usize) -> Self {
        Self { executor, via, node: via, is_dead: Rc::default() }
    }

    /// Makes a request that the node answers at once.
    pub(super) async fn call<R>(
        &self,
        act: impl FnOnce(&mut World, usize) -> Result<R>,
    ) -> Result<R> {
        self.executor.pause(self.executor.with(|world| world.vary(world.net.latency_us))).await;
        self.executor.with(|world| {
            let is_relayed = !self.is_dead.get() && world.agent(self.via).is_some();
            match is_relayed && world.connects(self.via, self.node) {
                true => act(world, self.node),
                false => Err(Failure::other(format!("no connection to n{}", self.node))),
            }
        })
    }

    pub(super) async fn read<R>(&self, read: impl FnOnce(&Node) -> R) -> Result<R> {
        self.call(|world, node| Ok(read(world.running(node)?))).await
    }

    /// Before a change, the client may stall, or die with this coverage mark.
    async fn hesitate(&self, death: &'static str) -> Result<()> {
        let pause_us = self.executor.with(|world| {
            if !world.calm && world.rng.random_ratio(1, DIES_ONE_OF) {
                world.marks.hit(death);
                self.is_dead.set(true);
            }
            let is_slow = !world.calm && world.rng.random_ratio(1, 30);
            world.rng.random_range(S / 100..if is_slow { 10 * S } else { S / 5 })
        });
        self.executor.pause(pause_us).await;
        self.read(|_| ()).await
    }

    /// Makes a request that takes the node some time.
    async fn request<T: 'static, H: Future<Output = Result<T>> + 'static>(
        &self,
        owner: &Owner,
        handler: impl FnOnce(Agent<World>, Owner) -> H,
    ) -> Result<T> {
        self.hesitate("client died").await?;
        self.executor.request((self.via, self.node), |agent| handler(agent, owner.clone())).await
    }

    pub(super) async fn submit_app(&self, version: AppVersion) -> Result<()> {
        self.hesitate("client died").await?;
        self.executor.with(|world| world.submit_app(self.node, version));
        Ok(())
    }
}

impl Clock for Client {
    fn now(&self) -> Instant {
        self.executor.now()
    }

    fn wall_ms(&self) -> u64 {
        self.executor.with(|world| world.now_ms())
    }

    async fn sleep(&self, duration: Duration) {
        self.executor.pause(duration.as_micros() as u64).await;
    }
}

impl command::Api for Client {
    type Error = Failure;

    fn code_of(error: &Failure) -> Option<ErrorCode> {
        error.0
    }

    fn explain(cause: Failure, consequence: command::Error) -> Failure {
        Failure(cause.0, format!("{consequence}: {cause}"))
    }

    fn note(&self, text: String) {
        self.executor.with(|world| world.log(self.via, || format!("client: {text}")));
    }

    fn sign(&self, rev: u64, key: &str, last: Option<&Record>, body: Vec<u8>) -> Result<Record> {
        let (writer, previous) = (keys::OPERATOR.into(), last.map_or(0, |last| last.hash));
        Ok(keys::sign(Record::new(key, rev, self.wall_ms(), writer, previous, Some(body.into()))))
    }

    async fn connect(&self, node: &str) -> Result<Self> {
        Ok(Self { node: index(node), ..self.clone() })
    }

    async fn other_live_node(&self, node: &str) -> Result<Option<Self>> {
        match self.read(|agent| node != agent.sched.node() && agent.is_live(node)).await? {
            true => self.connect(node).await.map(Some),
            false => Ok(None),
        }
    }

    async fn signed_record(&self, key: &str) -> Result<Option<Record>> {
        self.read(|agent| agent.gossip.get(key)).await
    }

    async fn submit_record(&self, record: &Record) -> Result<()> {
        self.hesitate("client died before signing").await?;
        self.call(|world, node| world.submit_record(node, record)).await
    }

    async fn volume(&self, owner: &Owner) -> Result<Option<NamedVolume>> {
        let describe = |agent: &Node| {
            let record = agent.sched.volume_record(owner).filter(|record| !record.deleted)?;
            Some(views::named_volume(agent, owner, record))
        };
        self.read(describe).await
    }

    async fn files_of(&self, owner: &Owner) -> Result<FilesOf> {
        self.read(|agent| views::files_of(agent, owner)).await
    }

    async fn place(&self, wanted: &PlaceVolumes) -> Result<Vec<VolumeLocation>> {
        let specs =
            Vec::from_iter(wanted.apps.iter().map(|app| {
                AppVersion { text: app.document.clone(), ..AppVersion::default() }.spec()
            }));
        let volumes = Vec::from_iter(wanted.volumes.iter().map(|it| NewVolume {
            owner: Owner::named(&it.namespace, &it.name),
            size_bytes: it.size_bytes,
            class: None,
            replace: it.replace,
            is_replicated: it.replicated,
        }));
        let place = |agent: &Node| {
            agent
                .sched
                .place_volumes(&specs, &volumes, wanted.node.as_deref())
                .map_err(Failure::other)
        };
        let location = |VolumePlacement { owner, node, epoch }| VolumeLocation {
            namespace: owner.namespace,
            name: owner.app,
            node,
            epoch,
        };
        Ok(self.read(place).await??.into_iter().map(location).collect())
    }

    async fn create(
        &self,
        volumes: Vec<(String, Owner, CreateVolume)>,
    ) -> Result<Vec<Result<u64>>> {
        self.hesitate("client died").await?;
        let (mut answers, mut epochs) = (Vec::new(), Vec::new());
        for (node, owner, request) in volumes {
            let create = move |agent| handlers::create(agent, owner, request);
            answers.push(self.executor.request((self.via, index(&node)), create));
        }
        for answer in answers {
            epochs.push(answer.await);
        }
        Ok(epochs)
    }

    async fn has_retained(&self, owner: &Owner) -> Result<bool> {
        let retained =
            self.call(|world, node| Ok(places(owner).all_retained(&world.store(node).disk)));
        Ok(!retained.await?.is_empty())
    }

    async fn restore(&self, owner: &Owner, source: &RestoreFiles) -> Result<u64> {
        self.request(owner, |agent, owner| handlers::restore(agent, owner, source.kept.clone()))
            .await
    }

    async fn convert(&self, owner: &Owner, to: &ConvertVolume) -> Result<Conversion> {
        let bytes = to.replicated_bytes;
        let handler = move |agent: Agent<World>, owner: Owner| async move {
            convert::convert(&agent, &owner, bytes).await
        };
        self.request(owner, handler).await
    }

    async fn delete(&self, owner: &Owner, now: bool) -> Result<()> {
        self.request(owner, |agent, owner| handlers::delete(agent, owner, now)).await
    }
}

impl View for Node {
    fn sched(&self) -> &Sched {
        &self.sched
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    fn is_live(&self, node: &str) -> bool {
        node == self.sched.node() || self.gossip.member(node).is_some_and(|it| it.state.is_live())
    }

    fn has_joined(&self) -> bool {
        self.has_joined
    }

    fn is_stopped(&self, app: &Spec) -> bool {
        self.sched.status(&app.namespace, &app.app).is_some_and(|status| status.stopped)
    }

    fn has_pods(&self, owner: &Owner) -> bool {
        let users = self.sched.volume_users(owner);
        users.flat_map(|it| self.sched.claims_of(&it.namespace, &it.app, None)).any(|it| it.holds())
    }

    fn revision(&self, key: &str) -> Option<u64> {
        self.gossip.get(key).map(|record| record.rev)
    }
}

impl World {
    fn submit_record(&mut self, node: usize, signed: &Record) -> Result<()> {
        let owner = self.owners().into_iter().find(|owner| *volume_key(owner) == *signed.key);
        let owner = owner.expect("commands sign only the records of volumes");
        let body = signed.body.as_deref().unwrap_or_default();
        let (record, agent) =
            (VolumeRecord::decode(body).map_err(Failure::other)?, self.running(node)?);
        let stored = agent.gossip.version(&signed.key).map(|known| known.rev);
        admission::check_record(&agent.sched, &owner, (&record, signed.rev), stored).map_err(
            |it| {
                let is_stale = matches!(it, Conflict::StaleEpoch { .. } | Conflict::StaleRevision);
                Failure(is_stale.then_some(ErrorCode::StaleRevision), format!("{owner}: {it:?}"))
            },
        )?;
        let before = agent.sched.volume_record(&owner).cloned().unwrap_or_default();
        if self.shared.signatures.insert(signed.hash) {
            self.log(node, || format!("sign {owner} at {}: {record:?}", signed.rev));
            self.note_signature(&owner, &before, &record);
        }
        self.drive(node, |agent, now, wall, out| agent.hand_in(now, wall, signed.clone(), out));
        // A node answers once the record is durable. Directories are shown not to rely on that.
        if owner == apps::replicable() && (self.machines[node].disk_slow || !self.has_power(node)) {
            return Err(Failure::other("the record was not written in time"));
        }
        Ok(())
    }

    pub(super) fn submit_app(&mut self, via: usize, mut version: AppVersion) {
        if version.app == apps::DATABASE {
            version.files.clone_from(&self.shared.files);
        }
        let AppVersion { text, stopped, deleted, .. } = &version;
        self.log(via, || format!("submit {:?} {}", (stopped, deleted), text.replace('\n', " ")));
        self.drive(via, |agent, now, wall, effects| {
            agent.submit(now, wall, &version, effects);
        });
    }
}
