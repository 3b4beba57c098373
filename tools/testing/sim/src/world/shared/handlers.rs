//! The disk work of operators' requests, and the faults that are aimed at it.

use client::ErrorCode;
use client::types::CreateVolume;
use events::Event;
use rand::RngExt;
use sched::volume::{Creation, VolumeError};
use sched::{Input, Owner};
use storage::volumes::mark::{self, Mark};
use storage::volumes::retention::{Conversion, History};
use volume_steps::Clock as _;
use volume_steps::node::convert::{self, Converter, Obstacle};
use volume_steps::node::files::{self, Files as _};

use super::ledger::{counter, counter_file};
use super::{apps, replicas};
use crate::node::InjectedBug;
use crate::options::Fault;
use crate::volumes::mover::Flock as _;
use crate::volumes::tasks::{Agent, Failure, POLL_US, Result};
use crate::volumes::{self, name, places};
use crate::world::{S, World};

/// The duration of a restore or a conversion.
const COPY_US: u64 = S / 2;

pub(super) async fn create(
    agent: Agent<World>,
    owner: Owner,
    request: CreateVolume,
) -> Result<u64> {
    let (owner, at_ms) = (&owner, agent.wall_ms());
    let record =
        agent.act(|world, node| Ok(world.running(node)?.sched.volume_record(owner).cloned()))?;
    if !request.abandon && record.is_some_and(|record| !record.deleted) {
        return Err(Failure(Some(ErrorCode::Conflict), format!("{owner} exists")));
    }
    if agent.executor.with(|world| world.has_founded_own_flock(agent.node, owner)) {
        return Err(Failure(Some(ErrorCode::Unavailable), "the operator misses a node".into()));
    }
    agent.lock(owner, "being created").await?;
    agent.executor.with(|world| world.begin_poll(agent.node, owner, request.abandon));
    let created = loop {
        agent.take(2 * POLL_US).await;
        match agent.act(|world, node| world.granted_epoch(node, owner)) {
            Ok(None) => {}
            Ok(Some(epoch)) => {
                break agent.act(|world, node| world.create(node, owner, &request, (epoch, at_ms)));
            }
            Err(refusal) => break Err(refusal),
        }
    };
    agent.unlock(owner, None).await.and(created)
}

pub(super) async fn restore(
    agent: Agent<World>,
    owner: Owner,
    kept: Option<String>,
) -> Result<u64> {
    let (agent, owner) = (&agent, &owner);
    let work = move |epoch| async move {
        agent.take(COPY_US).await;
        agent.act(|world, node| {
            world.give_up(owner, epoch);
            world.threaten(node);
            let disk = &world.store(node).disk;
            let mark = mark::restore(disk, &places(owner), kept.as_deref(), epoch, world.now_ms())?;
            world.marks.hit("volume restored");
            Ok(mark)
        })
    };
    let event = Event::VolumeReceived { pod: owner.to_string(), node: name(agent.node) };
    files::replace(agent, owner, ("being restored", event), work).await
}

pub(super) async fn delete(agent: Agent<World>, owner: Owner, now: bool) -> Result<()> {
    let (record, now_ms) = agent.act(|world, node| {
        world.decide(node, |slots, view| slots.give_up(&owner, view))??;
        world.log(node, || format!("deletes its copy of {owner}"));
        Ok((world.running(node)?.sched.volume_record(&owner).cloned(), world.now_ms()))
    })?;
    agent.lock(&owner, "being deleted").await?;
    let deletion = agent.on_disk(&owner, move |disk, places| {
        files::delete(disk, places, record.as_ref(), now, now_ms)
    });
    deletion.await??;
    agent.unlock(&owner, None).await
}

impl Converter for Agent<World> {
    async fn obstacle(&self, owner: &Owner, replicates: bool) -> Result<Option<Obstacle>> {
        self.act(|world, node| Ok(convert::obstacle(world.running(node)?, owner, replicates)))
    }

    async fn replicate(&self, owner: &Owner, epoch: u64, bytes: u64) -> Result<u64> {
        let content = self.act(|world, node| {
            let store = world.store(node);
            let mark = store.mark(owner).ok_or_else(|| Failure::other("no directory"))?;
            let missed = u64::from(world.bug() == Some(InjectedBug::Conversion));
            Ok((mark.history.began_ms, counter(&store.disk, owner).saturating_sub(missed)))
        })?;
        self.convert_slowly().await;
        self.act(|world, node| Ok(world.create_set(node, (epoch, bytes), content)))
    }

    async fn unreplicate(&self, owner: &Owner, epoch: u64) -> Result<Mark> {
        let set = self.act(|world, node| world.current_set(node))?;
        let from_epoch =
            self.act(|world, node| Ok(world.running(node)?.sched.signed_epoch(owner)))?;
        let _mount = self.act(|world, node| Ok(world.request_mount(node, set)))?;
        let deadline_ms = self.wall_ms() + replicas::PROMOTION_US / 1000;
        let read = || self.act(|world, node| world.read_copy(node, set));
        while read().is_err() && self.wall_ms() < deadline_ms {
            self.take(replicas::TICK_US).await;
        }
        let (history, value) = read()?;
        self.convert_slowly().await;
        read()?;
        self.act(|world, node| {
            world.threaten(node);
            let (disk, since_ms) = (&world.store(node).disk, world.now_ms());
            let staged = std::path::PathBuf::from(format!("/state/staging/{since_ms}"));
            volumes::write(disk, &staged.join(counter_file(owner, value)), &value.to_string())?;
            let conversion = Some(Conversion { from_epoch, epoch, node: name(node) });
            let history = History { conversion, ..History::begin(history) };
            let mark = Mark { epoch, since_ms, history, ..Mark::default() };
            mark::install(disk, &places(owner), &staged, &mark)?;
            Ok(mark)
        })
    }
}

