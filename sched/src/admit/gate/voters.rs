//! The gate for a node's votes: it goes down only while the other two members of each of its
//! replicated volumes stay, and one of them has a current copy.

use compact::BTreeMap;

use crate::admit::leave::{DECIDE_US, PROMISE_US};
use crate::api::Permit;
use crate::budget::absence;
use crate::msg::Message;
use crate::turn::Turn;
use crate::view::View;
use crate::volume::{Owner, ReplicaReport};

/// One round of asking, and this node's own promise.
#[derive(Debug, Default)]
pub(super) struct Voters {
    round: u64,
    asked_us: u64,
    /// Whether each of the other members stays; `None` until it answers.
    answers: BTreeMap<String, Option<bool>>,
    /// The last node to which this one has promised to stay, and until when.
    promise: (String, u64),
}

/// The layouts that have this node as a member, and a second copy to lose.
fn layouts(view: &View) -> impl Iterator<Item = (&Owner, &ReplicaReport)> {
    let own = view.nodes.get(&view.me).and_then(|node| node.record.as_ref());
    let volumes = view.volumes.records.iter().filter(|(_, record)| record.is_replicated());
    let layouts = volumes.filter_map(move |(owner, record)| {
        // A new agent has not looked at its copies yet, but the other members name it.
        let report = own.and_then(|own| own.replicas.get(&record.replica_set));
        Some((owner, report.or_else(|| view.newest_report(owner))?))
    });
    layouts.filter(|(_, it)| {
        !it.secondary.is_empty() && (it.has_copy_on(&view.me) || it.witness == view.me)
    })
}

fn others<'a>(view: &'a View, layout: &'a ReplicaReport) -> impl Iterator<Item = &'a String> {
    let members = [&layout.primary, &layout.secondary, &layout.witness].into_iter();
    members.filter(|node| !node.is_empty() && **node != view.me)
}

/// Why a replicated volume cannot spare this node, as far as the view tells.
pub(super) fn obstacle(view: &View) -> Option<String> {
    layouts(view).find_map(|(owner, layout)| {
        if let Some(absence) = others(view, layout).find_map(|node| absence(view, node)) {
            return Some(format!("volume {owner} needs two of its three voters, and {absence}"));
        }
        let behind =
            (layout.primary == view.me && !layout.is_redundant).then_some(&layout.secondary);
        behind.map(|node| format!("the copy of volume {owner} on {node} is not current yet"))
    })
}

impl Voters {
    pub(super) fn ask(&mut self, turn: &mut Turn<'_>) {
        // It would refuse itself, but bind the others, and three voters could do so for ever.
        if turn.now_us < self.promise.1 {
            return;
        }
        let view = &*turn.view;
        // Release 0.5 cannot answer.
        let answers = |node: &&String| {
            view.nodes.get(*node).and_then(|it| it.record.as_ref()).is_some_and(|it| it.has_gate)
        };
        let members = layouts(view).flat_map(|(_, layout)| others(view, layout));
        self.answers = members.filter(answers).map(|node| (node.clone(), None)).collect();
        (self.round, self.asked_us) = (turn.rng.next_u64(), turn.now_us);
        self.send(turn);
    }

    fn send(&self, turn: &mut Turn<'_>) {
        for (node, _) in self.answers.iter().filter(|(_, answer)| answer.is_none()) {
            turn.send(node, Message::Depart { round: self.round });
        }
    }

    /// The state of the round; a refusal names the node. With `repeats`, silent ones are asked
    /// again.
    pub(super) fn poll(&self, turn: &mut Turn<'_>, repeats: bool) -> Permit<'_> {
        if turn.now_us < self.promise.1 {
            return Permit::Refused(&self.promise.0);
        }
        let is_late = turn.now_us > self.asked_us + DECIDE_US;
        let refuses = |answer: Option<bool>| answer == Some(false) || is_late;
        if let Some((node, _)) = self.answers.iter().find(|(_, answer)| refuses(**answer)) {
            return Permit::Refused(node);
        }
        if self.answers.values().all(Option::is_some) {
            return Permit::Granted;
        }
        if repeats && turn.now_us > self.asked_us {
            self.send(turn);
        }
        Permit::Pending
    }

    pub(super) fn answer(&mut self, turn: &mut Turn<'_>, to: &str, round: u64, stays: bool) {
        // Only a fellow member can keep this node up.
        let view = &*turn.view;
        let is_member = layouts(view).any(|(_, it)| others(view, it).any(|node| node == to));
        if stays && is_member {
            self.promise = (to.to_owned(), turn.now_us + PROMISE_US);
        }
        turn.send(to, Message::Remains { round, stays: stays && is_member });
    }

    pub(super) fn answered(&mut self, from: &str, round: u64, stays: bool) {
        if let Some(answer) = self.answers.get_mut(from).filter(|_| round == self.round) {
            *answer = Some(stays);
        }
    }
}
