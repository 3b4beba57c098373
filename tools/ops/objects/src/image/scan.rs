//! Lists an image's packages and their vulnerabilities. Layers are read on the operator's machine.

use std::io::BufReader;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use fetch::registry::{Blob, Client};
use http_body_util::BodyExt as _;
use imagefs::{BlobKind, BlobRef, ImageRecord, LayerRecord, Remote, Store};
use sbom::osv::{self, Finding, Severity};
use sbom::{Catalog, Inventory};

use super::export;
use super::push::Scratch;
use super::resolve::{Pull, Resolver};
use crate::registry;
use ops_context::context::Context;

/// The number of findings listed when an image is refused.
const SHOWN_MAX: usize = 10;

/// The vulnerability check that an image must pass.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    /// The database in OSV format: a file or a directory.
    pub osv: Option<PathBuf>,
    /// The highest severity that is accepted; `None` accepts all.
    pub max_severity: Option<Severity>,
}

/// The result of a scan.
pub struct Scan {
    pub image: ImageRecord,
    pub inventory: Inventory,
    /// The vulnerabilities, worst first; empty without a database.
    pub findings: Vec<Finding>,
}

/// Scans an image in the flock or in a registry.
pub async fn scan(context: &Context, reference: &str, pull: Pull, gate: &Gate) -> Result<Scan> {
    let record = Resolver::new(context, "default", pull).resolve(reference).await?;
    let image = ImageRecord::decode(&record)?;
    let inventory = inventory(context, "default", &image).await?;
    let findings = findings(&inventory, gate)?;
    Ok(Scan { image, inventory, findings })
}

/// Refuses an image by `--max-severity`, on any of its platforms.
pub async fn enforce(
    context: &Context,
    namespace: &str,
    image: &ImageRecord,
    gate: &Gate,
) -> Result<()> {
    for image in image.platforms().filter(|_| gate.max_severity.is_some()) {
        let inventory = inventory(context, namespace, image).await?;
        check_severity(context, image, &inventory, &findings(&inventory, gate)?, gate)?;
    }
    Ok(())
}

fn findings(inventory: &Inventory, gate: &Gate) -> Result<Vec<Finding>> {
    gate.osv.as_ref().map_or(Ok(Vec::new()), |database| osv::findings(inventory, database))
}

/// Fails if an image does not pass the gate.
pub fn check_severity(
    context: &Context,
    image: &ImageRecord,
    inventory: &Inventory,
    findings: &[Finding],
    gate: &Gate,
) -> Result<()> {
    let name = &image.reference;
    for path in &inventory.unreadable {
        let problem = format!("{name}: the packages in {path} cannot be read");
        ensure!(gate.max_severity.is_none(), "{problem}, so --max-severity cannot be enforced");
        context.note(format!("{problem}: the list is incomplete"));
    }
    let Some(max) = gate.max_severity else { return Ok(()) };
    let count = findings.partition_point(|finding| finding.severity > max);
    let worst: Vec<String> = findings.iter().take(count.min(SHOWN_MAX)).map(describe).collect();
    ensure!(
        count == 0,
        "{name} has vulnerabilities above --max-severity {} ({count} in all); update these packages:\n  {}",
        max.name(),
        worst.join("\n  ")
    );
    Ok(())
}

fn describe(Finding { id, severity, package, fixed, .. }: &Finding) -> String {
    let fix = if fixed.is_empty() { "no fix yet".into() } else { format!("fixed in {fixed}") };
    format!("{} {}: {id} ({}), {fix}", package.name, package.version, severity.name())
}

async fn inventory(context: &Context, namespace: &str, image: &ImageRecord) -> Result<Inventory> {
    let holders = export::find(context, &format!("image@{}", image.manifest_digest)).await;
    let holders = holders.map(|(_, nodes)| nodes).unwrap_or_default();
    let mut catalog = Catalog::default();
    for layer in &image.layers {
        // Each layer is verified by a temporary store, so only one is on disk at a time.
        let scratch = Scratch::make()?;
        let store = Store::open(scratch.path().join("store"))?;
        let blob =
            BlobRef { kind: BlobKind::Layer, digest: layer.diff_id, size_bytes: layer.size_bytes };
        let mut fetched = Err(anyhow!("no live node holds this part of the image"));
        for node in &holders {
            if fetched.is_err() {
                fetched = from_node(context, node, blob, &store).await;
            }
        }
        if fetched.is_err() && !image.origin.is_empty() {
            let client = Client::new(registry::settings(context, namespace, &image.origin).await?);
            let (remote, layer, store) = (Remote::parse(&image.origin)?, *layer, store.clone());
            fetched =
                tokio::task::spawn_blocking(move || from_registry(&client, remote, &layer, &store))
                    .await?;
        }
        fetched.with_context(|| format!("cannot scan {}", image.reference))?;
        catalog.add_layer(BufReader::new(store.open_blob(&blob)?.0))?;
    }
    Ok(catalog.finish())
}

async fn from_node(context: &Context, node: &str, blob: BlobRef, store: &Store) -> Result<()> {
    let path = client::paths::blob(&blob);
    let mut response =
        context.reach(node).await?.send(hyper::Method::GET, &path, client::empty()).await?;
    let mut ingest = store.ingest(blob)?;
    while let Some(frame) = response.frame().await {
        ingest.write(&frame?.into_data().unwrap_or_default())?;
    }
    Ok(ingest.commit()?)
}

fn from_registry(
    client: &Client,
    remote: Remote,
    layer: &LayerRecord,
    store: &Store,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let blob = Blob::new(client, &runtime, remote, &layer.blob, layer.blob_bytes);
    store.unpack(layer, blob, &mut |_| {})?;
    Ok(())
}
