//! This flock as a site, and the sites that it has joined.

use serde::{Deserialize, Serialize};

/// The federation as the answering node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sites {
    /// The name of this site; empty if the flock has none.
    pub name: String,
    /// This site's gateways, then their standbys.
    pub gateways: Vec<SiteGateway>,
    /// The joined sites, the nearest first.
    pub sites: Vec<Site>,
}

/// A node that links this site to the others, or would.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteGateway {
    pub node: String,
    /// The UDP address that other sites are told of.
    pub address: String,
    pub standby: bool,
}

/// Another site.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    pub name: String,
    pub up: bool,
    /// The range in which its pods and services appear here.
    pub aliases: String,
    /// The links that are up.
    pub links: Vec<SiteLink>,
    /// Its apps that are open to this site.
    pub imports: Vec<SiteApp>,
    /// The apps that are open to it, as `NAMESPACE/APP`.
    pub exports: Vec<String>,
}

/// A working link between two gateways.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteLink {
    /// The gateway of this site.
    pub node: String,
    /// The gateway of the other site.
    pub peer: String,
    pub rtt_ms: u32,
}

/// An app of another site.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteApp {
    /// `NAMESPACE/APP`.
    pub app: String,
    /// The address that `APP.NAMESPACE.SITE` resolves to.
    pub address: String,
    /// The replicas that take connections; 0 while the site is down.
    pub ready: usize,
    pub replicas: usize,
}
