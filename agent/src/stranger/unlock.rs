//! A machine whose TPM refuses the disk key waits here for `quelea node unlock`. Its own keys are
//! on the locked disk, so it is known only by the fingerprint on its console.

use std::path::Path;

use anyhow::Context as _;
use axum::Router;
use axum::body::Body;
use axum::response::Json;
use axum::routing::post;
use client::ErrorCode;
use client::strangers::{Card, UNLOCK_PATH};
use initd::machine::disk::{encrypted, luks};
use setup::boot_facts;
use setup::config::NodeFile;
use tokio::sync::Notify;

use crate::body::json_body;
use crate::boxed;
use crate::error::{Answer, ApiError};
use crate::stranger::{self, server};

const OFFERED_KEY_FILE: &str = "/run/quelea/offered-disk.key";

static UNLOCKED: Notify = Notify::const_new();

/// Returns when the right key is in its file.
pub fn run() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (identity, card) = stranger::introduce(&NodeFile::default()).await?;
        let name = boot_facts::read(Path::new("/etc/quelea/hostname")).trim().to_owned();
        let advice = format!(
            "the disk is locked: to unlock it, type: quelea node unlock {} {} --fingerprint {}",
            if name.is_empty() { "NODE" } else { &name },
            card.address,
            card.fingerprint
        );
        let announce = || {
            eprintln!("{advice}");
            initd::machine::write_kernel_log(&advice);
        };
        let app = Router::new().route(UNLOCK_PATH, post(unlock));
        server::listen(identity, &Card { name, locked: true, ..card }, &app, &announce, &UNLOCKED)
            .await
    })
}

async fn unlock(body: Body) -> Answer<()> {
    let key: String = json_body(body).await?;
    // There is no await in it, so requests cannot interleave.
    let accept = || -> anyhow::Result<()> {
        luks::write_key(OFFERED_KEY_FILE, key.as_bytes())?;
        let device = encrypted::locked_device().context("no disk is locked")?;
        luks::check_key(&device, OFFERED_KEY_FILE).context("this key does not open the disk")?;
        Ok(std::fs::rename(OFFERED_KEY_FILE, luks::KEY_FILE)?)
    };
    accept().map_err(|error| ApiError(ErrorCode::Forbidden, format!("{error:#}")))?;
    boxed::spawn(async {
        tokio::time::sleep(server::LINGER).await;
        UNLOCKED.notify_one();
    });
    Ok(Json(()))
}
