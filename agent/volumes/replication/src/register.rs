//! A compare-and-swap register for a [`Layout`].
//!
//! Each epoch is one instance of single-decree Paxos among the voters of the epoch before, so a
//! swap can also replace voters. Every message carries its sender's layout, which is a decided one.
//! Messages may be lost, repeated and reordered. The caller stores the [`Votes`] before it sends
//! what a call has returned.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::{Layout, Member};

/// A round, and the token of its proposer.
pub type Ballot = (u64, u64);
/// Messages with the names of their receivers.
pub type Messages = Vec<(String, Message)>;

/// What a member keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Votes {
    pub me: Member,
    /// The newest layout that this member knows to be decided.
    pub layout: Layout,
    promised: Ballot,
    accepted: Option<(Ballot, Layout)>,
}

/// A message between members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The sender's token.
    pub from: u64,
    pub layout: Layout,
    pub body: Body,
}

/// All but the first two concern the epoch after [`Message::layout`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Body {
    Decided,
    /// Asks a node to announce a membership, which a later layout can name.
    Invite,
    Prepare(Ballot),
    Promise(Ballot, Option<(Ballot, Box<Layout>)>),
    Accept(Ballot, Box<Layout>),
    Accepted(Ballot),
    /// The sender has promised this higher ballot.
    Rejected(Ballot),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    ballot: Ballot,
    value: Layout,
    /// False while promises are collected.
    is_accepting: bool,
    /// By token, the answers in this phase; a promise has the ballot that its voter had accepted.
    answers: BTreeMap<u64, Ballot>,
}

/// One member's part of the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register {
    votes: Votes,
    proposal: Option<Proposal>,
    /// The highest round with which a proposal was rejected.
    rival_round: u64,
}

impl Votes {
    /// The votes of a new member.
    #[must_use]
    pub fn new(me: Member, layout: Layout) -> Self {
        Self { me, layout, promised: (0, 0), accepted: None }
    }
}

impl Register {
    /// Continues from stored votes.
    #[must_use]
    pub fn new(votes: Votes) -> Self {
        Self { votes, proposal: None, rival_round: 0 }
    }

    /// What must be on the disk.
    #[must_use]
    pub fn votes(&self) -> &Votes {
        &self.votes
    }

    /// Whether a proposal waits for answers.
    #[must_use]
    pub fn is_proposing(&self) -> bool {
        self.proposal.is_some()
    }

    /// A message from this member.
    #[must_use]
    pub fn message(&self, body: Body) -> Message {
        Message { from: self.votes.me.token, layout: self.votes.layout.clone(), body }
    }

    /// Proposes the successor of the known layout. Whether it won shows in a later layout.
    pub fn propose(&mut self, value: Layout, out: &mut Messages) {
        let Votes { me, layout, promised, .. } = &self.votes;
        if layout.voters().all(|voter| voter != me) {
            return;
        }
        // This member promises first, so it never uses a ballot twice, not even after a restart.
        let ballot = (promised.0.max(self.rival_round).saturating_add(1), me.token);
        let value = Layout { epoch: layout.epoch.saturating_add(1), ..value };
        self.proposal =
            Some(Proposal { ballot, value, is_accepting: false, answers: BTreeMap::new() });
        self.repeat(out);
    }

    /// Sends the proposal to the voters that have not answered.
    pub fn repeat(&mut self, out: &mut Messages) {
        let Some(proposal) = &self.proposal else { return };
        let body = match proposal.is_accepting {
            true => Body::Accept(proposal.ballot, Box::new(proposal.value.clone())),
            false => Body::Prepare(proposal.ballot),
        };
        let me = self.votes.me.token;
        let is_silent = |token| !proposal.answers.contains_key(&token);
        let others = self.votes.layout.voters().filter(|v| v.token != me && is_silent(v.token));
        out.extend(others.map(|voter| (voter.node.clone(), self.message(body.clone()))));
        if is_silent(me)
            && let Some(answer) = self.answer(me, body, out)
        {
            self.answer(me, answer, out);
        }
    }

    /// Handles a message of the node `from`, whose name the caller has authenticated.
    pub fn receive(&mut self, from: &str, message: Message, out: &mut Messages) {
        let Message { from: token, layout, body } = message;
        if layout.epoch < self.votes.layout.epoch {
            return out.push((from.to_owned(), self.message(Body::Decided)));
        }
        let is_voter = |of: &Layout| of.voters().any(|v| v.node == from && v.token == token);
        // Otherwise any stolen node could have a copy deleted.
        if !is_voter(&self.votes.layout) {
            return;
        }
        if layout.epoch > self.votes.layout.epoch {
            self.learn(layout);
        }
        let Votes { me, layout, .. } = &self.votes;
        if is_voter(layout)
            && layout.voters().any(|voter| voter == me)
            && let Some(answer) = self.answer(token, body, out)
        {
            out.push((from.to_owned(), self.message(answer)));
        }
    }

    /// Moves on to a decided layout.
    pub(crate) fn learn(&mut self, layout: Layout) {
        *self = Self::new(Votes::new(self.votes.me.clone(), layout));
    }

    fn answer(&mut self, from: u64, body: Body, out: &mut Messages) -> Option<Body> {
        let votes = &mut self.votes;
        match body {
            Body::Prepare(ballot) | Body::Accept(ballot, _) if ballot < votes.promised => {
                return Some(Body::Rejected(votes.promised));
            }
            Body::Prepare(ballot) => {
                votes.promised = ballot;
                let accepted = votes.accepted.clone().map(|(at, value)| (at, Box::new(value)));
                return Some(Body::Promise(ballot, accepted));
            }
            Body::Accept(ballot, value) => {
                (votes.promised, votes.accepted) = (ballot, Some((ballot, *value)));
                return Some(Body::Accepted(ballot));
            }
            Body::Promise(ballot, accepted) => self.count(from, (ballot, false), accepted, out),
            Body::Accepted(ballot) => self.count(from, (ballot, true), None, out),
            Body::Rejected(rival) => {
                self.rival_round = self.rival_round.max(rival.0);
                self.proposal.take_if(|proposal| proposal.ballot < rival);
            }
            Body::Decided | Body::Invite => {}
        }
        None
    }

    fn count(
        &mut self,
        from: u64,
        phase: (Ballot, bool),
        accepted: Option<(Ballot, Box<Layout>)>,
        out: &mut Messages,
    ) {
        let proposal = self.proposal.as_mut();
        let Some(proposal) = proposal.filter(|own| (own.ballot, own.is_accepting) == phase) else {
            return;
        };
        let (ballot, value) = accepted.unzip();
        let ballot = ballot.unwrap_or_default();
        if let Some(value) = value.filter(|_| proposal.answers.values().all(|at| *at < ballot)) {
            proposal.value = *value;
        }
        proposal.answers.insert(from, ballot);
        if proposal.answers.len() * 2 <= self.votes.layout.voters().count() {
            return;
        }
        if !proposal.is_accepting {
            proposal.is_accepting = true;
            proposal.answers.clear();
            return self.repeat(out);
        }
        let (value, before) = (proposal.value.clone(), self.votes.layout.clone());
        self.learn(value);
        let Votes { me, layout, .. } = &self.votes;
        let new = layout.voters().filter(|voter| before.voters().all(|old| old != *voter));
        let others = before.voters().chain(new).filter(|voter| voter.node != me.node);
        out.extend(others.map(|voter| (voter.node.clone(), self.message(Body::Decided))));
    }
}
