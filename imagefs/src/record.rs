//! Blob references and the image record that is replicated through the flock.

use std::fmt;

use compact::BTreeSet;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::error::{Error, Result};
use crate::name::reference;
use crate::oci::{Config, Descriptor, Document, LAYERS_MAX, Platform, RunConfig};

/// Determines where a blob is stored and how it is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    Manifest,
    Config,
    /// A layer's *uncompressed* tar, addressed by its diff_id.
    Layer,
}

impl fmt::Display for BlobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BlobKind::Manifest => "manifest",
            BlobKind::Config => "config",
            BlobKind::Layer => "layer",
        })
    }
}

/// Identifies a blob to fetch or serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobRef {
    pub kind: BlobKind,
    /// For a layer, the `diff_id`.
    pub digest: Digest,
    /// 0 for a layer that no node has decompressed yet.
    pub size_bytes: u64,
}

/// A layer in an image record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRecord {
    /// SHA-256 of the uncompressed tar.
    pub diff_id: Digest,
    /// Length of the uncompressed tar; 0 until a node has decompressed it, since registries only
    /// give the compressed size.
    pub size_bytes: u64,
    /// The blob as the manifest names it, compressed or not; all zero where it is not known.
    #[serde(default)]
    pub blob: Digest,
    #[serde(default)]
    pub blob_bytes: u64,
}

impl LayerRecord {
    /// A layer whose registry blob is unknown.
    pub(crate) fn unpacked(diff_id: Digest, size_bytes: u64) -> LayerRecord {
        LayerRecord { diff_id, size_bytes, blob: Digest::default(), blob_bytes: 0 }
    }

    /// Adds the blob's digest and size from a manifest.
    #[must_use]
    pub fn packed_as(self, blob: &Descriptor) -> LayerRecord {
        LayerRecord { blob: blob.digest, blob_bytes: blob.size, ..self }
    }

    /// Whether both can describe the same layer; unknown values match anything.
    fn agrees(&self, other: &LayerRecord) -> bool {
        let sizes = |a, b| a == b || a == 0 || b == 0;
        self.diff_id == other.diff_id
            && sizes(self.size_bytes, other.size_bytes)
            && sizes(self.blob_bytes, other.blob_bytes)
            && (self.blob == other.blob || self.blob_bytes == 0 || other.blob_bytes == 0)
    }
}

/// An image as the flock knows it: the body of the record `i/<reference>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Normalised name, `hello:latest`.
    pub reference: String,
    pub manifest_digest: Digest,
    pub manifest_bytes: u64,
    pub config_digest: Digest,
    pub config_bytes: u64,
    /// `os/arch`.
    pub platform: String,
    pub layers: Vec<LayerRecord>,
    /// The repository to pull from ([`Remote::origin`](crate::Remote::origin)); empty for an
    /// imported image.
    #[serde(default)]
    pub origin: String,
    #[serde(default)]
    pub says: ImageHints,
}

/// Hints from the image's config that a spec may have overlooked, and the record's extension
/// fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageHints {
    /// Paths whose files are meant to outlive a container (VOLUME).
    pub volumes: Vec<String>,
    /// `8080/tcp` (EXPOSE).
    pub ports: Vec<String>,
    /// HEALTHCHECK: `CMD-SHELL` and a line, or `CMD` and a program with its arguments.
    pub healthcheck: Vec<String>,
    /// The CPU variant (`v3`) from the index entry, which the config may omit; else empty.
    #[serde(skip)]
    pub variant: String,
    /// The images of this name for other platforms. They have no `others` themselves.
    #[serde(skip)]
    pub others: Vec<ImageRecord>,
    /// Hash of the resolved digest and the requested architectures: see [`ImageRecord::is_meant`].
    #[serde(skip)]
    pub meaning: Digest,
    /// Extension fields of a later version, kept verbatim: see [`ImageRecord::encode`].
    #[serde(skip)]
    pub unknown: Vec<u8>,
}

/// Tags of the extension fields.
const MEANING: u32 = 1;
const VARIANT: u32 = 2;
const OTHER: u32 = 3;

