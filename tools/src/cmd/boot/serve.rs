//! `quelea boot serve`: boots a rack from this machine.

use std::cell::RefCell;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::netboot::Uplink;
use client::printable::printable;
use images::BootDir;
use images::serve::{
    Config, Event, Interface, Keys, Mac, Ports, Rack, Server, UnlistedPolicy, lease::Options,
    ports::Neighbours, rack,
};
use serde::Serialize;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use super::leases::LeaseFile;
use super::{Serve, UnknownName, dhcp};
use crate::cli::{Format, Global};
use crate::context::Context;
use crate::output;

/// Files of a node's credentials, as `quelea init node` writes them.
const CREDENTIALS: [&str; 6] =
    ["flock.json", "ca.pem", "gossip.key", "node.pem", "node.key", identity::KEYRING_FILE];
/// Where machines' credentials and leases are kept, below the boot directory.
const STATE_DIR: &str = "machines";

pub(super) fn serve(args: &Serve, global: &Global) -> Result<()> {
    let dir = BootDir::open(&args.dir)?;
    let rack = match &args.rack {
        Some(path) => {
            let text = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            Rack::parse(&text)
                .map_err(|why| anyhow::anyhow!("{why}"))
                .with_context(|| path.display().to_string())?
        }
        None => Rack::default(),
    };
    let sample = args.names.replace("{mac}", "000000000000");
    let sample = sample.replace("{mac6}", "000000").replace("{mac4}", "0000");
    if sample == args.names || !rack::name_is_valid(&sample) {
        bail!("--names {:?}: use a-z, 0-9, - and one of {{mac}}, {{mac6}}, {{mac4}}", args.names);
    }
    let keys = keys(args, global)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let (interface, uplink, ports) = match &args.on {
        Some(node) => runtime.block_on(open_relay(node, args, global))?,
        None => {
            let interface = Interface::find(args.interface.as_deref())?;
            let ports = runtime.block_on(async { Ports::local(&interface, args.http_port) })?;
            (interface, setup::uplink::read(), ports)
        }
    };
    let leases = LeaseFile::new(&state_dir(args), &interface);
    let (pool, options, mut network) = match &args.dhcp {
        Some(range) => {
            let mut pool = dhcp::pool(range, &interface)?;
            let stored = leases.restore(&mut pool)?;
            let forwards = args.on.is_none() && dhcp::forwards(&interface);
            let network = dhcp::Network { interface: &interface, uplink, forwards };
            let (options, mut lines) = runtime.block_on(network.options(args, &rack.dhcp))?;
            let (first, last) = pool.ends();
            lines.insert(0, format!("DHCP server of this network: {first} to {last}"));
            lines.push(format!("  leases: nodes keep theirs for good; {stored} in {leases}"));
            (Some(pool), options, lines)
        }
        None => {
            let line = "beside the site's own DHCP server, which gives the addresses";
            (None, Options::default(), vec![line.to_owned()])
        }
    };
    if pool.is_none() && rack.dhcp != rack::Dhcp::default() {
        network.push("[dhcp] of rack.toml has no effect without --dhcp".into());
    }
    if pool.is_some()
        && matches!(&ports.neighbours, Neighbours::Relay(node) if node.probe.is_none())
    {
        network.push("  the relaying node is too old to report its servers or to check that an address is unused; upgrade it".into());
    }
    let config = Config {
        server: interface.address,
        prefix: interface.prefix,
        http_port: args.http_port,
        unknown: match args.unknown {
            UnknownName::Maintenance => UnlistedPolicy::Maintenance,
            UnknownName::Ignore => UnlistedPolicy::Ignore,
            UnknownName::Auto => UnlistedPolicy::Auto,
        },
        names: args.names.clone(),
        credentials: keys.is_some(),
        window: Duration::from_secs(args.window),
        pool,
        options,
        cmdline: images::bootdir::join(&dir.manifest.cmdline, &args.cmdline),
    };
    // Before "ready" is printed: a script may stop the server as soon as it reads that.
    let stop = stop_signal(&runtime).context("cannot handle signals")?;
    banner(&config, &dir, &rack, &network, (&interface, args.on.as_deref()), global.output);
    let format = global.output;
    let save_leases = Box::new(move |all: &[_]| leases.save(all));
    let events = Box::new(move |event| print(&event, format));
    let server = Server { dir, rack, config, keys, save_leases, events };
    let served = runtime.block_on(images::serve::run(server, ports, stop));
    match &args.on {
        Some(node) => served.with_context(|| format!("{node} stopped relaying"))?,
        None => served?,
    }
    if format != Format::Json {
        println!(
            "stopped; running nodes keep their addresses, but need this server to boot from the network again"
        );
    }
    Ok(())
}

