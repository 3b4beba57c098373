//! Registry mirrors and logins from the map, and which namespaces may use a private image.

use compact::{BTreeMap, BTreeSet};
use fetch::registry::covers;
use fetch::registry::known::{RegistryAccess, SealedLogin, prefix_of};
use imagefs::ImageRecord;
use records::sealed::SealedValue;
use records::{Key, registry};

use super::Images;
use crate::node::cluster::AppRecord;
use crate::node::{Cluster, Error};

/// The logins of this namespace apply to all namespaces.
const SHARED_NAMESPACE: &str = "default";

/// The routes to an image's registry, and the logins of the namespaces whose apps need the image.
pub(crate) fn access(image: &ImageRecord, cluster: &Cluster) -> RegistryAccess {
    if image.origin.is_empty() {
        return RegistryAccess::default();
    }
    let digest = image.manifest_digest.to_string();
    let mut routes = cluster.signed_records("m/");
    routes.retain(|route| {
            matches!(Key::parse(&route.key), Some(Key::Registry(p)) if covers(p, &image.origin))
        });
    let users = cluster.apps.iter().filter(|(_, stored)| stored.needs(&digest));
    let users: BTreeSet<&str> = users
        .map(|((namespace, _), _)| namespace.as_str())
        .filter(|n| *n != SHARED_NAMESPACE)
        .collect();
    let namespaces = std::iter::once(SHARED_NAMESPACE).chain(users);
    RegistryAccess {
        routes,
        logins: namespaces.flat_map(|namespace| logins(namespace, cluster)).collect(),
    }
}

fn logins(namespace: &str, cluster: &Cluster) -> Vec<SealedLogin> {
    let prefix = Key::Sealed(namespace, registry::LOGIN).to_string();
    let mut found = cluster.signed_records(&prefix);
    found.retain(|record| record.body.is_some());
    let (logins, pages): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|record| prefix_of(record).is_some());
    let logins = logins.into_iter().map(|record| {
        let own = format!("{}/", record.key);
        let pages = pages.iter().filter(|page| page.key.starts_with(&own)).cloned().collect();
        SealedLogin { record, pages, holders: cluster.nearest_peers() }
    });
    logins.collect()
}

fn has_login(namespace: &str, origin: &str, cluster: &Cluster) -> bool {
    let mut logins = logins(namespace, cluster).into_iter();
    logins.any(|login| prefix_of(&login.record).is_some_and(|prefix| covers(&prefix, origin)))
}

/// Those of `nodes` that can decrypt the login for an image's registry; all of them if there is no
/// login or none can.
pub(crate) fn login_readers<T: Clone>(
    nodes: Vec<(String, T)>,
    image: &ImageRecord,
    known: &RegistryAccess,
    cluster: &Cluster,
) -> Vec<(String, T)> {
    let fitting = known.logins.iter().filter_map(|login| {
        let prefix = prefix_of(&login.record)?;
        covers(&prefix, &image.origin).then_some((prefix.len(), login))
    });
    let Some((_, login)) = fitting.max_by_key(|(length, _)| *length) else { return nodes };
    let Ok(sealed) = SealedValue::decode(login.record.body.as_deref().unwrap_or_default()) else {
        return nodes;
    };
    let reads = |name: &str| {
        let key = cluster.trust.node(name);
        key.is_some_and(|key| sealed.circle().admits(name, &key.labels))
    };
    let readers: Vec<_> = nodes.iter().filter(|(name, _)| reads(name)).cloned().collect();
    if readers.is_empty() { nodes } else { readers }
}

impl Images {
    /// Why a namespace may not use an image: it has no name in the flock, and only other namespaces
    /// have a login for it.
    pub(crate) fn denial(&self, namespace: &str, digest: &str, cluster: &Cluster) -> Option<Error> {
        if self.index.is_named(digest) {
            return None;
        }
        let others = cluster.apps.iter().filter(|((other, _), stored)| {
            other != namespace && other != SHARED_NAMESPACE && stored.needs(digest)
        });
        // The origin comes from the other namespaces' specs: this one could claim any.
        let theirs: BTreeMap<String, &str> = others
            .filter_map(|((other, _), stored)| Some((origin(stored, digest)?, other.as_str())))
            .collect();
        let (origin, owner) =
            theirs.into_iter().find(|(origin, other)| has_login(other, origin, cluster))?;
        if has_login(SHARED_NAMESPACE, &origin, cluster) || has_login(namespace, &origin, cluster) {
            return None;
        }
        Some(Error::PrivateImage { origin, owner: owner.into(), namespace: namespace.into() })
    }
}

/// The registry and repository that an app gives for an image.
fn origin(stored: &AppRecord, digest: &str) -> Option<String> {
    let images = stored.whole().image_records().ok()?;
    let mut images = images.values().flat_map(ImageRecord::platforms);
    let image = images.find(|image| image.manifest_digest.to_string() == digest)?;
    Some(image.origin.clone()).filter(|origin| !origin.is_empty())
}
