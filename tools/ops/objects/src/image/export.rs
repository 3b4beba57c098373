//! Exports an image from a node, copies it to another site, and verifies its stored data.

use std::fs::File;
use std::io::{Seek as _, Write};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use client::paths;
use client::routes;
use client::types::{Image, VerifyResponse};
use client::{Endpoint, empty, escape};
use compact::{BTreeMap, btree_map::Entry};
use http_body_util::BodyExt as _;
use hyper::{Method, header};
use imagefs::oci::media;
use imagefs::{BlobKind, BlobRef, Digest, ImageRecord};
use serde_json::json;

use ops_context::context::Context;
use ops_context::site::destination::Destination;

/// Block size of a tar.
const BLOCK: usize = 512;

/// Returns an image's record and the nodes that store it, of which there must be one.
pub async fn find(context: &Context, name: &str) -> Result<(ImageRecord, Vec<String>)> {
    let (record, nodes) = super::inspect(context, name).await?;
    ensure!(!nodes.is_empty(), "no live node holds the image {name}");
    Ok((record, nodes))
}

/// Has a node check its copy of an image against the digests.
pub async fn verify(context: &Context, node: &str, name: &str) -> Result<VerifyResponse> {
    let path = format!("{}?reference={}", routes::verify_image(), escape(name));
    Ok(context.reach(node).await?.json(Method::POST, &path, empty()).await?)
}

/// Like [`write()`], to a file that appears only when it is complete.
pub async fn write_file(context: &Context, name: &str, path: &Path) -> Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new).with_context(|| format!("cannot write {}", new.display()))?;
    let written = write(context, name, &mut file).await.and_then(|()| {
        file.sync_all()?;
        std::fs::rename(&new, path).with_context(|| format!("cannot write {}", path.display()))
    });
    if written.is_err() {
        // Do not leave a partial archive behind.
        let _ = std::fs::remove_file(&new);
    }
    written
}

/// Copies an image to another site. Returns the image as that site has it.
pub async fn copy_to_site(context: &Context, name: &str, there: Destination) -> Result<Image> {
    let mut archive = super::unnamed_file()?;
    write(context, name, &mut archive).await?;
    archive.rewind()?;
    let target = format!("{}?reference={}", routes::import_image(), escape(name));
    let imported = super::import_archive(&there.context, archive, &target).await;
    imported.context(there.site)
}

/// Writes an OCI layout that is also a `docker save` archive. The layers are uncompressed, so the
/// manifest differs from the registry's, which is included as well. The config, by which docker
/// identifies an image, is the same.
pub async fn write(context: &Context, name: &str, out: &mut impl Write) -> Result<()> {
    let (record, nodes) = find(context, name).await?;
    let (mut tried, mut holder) = (Vec::new(), None);
    for node in nodes {
        match context.reach(&node).await {
            Ok(endpoint) => {
                holder = Some(endpoint);
                break;
            }
            Err(error) => tried.push(format!("{error:#}")),
        }
    }
    let Some(holder) = holder else {
        bail!("cannot download the image {name}: {}", tried.join("; "))
    };
    let mut sizes = BTreeMap::new();
    for blob in record.blobs().iter().filter(|blob| blob.kind != BlobKind::Manifest) {
        // An image may have one layer twice.
        if let Entry::Vacant(new) = sizes.entry(blob.digest) {
            new.insert(copy(&holder, blob, out).await?);
        }
    }
    let descriptor = |kind: &str, digest: &Digest| json!({ "mediaType": kind, "digest": digest, "size": sizes.get(digest) });
    let layers: Vec<&Digest> = record.layers.iter().map(|layer| &layer.diff_id).collect();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": media::MANIFEST,
        "config": descriptor(media::CONFIG, &record.config_digest),
        "layers": layers.iter().map(|d| descriptor(media::LAYER, d)).collect::<Vec<_>>(),
    });
    let manifest = manifest.to_string();
    let digest = Digest::of(manifest.as_bytes());
    small(out, &file_name(&digest), &manifest)?;
    // Specs may refer to the original manifest's digest, and `import` restores it.
    let original = record.blobs().into_iter().find(|blob| blob.kind == BlobKind::Manifest);
    if let Some(original) = original.filter(|original| original.digest != digest) {
        copy(&holder, &original, out).await?;
    }
    let index = json!({ "schemaVersion": 2, "manifests": [{
        "mediaType": media::MANIFEST, "digest": digest, "size": manifest.len(),
        "annotations": annotations(&record),
    }]});
    small(out, "index.json", &index.to_string())?;
    small(out, "oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let tags: Vec<&String> = [&record.reference].into_iter().filter(|r| !r.contains('@')).collect();
    let saved = json!([{
        "Config": file_name(&record.config_digest),
        "RepoTags": tags,
        "Layers": layers.into_iter().map(file_name).collect::<Vec<_>>(),
    }]);
    small(out, "manifest.json", &saved.to_string())?;
    out.write_all(&[0; 2 * BLOCK])?;
    out.flush().context("cannot write the image archive")
}

