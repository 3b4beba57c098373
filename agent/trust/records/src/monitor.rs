//! The destinations of the flock's logs and alerts, and its silences: the body of `g/monitor`.

use serde::{Deserialize, Serialize};

sched::tagged! {
    /// An empty destination means off.
    pub struct MonitorSettings("monitor settings", max gossip::BODY_MAX_BYTES) {
        1 => logs: String,
        /// Older lines are not forwarded: RFC 3339 in UTC.
        2 => logs_since: String,
        3 => webhook: String,
        4 => alert_after_s: Option<u64>,
        5 => heartbeat: String,
        6 => silences: Vec<Silence>,
        _ => unknown,
    }
}

/// Keeps matching alerts from the webhook for a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The name of an alert; empty for all.
    pub alert: String,
    /// A subject, or a namespace and `/`; empty for all.
    pub subject: String,
    /// Unix milliseconds.
    pub until_ms: u64,
    pub by: String,
    pub comment: String,
}

impl Silence {
    fn covers(&self, alert: &str, subject: &str) -> bool {
        let own = self.subject.as_str();
        let is_subject = own.is_empty()
            || own == subject
            || subject.strip_prefix("default/") == Some(own)
            || own.ends_with('/') && subject.starts_with(own);
        is_subject && (self.alert.is_empty() || self.alert == alert)
    }
}

impl MonitorSettings {
    /// How long a problem lasts before its alert fires.
    #[must_use]
    pub fn alert_after_s(&self) -> u64 {
        self.alert_after_s.unwrap_or(300)
    }

    #[must_use]
    pub fn is_silenced(&self, alert: &str, subject: &str, now_ms: u64) -> bool {
        self.silences.iter().any(|it| now_ms < it.until_ms && it.covers(alert, subject))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_covers_its_alert_and_subject_until_it_ends() {
        let covered = |alert: &str, subject: &str, now_ms| {
            let (alert, subject) = (alert.to_owned(), subject.to_owned());
            let silences = vec![Silence { alert, subject, until_ms: 9, ..Silence::default() }];
            let settings = MonitorSettings { silences, ..MonitorSettings::default() };
            let alerts = [("A", "n1"), ("A", "n10"), ("B", "shop/web"), ("B", "default/web")];
            alerts.map(|(alert, subject)| u8::from(settings.is_silenced(alert, subject, now_ms)))
        };
        assert_eq!(covered("", "", 8), [1, 1, 1, 1]);
        assert_eq!(covered("", "", 9), [0, 0, 0, 0]);
        assert_eq!(covered("A", "", 0), [1, 1, 0, 0]);
        assert_eq!(covered("", "n1", 0), [1, 0, 0, 0]);
        assert_eq!(covered("", "shop/", 0), [0, 0, 1, 0]);
        assert_eq!(covered("B", "web", 0), [0, 0, 0, 1]);
    }
}
