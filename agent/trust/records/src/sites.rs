//! A flock's name as a site, and the sites that it has joined: the body of `g/sites`.

use gossip::{Record, Trust as _};

use crate::{Key, Keyring, Signatures};

/// The UDP port of the links between gateways.
pub const SITE_PORT: u16 = 7403;
/// The sites that one flock can join. All of them must fit one record.
pub const PEER_SITES_MAX: usize = 12;

/// A node's key record as its CA signed it, and the address of its links.
pub type Contact = (Vec<u8>, String);

/// The node and the record of a contact, if this CA has signed it.
#[must_use]
pub fn verify_contact(authority: [u8; 32], signed: &[u8]) -> Option<(String, Record)> {
    let record = Record::decode(signed)?;
    let Some(Key::NodeKey(node)) = Key::parse(&record.key) else { return None };
    let node = node.to_owned();
    Keyring::new(authority, Signatures::ed25519(None)).admits(&record).then_some((node, record))
}

sched::tagged! {
    /// Without a name the flock is no site.
    pub struct SiteSettings("site settings", max gossip::BODY_MAX_BYTES) {
        1 => name: String,
        /// Each is an encoded [`PeerSite`].
        2 => peers: Vec<Vec<u8>>,
        /// The number given last. Numbers rotate, so a cached alias does not lead to another site.
        3 => last_number: u8,
        _ => unknown,
    }
}

sched::tagged! {
    /// Another site. Without its number this is also the content of its token.
    pub struct PeerSite("site", max gossip::BODY_MAX_BYTES) {
        1 => name: String,
        /// The public key of its CA. It is trusted only to say which nodes belong to that site.
        2 => authority: [u8; 32],
        /// Its gateways and their standbys when the token was made.
        3 => contacts: Vec<Contact>,
        /// Its number in this flock's address aliases.
        4 => number: u8,
        _ => unknown,
    }
}

impl SiteSettings {
    /// The joined sites, without those that this build cannot read.
    #[must_use]
    pub fn peer_sites(&self) -> Vec<PeerSite> {
        let peers = self.peers.iter().take(PEER_SITES_MAX);
        peers.filter_map(|bytes| PeerSite::decode(bytes).ok()).collect()
    }
}
