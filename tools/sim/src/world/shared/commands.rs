//! A command of the client, as a list of requests. The client may die between any two.

use std::collections::VecDeque;
use std::io;

use gossip::Record;
use rand::RngExt;
use sched::volume::{NewVolume, VolumeRecord, volume_key};
use sched::{Owner, Sched, Spec};

use super::agents::{Answer, Request};
use super::{Event, apps};
use crate::keys;
use crate::node::AppVersion;
use crate::volumes::mover::Flock as _;
use crate::volumes::{index, name};
use crate::world::{S, World};

/// A command gives up after this time.
const TIMEOUT_US: u64 = 30 * S;
/// A client dies before one of this many requests.
const DIES_ONE_OF: u32 = 60;

/// One request, or the wait for one.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Place the volumes, on `node` if it is set, and create and sign those that are missing.
    Ensure {
        volumes: Vec<NewVolume>,
        apps: Vec<AppVersion>,
        node: Option<usize>,
    },
    /// Replace a volume with an empty one on this node.
    Abandon {
        volume: NewVolume,
        node: usize,
    },
    /// Wait for the answer to a creation.
    Await {
        ticket: u64,
        volume: NewVolume,
        node: usize,
    },
    Restore {
        owner: Owner,
        node: usize,
    },
    /// Sign that a volume exists, with at least this epoch and size.
    Sign {
        owner: Owner,
        epoch: u64,
        size_bytes: u64,
        node: usize,
    },
    Resize {
        owner: Owner,
        size_bytes: u64,
    },
    /// Sign a volume's deletion.
    Delete(Owner),
    /// Delete one node's copy.
    Remove {
        owner: Owner,
        node: usize,
    },
    Submit(AppVersion),
}

/// A running client.
pub(crate) struct Command {
    /// The node that it talks to. The client is on that node's side of every partition.
    via: usize,
    actions: VecDeque<Action>,
    deadline_us: u64,
}

impl World {
    pub(super) fn begin_command(&mut self, via: usize, after_us: u64, actions: Vec<Action>) {
        let deadline_us = self.now + after_us + TIMEOUT_US;
        self.shared.commands += 1;
        self.later(after_us, Event::Command(Command { via, actions: actions.into(), deadline_us }));
    }

    pub(super) fn continue_command(&mut self, mut command: Command) {
        let action = command.actions.pop_front().filter(|_| self.now < command.deadline_us);
        let next = action.and_then(|action| {
            let is_waiting = matches!(action, Action::Await { .. } | Action::Restore { .. });
            if !is_waiting && !self.calm && self.rng.random_ratio(1, DIES_ONE_OF) {
                let is_unsigned = matches!(action, Action::Sign { .. });
                self.marks.hit(if is_unsigned {
                    "client died before signing"
                } else {
                    "client died"
                });
                return None;
            }
            let next = self.request(command.via, action);
            next.inspect_err(|error| self.log(command.via, || format!("client: {error}"))).ok()
        });
        let Some(next) = next else { return self.shared.commands -= 1 };
        next.into_iter().rev().for_each(|action| command.actions.push_front(action));
        let is_slow = !self.calm && self.rng.random_ratio(1, 50);
        let after_us = self.rng.random_range(S / 100..if is_slow { 10 * S } else { S / 5 });
        self.later(after_us, Event::Command(command));
    }

    /// The scheduler of `node`, as a client beside `via` reaches it.
    fn reach(&self, via: usize, node: usize) -> io::Result<&Sched> {
        let agent = self.agent(node).filter(|_| self.connects(via, node));
        Ok(&agent.ok_or(io::ErrorKind::HostUnreachable)?.sched)
    }

    /// Makes one request, and returns the actions that follow from its answer.
    fn request(&mut self, via: usize, action: Action) -> io::Result<Vec<Action>> {
        let sched = self.reach(via, via)?;
        match action {
            Action::Ensure { volumes, apps, node } => return self.ensure(via, volumes, apps, node),
            Action::Abandon { volume, node } => {
                return Ok(vec![self.ask(via, node, volume)?]);
            }
            Action::Await { ticket, volume, node } => {
                self.reach(via, node)?;
                let NewVolume { owner, size_bytes, .. } = volume.clone();
                return match self.shared.answers.remove(&ticket) {
                    None => Ok(vec![Action::Await { ticket, volume, node }]),
                    Some(Answer::Epoch(epoch)) => {
                        Ok(vec![Action::Sign { owner, epoch, size_bytes, node }])
                    }
                    Some(Answer::Conflict) => Ok(Vec::new()),
                    Some(Answer::Failure) => Err(io::Error::other(format!("no volume {owner}"))),
                };
            }
            Action::Restore { owner, node } => {
                self.reach(via, node)?;
                // The operator waits until the pods have stopped.
                if self.store(node).pods.values().any(|pod| pod.record.uses(&owner)) {
                    return Ok(vec![Action::Restore { owner, node }]);
                }
                let epoch = self.restore(node, &owner)?;
                return Ok(vec![Action::Sign { owner, epoch, size_bytes: 0, node }]);
            }
            Action::Sign { owner, epoch, size_bytes, node } => {
                self.sign_change((via, node), &owner, |last| {
                    let last = last.unwrap_or_default();
                    let size_bytes = size_bytes.max(last.size_bytes);
                    let node = if epoch > last.epoch { name(node) } else { last.node.clone() };
                    Some(VolumeRecord { epoch, size_bytes, node, deleted: false, ..last })
                })?;
            }
            Action::Resize { owner, size_bytes } => {
                let holder = sched.holder(&owner).map_or(via, index);
                self.sign_change((via, holder), &owner, |last| {
                    Some(VolumeRecord { size_bytes, ..last.filter(|last| !last.deleted)? })
                })?;
            }
            Action::Delete(owner) => return self.delete(via, &owner),
            Action::Remove { owner, node } => {
                // A node that does not answer keeps its copy.
                if self.connects(via, node) {
                    self.remove(node, &owner)?;
                }
            }
            Action::Submit(version) => self.submit_app(via, version),
        }
        Ok(Vec::new())
    }

