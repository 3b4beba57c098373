//! This node's gossip keys and their rotation.

use std::path::PathBuf;

use anyhow::Context as _;
use identity::Credentials;
use identity::rotation::{FILE, KeyStatus, Ring, Step};
use setup::config::NodeConfig;

use super::Cluster;
use crate::node::{Outbox, Refusal};

/// The newer of the key rings in the state directory and in the credentials; without either, the
/// flock's first key.
pub(super) fn load(config: &NodeConfig, credentials: &Credentials) -> anyhow::Result<Ring> {
    let kept = Ring::read(&config.state.join(FILE)).context("the gossip keys of this node")?;
    let brought = Ring::read(&credentials.dir.join(FILE)).context("the gossip keys brought")?;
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
    pub(crate) fn plan_key_step(&self, step: &Step) -> Result<(Ring, PathBuf), Refusal> {
        let refused = |reason| (409, format!("{}: {reason}", self.config.name));
        if let Step::Drop { evicted, .. } = step
            && evicted.contains(&self.config.name)
        {
            return Err(refused("this is the node that is evicted".into()));
        }
        let ring = self.keys.after(step).map_err(refused)?;
        Ok((ring, self.config.state.join(FILE)))
    }

    /// Starts using keys that are already on disk.
    pub(crate) fn install_keys(
        &mut self,
        ring: Ring,
        out: &mut Outbox,
    ) -> Result<KeyStatus, Refusal> {
        let key_ring =
            ring.key_ring().map_err(|error| (500, format!("{}: {error}", self.config.name)))?;
        *self.driver.keys_mut() = key_ring;
        let changed = self.keys != ring;
        self.keys = ring;
        let stand = self.key_status();
        if changed {
            let accepts: Vec<String> = stand.accepts.iter().map(u8::to_string).collect();
            let accepts = accepts.join(" and ");
            out.event("keys", format!("gossip key {} is used; accepted: {accepts}", stand.uses));
        }
        Ok(stand)
    }

    /// A key for `purpose`, derived from the gossip key in use.
    pub(crate) fn derive_key(&self, purpose: &str) -> [u8; 32] {
        self.keys.derive(purpose).first().copied().unwrap_or_default()
    }
}
