//! Makes sure that only one node creates a named volume.
//!
//! The node announces its [`Intent`] in its own record and polls the flock. Another node agrees
//! once that record is on its disk, unless it knows of the volume or of another intent. Any two
//! majorities share a node, which has the first intent on its disk when it is asked about the
//! second. The intent stays in the record until the volume is listed there instead.
//!
//! That shared node may have lost its disk since. Nodes with a [new log](super::new_log) therefore
//! complete a majority only if the others include half of the flock, or if all nodes agree.

use compact::BTreeMap;

use super::new_log::{Log, covers_every_majority};
use super::{Owner, VolumeError};
use crate::api::{MemberState, Output};
use crate::msg::Message;
use crate::record::Intent;
use crate::sched::Sched;
use crate::turn::Turn;
use crate::view::{Node, View};

/// The interval at which nodes that have not agreed are asked. It doubles up to the maximum.
const RESEND_US: u64 = 50_000;
const RESEND_MAX_US: u64 = 500_000;
/// A poll without a majority fails after this time.
const POLL_US: u64 = 10_000_000;
/// A refusal that the shell has not collected is forgotten after this time.
const OUTCOME_US: u64 = 60_000_000;
/// Volumes that one node creates at once; more are refused.
const CREATIONS_MAX: usize = 64;

/// The state of this node's request to create a named volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Creation {
    Pending,
    /// The node may create the volume with this epoch. The grant holds until the node's record
    /// lists the volume, or until [`Input::EndCreation`](crate::Input::EndCreation).
    Granted {
        epoch: u64,
    },
    Refused(VolumeError),
}

#[derive(Debug)]
struct Poll {
    intent: Intent,
    state: Creation,
    /// A hidden rival would do no harm: an operator has given it up, or a server fences it.
    abandons: bool,
    /// The nodes that agreed, each with whether its log is new.
    agreed: BTreeMap<String, bool>,
    began_us: u64,
    resend_us: u64,
}

/// This node's polls, and its part in those of others.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    own: BTreeMap<Owner, Poll>,
    /// The [`View::intents_seen`] at the last sync of the log that is complete.
    synced: u64,
    pub(crate) log: Log,
}

impl View {
    /// The nodes that announce that they are creating or attaching a volume, or have it attached.
    pub(crate) fn intents(&self, owner: &Owner) -> impl Iterator<Item = (&str, Intent)> + use<'_> {
        let data = owner.hash();
        self.nodes.iter().filter_map(move |(name, node)| {
            let record = node.record.as_ref()?;
            Some((name.as_str(), *record.attached.get(&data).or(record.creating.get(&data))?))
        })
    }

    /// What stands against `creator` making or attaching the volume with this epoch.
    fn objection(&self, creator: &str, owner: &Owner, epoch: u64) -> Option<VolumeError> {
        let is_mounted = self.volumes.live(owner).is_some_and(|record| record.kind().is_mounted());
        if let Some(exists) = self.existence(owner, epoch).filter(|_| !is_mounted) {
            return Some(exists);
        }
        let mut rivals = self.intents(owner).filter(|(n, i)| *n != creator && i.epoch >= epoch);
        let (node, _) = rivals.next()?;
        Some(VolumeError::Contended { owner: owner.clone(), node: node.to_owned() })
    }

    /// The error for a volume that exists with this epoch or a later one.
    fn existence(&self, owner: &Owner, epoch: u64) -> Option<VolumeError> {
        let exists = |node: &str| VolumeError::Exists { owner: owner.clone(), node: node.into() };
        let floor = self.volumes.floor(owner);
        if let Some((node, _)) = self.files(owner, floor).find(|(_, files)| files.epoch >= epoch) {
            return Some(exists(node));
        }
        let record = self.volumes.records.get(owner)?;
        let is_newer = record.epoch > epoch || (record.epoch == epoch && !record.deleted);
        is_newer.then(|| exists(&record.node))
    }
}

impl Polls {
    /// Begins a poll, unless one is under way or granted.
    pub(crate) fn begin(&mut self, turn: &mut Turn<'_>, owner: &Owner, epoch: u64, abandons: bool) {
        if self.own.get(owner).is_some_and(|poll| !matches!(poll.state, Creation::Refused(_))) {
            return;
        }
        let state = match self.intents().len() < CREATIONS_MAX {
            true => Creation::Pending,
            false => Creation::Refused(VolumeError::Busy {
                owner: owner.clone(),
                node: turn.me().into(),
            }),
        };
        let intent = Intent { epoch, nonce: turn.rng.next_u64() };
        let (began_us, resend_us) = (turn.now_us, turn.now_us + RESEND_US);
        let poll = Poll { intent, state, abandons, agreed: BTreeMap::new(), began_us, resend_us };
        self.own.insert(owner.clone(), poll);
    }

    /// The state of this node's poll, and what it has announced for it.
    pub(crate) fn state(&self, owner: &Owner) -> Option<(&Creation, Intent)> {
        self.own.get(owner).map(|poll| (&poll.state, poll.intent))
    }

    pub(crate) fn end(&mut self, owner: &Owner) {
        self.own.remove(owner);
    }

    /// Answers another node's poll. An intent that is not on disk yet is synced first, and agreed
    /// to when the poll is repeated.
    pub(crate) fn vote(&self, turn: &mut Turn<'_>, from: &str, owner: &Owner, intent: Intent) {
        let Some(node) = turn.view.nodes.get(from) else { return };
        let announced = node.record.as_ref().and_then(|record| record.creating.get(&owner.hash()));
        if announced != Some(&intent) || turn.view.objection(from, owner, intent.epoch).is_some() {
            return;
        }
        let vote = Message::VolumeVote { nonce: intent.nonce, new_log: self.log.is_new() };
        match node.intent_number <= self.synced {
            true => turn.send(from, vote),
            false => turn.out.push(Output::SyncLog { ticket: turn.view.intents_seen }),
        }
    }

