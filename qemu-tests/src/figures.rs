//! Figures as JSON lines, for the specification's table.

use serde::Serialize;

#[derive(Debug, Clone, Serialize, PartialEq)]
pub struct Figure {
    pub bench: String,
    pub metric: String,
    pub value: f64,
    pub unit: &'static str,
    /// The promised value, if any.
    pub goal: Option<f64>,
    /// `lower` or `higher`.
    pub better: &'static str,
    /// The same figure for another product, if measured.
    pub peer: Option<f64>,
    /// Whether the goal is met; true without one.
    pub pass: bool,
}

impl Figure {
    /// A figure for which lower is better. The goal is not stretched on a busy machine.
    #[must_use]
    pub fn lower(
        bench: &str,
        metric: &str,
        value: f64,
        unit: &'static str,
        goal: Option<f64>,
    ) -> Self {
        let value = (value * 1000.0).round() / 1000.0;
        let pass = goal.is_none_or(|goal| value <= goal);
        Self {
            bench: bench.into(),
            metric: metric.into(),
            value,
            unit,
            goal,
            better: "lower",
            peer: None,
            pass,
        }
    }

    /// Whether it fails its scenario. Times depend on the host and never do. Memory counts only
    /// with release binaries.
    #[must_use]
    pub fn exceeds_budget(&self, is_release: bool) -> bool {
        let is_budget = match self.unit {
            "s" | "ms" => false,
            "B" | "KiB" | "MiB" => is_release,
            unit => !unit.ends_with("/s"),
        };
        is_budget && !self.pass
    }

    #[must_use]
    pub fn line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_may_miss_its_goal() {
        let figure = |value, unit| Figure::lower("bench", "metric", value, unit, Some(2.0));
        assert!(!figure(3.0, "s").exceeds_budget(true));
        assert!(!figure(2.0, "KiB").exceeds_budget(true));
        assert!(figure(3.0, "KiB").exceeds_budget(true));
        assert!(!figure(3.0, "KiB").exceeds_budget(false));
        assert!(figure(3.0, "rows").exceeds_budget(false));
    }
}