impl ImageHints {
    /// Extracts the hints. Overlong lists are truncated, because records have a size limit.
    pub(crate) fn of(config: &RunConfig) -> ImageHints {
        let cut = |words: &mut dyn Iterator<Item = &String>| -> Vec<String> {
            let mut left = LIST_BYTES_MAX;
            let fits = |word: &&String| {
                left = left.saturating_sub(word.len() + 1);
                left > 0
            };
            words.take_while(fits).cloned().collect()
        };
        let test = config.healthcheck.as_ref().map(|check| check.test.as_slice());
        let test = test.filter(|test| test.first().is_some_and(|kind| kind != "NONE"));
        let mut left = LIST_BYTES_MAX;
        // A truncated command still shows what is checked.
        let shorten = |word: &String| {
            let end = word.floor_char_boundary(left.min(word.len()));
            left -= end;
            let whole = word.get(..end).unwrap_or_default();
            if end < word.len() { format!("{whole}…") } else { whole.to_owned() }
        };
        ImageHints {
            volumes: cut(&mut config.volumes.keys()),
            ports: cut(&mut config.exposed_ports.keys()),
            healthcheck: test.unwrap_or_default().iter().take(WORDS_MAX).map(shorten).collect(),
            ..ImageHints::default()
        }
    }

    /// Encodes the extension fields.
    fn fields(&self) -> Vec<u8> {
        let mut fields: Vec<(u32, Vec<u8>)> = Vec::new();
        if self.meaning != Digest::default() {
            fields.push((MEANING, self.meaning.0.to_vec()));
        }
        if !self.variant.is_empty() {
            fields.push((VARIANT, self.variant.clone().into_bytes()));
        }
        fields.extend(self.others.iter().map(|other| (OTHER, other.encode())));
        // As with the record itself, nothing can fail.
        let mut out: Vec<u8> =
            fields.iter().flat_map(|f| postcard::to_vec(f).unwrap_or_default()).collect();
        out.extend(&self.unknown);
        out
    }

    /// Decodes [`fields`](Self::fields) and keeps unknown ones verbatim. Records of other platforms
    /// are decoded at the top level only, which bounds the recursion.
    fn read_fields(&mut self, mut rest: &[u8], is_first: bool) {
        while !rest.is_empty() {
            let Ok(((number, bytes), after)) = postcard::take_from_bytes::<(u32, &[u8])>(rest)
            else {
                self.unknown.extend(rest);
                return;
            };
            let whole = rest.get(..rest.len() - after.len()).unwrap_or_default();
            let other = || ImageRecord::read(bytes, false).ok();
            match (number, <[u8; 32]>::try_from(bytes), std::str::from_utf8(bytes)) {
                (MEANING, Ok(digest), _) => self.meaning = Digest(digest),
                (VARIANT, _, Ok(text)) => text.clone_into(&mut self.variant),
                (OTHER, ..) if is_first && let Some(other) = other() => self.others.push(other),
                _ => self.unknown.extend(whole),
            }
            rest = after;
        }
    }
}

/// Arguments of a health check.
const WORDS_MAX: usize = 64;
/// Limit for each of the lists of volumes, ports and health check arguments.
const LIST_BYTES_MAX: usize = 1_024;

/// Longest origin: as long as a name, with the parts that it leaves out.
const ORIGIN_BYTES_MAX: usize = crate::name::NAME_BYTES_MAX + 20;
/// Estimates the size of a layer that no node has decompressed yet.
const COMPRESSION_RATIO: u64 = 3;
/// First byte of the binary form.
const RECORD_VERSION: u8 = 2;

/// Version 1 of the record, without registry fields.
#[derive(Serialize, Deserialize)]
struct RecordV1 {
    reference: String,
    manifest_digest: Digest,
    manifest_bytes: u64,
    config_digest: Digest,
    config_bytes: u64,
    platform: String,
    /// diff_id, size, fs-verity digest.
    layers: Vec<(Digest, u64, Digest)>,
}

impl From<RecordV1> for ImageRecord {
    fn from(old: RecordV1) -> ImageRecord {
        let layers = old.layers.into_iter();
        ImageRecord {
            reference: old.reference,
            manifest_digest: old.manifest_digest,
            manifest_bytes: old.manifest_bytes,
            config_digest: old.config_digest,
            config_bytes: old.config_bytes,
            platform: old.platform,
            layers: layers.map(|(diff_id, size, _)| LayerRecord::unpacked(diff_id, size)).collect(),
            origin: String::new(),
            says: ImageHints::default(),
        }
    }
}

impl ImageRecord {
    /// A linux/amd64 image without layers, for tests and the simulator. None of its blobs exists.
    #[must_use]
    pub fn sample(reference: &str, digest: Digest) -> ImageRecord {
        ImageRecord {
            reference: reference.to_owned(),
            manifest_digest: digest,
            manifest_bytes: 1,
            config_digest: digest,
            config_bytes: 1,
            platform: "linux/amd64".into(),
            layers: Vec::new(),
            origin: String::new(),
            says: ImageHints::default(),
        }
    }

