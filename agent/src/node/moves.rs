//! Files of slots: what [`Slots`] decides is carried to the threads that move files, to pods and to the flock.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::types::FilesOf;
use gossip::Gossip;
use sched::Sched;
use sched::spec::Demand;
use storage::volumes::mark::{Mark, Places};
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::{self, Due, Files, Slots, View};
use storage::volumes::{self, Owner};
use storage::{disk, reserve};
use tokio::sync::oneshot;

use super::pods::Local;
use super::{ExecRequest, ExecSession, Node};
use crate::moves::{Copy, MOVES_MAX, Order, What};

/// What the machine's alert of a full disk is about.
const DISK: &str = "disk";

pub(super) use storage::volumes::slots::LocalVolume;

/// A move that has begun.
#[derive(Debug)]
pub(crate) struct Begun {
    pub(crate) to: String,
    pub(crate) api: std::net::SocketAddr,
    /// The one that the files have there.
    pub(crate) epoch: u64,
    pub(crate) places: Places,
}

/// A copy that has begun.
#[derive(Debug)]
pub(crate) struct Copying {
    /// Where the other node takes it; none for a directory.
    pub(crate) api: Option<std::net::SocketAddr>,
    pub(crate) epoch: u64,
    /// Whether a pod writes the files.
    pub(crate) runs: bool,
    /// Its cgroup, where the machine has cgroups.
    pub(crate) cgroup: Option<PathBuf>,
}

/// Files on their way.
#[derive(Default)]
pub(super) struct Moves {
    slots: slots::Moves,
    /// Told when the pod of a slot that moves has ended.
    still: BTreeMap<u64, oneshot::Sender<()>>,
}

/// What an earlier agent left.
pub(super) fn found(state: &Path) -> Files {
    slots::found(volumes::list(state).into_iter().map(|data| (data.owner, data.mark)))
}

/// The node as what decides about its files sees it.
struct Seen<'a> {
    name: &'a str,
    sched: &'a Sched,
    gossip: &'a Gossip,
    local: &'a BTreeMap<String, Local>,
    now_us: u64,
    now_ms: u64,
}

impl View for Seen<'_> {
    fn sched(&self) -> &Sched {
        self.sched
    }

    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn is_live(&self, node: &str) -> bool {
        node == self.name || self.gossip.member(node).is_some_and(|m| m.state.is_live())
    }

    fn pod(&self, owner: &Owner) -> Option<bool> {
        let mut locals = self.local.values();
        locals.find(|l| Owner::of(l.record()) == *owner).map(|local| local.ready)
    }
}

