//! `quelea image`: pack, import, pull, inspect, ls and rm. The other subcommands are submodules.

pub(super) mod export;
mod owners;
pub(super) mod push;
pub(super) mod resolve;
pub(super) mod scan;
pub(super) mod signature;

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use client::routes;
use client::types::{GONE, Image};
use client::{Body, escape};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Method;
use hyper::body::{Bytes, Frame};
use imagefs::{ImageRecord, PackOptions};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use self::resolve::Resolver;
use crate::cli::{self, Format};
use crate::context::Context;
use crate::output::{self, Column, column, wide};

/// The chunk size of uploads.
const CHUNK_BYTES: usize = 256 * 1024;

#[derive(Serialize)]
struct PackedView {
    reference: String,
    digest: String,
    layer_bytes: u64,
    compressed_bytes: u64,
    layout: String,
}

/// `quelea image pack`.
pub(super) fn pack(args: &cli::Pack, format: Format) -> Result<()> {
    let options = PackOptions {
        reference: args.tag.clone(),
        entrypoint: args.entrypoint.clone(),
        cmd: args.cmd.clone(),
        env: args.env.clone(),
        user: args.user.clone(),
        workdir: args.workdir.clone(),
        stop_signal: args.stop_signal.clone(),
        ..owners::options(&args.dir, args.owners)?
    };
    if let Some(bad) = args.env.iter().find(|pair| !pair.contains('=')) {
        bail!("--env {bad:?} is not KEY=VALUE");
    }
    let packed = imagefs::pack(&args.dir, &args.out, &options)
        .with_context(|| format!("cannot pack {}", args.dir.display()))?;
    let view = PackedView {
        reference: args.tag.clone(),
        digest: packed.manifest_digest.to_string(),
        layer_bytes: packed.layer_bytes,
        compressed_bytes: packed.compressed_bytes,
        layout: args.out.display().to_string(),
    };
    match format {
        Format::Json => output::json(&view),
        Format::Name => {
            println!("{}", view.digest);
            Ok(())
        }
        Format::Table | Format::Wide => {
            println!(
                "{} {} ({}, {} compressed) in {}",
                view.reference,
                view.digest,
                output::bytes(view.layer_bytes),
                output::bytes(view.compressed_bytes),
                view.layout
            );
            Ok(())
        }
    }
}

const COLUMNS: &[Column<Image>] = &[
    // An image whose tag has moved to a newer one is shown by its abbreviated digest.
    column("IMAGE", |i| match i.reference.strip_prefix("sha256:") {
        Some(hex) => format!("sha256:{}…", hex.get(..12).unwrap_or(hex)),
        None => i.reference.clone(),
    }),
    column("SIZE", |i| output::bytes(i.size_bytes)),
    column("LAYERS", |i| i.layers.to_string()),
    column("USED BY", |i| match i.used_by.as_slice() {
        [] => "-".into(),
        apps if apps.len() > 3 => format!("{} apps", apps.len()),
        apps => apps.join(" "),
    }),
    column("HELD BY", |i| match i.nodes.as_slice() {
        [] => "no node".into(),
        names if names.len() > 5 => format!("{} nodes", names.len()),
        names => names.join(" "),
    }),
    column("GOES", |i| if i.goes.is_empty() { "-".into() } else { i.goes.clone() }),
    wide("DIGEST", |i| i.digest.clone()),
];

/// `quelea image ls`.
pub(super) async fn ls(context: &Context, format: Format) -> Result<()> {
    let images: Vec<Image> = context.endpoint.get(&routes::images()).await?;
    output::list(format, &images, COLUMNS, |i| i.reference.clone())
}

