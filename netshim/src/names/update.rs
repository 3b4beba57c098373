//! A change of the directory, on its way to the overlay process. No IO.

use std::net::Ipv4Addr;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};

use super::directory::App;
use super::{Directory, SiteNames};
use crate::addr::Prefix4;

#[derive(Serialize, Deserialize)]
pub(crate) struct DirectoryUpdate {
    range: Option<Prefix4>,
    client_namespaces: BTreeMap<Ipv4Addr, String>,
    /// `None` for an app that is gone.
    apps: Vec<((String, String), Option<App>)>,
    /// Set if this replaces the whole directory.
    sites: Option<Arc<SiteNames>>,
}

impl DirectoryUpdate {
    pub(crate) fn of(directory: &Directory, apps: &BTreeSet<(String, String)>) -> Self {
        Self {
            range: directory.range,
            client_namespaces: directory.client_namespaces.clone(),
            apps: apps.iter().map(|key| (key.clone(), directory.apps.get(key).cloned())).collect(),
            sites: None,
        }
    }

    pub(crate) fn whole(directory: &Directory) -> Self {
        let all = Self::of(directory, &directory.apps.keys().cloned().collect());
        Self { sites: Some(directory.sites.clone()), ..all }
    }

    pub(crate) fn apply(self, directory: &mut Directory) {
        if let Some(sites) = self.sites {
            *directory = Directory { sites, ..Directory::default() };
        }
        (directory.range, directory.client_namespaces) = (self.range, self.client_namespaces);
        for (key, app) in self.apps {
            match app {
                Some(app) => directory.apps.insert(key, app),
                None => directory.apps.remove(&key),
            };
        }
    }
}
