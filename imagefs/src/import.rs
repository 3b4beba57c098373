//! Imports images from OCI layouts (directory or tar) and `docker save` archives.
//!
//! Each layer is read, hashed, decompressed, hashed again and written in one pass, then indexed. An
//! image becomes visible only when it is complete.

mod source;

use std::io::{BufReader, Read};
use std::path::Path;

use crate::decompress::Decoder;
use crate::digest::{Digest, Hasher};
use crate::error::{Error, Result};
use crate::name::reference;
use crate::oci::{
    self, CONFIG_BYTES_MAX, Config, Descriptor, Document, INDEX_DEPTH_MAX, MANIFEST_BYTES_MAX,
    Manifest, media,
};
use crate::record::{BlobKind, ImageHints, ImageRecord, LayerRecord};
use crate::store::{LayerWriter, Store};
use compact::Sort as _;
use source::{Blob, Source};

/// Bytes hashed and written at a time; they stay in the CPU's cache in between.
const CHUNK_BYTES: usize = 256 << 10;
/// Compressed bytes between two progress reports.
const PROGRESS_BYTES: u64 = 4 << 20;

/// Progress events of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Progress {
    /// The image was found in the source.
    Image {
        /// The reference it will have here.
        reference: String,
        /// How many layers it has.
        layers: usize,
    },
    /// A layer is being read; reported every few MiB and at its end.
    Layer {
        /// Position in the image; 0 is the lowest layer.
        index: usize,
        diff_id: Digest,
        /// Compressed bytes read.
        done_bytes: u64,
        of_bytes: u64,
    },
    /// The store already has the layer.
    LayerPresent { index: usize, diff_id: Digest },
}

struct SourceImage {
    name: String,
    /// Old `docker save` archives have none.
    manifest: Option<(Digest, Vec<u8>)>,
    config_bytes: Vec<u8>,
    config: Config,
    layers: Vec<LayerSource>,
}

struct LayerSource {
    /// Name within the source.
    name: String,
    /// The blob's digest and size, if a manifest states them.
    stated: Option<(Digest, u64)>,
}

