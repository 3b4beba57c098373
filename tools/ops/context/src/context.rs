//! Selects the node to connect to and the credentials to use.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::API_PORT;
use client::routes;
use client::types::{App, Nodes, Pod};
use client::{Endpoint, only};
use identity::OperatorKey;

use crate::dev_flocks;
use crate::failure::{Code, failure, missing};
use crate::report::Reporter;

mod description;
mod failover;
mod rights;
mod second_copy;
mod signed;

pub use self::description::Description;

/// The API socket of the local agent.
pub const LOCAL_SOCKET: &str = "/run/quelea/api.sock";
/// The default location of an operator's bundle.
const LOCAL_BUNDLE: &str = "/etc/quelea/flock";

/// The node and flock that the user asked for. What is `None` is looked for on this machine.
#[derive(Clone)]
pub struct Target {
    /// `NAME`, `NAME@ADDRESS[:PORT]` or `unix:PATH`.
    pub node: Option<String>,
    /// The directory of the flock's bundle.
    pub flock: Option<PathBuf>,
    /// Whether outcomes carry the detailed codes of [`Code::number`].
    pub detailed_exitcode: bool,
    /// Receives the notes of every operation on this target.
    pub reporter: Arc<dyn Reporter>,
    /// The person or job that a service acts for, with a key that several of them share.
    pub person: Option<String>,
}

/// The connected node, and the credentials for reaching other nodes through it.
pub struct Context {
    /// The node that receives the requests.
    pub endpoint: Endpoint,
    /// Whether `--detailed-exitcode` is set.
    pub detailed_exitcode: bool,
    /// Receives notes and warnings.
    pub reporter: Arc<dyn Reporter>,
    /// The one namespace that lists show, if the user has chosen one.
    pub namespace: Option<String>,
    /// Its records come from a backup, and are submitted as they were admitted then.
    pub is_restoring: bool,
    /// See [`Target::person`].
    pub person: Option<String>,
    bundle: Option<PathBuf>,
    last_peer: second_copy::LastPeer,
    failover: failover::Failover,
}

impl Context {
    /// Finds the node to connect to.
    ///
    /// # Errors
    /// No node was found; the message lists the places that were tried.
    pub fn find(target: &Target) -> Result<Self> {
        let dev = dev_flocks::read();
        let bundle = match (&target.flock, &dev) {
            (Some(dir), _) => Some(dir.clone()),
            (None, Some(dev)) if !Path::new(LOCAL_SOCKET).exists() => Some(dev.bundle.clone()),
            (None, _) => Some(PathBuf::from(LOCAL_BUNDLE)).filter(|dir| dir.exists()),
        };
        let context = |endpoint: Endpoint| Self {
            endpoint: endpoint.acting_for(target.person.as_deref()),
            detailed_exitcode: target.detailed_exitcode,
            reporter: target.reporter.clone(),
            namespace: None,
            is_restoring: false,
            person: target.person.clone(),
            bundle: bundle.clone(),
            last_peer: second_copy::LastPeer::default(),
            failover: failover::Failover::default(),
        };
        if let Some(node) = &target.node {
            if let Some(path) = node.strip_prefix("unix:") {
                return Ok(context(Endpoint::Unix(path.into())));
            }
            if let Some((name, address)) = node.split_once('@') {
                let addr = parse_address(address)?;
                return Ok(context(https(name, addr, bundle.as_deref())?));
            }
            let Some(found) = dev.as_ref().and_then(|dev| dev.node(node)) else {
                dev_flocks::check_access()?;
                bail!(
                    "no node {node:?} on this machine: use NAME@ADDRESS for a remote node or unix:PATH for a socket, or start a local flock with `quelea dev`"
                );
            };
            return Ok(context(Endpoint::Unix(found.socket())));
        }
        if Path::new(LOCAL_SOCKET).exists() {
            return Ok(context(Endpoint::Unix(LOCAL_SOCKET.into())));
        }
        // Any running node of a dev flock will do.
        if let Some(node) = dev.as_ref().and_then(|dev| dev.nodes.iter().find(|n| n.is_up())) {
            return Ok(context(Endpoint::Unix(node.socket())));
        }
        dev_flocks::check_access()?;
        if dev.is_some() {
            return Err(failure(
                Code::Unreachable,
                format!(
                    "the dev flock {:?} has no running node; start one with `quelea dev start n1`, or recreate the flock with `quelea dev stop` and `quelea dev`",
                    dev_flocks::name()
                ),
            ));
        }
        Err(failure(
            Code::Unreachable,
            format!(
                "no node to connect to: this machine has no agent ({LOCAL_SOCKET}) and no `quelea dev` flock; pass --node NAME@ADDRESS, or start a flock with `sudo quelea dev`"
            ),
        ))
    }

