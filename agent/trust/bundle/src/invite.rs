//! Invites: credentials that a new machine fetches by itself. See [`identity::invite`].

use compact::BTreeMap;
use gossip::Record;
use identity::invite::{Invite, node_key};
use identity::rotation::Ring;
use identity::{Error, name_is_valid, random};
use records::{Key, KeyRecord};

use super::{Bundle, key_record};

/// The secrets in an invite's join command.
pub struct InviteBundle {
    /// The encrypted [`Invite`], which any node can open.
    pub ticket: String,
    /// The half of the node's key that no node sees.
    pub half: [u8; 32],
    /// Milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl Bundle {
    /// Invites a machine to join as node `name` within `valid_ms`. Its join invalidates any earlier
    /// credentials for that name.
    ///
    /// # Errors
    /// [`Error::Name`], [`Error::NoAuthority`]; or a file cannot be read or written.
    pub fn invite(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        valid_ms: u64,
    ) -> Result<InviteBundle, Error> {
        self.authority()?;
        self.invite_with(name, labels, valid_ms, &self.keys()?)
    }

    /// As [`Bundle::invite`], with the gossip keys, which an administrator's bundle lacks.
    pub fn invite_with(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        valid_ms: u64,
        keys: &Ring,
    ) -> Result<InviteBundle, Error> {
        if !name_is_valid(name) {
            return Err(Error::Name { name: name.into() });
        }
        let (mut half, mut other) = ([0; 32], [0; 32]);
        random(&mut half)?;
        random(&mut other)?;
        let key = node_key(&half, &other);
        let cert = self.issue_to_node(name, &key)?;
        let record: Record =
            self.certify(Key::NodeKey(name), Some(&KeyRecord { labels, ..key_record(&key) }))?;
        let expires_ms = gossip::wall_ms().saturating_add(valid_ms);
        let ticket = Invite::new(expires_ms, other, cert, &record).seal(keys)?;
        Ok(InviteBundle { ticket, half, expires_ms })
    }
}
