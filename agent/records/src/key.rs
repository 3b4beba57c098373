//! The one table of all kinds of record: how their keys read, who may write them, and what that is called. A new kind is added here, where a
//! node acts on it (`agent::node`), and as a command; all else goes by this table: the API, the audit log, backups, the simulator.
//!
//! | key | what | writer | ordered by | bound | life |
//! |---|---|---|---|---|---|
//! | `k/n/<node>` | the node's public key and certified labels | the authority | its clock | names ever used | for ever; deleted = evicted |
//! | `k/o/<operator>` | the operator's public key and grants | the authority | its clock | names ever used | for ever; deleted = evicted |
//! | `s/<ns>/<app>` | an app's spec and images | operators with `deploy` | their clocks | apps | until deleted; the deletion for ever |
//! | `t/<reference>` | what an image's name means | operators with `image` | their clocks | names | until deleted; the deletion for ever |
//! | `x/<ns>/<name>` | a sealed value | operators with `secret` | their clocks | names | until deleted; the deletion for ever |
//! | `m/<prefix>` | how a registry is reached | operators with `image` | their clocks | prefixes | until deleted; the deletion for ever |
//! | `c/<ns>/<name>` | a config object | operators with `deploy` | their clocks | names | until deleted; the deletion for ever |
//! | one of `s/`, `x/`, `c/`, then `/a.<n>` or `/b.<n>` | a chunk of its body: [`crate::chunks`] | who may write that | their clocks | 2 MiB each | until the next version; the deletion for ever |
//! | `l/<node>` | labels that operators gave the node | operators with `node` | their clocks | nodes | until deleted; the deletion for ever |
//! | `q/<ns>` | the quota of a namespace | operators with `node` | their clocks | namespaces | until deleted; the deletion for ever |
//! | `g/ingress` | settings of ingress and ACME | operators with `node` | their clocks | one | for ever |
//! | `g/monitor` | where logs and alerts go | operators with `node` | their clocks | one | for ever |
//! | `e/<node>/<slot>` | an ACME certificate with its sealed key, or an order | the node | its counter | 8 certificates a host | until it expires |
//! | `n/<node>` | what the node is and has | the node | its counter | nodes | until its key goes |
//! | `p/<node>` | its claim to pod addresses | the node | its counter | nodes | until its key goes |
//! | `a/<node>/<seat>` | the pod on that seat | the node | its counter | [`SEATS_MAX`] a node | while the pod is there |
//! | `r/<ns>/<app>/<node>` | what the node says of an app it coordinates | the node | its counter | apps, twice | while it coordinates |

use std::collections::BTreeMap;

use crate::identity::{KeyRecord, Verb};
use crate::registry::RegistryRoute;

/// The writer of key records: who holds `ca.key`.
pub const AUTHORITY: &str = "ca";
/// Seats of a node: more pods than these never run at once there.
pub const SEATS_MAX: u32 = 1024;
/// Keys whose deletions are kept for ever: what operators and the authority deleted must not come back from any disk.
pub const LASTING: &[&str] = &["k/", "s/", "t/", "x/", "c/", "m/", "l/", "g/", "q/"];

/// Labels that one node may have.
pub const LABELS_MAX: usize = 32;
/// The longest label key or value, in bytes.
pub const LABEL_BYTES_MAX: usize = 63;

sched::tagged! {
    /// The body of `l/<node>`: these count before what the node was given at its start.
    pub struct NodeLabels("labels of a node", max 8192) {
        1 => labels: BTreeMap<String, String>,
        _ => unknown,
    }
}

