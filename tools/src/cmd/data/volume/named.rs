//! `quelea volume create`, `resize`, `export` and `import`.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use client::types::CreateVolume;
use sched::spec::units::{self, duration_ms, show_size};
use sched::volume::{Kind, Operation};

use crate::cli::VolumeCreate;
use crate::ops::context::Context;
use crate::ops::volumes::archive::{self, Input};
use crate::ops::volumes::named::{self, Request};
use crate::ops::volumes::resize;
use crate::ops::volumes::target::{self, OneVolume};
use crate::output::{self, Format, print_result};

/// `quelea volume create`.
pub(super) async fn create(context: &Context, format: Format, args: &VolumeCreate) -> Result<()> {
    let owner = target::parse_name(&args.name)?;
    let create = CreateVolume {
        size_bytes: args
            .size
            .as_deref()
            .map(units::size)
            .transpose()
            .context("--size")?
            .unwrap_or(0),
        class: args.class.clone(),
        retain_ms: args.retain.as_deref().map(duration_ms).transpose().context("--retain")?,
        single_node: args.single_node,
        replicas: args.replicas,
        ..CreateVolume::default()
    };
    for name in args.share_with.iter().chain(&args.class) {
        ensure!(
            identity::name_is_valid(name),
            "{name:?} is not a valid namespace or class: use a-z, 0-9 and `-`"
        );
    }
    let mut share_with = args.share_with.clone();
    share_with.retain(|namespace| *namespace != owner.namespace);
    let size_bytes = create.size_bytes;
    let request = Request { owner: owner.clone(), create, node: args.on.clone(), share_with };
    let outcome = named::ensure(context, &[request], &[]).await?.pop();
    let outcome = outcome.with_context(|| format!("volume {owner} was not created"))?;
    let (volume, node) = (named::get(context, &owner).await?, &outcome.node);
    if let Some(on) = args.on.as_ref().filter(|on| *on != node) {
        context.note(format!("to bring it to {on}, run `quelea volume move {owner} --to {on}`"));
    }
    if (1..volume.size_bytes).contains(&size_bytes) {
        context.note(format!(
            "volume {owner} keeps its size of {}; to shrink it, run \
             `quelea volume resize {owner} {}`",
            show_size(volume.size_bytes),
            show_size(size_bytes)
        ));
    }
    if !outcome.is_new && volume.kind() == Kind::Named && volume.node.is_none() {
        named::await_holder(context, &owner).await?;
    }
    let place = match &volume.network {
        Some(_) if volume.replication.is_some() => "with replicas = 2".to_owned(),
        Some(network) => format!("at {}", network.address),
        None => format!("on node {node}"),
    };
    for (key, is_set) in
        [(Operation::Size, size_bytes > 0), (Operation::Retain, args.retain.is_some())]
    {
        if let (true, Err(unsupported)) = (is_set, volume.kind().check(key, &owner)) {
            context.note(unsupported.to_string());
        }
    }
    let message = match outcome.is_new {
        true => format!("created volume {owner} {place}"),
        false => format!("volume {owner} already exists {place}"),
    };
    print_result(format, &owner.to_string(), &message, &volume)
}

/// `quelea volume resize`.
pub(super) async fn resize(
    context: &Context,
    format: Format,
    name: &str,
    size: &str,
) -> Result<()> {
    let owner = target::parse_name(name)?;
    let volume = resize::resize(context, &owner, units::size(size)?).await?;
    let message = match volume.size_bytes {
        0 => format!("volume {owner} now has no size limit"),
        bytes => format!("volume {owner} now has a size limit of {}", show_size(bytes)),
    };
    print_result(format, &owner.to_string(), &message, &volume)
}

/// The file that an argument names; `None` for a standard stream.
fn file_of(argument: Option<&Path>) -> Option<&Path> {
    argument.filter(|path| *path != Path::new("-"))
}

/// `quelea volume export`.
pub(super) async fn export(
    context: &Context,
    format: Format,
    wanted: &OneVolume,
    file: Option<&Path>,
) -> Result<()> {
    let owner = &wanted.owner;
    let Some(path) = file_of(file) else {
        let mut stdout = io::stdout().lock();
        ensure!(
            !stdout.is_terminal(),
            "refusing to write a tar to a terminal: name a file, or use a pipe"
        );
        return archive::export(context, wanted, &mut stdout).await.map(drop);
    };
    if path.extension().is_some_and(|it| ["gz", "tgz", "zst", "xz"].iter().any(|end| it == *end)) {
        context.note("the tar is not compressed; leave out the file, and use a pipe".to_owned());
    }
    let summary = archive::export_file(context, wanted, path).await?;
    let size = output::bytes(summary.bytes);
    let message = format!("exported volume {owner} to {} ({size})", path.display());
    print_result(format, &owner.to_string(), &message, &summary)
}

/// `quelea volume import`.
pub(super) async fn import(
    context: &Context,
    format: Format,
    wanted: &OneVolume,
    file: Option<&Path>,
    replace: bool,
) -> Result<()> {
    let owner = &wanted.owner;
    let input = match file_of(file) {
        Some(path) if path.is_dir() => {
            let files = archive::LocalFiles::scan(path)?;
            let progress = context.reporter().upload(files.bytes);
            Input::of_files(path.display().to_string(), files, progress)
        }
        Some(path) => {
            let file =
                File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            let progress = context.reporter().upload(file.metadata()?.len());
            Input::new(path.display().to_string(), file, progress)
        }
        None => {
            ensure!(
                !io::stdin().is_terminal(),
                "refusing to read a tar from a terminal: name a file, or use a pipe"
            );
            Input::new("standard input".into(), io::stdin(), |_| {})
        }
    };
    let summary = archive::import(context, wanted, input, replace).await?;
    let size = output::bytes(summary.bytes);
    let message = format!("imported {size} into volume {owner} on node {}", summary.node);
    print_result(format, &owner.to_string(), &message, &summary)
}