impl Agent<World> {
    /// Lets the time of a conversion's copy pass. Now and then somebody starts the app meanwhile.
    async fn convert_slowly(&self) {
        self.executor.with(|world| {
            let app = world.agent(self.node).and_then(|agent| apps::deployed_store(&agent.sched));
            if let Some(app) = app.filter(|_| !world.calm && world.rng.random_ratio(1, 5)) {
                world.marks.hit("app started during a conversion");
                world.submit_app(self.node, app);
            }
        });
        self.take(COPY_US).await;
    }
}

impl World {
    /// Whether neither this node nor any member that it knows has heard of a node with the volume.
    /// No vote can find that volume (ADR 024), so the operator waits for `node ls` to be complete.
    fn has_founded_own_flock(&self, node: usize, owner: &Owner) -> bool {
        let knows = |node: usize, other: usize| {
            let agent = self.machines[node].node.as_ref();
            node == other || agent.is_none_or(|agent| agent.gossip.member(&name(other)).is_some())
        };
        let flock = (0..self.machines.len()).filter(|other| knows(node, *other));
        let is_unknown = |holder: usize| !flock.clone().any(|member| knows(member, holder));
        self.live_copies(owner).iter().any(|(holder, _)| is_unknown(*holder))
    }

    fn begin_poll(&mut self, node: usize, owner: &Owner, abandon: bool) {
        for (rival, machine) in self.machines.iter().enumerate() {
            let creation = machine.node.as_ref().and_then(|agent| agent.sched.creation(owner));
            if matches!(creation, Some(Creation::Pending | Creation::Granted { .. })) {
                let is_split = self.net.side[rival] != self.net.side[node];
                self.marks.hit(if is_split { "race across a partition" } else { "race" });
            }
        }
        self.log(node, || format!("polls for {owner} (abandon: {abandon})"));
        self.feed(node, Input::CreateVolume { owner, abandon });
    }

    /// `None` while the poll goes on.
    fn granted_epoch(&mut self, node: usize, owner: &Owner) -> Result<Option<u64>> {
        let sched = &self.running(node)?.sched;
        let error = match sched.creation(owner).cloned() {
            Some(Creation::Pending) => {
                let is_hasty = self.bug() == Some(InjectedBug::Grant);
                return Ok(is_hasty.then(|| sched.signed_epoch(owner).max(1)));
            }
            Some(Creation::Granted { epoch }) => return Ok(Some(epoch)),
            Some(Creation::Refused(error)) => error,
            None => VolumeError::Exists { owner: owner.clone(), node: name(node) },
        };
        self.feed(node, Input::EndCreation { owner });
        let (mark, code) = match error {
            VolumeError::Exists { .. } => ("refused: exists", ErrorCode::Conflict),
            VolumeError::Contended { .. } => ("refused: contended", ErrorCode::Conflict),
            _ => ("refused: no majority", ErrorCode::Unavailable),
        };
        self.marks.hit(mark);
        Err(Failure(Some(code), error.to_string()))
    }

    fn create(
        &mut self,
        node: usize,
        owner: &Owner,
        request: &CreateVolume,
        (epoch, mut began_ms): (u64, u64),
    ) -> Result<u64> {
        let CreateVolume { size_bytes: bytes, retain_ms, abandon, .. } = *request;
        let is_split = self.net.side.iter().any(|side| *side != self.net.side[node]);
        // An abandonment also gives up a creation that was requested before it, but is slow.
        if abandon {
            self.give_up(owner, epoch);
            began_ms = self.now_ms();
        }
        self.threaten(node);
        let (history, since_ms) = (History::begin(began_ms), self.now_ms());
        let new = Mark { epoch, bytes, retain_ms, history, since_ms, ..Mark::default() };
        let mark = mark::create(&self.store(node).disk, &places(owner), new, |_| Ok(()))?;
        let epoch = mark.epoch;
        self.marks.hit(match (abandon, epoch) {
            (true, _) => "volume abandoned",
            (false, 2..) => "volume created again",
            (false, _) if is_split => "volume created during a partition",
            (false, _) => "volume created",
        });
        let is_ambushed = self.has_power(node) && !self.calm && self.rng.random_ratio(1, 10);
        if is_ambushed {
            self.isolate(node);
        }
        self.received(node, owner, mark);
        if is_ambushed {
            // The worst moment: the voters know only the intent, and may lose their logs' tails.
            self.marks.hit("creator isolated before it announced the volume");
            let fault = [Fault::Crash, Fault::MassCrash, Fault::Blackout];
            let fault = fault[self.rng.random_range(0..fault.len())];
            self.inject(fault);
            self.create_elsewhere(node, owner);
        }
        Ok(epoch)
    }
}
