//! OCI and Docker manifests, indexes and configs. Fields that are not used are ignored.
//!
//! `oci-spec` is not used: it adds builders and macros for documents of which few fields matter
//! here.

use compact::{BTreeMap, Sort as _};
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::error::{Error, Result};

/// Largest manifest or index read; the OCI distribution spec's floor for registries is the same 4
/// MiB.
pub const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// Largest image config read.
pub const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// Most layers of an image; Docker's own limit, and keeps an image's record under 16 KiB.
pub const LAYERS_MAX: usize = 127;
/// Deepest nesting of indexes followed.
pub const INDEX_DEPTH_MAX: usize = 4;

/// Media types written by [`pack`](crate::pack).
pub mod media {
    pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
    pub const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
    /// OCI layer, plain tar.
    pub const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
    pub const LAYER_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
    pub const LAYER_ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
    /// Docker manifest, schema 2.
    pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
    pub const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
    pub const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
    pub const DOCKER_LAYER_GZIP: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
    /// Docker layer, plain tar.
    pub const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar";
    /// Docker layer, zstd (written by buildkit).
    pub const DOCKER_LAYER_ZSTD: &str = "application/vnd.docker.image.rootfs.diff.tar.zstd";
    /// Non-distributable layers; they are treated like any other.
    pub(crate) const FOREIGN_LAYERS: [&str; 4] = [
        "application/vnd.oci.image.layer.nondistributable.v1.tar",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
        "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
    ];
    /// Config types of old registries and builders (distribution issue 1621); Docker accepts them
    /// too.
    pub(crate) const OLD_CONFIGS: [&str; 4] =
        ["application/octet-stream", "application/json", "text/html", ""];
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// Old registries omit it for configs.
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// Its size, bytes.
    pub size: u64,
    /// Only in an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    /// Annotations; the reference name of an image in a layout is one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// The annotation that names an image in an OCI layout.
pub const REF_NAME: &str = "org.opencontainers.image.ref.name";
/// The annotation by which containerd and Docker name an image in full.
pub const CONTAINERD_NAME: &str = "io.containerd.image.name";
/// Set by `quelea image export`: the digest of the image's original manifest, which names
/// compressed layers. The layout contains that manifest too.
pub const ORIGINAL: &str = "quelea.original";

impl Descriptor {
    /// The names this descriptor goes by in a layout's index: the full one first.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        [CONTAINERD_NAME, REF_NAME]
            .into_iter()
            .filter_map(|k| self.annotations.get(k))
            .map(String::as_str)
    }
}

/// A platform in the names of Go: `linux`, `amd64`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// `amd64`, `arm64`.
    pub architecture: String,
    /// `linux`.
    pub os: String,
    /// `v8` and the like.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl Platform {
    /// This machine's platform, with the newest variant that its CPU supports.
    pub fn here() -> Platform {
        Platform { variant: cpu_level().map(|level| format!("v{level}")), ..Platform::plain() }
    }

    /// This binary's architecture, without a variant.
    pub fn plain() -> Platform {
        Platform::of(abi::Arch::HOST.name())
    }

    /// An architecture (by its Go name), without a variant.
    pub fn of(architecture: &str) -> Platform {
        Platform { architecture: architecture.into(), os: "linux".into(), variant: None }
    }

    /// An architecture with a CPU that supports every variant.
    pub fn newest(architecture: &str) -> Platform {
        Platform { variant: Some("v99".into()), ..Platform::of(architecture) }
    }

    /// `os/arch`.
    pub fn text(&self) -> String {
        match &self.variant {
            Some(v) => format!("{}/{}/{v}", self.os, self.architecture),
            None => format!("{}/{}", self.os, self.architecture),
        }
    }

    /// Reads `os/arch` or `os/arch/variant`.
    pub fn parse(text: &str) -> Option<Platform> {
        let mut parts = text.split('/');
        let (os, architecture) = (parts.next()?.into(), parts.next()?.into());
        Some(Platform { os, architecture, variant: parts.next().map(str::to_owned) })
    }

    /// The variant's major number; by default that of the baseline architecture.
    fn level(&self) -> u32 {
        let base = if self.architecture == "arm64" { 8 } else { 1 };
        // `v8`, `v8.2`
        let major = self.variant.as_ref().and_then(|v| v.strip_prefix('v')?.split('.').next());
        major.and_then(|major| major.parse().ok()).unwrap_or(base)
    }

    /// How well an image fits this machine, 0 being best. `None`: it cannot run here.
    pub fn distance(&self, image: &Platform) -> Option<u32> {
        if !image.os.is_empty() && image.os != self.os {
            return None;
        }
        match (self.architecture.as_str(), image.architecture.as_str()) {
            (_, "") => Some(OTHER_ARCHITECTURE),
            (here, there) if here == there => self.level().checked_sub(image.level()),
            // As in containerd, amd64 also runs 386 images.
            ("amd64", "386") => Some(OTHER_ARCHITECTURE),
            _ => None,
        }
    }
}