    pub(crate) fn log_synced(&mut self, ticket: u64) {
        self.synced = self.synced.max(ticket);
    }

    pub(crate) fn agreed(&mut self, from: &str, nonce: u64, new_log: bool) {
        if let Some(poll) = self.own.values_mut().find(|poll| poll.intent.nonce == nonce) {
            poll.agreed.insert(from.to_owned(), new_log);
        }
    }

    /// Decides polls and repeats their questions. Without `is_informed`, this node may not have
    /// heard of the flock's volumes and members yet.
    pub(crate) fn advance(&mut self, turn: &mut Turn<'_>, is_informed: bool) {
        let own = turn.view.nodes.get(turn.me()).and_then(|node| node.record.as_ref());
        self.own.retain(|owner, poll| match poll.state {
            Creation::Pending => true,
            Creation::Granted { epoch } => {
                own.and_then(|own| own.files(owner.hash())).is_none_or(|files| files.epoch < epoch)
            }
            Creation::Refused(_) => turn.now_us < poll.began_us + OUTCOME_US,
        });
        for (owner, poll) in self.own.iter_mut().filter(|(_, p)| p.state == Creation::Pending) {
            poll.state = poll.decide(turn, owner, is_informed, &self.log);
            if poll.state == Creation::Pending && turn.now_us >= poll.resend_us {
                poll.ask(turn, owner);
            }
        }
    }

    /// What this node's record must announce.
    pub(crate) fn intents(&self) -> BTreeMap<u64, Intent> {
        let open = self.own.iter().filter(|(_, poll)| !matches!(poll.state, Creation::Refused(_)));
        open.map(|(owner, poll)| (owner.hash(), poll.intent)).collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let pending = self.own.values().filter(|poll| poll.state == Creation::Pending);
        pending.map(|poll| poll.resend_us).chain(self.log.next_deadline()).min()
    }
}

impl Poll {
    fn decide(&self, turn: &Turn<'_>, owner: &Owner, is_informed: bool, log: &Log) -> Creation {
        let (view, epoch) = (&*turn.view, self.intent.epoch);
        let is_late = turn.now_us >= self.began_us + POLL_US;
        let is_voter = |name: &str| view.nodes.get(name).is_some_and(|n| n.on_roster());
        let votes = self.agreed.iter().filter(|(name, _)| is_voter(name));
        let new_logs: Vec<bool> = votes.map(|(_, is_new)| *is_new).chain([log.is_new()]).collect();
        let (agreed, voters) = (new_logs.len(), view.voters());
        let complete = new_logs.iter().filter(|is_new| !**is_new).count();
        let has_majority = is_informed && agreed * 2 > voters;
        let is_certain =
            self.abandons || complete == agreed || covers_every_majority(agreed, complete, view);
        match view.objection(turn.me(), owner, epoch) {
            // Of two rivals the one with the lower name stays, and the other withdraws.
            Some(VolumeError::Contended { node, .. }) if turn.me() < &*node && !is_late => {
                Creation::Pending
            }
            Some(error) => Creation::Refused(error),
            None if has_majority && is_certain => Creation::Granted { epoch },
            None if has_majority && is_late => {
                let node = self.silent_node(turn).unwrap_or_default().to_owned();
                Creation::Refused(VolumeError::MayExist { owner: owner.clone(), node })
            }
            None if is_late => {
                Creation::Refused(VolumeError::NoMajority { owner: owner.clone(), agreed, voters })
            }
            None => Creation::Pending,
        }
    }

    /// A member that has not agreed, preferably one that is down.
    fn silent_node<'a>(&self, turn: &'a Turn<'_>) -> Option<&'a str> {
        let is_silent = |name: &str| name != turn.me() && !self.agreed.contains_key(name);
        let is_member = |node: &Node| node.on_roster() || node.state == Some(MemberState::Left);
        let members = turn.view.nodes.iter().filter(|(_, node)| is_member(node));
        let silent = members.filter(|(name, _)| is_silent(name));
        silent.min_by_key(|(_, node)| (!node.on_roster(), node.live())).map(|(name, _)| &**name)
    }

    fn ask(&mut self, turn: &mut Turn<'_>, owner: &Owner) {
        let waited_us = turn.now_us - self.began_us;
        self.resend_us = turn.now_us + waited_us.clamp(RESEND_US, RESEND_MAX_US);
        let live = turn.view.nodes.iter().filter(|(name, node)| node.live() && *name != turn.me());
        let silent: Vec<String> =
            live.map(|(name, _)| name.clone()).filter(|n| !self.agreed.contains_key(n)).collect();
        for node in silent {
            let (namespace, name) = (owner.namespace.clone(), owner.app.clone());
            turn.send(&node, Message::VolumePoll { namespace, name, intent: self.intent });
        }
    }
}

impl Sched {
    /// The nodes that announce that they are creating a volume, dead ones too.
    pub fn creators(&self, owner: &Owner) -> impl Iterator<Item = &str> + use<'_> {
        self.view.intents(owner).map(|(node, _)| node)
    }

    /// The state of an [`Input::CreateVolume`](crate::Input::CreateVolume); `None` once it has
    /// ended.
    #[must_use]
    pub fn creation(&self, owner: &Owner) -> Option<&Creation> {
        self.polls.state(owner).map(|(state, _)| state)
    }
}