    /// Versioned binary form, under 16 KiB for every image within the limits.
    ///
    /// The version must not change, or older nodes could not run the image. New data goes into
    /// extension fields (tag, length, bytes) after the body; per-layer data as a list with one
    /// entry per layer. Older nodes skip and forward them.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![RECORD_VERSION];
        // Serialising plain data into a growing vector has no failure.
        out.extend(postcard::to_vec(self).unwrap_or_default());
        out.extend(self.says.fields());
        out
    }

    /// The inverse of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<ImageRecord> {
        ImageRecord::read(bytes, true)
    }

    fn read(bytes: &[u8], is_first: bool) -> Result<ImageRecord> {
        let bad = |detail: String| Error::Json { what: "stored image metadata".into(), detail };
        let read = match bytes.split_first() {
            Some((1, body)) => postcard::take_from_bytes::<RecordV1>(body).map(|(r, _)| r.into()),
            Some((&RECORD_VERSION, body)) => {
                // The padding decodes as three empty lists in records from before `says` existed.
                let padded = [body, &[0; 3]].concat();
                postcard::take_from_bytes(&padded).map(|(mut record, rest): (ImageRecord, _)| {
                    let fields = rest.strip_suffix(&[0; 3]).unwrap_or_default();
                    record.says.read_fields(fields, is_first);
                    record
                })
            }
            _ => return Err(bad("the image metadata is corrupt or needs a newer Quelea".into())),
        };
        let record: ImageRecord = read.map_err(|e| bad(e.to_string()))?;
        if record.layers.len() > LAYERS_MAX {
            return Err(bad("the image has too many layers".into()));
        }
        reference(&record.reference)?;
        if record.origin.len() > ORIGIN_BYTES_MAX {
            return Err(bad("the name of the image's registry is too long".into()));
        }
        Ok(record)
    }

    /// Whether both can describe the same image, ignoring name and origin.
    pub(crate) fn agrees(&self, other: &ImageRecord) -> bool {
        let same = |r: &ImageRecord| {
            (r.manifest_digest, r.manifest_bytes, r.config_digest, r.config_bytes, r.layers.len())
        };
        let mut layers = self.layers.iter().zip(&other.layers);
        same(self) == same(other)
            && self.platform == other.platform
            && layers.all(|(a, b)| a.agrees(b))
    }

    /// The records of this name, one for each platform that it was looked up for.
    pub fn platforms(&self) -> impl Iterator<Item = &ImageRecord> {
        std::iter::once(self).chain(&self.says.others)
    }

    /// The best of this name's images for a machine; `None` if none runs there.
    #[must_use]
    pub fn for_machine(&self, machine: &Platform) -> Option<&ImageRecord> {
        let distance = |record: &&ImageRecord| {
            let mut platform = Platform::parse(&record.platform)?;
            if !record.says.variant.is_empty() {
                platform.variant = Some(record.says.variant.clone());
            }
            machine.distance(&platform)
        };
        let fitting = self.platforms().filter(|record| distance(record).is_some());
        fitting.min_by_key(distance)
    }

    /// Combines the records of a name's platforms; `None` if there are none. Versions without
    /// multi-platform support run the first.
    #[must_use]
    pub fn of_platforms(
        mut records: Vec<ImageRecord>,
        named: &Digest,
        architectures: &[String],
    ) -> Option<ImageRecord> {
        let mut others = records.split_off(records.len().min(1));
        let mut first = records.pop()?;
        for other in &mut others {
            // A store keeps one image under each reference.
            let name = other.reference.split('@').next().unwrap_or_default();
            let tag = name.rfind(':').filter(|at| name.rfind('/').is_none_or(|slash| slash < *at));
            let name = name.get(..tag.unwrap_or(name.len())).unwrap_or_default();
            other.reference = format!("{name}@{}", other.manifest_digest);
        }
        first.says.others = others;
        first.says.meaning = meaning(named, architectures);
        Some(first)
    }

    /// Whether this record was resolved from the digest `named` for these architectures, so that
    /// the manifest need not be pulled again.
    #[must_use]
    pub fn is_meant(&self, named: &Digest, architectures: &[String]) -> bool {
        self.says.meaning == meaning(named, architectures)
    }

    /// Everything the image consists of: manifest, config, then the distinct layers, lowest first.
    pub fn blobs(&self) -> Vec<BlobRef> {
        let blob = |kind, digest, size_bytes| BlobRef { kind, digest, size_bytes };
        let mut out = vec![
            blob(BlobKind::Manifest, self.manifest_digest, self.manifest_bytes),
            blob(BlobKind::Config, self.config_digest, self.config_bytes),
        ];
        let mut seen = BTreeSet::new();
        let distinct = self.layers.iter().filter(|l| seen.insert(l.diff_id));
        out.extend(distinct.map(|l| blob(BlobKind::Layer, l.diff_id, l.size_bytes)));
        out
    }

    /// Sum of the layers' sizes, using the compressed size where the other is unknown.
    pub fn size_bytes(&self) -> u64 {
        let size = |l: &LayerRecord| if l.size_bytes > 0 { l.size_bytes } else { l.blob_bytes };
        self.layers.iter().fold(0, |sum, l| sum.saturating_add(size(l)))
    }

    /// Estimated disk space for some of its blobs.
    pub fn room_for(&self, blobs: &[BlobRef]) -> u64 {
        let size = |b: &BlobRef| match b.size_bytes {
            0 => self.packed_bytes(b).saturating_mul(COMPRESSION_RATIO),
            known => known,
        };
        blobs.iter().fold(0, |sum, b| sum.saturating_add(size(b)))
    }

    /// Bytes of one of its blobs as a registry sends it; 0 where that is not known.
    pub fn packed_bytes(&self, blob: &BlobRef) -> u64 {
        match blob.kind {
            BlobKind::Layer => {
                let layer = self.layers.iter().find(|layer| layer.diff_id == blob.digest);
                layer.map_or(0, |layer| layer.blob_bytes)
            }
            _ => blob.size_bytes,
        }
    }

    /// Builds a record from a registry's manifest and config. Uncompressed layer sizes are still
    /// unknown.
    ///
    /// # Errors
    /// They contradict each other, or it is for none of these architectures.
    pub fn from_documents(
        name: &str,
        origin: &str,
        manifest: &[u8],
        config: &[u8],
        architectures: &[String],
    ) -> Result<ImageRecord> {
        let manifest_digest = Digest::of(manifest);
        let Document::Manifest(m) = Document::parse(manifest, "")? else {
            return Err(Error::MediaType {
                found: "found an image index where a manifest is expected".into(),
            });
        };
        let found = Config::parse_for(&manifest_digest, config, m.layers.len(), architectures)?;
        let (says, platform) = (ImageHints::of(&found.config), found.platform());
        let layers = found.rootfs.diff_ids.iter().zip(&m.layers);
        Ok(ImageRecord {
            reference: reference(name)?,
            manifest_digest,
            manifest_bytes: manifest.len() as u64,
            config_digest: Digest::of(config),
            config_bytes: config.len() as u64,
            platform: platform.text(),
            layers: layers
                .map(|(id, blob)| LayerRecord::unpacked(*id, 0).packed_as(blob))
                .collect(),
            origin: origin.to_owned(),
            says,
        })
    }
}

