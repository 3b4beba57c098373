//! Uploads a local image to a node, sending only the missing blobs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use imagefs::{ImageRecord, PackOptions, Progress, Store};
use records::Key;

use super::name_record;
use super::owners::{self, Owners};
use super::resolve::architectures;
use super::upload::send_missing;
use ops_context::context::Context;
use ops_context::report::Reporter;

/// Local image stores: the program, its arguments to look an image up, and those to save it.
const LOCAL_STORES: [(&str, &[&str], &[&str]); 5] = [
    ("docker", &["image", "inspect"], &["save", "--output"]),
    ("podman", &["image", "inspect"], &["save", "--output"]),
    ("buildah", &["inspect", "--type", "image"], &["push", "--quiet"]),
    ("nerdctl", &["image", "inspect"], &["save", "--output"]),
    ("ctr", &["images", "list", "--quiet"], &["images", "export"]),
];

/// A temporary directory, removed on drop.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn make() -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("quelea-push-{}", std::process::id()));
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("cannot create the temporary directory {}", dir.display()))?;
        Ok(Self(dir))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Any leftovers are in the system's temporary directory.
        let _ = fstree::remove(&self.0);
    }
}

/// Pushes a local image. Returns its record and the bytes sent.
pub async fn push(
    context: &Context,
    what: &str,
    tag: Option<&str>,
    owners: Owners,
) -> Result<(ImageRecord, u64)> {
    let mut upload = Upload::begin(context).await?;
    upload.add(what, tag, owners)?;
    upload.finish().await
}

/// Collects the variants of one image for the flock's architectures.
pub struct Upload<'a> {
    context: &'a Context,
    pub architectures: Vec<String>,
    records: Vec<ImageRecord>,
    store: Store,
    scratch: Scratch,
}

impl<'a> Upload<'a> {
    pub async fn begin(context: &'a Context) -> Result<Self> {
        // Fail on a missing key before the slow part.
        context.operator()?;
        let (architectures, scratch) = (flock_architectures(context).await, Scratch::make()?);
        let store = Store::open(scratch.0.join("store"))?;
        Ok(Self { context, architectures, records: Vec::new(), store, scratch })
    }

    /// Adds a file, a directory or an image of a local container engine.
    pub fn add(&mut self, what: &str, tag: Option<&str>, owners: Owners) -> Result<()> {
        let (dir, reporter) = (&self.scratch.0, self.context.reporter());
        let (source, tag) = find(what, tag, owners, self.architectures.first(), dir, reporter)?;
        self.read(&source, tag.as_deref())
    }

    /// Adds an archive or a layout.
    pub(super) fn read(&mut self, source: &Path, tag: Option<&str>) -> Result<()> {
        let mut progress = |progress| {
            if let Progress::Image { reference, layers } = progress {
                self.context.reporter().detail(&format!("reading {reference}, {layers} layers"));
            }
        };
        for record in read_all(&self.store, source, tag, &self.architectures, &mut progress)? {
            if self.records.iter().all(|it| it.manifest_digest != record.manifest_digest) {
                self.records.push(record);
            }
        }
        Ok(())
    }

    /// Adds an archive that can be read only once.
    pub(super) fn read_pipe(&mut self, mut pipe: File, tag: Option<&str>) -> Result<()> {
        let path = self.scratch.0.join("stdin");
        let copied = File::create(&path).and_then(|mut file| std::io::copy(&mut pipe, &mut file));
        copied.with_context(|| format!("cannot copy the archive to {}", path.display()))?;
        self.read(&path, tag)
    }

    /// Returns the image's record and the bytes sent.
    pub async fn finish(mut self) -> Result<(ImageRecord, u64)> {
        // The first determines the pods' identity, whichever machine has built them.
        self.records.sort_by_key(|record| record.platform.starts_with("linux/arm64"));
        let named = self.records.first().map(|first| first.manifest_digest).unwrap_or_default();
        let image = ImageRecord::of_platforms(self.records, &named, &self.architectures);
        let image = image.context("there is no image to push")?;
        let sent = upload_and_name(self.context, &self.store, &image).await?;
        Ok((image, sent))
    }
}

