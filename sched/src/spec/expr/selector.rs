//! Label selectors as kubectl writes them: `tier=front,env in (test, prod),!canary`.

use std::str::FromStr;

use compact::BTreeMap;

use super::Expr;
use crate::spec::{Spec, ValueError};

/// Holds the label `app` of a converted service or workload, if that is not its name.
pub const SOURCE_APP_LABEL: &str = "quelea/app";

/// Conditions on an app's labels, which must all hold. It is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector(Vec<(Expr, bool)>);

impl Selector {
    /// Whether it selects an app with these [labels](Spec::selectable_labels).
    #[must_use]
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|(expr, is_negated)| expr.holds(labels) != *is_negated)
    }
}

impl FromStr for Selector {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut is_in_list = false;
        let is_separator = |c: char| {
            is_in_list = c == '[' || (is_in_list && c != ']');
            c == ',' && !is_in_list
        };
        let condition = |text: &str| {
            let has_operator = ["==", "!=", "<", ">"].iter().any(|sign| text.contains(sign));
            let expr = if has_operator { text.to_owned() } else { text.replace('=', "==") };
            Ok((Expr::parse(&expr.replace(" notin ", " in "))?, text.contains(" notin ")))
        };
        let text = text.replace('(', " [").replace(')', "]");
        text.split(is_separator).map(condition).collect::<Result<_, _>>().map(Self)
    }
}

impl Spec {
    /// The labels that lists show and that a [`Selector`] reads, with `app` and `namespace`.
    #[must_use]
    pub fn selectable_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        let app = labels.remove(SOURCE_APP_LABEL).unwrap_or_else(|| self.app.clone());
        labels.insert("app".into(), app);
        labels.insert("namespace".into(), self.namespace.clone());
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_conditions_must_hold() {
        let labels = [("tier", "front"), ("env", "test")].map(|(k, v)| (k.into(), v.into())).into();
        let matches = |text: &str| text.parse().map(|it: Selector| it.matches(&labels)).ok();
        for text in ["tier=front", "env in (a, test),!x", "x!=y,env", "env notin(a,b),tier==front"]
        {
            assert_eq!(matches(text), Some(true), "{text}");
        }
        for text in ["tier=back", "tier=front,x", "env notin (a,test)", "!env"] {
            assert_eq!(matches(text), Some(false), "{text}");
        }
        // A variable that is not set must not select everything.
        for text in ["", "tier=", "env,", "tier!="] {
            assert_eq!(matches(text), None, "{text}");
        }
    }
}
