//! Installs a new node over SSH, from a hosting provider's rescue system.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use netboot::bootdir::MANIFEST;
use netboot::serve::{Rack, rack};

use super::disk_filter::DiskFilter;
use crate::node::{self, adopt};
use ops_context::context::{Context, Target};
use ops_context::flocks;
use ops_context::node_binary;
use ops_context::ssh::{File, Sockets, Ssh};
use ops_deploy::list;

/// In the rescue system's memory.
const DIR: &str = "/dev/shm/quelea-install";

pub struct Options<'a> {
    pub name: &'a str,
    pub host: &'a str,
    pub boot: &'a Path,
    pub rack: Option<&'a Path>,
    pub disks: &'a [String],
    pub wipe: bool,
}

/// The node's `/etc/quelea`, and its own kernel arguments.
fn node_files(target: &Target, options: &Options<'_>) -> Result<(Vec<(String, String)>, String)> {
    let name = options.name;
    let rack = options.rack.map(super::rack::read).transpose()?.unwrap_or_else(Rack::default);
    let machine =
        rack.settings_of(name, &[]).with_context(|| format!("invalid node name {name:?}"))?;
    let mut seeds = Vec::new();
    if target.node.is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let nodes = runtime.block_on(list::nodes(&Context::find(target)?))?;
        node::is_free(&nodes, name)?;
        let alive = nodes.nodes.iter().filter(|node| node.state == "alive");
        seeds.extend(alive.filter_map(|node| node.address.parse::<std::net::SocketAddr>().ok()));
    }
    let mut files =
        Vec::from_iter(adopt::issue(&Bundle::open(&flocks::directory(target)?)?, name)?);
    files.push(("node.toml".into(), machine.node_toml(&seeds)));
    files.push(("hostname".into(), format!("{name}\n")));
    files.extend((!rack.text.is_empty()).then(|| (rack::FILE.into(), rack.text.clone())));
    files.push((abi::network::FILE.into(), machine.network.to_text()));
    Ok((files, machine.cmdline))
}

/// Returns the installer's report.
pub fn install(target: &Target, options: &Options<'_>) -> Result<String> {
    let image = super::open_image(options.boot)?;
    let quelead = node_binary::read(image.manifest.arch)?;
    let mut command =
        format!("{DIR}/quelead install {DIR}{}", if options.wipe { " --wipe" } else { "" });
    for disk in options.disks {
        if DiskFilter::is_meant(disk) {
            bail!("with --ssh, --disk takes a serial number; `lsblk -o +SERIAL` shows them there");
        }
        if disk.contains('\'') {
            bail!("invalid serial number {disk:?}");
        }
        let _ = write!(command, " --disk '{disk}'");
    }
    let sockets = Sockets::new()?;
    let ssh = Ssh::open(&sockets, 0, options.host)?;
    let machine = ssh.script("printf -- '--- quelea\\n'; uname -m")?;
    super::check_arch(options.host, machine.trim(), &image)?;
    let ((node, cmdline), manifest) = (node_files(target, options)?, image.manifest.to_text());
    let boot = image
        .files
        .iter()
        .map(|(name, bytes)| (*name, &bytes[..]))
        .chain([(MANIFEST, manifest.as_bytes())]);
    let mut all: Vec<(String, u32, &[u8])> =
        boot.map(|(name, bytes)| (format!("{DIR}/boot/{name}"), 0o600, bytes)).collect();
    all.extend(
        node.iter().map(|(name, text)| (format!("{DIR}/node/{name}"), 0o600, text.as_bytes())),
    );
    all.extend([
        (format!("{DIR}/quelead"), 0o700, &quelead[..]),
        (format!("{DIR}/cmdline"), 0o600, cmdline.as_bytes()),
    ]);
    ssh.script(&format!("printf -- '--- quelea\\n'; rm -rf {DIR}; mkdir -m 700 {DIR}"))?;
    ssh.install(&Vec::from_iter(all.iter().map(|(path, mode, bytes)| File {
        path,
        mode: *mode,
        bytes,
    })))?;
    let report =
        ssh.script(&format!("trap 'rm -rf {DIR}' EXIT; printf -- '--- quelea\\n'; {command}"));
    Ok(report.with_context(|| format!("cannot install on {}", options.host))?.trim().to_owned())
}
