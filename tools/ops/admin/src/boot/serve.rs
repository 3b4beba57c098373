//! Boots a rack from this machine.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::netboot::Uplink;
use netboot::BootDir;
use netboot::serve::{
    Config, Delivery, Event, ImageTraits, Interface, Keys, Mac, Ports, Rack, Server,
    UnlistedPolicy, lease, ports::Neighbours, rack,
};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use super::dhcp;
use super::leases::LeaseFile;
use ops_context::context::{Context, Target};
use ops_context::input;

/// Files of a node's credentials, as `quelea node init` writes them.
const CREDENTIALS: [&str; 6] =
    ["flock.json", "ca.pem", "gossip.key", "node.pem", "node.key", identity::KEYRING_FILE];
/// Where machines' credentials and leases are kept, below the boot directory.
const STATE_DIR: &str = "machines";

/// What to serve, and to whom.
pub struct Options {
    /// The boot directories, one for each architecture.
    pub dirs: Vec<PathBuf>,
    /// The file with the names and labels of machines.
    pub rack: Option<PathBuf>,
    /// The node that relays, as `NAME` or `NAME@ADDRESS`; `None` serves from this machine.
    pub on: Option<String>,
    /// The interface to the machines; `None` for the only one.
    pub interface: Option<String>,
    /// What happens to machines that the rack file does not list.
    pub unknown: UnlistedPolicy,
    /// The template of their names.
    pub names: String,
    /// The range of addresses to lease, as `FIRST-LAST`; `None` beside another DHCP server.
    pub dhcp: Option<String>,
    /// DHCP settings that override those of the rack file.
    pub dhcp_settings: rack::Dhcp,
    /// Whether machines get no keys.
    pub no_credentials: bool,
    /// Whether they get them in their initramfs, also if they could fetch them over TLS.
    pub plain_keys: bool,
    /// How long after its DHCP request a machine can fetch its configuration.
    pub window: Duration,
    /// Additional kernel arguments.
    pub cmdline: String,
    /// Where credentials and leases are stored; `None` for the first boot directory.
    pub state: Option<PathBuf>,
    /// The port of the web server.
    pub http_port: u16,
}

/// A server whose ports are open.
pub struct Ready<'a> {
    /// Its settings.
    pub config: &'a Config,
    /// The boot directories.
    pub dirs: &'a [BootDir],
    /// The listed machines.
    pub rack: &'a Rack,
    /// Lines that describe the DHCP settings and their origins.
    pub network: &'a [String],
    /// The interface that it serves on.
    pub interface: &'a Interface,
}

