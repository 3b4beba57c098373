//! Names of apps in other sites. They are tried after the flock's own. No IO.

use std::net::Ipv4Addr;

use abi::dns::{A, ANY, RecordData};
use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::Directory;
use super::directory::{DOMAIN, Resolution};
use crate::sites::{self, LOCAL};

/// The TTL of a service address. It is shorter than within a flock, because a local app of the same
/// name takes the name over.
const ADDRESS_TTL_S: u32 = 5;

/// One app of another site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteApp {
    pub address: Option<Ipv4Addr>,
    /// The slot, alias and readiness of each replica.
    pub replicas: Vec<(String, Ipv4Addr, bool)>,
}

/// The imported names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteNames {
    /// The name of this site; empty in a flock that is none.
    pub local: String,
    /// By `APP.NAMESPACE.SITE`.
    pub apps: BTreeMap<String, RemoteApp>,
    /// By `APP.NAMESPACE`, the one address of an app that runs only in other sites.
    pub anycast: BTreeMap<String, Ipv4Addr>,
}

impl SiteNames {
    /// Resolves a name in the flock's directory, and failing that among the sites.
    pub(crate) fn resolve(
        &self,
        directory: &Directory,
        client_ip: Ipv4Addr,
        labels: &[&str],
        kind: u16,
    ) -> Resolution {
        let own = directory.resolve(client_ip, labels, kind);
        if self.local.is_empty() || matches!(own, Resolution::Records(_)) {
            return own;
        }
        let name = labels.strip_suffix(&[DOMAIN]).unwrap_or(labels);
        if let [local @ .., site] = name
            && *site == self.local
            && local.len() >= 2
        {
            return pinned(directory, client_ip, local, kind).unwrap_or(own);
        }
        let namespace = directory.client_namespaces.get(&client_ip);
        let Some(found) = self.find(namespace.map_or("default", String::as_str), name) else {
            return own;
        };
        let asked = found.into_iter().filter(|_| matches!(kind, A | ANY));
        Resolution::Records(asked.map(|(ttl_s, ip)| (ttl_s, RecordData::A(ip))).collect())
    }

    fn find(&self, namespace: &str, name: &[&str]) -> Option<Vec<(u32, Ipv4Addr)>> {
        let joined = |labels: &[&str]| labels.join(".").replace('_', "-");
        let address = match name {
            [app] => *self.anycast.get(&joined(&[app, namespace]))?,
            [_, _] => *self.anycast.get(&joined(name))?,
            [_, _, _] => self.apps.get(&joined(name))?.address?,
            [first, app @ ..] => {
                let replicas = self.apps.get(&joined(app))?.replicas.iter();
                let wanted = replicas.filter(
                    |(slot, _, ready)| if *first == "pods" { *ready } else { slot == first },
                );
                return Some(wanted.map(|(_, ip, _)| (0, *ip)).collect());
            }
            [] => return None,
        };
        Some(vec![(ADDRESS_TTL_S, address)])
    }
}

/// Resolves a name that ends in this site's own. A service address becomes its alias, which has
/// local backends only.
fn pinned(directory: &Directory, client: Ipv4Addr, name: &[&str], kind: u16) -> Option<Resolution> {
    let Resolution::Records(mut records) = directory.resolve(client, name, kind) else {
        return None;
    };
    let services = directory.range.and_then(|range| crate::addr::Range4::new(range).ok());
    for (_, data) in &mut records {
        if let RecordData::A(ip) = data
            && services.is_some_and(|range| range.services().contains(*ip))
        {
            *ip = sites::alias(LOCAL, *ip);
        }
    }
    Some(Resolution::Records(records))
}