    fn ensure(
        &mut self,
        via: usize,
        volumes: Vec<NewVolume>,
        apps: Vec<AppVersion>,
        node: Option<usize>,
    ) -> io::Result<Vec<Action>> {
        let specs: Vec<Spec> = apps.iter().map(AppVersion::spec).collect();
        let wanted = node.map(name);
        let placements = self.reach(via, via)?.place_volumes(&specs, &volumes, wanted.as_deref());
        let placements = placements.map_err(io::Error::other)?;
        let mut next = Vec::new();
        for (volume, placement) in volumes.iter().zip(&placements) {
            let (NewVolume { owner, size_bytes, .. }, node) =
                (volume.clone(), index(&placement.node));
            next.push(match placement.epoch {
                Some(epoch) => Action::Sign { owner, epoch, size_bytes, node },
                None => self.ask(via, node, volume.clone())?,
            });
        }
        if placements.iter().any(|placement| placement.epoch.is_none()) {
            // After a conflict this finds the other operator's volume.
            next.push(Action::Ensure { volumes, apps, node });
        }
        Ok(next)
    }

    /// Asks a node to create a volume.
    fn ask(&mut self, via: usize, node: usize, volume: NewVolume) -> io::Result<Action> {
        self.reach(via, node)?;
        let (ticket, at_ms) = (self.rng.random(), self.now_ms());
        self.request_creation(node, Request { ticket, volume: volume.clone(), at_ms });
        Ok(Action::Await { ticket, volume, node })
    }

    fn delete(&mut self, via: usize, owner: &Owner) -> io::Result<Vec<Action>> {
        let sched = self.reach(via, via)?;
        let holder = sched.holder(owner).map_or(via, index);
        let remove = |(node, _)| Action::Remove { owner: owner.clone(), node: index(node) };
        let (epoch, next) = (sched.next_epoch(owner), sched.holders(owner).map(remove).collect());
        self.sign_change((via, holder), owner, |last| {
            Some(VolumeRecord { epoch, deleted: true, ..last.filter(|last| !last.deleted)? })
        })?;
        self.give_up(owner, epoch);
        self.marks.hit("volume deleted");
        Ok(next)
    }

    /// Signs a change of the newest record that the client finds, and submits it: first to the node
    /// with the data, which puts the changes of all operators in order, if that is alive.
    fn sign_change(
        &mut self,
        (via, holder): (usize, usize),
        owner: &Owner,
        change: impl FnOnce(Option<VolumeRecord>) -> Option<VolumeRecord>,
    ) -> io::Result<()> {
        let key = volume_key(owner);
        let first = if self.connects(via, holder) { holder } else { via };
        let known = [via, first].into_iter().filter_map(|node| self.agent(node)?.gossip.get(&key));
        let last = known.max_by_key(|record| record.rev);
        let before = last.as_ref().and_then(|last| VolumeRecord::decode(last.body.as_ref()?).ok());
        let after = change(before.clone()).ok_or(io::ErrorKind::NotFound)?;
        let record = match last {
            Some(last) if before.as_ref() == Some(&after) => last,
            last => {
                let epoch = before.map_or(1, |before| before.epoch);
                if after.epoch < epoch {
                    return Err(io::Error::other(format!("{owner} was replaced in the meantime")));
                }
                admit(self.reach(via, first)?, owner, &after)?;
                // Only a higher epoch gets the clock as its revision.
                let (next, previous) = last.map_or((1, 0), |last| (last.rev + 1, last.hash));
                let revision = if after.epoch > epoch { next.max(self.now_ms()) } else { next };
                let VolumeRecord { epoch, size_bytes, deleted, .. } = after;
                self.log(first, || {
                    format!("sign {owner}: {epoch}, {size_bytes} B, gone: {deleted}")
                });
                let (writer, body) = (keys::OPERATOR.into(), Some(after.encode().into()));
                keys::sign(Record::new(&key, revision, self.now_ms(), writer, previous, body))
            }
        };
        for node in [first, via] {
            self.drive(node, |agent, now, wall, effects| {
                if agent.gossip.version(&key).is_none_or(|known| known.rev < record.rev) {
                    agent.hand_in(now, wall, record.clone(), effects);
                }
            });
        }
        Ok(())
    }

    fn submit_app(&mut self, via: usize, mut version: AppVersion) {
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

/// A node's checks of a submitted record.
fn admit(sched: &Sched, owner: &Owner, record: &VolumeRecord) -> io::Result<()> {
    if record.epoch == sched.signed_epoch(owner) && sched.lacks_majority() {
        return Err(io::Error::other(format!("an edit of {owner} needs a majority")));
    }
    if record.deleted && sched.volume_users(owner).next().is_some() {
        return Err(io::Error::other(format!("an app mounts {owner}")));
    }
    Ok(())
}
