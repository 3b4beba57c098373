//! An operator's flocks: their bundles in `~/.config/quelea/NAME` and their node addresses, as
//! written by `quelea up`.

use std::fs::File;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::API_PORT;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Target};
use crate::dev_flocks;
use crate::failure::{Code, failure};
use crate::input;
use crate::report::Reporter;

/// The bundle's list of node addresses.
const FILE: &str = "hosts.json";
/// The credentials of this machine's own node.
const NODE_CREDENTIALS: &str = "/etc/quelea";
/// The number of nodes tried in parallel; the first to answer is used.
const TRIES_MAX: usize = 32;
/// A node that does not accept a connection within this time is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The addresses of a flock's nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Hosts {
    pub nodes: Vec<Host>,
}

/// The addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The node's name.
    pub name: String,
    /// The address that other nodes use.
    pub address: IpAddr,
    /// Its further addresses, and those of them that NAT forwards to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertise: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub translated: Vec<IpAddr>,
    /// The name or address that `ssh` uses from this machine, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The SSH destination that was passed to `quelea up`.
    pub ssh: String,
}

impl Host {
    /// Returns the candidate API addresses, the one that `ssh` uses first.
    fn addresses(&self) -> Vec<SocketAddr> {
        // Another machine may have the private address of one behind NAT.
        let own = self.translated.is_empty().then_some(self.address);
        let all =
            host_addresses(self.hostname.as_deref()).into_iter().chain(self.translated.clone());
        let mut addresses = Vec::from_iter(all.chain(own).map(|ip| SocketAddr::new(ip, API_PORT)));
        addresses.dedup();
        addresses
    }

    /// Machines in different networks may have the same private address.
    #[must_use]
    pub fn is_same_machine(&self, other: &Self) -> bool {
        self.address == other.address
            && (self.hostname == other.hostname || self.translated == other.translated)
    }

    /// All addresses at which other nodes may reach it.
    pub fn seeds(&self) -> impl Iterator<Item = IpAddr> {
        [self.address].into_iter().chain(self.advertise.iter().copied())
    }

    /// Returns an API address that accepts connections from this machine.
    pub fn reach(&self) -> Option<SocketAddr> {
        first_open(self.addresses().into_iter().map(|address| ((), address)))
            .map(|((), address)| address)
    }
}

/// The addresses of a host name.
#[must_use]
pub fn host_addresses(name: Option<&str>) -> Vec<IpAddr> {
    let found = name.and_then(|name| (name, 0).to_socket_addrs().ok());
    found.into_iter().flatten().map(|addr| addr.ip()).collect()
}

