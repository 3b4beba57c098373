//! `quelead netboot`: boots the machines of `rack.toml` from this node's default slot.
//!
//! It is a process of its own without privileges, because it parses what any machine on the link
//! sends. It has no keys to give, and it maps the boot files from the disk, so that they take no
//! memory while nobody boots.

use crate::boxed;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use bootdisk::{Content, Slot};
use hyper::body::Bytes;
use initd::machine::disk::installation::boot_partition;
use netboot::BootDir;
use netboot::serve::lease::{Options, Pool};
use netboot::serve::{
    Config, Delivery, ImageTraits, Interface, Ports, Rack, Server, UnlistedPolicy,
};
use serde::{Deserialize, Serialize};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "netboot";
const HTTP_PORT: u16 = 7403;
const WINDOW: Duration = Duration::from_secs(180);
const NOBODY: u32 = 65_534;

/// What the process serves. It gets this on its standard input, and ends when that is closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(super) disk: String,
    pub(super) slot: String,
    pub(super) rack: String,
    pub(super) interface: String,
    /// This node's gossip address.
    pub(super) seed: SocketAddr,
    /// The network has no DHCP server, so the machines with a fixed `address` get it from here.
    pub(super) leases: bool,
}

/// The agent's handle. Dropping it kills the process.
pub(crate) struct Process {
    pub(super) plan: Plan,
    child: Child,
}

impl Process {
    pub(super) fn start(plan: Plan) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let child = command.arg(ROLE).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut process = Self { plan, child };
        let line = serde_json::to_string(&process.plan)? + "\n";
        process
            .child
            .stdin
            .as_mut()
            .ok_or(io::ErrorKind::BrokenPipe)?
            .write_all(line.as_bytes())?;
        Ok(process)
    }

    /// Its last words, if it has ended.
    pub(super) fn failure(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        let mut text = String::new();
        let _ = self.child.stderr.take().map(|output| output.take(1024).read_to_string(&mut text));
        Some(if text.is_empty() { status.to_string() } else { text.trim().to_owned() })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[must_use]
pub fn main() -> i32 {
    i32::from(serve().inspect_err(|error| eprintln!("{error:#}")).is_err())
}

fn boot_dir(plan: &Plan) -> anyhow::Result<BootDir> {
    let path = Path::new("/dev").join(&plan.disk);
    let esp = boot_partition(&plan.disk, false)?.context("the boot partition is gone")?;
    let files =
        esp.read_slot(Slot::parse(&plan.slot).unwrap_or_default())?.context("the slot is empty")?;
    let disk = File::open(&path)?;
    Ok(BootDir::load(&path, |name| match files.get(name) {
        Some(Content::Range { at, len, .. }) => {
            crate::sys::map(&disk, *at, *len).map(Bytes::from_owner)
        }
        _ => Err(io::ErrorKind::NotFound.into()),
    })?)
}

/// Leases for fixed addresses only, which several servers can grant without agreeing on anything.
fn fixed_leases(own: Ipv4Addr) -> anyhow::Result<(Option<Pool>, Options)> {
    let uplink = setup::uplink::read();
    let options = Options {
        router: uplink.gateways.first().copied(),
        ntp: uplink.ntp.iter().filter_map(|server| server.parse().ok()).collect(),
        dns: uplink.dns,
        ..Options::default()
    };
    Ok((Some(Pool::parse(&format!("{own}-{own}"))?), options))
}

fn serve() -> anyhow::Result<()> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let plan: Plan = serde_json::from_str(&line)?;
    let (dir, interface) = (boot_dir(&plan)?, Interface::find(Some(&plan.interface))?);
    let (pool, options) =
        if plan.leases { fixed_leases(interface.address)? } else { Default::default() };
    let config = Config {
        server: interface.address,
        prefix: interface.prefix,
        http_port: HTTP_PORT,
        unknown: UnlistedPolicy::Ignore,
        names: String::new(),
        credentials: false,
        window: WINDOW,
        pool,
        options,
        cmdline: String::new(),
        delivery: Delivery::Adoption,
        images: vec![ImageTraits::of(&dir)],
    };
    let server = Server {
        rack: Rack::parse(&plan.rack)?.with_seed(plan.seed),
        dirs: vec![dir],
        config,
        keys: None,
        save_leases: Box::new(|_| Ok(())),
        events: Box::new(|event| drop(writeln!(io::stdout(), "netboot: {}", event.line()))),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime
        .block_on(async {
            let ports = Ports::local(&interface, HTTP_PORT)?;
            nix::unistd::setgroups(&[])?;
            nix::unistd::setgid(NOBODY.into())?;
            nix::unistd::setuid(NOBODY.into())?;
            let closed = boxed::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
            Ok(netboot::serve::run(server, ports, async { drop(closed.await) }).await?)
        })
        .inspect_err(|_| runtime.shutdown_background())
}
