//! `quelea boot`.

use std::io::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use client::printable::printable;
use images::{BuildOptions, BuildReport, Set, SigningKey};
use netboot::serve::rack::Dhcp;
use netboot::serve::{Delivery, Event, UnlistedPolicy};
use serde::Serialize;

use crate::cli::{Boot, Build, Global, Serve, SetName, UnknownName};
use crate::ops::boot::build;
use crate::ops::boot::serve::{self, Ready};
use crate::output::{self, Column, Format, column, wide};

pub(super) fn run(global: &Global, boot: Boot) -> Result<()> {
    match boot {
        Boot::Build(args) => build(global.output, &args),
        Boot::Serve(args) => serve(global, *args),
    }
}

fn build(format: Format, args: &Build) -> Result<()> {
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
        println!("nodes trust {} root certificates", built.root_certificates);
        println!("kernel arguments: {}", built.cmdline);
        println!("the boot files are in {}; next: quelea boot serve {0}", args.out.display());
    }
    Ok(())
}

fn serve(global: &Global, args: Serve) -> Result<()> {
    let options = serve::Options {
        dir: args.dir,
        rack: args.rack,
        on: args.on,
        interface: args.interface,
        unknown: match args.unknown {
            UnknownName::Maintenance => UnlistedPolicy::Maintenance,
            UnknownName::Ignore => UnlistedPolicy::Ignore,
            UnknownName::Auto => UnlistedPolicy::Auto,
        },
        names: args.names,
        dhcp: args.dhcp,
        dhcp_settings: Dhcp {
            router: args.router,
            dns: args.dns,
            ntp: args.ntp,
            lease: args.lease,
        },
        no_credentials: args.no_credentials,
        plain_keys: args.plain_keys,
        window: Duration::from_secs(args.window),
        cmdline: args.cmdline,
        state: args.state,
        http_port: args.http_port,
    };
    let format = global.output;
    serve::serve(
        &options,
        &super::target(global),
        |ready| banner(ready, options.on.as_deref(), format),
        move |event| print_event(&event, format),
    )?;
    if format != Format::Json {
        println!(
            "stopped; running nodes keep their addresses, but those that are not installed need this server to boot again"
        );
    }
    Ok(())
}

fn banner(ready: &Ready<'_>, on: Option<&str>, format: Format) {
    let Ready { config, dir, rack, network, interface } = *ready;
    if format == Format::Json {
        // Standard output is for events only.
        if config.pool.is_some() {
            network.iter().for_each(|line| eprintln!("{line}"));
        }
        return;
    }
    let manifest = &dir.manifest;
    let of = on.map(|node| format!(" of {node}")).unwrap_or_default();
    println!(
        "serving the boot image ({} module set, Linux {}) on interface {}{of} {}/{}",
        manifest.set, manifest.release, interface.name, interface.address, interface.prefix
    );
    network.iter().for_each(|line| println!("{line}"));
    let others = match config.unknown {
        UnlistedPolicy::Maintenance => "unlisted machines boot into maintenance mode",
        UnlistedPolicy::Ignore => "unlisted machines are ignored",
        UnlistedPolicy::Auto => "unlisted machines become nodes too",
    };
    match rack.named() {
        1 => println!("1 machine is listed in rack.toml; {others}"),
        named => println!("{named} machines are listed in rack.toml; {others}"),
    }
    if config.credentials && config.delivery == Delivery::Plain {
        println!(
            "node keys cross this network in plain HTTP, once per boot, to the MAC address that requested them: use a network that only the rack is on. A boot directory with this release's quelead sends them over TLS, unless you give --plain-keys"
        );
    }
    println!("ready; switch the machines on (network boot first); press Ctrl-C to stop");
}

#[derive(Serialize)]
struct Line<'a> {
    at: String,
    #[serde(flatten)]
    event: &'a Event,
}

fn print_event(event: &Event, format: Format) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let at = output::time(u64::try_from(now.as_millis()).unwrap_or_default());
    let line = match format {
        Format::Json => serde_json::to_string(&Line { at, event }).unwrap_or_default(),
        Format::Name => event.mac.to_string(),
        Format::Table | Format::Wide => format!("{at}  {}", event.line()),
    };
    // A closed pipe must not end the rack's boot.
    let mut out = std::io::stdout();
    let _ = writeln!(out, "{}", printable(&line)).and_then(|()| out.flush());
}
