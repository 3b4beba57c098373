//! Key records: the public keys and grants of nodes and operators. The CA signs them, or an
//! administrator that it has appointed (ADR 047).

pub(crate) mod right;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

/// A permission that an operator can be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Submit, stop and delete apps.
    Deploy,
    /// Import, name and remove images.
    Image,
    Secret,
    /// Run programs in pods, attach to them, forward their ports.
    Exec,
    /// Drain, reboot and upgrade machines, rotate keys.
    Node,
    /// Read metrics. A key with this verb alone reads nothing else.
    Metrics,
    /// Run a tool image in the namespaces of a pod, or as root on a node.
    Debug,
}

impl Verb {
    pub const ALL: [Verb; 7] = [
        Verb::Deploy,
        Verb::Image,
        Verb::Secret,
        Verb::Exec,
        Verb::Node,
        Verb::Metrics,
        Verb::Debug,
    ];

    /// The name used on the command line and in records.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Verb::Deploy => "deploy",
            Verb::Image => "image",
            Verb::Secret => "secret",
            Verb::Exec => "exec",
            Verb::Node => "node",
            Verb::Metrics => "metrics",
            Verb::Debug => "debug",
        }
    }

    /// The inverse of [`Verb::as_str`].
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Verb::ALL.into_iter().find(|verb| verb.as_str() == word)
    }
}

sched::tagged! {
    /// The body of `k/n/<node>` and `k/o/<operator>`.
    pub struct KeyRecord("key record", max 4096) {
        /// The Ed25519 public key for signatures.
        1 => public: Vec<u8>,
        /// The X25519 public key for sealed values.
        2 => sealing: Vec<u8>,
        /// A node's certified labels. Only these count for the circles of sealed values.
        3 => labels: BTreeMap<String, String>,
        /// An operator's verbs by name. If empty, see `unbound`.
        4 => verbs: Vec<String>,
        /// An operator's namespaces. If empty, see `unbound`.
        5 => namespaces: Vec<String>,
        /// A node's X25519 public key in the overlay.
        6 => overlay: Vec<u8>,
        /// Lets a namespace-scoped operator read all namespaces.
        7 => reads_all: bool,
        /// Names the lists, `verbs` or `namespaces`, that are empty because they are unrestricted.
        /// Any other empty list grants nothing. In older records, which lack this field, both empty
        /// lists mean all.
        8 => unbound: Vec<String>,
        /// Makes the operator an administrator: the certificate, in DER, under which their key
        /// issues others. It counts only in a record that the CA has signed.
        9 => issuer: Vec<u8>,
        /// The operators whose key records this administrator may not write.
        10 => protected: Vec<String>,
        /// In the record of a retired key, its last key record. See [`KeyRecord::retire`].
        11 => retired: Vec<u8>,
        /// When it was retired, in Unix milliseconds.
        12 => retired_ms: u64,
        /// Keeps the operator from reading logs. Older builds refuse a key that has it.
        97 => hides_logs: bool,
        /// When the API stops accepting the key, in Unix milliseconds; 0 for never. What the key
        /// has signed stays valid.
        98 => expires_ms: u64,
        _ => unknown,
    }
}

/// The values of [`KeyRecord::unbound`].
const VERBS: &str = "verbs";
const NAMESPACES: &str = "namespaces";

impl KeyRecord {
    /// The only verb of a read-only key. It grants nothing: every operator reads.
    pub const READ: &str = "read";
    /// The feature of a node that knows administrators and expiry.
    pub const FEATURE: &str = "key_life_cycle";
    /// For this long before a key expires, its user is warned and an alert fires.
    pub const EXPIRY_WARNING_MS: u64 = 7 * 86_400_000;

