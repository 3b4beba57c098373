//! The format level: which defaults a spec gets, and which keys a node knows.
//!
//! A spec is stored as text. If each build filled in its own defaults, a changed default would
//! restart every pod that relies on it, and nodes of two builds would disagree. So a submission
//! records its level, and each node publishes its highest level in the label [`LABEL`].
//!
//! **To change a default**, write `if cx.level >= N { new } else { old }` in `parse` and add a line
//! to [`OLD`]. `N` is [`LEVEL`], raised by one if a release already has that level. **For a key
//! that older nodes must not ignore**, add `formats >= N` to `Submission::require`, which every
//! build honours.

use compact::BTreeMap;

/// The highest level that this build knows.
pub const LEVEL: u32 = 1;
/// Former defaults, each with the level that replaced it.
pub const OLD: [(u32, &str); 1] = [(1, "a container without `memory` is killed beyond 128Mi")];
/// The node label with the node's highest level. A node without it has level 0.
pub const LABEL: &str = "formats";

/// The level of a node with these labels.
#[must_use]
pub fn level_of(labels: &BTreeMap<String, String>) -> u32 {
    labels.get(LABEL).and_then(|level| level.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Expr;

    #[test]
    fn a_condition_on_the_level_keeps_older_nodes_out() {
        let expr = Expr::parse("formats >= 1").unwrap();
        let labels = |level: &str| BTreeMap::from([(LABEL.to_owned(), level.to_owned())]);
        assert!(expr.holds(&labels("1")) && expr.holds(&labels("10")));
        assert!(!expr.holds(&labels("0")) && !expr.holds(&BTreeMap::new()));
        assert_eq!((level_of(&labels("7")), level_of(&BTreeMap::new())), (7, 0));
    }
}