/// `quelea image rm`. A failure for one image does not stop the others.
pub(super) async fn remove(
    context: &Context,
    format: Format,
    images: &[String],
) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    let mut removed = Vec::new();
    for name in images {
        match remove_one(context, name).await {
            Ok(image) => {
                match (format, image.nodes.len()) {
                    (Format::Json, _) => {}
                    (Format::Name, _) => println!("{}", image.reference),
                    (_, 0) => {
                        println!("{} removed; the image still has other names", image.reference)
                    }
                    (_, 1) => println!("{} removed from the flock", image.reference),
                    (_, n) => println!("{} removed from the flock and {n} nodes", image.reference),
                }
                removed.push(image);
            }
            Err(error) => {
                eprintln!("quelea: {error:#}");
                code = ExitCode::FAILURE;
            }
        }
    }
    if format == Format::Json {
        output::json(&removed)?;
    }
    Ok(code)
}

/// Removes one name, or for a digest all names of the image.
async fn remove_one(context: &Context, name: &str) -> Result<Image> {
    let all: Vec<Image> = context.endpoint.get(&routes::images()).await?;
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

/// `quelea image import`.
pub(super) async fn import(
    context: &Context,
    format: Format,
    path: &Path,
    tag: Option<&str>,
) -> Result<()> {
    let file = open(path)?;
    // An image in a layout may have only a tag; it is then named after the layout.
    let layout_name = path.canonicalize().ok();
    let layout_name =
        layout_name.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    let mut target = format!("{}?file={}", routes::import_image(), escape(&layout_name));
    if let Some(tag) = tag {
        target.push_str(&format!("&reference={}", escape(tag)));
    }
    import_archive(context, format, file, &target).await
}

/// Uploads an archive to the import route `target`, and signs the image's name.
async fn import_archive(context: &Context, format: Format, file: File, target: &str) -> Result<()> {
    // Fail on a missing key before the long upload.
    let operator = context.operator()?;
    let image: Image = context.endpoint.json(Method::POST, target, upload(file)?).await?;
    let key = records::Key::ImageName(&image.reference).to_string();
    let last = context.record(&key).await?;
    let record = identity::hex::decode(&image.record);
    let record =
        record.with_context(|| format!("{} returned no image record", context.endpoint))?;
    context.submit(&operator.record(&key, last.as_ref(), Some(record))).await?;
    match format {
        Format::Json => output::json(&image),
        Format::Name => {
            println!("{}", image.digest);
            Ok(())
        }
        Format::Table | Format::Wide => {
            println!(
                "{} {} imported ({})",
                image.reference,
                image.digest,
                output::bytes(image.size_bytes)
            );
            Ok(())
        }
    }
}

/// `quelea image pull`: points a name in the flock at the image that its registry has now.
pub(super) async fn pull(context: &Context, format: Format, name: &str) -> Result<()> {
    let operator = context.operator()?;
    let key = records::Key::ImageName(&imagefs::reference(name)?).to_string();
    let last = context.record(&key).await?;
    let before =
        last.as_ref().and_then(|last| Some((name.to_owned(), last.body.as_ref()?.to_vec())));
    let before = before.into_iter().collect();
    let mut resolver = Resolver::new(context, "default", cli::Pull::Always).with_previous(before);
    let image = ImageRecord::decode(&resolver.resolve(name).await?)?;
    let record = name_record(&image);
    context.submit(&operator.record(&key, last.as_ref(), Some(record))).await?;
    show(&image, &[], format)
}

/// Encodes an image name's record. If all platforms do not fit, only the first is kept.
pub(super) fn name_record(image: &ImageRecord) -> Vec<u8> {
    let body = image.encode();
    if body.len() <= gossip::BODY_MAX_BYTES || image.says.others.is_empty() {
        return body;
    }
    eprintln!(
        "{}: too many platforms, so only {} is kept under this name; specs that use the full name (HOST/NAME) get all of them",
        image.reference, image.platform
    );
    let mut alone = image.clone();
    alone.says.others.clear();
    alone.encode()
}

/// Deletes the names of images whose last copy was evicted. CI builds would leave tens of
/// thousands.
pub(super) async fn remove_evicted_names(context: &Context) -> Result<()> {
    let images: Vec<Image> = context.endpoint.get(&routes::images()).await?;
    for image in images.iter().filter(|image| image.goes == GONE) {
        let key = records::Key::ImageName(&image.reference).to_string();
        let last = context.record(&key).await?;
        context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await?;
    }
    Ok(())
}

/// `quelea image inspect`.
pub(super) async fn inspect(context: &Context, format: Format, name: &str) -> Result<()> {
    let path = format!("{}?reference={}", routes::resolve_image(), escape(name));
    let image: Image = context.endpoint.get(&path).await?;
    let record = identity::hex::decode(&image.record);
    let record =
        record.with_context(|| format!("{} returned no image record", context.endpoint))?;
    let record = ImageRecord::decode(&record)?;
    show(&ImageRecord { reference: image.reference, ..record }, &image.nodes, format)
}

fn show(image: &ImageRecord, nodes: &[String], format: Format) -> Result<()> {
    match format {
        Format::Json => return output::json(&serde_json::json!({"image": image, "nodes": nodes})),
        Format::Name => {
            println!("{}", image.manifest_digest);
            return Ok(());
        }
        Format::Table | Format::Wide => {}
    }
    println!("{} {}", image.reference, image.manifest_digest);
    let rows = [
        (
            "platform",
            image.platforms().map(|image| image.platform.as_str()).collect::<Vec<_>>().join(" "),
        ),
        ("registry", image.origin.clone()),
        ("held by", nodes.join(" ")),
        ("ports", image.says.ports.join(" ")),
        ("volumes", image.says.volumes.join(" ")),
        ("check", image.says.healthcheck.join(" ")),
    ];
    for (what, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
        println!("  {what:9} {}", output::hanging(text, 12));
    }
    for layer in &image.layers {
        let (size, packed) = (layer.size_bytes, layer.blob_bytes);
        let size = if size > 0 { size } else { packed };
        println!("  layer     {} {}", layer.diff_id, output::bytes(size));
    }
    Ok(())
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
    let mut file = builder.into_inner().context("cannot write a temporary tar")?;
    file.flush()?;
    file.rewind()?;
    Ok(file)
}

fn unnamed_file() -> Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    let dir = std::env::temp_dir();
    File::options()
        .read(true)
        .write(true)
        .custom_flags(nix::fcntl::OFlag::O_TMPFILE.bits())
        .mode(0o600)
        .open(&dir)
        .with_context(|| format!("cannot create a temporary file in {}", dir.display()))
}

