//! `[disruption]`: how many replicas maintenance may take down.

use serde::{Deserialize, Serialize};

use super::{Amount, Spec};

/// A service's disruption budget, as a PodDisruptionBudget states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disruption {
    MaxUnavailable(Amount),
    MinAvailable(Amount),
}

impl Disruption {
    /// The replicas that may be unavailable. As in Kubernetes, both percentages are rounded up.
    #[must_use]
    pub fn unavailable(self, replicas: u32) -> u32 {
        match self {
            Self::MaxUnavailable(amount) => amount.of(replicas).min(replicas),
            Self::MinAvailable(amount) => replicas.saturating_sub(amount.of(replicas)),
        }
    }
}

impl Spec {
    /// The replicas that may be unavailable by `[disruption]`, from 0 to `replicas`. `None` if the
    /// spec has no such table.
    #[must_use]
    pub fn disruption_budget(&self) -> Option<u32> {
        self.disruption.map(|budget| budget.unavailable(self.replicas))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(top: &str) -> Result<Spec, String> {
        let text = format!("app = 'a'\n{top}\n[[container]]\nname = 'c'\nimage = 'i'\n");
        Spec::parse(&text, "a.toml").map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn percentages_are_rounded_up() {
        for (replicas, key, budget) in [
            (3, "max_unavailable = 1", 1),
            (3, "max_unavailable = 0", 0),
            (3, "max_unavailable = 9", 3),
            (7, "max_unavailable = '30%'", 3),
            (3, "min_available = 2", 1),
            (3, "min_available = 5", 0),
            (7, "min_available = '50%'", 3),
            (7, "min_available = '100%'", 0),
        ] {
            let spec = parse(&format!("replicas = {replicas}\ndisruption = {{ {key} }}")).unwrap();
            assert_eq!(spec.disruption_budget(), Some(budget), "{key} of {replicas}");
        }
    }

    #[test]
    fn a_budget_is_no_part_of_the_pod() {
        let [plain, with] = ["", "[disruption]\nmin_available = 1"].map(|top| parse(top).unwrap());
        assert_eq!(plain.disruption_budget(), None);
        assert_eq!(plain.template(), with.template());
    }

    #[test]
    fn only_a_service_has_one_with_exactly_one_key() {
        for (top, message) in [
            ("[disruption]", "exactly one of"),
            ("[disruption]\nmax_unavailable = 1\nmin_available = 1", "exactly one of"),
            ("[disruption]\nmin_available = '101%'", "`min_available` in [disruption]"),
            ("kind = 'daemon'\n[disruption]\nmax_unavailable = 1", "only a service"),
            ("kind = 'job'\n[disruption]\nmax_unavailable = 1", "only a service"),
        ] {
            let error = parse(top).unwrap_err();
            assert!(error.contains(message), "{top}: {error}");
        }
    }
}
