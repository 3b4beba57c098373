//! `quelea boot build`.

use anyhow::Result;
use images::{BuildOptions, BuildReport, Part, Set, SigningKey};

use crate::cli::{Build, SetName};
use crate::ops::boot::build;
use crate::output::{self, Column, Format, column, wide};

pub(super) fn run(format: Format, args: &Build) -> Result<()> {
    let signing = args.sign_key.clone().zip(args.sign_cert.clone());
    let options = build::Options {
        quelead: args.quelead.clone(),
        out: args.out.clone(),
        set: match args.set {
            SetName::Qemu => Set::Qemu,
            SetName::Rack => Set::Rack,
        },
        kernel: args.kernel.clone(),
        cmdline: args.cmdline.clone(),
        ca: args.ca.clone(),
        cache: args.cache.clone(),
        more: BuildOptions {
            firmware: args.set == SetName::Rack && !args.no_firmware,
            firmware_dir: args.firmware_dir.clone(),
            medium: args.usb,
            iso: args.iso,
            modules: args.module.clone(),
            added_dirs: args.add.clone(),
            drops_additions: args.drop_additions,
            no_network_storage: args.no_network_storage,
            parts: Part::ALL
                .into_iter()
                .filter(|it| args.with.contains(&it.name().into()))
                .collect(),
            signing: signing.map(|(key, certificate)| SigningKey { key, certificate }),
        },
    };
    print_build(&build::build(&options)?, args, format)
}

/// One file of a boot directory.
#[derive(serde::Serialize)]
struct Row {
    name: String,
    bytes: u64,
    sha256: String,
}

const COLUMNS: &[Column<Row>] = &[
    column("FILE", |r| r.name.clone()),
    column("SIZE", |r| output::bytes(r.bytes)),
    column("BYTES", |r| r.bytes.to_string()),
    wide("SHA256", |r| r.sha256.clone()),
];

fn print_build(built: &BuildReport, args: &Build, format: Format) -> Result<()> {
    built.warnings.iter().for_each(|warning| eprintln!("warning: the image has {warning}"));
    if format == Format::Json {
        return output::json(built);
    }
    let rows: Vec<Row> = built
        .files
        .iter()
        .map(|(name, bytes)| Row {
            name: name.clone(),
            bytes: *bytes,
            sha256: built.sha256.get(name).cloned().unwrap_or_default(),
        })
        .collect();
    output::list(format, &rows, COLUMNS, |r| r.name.clone())?;
    if format != Format::Name {
        println!(
            "built the boot image with the {} module set for Linux {}: {} kernel modules ({}) \
             including their dependencies; quelead {}",
            built.set,
            built.release,
            built.modules,
            output::bytes(built.modules_bytes),
            output::bytes(built.quelead_bytes)
        );
        if let Some(added) = netboot::additions::summary(&built.additions) {
            println!("added: {added}");
        }
        println!("nodes trust {} root certificates", built.root_certificates);
        println!("kernel arguments: {}", built.cmdline);
        println!("the boot files are in {}; next: quelea boot serve {0}", args.out.display());
    }
    Ok(())
}