    /// The same operator, connected to another node.
    #[must_use]
    pub fn at(&self, endpoint: Endpoint) -> Self {
        let (reporter, bundle) = (self.reporter.clone(), self.bundle.clone());
        Self {
            endpoint: self.for_person(&endpoint),
            detailed_exitcode: self.detailed_exitcode,
            reporter,
            namespace: None,
            is_restoring: false,
            person: self.person.clone(),
            bundle,
            last_peer: second_copy::LastPeer::default(),
            failover: failover::Failover::default(),
        }
    }

    fn for_person(&self, endpoint: &Endpoint) -> Endpoint {
        endpoint.acting_for(self.person.as_deref())
    }

    /// The same connection, for the records of a backup.
    #[must_use]
    pub fn restoring(&self) -> Self {
        Self { is_restoring: true, ..self.at(self.endpoint.clone()) }
    }

    /// Whether lists show this namespace.
    #[must_use]
    pub fn lists(&self, namespace: &str) -> bool {
        self.namespace.as_ref().is_none_or(|own| own == namespace)
    }

    /// Whether lists show `[NAMESPACE/]NAME`.
    #[must_use]
    pub fn lists_name(&self, name: &str) -> bool {
        self.lists(split_namespace(name).0)
    }

    /// Passes a note or warning to the reporter.
    pub fn note(&self, text: impl Display) {
        self.reporter.note(&text.to_string());
    }

    /// The receiver of notes and warnings.
    #[must_use]
    pub fn reporter(&self) -> &dyn Reporter {
        &*self.reporter
    }

    /// Returns the operator's signing key.
    ///
    /// # Errors
    /// No key was found.
    pub fn operator(&self) -> Result<OperatorKey> {
        OperatorKey::open(self.bundle_dir()?).context("cannot load the operator's signing key")
    }

    /// Whether a bundle is available for signing and verifying.
    #[must_use]
    pub fn has_bundle(&self) -> bool {
        self.bundle.is_some()
    }

    pub fn bundle_dir(&self) -> Result<&Path> {
        self.bundle.as_deref().with_context(|| {
            format!("no operator key found in {LOCAL_BUNDLE}: pass the flock's bundle with --flock DIR or $QUELEA_FLOCK")
        })
    }

    /// Opens the flock's bundle, which issues credentials.
    ///
    /// # Errors
    /// No bundle was found.
    pub fn bundle(&self) -> Result<Bundle> {
        let dir = self.bundle.as_deref().with_context(|| {
            format!("no flock bundle found in {LOCAL_BUNDLE}: pass one with --flock DIR or $QUELEA_FLOCK")
        })?;
        Bundle::open(dir)
            .with_context(|| format!("{} is not a directory with a flock's keys", dir.display()))
    }

    /// Returns the public key of the flock's CA.
    ///
    /// # Errors
    /// No bundle was found.
    pub fn authority(&self) -> Result<[u8; 32]> {
        Ok(identity::tls::authority(self.bundle_dir()?)?)
    }

