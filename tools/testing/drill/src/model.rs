//! Judges what commands and faults did, by the rules of `docs/internals/testing.md`.

mod backups;
mod data;
mod effects;
mod failures;
mod outages;
mod racks;
mod releases;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::Serialize;

pub use self::backups::check_recovery;
use crate::step::Action;
use crate::view::{Access, Pod, Turn, View};

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Violation {
    pub rule: u8,
    /// Violations of one kind count as one fault.
    pub kind: String,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}, {}: {}", self.rule, self.kind, self.detail)
    }
}

impl std::error::Error for Violation {}

pub type Verdict = Result<(), Violation>;

fn require(holds: bool, rule: u8, kind: &str, detail: impl fmt::Display) -> Verdict {
    if holds {
        return Ok(());
    }
    Err(Violation { rule, kind: kind.replace(' ', "-"), detail: detail.to_string() })
}

/// What the operator may expect of the flock.
///
/// For each step, call [`Model::begin`], then [`Model::access`] and [`Model::check`] until the
/// flock has settled, then [`Model::commit`].
#[derive(Default)]
pub struct Model {
    data: data::Ledger,
    backups: backups::Vault,
    releases: releases::History,
    view: View,
    ignored: Vec<String>,
    /// The project on racks has been deployed.
    is_on_racks: bool,
}

impl Model {
    /// [`Self::check`] lets these kinds of violation pass, to reach the faults behind them.
    pub fn ignoring(kinds: &[String]) -> Self {
        Self { ignored: kinds.into(), ..Self::default() }
    }

    /// The state after the last step.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Takes note of what the step's commands have permitted.
    pub fn begin(&mut self, turns: &[Turn]) {
        turns.iter().filter(|turn| turn.may_have_acted()).for_each(|turn| self.data.permit(turn));
        self.is_on_racks |= turns
            .iter()
            .any(|turn| matches!(&turn.action, Action::Run { project, .. } if project.is_on_racks));
    }

    /// The volumes of this node need not be listed any more. Their apps still must not start empty.
    pub fn lose_disk(&mut self, node: &str) {
        self.data.lose_disk(node);
    }

    /// The backups may have lost data.
    pub fn damage_repository(&mut self) {
        self.backups.damage();
    }

    /// Checks a report of the workload. A violation is final.
    pub fn access(&mut self, pod: &Pod, access: &Access) -> Verdict {
        self.data.access(pod, access)
    }

    /// Checks the state after the step. A violation may pass while the flock is still at work.
    pub fn check(&self, turns: &[Turn], now: &View) -> Verdict {
        let before = &self.view;
        let mut verdicts =
            vec![self.data.check(now), self.releases.check_secret(turns, before, now)];
        for turn in turns {
            verdicts.extend([
                failures::check(turn, before, now),
                effects::check(turn, before, now),
                self.releases.check(turn, before, now),
                self.backups.check(turn, now),
                outages::check_advice(turn, now),
            ]);
        }
        verdicts.extend([
            releases::check_race(turns, now),
            releases::check_whole(turns, before, now),
            effects::check_bystanders(turns, before, now),
            outages::check(now),
        ]);
        if self.is_on_racks {
            verdicts.extend(turns.iter().map(|turn| racks::check_gate(turn, before, now)));
            verdicts.push(racks::check_spread(now));
        }
        verdicts.into_iter().try_for_each(|verdict| self.filter(verdict))
    }

    fn filter(&self, verdict: Verdict) -> Verdict {
        verdict.or_else(|it| if self.ignored.contains(&it.kind) { Ok(()) } else { Err(it) })
    }

    pub fn commit(&mut self, turns: &[Turn], now: View) {
        self.data.commit(&now);
        self.backups.commit(turns, &self.view, &now);
        self.releases.commit(turns, &self.view, &now);
        self.view = now;
    }
}
