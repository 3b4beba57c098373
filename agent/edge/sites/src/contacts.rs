//! The nodes of another site that a gateway accepts. Anyone may pass on a contact, but only that
//! site's CA can make or revoke one.

use std::net::SocketAddr;

use compact::BTreeMap;
use gossip::Record;
use netshim::keys::PublicKey;
use records::{Contact, KeyRecord, verify_contact};

/// The contacts that are read from one list, and that are kept of one site.
pub(crate) const LIST_MAX: usize = 32;
/// The cache of signature checks is emptied at this size.
const CHECKED_MAX: usize = 1024;

/// A node of another site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: String,
    pub key: PublicKey,
    pub endpoint: SocketAddr,
}

/// The newest key record of a node.
pub(crate) struct Entry {
    pub(crate) record: Record,
    endpoint: String,
    /// Some list still has an older record, which must not come back.
    pub(crate) supersedes: bool,
}

impl Entry {
    /// `None` if the key is revoked.
    pub(crate) fn peer(&self, node: &str) -> Option<Peer> {
        let overlay = KeyRecord::decode(self.record.body.as_deref()?).ok()?.overlay;
        let key = PublicKey(overlay.try_into().ok()?);
        Some(Peer { node: node.to_owned(), key, endpoint: self.endpoint.parse().ok()? })
    }

    pub(crate) fn contact(&self) -> Contact {
        (self.record.encode(), self.endpoint.clone())
    }
}

/// Checks contacts against one CA.
pub(crate) struct Verifier {
    pub(crate) authority: [u8; 32],
    checked: BTreeMap<Vec<u8>, Option<(String, Record)>>,
}

impl Verifier {
    pub(crate) fn new(authority: [u8; 32]) -> Self {
        Self { authority, checked: BTreeMap::new() }
    }

    pub(crate) fn check(&mut self, signed: &[u8]) -> Option<(String, Record)> {
        if let Some(known) = self.checked.get(signed) {
            return known.clone();
        }
        if self.checked.len() >= CHECKED_MAX {
            self.checked.clear();
        }
        let result = verify_contact(self.authority, signed);
        self.checked.insert(signed.to_vec(), result.clone());
        result
    }

    /// The newest record of each node in these lists. The first list decides its address.
    pub(crate) fn merge<'a>(
        &mut self,
        lists: impl Iterator<Item = &'a [Contact]>,
    ) -> BTreeMap<String, Entry> {
        let mut newest: BTreeMap<String, Entry> = BTreeMap::new();
        for (signed, endpoint) in lists.flat_map(|list| list.iter().take(LIST_MAX)) {
            let Some((node, record)) = self.check(signed) else { continue };
            let endpoint =
                endpoint.parse().map(|at: SocketAddr| at.to_string()).unwrap_or_default();
            let Some(known) = newest.get_mut(&node) else {
                newest.insert(node, Entry { record, endpoint, supersedes: false });
                continue;
            };
            known.supersedes |= record.rev != known.record.rev;
            if known.endpoint.is_empty() {
                known.endpoint = endpoint;
            }
            if record.rev > known.record.rev {
                known.record = record;
            }
        }
        newest
    }
}
