//! The content pushed since `quelea image registry serve` started: blobs, manifests, tags and
//! referrers.
//!
//! Blobs are stored in an OCI layout, from which images are imported. The rest is small and kept in
//! memory.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use compact::{BTreeMap, BTreeSet};
use imagefs::Digest;
use imagefs::oci::{Document, media};
use serde::Deserialize;
use serde_json::{Value, json};

use ops_context::input;

/// The limit of concurrent uploads; docker uses five.
const UPLOADS_MAX: usize = 64;

/// The number of tags kept; older content is deleted unless these share it. On a build server the
/// registry runs for months.
const TAGS_MAX: usize = 50;
/// Younger blobs are never deleted: their manifest may still be on its way.
const GRACE_PERIOD: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 3_600 });

/// An upload in progress.
pub(super) struct Upload {
    file: File,
    path: PathBuf,
    hash: ring::digest::Context,
    pub(super) bytes: u64,
}

impl Upload {
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }
}

/// The manifest fields that the registry needs.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Manifest {
    media_type: String,
    artifact_type: String,
    config: Option<Descriptor>,
    subject: Option<Descriptor>,
    manifests: Vec<Descriptor>,
    layers: Vec<Descriptor>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Descriptor {
    media_type: String,
    digest: String,
}

/// The registry's state.
pub(super) struct Content {
    layout: PathBuf,
    uploads: BTreeMap<u64, Upload>,
    next: u64,
    /// The media type of each manifest.
    manifests: BTreeMap<Digest, String>,
    /// By repository and tag.
    tags: BTreeMap<String, BTreeMap<String, Digest>>,
    /// Repositories and tags in the order in which they were pushed.
    pushed: VecDeque<(String, String)>,
    /// The descriptors of each manifest's referrers, by repository and subject.
    referrers: BTreeMap<(String, String), Vec<Value>>,
}

impl Content {
    /// Creates an empty layout.
    pub(super) fn new(layout: PathBuf) -> Result<Self> {
        std::fs::create_dir_all(layout.join("blobs/sha256"))
            .with_context(|| format!("cannot store images in {}", layout.display()))?;
        let (uploads, manifests) = (BTreeMap::new(), BTreeMap::new());
        let (tags, referrers, pushed) = (BTreeMap::new(), BTreeMap::new(), VecDeque::new());
        Ok(Self { layout, uploads, next: 0, manifests, tags, pushed, referrers })
    }

    pub(super) fn layout(&self) -> &Path {
        &self.layout
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.layout.join("blobs/sha256").join(digest.hex())
    }

    /// Opens a blob or manifest and returns its length.
    pub(super) fn open(&self, digest: &Digest) -> Option<(File, u64)> {
        let file = File::open(self.path(digest)).ok()?;
        let length = file.metadata().ok()?.len();
        Some((file, length))
    }

    /// Starts an upload; `None` if too many are in progress.
    pub(super) fn begin(&mut self) -> Result<Option<u64>> {
        if self.uploads.len() >= UPLOADS_MAX {
            return Ok(None);
        }
        let number = self.next;
        self.next += 1;
        let path = self.layout.join(format!("upload-{number}"));
        let file =
            File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
        let hash = ring::digest::Context::new(&ring::digest::SHA256);
        self.uploads.insert(number, Upload { file, path, hash, bytes: 0 });
        Ok(Some(number))
    }

    /// Returns the bytes received for an upload.
    pub(super) fn received(&self, number: u64) -> Option<u64> {
        self.uploads.get(&number).map(|upload| upload.bytes)
    }

    /// Takes an upload out for writing.
    pub(super) fn take(&mut self, number: u64) -> Option<Upload> {
        self.uploads.remove(&number)
    }

    /// Returns an unfinished upload to the table.
    pub(super) fn put_back(&mut self, number: u64, upload: Upload) {
        self.uploads.insert(number, upload);
    }

    /// Cancels an upload.
    pub(super) fn drop(&mut self, number: u64) -> bool {
        let upload = self.uploads.remove(&number);
        // A file that cannot be removed goes with the whole directory.
        upload.is_some_and(|upload| std::fs::remove_file(upload.path).is_ok())
    }