    #[must_use]
    pub fn is_admin(&self) -> bool {
        !self.issuer.is_empty()
    }

    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.expires_ms)
    }

    /// `has expired` or `expires within 3 days`; `None` unless that deserves a warning.
    #[must_use]
    pub fn expiry_warning(&self, now_ms: u64) -> Option<String> {
        let hours = self.expires_ms.saturating_sub(now_ms).div_ceil(3_600_000);
        self.has_expired(now_ms + Self::EXPIRY_WARNING_MS).then(|| match hours {
            0 => "has expired".to_owned(),
            1..=48 => format!("expires within {hours} h"),
            _ => format!("expires within {} days", hours.div_ceil(24)),
        })
    }

    /// The name under which this key of an operator is kept once it is retired. No operator's name
    /// has a dot.
    #[must_use]
    pub fn retired_name(&self, operator: &str) -> String {
        format!("{operator}.{}", crate::hex::encode(self.public.get(..8).unwrap_or_default()))
    }

    /// The operator that a key record is about, by the name in the record's key.
    #[must_use]
    pub fn operator_of(name: &str) -> &str {
        name.split_once('.').map_or(name, |(operator, _)| operator)
    }

    /// The record that keeps this key for verifying earlier versions of apps. It has no key and no
    /// rights of its own, also in the eyes of older builds.
    #[must_use]
    pub fn retire(&self, now_ms: u64) -> Self {
        let last = Self { public: self.public.clone(), ..Self::default() }.with_rights_of(self);
        let unbound = vec!["retired".to_owned()];
        Self { retired: last.encode(), retired_ms: now_ms, unbound, ..Self::default() }
    }

    /// Copies the rights of `granted`, marking unrestricted lists explicitly so that no later
    /// version reads them as wider.
    #[must_use]
    pub fn with_rights_of(self, granted: &Self) -> Self {
        let KeyRecord { verbs, namespaces, reads_all, hides_logs, .. } = granted.clone();
        let all = [(VERBS, verbs.is_empty()), (NAMESPACES, namespaces.is_empty())];
        let unbound = all.into_iter().filter(|(_, all)| *all).map(|(word, _)| word.to_owned());
        Self { unbound: unbound.collect(), verbs, namespaces, reads_all, hides_logs, ..self }
    }
}

/// An operator's permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// `None` means all. An unknown verb grants nothing.
    verbs: Option<Vec<String>>,
    /// `None` means all.
    namespaces: Option<Vec<String>>,
    reads_all: bool,
    hides_logs: bool,
}

fn holds(list: Option<&Vec<String>>, word: &str) -> bool {
    list.is_none_or(|list| list.iter().any(|held| held == word))
}

impl Grants {
    /// The permissions in a key record.
    #[must_use]
    pub fn of(record: &KeyRecord) -> Self {
        let KeyRecord { verbs, namespaces, reads_all, unbound, .. } = record;
        let list = |list: &Vec<String>, word: &str| {
            let all = list.is_empty() && (unbound.is_empty() || unbound.iter().any(|w| w == word));
            (!all).then(|| list.clone())
        };
        let (verbs, namespaces) = (list(verbs, VERBS), list(namespaces, NAMESPACES));
        Self { verbs, namespaces, reads_all: *reads_all, hides_logs: record.hides_logs }
    }