/// Serves until SIGINT or SIGTERM. `ready` is called once, before the first of the `events`.
pub fn serve(
    args: &Options,
    target: &Target,
    ready: impl FnOnce(&Ready<'_>),
    events: impl Fn(Event) + 'static,
) -> Result<()> {
    let dirs: Vec<_> = args.dirs.iter().map(|dir| BootDir::open(dir)).collect::<Result<_, _>>()?;
    crate::machine::check_distinct(&dirs)?;
    let rack =
        args.rack.as_deref().map(crate::machine::rack::read).transpose()?.unwrap_or_default();
    let sample = args.names.replace("{mac}", "000000000000");
    let sample = sample.replace("{mac6}", "000000").replace("{mac4}", "0000");
    if sample == args.names || !rack::name_is_valid(&sample) {
        bail!(
            "--names {:?} is not a valid name template: use a-z, 0-9, - and one of {{mac}}, {{mac6}}, {{mac4}}",
            args.names
        );
    }
    let keys = keys(args, target)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let (interface, uplink, ports) = match &args.on {
        Some(node) => runtime.block_on(open_relay(node, args, target))?,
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
            let (options, mut lines) =
                runtime.block_on(network.options(&args.dhcp_settings, &rack.dhcp))?;
            let (first, last) = pool.ends();
            lines.insert(0, format!("DHCP server of this network: {first} to {last}"));
            lines.push(format!("  DHCP leases: those of nodes never expire; {stored} in {leases}"));
            (Some(pool), options, lines)
        }
        None => {
            let line = "proxy DHCP mode: the network's own DHCP server assigns the addresses";
            (None, lease::Options::default(), vec![line.to_owned()])
        }
    };
    if pool.is_none() && rack.dhcp != rack::Dhcp::default() {
        network.push("[dhcp] of rack.toml has no effect without --dhcp".into());
    }
    if pool.is_some()
        && matches!(&ports.neighbours, Neighbours::Relay(node) if node.probe.is_none())
    {
        network.push(
            "  the node that relays network boot traffic is too old to report its DNS \
            and time servers or to check that an address is unused; upgrade it"
                .into(),
        );
    }
    let is_plain = args.plain_keys || dirs.iter().any(|dir| dir.manifest.build.is_empty());
    let config = Config {
        server: interface.address,
        prefix: interface.prefix,
        http_port: args.http_port,
        unknown: args.unknown,
        names: args.names.clone(),
        credentials: keys.is_some(),
        window: args.window,
        pool,
        options,
        cmdline: args.cmdline.clone(),
        delivery: if is_plain { Delivery::Plain } else { Delivery::Tls },
        images: dirs.iter().map(ImageTraits::of).collect(),
    };
    // Before "ready" is printed: a script may stop the server as soon as it reads that.
    let stop = stop_signal(&runtime).context(
        "cannot install the signal handlers of the boot \
        server",
    )?;
    ready(&Ready {
        config: &config,
        dirs: &dirs,
        rack: &rack,
        network: &network,
        interface: &interface,
    });
    let save_leases = Box::new(move |all: &[_]| leases.save(all));
    let events = Box::new(events);
    let server = Server { dirs, rack, config, keys, save_leases, events };
    let served = runtime.block_on(netboot::serve::run(server, ports, stop));
    match &args.on {
        Some(node) => {
            served.with_context(|| format!("node {node} stopped relaying network boot traffic"))?
        }
        None => served?,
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
    args: &Options,
    target: &Target,
) -> Result<(Interface, Uplink, Ports)> {
    let endpoint = if node.contains('@') {
        let options = Target { node: Some(node.to_owned()), ..target.clone() };
        Context::find(&options)?.endpoint
    } else {
        Context::find(target)?.reach(node).await?
    };
    let opened = super::relay::open(endpoint, args.interface.as_deref(), args.http_port).await;
    opened.with_context(|| format!("cannot serve network boot through node {node}"))
}

/// Where credentials come from: made by the flock's bundle, kept in the boot directory.
fn keys(args: &Options, target: &Target) -> Result<Option<Box<dyn Keys>>> {
    if args.no_credentials {
        return Ok(None);
    }
    let Some(flock) = &target.flock else {
        bail!(
            "no flock selected for the machines to join: pass its bundle with --flock DIR (made by `quelea flock init DIR`), or --no-credentials for machines that have credentials on their state disk"
        );
    };
    let bundle = Bundle::open(flock).with_context(|| {
        format!(
            "{} is not a directory with a flock's keys; create one with `quelea flock init`",
            flock.display()
        )
    })?;
    Ok(Some(Box::new(CredentialStore { bundle, dir: state_dir(args), lock: RefCell::new(()) })))
}

fn state_dir(args: &Options) -> PathBuf {
    // Whatever their order, the directories of an earlier run keep its machines' keys.
    let mut all = args.dirs.iter().map(|dir| dir.join(STATE_DIR));
    let state = args.state.clone().or_else(|| all.clone().find(|dir| dir.exists()));
    state.or_else(|| all.next()).unwrap_or_default()
}

/// Credentials by hardware address: issued at the first boot, the same at every later one.
struct CredentialStore {
    bundle: Bundle,
    dir: PathBuf,
    lock: RefCell<()>,
}

impl Keys for CredentialStore {
    fn files(&self, mac: Mac, name: &str) -> std::io::Result<Vec<(String, Vec<u8>)>> {
        let _one_at_a_time = self.lock.borrow_mut();
        let dir = self.dir.join(mac.to_string().replace(':', "-"));
        self.load_or_issue(&dir, name).map_err(|error| {
            std::io::Error::other(format!("cannot issue credentials for {name}: {error:#}"))
        })
    }
}

impl CredentialStore {
    fn load_or_issue(&self, dir: &Path, name: &str) -> Result<Vec<(String, Vec<u8>)>> {
        // The marker is written last. Another name or flock gets new credentials.
        let stamp = format!("{} {name}\n", self.bundle.info.id);
        let marker = dir.join("for");
        if input::SETTINGS.read_text(&marker).ok().as_deref() != Some(stamp.as_str()) {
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
        let ring = ring.exists().then_some(&identity::rotation::FILE);
        CREDENTIALS
            .iter()
            .chain(ring)
            .map(|file| {
                let path = dir.join(file);
                let bytes = input::SETTINGS
                    .read(&path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                Ok(((*file).to_owned(), bytes))
            })
            .collect()
    }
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