fn meaning(named: &Digest, architectures: &[String]) -> Digest {
    Digest::of(format!("{named} {}", architectures.join(" ")).as_bytes())
}

/// An image that is complete in the local store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub record: ImageRecord,
    pub config: RunConfig,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_record_fits_the_map() {
        let d = Digest([0xff; 32]);
        let layer = LayerRecord { diff_id: d, size_bytes: u64::MAX, blob: d, blob_bytes: u64::MAX };
        let record = ImageRecord {
            reference: format!("{}:latest", "a".repeat(248)),
            manifest_digest: d,
            manifest_bytes: u64::MAX,
            config_digest: d,
            config_bytes: u64::MAX,
            platform: "linux/amd64/v8".into(),
            layers: vec![layer; LAYERS_MAX],
            origin: "a".repeat(ORIGIN_BYTES_MAX),
            says: ImageHints {
                volumes: vec!["v".repeat(LIST_BYTES_MAX)],
                ports: vec!["p".repeat(LIST_BYTES_MAX)],
                healthcheck: vec!["h".repeat(LIST_BYTES_MAX)],
                variant: "v3".into(),
                meaning: d,
                ..ImageHints::default()
            },
        };
        let bytes = record.encode();
        assert!(bytes.len() < 16 << 10, "{}", bytes.len());
        assert_eq!(ImageRecord::decode(&bytes).unwrap(), record);
        // Numbered fields of a later build: under another name the record still has them.
        let later = [&bytes[..], &[99, 4], b"more"].concat();
        let read = ImageRecord::decode(&later).unwrap();
        assert_eq!((&read.layers, read.encode()), (&record.layers, later));
        assert!(ImageRecord::decode(&bytes[..bytes.len() / 2]).is_err());
        // One that was written before images said anything.
        let quiet = ImageRecord { says: ImageHints::default(), ..record.clone() };
        let before = quiet.encode();
        assert_eq!(ImageRecord::decode(&before[..before.len() - 3]).unwrap(), quiet);
        assert!(ImageRecord::decode(&[]).is_err());
        assert!(ImageRecord::decode(&[9, 1, 2]).is_err());
        let json = serde_json::to_string(&quiet).unwrap();
        assert_eq!(serde_json::from_str::<ImageRecord>(&json).unwrap(), quiet);
        assert_eq!(record.blobs().len(), 3);
    }

    fn record(platform: &str, variant: &str) -> ImageRecord {
        let digest = Digest::of(format!("{platform}{variant}").as_bytes());
        ImageRecord {
            platform: platform.into(),
            origin: "r.example/web".into(),
            says: ImageHints { variant: variant.into(), ..ImageHints::default() },
            ..ImageRecord::sample("web:1", digest)
        }
    }

    #[test]
    fn a_name_is_one_image_for_each_platform() {
        let (arm, v3) = (record("linux/arm64", ""), record("linux/amd64", "v3"));
        let all = vec![record("linux/amd64", ""), arm.clone(), v3.clone()];
        let both = ["amd64".to_owned(), "arm64".to_owned()];
        let web = ImageRecord::of_platforms(all, &Digest::of(b"index"), &both).unwrap();
        assert_eq!(web.reference, "web:1");
        assert_eq!(web.says.others[0].reference, format!("web@{}", arm.manifest_digest));
        let read = ImageRecord::decode(&web.encode()).unwrap();
        assert_eq!(read, web);
        let chosen = |platform| {
            let machine = Platform::parse(platform).unwrap();
            read.for_machine(&machine).map(|record| record.manifest_digest)
        };
        assert_eq!(chosen("linux/arm64"), Some(arm.manifest_digest));
        assert_eq!(chosen("linux/amd64/v4"), Some(v3.manifest_digest));
        assert_eq!(chosen("linux/amd64/v2"), Some(web.manifest_digest));
        assert_eq!(chosen("linux/riscv64"), None);
        assert!(read.is_meant(&Digest::of(b"index"), &both));
        assert!(!read.is_meant(&Digest::of(b"index"), &["amd64".into()]));
        assert!(!read.is_meant(&Digest::of(b"newer"), &both));
        // However deep a record nests others, two levels are read.
        let mut deep = web.clone();
        for _ in 0..50 {
            let mut above = web.clone();
            above.says.others = vec![deep];
            deep = above;
        }
        let read = ImageRecord::decode(&deep.encode()).unwrap();
        assert!(read.says.others[0].says.others.is_empty());
    }

    #[test]
    fn a_long_check_is_cut_and_does_not_vanish() {
        let check = |line: &str| {
            let test = vec!["CMD-SHELL".to_owned(), line.to_owned()];
            let healthcheck = Some(crate::oci::Healthcheck { test });
            ImageHints::of(&RunConfig { healthcheck, ..RunConfig::default() }).healthcheck
        };
        let line = format!("curl --fail http://127.0.0.1/{} || exit 1", "x".repeat(300));
        assert_eq!(check(&line), ["CMD-SHELL", &line]);
        let long = check(&"ü".repeat(5_000));
        assert!(long[1].starts_with("üü") && long[1].ends_with('…') && long[1].len() < 1_100);
    }

    #[test]
    fn version_1_records_are_decoded() {
        let d = Digest([7; 32]);
        let old = RecordV1 {
            reference: "hello:latest".into(),
            manifest_digest: d,
            manifest_bytes: 5,
            config_digest: d,
            config_bytes: 6,
            platform: "linux/amd64".into(),
            layers: vec![(d, 1024, d)],
        };
        let bytes = [vec![1], postcard::to_vec(&old).unwrap()].concat();
        let record = ImageRecord::decode(&bytes).unwrap();
        assert_eq!(record.layers, [LayerRecord::unpacked(d, 1024)]);
        assert!(record.origin.is_empty() && record.manifest_bytes == 5);
    }
}
