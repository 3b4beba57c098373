//! `quelea boot`.

#[cfg(target_os = "linux")]
mod build;

use std::io::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use client::printable::printable;
use netboot::serve::rack::Dhcp;
use netboot::serve::{Delivery, Event, UnlistedPolicy};
use serde::Serialize;

use crate::cli::{Boot, Global, Serve, UnknownName};
use crate::ops::boot::serve::{self, Ready};
use crate::output::{self, Format};

pub(super) fn run(global: &Global, boot: Boot) -> Result<()> {
    match boot {
        #[cfg(target_os = "linux")]
        Boot::Build(args) => build::run(global.output, &args),
        #[cfg(not(target_os = "linux"))]
        Boot::Build(_) => super::needs_linux(
            "boot build",
            "use the boot directory of a release, or build one on Debian",
        ),
        Boot::Serve(args) if args.on.is_none() && !cfg!(target_os = "linux") => {
            super::needs_linux("boot serve", "serve through a node, with --on NODE")
        }
        Boot::Serve(args) => serve(global, *args),
    }
}

fn serve(global: &Global, args: Serve) -> Result<()> {
    let options = serve::Options {
        dirs: args.dirs,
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
    let Ready { config, dirs, rack, network, interface } = *ready;
    if format == Format::Json {
        // Standard output is for events only.
        if config.pool.is_some() {
            network.iter().for_each(|line| eprintln!("{line}"));
        }
        return;
    }
    let of = on.map(|node| format!(" of {node}")).unwrap_or_default();
    for manifest in dirs.iter().map(|dir| &dir.manifest) {
        println!(
            "serving the boot image ({} module set, Linux {}) on interface {}{of} {}/{}",
            manifest.set, manifest.release, interface.name, interface.address, interface.prefix
        );
    }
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
