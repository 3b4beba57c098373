//! Operations on images. This module packs, imports, pulls, lists and removes them.

mod architecture;
pub mod export;
pub mod owners;
pub mod push;
pub mod resolve;
pub mod scan;
pub mod signature;
pub mod upload;

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::types::{GONE, Image};
use client::{escape, routes};
use hyper::Method;
use imagefs::{ImageRecord, PackOptions};
use serde::Serialize;

use self::owners::Owners;
use self::resolve::{Pull, Resolver};
use self::upload::upload;
use ops_context::context::Context;
use ops_context::report::Reporter;

/// An image that was made from a directory.
#[derive(Serialize)]
pub struct PackedView {
    pub reference: String,
    pub digest: String,
    pub layer_bytes: u64,
    pub compressed_bytes: u64,
    pub layout: String,
}

/// Packs the directory `dir` into an OCI layout at `out`. `owners` overrides those of `options`.
pub fn pack(
    dir: &Path,
    out: &Path,
    options: PackOptions,
    owners: Owners,
    reporter: &dyn Reporter,
) -> Result<PackedView> {
    let PackOptions { keep_owners, as_root, .. } = owners::options(dir, owners, reporter)?;
    let architecture = options.architecture.clone().or_else(|| architecture::of_programs(dir));
    let options = PackOptions { keep_owners, as_root, architecture, ..options };
    if let Some(bad) = options.env.iter().find(|pair| !pair.contains('=')) {
        bail!("invalid --env {bad:?}: expected KEY=VALUE");
    }
    let packed = imagefs::pack(dir, out, &options)
        .with_context(|| format!("cannot pack {}", dir.display()))?;
    Ok(PackedView {
        reference: options.reference,
        digest: packed.manifest_digest.to_string(),
        layer_bytes: packed.layer_bytes,
        compressed_bytes: packed.compressed_bytes,
        layout: out.display().to_string(),
    })
}

/// Returns the flock's images.
pub async fn list(context: &Context) -> Result<Vec<Image>> {
    Ok(context.endpoint.get(&routes::images()).await?)
}

/// Removes one name, or for a digest all names of the image.
pub async fn remove(context: &Context, name: &str) -> Result<Image> {
    let all = list(context).await?;
    let reference = imagefs::reference(name).unwrap_or_else(|_| name.to_owned());
    let by_digest = name.starts_with("sha256:");
    let chosen = |image: &&Image| {
        if by_digest { image.digest == name } else { image.reference == reference }
    };
    let named: Vec<&Image> =
        all.iter().filter(chosen).filter(|image| !image.reference.starts_with("sha256:")).collect();
    let Some(first) = named.first() else {
        bail!("no image {name} in this flock; see `quelea image ls`");
    };
    for image in &named {
        let key = records::Key::ImageName(&image.reference).to_string();
        let last = context.record(&key).await?;
        context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await?;
    }
    let mut image = (*first).clone();
    let left = all.iter().filter(|other| other.digest == image.digest).count() - named.len();
    if left > 0 {
        // The data stays, because other names refer to it.
        image.nodes.clear();
    }
    Ok(image)
}

/// Imports an OCI layout or a `docker save` archive, and names the image.
pub async fn import(context: &Context, path: &Path, tag: Option<&str>) -> Result<Image> {
    let file = open(path)?;
    // A node would keep only the variant for its own architecture.
    if push::flock_architectures(context).await.len() > 1 {
        let mut upload = push::Upload::begin(context).await?;
        match path.canonicalize().ok().filter(|path| path.is_dir() || path.is_file()) {
            Some(path) => upload.read(&path, tag)?,
            None => upload.read_pipe(file, tag)?,
        }
        let name = upload.finish().await?.0.reference;
        let path = format!("{}?reference={}", routes::resolve_image(), escape(&name));
        return Ok(context.endpoint.get(&path).await?);
    }
    // An image in a layout may have only a tag; it is then named after the layout.
    let layout_name = path.canonicalize().ok();
    let layout_name =
        layout_name.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    let mut target = format!("{}?file={}", routes::import_image(), escape(&layout_name));
    if let Some(tag) = tag {
        target.push_str(&format!("&reference={}", escape(tag)));
    }
    import_archive(context, file, &target).await
}