    /// Returns the keys that the flock's CA has certified, for verifying records from nodes.
    ///
    /// # Errors
    /// There is no bundle, or the node does not answer.
    pub async fn trust(&self) -> Result<records::Keyring> {
        let trust = records::Keyring::new(self.authority()?, records::Signatures::ed25519(None));
        trust.learn_all(&self.fetch("k/").await?.0);
        // A bundle may be read-only, as in a pod.
        let _ = identity::known_nodes::remember(self.bundle_dir()?, &trust);
        Ok(trust)
    }

    /// Returns a replica and the endpoint of its node. `pod` is `[NAMESPACE/]APP[.SLOT]`.
    ///
    /// # Errors
    /// No such replica, or its node cannot be reached.
    pub async fn find_pod(&self, pod: &str) -> Result<(Endpoint, Pod)> {
        let mut matching = self.find_pods(pod).await?;
        // A pod that has ended cannot serve requests.
        matching.retain(|pod| !pod.over);
        let Some(pod) = matching.into_iter().next() else { return Err(self.no_replica(pod).await) };
        let endpoint = self.reach(&pod.node).await?;
        Ok((endpoint, pod))
    }

    /// The error for `[NAMESPACE/]APP[.SLOT]` if it matches no pod.
    pub async fn no_replica(&self, pod: &str) -> anyhow::Error {
        let (namespace, name) = split_namespace(pod);
        let app = name.split('.').next().unwrap_or(name);
        let path = format!("{}?namespace={}", routes::apps(), client::escape(namespace));
        let apps = self.endpoint.get::<Vec<App>>(&path).await.ok().map(|all| {
            Vec::from_iter(all.into_iter().filter(|it| it.namespace == namespace).map(|it| it.app))
        });
        let cause = match apps {
            Some(apps) if apps.is_empty() => format!("{namespace} has no apps; see `quelea ps -A`"),
            Some(apps) if apps.iter().all(|it| it != app) => {
                let names = crate::text::shortened(&apps.join(", "), 200);
                format!("{namespace} has no app {app}, only {names}; see `quelea ps`")
            }
            _ => format!("it does not run, or not yet; see `quelea why {namespace}/{app}`"),
        };
        missing(format!("no replica {namespace}/{name}: {cause}"))
    }

    /// Returns the API endpoint of a node.
    ///
    /// # Errors
    /// The node is unknown or cannot be reached from here.
    pub async fn reach(&self, name: &str) -> Result<Endpoint> {
        let nodes: Nodes = self.endpoint.get(&routes::nodes()).await?;
        if !nodes.nodes.iter().any(|node| node.name == name) {
            return Err(missing(format!("no node {name} in this flock; see `quelea node ls`")));
        }
        self.way_to(&nodes.answered_by, name)
    }

    /// Returns the API endpoint of the node `name`; `asked` is the name of the connected node.
    ///
    /// # Errors
    /// The request must be proxied and there is no bundle.
    pub fn way_to(&self, asked: &str, name: &str) -> Result<Endpoint> {
        if asked == name {
            return Ok(self.for_person(&self.endpoint));
        }
        let dir = self.bundle.as_deref().with_context(|| {
            format!("reaching {name} through {asked} needs operator credentials: pass the flock's bundle with --flock DIR or $QUELEA_FLOCK")
        })?;
        let tls = identity::tls::client(dir, "operator")?;
        // Proxy through the connected node: the others may not be reachable from here.
        let through = Box::new(self.endpoint.clone());
        Ok(self.for_person(&Endpoint::Via { through, node: name.to_owned(), tls }))
    }

    /// Returns the same node at its own address, if it answers there within 3 s.
    ///
    /// # Errors
    /// The connected node does not answer.
    pub async fn without_relay(&self, endpoint: Endpoint) -> Result<Endpoint> {
        let Endpoint::Via { node, tls, .. } = endpoint.transport() else { return Ok(endpoint) };
        let Nodes { nodes, .. } = self.endpoint.get(&routes::nodes()).await?;
        let own = nodes.iter().find(|it| it.name == *node);
        let addr = own.and_then(|it| it.api_addresses().first().copied());
        let Some(addr) = addr else { return Ok(endpoint) };
        let direct = Endpoint::Https { addr, node: node.clone(), tls: tls.clone() };
        let (path, time) = (routes::status(), std::time::Duration::from_secs(3));
        let answer = tokio::time::timeout(time, direct.get::<client::types::Status>(&path)).await;
        Ok(if matches!(answer, Ok(Ok(_))) { self.for_person(&direct) } else { endpoint })
    }