impl Node {
    fn view(&self) -> Seen<'_> {
        Seen {
            name: &self.config.name,
            sched: &self.sched,
            gossip: self.driver.gossip(),
            local: &self.local,
            now_us: self.clock.now_us(),
            now_ms: self.clock.wall_ms(),
        }
    }

    /// What decides about files here, and what it sees.
    fn slots(&mut self) -> (Slots<'_>, Seen<'_>) {
        let Self { files, moves, config, sched, driver, local, clock, .. } = self;
        let slots = Slots { name: &config.name, files, moves: &mut moves.slots };
        let (name, gossip) = (config.name.as_str(), driver.gossip());
        let (now_us, now_ms) = (clock.now_us(), clock.wall_ms());
        (slots, Seen { name, sched, gossip, local, now_us, now_ms })
    }

    /// Files from which nothing is started here any more, and where they are.
    pub(super) fn old_copies(&self) -> (Vec<u64>, Vec<String>) {
        slots::old_copies(&self.files)
    }

    /// A full disk is a condition of its node.
    fn watch_disk(&mut self) {
        let Ok(room) = disk::file_system(&self.config.state) else { return };
        match reserve::condition(&room, self.machine.is_alerted(DISK)) {
            Some(full) => self.machine.alert(DISK, full),
            None => self.machine.unalert(DISK),
        }
    }

    /// Under which epoch a claim's files are its slot's own. Before the first byte is written others know where the slot runs from
    /// now on.
    ///
    /// # Errors
    /// They are on their way to another node.
    pub(super) fn files_for(&mut self, claim: &sched::Claim) -> Result<u64, String> {
        if !claim.spec.has_data() {
            return Ok(0);
        }
        let epoch = self.slots().0.files_for(claim)?;
        self.publish();
        Ok(epoch)
    }

    /// The files of a slot are to go: from now on it may run elsewhere, empty.
    ///
    /// # Errors
    /// Something still uses them, or will.
    pub(crate) fn give_up_data(&mut self, owner: &Owner) -> Result<Places, String> {
        let (mut slots, seen) = self.slots();
        slots.give_up(owner, &seen)?;
        self.publish();
        Ok(owner.places(&self.config.state))
    }

    /// An operator, or a drain, wants files elsewhere.
    ///
    /// # Errors
    /// There are none here, they are on their way already, or nobody can take them.
    pub(crate) fn order_move(&mut self, owner: &Owner, to: Option<&str>) -> Result<String, String> {
        let (mut slots, seen) = self.slots();
        let to = slots.order_move(owner, to, &seen)?;
        self.order(owner, What::Move { to: to.clone() })?;
        Ok(to)
    }

    /// Files, or one volume of them, are to be copied to another node, or to a directory of the host that is granted.
    ///
    /// # Errors
    /// Why there can be none, and what to do.
    pub(crate) fn order_copy(&mut self, owner: &Owner, copy: Copy) -> Result<(), String> {
        let to = copy.to.as_str();
        if to.starts_with('/') {
            let needed = Demand::HostPath(to.to_owned());
            if !needed.met(&self.features) {
                let name = &self.config.name;
                return Err(format!("{name} does not grant {needed}: {}", needed.fix()));
            }
        } else if to != self.config.name {
            self.api_of(to)?;
        }
        self.slots().0.order_copy(owner, to)?;
        self.order(owner, What::Copy(copy))
    }

    fn order(&mut self, owner: &Owner, what: What) -> Result<(), String> {
        let sent = self.channels.moves.try_send(Order { owner: owner.clone(), what });
        sent.map_err(|_| {
            self.slots().0.cancel(owner);
            format!("{MOVES_MAX} orders wait on {}, no more", self.config.name)
        })
    }

    /// A copy's turn has come.
    pub(crate) fn begin_copy(&self, owner: &Owner, to: &str) -> Result<Copying, String> {
        let epoch = self.files.get(&owner.hash()).ok_or("its files are gone")?.epoch;
        let api = if to.starts_with('/') { None } else { Some(self.api_of(to)?) };
        let claim = self.claim_of(owner);
        let cgroup = claim.as_ref().zip(self.cgroup.as_ref()).map(|(claim, own)| own.pod(claim));
        Ok(Copying { api, epoch, runs: claim.is_some(), cgroup })
    }

    fn claim_of(&self, owner: &Owner) -> Option<String> {
        let mut locals = self.local.iter();
        locals.find(|(_, l)| Owner::of(l.record()) == *owner).map(|(id, _)| id.clone())
    }

    /// Starts the program that makes a volume ready to be copied, in the first container that has the volume.
    pub(crate) fn run_before_copy(
        &mut self,
        owner: &Owner,
        volume: &str,
        argv: Vec<String>,
        stdio: [OwnedFd; 3],
    ) -> Result<ExecSession, String> {
        let spec = self.sched.spec_of(&owner.namespace, &owner.app).ok_or("its app is gone")?;
        let has = |c: &&sched::spec::Container| c.mounts.iter().any(|m| m.volume == volume);
        let container = spec.containers.iter().find(has).map(|c| c.name.clone());
        self.exec(ExecRequest {
            pod: format!("{}.{}", owner.app, owner.slot),
            namespace: owner.namespace.clone(),
            container: Some(container.ok_or("no container has the volume")?),
            argv,
            env: Vec::new(),
            stdio: Some(stdio),
            size: None,
            user: String::new(),
            workdir: String::new(),
        })
    }

    /// A volume was copied, or could not be: its pod says so until a copy succeeds.
    pub(crate) fn copied(&mut self, owner: &Owner, volume: &str, result: Result<LastCopy, String>) {
        let now_us = self.clock.now_us();
        let text = self.slots().0.copied(owner, volume, result, now_us);
        if let Some(claim) = self.claim_of(owner) {
            self.note(&claim, format!("copy {volume}"), text);
        }
    }

    /// A pod ended because another node has its slot.
    pub(super) fn ended_as_double(&mut self, record: &sched::ClaimRecord) {
        let (mut slots, seen) = self.slots();
        if let Some(order) = slots.ended_as_double(record, &seen) {
            self.publish();
            // Refused, an operator has to choose between the two.
            let _ = self.channels.moves.try_send(order);
        }
    }

    /// A move's turn has come. Whom it goes to may have changed since.
    pub(crate) fn begin_move(&mut self, owner: &Owner, to: &str) -> Result<Begun, String> {
        let api = self.api_of(to)?;
        let (mut slots, seen) = self.slots();
        let (to, epoch) = slots.begin_move(owner, to, &seen)?;
        self.event(format!("volume/{owner}"), format!("its files are copied to {to}"));
        Ok(Begun { to, api, epoch, places: owner.places(&self.config.state) })
    }

    /// How far a move is, for people.
    pub(crate) fn move_said(&mut self, owner: &Owner, said: String) {
        self.slots().0.say(owner, said);
    }

    /// The pod of a slot has to end, so that its files stand still; the answer comes when it has.
    pub(crate) fn end_for_move(&mut self, owner: &Owner) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        match self.claim_of(owner) {
            Some(claim) if self.slots().0.end_pod(owner, &claim) => {
                self.moves.still.insert(owner.hash(), sender);
                self.sched_step(sched::Input::Leave { claim: &claim });
            }
            // The move was cancelled and the pod goes on writing: dropping the sender fails it.
            Some(_) => {}
            None => super::reply(sender, ()),
        }
        receiver
    }

    /// A pod has ended; true where that was for a move, which says when its slot is free.
    pub(super) fn ended_for_move(&mut self, claim: &str) -> bool {
        let Some(slot) = self.moves.slots.pod_ended(claim) else { return false };
        if let Some(ended) = self.moves.still.remove(&slot) {
            let _ = ended.send(());
        }
        true
    }

    /// The mark on this node's disk says that another node has the files.
    pub(crate) fn handed_over(&mut self, owner: &Owner, to: &str, epoch: u64) {
        self.slots().0.handed_over(owner, to, epoch);
        self.publish();
    }

    /// A move is over, well or not: the slot is free.
    pub(crate) fn end_move(&mut self, owner: &Owner, result: Result<String, String>) {
        self.moves.still.remove(&owner.hash());
        let now_us = self.clock.now_us();
        let ended = self.slots().0.end_move(owner, result, now_us);
        let Some((said, claim)) = ended else { return };
        self.event(format!("volume/{owner}"), said);
        if let Some(claim) = claim.filter(|claim| !self.local.contains_key(claim)) {
            let observed = sched::PodObservation::Gone;
            self.sched_step(sched::Input::Pod { claim: &claim, observed });
        }
    }

    /// What is being done with files here or what is wrong with them, and why the last try to move others failed, for people.
    pub(crate) fn move_words(&self) -> (BTreeMap<u64, String>, BTreeMap<u64, String>) {
        self.moves.slots.words(&self.config.name, &self.files, &self.view())
    }

    /// Another node wants to hand over files of a slot.
    ///
    /// # Errors
    /// It does not have the newest, or the slot runs here.
    pub(crate) fn expect_files(
        &mut self,
        owner: &Owner,
        from: &str,
        epoch: u64,
        copy: bool,
    ) -> Result<(Places, Arc<sched::Spec>), String> {
        let (namespace, app) = (&owner.namespace, &owner.app);
        let spec = self.sched.spec_of(namespace, app).cloned();
        let (mut slots, seen) = self.slots();
        slots.expect(owner, (from, epoch), copy, &seen)?;
        let spec = spec.ok_or_else(|| format!("no app {namespace}/{app} is known here"))?;
        // Its images come meanwhile.
        let images: Vec<String> = spec
            .containers
            .iter()
            .filter(|c| c.exec.is_none())
            .map(|c| pods::plan::Plan::digest_of(&c.image).to_owned())
            .filter(|digest| !copy && !self.copies.contains(digest))
            .collect();
        for digest in images {
            self.fetch(digest);
        }
        Ok((owner.places(&self.config.state), Arc::new(spec)))
    }

    /// Where files of a slot arrive, if it is this node that sends them; and their epoch.
    pub(crate) fn arriving_from(&self, owner: &Owner, from: &str) -> Option<(Places, u64)> {
        Some((owner.places(&self.config.state), self.moves.slots.arriving_from(owner, from)?))
    }

    /// Files that came from another node are this one's now.
    pub(crate) fn files_taken(&mut self, owner: &Owner, mark: Mark) {
        if self.slots().0.taken(owner, mark) {
            let name = &self.config.name;
            self.event(format!("volume/{owner}"), format!("{name} has its files now"));
            self.publish();
            self.pump();
        }
    }

    /// Has done what is due for files here.
    pub(super) fn moves_tick(&mut self, now_us: u64) {
        self.watch_disk();
        if !self.machine.shutdown.serves() || self.machine.in_maintenance() {
            return;
        }
        let drains = self.machine.availability == sched::record::DRAIN;
        let (mut slots, seen) = self.slots();
        let due = slots.tick(drains, &Seen { now_us, ..seen });
        for due in due {
            match due {
                // Refused, it comes again with the next look, or with the next agent.
                Due::Order(order) => drop(self.channels.moves.try_send(order)),
                Due::Move(owner) => {
                    if let Err(reason) = self.order_move(&owner, None) {
                        self.slots().0.put_off(&owner, reason.clone(), now_us);
                        self.event(format!("volume/{owner}"), format!("it cannot leave: {reason}"));
                    }
                }
                Due::Copy(owner, copy) => {
                    let ordered = copy.and_then(|copy| {
                        let volume = copy.volume.clone().unwrap_or_default();
                        self.order_copy(&owner, copy).map_err(|reason| (volume, reason))
                    });
                    if let Err((volume, reason)) = ordered {
                        self.copied(&owner, &volume, Err(reason));
                    }
                }
            }
        }
    }

    /// A node says that it has nothing of what was moved there.
    pub(crate) fn not_taken(&mut self, owner: &Owner, to: &str) {
        let (mut slots, seen) = self.slots();
        if let Some(order) = slots.not_taken(owner, to, &seen) {
            self.publish();
            // Refused, it comes again with the next agent.
            let _ = self.channels.moves.try_send(order);
        }
    }

    /// Old copies of these slots' files are kept here.
    pub(crate) fn found_old(&mut self, owners: Vec<Owner>) {
        self.slots().0.remember_old(owners);
    }

    /// The slots of running apps whose files would be lost with a node.
    pub(crate) fn files_only_on(&self, node: &str) -> Vec<FilesOf> {
        let mut only = Vec::new();
        for (namespace, app) in self.specs.keys() {
            let spec = self.sched.spec_of(namespace, app).filter(|spec| spec.has_data());
            for slot in 0..spec.map_or(0, |spec| spec.replicas) {
                if self.sched.files_from(node, (namespace, app), slot).is_ok() {
                    let (namespace, app) = (namespace.clone(), app.clone());
                    only.push(self.files_of(&Owner { namespace, app, slot }));
                }
            }
        }
        only
    }

    /// Which nodes have files of a slot, dead ones too.
    pub(crate) fn files_of(&self, owner: &Owner) -> FilesOf {
        let Owner { namespace, app, slot } = owner.clone();
        let holders = self.sched.holders((&namespace, &app), slot);
        let nodes = holders.map(|(node, files)| (node.to_owned(), files.epoch)).collect();
        let newest = self.sched.newest_files(&namespace, &app, slot);
        FilesOf { namespace, app, slot, newest, nodes }
    }

    /// An operator wants a slot to go on with files that this node has kept.
    ///
    /// # Errors
    /// It runs here, with others.
    pub(crate) fn restore_files(&self, owner: &Owner) -> Result<(Places, u64), String> {
        Ok((owner.places(&self.config.state), self.moves.slots.restore(owner, &self.view())?))
    }
}