/// Uploads an archive to the import route `target`, and signs the image's name.
async fn import_archive(context: &Context, file: File, target: &str) -> Result<Image> {
    // Fail on a missing key before the long upload.
    let operator = context.operator()?;
    let image: Image = context.endpoint.json(Method::POST, target, upload(context, file)?).await?;
    let key = records::Key::ImageName(&image.reference).to_string();
    let last = context.record(&key).await?;
    let record = identity::hex::decode(&image.record);
    let record =
        record.with_context(|| format!("{} returned invalid image metadata", context.endpoint))?;
    context.submit(&operator.record(&key, last.as_ref(), Some(record))).await?;
    Ok(image)
}

/// Points a name in the flock at the image that its registry has now.
pub async fn pull(context: &Context, name: &str) -> Result<ImageRecord> {
    let operator = context.operator()?;
    let key = records::Key::ImageName(&imagefs::reference(name)?).to_string();
    let last = context.record(&key).await?;
    let before =
        last.as_ref().and_then(|last| Some((name.to_owned(), last.body.as_ref()?.to_vec())));
    let before = before.into_iter().collect();
    let mut resolver =
        Resolver::new(context, "default", Pull::Always).with_previous(before, Default::default());
    let image = ImageRecord::decode(&resolver.resolve(name).await?)?;
    let record = name_record(context, &image);
    context.submit(&operator.record(&key, last.as_ref(), Some(record))).await?;
    Ok(image)
}

/// Encodes an image name's record. If all platforms do not fit, only the first is kept.
fn name_record(context: &Context, image: &ImageRecord) -> Vec<u8> {
    let body = image.encode();
    if body.len() <= gossip::BODY_MAX_BYTES || image.says.others.is_empty() {
        return body;
    }
    context.note(format!(
        "the image {} has too many platforms to store under this name, so only {} is kept; to get \
         all platforms, name the image with its registry (HOST/NAME) in the spec",
        image.reference, image.platform
    ));
    let mut alone = image.clone();
    alone.says.others.clear();
    alone.encode()
}

/// Deletes the names of images whose last copy was evicted. CI builds would leave tens of
/// thousands.
pub async fn remove_evicted_names(context: &Context) -> Result<()> {
    let images = list(context).await?;
    for image in images.iter().filter(|image| image.goes == GONE) {
        let key = records::Key::ImageName(&image.reference).to_string();
        let last = context.record(&key).await?;
        context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await?;
    }
    Ok(())
}

/// Returns an image's record and the nodes that store it.
pub async fn inspect(context: &Context, name: &str) -> Result<(ImageRecord, Vec<String>)> {
    let path = format!("{}?reference={}", routes::resolve_image(), escape(name));
    let image: Image = context.endpoint.get(&path).await?;
    let record = identity::hex::decode(&image.record);
    let record =
        record.with_context(|| format!("{} returned invalid image metadata", context.endpoint))?;
    let record = ImageRecord::decode(&record)?;
    Ok((ImageRecord { reference: image.reference, ..record }, image.nodes))
}

/// Opens an image archive; a layout directory is packed into a temporary tar.
fn open(path: &Path) -> Result<File> {
    let name = path.display();
    let metadata =
        std::fs::metadata(path).with_context(|| format!("cannot read the image {name}"))?;
    if !metadata.is_dir() {
        return File::open(path).with_context(|| format!("cannot read the image {name}"));
    }
    if !path.join("index.json").exists() {
        bail!(
            "{name} is not an OCI layout: it has no index.json (create one with `quelea image pack`)"
        );
    }
    let file = unnamed_file()?;
    let mut builder = tar::Builder::new(file);
    builder.append_dir_all(".", path).with_context(|| format!("cannot read the image {name}"))?;
    let mut file = builder.into_inner().context("cannot write a temporary tar archive")?;
    file.flush()?;
    file.rewind()?;
    Ok(file)
}

fn unnamed_file() -> Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    let mut id = [0; 8];
    identity::random(&mut id)?;
    let path = std::env::temp_dir().join(format!("quelea-{}", identity::hex::encode(&id)));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
    let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file));
    file.with_context(|| format!("cannot create the temporary file {}", path.display()))
}
