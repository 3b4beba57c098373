//! This node's gossip keys and their rotation.

use std::path::PathBuf;

use anyhow::Context as _;
use events::Event;
use identity::Credentials;
use identity::rotation::{FILE, KeyStatus, Ring, Step};
use setup::config::NodeConfig;

use super::Cluster;
use crate::node::{Error, Outbox};

/// The newer of the key rings in the state directory and in the credentials; without either, the
/// flock's first key.
pub(super) fn load(config: &NodeConfig, credentials: &Credentials) -> anyhow::Result<Ring> {
    let kept = Ring::read(&config.state.join(FILE))
        .context("cannot read the gossip keys in the state directory")?;
    let brought = Ring::read(&credentials.dir.join(FILE))
        .context("cannot read the gossip keys in the credentials")?;
    let first = || Ring::first(credentials.derive("gossip"));
    Ok(Ring::latest([brought, kept]).unwrap_or_else(first))
}

impl Cluster {
    /// The keys that this node accepts and uses.
    pub(crate) fn key_status(&self) -> KeyStatus {
        let mut stand = self.keys.stand(&self.config.name);
        stand.frames = self.gossip().key_frames().collect();
        stand
    }

    /// The key ring after a rotation step, and the file to write before [`Self::install_keys`].
    pub(crate) fn plan_key_step(&self, step: &Step) -> Result<(Ring, PathBuf), Error> {
        let node = self.config.name.clone();
        if let Step::Drop { evicted, .. } = step
            && evicted.contains(&self.config.name)
        {
            return Err(Error::SelfEviction { node });
        }
        let ring = self.keys.after(step).map_err(|error| Error::KeyStep { node, error })?;
        Ok((ring, self.config.state.join(FILE)))
    }

    /// Starts using keys that are already on disk.
    pub(crate) fn install_keys(
        &mut self,
        ring: Ring,
        out: &mut Outbox,
    ) -> Result<KeyStatus, Error> {
        let key_ring = ring
            .key_ring()
            .map_err(|error| Error::KeyRing { node: self.name().into(), error: error.into() })?;
        *self.driver.keys_mut() = key_ring;
        let changed = self.keys != ring;
        self.keys = ring;
        let stand = self.key_status();
        if changed {
            let accepts: Vec<String> = stand.accepts.iter().map(u8::to_string).collect();
            let (key, accepted) = (stand.uses.into(), accepts.join(", "));
            out.event("keys", Event::GossipKeyChanged { key, accepted });
        }
        Ok(stand)
    }

    /// A key for `purpose`, derived from the gossip key in use.
    pub(crate) fn derive_key(&self, purpose: &str) -> [u8; 32] {
        self.keys.derive(purpose).first().copied().unwrap_or_default()
    }
}
