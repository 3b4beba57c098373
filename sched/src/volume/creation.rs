//! Makes sure that only one node creates a named volume.
//!
//! The node announces its [`Intent`] in its own record and polls the flock. Another node agrees
//! once that record is on its disk, unless it knows of the volume or of another intent. Any two
//! majorities share a node, which has the first intent on its disk when it is asked about the
//! second. The intent stays in the record until the volume is listed there instead.

use std::collections::{BTreeMap, BTreeSet};

use super::{Owner, VolumeError};
use crate::api::Output;
use crate::msg::Message;
use crate::record::Intent;
use crate::sched::Sched;
use crate::turn::Turn;
use crate::view::View;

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
    agreed: BTreeSet<String>,
    began_us: u64,
    resend_us: u64,
}

/// This node's polls, and its part in those of others.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    own: BTreeMap<Owner, Poll>,
    /// The [`View::intents_seen`] at the last sync of the log that is complete.
    synced: u64,
}

impl View {
    /// The nodes that announce that they are creating a volume.
    pub(super) fn intents(&self, owner: &Owner) -> impl Iterator<Item = (&str, Intent)> + use<'_> {
        let data = owner.hash();
        self.nodes.iter().filter_map(move |(name, node)| {
            Some((name.as_str(), *node.record.as_ref()?.creating.get(&data)?))
        })
    }

    /// What stands against `creator` making the volume with this epoch.
    fn objection(&self, creator: &str, owner: &Owner, epoch: u64) -> Option<VolumeError> {
        let exists = |node: &str| VolumeError::Exists { owner: owner.clone(), node: node.into() };
        let floor = self.volumes.floor(owner);
        if let Some((node, _)) = self.files(owner, floor).find(|(_, files)| files.epoch >= epoch) {
            return Some(exists(node));
        }
        if let Some(record) = self.volumes.records.get(owner)
            && (record.epoch > epoch || (record.epoch == epoch && !record.deleted))
        {
            return Some(exists(&record.node));
        }
        let mut rivals = self.intents(owner).filter(|(n, i)| *n != creator && i.epoch >= epoch);
        let (node, _) = rivals.next()?;
        Some(VolumeError::Contended { owner: owner.clone(), node: node.to_owned() })
    }
}

impl Polls {
    /// Begins a poll, unless one is under way or granted.
    pub(crate) fn begin(&mut self, turn: &mut Turn<'_>, owner: &Owner, epoch: u64) {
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
        let poll = Poll { intent, state, agreed: BTreeSet::new(), began_us, resend_us };
        self.own.insert(owner.clone(), poll);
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
        match node.intent_number <= self.synced {
            true => turn.send(from, Message::VolumeVote { nonce: intent.nonce }),
            false => turn.out.push(Output::SyncLog { ticket: turn.view.intents_seen }),
        }
    }

    pub(crate) fn log_synced(&mut self, ticket: u64) {
        self.synced = self.synced.max(ticket);
    }

    pub(crate) fn agreed(&mut self, from: &str, nonce: u64) {
        if let Some(poll) = self.own.values_mut().find(|poll| poll.intent.nonce == nonce) {
            poll.agreed.insert(from.to_owned());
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
            poll.state = poll.decide(turn, owner, is_informed);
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
        pending.map(|poll| poll.resend_us).min()
    }
}

impl Poll {
    fn decide(&self, turn: &Turn<'_>, owner: &Owner, is_informed: bool) -> Creation {
        let (view, epoch) = (&*turn.view, self.intent.epoch);
        let is_late = turn.now_us >= self.began_us + POLL_US;
        let is_voter = |name: &&String| view.nodes.get(*name).is_some_and(|n| n.on_roster());
        let (agreed, voters) = (self.agreed.iter().filter(is_voter).count() + 1, view.voters());
        match view.objection(turn.me(), owner, epoch) {
            // Of two rivals the one with the lower name stays, and the other withdraws.
            Some(VolumeError::Contended { node, .. }) if turn.me() < &*node && !is_late => {
                Creation::Pending
            }
            Some(error) => Creation::Refused(error),
            None if is_informed && agreed * 2 > voters => Creation::Granted { epoch },
            None if is_late => {
                Creation::Refused(VolumeError::NoMajority { owner: owner.clone(), agreed, voters })
            }
            None => Creation::Pending,
        }
    }

    fn ask(&mut self, turn: &mut Turn<'_>, owner: &Owner) {
        let waited_us = turn.now_us - self.began_us;
        self.resend_us = turn.now_us + waited_us.clamp(RESEND_US, RESEND_MAX_US);
        let live = turn.view.nodes.iter().filter(|(name, node)| node.live() && *name != turn.me());
        let silent: Vec<String> =
            live.map(|(name, _)| name.clone()).filter(|n| !self.agreed.contains(n)).collect();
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
        self.polls.own.get(owner).map(|poll| &poll.state)
    }
}