    /// The right to deploy in those of these namespaces in which it has that right, and no other.
    #[must_use]
    pub fn deploying_in<'a>(&self, namespaces: impl Iterator<Item = &'a str>) -> Self {
        let own = namespaces.filter(|namespace| self.allow(Verb::Deploy, Some(namespace)));
        let (verbs, namespaces) =
            (vec![Verb::Deploy.as_str().into()], own.map(str::to_owned).collect());
        Self {
            verbs: Some(verbs),
            namespaces: Some(namespaces),
            reads_all: false,
            hides_logs: true,
        }
    }

    /// Whether neither verbs nor namespaces are restricted.
    pub(crate) fn are_unrestricted(&self) -> bool {
        self.verbs.is_none() && self.namespaces.is_none()
    }

    /// Whether the key is for metrics alone.
    #[must_use]
    pub fn is_scraper(&self) -> bool {
        self.verbs.as_ref().is_some_and(|verbs| {
            !verbs.is_empty() && verbs.iter().all(|verb| verb == Verb::Metrics.as_str())
        })
    }

    /// Whether a verb is allowed in a namespace, or flock-wide for `None`. A namespace-scoped
    /// operator has no flock-wide rights except `image`, which its apps need.
    #[must_use]
    pub fn allow(&self, verb: Verb, namespace: Option<&str>) -> bool {
        let everywhere = self.namespaces.is_none() || verb == Verb::Image;
        let there = |namespace: &str| holds(self.namespaces.as_ref(), namespace);
        holds(self.verbs.as_ref(), verb.as_str()) && (everywhere || namespace.is_some_and(there))
    }

    /// Whether a namespace may be read, or flock-wide data for `None`.
    #[must_use]
    pub fn reads(&self, namespace: Option<&str>) -> bool {
        let there = |namespace: &str| holds(self.namespaces.as_ref(), namespace);
        self.namespaces.is_none() || self.reads_all || namespace.is_some_and(there)
    }

    /// Whether logs may be read where [`Self::reads`] allows the rest.
    #[must_use]
    pub fn reads_logs(&self) -> bool {
        !self.hides_logs
    }

    /// A description such as `deploy, image in shop`.
    #[must_use]
    pub fn words(&self) -> String {
        let list = |list: &Vec<String>| match list.as_slice() {
            [] => "(unknown to this version)".to_owned(),
            list => list.join(", "),
        };
        let verbs = self.verbs.as_ref().map_or("everything".to_owned(), list);
        let verbs = if self.hides_logs { format!("{verbs} (no logs)") } else { verbs };
        match self.namespaces.as_ref().map(list) {
            None => verbs,
            Some(namespaces) if self.reads_all => format!("{verbs} in {namespaces}; reads all"),
            Some(namespaces) => format!("{verbs} in {namespaces}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_for_ci_deploys_in_its_namespace_and_nothing_else() {
        let record = KeyRecord {
            verbs: vec!["deploy".into(), "image".into()],
            namespaces: vec!["ci".into()],
            ..KeyRecord::default()
        };
        let grants = Grants::of(&KeyRecord::decode(&record.encode()).unwrap());
        assert!(grants.allow(Verb::Deploy, Some("ci")) && grants.allow(Verb::Image, None));
        assert!(
            !grants.allow(Verb::Deploy, Some("shop")) && !grants.allow(Verb::Secret, Some("ci"))
        );
        assert!(!grants.allow(Verb::Node, None) && !grants.allow(Verb::Exec, Some("shop")));
        assert_eq!(grants.words(), "deploy, image in ci");
        let all = Grants::default();
        assert!(
            Verb::ALL.into_iter().all(|verb| all.allow(verb, None) && all.allow(verb, Some("x")))
        );
        assert!(Verb::ALL.into_iter().all(|verb| Verb::parse(verb.as_str()) == Some(verb)));
    }

    #[test]
    fn unknown_restrictions_grant_nothing() {
        let may = |record: &KeyRecord| {
            let grants = Grants::of(record);
            [
                grants.allow(Verb::Deploy, Some("ci")),
                grants.reads(Some("ci")),
                grants.are_unrestricted(),
            ]
        };
        let all = KeyRecord::default().with_rights_of(&KeyRecord::default());
        assert_eq!(may(&KeyRecord::decode(&all.encode()).unwrap()), [true; 3], "in words");
        assert_eq!(may(&KeyRecord::default()), [true; 3], "as 0.1.0 wrote it");
        let words = |words: &[&str]| KeyRecord {
            unbound: words.iter().map(|word| (*word).to_owned()).collect(),
            ..KeyRecord::default()
        };
        assert_eq!(may(&words(&["namespaces"])), [false, true, false], "other verbs than these");
        assert_eq!(may(&words(&["verbs"])), [false; 3], "other namespaces than these");
        assert_eq!(
            Grants::of(&words(&["hours"])).words(),
            "(unknown to this version) in (unknown to this version)"
        );
        // A restriction in a new mandatory field: tag 96, one byte.
        let bound = [all.encode(), vec![96, 1, 1]].concat();
        assert!(KeyRecord::decode(&bound).unwrap_err().to_string().contains("upgrade"));
        // Other unknown fields survive a reissue.
        let later = [all.encode(), vec![60, 1, 1]].concat();
        let read = KeyRecord::decode(&later).unwrap();
        assert_eq!(read.with_rights_of(&KeyRecord::default()).encode(), later);
    }

    #[test]
    fn reading_follows_the_namespaces_unless_more_is_granted() {
        let bound = KeyRecord { namespaces: vec!["ci".into()], ..KeyRecord::default() };
        let reads = |record: &KeyRecord| {
            let grants = Grants::of(&KeyRecord::decode(&record.encode()).unwrap());
            [Some("ci"), Some("shop"), None].map(|namespace| grants.reads(namespace))
        };
        assert_eq!(reads(&bound), [true, false, false]);
        assert_eq!(reads(&KeyRecord { reads_all: true, ..bound.clone() }), [true; 3]);
        let verbs = |verb: &str| KeyRecord { verbs: vec![verb.into()], ..bound.clone() };
        assert_eq!(reads(&verbs("node")), reads(&verbs("deploy")));
        assert_eq!(reads(&verbs("deploy")), [true, false, false]);
        assert_eq!(reads(&KeyRecord::default()), [true; 3], "an operator without a bound");
    }

    #[test]
    fn a_key_warns_for_a_week_and_then_expires() {
        const DAY_MS: u64 = 86_400_000;
        let key = KeyRecord { expires_ms: 100 * DAY_MS, ..KeyRecord::default() };
        let at = |day: u64| key.expiry_warning(day * DAY_MS).unwrap_or_default();
        assert_eq!(
            [92, 93, 99, 100].map(at),
            ["", "expires within 7 days", "expires within 24 h", "has expired"]
        );
        assert!(!key.has_expired(100 * DAY_MS - 1) && key.has_expired(100 * DAY_MS));
        assert_eq!(KeyRecord::default().expiry_warning(DAY_MS), None);
    }
}
