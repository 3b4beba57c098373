//! A temporary directory for checkouts and keys.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use ring::rand::{SystemRandom, generate};

/// Only its owner can enter it. It is removed on drop.
pub struct Workspace(PathBuf);

impl Workspace {
    pub fn create() -> Result<Self> {
        let random = generate::<[u8; 8]>(&SystemRandom::new());
        let random = random.map_err(|_| anyhow!("the system provides no random numbers"))?;
        let name = format!("quelea-sync-{}", identity::hex::encode(&random.expose()));
        let dir = std::env::temp_dir().join(name);
        let created = DirBuilder::new().mode(0o700).create(&dir).and_then(|()| dir.canonicalize());
        created.map(Self).with_context(|| format!("cannot create {}", dir.display()))
    }

    /// An absolute path without symbolic links.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // Any leftovers are in the system's temporary directory.
        let _ = fstree::remove(&self.0);
    }
}