/// The architectures of all nodes.
pub async fn flock_architectures(context: &Context) -> Vec<String> {
    architectures(context, &[]).await.into_iter().collect()
}

/// Imports the source's image for each of these architectures that it supports.
pub fn read_all(
    store: &Store,
    source: &Path,
    name: Option<&str>,
    architectures: &[String],
    progress: &mut dyn FnMut(Progress),
) -> Result<Vec<ImageRecord>> {
    let (mut found, mut unfit) = (Vec::<ImageRecord>::new(), None);
    for architecture in architectures {
        match store.import_for(architecture, source, name, progress) {
            // One image serves several architectures.
            Ok(record) if found.iter().any(|f| f.manifest_digest == record.manifest_digest) => {}
            Ok(record) => found.push(record),
            Err(error @ imagefs::Error::NoPlatform { .. }) => unfit = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match unfit {
        Some(error) if found.is_empty() => Err(error.into()),
        _ => Ok(found),
    }
}

/// Uploads the missing blobs of all platforms and signs the image's name. Returns the bytes sent.
pub async fn upload_and_name(context: &Context, store: &Store, image: &ImageRecord) -> Result<u64> {
    let mut sent = 0;
    for platform in image.platforms() {
        sent += send_missing(context, platform, |blob| Ok(store.open_blob(blob)?.0)).await?;
    }
    let key = Key::ImageName(&image.reference).to_string();
    let last = context.record(&key).await?;
    let record = context.operator()?.record(&key, last.as_ref(), Some(name_record(context, image)));
    context.submit(&record).await?;
    Ok(sent)
}

/// Returns the path of an archive or layout with the image, and the image's name. A directory
/// without programs gets the architecture `fallback`.
fn find(
    what: &str,
    tag: Option<&str>,
    owners: Owners,
    fallback: Option<&String>,
    scratch: &Path,
    reporter: &dyn Reporter,
) -> Result<(PathBuf, Option<String>)> {
    let (path, tag) = (Path::new(what), tag.map(str::to_owned));
    if path.is_file() || path.join("index.json").exists() {
        return Ok((path.to_owned(), tag));
    }
    if path.is_dir() {
        let tag = tag.with_context(|| {
            format!("{what} is a root file system, which has no image name: pass --tag")
        })?;
        let layout = scratch.join("layout");
        let architecture = super::architecture::of_programs(path).or(fallback.cloned());
        let options = PackOptions {
            reference: tag.clone(),
            architecture,
            ..owners::options(path, owners, reporter)?
        };
        imagefs::pack(path, &layout, &options).with_context(|| format!("cannot pack {what}"))?;
        return Ok((layout, Some(tag)));
    }
    imagefs::reference(what)
        .with_context(|| format!("{what} is not a file, a directory or an image name"))?;
    let mut tried = Vec::new();
    for (program, lookup_args, save) in LOCAL_STORES {
        let mut lookup = Command::new(program);
        lookup.args(lookup_args).stdin(Stdio::null());
        // `ctr` lists all images; the others look one up.
        if program != "ctr" {
            lookup.arg(what);
        }
        let Ok(answer) = lookup.output() else { continue };
        tried.push(program);
        let listed = String::from_utf8_lossy(&answer.stdout);
        if !answer.status.success() || (program == "ctr" && !listed.lines().any(|l| l == what)) {
            continue;
        }
        let file = scratch.join("saved.tar");
        // buildah and podman refuse to replace the archive of an earlier variant.
        let _ = std::fs::remove_file(&file);
        let mut command = Command::new(program);
        let saved = match program {
            "buildah" => command
                .args(save)
                .arg(what)
                .arg(format!("docker-archive:{}:{what}", file.display())),
            _ => command.args(save).arg(&file).arg(what),
        };
        let saved = saved.output()?;
        let stderr = String::from_utf8_lossy(&saved.stderr);
        ensure!(saved.status.success(), "{program} cannot save {what}: {}", stderr.trim());
        return Ok((file, Some(tag.unwrap_or_else(|| what.to_owned()))));
    }
    if tried.is_empty() {
        bail!(
            "there is no file {what}, and none of docker, podman, buildah, nerdctl and ctr is installed to provide such an image"
        );
    }
    bail!("there is no file {what}, and no such image in {}", tried.join(" or "))
}
