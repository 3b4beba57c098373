//! Published ports, the ingress, the overlay and network policy.

use serde::{Deserialize, Serialize};

/// A published port of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedPort {
    /// `80/tcp`.
    pub port: String,
    /// The node's address at which it is published; empty for all.
    pub address: String,
    /// `NAMESPACE/APP`.
    pub app: String,
    pub to: u16,
}

/// The verdict of network policy on a connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Trace {
    pub from: String,
    pub to: String,
    pub passes: bool,
    /// The checks in order, up to the first that drops it.
    pub steps: Vec<Step>,
}

/// One node's check of a connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub node: String,
    pub passes: bool,
    pub rule: String,
}

/// A connection to a service that the answering node tracks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// `tcp` or `udp`.
    pub protocol: String,
    pub client: String,
    /// The service that was addressed; empty if an external client came through another node.
    pub asked: String,
    pub replica: String,
    /// `asking`, `open` or `ending`.
    pub state: String,
}

/// The result of trying the ports between nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetCheck {
    /// Each names a port and a direction. Empty if all ports work with at least one peer.
    pub problems: Vec<String>,
}

/// An overlay peer of the answering node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetPeer {
    pub node: String,
    pub address: String,
    pub pods: String,
    /// Whether there is a session; they are set up on demand.
    pub session: bool,
    /// The path MTU, if it is too small for pods' packets; 0 if not even 1,280 bytes pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Its ports that do not answer although it is alive, such as `UDP 7401`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}

/// A published host name as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressRoute {
    pub host: String,
    pub path: String,
    /// `NAMESPACE/APP`.
    pub app: String,
    /// The namespace that the host name belongs to.
    pub owner: String,
    /// The other namespaces that may publish paths of it.
    pub shared_with: Vec<String>,
    /// The replicas' port; 0 if the route redirects.
    pub to: u16,
    /// `acme`, `internal`, `secret:NAME` or `none`.
    pub tls: String,
    /// The live nodes that are to serve it.
    pub nodes: Vec<String>,
    /// When this node's certificate expires, in seconds since 1970.
    pub expires_s: Option<u64>,
    /// For how long that certificate was issued.
    pub lifetime_s: Option<u64>,
    pub errors: Vec<String>,
    /// The app's traffic through this node since the machine started.
    pub traffic: HttpTraffic,
}

/// Requests through the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpTraffic {
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// By status class, 1xx to 5xx.
    pub responses: [u64; 5],
    /// A histogram of the time to the response head; the last count has no bound.
    pub latency_bounds_ms: Vec<u64>,
    pub latency_counts: Vec<u64>,
    pub latency_sum_us: u64,
    /// Rises while requests are held for an app that has scaled to zero.
    pub waits: u64,
    /// Rises while an app that may scale to zero has open requests or WebSockets.
    pub open_s: u64,
}

/// The IPv4 addresses that a pod gets for a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lookup {
    /// `NOERROR`, `NXDOMAIN` or `SERVFAIL`.
    pub status: String,
    pub addresses: Vec<String>,
    /// A description of the answer's source.
    pub source: String,
}
