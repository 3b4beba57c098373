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

    #[must_use]
    pub fn line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}
