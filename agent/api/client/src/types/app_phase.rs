//! The phase of an app's rollout.

use std::fmt;

use serde::{Deserialize, Serialize};

/// In JSON, it is the variant's name in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum AppPhase {
    Placing,
    Starting,
    Rolling,
    Steady,
    /// A job or a run of a cron app is under way.
    Running,
    /// A cron app waits for its next run.
    Scheduled,
    /// It waits for a dependency, a quota or a majority.
    Held,
    Stopping,
    Stopped,
    /// An update has failed, or an operator has paused it.
    Paused,
    Undoing,
    Undone,
    /// All replicas have ended for good; `Failed` if one of them has failed.
    Completed,
    Failed,
    /// The word of a newer node; empty while the phase is not known.
    Other(String),
}

const WORDS: &[(AppPhase, &str)] = &[
    (AppPhase::Placing, "placing"),
    (AppPhase::Starting, "starting"),
    (AppPhase::Rolling, "rolling"),
    (AppPhase::Steady, "steady"),
    (AppPhase::Running, "running"),
    (AppPhase::Scheduled, "scheduled"),
    (AppPhase::Held, "held"),
    (AppPhase::Stopping, "stopping"),
    (AppPhase::Stopped, "stopped"),
    (AppPhase::Paused, "paused"),
    (AppPhase::Undoing, "undoing"),
    (AppPhase::Undone, "undone"),
    (AppPhase::Completed, "completed"),
    (AppPhase::Failed, "failed"),
];

impl AppPhase {
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Other(word) => word,
            known => WORDS.iter().find(|(it, _)| it == known).map_or("", |(_, word)| word),
        }
    }

    /// Whether the app is as its spec asks, with nothing left to do.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        matches!(self, Self::Steady | Self::Completed | Self::Scheduled)
    }
}

impl Default for AppPhase {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl From<String> for AppPhase {
    fn from(word: String) -> Self {
        let known = WORDS.iter().find(|(_, it)| *it == word);
        known.map_or(Self::Other(word), |(phase, _)| phase.clone())
    }
}

impl From<AppPhase> for String {
    fn from(phase: AppPhase) -> Self {
        phase.as_str().to_owned()
    }
}

impl fmt::Display for AppPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
