//! The quorum check: before it starts pods, a coordinator confirms that it reaches a majority.
//!
//! A partitioned node needs seconds, an isolated one much longer, to see its peers die, and until
//! then believes itself in the majority. So it pings the peers that it considers alive (a sample in
//! a large flock), and starts pods only while recent answers and itself make more than half of the
//! roster. On a healthy LAN this costs one round trip after an idle period, and nothing while
//! starts continue.

use compact::{BTreeMap, BTreeSet};

use crate::msg::Message;
use crate::turn::Turn;
use crate::view::View;

/// Nodes asked at once; all of them in a small flock.
const SAMPLE_MAX: usize = 15;
/// An answer counts for this long, microseconds.
const FRESH_US: u64 = 2_000_000;
/// The unanswered are asked again after this, milliseconds, and then after half the round's age.
const RESEND_MS: u64 = 80;
/// After this, and later in a slow flock, a new sample is taken; microseconds.
const ROUND_US: u64 = 1_000_000;
/// A check that fails for this long is reported.
const REPORT_AFTER_US: u64 = 1_500_000;

#[derive(Debug)]
struct Round {
    nonce: u64,
    asked: BTreeMap<String, bool>,
    began_us: u64,
    ends_us: u64,
    resend_at: u64,
}

/// The state of the quorum check.
#[derive(Debug, Default)]
pub(crate) struct QuorumCheck {
    round: Option<Round>,
    fresh_until: u64,
    failing_since: Option<u64>,
    /// Of the last failed round: answers, and nodes asked; both with this node.
    last: (usize, usize),
}

impl QuorumCheck {
    pub(crate) fn is_fresh(&self, now_us: u64, live: usize) -> bool {
        live <= 1 || now_us < self.fresh_until
    }

    /// The message for a check that keeps failing.
    pub(crate) fn trouble(&self, now_us: u64) -> Option<String> {
        let since = self.failing_since?;
        let (answered, asked) = self.last;
        (now_us >= since + REPORT_AFTER_US).then(|| {
            format!("only {answered} of {asked} nodes that should be alive answer the quorum check")
        })
    }

    /// Discards earlier answers, so that the next start needs a new check.
    pub(crate) fn forget(&mut self) {
        self.round = None;
        self.fresh_until = 0;
    }

    /// The same, but a round that is under way goes on.
    pub(crate) fn expire(&mut self) {
        self.fresh_until = 0;
    }

    /// Begins a round, unless one is under way.
    pub(crate) fn want(&mut self, turn: &mut Turn<'_>) {
        self.failing_since.get_or_insert(turn.now_us);
        if self.round.is_some() {
            return;
        }
        let me = turn.me().to_owned();
        let mut others: Vec<String> = turn
            .view
            .nodes
            .iter()
            .filter(|(name, n)| n.live() && **name != me)
            .map(|(name, _)| name.clone())
            .collect();
        // A partial shuffle gives a uniform sample.
        let sample = others.len().min(SAMPLE_MAX);
        for i in 0..sample {
            let rest = (others.len() - i) as u64;
            let at = i + (turn.rng.next_u64() % rest) as usize;
            others.swap(i, at);
        }
        others.truncate(sample);
        let asked = others.into_iter().map(|name| (name, false)).collect();
        let (nonce, began_us) = (turn.rng.next_u64(), turn.now_us);
        self.round = Some(Round {
            nonce,
            asked,
            began_us,
            ends_us: began_us + ROUND_US,
            resend_at: began_us,
        });
        self.timer(turn);
    }

    /// Asks the unanswered again, and ends a round that took too long.
    pub(crate) fn timer(&mut self, turn: &mut Turn<'_>) {
        let Some(mut round) = self.round.take() else { return };
        round.ends_us = round.began_us + ROUND_US + 2 * turn.view.delay_us;
        if turn.now_us >= round.ends_us {
            let answered = round.asked.values().filter(|a| **a).count();
            self.last = (answered + 1, round.asked.len() + 1);
            return;
        }
        if turn.now_us >= round.resend_at {
            for (name, _) in round.asked.iter().filter(|(_, answered)| !**answered) {
                turn.send(name, Message::Ping { nonce: round.nonce });
            }
            round.resend_at = turn.after(RESEND_MS.max((turn.now_us - round.began_us) / 2000))
                + turn.view.delay_us;
        }
        self.round = Some(round);
    }

    /// A node answered. True: enough have. With `tie_broken` half of the roster is enough.
    pub(crate) fn answered(
        &mut self,
        view: &View,
        from: &str,
        nonce: u64,
        tie_broken: bool,
    ) -> bool {
        let Some(round) = self.round.as_mut().filter(|r| r.nonce == nonce) else { return false };
        let Some(answered) = round.asked.get_mut(from) else { return false };
        *answered = true;
        let yes = round.asked.values().filter(|a| **a).count() + 1;
        // The share of the sample that answered, of all that should be alive, against half the
        // roster.
        if yes * view.live() * 2 + usize::from(tie_broken)
            <= (round.asked.len() + 1) * view.voters()
        {
            return false;
        }
        self.round = None;
        self.failing_since = None;
        self.fresh_until = view.now_us + FRESH_US;
        true
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.round.as_ref().map(|r| r.resend_at.min(r.ends_us))
    }
}

/// After a loss a small flock pings all survivors once. If all answer, the loss was no part of a
/// larger one, and replacements need not wait for more to show.
#[derive(Debug, Default)]
pub(crate) struct RollCall {
    nonce: u64,
    silent: BTreeSet<String>,
}

impl RollCall {
    pub(crate) fn start(turn: &mut Turn<'_>) -> Self {
        let others = turn.view.nodes.iter().filter(|(name, n)| n.live() && *name != turn.me());
        let silent: BTreeSet<String> = others.map(|(name, _)| name.clone()).collect();
        let nonce = turn.rng.next_u64();
        silent.iter().for_each(|name| turn.send(name, Message::Ping { nonce }));
        Self { nonce, silent }
    }

    pub(crate) fn answered(&mut self, from: &str, nonce: u64) {
        if nonce == self.nonce {
            self.silent.remove(from);
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.silent.is_empty()
    }
}