/// More than the levels of any architecture.
const OTHER_ARCHITECTURE: u32 = 100;

/// The x86-64 level of this CPU (System V ABI, "Micro-Architecture Levels"); none on other
/// architectures, whose variants say little.
fn cpu_level() -> Option<u32> {
    #[cfg(target_arch = "x86_64")]
    {
        macro_rules! all {
            ($($feature:tt)*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
        }
        let v2 = all!("cmpxchg16b" "popcnt" "sse3" "sse4.1" "sse4.2" "ssse3");
        let v3 = v2 && all!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe");
        let v4 = v3 && all!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl");
        Some(1 + u32::from(v2) + u32::from(v3) + u32::from(v4))
    }
    #[cfg(not(target_arch = "x86_64"))]
    None
}

/// An image index (OCI) or manifest list (Docker).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Index {
    /// Always 2.
    pub schema_version: u32,
    /// Absent in the `index.json` of old layouts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// Manifests or further indexes.
    pub manifests: Vec<Descriptor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Always 2.
    pub schema_version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    pub config: Descriptor,
    /// The layers, lowest first, as compressed blobs.
    pub layers: Vec<Descriptor>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An image config: what to run, and the layers by `diff_id`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// `amd64`.
    pub architecture: String,
    /// `linux`.
    pub os: String,
    /// `v8` and the like.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
    /// How to run it.
    #[serde(default, deserialize_with = "null_default")]
    pub config: RunConfig,
    pub rootfs: RootfsConfig,
}

/// The layers of a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootfsConfig {
    /// `layers`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Digests of the uncompressed tars, lowest first.
    #[serde(default, deserialize_with = "null_default")]
    pub diff_ids: Vec<Digest>,
}

/// The runtime settings of a config. `null`, which Docker writes for empty fields, gives the
/// default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RunConfig {
    /// `user`, `uid`, `user:group` or `uid:gid`; empty is root.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Keys like `8080/tcp`.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed_ports: BTreeMap<String, Empty>,
    /// `KEY=value`.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// Prefix of the command.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// The command, or arguments to the entrypoint.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// Paths the image calls volumes.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, Empty>,
    /// Working directory; empty is `/`.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    #[serde(deserialize_with = "null_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// `SIGTERM`, `15`; empty is SIGTERM.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    /// Docker's addition to the specification.
    #[serde(deserialize_with = "null_default", skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Healthcheck>,
}

/// An image's HEALTHCHECK.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `NONE`; `CMD` and a program with its arguments; or `CMD-SHELL` and a line.
    #[serde(deserialize_with = "null_default")]
    pub test: Vec<String>,
}

/// `{}`, the value of Go's sets in JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

fn null_default<'de, D, T>(d: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::<T>::deserialize(d)?.unwrap_or_default())
}

/// A parsed manifest or index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Document {
    /// A list of images.
    Index(Index),
    Manifest(Manifest),
}

impl Document {
    /// Parses a manifest or index. `media_type` is the descriptor's; where it is empty the body's
    /// own decides.
    pub fn parse(bytes: &[u8], media_type: &str) -> Result<Document> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Peek {
            #[serde(default)]
            media_type: Option<String>,
            #[serde(default)]
            manifests: Option<serde::de::IgnoredAny>,
        }
        let peek: Peek =
            serde_json::from_slice(bytes).map_err(|e| Error::json("image manifest", &e))?;
        let own = peek.media_type.as_deref().unwrap_or("");
        // A document that is an index to one reader and a manifest to another is CVE-2021-41190.
        if !own.is_empty() && !media_type.is_empty() && own != media_type {
            return Err(Error::MediaType { found: format!("{own} (served as {media_type})") });
        }
        let kind = if media_type.is_empty() { own } else { media_type };
        let index = match kind {
            media::INDEX | media::DOCKER_INDEX => true,
            media::MANIFEST | media::DOCKER_MANIFEST => false,
            "" => peek.manifests.is_some(),
            other => return Err(Error::MediaType { found: other.chars().take(100).collect() }),
        };
        let what = if index { "image index" } else { "image manifest" };
        let bad = |e: serde_json::Error| Error::json(what, &e);
        Ok(if index {
            Document::Index(serde_json::from_slice(bytes).map_err(bad)?)
        } else {
            let m: Manifest = serde_json::from_slice(bytes).map_err(bad)?;
            m.check()?;
            Document::Manifest(m)
        })
    }
}

