//! The table of all record kinds: key syntax, authorized writer, and name in the audit log.
//!
//! A new kind is added here, in `agent::node`, and as a command. The API, the audit log, backups
//! and the simulator follow this table.
//!
//! | key | content | writer | count | lifetime |
//! |---|---|---|---|---|
//! | `k/n/<node>` | public key, certified labels | the CA | names ever used | until evicted |
//! | `k/o/<operator>` | public key, grants | the CA | names ever used | until evicted |
//! | `k/o/<operator>.<id>` | a retired key | the CA | keys ever retired | until revoked |
//! | `s/<ns>/<app>` | spec and images | `deploy` | apps | until deleted |
//! | `t/<reference>` | an image name's target | `image` | names | until deleted |
//! | `x/<ns>/<name>` | a sealed value | `secret` | names | until deleted |
//! | `m/<prefix>` | a registry route | `image` | prefixes | until deleted |
//! | `c/<ns>/<name>` | a config object | `deploy` | names | until deleted |
//! | `v/<ns>/<name>` | a named volume | `deploy` | names ever used | forever |
//! | `y/<name>` | a storage class | `node` | names | until deleted |
//! | `<key>/<set>.<n>` | a chunk of `s/`, `x/`, `c/` | as `<key>` | 2 MiB a key | one version |
//! | `l/<node>` | labels set by operators | `node` | nodes | until deleted |
//! | `q/<ns>` | a namespace's quota | `node` | namespaces | until deleted |
//! | `g/ingress` | ingress and ACME settings | `node` | one | forever |
//! | `g/monitor` | log and alert destinations | `node` | one | forever |
//! | `g/backup` | the backup repository and schedule | `node` | one | forever |
//! | `g/sites` | this site's name, the joined sites | `node` | one | forever |
//! | `g/node_settings/<target>` | settings of nodes | `node` | targets | until deleted |
//! | `f/<node>/<site>` | a gateway's link | the node | 3 a site | while a gateway |
//! | `f/<node>/<site>/<page>` | that site's apps | the node | 32 a link | as the link |
//! | `e/<node>/<slot>` | ACME certificate or order | the node | 8 a host | until it expires |
//! | `n/<node>` | description and capacity | the node | nodes | as the node's key |
//! | `p/<node>` | claim to pod addresses | the node | nodes | as the node's key |
//! | `a/<node>/<seat>` | the pod on that seat | the node | [`SEATS_MAX`] a node | as the pod |
//! | `w/<node>/<hash>` | a sent alert | the node | 512 a node | until resolved |
//! | `b/<node>/<hash>` | status of backups | the node | its volumes, and two | as the volume |
//! | `d/<node>/<ns>/<replica>` | a volume binding | the node | its replicas | as their volumes |
//! | `r/<ns>/<app>/<node>` | rollout status | the node | apps, twice | while it coordinates |
//!
//! An administrator may stand in for the CA (ADR 047).
//! A verb as the writer means any operator with that [`Verb`]. Records of the CA and of operators
//! are ordered by the writer's clock, and their tombstones never expire, except those of image
//! names ([`crate::limits`]). A node's records are ordered by its counter.

use compact::BTreeMap;

use crate::key_record::{KeyRecord, Verb};
use crate::label::LabelError;
use crate::registry::RegistryRoute;
use crate::storage_class::{ClassError, StorageClass};

/// The writer name of key records, which `ca.key` signs.
pub const AUTHORITY: &str = "ca";
/// Seats per node, and so the most pods that can run on it at once.
pub const SEATS_MAX: u32 = 1024;
/// The records over which a gateway spreads another site's apps.
pub const IMPORT_PAGES: u32 = 32;
/// The key prefixes that operators and the CA write. A deletion under them reaches a node however
/// long that was away.
pub const OPERATOR_KINDS: &[&str] =
    &["k/", "s/", "t/", "x/", "c/", "m/", "l/", "g/", "q/", "y/", "v/"];