    /// Returns the matching replicas on live nodes, sorted by name. During a rollout a slot can
    /// have two pods; the one that stays comes first. `pod` is `[NAMESPACE/]APP[.SLOT]`.
    ///
    /// # Errors
    /// The connected node does not answer.
    pub async fn find_pods(&self, pod: &str) -> Result<Vec<Pod>> {
        let (namespace, name) = split_namespace(pod);
        // App names contain no dot, so the part after one is a slot or a node.
        let app = name.split('.').next().unwrap_or(name);
        let mut pods: Vec<Pod> = self.endpoint.get(&only(&routes::pods(), namespace, app)).await?;
        pods.retain(|p| {
            p.namespace == namespace && p.node_alive && (p.name == name || p.app == name)
        });
        pods.sort_by_cached_key(staying_first);
        Ok(pods)
    }
}

/// Sort key: by slot, then running pods before terminating ones, then the newest first.
pub fn staying_first(pod: &Pod) -> impl Ord + use<> {
    let slot = pod.name.rsplit_once('.').and_then(|(_, slot)| slot.parse::<u32>().ok());
    let runs = matches!(pod.state.as_str(), "running" | "exited") || pod.over;
    let newest =
        std::cmp::Reverse((pod.node_alive, runs, pod.ready, pod.generation, pod.started_ms));
    (slot, pod.name.clone(), newest)
}

/// Splits `NAMESPACE/NAME`; the namespace defaults to `default`.
pub fn split_namespace(text: &str) -> (&str, &str) {
    text.split_once('/').unwrap_or(("default", text))
}

pub fn parse_address(text: &str) -> Result<SocketAddr> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok(addr);
    }
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let ip: IpAddr = bare.parse().with_context(|| {
        format!("{text:?} is not an address: use the form 10.0.0.1 or 10.0.0.1:{API_PORT}")
    })?;
    Ok(SocketAddr::new(ip, API_PORT))
}

fn https(node: &str, addr: SocketAddr, bundle: Option<&Path>) -> Result<Endpoint> {
    let dir = bundle.with_context(|| {
        format!("connecting to {node} at {addr} over HTTPS needs the flock's bundle: pass it with --flock DIR or $QUELEA_FLOCK")
    })?;
    let tls: Arc<_> = identity::tls::client(dir, "operator")?;
    Ok(Endpoint::Https { addr, node: node.to_owned(), tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surviving_pod_of_a_slot_sorts_first() {
        let pod = |name: &str, state: &str, generation, claim: &str| Pod {
            name: name.into(),
            state: state.into(),
            ready: state == "running",
            generation,
            node_alive: true,
            claim: claim.into(),
            ..Pod::default()
        };
        let mut pods = [
            pod("a.10", "running", 2, "ten"),
            pod("a.2", "stopping", 1, "leaves"),
            pod("a.2", "running", 2, "stays"),
            pod("a.1", "starting", 2, "comes"),
            pod("a.1", "running", 0, "still serves"),
        ];
        pods.sort_by_cached_key(staying_first);
        let order: Vec<&str> = pods.iter().map(|p| p.claim.as_str()).collect();
        assert_eq!(order, ["still serves", "comes", "stays", "leaves", "ten"]);
    }

    #[test]
    fn addresses_and_namespaces() {
        assert_eq!(parse_address("10.0.0.1").unwrap(), "10.0.0.1:7402".parse().unwrap());
        assert_eq!(parse_address("[::1]:9").unwrap(), "[::1]:9".parse().unwrap());
        assert!(parse_address("somewhere").is_err());
        assert_eq!(split_namespace("shop/web.1"), ("shop", "web.1"));
        assert_eq!(split_namespace("web"), ("default", "web"));
    }
}