impl Store {
    /// Imports an OCI layout directory, an OCI layout in a tar, or a `docker save` tar (plain, gzip
    /// or zstd). `name` selects among several images or renames the only one; by default the
    /// source's own name is used. On error no reference is written. Completed layers stay until the
    /// next [`gc`](Store::gc), so a retry can reuse them.
    pub fn import(
        &self,
        source: &Path,
        name: Option<&str>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<ImageRecord> {
        let file_name = source.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        self.import_upload(source, file_name, name, progress)
    }

    /// Like [`import`](Store::import), but selects the image for the given architecture.
    pub fn import_for(
        &self,
        architecture: &str,
        source: &Path,
        name: Option<&str>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<ImageRecord> {
        let file_name = source.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let mut source = Source::open(self, source)?;
        file_name.clone_into(&mut source.file_name);
        source.architecture = [architecture.to_owned()];
        self.import_from(source, name, progress)
    }

    /// Like [`import`](Store::import), for an upload whose original file name was `file_name`. An
    /// image that has only a tag is named after that file.
    pub fn import_upload(
        &self,
        source: &Path,
        file_name: &str,
        name: Option<&str>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<ImageRecord> {
        let mut source = Source::open(self, source)?;
        file_name.clone_into(&mut source.file_name);
        self.import_from(source, name, progress)
    }

    fn import_from(
        &self,
        mut source: Source,
        name: Option<&str>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<ImageRecord> {
        let name = name.map(reference).transpose()?;
        let found = locate(&mut source, name.as_deref())?;
        let diff_ids = &found.config.rootfs.diff_ids;
        let layers = found.layers.len();
        progress(Progress::Image { reference: found.name.clone(), layers });
        let _pin = self.pin_digests(diff_ids.iter().copied());
        let mut records = Vec::with_capacity(layers);
        let mut total = 0;
        for (index, (layer, diff_id)) in found.layers.iter().zip(diff_ids).enumerate() {
            let record = match self.layer_record(diff_id)? {
                Some(present) => {
                    progress(Progress::LayerPresent { index, diff_id: *diff_id });
                    present
                }
                None => self.import_layer(&mut source, layer, *diff_id, index, progress)?,
            };
            total += record.size_bytes;
            let limit = self.limits().image_bytes_max;
            if total > limit {
                return Err(Error::TooBig {
                    what: "uncompressed size of the image in bytes",
                    limit,
                    found: total,
                });
            }
            records.push(record);
        }
        let record = self.finish_import(found, records)?;
        drop(source);
        crate::sys::trim_heap();
        Ok(record)
    }

    fn finish_import(&self, found: SourceImage, layers: Vec<LayerRecord>) -> Result<ImageRecord> {
        let config_digest = Digest::of(&found.config_bytes);
        let (manifest_digest, manifest) = match found.manifest {
            Some(m) => m,
            None => synthesize(&found.config_bytes, config_digest, &layers)?,
        };
        let record = ImageRecord {
            reference: found.name,
            manifest_digest,
            manifest_bytes: manifest.len() as u64,
            config_digest,
            config_bytes: found.config_bytes.len() as u64,
            platform: found.config.platform().text(),
            layers,
            origin: String::new(),
            says: ImageHints::of(&found.config.config),
        };
        let _pin = self.pin(&record);
        self.put_blob(BlobKind::Config, &config_digest, &found.config_bytes)?;
        self.put_blob(BlobKind::Manifest, &manifest_digest, &manifest)?;
        Ok(self.link(&record)?.record)
    }

    fn import_layer(
        &self,
        source: &mut Source,
        layer: &LayerSource,
        diff_id: Digest,
        index: usize,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<LayerRecord> {
        let blob = source.require(&layer.name, BlobKind::Layer, diff_id)?;
        let of_bytes = blob.size;
        if let Some((digest, expected)) = layer.stated.filter(|(_, size)| *size != of_bytes) {
            let kind = BlobKind::Layer;
            return Err(Error::SizeMismatch { kind, digest, expected, found: of_bytes });
        }
        let mut report = |done_bytes| {
            progress(Progress::Layer { index, diff_id, done_bytes, of_bytes });
        };
        let packed = BlobInfo { name: &layer.name, of_bytes, digest: layer.stated.map(|(d, _)| d) };
        self.unpack_from(blob, &packed, diff_id, &mut report)
    }

    /// Stores a layer from its registry blob, compressed or not. The blob must hash to `layer.blob`
    /// and its contents to `layer.diff_id`. `report` receives the compressed bytes read, every few
    /// MiB.
    ///
    /// # Errors
    /// The source failed, a digest does not match, or the disk is full. Nothing is stored.
    pub fn unpack(
        &self,
        layer: &LayerRecord,
        source: impl Read,
        report: &mut dyn FnMut(u64),
    ) -> Result<LayerRecord> {
        let (name, digest) = (layer.blob.to_string(), Some(layer.blob));
        let packed = BlobInfo { name: &name, of_bytes: layer.blob_bytes, digest };
        self.unpack_from(source, &packed, layer.diff_id, report)
    }

    fn unpack_from(
        &self,
        source: impl Read,
        packed: &BlobInfo<'_>,
        diff_id: Digest,
        report: &mut dyn FnMut(u64),
    ) -> Result<LayerRecord> {
        let limits = self.limits();
        let more = packed.of_bytes.saturating_mul(limits.ratio_max);
        let ceiling = limits.ratio_slack_bytes.saturating_add(more);
        let bad = |e: std::io::Error| match e.raw_os_error() {
            Some(_) => Error::io("read", packed.name, e),
            None => Error::Compression { what: packed.name.into(), detail: e.to_string() },
        };
        // An uncompressed layer is hashed once, as it is written.
        let sha = packed.digest.filter(|digest| *digest != diff_id).map(|_| Hasher::new());
        let hashing = HashReader { inner: source, sha, read: 0 };
        let mut counted = BufReader::with_capacity(CHUNK_BYTES, hashing);
        let mut writer = LayerWriter::new(self, diff_id)?;
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut next_report = PROGRESS_BYTES;
        let mut decoder = Decoder::isolated(&mut counted, self.sandbox).map_err(bad)?;
        loop {
            let n = decoder.read(&mut buffer).map_err(bad)?;
            if n == 0 {
                break;
            }
            writer.write(buffer.get(..n).unwrap_or_default())?;
            let found = writer.stored();
            if found > ceiling {
                let what = "decompressed size of a layer in bytes (compression ratio too high)";
                return Err(Error::TooBig { what, limit: ceiling, found });
            }
            let done_bytes = decoder.get_ref().map_or(0, |r| r.get_ref().read);
            if done_bytes >= next_report {
                report(done_bytes);
                next_report = done_bytes + PROGRESS_BYTES;
            }
        }
        drop(decoder);
        counted.into_inner().verify(packed)?;
        let record = writer.commit()?;
        report(packed.of_bytes);
        Ok(record)
    }
}

/// The expected size and digest of a layer's blob.
struct BlobInfo<'a> {
    name: &'a str,
    of_bytes: u64,
    /// `None` without a manifest.
    digest: Option<Digest>,
}

struct HashReader<R> {
    inner: R,
    /// `None` if there is no digest to check, or if the layer writer checks the same one.
    sha: Option<Hasher>,
    read: u64,
}

impl<R: Read> Read for HashReader<R> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let n = self.inner.read(out)?;
        if let Some(sha) = &mut self.sha {
            sha.update(out.get(..n).unwrap_or_default());
        }
        self.read += n as u64;
        Ok(n)
    }
}

impl<R> HashReader<R> {
    fn verify(self, packed: &BlobInfo<'_>) -> Result<()> {
        let Some(expected) = packed.digest else { return Ok(()) };
        let (kind, size) = (BlobKind::Layer, packed.of_bytes);
        if self.read != size {
            let (digest, found) = (expected, self.read);
            return Err(Error::SizeMismatch { kind, digest, expected: size, found });
        }
        match self.sha.map(Hasher::finish) {
            Some(found) if found != expected => {
                Err(Error::DigestMismatch { kind, expected, found })
            }
            _ => Ok(()),
        }
    }
}

/// A manifest for an archive that has none. Its layers are the uncompressed tars, as they are kept
/// here.
fn synthesize(
    config: &[u8],
    config_digest: Digest,
    layers: &[LayerRecord],
) -> Result<(Digest, Vec<u8>)> {
    let descriptor = |media_type: &str, digest, size| Descriptor {
        media_type: media_type.into(),
        digest,
        size,
        platform: None,
        annotations: Default::default(),
    };
    let manifest = Manifest {
        schema_version: 2,
        media_type: Some(media::MANIFEST.into()),
        config: descriptor(media::CONFIG, config_digest, config.len() as u64),
        layers: layers.iter().map(|l| descriptor(media::LAYER, l.diff_id, l.size_bytes)).collect(),
        annotations: Default::default(),
    };
    let bytes = serde_json::to_vec(&manifest).map_err(|e| Error::json("manifest", &e))?;
    Ok((Digest::of(&bytes), bytes))
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn locate(source: &mut Source, wanted: Option<&str>) -> Result<SourceImage> {
    if let Some(index) =
        source.read("index.json", "size of index.json in bytes", MANIFEST_BYTES_MAX)?
    {
        return locate_oci(source, &index, wanted);
    }
    if let Some(list) =
        source.read("manifest.json", "size of manifest.json in bytes", MANIFEST_BYTES_MAX)?
    {
        return locate_docker(source, &list, wanted);
    }
    Err(Error::NotAnImage {
        path: source.path().into(),
        why: "found neither index.json (OCI layout) nor manifest.json (docker save)",
    })
}

/// Completes a name from an index. A bare word is a tag (OCI image-layout.md); the file name
/// supplies the repository.
fn full_name(source: &Source, name: &str) -> Option<String> {
    if name.contains([':', '/', '@']) {
        return reference(name).ok();
    }
    let stem = source.file_name.split('.').next()?.to_lowercase();
    reference(&format!("{stem}:{name}")).ok()
}

fn locate_oci(source: &mut Source, index: &[u8], wanted: Option<&str>) -> Result<SourceImage> {
    let Document::Index(index) = Document::parse(index, media::INDEX)? else {
        return Err(Error::NotAnImage {
            path: source.path().into(),
            why: "index.json is not an OCI image index",
        });
    };
    let all = oci::images(index.manifests);
    let matches = |d: &Descriptor| {
        d.names().any(|n| Some(n) == wanted || full_name(source, n).as_deref() == wanted)
    };
    let named: Vec<_> = all.iter().filter(|d| matches(d)).cloned().collect();
    let have = || {
        let mut names: Vec<String> =
            all.iter().flat_map(|d| d.names().next()).map(str::to_string).collect();
        names.stable_sort();
        names.dedup();
        names
    };
    let names = have();
    let candidates = match wanted {
        Some(_) if !named.is_empty() => named,
        // One image (perhaps for several platforms): the name given is its new name.
        _ if names.len() <= 1 => all.clone(),
        _ => return Err(Error::WhichImage { wanted: wanted.map(str::to_string), have: names }),
    };
    let name = match wanted {
        Some(w) => w.to_string(),
        None => {
            names.first().and_then(|n| full_name(source, n)).ok_or_else(|| Error::BadReference {
                reference: names.first().cloned().unwrap_or_default(),
                why: "the image has no usable name; pass one with --tag",
            })?
        }
    };
    let (digest, bytes) = choose(source, candidates, 0)?;
    let Document::Manifest(m) = Document::parse(&bytes, "")? else {
        return Err(Error::MediaType {
            found: "found an image index where a manifest is expected".into(),
        });
    };
    let (digest, bytes) = match original(source, &all, &digest, &m)? {
        Some(original) => original,
        None => (digest, bytes),
    };
    let config_bytes =
        source.read_blob(BlobKind::Config, &m.config.digest, m.config.size, CONFIG_BYTES_MAX)?;
    let config = Config::parse_for(&digest, &config_bytes, m.layers.len(), &source.architecture)?;
    let layers = m
        .layers
        .iter()
        .map(|l| LayerSource { name: blob_name(&l.digest), stated: Some((l.digest, l.size)) })
        .collect();
    Ok(SourceImage { name, manifest: Some((digest, bytes)), config_bytes, config, layers })
}

/// Returns the manifest that an image had before it was exported, so that specs with its digest
/// still find it. It must name the same config, and thereby the same layers.
fn original(
    source: &mut Source,
    all: &[Descriptor],
    exported: &Digest,
    m: &Manifest,
) -> Result<Option<(Digest, Vec<u8>)>> {
    let named = all.iter().find(|d| d.digest == *exported);
    let named = named.and_then(|d| d.annotations.get(oci::ORIGINAL)?.parse::<Digest>().ok());
    let Some(digest) = named else { return Ok(None) };
    let what = "size of the manifest in bytes";
    // Other tools copy the annotation alone.
    let Some(bytes) = source.read(&blob_name(&digest), what, MANIFEST_BYTES_MAX)? else {
        return Ok(None);
    };
    let same = match Document::parse(&bytes, "") {
        Ok(Document::Manifest(old)) => {
            old.config.digest == m.config.digest && old.layers.len() == m.layers.len()
        }
        _ => false,
    };
    Ok((same && Digest::of(&bytes) == digest).then_some((digest, bytes)))
}

/// Follows indexes down to this machine's manifest.
fn choose(
    source: &mut Source,
    candidates: Vec<Descriptor>,
    depth: usize,
) -> Result<(Digest, Vec<u8>)> {
    let candidates = if depth < INDEX_DEPTH_MAX { candidates } else { Vec::new() };
    // The first is for every CPU: the image may run on other machines than this one.
    let chosen = oci::pick(candidates, &source.architecture)?.into_iter().next();
    let why = "index.json lists no image";
    let d = chosen.ok_or_else(|| Error::NotAnImage { path: source.path().into(), why })?;
    let bytes = source.read_blob(BlobKind::Manifest, &d.digest, d.size, MANIFEST_BYTES_MAX)?;
    match Document::parse(&bytes, &d.media_type)? {
        Document::Manifest(_) => Ok((d.digest, bytes)),
        Document::Index(i) => choose(source, i.manifests, depth + 1),
    }
}

/// An entry of `manifest.json` of `docker save`.
#[derive(serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

fn locate_docker(source: &mut Source, list: &[u8], wanted: Option<&str>) -> Result<SourceImage> {
    let mut images: Vec<DockerImage> =
        serde_json::from_slice(list).map_err(|e| Error::json("manifest.json", &e))?;
    let tags = |i: &DockerImage| i.repo_tags.clone().unwrap_or_default();
    let full = |t: &String| reference(t).ok();
    let have: Vec<String> = images.iter().flat_map(tags).collect();
    let at = match wanted {
        Some(w) => images.iter().position(|i| tags(i).iter().filter_map(full).any(|t| t == w)),
        None => None,
    };
    let at = match (at, images.len()) {
        (Some(at), _) => at,
        (None, 1) => 0,
        _ => return Err(Error::WhichImage { wanted: wanted.map(str::to_string), have }),
    };
    let image = images.swap_remove(at);
    let name = match wanted {
        Some(w) => w.to_string(),
        None => tags(&image).iter().find_map(full).ok_or_else(|| Error::BadReference {
            reference: String::new(),
            why: "the archive has no usable name; pass one with --tag",
        })?,
    };
    if image.layers.len() > oci::LAYERS_MAX {
        return Err(Error::TooBig {
            what: "number of layers in the image",
            limit: oci::LAYERS_MAX as u64,
            found: image.layers.len() as u64,
        });
    }
    let Some(config_bytes) =
        source.read(&image.config, "size of the image config in bytes", CONFIG_BYTES_MAX)?
    else {
        let why = "the image config named in manifest.json is missing";
        return Err(Error::NotAnImage { path: source.path().into(), why });
    };
    let (digest, layers) = (Digest::of(&config_bytes), image.layers.len());
    let config = Config::parse_for(&digest, &config_bytes, layers, &source.architecture)?;
    let layers = image.layers.into_iter().map(|name| LayerSource { name, stated: None }).collect();
    Ok(SourceImage { name, manifest: None, config_bytes, config, layers })
}

impl Source {
    /// A blob by name, or the error that names the digest it was to have.
    fn require(&mut self, name: &str, kind: BlobKind, digest: Digest) -> Result<Blob> {
        let path = self.path().join(name);
        self.get(name)?.ok_or(Error::MissingBlob { kind, digest, path })
    }

    /// Reads a whole small file.
    fn read(&mut self, name: &str, what: &'static str, max: u64) -> Result<Option<Vec<u8>>> {
        let Some(blob) = self.get(name)? else { return Ok(None) };
        let mut bytes = Vec::new();
        let read = blob.take(max + 1).read_to_end(&mut bytes);
        read.map_err(|e| Error::io("read", self.path().join(name), e))?;
        let found = bytes.len() as u64;
        if found > max {
            return Err(Error::TooBig { what, limit: max, found });
        }
        Ok(Some(bytes))
    }

    /// Reads a manifest or config by digest and verifies it.
    fn read_blob(
        &mut self,
        kind: BlobKind,
        digest: &Digest,
        size: u64,
        max: u64,
    ) -> Result<Vec<u8>> {
        let name = blob_name(digest);
        let digest = *digest;
        let path = self.path().join(&name);
        let Some(bytes) = self.read(&name, "size of the manifest or config in bytes", max)? else {
            return Err(Error::MissingBlob { kind, digest, path });
        };
        if bytes.len() as u64 != size {
            let found = bytes.len() as u64;
            return Err(Error::SizeMismatch { kind, digest, expected: size, found });
        }
        let found = Digest::of(&bytes);
        if found != digest {
            return Err(Error::DigestMismatch { kind, expected: digest, found });
        }
        Ok(bytes)
    }
}