/// Labels that one node may have.
pub const LABELS_MAX: usize = 32;
/// The longest label key or value, in bytes.
pub const LABEL_BYTES_MAX: usize = 63;

sched::tagged! {
    /// The body of `l/<node>`. These labels override those in the node's configuration.
    pub struct NodeLabels("labels of a node", max 8192) {
        1 => labels: BTreeMap<String, String>,
        _ => unknown,
    }
}

/// Checks the number and lengths of a node's labels.
///
/// # Errors
/// [`LabelError::TooMany`], [`LabelError::Length`].
pub fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), LabelError> {
    if labels.len() > LABELS_MAX {
        return Err(LabelError::TooMany(labels.len()));
    }
    let odd = |text: &&String| !(1..=LABEL_BYTES_MAX).contains(&text.len());
    match labels.iter().flat_map(|(key, value)| [key, value]).find(odd) {
        Some(text) => Err(LabelError::Length(text.clone())),
        None => Ok(()),
    }
}

/// A key of the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key<'a> {
    /// `k/n/<node>`
    NodeKey(&'a str),
    /// `k/o/<operator>`
    OperatorKey(&'a str),
    /// `s/<namespace>/<app>`
    App(&'a str, &'a str),
    /// `t/<reference>`
    ImageName(&'a str),
    /// `x/<namespace>/<name>`, optionally followed by `/<page>` for a value with many readers.
    Sealed(&'a str, &'a str),
    /// `c/<namespace>/<name>`
    Config(&'a str, &'a str),
    /// `v/<namespace>/<name>`
    Volume(&'a str, &'a str),
    /// `y/<name>`
    StorageClass(&'a str),
    /// `m/<prefix>`: a registry's host, optionally with a path.
    Registry(&'a str),
    /// `l/<node>`
    Labels(&'a str),
    /// `q/<namespace>`
    Quota(&'a str),
    /// `g/ingress`
    Ingress,
    /// `g/node_settings/<target>`. No node has that name, so no older build lets a node write it.
    NodeSettings(&'a str),
    /// `g/monitor`
    Monitor,
    /// `g/backup`
    Backup,
    /// `b/<node>/<hash>`
    BackupStatus(&'a str, &'a str),
    /// `d/<node>/<namespace>/<app>.<slot>`
    Binding(&'a str, &'a str, &'a str),
    /// `g/sites`
    Sites,
    /// `f/<node>/<site>`
    Link(&'a str, &'a str),
    /// `f/<node>/<site>/<page>`
    Imports(&'a str, &'a str, u32),
    /// `e/<node>/<slot>`
    Certificate(&'a str, &'a str),
    /// `w/<node>/<hash>`
    Alert(&'a str, &'a str),
    /// `n/<node>`
    Node(&'a str),
    /// `p/<node>`
    Prefix(&'a str),
    /// `a/<node>/<seat>`
    Claim(&'a str, u32),
    /// `r/<namespace>/<app>/<node>`
    Rollout(&'a str, &'a str, &'a str),
}

/// The authorized writer of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer<'a> {
    /// The flock's CA, or an administrator.
    Authority,
    /// An operator with this verb, in this namespace if one is named.
    Operator(Verb, Option<&'a str>),
    Node(&'a str),
}

impl<'a> Key<'a> {
    /// Parses a key; `None` for an unknown kind or a non-canonical spelling.
    #[must_use]
    pub fn parse(key: &'a str) -> Option<Self> {
        let (kind, rest) = key.split_once('/')?;
        if rest.is_empty() {
            return None;
        }
        let one = |rest: &'a str| (!rest.contains('/')).then_some(rest);
        let two = |rest: &'a str| {
            let (first, second) = rest.split_once('/')?;
            (!first.is_empty() && !second.is_empty()).then_some((first, second))
        };
        // "07" would be a second record of seat 7.
        let number = |text: &str, limit: u32| {
            text.parse().ok().filter(|number: &u32| *number < limit && number.to_string() == text)
        };
        Some(match kind {
            "k" => match two(rest)? {
                ("n", node) => Key::NodeKey(one(node)?),
                ("o", operator) => Key::OperatorKey(one(operator)?),
                _ => return None,
            },
            "s" => {
                let (namespace, app) = two(rest)?;
                Key::App(namespace, one(app)?)
            }
            "t" => Key::ImageName(rest),
            "x" => {
                let (namespace, name) = two(rest)?;
                Key::Sealed(namespace, name)
            }
            "c" => {
                let (namespace, name) = two(rest)?;
                Key::Config(namespace, one(name)?)
            }
            "v" => {
                let (namespace, name) = two(rest)?;
                Key::Volume(namespace, one(name)?)
            }
            "y" => Key::StorageClass(one(rest)?),
            "m" => Key::Registry(rest),
            "l" => Key::Labels(one(rest)?),
            "q" => Key::Quota(one(rest)?),
            "g" if rest == "ingress" => Key::Ingress,
            "g" if rest == "monitor" => Key::Monitor,
            "g" if rest == "sites" => Key::Sites,
            "g" if rest == "backup" => Key::Backup,
            "g" => Key::NodeSettings(rest.strip_prefix("node_settings/")?),
            "b" => {
                let (node, hash) = two(rest)?;
                Key::BackupStatus(node, one(hash)?)
            }
            "d" => {
                let (node, rest) = two(rest)?;
                let (namespace, replica) = two(rest)?;
                Key::Binding(node, namespace, one(replica)?)
            }
            "f" => {
                let (node, rest) = two(rest)?;
                match two(rest) {
                    Some((site, page)) => Key::Imports(node, site, number(page, IMPORT_PAGES)?),
                    None => Key::Link(node, one(rest)?),
                }
            }
            "e" => {
                let (node, slot) = two(rest)?;
                Key::Certificate(node, one(slot)?)
            }
            "w" => {
                let (node, hash) = two(rest)?;
                Key::Alert(node, one(hash)?)
            }
            "n" => Key::Node(one(rest)?),
            "p" => Key::Prefix(one(rest)?),
            "a" => {
                let (node, seat) = two(rest)?;
                Key::Claim(node, number(seat, SEATS_MAX)?)
            }
            "r" => {
                let (namespace, rest) = two(rest)?;
                let (app, node) = two(rest)?;
                Key::Rollout(namespace, app, one(node)?)
            }
            _ => return None,
        })
    }

    #[must_use]
    pub fn writer(&self) -> Writer<'a> {
        match *self {
            Key::NodeKey(_) | Key::OperatorKey(_) => Writer::Authority,
            Key::App(namespace, _) | Key::Config(namespace, _) | Key::Volume(namespace, _) => {
                Writer::Operator(Verb::Deploy, Some(namespace))
            }
            Key::ImageName(_) | Key::Registry(_) => Writer::Operator(Verb::Image, None),
            Key::StorageClass(_) => Writer::Operator(Verb::Node, None),
            Key::Sealed(namespace, _) => Writer::Operator(Verb::Secret, Some(namespace)),
            Key::Labels(_) | Key::Quota(_) | Key::Ingress | Key::Monitor | Key::Sites => {
                Writer::Operator(Verb::Node, None)
            }
            Key::Backup | Key::NodeSettings(_) => Writer::Operator(Verb::Node, None),
            Key::Node(node)
            | Key::BackupStatus(node, _)
            | Key::Binding(node, ..)
            | Key::Prefix(node)
            | Key::Claim(node, _)
            | Key::Rollout(.., node)
            | Key::Link(node, _)
            | Key::Imports(node, ..)
            | Key::Alert(node, _)
            | Key::Certificate(node, _) => Writer::Node(node),
        }
    }
}

/// Why the body of an operator's record is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// This version cannot decode it.
    #[error(transparent)]
    Decode(#[from] sched::Error),
    /// Its labels exceed a limit.
    #[error(transparent)]
    Labels(#[from] LabelError),
    /// It describes no usable storage.
    #[error(transparent)]
    StorageClass(#[from] ClassError),
}

impl Key<'_> {
    /// Checks that this version can decode a body from an operator or the CA.
    ///
    /// # Errors
    /// [`BodyError`].
    pub fn check(&self, body: &[u8]) -> Result<(), BodyError> {
        let checked = match self {
            Key::NodeKey(_) | Key::OperatorKey(_) => KeyRecord::decode(body).map(drop),
            Key::Registry(_) => RegistryRoute::decode(body).map(drop),
            Key::Quota(_) => sched::quota::Quota::decode(body).map(drop),
            Key::Volume(..) => sched::volume::VolumeRecord::decode(body).map(drop),
            Key::NodeSettings(_) => crate::NodeSettings::decode(body).map(drop),
            Key::Monitor => crate::MonitorSettings::decode(body).map(drop),
            Key::Backup => crate::backup::BackupSettings::decode(body).map(drop),
            Key::Sites => crate::SiteSettings::decode(body).map(drop),
            Key::Ingress => crate::IngressSettings::decode(body).map(drop),
            Key::StorageClass(_) => return Ok(StorageClass::decode(body)?.check().map(drop)?),
            Key::Labels(_) => return Ok(check_labels(&NodeLabels::decode(body)?.labels)?),
            _ => Ok(()),
        };
        Ok(checked?)
    }

    /// The audit log's verb and object for writing or deleting this key; `None` for nodes' records.
    #[must_use]
    pub fn audit_entry(&self, deleted: bool) -> Option<(&'static str, String)> {
        let ((written, gone), what) = match self {
            Key::App(namespace, app) => (("run", "delete"), format!("app/{namespace}/{app}")),
            Key::ImageName(name) => (("name", "remove"), format!("image/{name}")),
            Key::Sealed(namespace, name) => {
                (("seal", "delete"), format!("sealed/{namespace}/{name}"))
            }
            Key::Config(namespace, name) => {
                (("set", "delete"), format!("config/{namespace}/{name}"))
            }
            Key::Volume(namespace, name) => {
                (("set", "delete"), format!("volume/{namespace}/{name}"))
            }
            Key::StorageClass(name) => (("set", "delete"), format!("class/{name}")),
            Key::Registry(prefix) => (("set", "delete"), format!("registry/{prefix}")),
            Key::Quota(namespace) => (("set", "delete"), format!("quota/{namespace}")),
            Key::NodeSettings(target) => (("set", "delete"), format!("settings/{target}")),
            Key::Monitor => (("set", "delete"), "monitor".into()),
            Key::Backup => (("set", "delete"), "backup".into()),
            Key::Sites => (("set", "delete"), "sites".into()),
            Key::Ingress => (("set", "delete"), "ingress".into()),
            Key::Labels(node) => (("label", "unlabel"), format!("node/{node}")),
            Key::NodeKey(name) => (("certify", "evict"), format!("node/{name}")),
            Key::OperatorKey(name) => (("certify", "remove"), format!("operator/{name}")),
            Key::Node(_)
            | Key::Prefix(_)
            | Key::Claim(..)
            | Key::Rollout(..)
            | Key::Link(..)
            | Key::Imports(..)
            | Key::Alert(..)
            | Key::BackupStatus(..)
            | Key::Binding(..)
            | Key::Certificate(..) => return None,
        };
        Some((if deleted { gone } else { written }, what))
    }
}

impl std::fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Key::NodeKey(node) => write!(f, "k/n/{node}"),
            Key::OperatorKey(operator) => write!(f, "k/o/{operator}"),
            Key::App(namespace, app) => write!(f, "s/{namespace}/{app}"),
            Key::ImageName(reference) => write!(f, "t/{reference}"),
            Key::Sealed(namespace, name) => write!(f, "x/{namespace}/{name}"),
            Key::Config(namespace, name) => write!(f, "c/{namespace}/{name}"),
            Key::Volume(namespace, name) => write!(f, "v/{namespace}/{name}"),
            Key::StorageClass(name) => write!(f, "y/{name}"),
            Key::Registry(prefix) => write!(f, "m/{prefix}"),
            Key::Labels(node) => write!(f, "l/{node}"),
            Key::Quota(namespace) => write!(f, "q/{namespace}"),
            Key::NodeSettings(target) => write!(f, "g/node_settings/{target}"),
            Key::Monitor => write!(f, "g/monitor"),
            Key::Ingress => write!(f, "g/ingress"),
            Key::Backup => write!(f, "g/backup"),
            Key::BackupStatus(node, hash) => write!(f, "b/{node}/{hash}"),
            Key::Binding(node, namespace, replica) => write!(f, "d/{node}/{namespace}/{replica}"),
            Key::Sites => write!(f, "g/sites"),
            Key::Link(node, site) => write!(f, "f/{node}/{site}"),
            Key::Imports(node, site, page) => write!(f, "f/{node}/{site}/{page}"),
            Key::Certificate(node, slot) => write!(f, "e/{node}/{slot}"),
            Key::Alert(node, hash) => write!(f, "w/{node}/{hash}"),
            Key::Node(node) => write!(f, "n/{node}"),
            Key::Prefix(node) => write!(f, "p/{node}"),
            Key::Claim(node, seat) => write!(f, "a/{node}/{seat}"),
            Key::Rollout(namespace, app, node) => write!(f, "r/{namespace}/{app}/{node}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_reads_back_and_has_one_spelling() {
        let keys = [
            Key::NodeKey("n1"),
            Key::OperatorKey("alice"),
            Key::App("default", "web"),
            Key::ImageName("reg.example.org:5000/team/web:1"),
            Key::Sealed("shop", "db"),
            Key::Config("shop", "nginx"),
            Key::Volume("shop", "data"),
            Key::StorageClass("nas"),
            Key::Registry("ghcr.io/acme"),
            Key::Ingress,
            Key::Monitor,
            Key::Sites,
            Key::Backup,
            Key::BackupStatus("n1", "0a"),
            Key::Binding("n1", "shop", "db.0"),
            Key::Link("n1", "oslo"),
            Key::Imports("n1", "oslo", 7),
            Key::Certificate("n1", "0a-1"),
            Key::Alert("n1", "0a"),
            Key::Labels("n1"),
            Key::NodeSettings("taint/gpu=true"),
            Key::Quota("shop"),
            Key::Node("n1"),
            Key::Prefix("n1"),
            Key::Claim("n1", 7),
            Key::Rollout("default", "web", "n1"),
        ];
        for key in keys {
            assert_eq!(Key::parse(&key.to_string()), Some(key));
        }
        let many = format!("a/n1/{SEATS_MAX}");
        let odd = [
            "", "a", "a/", "a/n1", "a/n1/07", "a/n1/x", "a/n1/-1", &many, "s/web", "s//web",
            "s/a/b/c", "n/a/b", "k/x/a", "k/n/", "r/a/b", "r/a/b/", "i/x", "v/data", "v/a/b/c",
        ];
        for odd in odd {
            assert_eq!(Key::parse(odd), None, "{odd}");
        }
    }

    #[test]
    fn node_writes_only_its_own_keys() {
        for key in ["n/n1", "p/n1", "a/n1/0", "d/n1/shop/db.0", "r/default/web/n1"] {
            assert_eq!(Key::parse(key).unwrap().writer(), Writer::Node("n1"), "{key}");
        }
        for key in ["k/n/n1", "k/o/n1"] {
            assert_eq!(Key::parse(key).unwrap().writer(), Writer::Authority);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_parsed_key_is_canonical(text in "[knsatpxrcmfv]/[a-z0-9/]{0,12}") {
            if let Some(key) = Key::parse(&text) {
                proptest::prop_assert_eq!(key.to_string(), text);
            }
        }
    }
}
