//! The recovery keys of encrypted disks.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use client::Endpoint;
use client::strangers::UNLOCK_PATH;
use identity::pinned::{self, Fingerprint};
use setup::order::DiskKey;

use crate::node;
use ops_context::context::{Context, parse_address};
use ops_context::input;

const DIR: &str = "disk-keys";
const KEY_BYTES: usize = 32;

#[must_use]
pub fn key_path(bundle: &Path, node: &str) -> PathBuf {
    bundle.join(format!("{DIR}/{node}.key"))
}

pub fn read_key(file: &Path) -> Result<DiskKey> {
    let text = input::SETTINGS
        .read(file)
        .with_context(|| format!("cannot read the recovery key {}", file.display()))?;
    let key = String::from_utf8_lossy(&text).trim().to_owned();
    let is_valid = identity::hex::decode(&key).is_some_and(|it| it.len() == KEY_BYTES);
    ensure!(is_valid, "{} is not a recovery key: expected 64 hex digits", file.display());
    Ok(DiskKey(key))
}

/// The key for an installation. It is on the operator's disk before the node gets it, and an
/// existing one is never replaced: the node's pools may need it.
pub async fn key_for(context: &Context, name: &str) -> Result<DiskKey> {
    node::get(context, name).await?;
    let (bundle, mut key) = (context.bundle_dir()?, [0; KEY_BYTES]);
    let file = key_path(bundle, name);
    if !file.try_exists()? {
        let is_encrypted = super::detail(context, name).await?.is_some_and(|it| it.encrypted);
        ensure!(
            !is_encrypted,
            "{name} is encrypted already, and {} is missing; see docs/reference/encryption.md",
            file.display()
        );
        identity::random(&mut key)?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(bundle.join(DIR))?;
        identity::write_secret(&file, identity::hex::encode(&key).as_bytes())?;
        std::fs::File::open(bundle)?.sync_all()?;
    }
    context.note(format!(
        "the recovery key is {}; keep a copy of it outside the rack",
        file.display()
    ));
    read_key(&file)
}

/// Sends the key only to a machine that proves the fingerprint.
pub async fn unlock(address: &str, fingerprint: &str, key: &DiskKey) -> Result<()> {
    let pin = Fingerprint::parse(fingerprint)
        .context("--fingerprint takes the 32 hex digits on the machine's console")?;
    let machine =
        Endpoint::Stranger { addr: parse_address(address)?, tls: pinned::tls(pin)?, through: None };
    machine
        .post(UNLOCK_PATH, &key.0)
        .await
        .with_context(|| format!("cannot unlock the machine at {address}"))
}