/// Catches SIGINT and SIGTERM from now on; the future ends with the first of them.
fn stop_signal(runtime: &Runtime) -> std::io::Result<impl Future<Output = ()> + use<>> {
    let _context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Opens the server's sockets on a node, given as NAME or as NAME@ADDRESS.
async fn open_relay(
    node: &str,
    args: &Serve,
    global: &Global,
) -> Result<(Interface, Uplink, Ports)> {
    let endpoint = if node.contains('@') {
        let options = Global { node: Some(node.to_owned()), ..global.clone() };
        Context::find(&options)?.endpoint
    } else {
        Context::find(global)?.reach(node).await?
    };
    let opened = super::relay::open(endpoint, args.interface.as_deref(), args.http_port).await;
    opened.with_context(|| format!("cannot serve through {node}"))
}

/// Where credentials come from: made by the flock's bundle, kept in the boot directory.
fn keys(args: &Serve, global: &Global) -> Result<Option<Box<dyn Keys>>> {
    if args.no_credentials {
        return Ok(None);
    }
    let Some(flock) = &global.flock else {
        bail!(
            "which flock do the machines join? give its bundle by --flock DIR (made by `quelea init flock DIR`), or --no-credentials for machines that have theirs on their state disk"
        );
    };
    let bundle = Bundle::open(flock).with_context(|| {
        format!("{} holds no flock; make one with `quelea init flock`", flock.display())
    })?;
    Ok(Some(Box::new(CredentialStore { bundle, dir: state_dir(args), lock: RefCell::new(()) })))
}

fn state_dir(args: &Serve) -> PathBuf {
    args.state.clone().unwrap_or_else(|| args.dir.join(STATE_DIR))
}

/// Credentials by hardware address: issued at the first boot, the same at every later one.
struct CredentialStore {
    bundle: Bundle,
    dir: PathBuf,
    lock: RefCell<()>,
}

impl Keys for CredentialStore {
    fn files(&self, mac: Mac, name: &str) -> Result<Vec<(String, Vec<u8>)>, String> {
        let _one_at_a_time = self.lock.borrow_mut();
        let dir = self.dir.join(mac.to_string().replace(':', "-"));
        self.load_or_issue(&dir, name)
            .map_err(|error| format!("no credentials for {name}: {error:#}"))
    }
}

impl CredentialStore {
    fn load_or_issue(&self, dir: &Path, name: &str) -> Result<Vec<(String, Vec<u8>)>> {
        // The marker is written last. Another name or flock gets new credentials.
        let stamp = format!("{} {name}\n", self.bundle.info.id);
        let marker = dir.join("for");
        if std::fs::read_to_string(&marker).ok().as_deref() != Some(stamp.as_str()) {
            // A stale marker must not vouch for half of the new files.
            let _ = std::fs::remove_file(&marker);
            self.bundle.issue_node(name, dir)?;
            std::fs::write(&marker, &stamp)
                .with_context(|| format!("cannot write {}", marker.display()))?;
        }
        // Always the current key ring: without the newest key the machine could not gossip.
        let ring = self.bundle.dir().join(identity::rotation::FILE);
        if ring.exists() {
            std::fs::copy(&ring, dir.join(identity::rotation::FILE))
                .with_context(|| format!("cannot copy {}", ring.display()))?;
        }
        let ring = Some(&identity::rotation::FILE).filter(|_| ring.exists());
        CREDENTIALS
            .iter()
            .chain(ring)
            .map(|file| {
                let path = dir.join(file);
                let bytes = std::fs::read(&path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                Ok(((*file).to_owned(), bytes))
            })
            .collect()
    }
}

fn banner(
    config: &Config,
    dir: &BootDir,
    rack: &Rack,
    network: &[String],
    (interface, on): (&Interface, Option<&str>),
    format: Format,
) {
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
        "serving the {} set, Linux {}, on {}{of} {}/{}",
        manifest.set, manifest.release, interface.name, interface.address, interface.prefix
    );
    network.iter().for_each(|line| println!("{line}"));
    let others = match config.unknown {
        UnlistedPolicy::Maintenance => "others boot into maintenance",
        UnlistedPolicy::Ignore => "others are not answered",
        UnlistedPolicy::Auto => "others become nodes, too",
    };
    match rack.named() {
        1 => println!("1 machine is named; {others}"),
        named => println!("{named} machines are named; {others}"),
    }
    if config.credentials {
        println!(
            "node keys cross this network in plain HTTP, once a boot, to the hardware address that asked: let only the rack be on it, or give --no-credentials"
        );
    }
    println!("ready; switch the machines on (network boot first). Ctrl-C ends");
}

#[derive(Serialize)]
struct Line<'a> {
    at: String,
    #[serde(flatten)]
    event: &'a Event,
}

fn print(event: &Event, format: Format) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_keeps_its_keys_unless_it_is_renamed() {
        let dir = std::env::temp_dir().join(format!("quelea-boot-keys-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        let bundle = Bundle::create(&dir.join("flock"), "test", "alice").unwrap();
        let kept = CredentialStore { bundle, dir: dir.join("machines"), lock: RefCell::new(()) };
        let mac: Mac = "52:54:00:12:34:56".parse().unwrap();
        let key = |files: &[(String, Vec<u8>)]| {
            files.iter().find(|(name, _)| name == "node.key").unwrap().1.clone()
        };
        let first = kept.files(mac, "n1").unwrap();
        assert_eq!(first.len(), CREDENTIALS.len());
        assert_eq!(kept.files(mac, "n1").unwrap(), first, "another boot, another identity");
        let renamed = kept.files(mac, "n2").unwrap();
        assert_ne!(key(&renamed), key(&first));
        let other = kept.files("52:54:00:12:34:57".parse().unwrap(), "n3").unwrap();
        assert_ne!(key(&other), key(&renamed));
        use std::os::unix::fs::PermissionsExt as _;

        let mode = |name: &str| {
            let path = dir.join("machines").join(name);
            std::fs::metadata(path).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(mode("52-54-00-12-34-56/node.key"), 0o600);
        assert_eq!(mode("52-54-00-12-34-56"), 0o700);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