/// Returns a request body that streams a file, with a progress bar on a terminal.
pub(super) fn upload(mut file: File) -> Result<Body> {
    let length = file.metadata()?.len() - file.stream_position()?;
    let bar = if output::fancy() {
        let style = ProgressStyle::with_template(
            "{bar:30} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left",
        );
        ProgressBar::new(length).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    } else {
        ProgressBar::hidden()
    };
    Ok(body(file, move |read| match read {
        0 => bar.finish_and_clear(),
        n => bar.inc(n),
    }))
}

/// Returns a body that streams a reader. `progress` gets each chunk's size, and 0 at the end.
pub(super) fn body(
    mut file: impl std::io::Read + Send + Sync + Unpin + 'static,
    mut progress: impl FnMut(u64) + Send + Sync + Unpin + 'static,
) -> Body {
    let next = move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let limit = u64::try_from(CHUNK_BYTES).unwrap_or(u64::MAX);
        match (&mut file).take(limit).read_to_end(&mut chunk) {
            Ok(n) => {
                progress(u64::try_from(n).unwrap_or(0));
                (n > 0).then(|| Ok(Frame::data(Bytes::from(chunk))))
            }
            Err(error) => Some(Err(error)),
        }
    };
    StreamBody::new(Chunks(next)).boxed()
}

/// A stream of the values that a closure returns.
struct Chunks<F>(F);

impl<T, F: FnMut() -> Option<T> + Unpin> futures_core::Stream for Chunks<F> {
    type Item = T;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<T>> {
        std::task::Poll::Ready((self.0)())
    }
}
