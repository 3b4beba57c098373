//! `quelea image scan`, and `--max-severity`. Layers are read on the operator's machine.

use std::io::BufReader;

use anyhow::{Context as _, Result, anyhow, ensure};
use fetch::registry::{Blob, Client};
use http_body_util::BodyExt as _;
use imagefs::{BlobKind, BlobRef, ImageRecord, LayerRecord, Remote, Store};
use sbom::osv::{self, Finding};
use sbom::report::Report;
use sbom::{Catalog, Inventory, Package};

use super::export;
use super::push::Scratch;
use super::resolve::Resolver;
use crate::cli::{Format, Gate, SbomFormat, Scan};
use crate::cmd::registry;
use crate::context::Context;
use crate::output::{self, Column, column, wide};

/// The number of findings listed when an image is refused.
const SHOWN_MAX: usize = 10;
const PACKAGES: &[Column<Package>] = &[
    column("PACKAGE", |package| package.name.clone()),
    column("VERSION", |package| package.version.clone()),
    column("TYPE", |package| package.kind.name()),
    wide("PATH", |package| package.path.clone()),
];
const FINDINGS: &[Column<Finding>] = &[
    column("VULNERABILITY", |finding| finding.id.clone()),
    column("SEVERITY", |finding| finding.severity.name()),
    column("PACKAGE", |finding| finding.package.name.clone()),
    column("INSTALLED", |finding| finding.package.version.clone()),
    column("FIXED", |finding| finding.fixed.clone()),
    wide("PATH", |finding| finding.package.path.clone()),
    wide("SUMMARY", |finding| finding.summary.clone()),
];

pub(crate) async fn scan(context: &Context, format: Format, args: &Scan) -> Result<()> {
    let image = ImageRecord::decode(
        &Resolver::new(context, "default", args.pull).resolve(&args.image).await?,
    )?;
    let inventory = inventory(context, "default", &image).await?;
    let findings = findings(&inventory, &args.gate)?;
    let (digest, time) = (image.manifest_digest.to_string(), output::time(setup::host::wall_ms()));
    let report = Report {
        image: &image.reference,
        digest: &digest,
        time: &time,
        inventory: &inventory,
        findings: &findings,
    };
    match (args.format, format) {
        (Some(SbomFormat::Cyclonedx), _) => output::json(&report.cyclonedx())?,
        (Some(SbomFormat::Spdx), _) => output::json(&report.spdx())?,
        (None, Format::Json) => {
            let mut all = serde_json::to_value(&inventory)?;
            all["vulnerabilities"] =
                serde_json::to_value(args.gate.osv.as_ref().map(|_| &findings))?;
            output::json(&all)?;
        }
        _ if args.gate.osv.is_some() => {
            output::list(format, &findings, FINDINGS, |finding| finding.id.clone())?;
            eprintln!(
                "packages: {}, vulnerabilities: {}",
                inventory.packages.len(),
                findings.len()
            );
        }
        _ => output::list(format, &inventory.packages, PACKAGES, |package| package.name.clone())?,
    }
    check_severity(&image, &inventory, &findings, &args.gate)
}

/// Refuses an image by `--max-severity`, on any of its platforms.
pub(crate) async fn enforce(
    context: &Context,
    namespace: &str,
    image: &ImageRecord,
    gate: &Gate,
) -> Result<()> {
    for image in image.platforms().filter(|_| gate.max_severity.is_some()) {
        let inventory = inventory(context, namespace, image).await?;
        check_severity(image, &inventory, &findings(&inventory, gate)?, gate)?;
    }
    Ok(())
}

fn findings(inventory: &Inventory, gate: &Gate) -> Result<Vec<Finding>> {
    gate.osv.as_ref().map_or(Ok(Vec::new()), |database| osv::findings(inventory, database))
}

fn check_severity(
    image: &ImageRecord,
    inventory: &Inventory,
    findings: &[Finding],
    gate: &Gate,
) -> Result<()> {
    let name = &image.reference;
    for path in &inventory.unreadable {
        let problem = format!("{name}: the packages in {path} cannot be read");
        ensure!(gate.max_severity.is_none(), "{problem}, so --max-severity cannot be enforced");
        eprintln!("{problem}: the list is incomplete");
    }
    let Some(max) = gate.max_severity else { return Ok(()) };
    let count = findings.partition_point(|finding| finding.severity > max);
    let worst = output::table(&findings[..count.min(SHOWN_MAX)], FINDINGS, false);
    ensure!(
        count == 0,
        "{name} has vulnerabilities above --max-severity {} ({count} in all); update these packages:\n{worst}",
        max.name()
    );
    Ok(())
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
        let mut fetched = Err(anyhow!("no live node holds it"));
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
