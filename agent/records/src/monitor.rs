//! The destinations of the flock's logs and alerts: the body of `g/monitor`.

sched::tagged! {
    /// An empty destination means off.
    pub struct MonitorSettings("monitor settings", max gossip::BODY_MAX_BYTES) {
        1 => logs: String,
        /// Older lines are not forwarded: RFC 3339 in UTC.
        2 => logs_since: String,
        3 => webhook: String,
        4 => alert_after_s: Option<u64>,
        _ => unknown,
    }
}

impl MonitorSettings {
    /// How long a problem lasts before its alert fires.
    #[must_use]
    pub fn alert_after_s(&self) -> u64 {
        self.alert_after_s.unwrap_or(300)
    }
}
