//! The kinds of record that Quelea stores as configs, `c/<namespace>/quelea-…`.
//!
//! As configs they need no new kind of key, so nodes of every release store them, a namespace's
//! grants cover them, and backups hold them. This table says how commands treat each.

use crate::Key;

/// A kind of internal config. `docs/formats.md` has their formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Internal {
    /// The commit, script or end marker of a release.
    Release,
    /// The lease of an operation that a client carries out.
    Lease,
    /// A revision of a project.
    Revision,
    /// A source object of a project.
    Source,
    /// The receipt of a copied bind mount.
    Receipt,
    /// The persons behind deletions.
    Deleters,
    /// The local volumes of forgotten nodes.
    LostVolumes,
    /// The idempotency keys of `quelea serve`.
    Requests,
    /// A token of `quelea serve`.
    Token,
    /// The state of `quelea sync`.
    Sync,
    /// The namespaces that share a namespace's host names.
    HostShares,
}

impl Internal {
    /// Begins the names of the revisions' configs that hold former files of a volume. Nodes show
    /// them only to keys that may deploy there, and so could read the volume.
    pub const EDITS: &str = "quelea-revision-edit-";

    /// Releases and leases come first, because their names begin like those of revisions.
    const ALL: [Self; 11] = [
        Self::Release,
        Self::Lease,
        Self::Revision,
        Self::Source,
        Self::Receipt,
        Self::Deleters,
        Self::LostVolumes,
        Self::Requests,
        Self::Token,
        Self::Sync,
        Self::HostShares,
    ];

    /// The config's name, or the prefix of their names if it ends with `-`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Release => "quelea-revision-release-",
            Self::Lease => "quelea-revision-lease-",
            Self::Revision => "quelea-revision-",
            Self::Source => "quelea-source-",
            Self::Receipt => "quelea-copy-",
            Self::Deleters => "quelea-deleted-by-",
            Self::LostVolumes => "quelea-lost-volumes",
            Self::Requests => "quelea-requests",
            Self::Token => "quelea-token-",
            Self::Sync => "quelea-sync",
            Self::HostShares => "quelea-hosts",
        }
    }

    /// The kind that a config's name, without its namespace, belongs to.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| match name.strip_prefix(kind.name()) {
            Some(rest) => rest.is_empty() || rest.starts_with('/') || kind.name().ends_with('-'),
            None => false,
        })
    }

    /// The kind that a record's key belongs to.
    #[must_use]
    pub fn of_key(key: &str) -> Option<Self> {
        match Key::parse(key)? {
            Key::Config(_, name) => Self::of_name(name),
            _ => None,
        }
    }

    /// What it holds, if it is private: `quelea config` then neither lists, sets nor deletes it.
    #[must_use]
    pub fn private_content(self) -> Option<&'static str> {
        Some(match self {
            Self::Release | Self::Lease | Self::Revision => "the history of projects",
            Self::Source => "the stored source objects of projects",
            Self::Receipt => "the receipts of copied files",
            Self::Deleters => "the history of deletions",
            Self::LostVolumes => "the list of lost volumes",
            Self::Requests => "the idempotency keys of `quelea serve`",
            Self::Token => "the tokens of `quelea serve`",
            Self::Sync | Self::HostShares => return None,
        })
    }

    /// Whether it comes back when a whole flock is recovered from its backups. The others refer to
    /// the former flock's nodes, keys or versions of apps.
    #[must_use]
    pub fn is_recovered(self) -> bool {
        !matches!(
            self,
            Self::Release
                | Self::Lease
                | Self::Revision
                | Self::LostVolumes
                | Self::Token
                | Self::Requests
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_kind() {
        for kind in Internal::ALL {
            assert_eq!(Internal::of_name(kind.name()), Some(kind));
        }
        assert_eq!(Internal::of_key("c/shop/quelea-revision-3"), Some(Internal::Revision));
        assert_eq!(Internal::of_name("quelea-revision-lease-1f"), Some(Internal::Lease));
        for name in ["quelea-synced", "quelea-hosts.txt", "quelea-source", "settings"] {
            assert_eq!(Internal::of_name(name), None, "{name}");
        }
        assert_eq!(Internal::of_key("x/shop/quelea-token-ci"), None);
    }
}