    /// Stores an upload as the blob `digest`. On a mismatch, returns the actual digest instead.
    pub(super) fn keep(&mut self, upload: Upload, digest: &Digest) -> Result<Option<String>> {
        let found = identity::hex::encode(upload.hash.finish().as_ref());
        if found != digest.hex() {
            let _ = std::fs::remove_file(&upload.path);
            return Ok(Some(format!("sha256:{found}")));
        }
        std::fs::rename(&upload.path, self.path(digest)).context("cannot store the upload")?;
        Ok(None)
    }

    /// Stores a manifest. Returns its digest and that of its subject, if any.
    pub(super) fn keep_manifest(
        &mut self,
        repository: &str,
        kind: &str,
        bytes: &[u8],
    ) -> Result<(Digest, Option<String>)> {
        let digest = Digest::of(bytes);
        std::fs::write(self.path(&digest), bytes).context("cannot store the manifest")?;
        self.manifests.insert(digest, kind.to_owned());
        let read: Manifest = serde_json::from_slice(bytes).unwrap_or_default();
        let config = read.config.map(|config| config.media_type).unwrap_or_default();
        let subject = read.subject.map(|subject| subject.digest);
        if let Some(subject) = &subject {
            let what = if read.artifact_type.is_empty() { config } else { read.artifact_type };
            let descriptor = json!({
                "mediaType": kind, "digest": digest, "size": bytes.len(),
                "artifactType": what, "annotations": read.annotations,
            });
            let known = self.referrers.entry((repository.to_owned(), subject.clone())).or_default();
            known.retain(|other| other["digest"] != descriptor["digest"]);
            known.push(descriptor);
        }
        Ok((digest, subject))
    }

    /// Points a tag at a manifest.
    pub(super) fn tag(&mut self, repository: &str, tag: &str, digest: Digest) {
        let tags = self.tags.entry(repository.to_owned()).or_default();
        tags.insert(tag.to_owned(), digest);
        let pushed = (repository.to_owned(), tag.to_owned());
        self.pushed.retain(|known| *known != pushed);
        self.pushed.push_back(pushed);
        if self.pushed.len() > TAGS_MAX
            && let Some((repository, tag)) = self.pushed.pop_front()
        {
            if let Some(tags) = self.tags.get_mut(&repository) {
                tags.remove(&tag);
            }
            self.tags.retain(|_, tags| !tags.is_empty());
            self.sweep();
        }
    }

    /// Removes content that no tag refers to.
    fn sweep(&mut self) {
        let mut live: BTreeSet<Digest> = BTreeSet::new();
        let mut todo: Vec<Digest> =
            self.tags.values().flat_map(BTreeMap::values).copied().collect();
        while let Some(digest) = todo.pop() {
            if !live.insert(digest) || !self.manifests.contains_key(&digest) {
                continue;
            }
            let bytes = input::BULK.read(self.path(&digest)).unwrap_or_default();
            let read: Manifest = serde_json::from_slice(&bytes).unwrap_or_default();
            let parts = read.config.iter().chain(&read.layers).chain(&read.manifests);
            todo.extend(parts.filter_map(|part| part.digest.parse::<Digest>().ok()));
            let subject = digest.to_string();
            let referrers = self.referrers.iter().filter(|((_, known), _)| *known == subject);
            let referrers = referrers.flat_map(|(_, all)| all);
            todo.extend(referrers.filter_map(|d| d["digest"].as_str()?.parse::<Digest>().ok()));
        }
        let blobs = std::fs::read_dir(self.layout.join("blobs/sha256"));
        for blob in blobs.into_iter().flatten().flatten() {
            let named =
                blob.file_name().to_str().and_then(|hex| format!("sha256:{hex}").parse().ok());
            let age = blob.metadata().and_then(|data| data.modified()).ok();
            let old = age.and_then(|at| at.elapsed().ok()).is_some_and(|age| age >= GRACE_PERIOD);
            if old && named.is_some_and(|digest: Digest| !live.contains(&digest)) {
                // What cannot be removed now is tried again after the next push.
                let _ = std::fs::remove_file(blob.path());
            }
        }
        self.manifests.retain(|digest, _| live.contains(digest));
        self.referrers.retain(|(_, subject), _| subject.parse().is_ok_and(|d| live.contains(&d)));
    }