impl Hosts {
    /// Reads the list of a bundle. It is empty unless `quelea up` has written it.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn read(bundle: &Path) -> Result<Self> {
        let path = bundle.join(FILE);
        match input::SETTINGS.read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("{} is not a valid list of nodes", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// # Errors
    /// It cannot be written.
    pub fn write(&self, bundle: &Path) -> Result<()> {
        let path = bundle.join(FILE);
        abi::file::replace(&path, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Adds a node, replacing any entry with the same name or machine.
    pub fn put(&mut self, host: Host) {
        self.nodes.retain(|known| known.name != host.name && !known.is_same_machine(&host));
        self.nodes.push(host);
    }
}

/// Returns the name and address of the first node that accepts a connection.
#[must_use]
pub fn first_answer<'a>(hosts: &[&'a Host]) -> Option<(&'a str, SocketAddr)> {
    let addresses = hosts.iter().take(TRIES_MAX).flat_map(|host| {
        host.addresses().into_iter().map(move |address| (host.name.as_str(), address))
    });
    first_open(addresses)
}

/// Connects to all addresses in parallel and returns the first that accepts.
fn first_open<T>(addresses: impl Iterator<Item = (T, SocketAddr)>) -> Option<(T, SocketAddr)> {
    let (sender, answers) = mpsc::channel();
    let mut addresses: Vec<(T, SocketAddr)> = addresses.collect();
    for (number, (_, address)) in addresses.iter().enumerate() {
        let (sender, address) = (sender.clone(), *address);
        std::thread::spawn(move || {
            if TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok() {
                let _ = sender.send(number);
            }
        });
    }
    drop(sender);
    // Returns an error once all threads have failed and dropped their senders.
    answers.recv().ok().map(|number| addresses.swap_remove(number))
}

/// The directory of all bundles.
///
/// # Errors
/// Neither `$XDG_CONFIG_HOME` nor `$HOME` is set.
pub fn root() -> Result<PathBuf> {
    let of = |name: &str| std::env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let config = of("XDG_CONFIG_HOME").or_else(|| Some(of("HOME")?.join(".config")));
    Ok(config
        .context("cannot find a directory for the flock's keys: set $XDG_CONFIG_HOME or $HOME")?
        .join("quelea"))
}

/// Locks a bundle, or [`root`] for `None`, waiting for any other holder.
///
/// # Errors
/// The directory cannot be opened or created.
pub fn lock(bundle: Option<&Path>, reporter: &dyn Reporter) -> Result<Flock<File>> {
    let dir = bundle.map_or_else(root, |dir| Ok(dir.to_owned()))?;
    if bundle.is_none() {
        identity::make_private_dir(&dir)?;
    }
    let open = || File::open(&dir).with_context(|| format!("cannot open {}", dir.display()));
    if let Ok(lock) = Flock::lock(open()?, FlockArg::LockExclusiveNonblock) {
        return Ok(lock);
    }
    reporter.note("waiting for another `quelea up` to finish");
    let lock = Flock::lock(open()?, FlockArg::LockExclusive);
    lock.map_err(|(_, error)| error).with_context(|| format!("cannot lock {}", dir.display()))
}

/// Returns the names of the flocks in [`root`].
pub fn names() -> Vec<String> {
    let Ok(entries) = root().and_then(|root| Ok(std::fs::read_dir(root)?)) else {
        return Vec::new();
    };
    let flocks = entries.flatten().filter(|entry| entry.path().join("flock.json").exists());
    let mut names: Vec<String> =
        flocks.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Returns the bundle directory of the selected flock.
///
/// # Errors
/// No flock was named, and there is not exactly one.
pub fn directory(target: &Target) -> Result<PathBuf> {
    match (&target.flock, names().as_slice()) {
        (Some(dir), _) => Ok(dir.clone()),
        (None, [one]) => Ok(root()?.join(one)),
        (None, []) => {
            bail!(
                "no flock found: create one with `quelea up HOST...`, or pass a bundle with --flock DIR"
            )
        }
        (None, several) => Err(ambiguous(several)),
    }
}

fn ambiguous(several: &[String]) -> anyhow::Error {
    let several = several.join(", ");
    anyhow::anyhow!(
        "there are several flocks ({several}): choose one with --flock NAME or $QUELEA_FLOCK"
    )
}

/// Returns the default bundle: on a node that of its flock, elsewhere the only one.
fn default(on_node: bool) -> Option<PathBuf> {
    let root = root().ok()?;
    let mut bundles = names().into_iter().map(|name| root.join(name));
    if on_node {
        let here = identity::read_info(Path::new(NODE_CREDENTIALS)).ok()?;
        return bundles
            .filter_map(|dir| Some((identity::read_info(&dir).ok()?, dir)))
            .find_map(|(info, dir)| (info.id == here.id).then_some(dir));
    }
    bundles.next().filter(|_| bundles.next().is_none())
}

/// Fills in `--node` and `--flock` from the known flocks. Anything that [`Context`] finds by itself
/// takes precedence.
///
/// # Errors
/// There are several flocks, or none of a flock's nodes answers.
pub fn choose(target: Target) -> Result<Target> {
    let mut chosen = target;
    if chosen.flock.is_none() {
        let found = Context::find(&chosen);
        let is_dev = dev_flocks::read().is_some() && chosen.node.is_none();
        if found.as_ref().map_or(is_dev, Context::has_bundle) {
            return Ok(chosen);
        }
        chosen.flock = default(found.is_ok());
        if found.is_ok() {
            return Ok(chosen);
        }
        if let (None, several @ [_, _, ..]) = (&chosen.flock, names().as_slice()) {
            return Err(ambiguous(several));
        }
    }
    let Some(bundle) = &chosen.flock else { return Ok(chosen) };
    if !bundle.exists() && Context::find(&chosen).is_err() {
        bail!(
            "no flock {}: it is neither a directory nor a flock created by `quelea up` ({})",
            bundle.display(),
            names().join(", ")
        );
    }
    let hosts = Hosts::read(bundle)?;
    let name = chosen.node.as_deref();
    let candidates: Vec<&Host> =
        hosts.nodes.iter().filter(|host| name.is_none_or(|name| host.name == name)).collect();
    if candidates.is_empty() {
        return Ok(chosen);
    }
    let Some((name, addr)) = first_answer(&candidates) else {
        let tried = candidates
            .iter()
            .take(TRIES_MAX)
            .map(|host| format!("{} at {}", host.name, host.address));
        let tried: Vec<String> = tried.collect();
        return Err(failure(
            Code::Unreachable,
            format!(
                "no node answers on TCP port {API_PORT}: {}; check that the nodes are running and that their firewall admits this machine",
                tried.join(", ")
            ),
        ));
    };
    chosen.node = Some(format!("{name}@{addr}"));
    Ok(chosen)
}

/// Resolves `--flock`: an existing directory, otherwise the name of a flock in [`root`].
#[must_use]
pub fn resolve(flock: PathBuf) -> PathBuf {
    let is_name = flock.to_str().is_some_and(identity::name_is_valid);
    if !is_name || flock.exists() {
        return flock;
    }
    let named = root().map(|root| root.join(&flock)).ok().filter(|dir| dir.exists());
    named.unwrap_or(flock)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, address: &str, hostname: Option<&str>) -> Host {
        let address = address.parse().unwrap();
        let (hostname, advertise, translated) = (hostname.map(Into::into), Vec::new(), Vec::new());
        Host { name: name.into(), address, advertise, translated, hostname, ssh: name.into() }
    }

    #[test]
    fn hosts_of_a_bundle_are_kept_by_name_and_address() {
        let dir = std::env::temp_dir().join(format!("quelea-hosts-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        assert!(Hosts::read(&dir).unwrap().nodes.is_empty());
        let mut hosts = Hosts::default();
        hosts.put(host("n1", "10.0.0.1", None));
        hosts.put(host("n2", "10.0.0.2", Some("n2.example.com")));
        // One machine is reinstalled under a new name, and one moves to a new address.
        hosts.put(host("n3", "10.0.0.1", None));
        hosts.put(host("n2", "10.0.0.9", None));
        hosts.write(&dir).unwrap();
        let read = Hosts::read(&dir).unwrap().nodes;
        assert_eq!(read, [host("n3", "10.0.0.1", None), host("n2", "10.0.0.9", None)]);
        std::fs::write(dir.join(FILE), "[").unwrap();
        assert!(Hosts::read(&dir).is_err());
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn first_node_that_accepts_a_connection_is_used() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let found = first_open([("n1", closed), ("n2", open)].into_iter());
        assert_eq!(found, Some(("n2", open)));
        assert_eq!(first_open([("n1", closed)].into_iter()), None);
    }

    #[test]
    fn a_path_stays_the_directory_it_names() {
        let path = PathBuf::from("some/dir");
        assert_eq!(resolve(path.clone()), path);
        assert_eq!(resolve("src".into()), PathBuf::from("src"), "a directory goes before a name");
        assert_eq!(resolve("nothing-of-this-name".into()), PathBuf::from("nothing-of-this-name"));
    }
}
