//! `quelea image push`: an image from where its developer has it, to any node, which is sent only what it lacks.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use imagefs::{ImageRecord, PackOptions, Progress, Store};
use records::Key;

use super::name_record;
use super::resolve::architectures;
use crate::cli::Format;
use crate::cmd::data::restore::send_missing;
use crate::context::Context;
use crate::output;

/// Who keeps images on a developer's machine: the question whether it has one, and the command that writes it to a file.
const KEEPERS: [(&str, &[&str], &[&str]); 4] = [
    ("docker", &["image", "inspect"], &["save", "--output"]),
    ("podman", &["image", "inspect"], &["save", "--output"]),
    ("nerdctl", &["image", "inspect"], &["save", "--output"]),
    ("ctr", &["images", "list", "--quiet"], &["images", "export"]),
];

/// A directory for what is sent; it is removed with this.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn make() -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("quelea-push-{}", std::process::id()));
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("cannot keep the image in {}", dir.display()))?;
        Ok(Self(dir))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is in the directory for what may go.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// `quelea image push`.
pub(crate) async fn push(
    context: &Context,
    format: Format,
    what: &str,
    tag: Option<&str>,
) -> Result<()> {
    let (image, sent) = send(context, what, tag).await?;
    tell_of(&image, sent, format)
}

/// Gives the flock an image of this machine; how many bytes went.
pub(crate) async fn send(
    context: &Context,
    what: &str,
    tag: Option<&str>,
) -> Result<(ImageRecord, u64)> {
    // Asked for first: the rest takes long.
    context.operator()?;
    let scratch = Scratch::make()?;
    let (source, tag) = find(what, tag, &scratch.0)?;
    let store = Store::open(scratch.0.join("store"))?;
    let mut tell = |progress| {
        if let Progress::Image { reference, layers } = progress
            && output::fancy()
        {
            eprintln!("reading {reference}, {layers} layers");
        }
    };
    let architectures = of_flock(context).await;
    let records = read_all(&store, &source, tag.as_deref(), &architectures, &mut tell)?;
    let named = records.first().map(|first| first.manifest_digest).unwrap_or_default();
    let image = ImageRecord::of_platforms(records, &named, &architectures);
    let image = image.with_context(|| format!("{what} has no image"))?;
    let sent = give(context, &store, &image).await?;
    Ok((image, sent))
}

/// The architectures of all nodes.
pub(crate) async fn of_flock(context: &Context) -> Vec<String> {
    architectures(context, &[]).await.into_iter().collect()
}

/// The image of a source for each of these architectures that it has one for.
pub(crate) fn read_all(
    store: &Store,
    source: &Path,
    name: Option<&str>,
    architectures: &[String],
    tell: &mut dyn FnMut(Progress),
) -> Result<Vec<ImageRecord>> {
    let (mut found, mut unfit) = (Vec::<ImageRecord>::new(), None);
    for architecture in architectures {
        match store.import_for(architecture, source, name, tell) {
            // One that runs on both.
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

/// Sends what the node asked lacks of an image, for all its platforms, and signs its name; how many bytes went.
pub(crate) async fn give(context: &Context, store: &Store, image: &ImageRecord) -> Result<u64> {
    let mut sent = 0;
    for platform in image.platforms() {
        sent += send_missing(context, platform, |blob| Ok(store.open_blob(blob)?.0)).await?;
    }
    let key = Key::ImageName(&image.reference).to_string();
    let last = context.record(&key).await?;
    let record = context.operator()?.record(&key, last.as_ref(), Some(name_record(image)));
    context.submit(&record).await?;
    Ok(sent)
}

fn tell_of(record: &ImageRecord, sent: u64, format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(&serde_json::json!({
            "reference": record.reference,
            "digest": record.manifest_digest.to_string(),
            "size_bytes": record.size_bytes(),
            "sent_bytes": sent,
        })),
        Format::Name => {
            println!("{}", record.manifest_digest);
            Ok(())
        }
        Format::Table | Format::Wide => {
            let (sent, all) = (output::bytes(sent), output::bytes(record.size_bytes()));
            println!("{} {}: {sent} of {all} sent", record.reference, record.manifest_digest);
            Ok(())
        }
    }
}

/// Where the image is, in a form that a store reads, and its name.
fn find(what: &str, tag: Option<&str>, scratch: &Path) -> Result<(PathBuf, Option<String>)> {
    let (path, tag) = (Path::new(what), tag.map(str::to_owned));
    if path.is_file() || path.join("index.json").exists() {
        return Ok((path.to_owned(), tag));
    }
    if path.is_dir() {
        let tag = tag.with_context(|| {
            format!("{what} is a root directory, which has no name: give one by --tag")
        })?;
        let layout = scratch.join("layout");
        let options = PackOptions { reference: tag.clone(), ..PackOptions::default() };
        imagefs::pack(path, &layout, &options).with_context(|| format!("cannot pack {what}"))?;
        return Ok((layout, Some(tag)));
    }
    imagefs::reference(what)
        .with_context(|| format!("{what} is neither a file, a directory nor an image's name"))?;
    let mut asked = Vec::new();
    for (program, question, save) in KEEPERS {
        let mut question_to = Command::new(program);
        question_to.args(question).stdin(Stdio::null());
        // `ctr` lists; the others are asked for one.
        if program != "ctr" {
            question_to.arg(what);
        }
        let Ok(answer) = question_to.output() else { continue };
        asked.push(program);
        let listed = String::from_utf8_lossy(&answer.stdout);
        if !answer.status.success() || (program == "ctr" && !listed.lines().any(|l| l == what)) {
            continue;
        }
        let file = scratch.join("saved.tar");
        let saved = Command::new(program).args(save).arg(&file).arg(what).output()?;
        let said = String::from_utf8_lossy(&saved.stderr);
        ensure!(saved.status.success(), "{program} cannot save {what}: {}", said.trim());
        return Ok((file, Some(tag.unwrap_or_else(|| what.to_owned()))));
    }
    if asked.is_empty() {
        bail!(
            "there is no file {what}, and none of docker, podman, nerdctl and ctr is here to have such an image"
        );
    }
    bail!("there is no file {what}, and no such image in {}", asked.join(" or "))
}