    /// Returns the normalized references of all tags.
    pub(super) fn references(&self) -> BTreeSet<String> {
        let names = self.pushed.iter().map(|(repository, tag)| format!("{repository}:{tag}"));
        names.filter_map(|name| imagefs::reference(&name).ok()).collect()
    }

    /// Resolves a tag or digest to a manifest and its media type.
    pub(super) fn manifest(&self, repository: &str, version: &str) -> Option<(Digest, &str)> {
        let digest = match version.parse::<Digest>() {
            Ok(digest) => digest,
            Err(_) => *self.tags.get(repository)?.get(version)?,
        };
        Some((digest, self.manifests.get(&digest)?))
    }

    /// Returns a repository's tags in order, starting after `last`.
    pub(super) fn tags(&self, repository: &str, last: &str) -> Option<Vec<&str>> {
        let tags = self.tags.get(repository)?.keys().map(String::as_str);
        Some(tags.filter(|tag| last.is_empty() || *tag > last).collect())
    }

    /// Repositories with a tag.
    pub(super) fn repositories(&self) -> Vec<&str> {
        self.tags.keys().map(String::as_str).collect()
    }

    /// Returns the index of a manifest's referrers.
    pub(super) fn referrers(&self, repository: &str, subject: &str) -> Value {
        let known = self.referrers.get(&(repository.to_owned(), subject.to_owned()));
        json!({ "schemaVersion": 2, "mediaType": media::INDEX, "manifests": known.cloned().unwrap_or_default() })
    }

    /// Whether a manifest is an image or an index with one. Other artifacts (charts, signatures,
    /// files) are stored but not imported.
    pub(super) fn is_image(&self, bytes: &[u8]) -> bool {
        let read: Manifest = serde_json::from_slice(bytes).unwrap_or_default();
        if !read.artifact_type.is_empty() {
            return false;
        }
        match read.config {
            // An unparsable manifest counts as an image, so that the import reports the error.
            Some(_) => !matches!(
                Document::parse(bytes, &read.media_type),
                Err(imagefs::Error::MediaType { .. })
            ),
            None => {
                read.manifests.is_empty() || {
                    let images: BTreeSet<bool> =
                        read.manifests.iter().map(|entry| self.names_image(entry)).collect();
                    images.contains(&true)
                }
            }
        }
    }

    fn names_image(&self, entry: &Descriptor) -> bool {
        let blob = entry
            .digest
            .parse::<Digest>()
            .ok()
            .and_then(|digest| input::BULK.read(self.path(&digest)).ok());
        // Nested indexes and missing manifests are left to the importer.
        let Some(bytes) = blob else { return true };
        let read: Manifest = serde_json::from_slice(&bytes).unwrap_or_default();
        read.artifact_type.is_empty()
            && (read.config.is_none() || Document::parse(&bytes, &entry.media_type).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_pushes_are_deleted_except_shared_blobs() {
        let dir = std::env::temp_dir().join(format!("quelea-content-{}", std::process::id()));
        let mut content = Content::new(dir.clone()).unwrap();
        let blob = |content: &mut Content, text: &str| {
            let digest = Digest::of(text.as_bytes());
            let number = content.begin().unwrap().unwrap();
            let mut upload = content.take(number).unwrap();
            upload.write(text.as_bytes()).unwrap();
            assert_eq!(content.keep(upload, &digest).unwrap(), None);
            digest
        };
        let base = blob(&mut content, "base");
        let mut layers = Vec::new();
        for n in 0..=TAGS_MAX {
            let layer = blob(&mut content, &format!("layer {n}"));
            let typed =
                |digest: &Digest| json!({ "mediaType": media::LAYER, "digest": digest, "size": 1 });
            let manifest = json!({ "layers": [typed(&base), typed(&layer)] }).to_string();
            let (digest, _) =
                content.keep_manifest("ci", media::MANIFEST, manifest.as_bytes()).unwrap();
            content.tag("ci", &n.to_string(), digest);
            layers.push(layer);
        }
        assert!(content.manifest("ci", "0").is_none() && content.manifest("ci", "1").is_some());
        assert!(content.open(&layers[0]).is_none() && content.open(&layers[1]).is_some());
        assert!(content.open(&base).is_some());
        assert_eq!(content.references().len(), TAGS_MAX);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
