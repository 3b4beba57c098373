//! `[place]`: on which nodes an app's pods may and should run.

use std::fmt;
use std::ops::Bound;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::expr::Op;
use super::{Expr, PeerSelector, Spec};

/// A node label `taint/KEY = VALUE` is a taint: only pods that tolerate it are placed there.
pub const TAINT_PREFIX: &str = "taint/";
/// `priority` lies between `-PRIORITY_MAX` and `PRIORITY_MAX`.
pub const PRIORITY_MAX: i32 = 1000;
/// Entries of `with`, and of `apart`.
pub const AFFINITIES_MAX: usize = 8;

/// The placement constraints of an app. None of them is part of the pod template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Conditions on a node's labels; all must hold.
    pub require: Vec<Expr>,
    /// Spread constraints, most important first. Default: `row`, then `rack`, both soft.
    pub spread: Vec<Spread>,
    /// At most one pod of the app runs on a node.
    pub unique_host: bool,
    /// Pod affinity: for each entry, the domain must run a pod of a selected app.
    #[serde(default)]
    pub with: Vec<Affinity>,
    /// Pod anti-affinity: the domain must run no pod of a selected app.
    #[serde(default)]
    pub apart: Vec<Affinity>,
    /// Tolerations: `KEY` (any value), `KEY=VALUE`, or `*` (every taint).
    #[serde(default)]
    pub tolerate: Vec<String>,
    /// A pod that fits nowhere may preempt pods of a lower priority.
    #[serde(default)]
    pub priority: i32,
    /// An architecture for which an image of the app has no variant. It is no key of a spec: each
    /// node derives it from the submission.
    #[serde(skip)]
    pub no_image_for: Option<abi::Arch>,
}

impl Place {
    /// The key, without [`TAINT_PREFIX`], of a node's first taint that the app does not tolerate.
    #[must_use]
    pub fn untolerated<'a>(&self, labels: &'a BTreeMap<String, String>) -> Option<&'a str> {
        labels
            .range::<str, _>((Bound::Included(TAINT_PREFIX), Bound::Unbounded))
            .map_while(|(label, value)| Some((label.strip_prefix(TAINT_PREFIX)?, value)))
            .find(|(key, value)| !self.tolerates(key, value))
            .map(|(key, _)| key)
    }

    fn tolerates(&self, key: &str, value: &str) -> bool {
        self.tolerate.iter().any(|toleration| match toleration.split_once('=') {
            Some(pair) => pair == (key, value),
            None => toleration == key || toleration == "*",
        })
    }
}

/// One spread constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// The node label whose values are the domains.
    pub by: String,
    /// Largest allowed difference between the fullest and the emptiest domain, at least 1.
    pub max_skew: u32,
    /// A hard constraint leaves a slot pending rather than exceed `max_skew`; a soft one prefers.
    pub hard: bool,
}

/// One entry of `with` or `apart`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// Always [`PeerSelector::Apps`]. It may select the app that has the entry.
    pub apps: PeerSelector,
    /// The node label whose values are the domains. `None`: each node is a domain.
    pub by: Option<String>,
}

impl Affinity {
    /// Whether the entry selects `other`. Unless it has a condition on `namespace`, it selects
    /// only apps of `own_namespace`. Does not allocate.
    #[must_use]
    pub fn selects(&self, own_namespace: &str, other: &Spec) -> bool {
        self.apps.selects(own_namespace, |key| other.label(key))
    }

    /// The app that the entry names, if it names one: its namespace, if given, and its name.
    pub(crate) fn named_app(&self) -> Option<(Option<&str>, &str)> {
        fn equals<'a>(expr: &'a Expr, key: &str) -> Option<&'a str> {
            expr.values.first().filter(|_| expr.op == Op::Eq && expr.key == key).map(String::as_str)
        }
        let PeerSelector::Apps(conditions) = &self.apps else { return None };
        match conditions.as_slice() {
            [app] => Some((None, equals(app, "app")?)),
            [app, namespace] => Some((Some(equals(namespace, "namespace")?), equals(app, "app")?)),
            _ => None,
        }
    }
}

/// The app, or the quoted selector, followed by ` by LABEL` unless the domain is the node.
impl fmt::Display for Affinity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.named_app() {
            Some((None, app)) => f.write_str(app)?,
            Some((Some(namespace), app)) => write!(f, "{namespace}/{app}")?,
            None => write!(f, "{}", self.apps)?,
        }
        self.by.iter().try_for_each(|label| write!(f, " by {label}"))
    }
}
