//! The shipped [`Membership`] on a simulated machine.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use replication::register::{Body, Message};
use replication::{Action, Device, Layout, Replica, ReplicaReport};
use volume_steps::node::admission::check_invitation;
use volume_steps::node::member::{Envelope, Error, Machine, MemberFile, Membership, Next};
use volume_steps::node::views::{self, FlockView};

use super::{MemberState, apps};
use crate::volumes::mover::Flock as _;
use crate::volumes::{index, name};
use crate::world::World;

struct Shell<'a> {
    world: &'a mut World,
    node: usize,
    set: u64,
}

impl World {
    /// Gives a member its turn, if that is due or it has mail.
    pub(super) fn run_member(&mut self, node: usize, set: u64) {
        let (now, life, runs) = (self.now, self.store(node).life, self.agent(node).is_some());
        let mut shell = Shell { world: self, node, set };
        let mail = Vec::from_iter(shell.member().mail.extract_if(.., |(at_us, ..)| *at_us <= now));
        let mail =
            Vec::from_iter(mail.into_iter().filter_map(|(_, from, it)| shell.admit(from, it)));
        let member = shell.member();
        member.thread.take_if(|(born, ..)| *born != life);
        if !runs
            || member.thread.as_ref().is_some_and(|(.., at_us)| now < *at_us && mail.is_empty())
        {
            return;
        }
        let membership = member.thread.take().map(|(_, membership, _)| membership);
        let membership = membership.or_else(|| Membership::new(set, member.file.clone()?));
        let Some(mut membership) = membership else { return };
        if let Next::Pause(pause) = membership.turn(&mut shell, mail) {
            shell.member().thread = Some((life, membership, now + pause.as_micros() as u64));
        }
    }
}

impl Shell<'_> {
    fn member(&mut self) -> &mut MemberState {
        &mut self.world.set(self.set).members[self.node]
    }

    /// Receives a message. An invitation creates the membership.
    fn admit(&mut self, from: usize, envelope: Envelope) -> Option<(String, Message)> {
        let (owner, from, agent) = (envelope.owner(), name(from), self.world.agent(self.node)?);
        let message = envelope.message?;
        if message.body == Body::Invite {
            let epoch = check_invitation(&agent.sched, owner.clone(), self.set, &from).ok()?;
            let (me, layout) = (self.world.new_member(self.node), message.layout.clone());
            self.member().file.get_or_insert(MemberFile::new(
                (&owner, epoch),
                Vec::new(),
                me,
                layout,
            ));
        }
        Some((from, message))
    }

    /// Fails without power, which is cut before one of so many such operations.
    fn risk(&mut self, one_of: u32) -> io::Result<()> {
        let Self { world, node, .. } = self;
        if world.has_power(*node) && !world.calm && world.rng.random_ratio(1, one_of) {
            world.store(*node).disk.cut_at(0);
        }
        if world.has_power(*node) { Ok(()) } else { Err(io::ErrorKind::NotConnected.into()) }
    }
}

impl Machine for Shell<'_> {
    fn elapsed(&self) -> Duration {
        Duration::from_micros(self.world.local_us(self.node))
    }

    fn wall_ms(&self) -> u64 {
        self.world.wall_ms(self.node)
    }

    fn view(&mut self, layout: &Layout, may_skip: bool) -> Option<FlockView> {
        let agent =
            self.world.agent(self.node).filter(|_| !may_skip || self.world.host.is_none())?;
        Some(views::flock(agent, &apps::replicable(), self.set, layout))
    }

    fn is_wanted(&self) -> bool {
        Rc::strong_count(&self.world.shared.sets[&self.set].members[self.node].mounts) > 1
    }

    fn observe(&mut self) -> Result<Device, Error> {
        Ok(self.world.set(self.set).drbd.machines[self.node].device())
    }

    fn act(&mut self, action: Action, replica: &Replica, _: &Device) -> Result<(), Error> {
        let (node, set, failed) = (self.node, self.set, Error::of::<io::Error>("change the copy"));
        let resource = self.observe()?.resource;
        if action == Action::Down && resource.is_none() {
            return Ok(());
        }
        self.risk(500).map_err(&failed)?;
        self.world.log(node, || format!("set {set}: {action:?}"));
        if action == Action::Down && resource.is_some_and(|it| it.open_bytes > 0) {
            let pods = self.world.machines[node].kernel.pods.values().filter(|pod| pod.uses(set));
            for claim in Vec::from_iter(pods.map(|pod| pod.claim.id.clone())) {
                self.world.marks.hit("pod of a deposed primary killed");
                self.world.kill_pod(node, claim);
            }
        }
        let drbd = &mut self.world.set(set).drbd;
        let done = match action {
            Action::Connect { discard } => drbd.connect(node, replica, discard),
            _ => drbd.act(node, action),
        };
        done.ok_or_else(|| failed(io::ErrorKind::InvalidInput.into()))
    }

    fn store(&mut self, file: &MemberFile) -> io::Result<()> {
        self.risk(500).map(|()| self.member().file = Some(file.clone()))
    }

    fn rename(&mut self, set: u64) -> io::Result<()> {
        self.risk(4)?;
        let (node, file) = (self.node, self.member().file.take());
        // The old set returns without this member if the override's record is lost with a disk.
        self.world.set(self.set).has_lost_member = true;
        let old = &mut self.world.set(self.set).drbd;
        let files = old.machines[node].files.take().ok_or(io::ErrorKind::NotFound)?;
        // The operator has given up only what this copy lacks.
        let kept =
            compact::BTreeSet::from_iter(old.acknowledged.intersection(&files.writes).copied());
        let new = self.world.set(set);
        new.drbd.acknowledged.extend(kept.into_iter().chain([0]));
        (new.members[node].file, new.drbd.machines[node].files) = (file, Some(files));
        self.world.marks.hit("override carried out");
        Ok(())
    }

    fn forget(&mut self) -> io::Result<()> {
        self.world.set(self.set).wipe(self.node);
        self.world.marks.hit("retired copy deleted");
        Ok(())
    }

    fn send(&mut self, to: String, envelope: Envelope) {
        let Self { world, node, set } = self;
        if world.has_power(*node) && world.delivers(*node, index(&to)) {
            let at_us = world.now + world.rng.random_range(0..=world.net.jitter_us);
            world.set(*set).members[index(&to)].mail.push((at_us, *node, envelope));
        }
    }

    fn report(&mut self, report: Option<ReplicaReport>) {
        self.world.log(self.node, || format!("set {}: {report:?}", self.set));
        if let Some(report) = report.as_ref().filter(|_| self.world.options.racks) {
            self.world.check_layout(report);
        }
        let reports = &mut self.world.store_mut(self.node).replicas;
        reports.remove(&self.set);
        reports.extend(report.map(|report| (self.set, report)));
        self.world.publish(self.node);
    }
}
