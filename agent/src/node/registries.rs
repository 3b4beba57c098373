//! What the flock's map says of registries: how an image is asked for, by whom, and for which namespaces.

use std::collections::{BTreeMap, BTreeSet};

use fetch::registry::covers;
use fetch::registry::known::{RegistryAccess, SealedLogin, prefix_of};
use imagefs::ImageRecord;
use records::sealed::SealedValue;
use records::{Key, registry};

use super::{Node, Stored};

/// Whose logins are for all.
const EVERYBODY: &str = "default";

impl Node {
    /// How the registry of an image is asked: by the routes of its name, and by the logins of the namespaces whose apps need it.
    pub(super) fn known_of(&self, image: &ImageRecord) -> RegistryAccess {
        if image.origin.is_empty() {
            return RegistryAccess::default();
        }
        let digest = image.manifest_digest.to_string();
        let mut routes = self.signed_records("m/", "", usize::MAX);
        routes.retain(|route| {
            matches!(Key::parse(&route.key), Some(Key::Registry(p)) if covers(p, &image.origin))
        });
        let users = self.specs.iter().filter(|(_, stored)| stored.needs.contains(&digest));
        let users: BTreeSet<&str> = users
            .map(|((namespace, _), _)| namespace.as_str())
            .filter(|n| *n != EVERYBODY)
            .collect();
        let namespaces = std::iter::once(EVERYBODY).chain(users);
        RegistryAccess {
            routes,
            logins: namespaces.flat_map(|namespace| self.logins(namespace)).collect(),
        }
    }

    fn logins(&self, namespace: &str) -> Vec<SealedLogin> {
        let prefix = Key::Sealed(namespace, registry::LOGIN).to_string();
        let mut found = self.signed_records(&prefix, "", usize::MAX);
        found.retain(|record| record.body.is_some());
        let (logins, pages): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|record| prefix_of(record).is_some());
        let logins = logins.into_iter().map(|record| {
            let own = format!("{}/", record.key);
            let pages = pages.iter().filter(|page| page.key.starts_with(&own)).cloned().collect();
            SealedLogin { record, pages, holders: self.nearest() }
        });
        logins.collect()
    }

    /// Whether a namespace has a login for what begins so.
    fn has_login(&self, namespace: &str, origin: &str) -> bool {
        let mut logins = self.logins(namespace).into_iter();
        logins.any(|login| prefix_of(&login.record).is_some_and(|prefix| covers(&prefix, origin)))
    }

    /// Of some nodes those that can read the login of an image's registry; all, where it has none or nobody can.
    pub(super) fn readers_of<T: Clone>(
        &self,
        nodes: Vec<(String, T)>,
        image: &ImageRecord,
        known: &RegistryAccess,
    ) -> Vec<(String, T)> {
        let fitting = known.logins.iter().filter_map(|login| {
            let prefix = prefix_of(&login.record)?;
            covers(&prefix, &image.origin).then_some((prefix.len(), login))
        });
        let Some((_, login)) = fitting.max_by_key(|(length, _)| *length) else { return nodes };
        let Ok(sealed) = SealedValue::decode(login.record.body.as_deref().unwrap_or_default())
        else {
            return nodes;
        };
        let reads = |name: &str| {
            let key = self.trust.node(name);
            key.is_some_and(|key| sealed.circle().admits(name, &key.labels))
        };
        let readers: Vec<_> = nodes.iter().filter(|(name, _)| reads(name)).cloned().collect();
        if readers.is_empty() { nodes } else { readers }
    }

    /// Why a pod may not have an image that is here: it came by a login of another namespace.
    pub(super) fn has_private_image(&self, claim: &str) -> Option<String> {
        let kept = &self.local.get(claim)?.checkpoint;
        let namespace = &kept.record.namespace;
        kept.images.iter().find_map(|digest| self.private(namespace, digest))
    }

    /// Why a namespace may not have an image: only others have a login for it, and nobody gave it a name in the flock.
    pub(super) fn private(&self, namespace: &str, digest: &str) -> Option<String> {
        if self.copies.is_named(digest) {
            return None;
        }
        let others = self.specs.iter().filter(|((other, _), stored)| {
            other != namespace && other != EVERYBODY && stored.needs.contains(digest)
        });
        // What the others' own specs say of its place counts: this namespace could name any.
        let theirs: BTreeMap<String, &str> = others
            .filter_map(|((other, _), stored)| Some((origin(stored, digest)?, other.as_str())))
            .collect();
        let (origin, owner) =
            theirs.into_iter().find(|(origin, other)| self.has_login(other, origin))?;
        if self.has_login(EVERYBODY, &origin) || self.has_login(namespace, &origin) {
            return None;
        }
        Some(format!(
            "an image of {origin} is here by a login of the namespace {owner} alone: give {namespace} one by `quelea registry login {origin} --namespace {namespace}`"
        ))
    }
}

/// Where an app says that an image comes from.
fn origin(stored: &Stored, digest: &str) -> Option<String> {
    let images = stored.submission.image_records().ok()?;
    let mut images = images.values().flat_map(ImageRecord::platforms);
    let image = images.find(|image| image.manifest_digest.to_string() == digest)?;
    Some(image.origin.clone()).filter(|origin| !origin.is_empty())
}