/// Returns the name annotations: the full name for Docker and containerd, the tag alone for OCI.
fn annotations(record: &ImageRecord) -> BTreeMap<&'static str, String> {
    let mut found = BTreeMap::from([(imagefs::oci::ORIGINAL, record.manifest_digest.to_string())]);
    if let Ok(remote) = imagefs::Remote::parse(&record.reference)
        && remote.version.parse::<Digest>().is_err()
    {
        let full = format!("{}:{}", remote.origin(), remote.version);
        found.insert(imagefs::oci::CONTAINERD_NAME, full);
        found.insert(imagefs::oci::REF_NAME, remote.version);
    }
    found
}

fn file_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// Writes the header of a tar entry.
fn begin(out: &mut impl Write, name: &str, size: u64) -> Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o644);
    header.set_cksum();
    out.write_all(header.as_bytes()).context("cannot write the image archive")
}

/// Pads a tar entry to a full block.
fn end(out: &mut impl Write, size: u64) -> Result<()> {
    let padding = size.next_multiple_of(BLOCK as u64) - size;
    let padding = vec![0; usize::try_from(padding)?];
    out.write_all(&padding).context("cannot write the image archive")
}

fn small(out: &mut impl Write, name: &str, text: &str) -> Result<()> {
    begin(out, name, text.len() as u64)?;
    out.write_all(text.as_bytes()).context("cannot write the image archive")?;
    end(out, text.len() as u64)
}

/// Copies a blob from a node and verifies its digest. Returns its size.
async fn copy(holder: &Endpoint, blob: &BlobRef, out: &mut impl Write) -> Result<u64> {
    let answer = holder.send(Method::GET, &paths::blob(blob), empty()).await?;
    let length = answer.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let length = length.context("the node is still fetching this image: try again")?;
    begin(out, &file_name(&blob.digest), length)?;
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    let mut body = answer.into_body();
    while let Some(frame) = body.frame().await {
        if let Ok(bytes) = frame.context("the download was interrupted")?.into_data() {
            hash.update(&bytes);
            out.write_all(&bytes).context("cannot write the image archive")?;
        }
    }
    if identity::hex::encode(hash.finish().as_ref()) != blob.digest.hex() {
        let (kind, digest) = (blob.kind, blob.digest);
        bail!("{holder} has a corrupt {kind} {digest}: see `quelea image verify`");
    }
    end(out, length)?;
    Ok(length)
}

#[cfg(test)]
mod tests {
    use imagefs::ImageHints;

    use super::*;

    #[test]
    fn an_exported_image_has_the_name_by_which_docker_finds_it() {
        let named = |reference: &str| {
            let digest = Digest::of(b"x");
            let record = ImageRecord {
                reference: reference.into(),
                manifest_digest: digest,
                manifest_bytes: 1,
                config_digest: digest,
                config_bytes: 1,
                platform: "linux/amd64".into(),
                layers: Vec::new(),
                origin: String::new(),
                says: ImageHints::default(),
            };
            let found = annotations(&record);
            let get = |key: &str| found.get(key).cloned().unwrap_or_default();
            [get("io.containerd.image.name"), get("org.opencontainers.image.ref.name")]
        };
        assert_eq!(named("web:1"), ["docker.io/library/web:1", "1"]);
        assert_eq!(named("team/web:1"), ["docker.io/team/web:1", "1"]);
        assert_eq!(named("ghcr.io/acme/web:latest"), ["ghcr.io/acme/web:latest", "latest"]);
        let pinned = format!("web@{}", Digest::of(b"x"));
        assert_eq!(named(&pinned), ["", ""], "a digest is no name");
    }
}
