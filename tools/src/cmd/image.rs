//! `quelea image`: pack, import, pull, inspect, ls and rm. The other subcommands are submodules.

pub(super) mod export;
pub(super) mod push;
pub(super) mod scan;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use client::types::Image;
use imagefs::{ImageRecord, PackOptions};

use crate::cli;
use crate::ops::context::Context;
use crate::ops::image;
use crate::ops::image::owners::Owners;
use crate::ops::image::resolve::Pull;
use crate::output::{self, Column, Format, column, wide};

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
        architecture: args.arch.clone(),
        ..PackOptions::default()
    };
    let view = image::pack(&args.dir, &args.out, options, args.owners.into(), &output::Stderr)?;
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

/// `quelea image ls`.
pub(super) async fn ls(context: &Context, format: Format) -> Result<()> {
    output::list(format, &image::list(context).await?, COLUMNS, |i| i.reference.clone())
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
        match image::remove(context, name).await {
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

/// `quelea image import`.
pub(super) async fn import(
    context: &Context,
    format: Format,
    path: &Path,
    tag: Option<&str>,
) -> Result<()> {
    print_import(format, &image::import(context, path, tag).await?)
}

fn print_import(format: Format, image: &Image) -> Result<()> {
    match format {
        Format::Json => output::json(image),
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

/// `quelea image pull`.
pub(super) async fn pull(context: &Context, format: Format, name: &str) -> Result<()> {
    show(&image::pull(context, name).await?, &[], format)
}

/// `quelea image inspect`.
pub(super) async fn inspect(context: &Context, format: Format, name: &str) -> Result<()> {
    let (record, nodes) = image::inspect(context, name).await?;
    show(&record, &nodes, format)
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

impl From<cli::Owners> for Owners {
    fn from(owners: cli::Owners) -> Self {
        match owners {
            cli::Owners::Auto => Self::Auto,
            cli::Owners::Keep => Self::Keep,
            cli::Owners::Root => Self::Root,
        }
    }
}

impl From<cli::Pull> for Pull {
    fn from(pull: cli::Pull) -> Self {
        match pull {
            cli::Pull::Always => Self::Always,
            cli::Pull::Missing => Self::Missing,
            cli::Pull::Never => Self::Never,
        }
    }
}
