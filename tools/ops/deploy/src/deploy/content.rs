//! Makes images of the read-only files that a project mounts (ADR 045).
//!
//! An image's tag is the hash of its files, so each checkout of a commit gives the same spec. The
//! files carry the time of their first deployment, because web caches compare times.

mod layer;

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use client::types::{CONTENT_REPOSITORY, Image, RestoreResponse};
use client::{Body, full, routes};
use hyper::Method;
use imagefs::{BlobKind, Digest, ImageRecord};
use serde_json::json;

use self::layer::Layer;
use crate::app::stack;
use crate::specs::{self, Change};
use ops_context::context::Context;
use ops_objects::image::upload;

/// A node with a full disk may collect blobs before their image is complete.
const ROUNDS_MAX: usize = 3;

/// An image that no node has yet.
#[derive(Debug)]
pub struct Upload {
    namespace: String,
    layer: Layer,
    record: ImageRecord,
    manifest: String,
    config: String,
}

/// The hash of the files at a path, whatever their times are.
pub fn tag(path: &Path) -> Result<String> {
    let hashed =
        Layer { path: path.to_owned(), directory: PathBuf::from("files"), time_s: 0 }.digest();
    let (digest, _) = hashed.context("nothing was submitted: cannot read the files to mount")?;
    Ok(format!("{:.32}", digest.hex()))
}

/// Names the images in the specs, and adds the new ones to [`Change::uploads`].
pub(super) async fn pin(context: &Context, change: &mut Change) -> Result<()> {
    let Some(stack) = change.stack.as_ref().filter(|it| !it.contents.is_empty()) else {
        return Ok(());
    };
    let (namespace, mut known) = (&stack.namespace, Vec::new());
    for member in stack::members(context, [namespace.as_str()].into()).await? {
        // After an automatic rollback, the fallback is the version that runs.
        for version in member.submission.fallback()?.iter().chain([&member.submission]) {
            known.extend(version.image_records()?);
        }
    }
    let held: Vec<Image> = context.endpoint.get(&routes::images()).await?;
    let nodes = crate::list::nodes(context).await?.nodes;
    let is_lost = |image: &Image| {
        nodes.iter().all(|it| it.state == "dead" || !image.nodes.contains(&it.name))
    };
    known.retain(|(_, record)| {
        !held.iter().any(|it| it.digest == record.manifest_digest.to_string() && is_lost(it))
    });
    for (placeholder, path) in &stack.contents {
        let name = format!("{CONTENT_REPOSITORY}{namespace}:{}", tag(path)?);
        let record = match known.iter().find(|(own, _)| *own == name) {
            Some((_, record)) => record.encode(),
            None => {
                let upload = Upload::new(namespace, path)?;
                known.push((name.clone(), upload.record.clone()));
                let record = upload.record.encode();
                change.uploads.push(upload);
                record
            }
        };
        for source in change.sources.iter_mut().filter(|it| it.document.contains(placeholder)) {
            source.document = source.document.replace(placeholder, &name);
            source.spec = specs::parse(&source.document, &source.name, context.reporter())?;
            source.pinned.insert(name.clone(), record.clone());
        }
    }
    Ok(())
}

impl Upload {
    fn new(namespace: &str, path: &Path) -> Result<Self> {
        let (directory, time_s) =
            (compose::content_directory(namespace).into(), setup::host::wall_ms() / 1000);
        let layer = Layer { path: path.to_owned(), directory, time_s };
        let (digest, size) = layer.digest()?;
        // The format asks for an architecture. Nodes ignore that of a volume.
        let architecture = "amd64";
        let rootfs = json!({ "type": "layers", "diff_ids": [digest.to_string()] });
        let config =
            json!({ "architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs })
                .to_string();
        let blob = |kind: &str, digest: Digest, size: u64| {
            let kind = format!("application/vnd.oci.image.{kind}");
            json!({ "mediaType": kind, "digest": digest.to_string(), "size": size })
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": blob("config.v1+json", Digest::of(config.as_bytes()), config.len() as u64),
            "layers": [blob("layer.v1.tar", digest, size)],
        });
        let manifest = manifest.to_string();
        let name = format!("{CONTENT_REPOSITORY}{namespace}@{}", Digest::of(manifest.as_bytes()));
        let mut record = ImageRecord::from_documents(
            &name,
            "",
            manifest.as_bytes(),
            config.as_bytes(),
            &[architecture.into()],
        )?;
        record.layers[0].size_bytes = size;
        Ok(Self { namespace: namespace.to_owned(), layer, record, manifest, config })
    }

    /// Sends it to the connected node. The others fetch it from there.
    pub(super) async fn send(&self, context: &Context) -> Result<()> {
        let (node, shown) = (&context.endpoint, self.layer.path.display());
        for _ in 0..ROUNDS_MAX {
            let RestoreResponse { missing } = node
                .json(
                    Method::POST,
                    &routes::add_content(&self.namespace),
                    full(self.record.encode()),
                )
                .await?;
            if missing.is_empty() {
                context.note(format!("uploaded {shown} ({} bytes)", self.record.size_bytes()));
                return Ok(());
            }
            for blob in self.record.blobs() {
                let path =
                    routes::content_blob(&self.namespace, blob.kind, blob.digest, blob.size_bytes);
                if missing.contains(&path) {
                    let sent = node
                        .json::<RestoreResponse>(Method::PUT, &path, self.body(context, blob.kind)?)
                        .await;
                    sent.with_context(|| {
                        format!(
                            "cannot upload {shown}; if it has changed meanwhile, repeat the command"
                        )
                    })?;
                }
            }
        }
        bail!("{node} keeps losing the upload of {shown}; check whether its disk is full")
    }

    fn body(&self, context: &Context, kind: BlobKind) -> io::Result<Body> {
        Ok(match kind {
            BlobKind::Manifest => full(self.manifest.clone().into_bytes()),
            BlobKind::Config => full(self.config.clone().into_bytes()),
            BlobKind::Layer => {
                let ((reader, writer), layer) = (io::pipe()?, self.layer.clone());
                // After an error the tar has another digest, and the node refuses it.
                std::thread::spawn(move || layer.write(BufWriter::with_capacity(1 << 16, writer)));
                upload::body(reader, context.reporter().upload(self.record.size_bytes()))
            }
        })
    }
}