/// Keeps the manifests and indexes. Entries of other media types are allowed and ignored.
pub(crate) fn images(mut entries: Vec<Descriptor>) -> Vec<Descriptor> {
    let known = [media::MANIFEST, media::INDEX, media::DOCKER_MANIFEST, media::DOCKER_INDEX, ""];
    entries.retain(|entry| known.contains(&entry.media_type.as_str()));
    entries
}

/// Selects the manifests that machines of these architectures can run, for each architecture the
/// oldest variant first.
///
/// # Errors
/// No manifest fits; the error lists the available platforms.
pub fn pick(manifests: Vec<Descriptor>, architectures: &[String]) -> Result<Vec<Descriptor>> {
    let (have, manifests) = (platforms(&manifests), images(manifests));
    let mut chosen: Vec<Descriptor> = Vec::new();
    for architecture in architectures {
        let machine = Platform::newest(architecture);
        // Without a platform it is a guess, checked against the config.
        let distance = |d: &Descriptor| match &d.platform {
            Some(platform) => machine.distance(platform),
            None => Some(u32::MAX),
        };
        let mut fitting: Vec<(u32, &Descriptor)> =
            manifests.iter().filter_map(|d| Some((distance(d)?, d))).collect();
        let nearest = fitting.iter().map(|(distance, _)| *distance).min().unwrap_or_default();
        // Keep all variants of the architecture itself; failing that, one compatible architecture.
        fitting.retain(|(distance, _)| *distance < OTHER_ARCHITECTURE || *distance == nearest);
        fitting.stable_sort_by_key(|(distance, _)| std::cmp::Reverse(*distance));
        if nearest >= OTHER_ARCHITECTURE {
            fitting.truncate(1);
        }
        for (_, one) in fitting {
            if !chosen.iter().any(|known| known.digest == one.digest) {
                chosen.push(one.clone());
            }
        }
    }
    if chosen.is_empty() {
        let wanted: Vec<String> = architectures.iter().map(|a| Platform::of(a).text()).collect();
        return Err(Error::NoPlatform { wanted: wanted.join(" or "), have });
    }
    Ok(chosen)
}

fn platforms(manifests: &[Descriptor]) -> Vec<String> {
    manifests.iter().filter_map(|d| d.platform.as_ref()).map(Platform::text).collect()
}

impl Manifest {
    fn check(&self) -> Result<()> {
        match self.config.media_type.as_str() {
            media::CONFIG | media::DOCKER_CONFIG => {}
            old if media::OLD_CONFIGS.contains(&old) => {}
            other => return Err(Error::MediaType { found: other.chars().take(100).collect() }),
        }
        for layer in &self.layers {
            check_layer_type(&layer.media_type)?;
        }
        if self.layers.len() > LAYERS_MAX {
            return Err(Error::TooBig {
                what: "number of layers in the image",
                limit: LAYERS_MAX as u64,
                found: self.layers.len() as u64,
            });
        }
        Ok(())
    }
}

fn check_layer_type(media_type: &str) -> Result<()> {
    match media_type {
        media::LAYER
        | media::LAYER_GZIP
        | media::LAYER_ZSTD
        | media::DOCKER_LAYER
        | media::DOCKER_LAYER_GZIP
        | media::DOCKER_LAYER_ZSTD => Ok(()),
        foreign if media::FOREIGN_LAYERS.contains(&foreign) => Ok(()),
        other => Err(Error::MediaType { found: other.chars().take(100).collect() }),
    }
}

impl Config {
    /// Parses and checks a config blob.
    pub fn parse(bytes: &[u8]) -> Result<Config> {
        let c: Config =
            serde_json::from_slice(bytes).map_err(|e| Error::json("image config", &e))?;
        if c.rootfs.kind != "layers" {
            let detail = format!("rootfs.type is {:?}, expected \"layers\"", c.rootfs.kind);
            return Err(Error::Json { what: "image config".into(), detail });
        }
        if c.rootfs.diff_ids.len() > LAYERS_MAX {
            return Err(Error::TooBig {
                what: "number of layers in the image",
                limit: LAYERS_MAX as u64,
                found: c.rootfs.diff_ids.len() as u64,
            });
        }
        Ok(c)
    }

    /// Parses the config of a manifest with so many layers, and checks that it is for one of these
    /// architectures.
    pub fn parse_for(
        manifest: &Digest,
        bytes: &[u8],
        layers: usize,
        architectures: &[String],
    ) -> Result<Config> {
        let config = Config::parse(bytes)?;
        if config.rootfs.diff_ids.len() != layers {
            return Err(Error::Inconsistent {
                manifest: *manifest,
                why: "manifest and config have different numbers of layers",
            });
        }
        let image = config.platform();
        if !architectures.iter().any(|a| Platform::newest(a).distance(&image).is_some()) {
            let wanted: Vec<String> =
                architectures.iter().map(|a| Platform::of(a).text()).collect();
            return Err(Error::NoPlatform {
                wanted: wanted.join(" or "),
                have: vec![image.text()],
            });
        }
        Ok(config)
    }