/// Whether a node may have these labels.
///
/// # Errors
/// What is wrong with them, for people.
pub fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), String> {
    if labels.len() > LABELS_MAX {
        return Err(format!("{} labels, {LABELS_MAX} are allowed", labels.len()));
    }
    let odd = |text: &&String| !(1..=LABEL_BYTES_MAX).contains(&text.len());
    match labels.iter().flat_map(|(key, value)| [key, value]).find(odd) {
        Some(text) => Err(format!("label {text:?} must have 1 to {LABEL_BYTES_MAX} bytes")),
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
    /// `x/<namespace>/<name>`, with a page behind it where a value has many readers.
    Sealed(&'a str, &'a str),
    /// `c/<namespace>/<name>`
    Config(&'a str, &'a str),
    /// `m/<prefix>`: a registry's host, and perhaps a folder there.
    Registry(&'a str),
    /// `l/<node>`
    Labels(&'a str),
    /// `q/<namespace>`
    Quota(&'a str),
    /// `g/ingress`
    Ingress,
    /// `g/monitor`
    Monitor,
    /// `e/<node>/<slot>`
    Certificate(&'a str, &'a str),
    /// `n/<node>`
    Node(&'a str),
    /// `p/<node>`
    Prefix(&'a str),
    /// `a/<node>/<seat>`
    Claim(&'a str, u32),
    /// `r/<namespace>/<app>/<node>`
    Rollout(&'a str, &'a str, &'a str),
}

/// Who may write a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer<'a> {
    /// Who holds the flock's authority.
    Authority,
    /// An operator with this verb, in this namespace if one is named.
    Operator(Verb, Option<&'a str>),
    Node(&'a str),
}

impl<'a> Key<'a> {
    /// Reads a key; `None` for a kind that this build does not know, and for a second spelling of one that it does.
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
            "m" => Key::Registry(rest),
            "l" => Key::Labels(one(rest)?),
            "q" => Key::Quota(one(rest)?),
            "g" if rest == "ingress" => Key::Ingress,
            "g" if rest == "monitor" => Key::Monitor,
            "e" => {
                let (node, slot) = two(rest)?;
                Key::Certificate(node, one(slot)?)
            }
            "n" => Key::Node(one(rest)?),
            "p" => Key::Prefix(one(rest)?),
            "a" => {
                let (node, seat) = two(rest)?;
                let number: u32 = seat.parse().ok()?;
                // "07" would be a second record of seat 7.
                let one_spelling = number < SEATS_MAX && number.to_string() == seat;
                one_spelling.then_some(Key::Claim(node, number))?
            }
            "r" => {
                let (namespace, rest) = two(rest)?;
                let (app, node) = two(rest)?;
                Key::Rollout(namespace, app, one(node)?)
            }
            _ => return None,
        })
    }

    /// Who may write it.
    #[must_use]
    pub fn writer(&self) -> Writer<'a> {
        match *self {
            Key::NodeKey(_) | Key::OperatorKey(_) => Writer::Authority,
            Key::App(namespace, _) | Key::Config(namespace, _) => {
                Writer::Operator(Verb::Deploy, Some(namespace))
            }
            Key::ImageName(_) | Key::Registry(_) => Writer::Operator(Verb::Image, None),
            Key::Sealed(namespace, _) => Writer::Operator(Verb::Secret, Some(namespace)),
            Key::Labels(_) | Key::Quota(_) | Key::Ingress | Key::Monitor => {
                Writer::Operator(Verb::Node, None)
            }
            Key::Node(node)
            | Key::Prefix(node)
            | Key::Claim(node, _)
            | Key::Rollout(.., node)
            | Key::Certificate(node, _) => Writer::Node(node),
        }
    }
}

impl Key<'_> {
    /// Whether this build understands what an operator or the authority says under it.
    ///
    /// # Errors
    /// What is wrong with it, for people.
    pub fn check(&self, body: &[u8]) -> Result<(), String> {
        let checked = match self {
            Key::NodeKey(_) | Key::OperatorKey(_) => KeyRecord::decode(body).map(drop),
            Key::Registry(_) => RegistryRoute::decode(body).map(drop),
            Key::Quota(_) => sched::quota::Quota::decode(body).map(drop),
            Key::Monitor => crate::MonitorSettings::decode(body).map(drop),
            Key::Ingress => crate::IngressSettings::decode(body).map(drop),
            Key::Labels(_) => {
                let labels = NodeLabels::decode(body).map_err(|error| error.to_string())?.labels;
                return check_labels(&labels);
            }
            _ => Ok(()),
        };
        checked.map_err(|error| error.to_string())
    }

    /// What writing or deleting it is called in the audit log, and what it is there; nothing for what nodes write.
    #[must_use]
    pub fn deed(&self, deleted: bool) -> Option<(&'static str, String)> {
        let ((written, gone), what) = match self {
            Key::App(namespace, app) => (("run", "delete"), format!("app/{namespace}/{app}")),
            Key::ImageName(name) => (("name", "remove"), format!("image/{name}")),
            Key::Sealed(namespace, name) => {
                (("seal", "delete"), format!("sealed/{namespace}/{name}"))
            }
            Key::Config(namespace, name) => {
                (("set", "delete"), format!("config/{namespace}/{name}"))
            }
            Key::Registry(prefix) => (("set", "delete"), format!("registry/{prefix}")),
            Key::Quota(namespace) => (("set", "delete"), format!("quota/{namespace}")),
            Key::Monitor => (("set", "delete"), "monitor".into()),
            Key::Ingress => (("set", "delete"), "ingress".into()),
            Key::Labels(node) => (("label", "unlabel"), format!("node/{node}")),
            Key::NodeKey(name) => (("certify", "evict"), format!("node/{name}")),
            Key::OperatorKey(name) => (("certify", "remove"), format!("operator/{name}")),
            Key::Node(_)
            | Key::Prefix(_)
            | Key::Claim(..)
            | Key::Rollout(..)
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
            Key::Registry(prefix) => write!(f, "m/{prefix}"),
            Key::Labels(node) => write!(f, "l/{node}"),
            Key::Quota(namespace) => write!(f, "q/{namespace}"),
            Key::Monitor => write!(f, "g/monitor"),
            Key::Ingress => write!(f, "g/ingress"),
            Key::Certificate(node, slot) => write!(f, "e/{node}/{slot}"),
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
            Key::Registry("ghcr.io/acme"),
            Key::Ingress,
            Key::Monitor,
            Key::Certificate("n1", "0a-1"),
            Key::Labels("n1"),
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
            "s/a/b/c", "n/a/b", "k/x/a", "k/n/", "r/a/b", "r/a/b/", "i/x",
        ];
        for odd in odd {
            assert_eq!(Key::parse(odd), None, "{odd}");
        }
    }

    #[test]
    fn a_node_writes_only_what_is_its_own() {
        for key in ["n/n1", "p/n1", "a/n1/0", "r/default/web/n1"] {
            assert_eq!(Key::parse(key).unwrap().writer(), Writer::Node("n1"), "{key}");
        }
        for key in ["k/n/n1", "k/o/n1"] {
            assert_eq!(Key::parse(key).unwrap().writer(), Writer::Authority);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_key_panics_and_what_is_read_has_this_spelling(text in "[knsatpxrcm]/[a-z0-9/]{0,12}") {
            if let Some(key) = Key::parse(&text) {
                proptest::prop_assert_eq!(key.to_string(), text);
            }
        }
    }
}