    pub(crate) fn platform(&self) -> Platform {
        Platform {
            architecture: self.architecture.clone(),
            os: self.os.clone(),
            variant: self.variant.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(platforms: &[&str]) -> Vec<Descriptor> {
        let entry = |text: &&str| Descriptor {
            media_type: media::MANIFEST.into(),
            digest: Digest::of(text.as_bytes()),
            size: 1,
            platform: Platform::parse(text),
            annotations: BTreeMap::new(),
        };
        platforms.iter().map(entry).collect()
    }

    #[test]
    fn variants_match_by_cpu_level() {
        for (machine, image, distance) in [
            ("linux/amd64", "linux/amd64", Some(0)),
            ("linux/amd64/v3", "linux/amd64/v2", Some(1)),
            ("linux/amd64/v2", "linux/amd64/v3", None),
            ("linux/amd64", "linux/386", Some(OTHER_ARCHITECTURE)),
            ("linux/386", "linux/amd64", None),
            ("linux/arm64", "linux/arm64/v8", Some(0)),
            ("linux/arm64", "linux/arm64/v9", None),
            ("linux/arm64", "linux/amd64", None),
            ("linux/amd64", "windows/amd64", None),
            ("linux/amd64", "/", Some(OTHER_ARCHITECTURE)),
        ] {
            let [machine, image] = [machine, image].map(|text| Platform::parse(text).unwrap());
            assert_eq!(machine.distance(&image), distance, "{image:?} on {machine:?}");
        }
        assert!(Platform::here().distance(&Platform::plain()).is_some());
    }

    #[test]
    fn a_flock_gets_the_images_of_all_its_architectures() {
        let picked = |all: &[&str], names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let found = pick(index(all), &names).map_err(|error| error.to_string())?;
            let platform = |d: Descriptor| d.platform.map_or("?".into(), |p| p.text());
            Ok::<Vec<String>, String>(found.into_iter().map(platform).collect())
        };
        let all = ["linux/amd64/v3", "linux/arm64", "linux/386", "linux/amd64", "linux/s390x", "?"];
        let both = picked(&all, &["arm64", "amd64"]).unwrap();
        assert_eq!(both, ["linux/arm64", "linux/amd64", "linux/amd64/v3"]);
        assert_eq!(picked(&all, &["riscv64", "s390x"]).unwrap(), ["?", "linux/s390x"]);
        assert_eq!(picked(&["linux/386", "?"], &["amd64"]).unwrap(), ["linux/386"]);
        let none = picked(&["linux/s390x"], &["riscv64"]).unwrap_err();
        assert!(none.contains("linux/riscv64") && none.contains("linux/s390x"), "{none}");
    }

    #[test]
    fn index_entries_of_other_types_are_ignored() {
        let mut entries = index(&["linux/amd64", "?"]);
        entries[1].media_type = "application/vnd.example.notes".into();
        assert_eq!(images(entries.clone()).len(), 1);
        entries.remove(0);
        assert!(pick(entries, &["amd64".into()]).is_err());
    }

    #[test]
    fn an_unknown_rootfs_type_is_refused() {
        let parse = |kind: &str| {
            let config = serde_json::json!({
                "architecture": "amd64", "os": "linux", "rootfs": { "type": kind },
            });
            Config::parse(config.to_string().as_bytes())
        };
        assert!(parse("layers").is_ok());
        assert!(parse("other").unwrap_err().to_string().contains("expected \"layers\""));
    }

    #[test]
    fn manifests_of_old_and_foreign_types_are_taken() {
        let digest = Digest::of(b"x").to_string();
        let read = |config: &str, layer: &str| {
            let manifest = serde_json::json!({
                "schemaVersion": 2, "mediaType": media::MANIFEST,
                "config": { "mediaType": config, "digest": digest, "size": 1 },
                "layers": [{ "mediaType": layer, "digest": digest, "size": 1 }],
            });
            Document::parse(manifest.to_string().as_bytes(), "").is_ok()
        };
        for config in
            ["application/octet-stream", "application/json", "text/html", "", media::CONFIG]
        {
            assert!(read(config, media::LAYER), "{config:?}");
        }
        for layer in media::FOREIGN_LAYERS {
            assert!(read(media::CONFIG, layer), "{layer}");
        }
        assert!(!read("application/vnd.cncf.helm.config.v1+json", media::LAYER));
        assert!(!read(media::CONFIG, "application/vnd.cncf.helm.chart.content.v1.tar+gzip"));
    }
}
