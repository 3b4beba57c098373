//! Addresses and the overlay: from a claimed prefix to packets that flow.

use std::fs;
use std::net::SocketAddr;

use anyhow::Context as _;
use identity::Credentials;
use netshim::ipam::{Ipam, PodAddresses, Prefix4};
use netshim::keys::{Psk, PublicKey, SecretKey};
use netshim::overlay::{Config, Gso, LINK_MTU_MIN, Peer};
use netshim::podnet::{self, HostConfig};
use netshim::{Overlay, nft};
use pods::worker::POD_MTU;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use setup::config::NodeConfig;

use super::Node;

/// A node whose seeds have not answered by then claims its prefix on its own, in microseconds.
pub(super) const ALONE_AFTER_US: u64 = 5_000_000;

/// Nodes that a condition names.
const NAMED_MAX: usize = 5;

/// A peer that joined this node has told what it knows by then, in microseconds; what comes later is settled by the claims' own
/// rules.
pub(super) const EXCHANGE_US: u64 = 300_000;

/// The prefix that this node had before a restart: `network.json` in the state directory.
#[derive(Default, Serialize, Deserialize)]
struct Remembered {
    prefix4: String,
    /// Fields of a later build.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

/// Starts the data thread with the node's certified key.
pub(super) fn open(
    config: &NodeConfig,
    credentials: &Credentials,
    ipam: &Ipam,
) -> anyhow::Result<Overlay> {
    let (key, bind) = (credentials.overlay_key()?, config.overlay_addr());
    let overlay =
        Overlay::spawn(self::config(bind, key, credentials, ipam)).with_context(|| {
            format!("the overlay cannot use UDP {bind}: is another agent running on this machine?")
        })?;
    // In memory, as the pods are: connections to services outlive the agent as they do.
    let path = config.run.join("flows");
    let file = fs::File::options().create(true).read(true).write(true).truncate(false).open(&path);
    overlay.keep_flows(file.with_context(|| format!("cannot open {}", path.display()))?)?;
    Ok(overlay)
}

/// A data thread without packets, for a node in maintenance: no disk, no port that another may hold.
pub(super) fn open_idle(
    credentials: &Credentials,
    ipam: &Ipam,
    rng: &mut StdRng,
) -> anyhow::Result<Overlay> {
    let key = SecretKey::generate(rng);
    let bind = SocketAddr::from(([127, 0, 0, 1], 0));
    Overlay::spawn(Config { gso: Gso::Off, ..config(bind, key, credentials, ipam) })
        .context("cannot start the data thread")
}

fn config(bind: SocketAddr, key: SecretKey, credentials: &Credentials, ipam: &Ipam) -> Config {
    Config {
        bind,
        static_key: key,
        psk: Psk::from_bytes(credentials.derive("overlay")),
        boot: boot_ms(),
        mtu: POD_MTU,
        range4: ipam.range(),
        prefix4: None,
        prefix6: ipam.prefix6(),
        overlay6: ipam.overlay6(),
        egress: false,
        gso: Gso::Auto,
    }
}

/// A number that grows with every start; the wall clock does, and where it does not a handshake is refused until it has
/// passed the old one.
fn boot_ms() -> u64 {
    setup::host::Clock::start().wall_ms()
}

impl Node {
    /// Claiming may begin: a peer has told what is claimed, or there is nobody to ask.
    pub(super) fn begin_addresses(&mut self) {
        self.alone_us = None;
        if self.machine.in_maintenance() {
            return;
        }
        self.ipam_step(netshim::ipam::Input::Synced);
    }

    /// Takes back the prefix of before a restart; pods may still use it.
    pub(super) fn restore_network(&mut self) {
        let path = self.config.state.join("network.json");
        let Ok(bytes) = fs::read(&path) else { return };
        let Ok(remembered) = serde_json::from_slice::<Remembered>(&bytes) else {
            self.event("network", format!("{} is not readable: ignored", path.display()));
            return;
        };
        if let Ok(prefix) = remembered.prefix4.parse::<Prefix4>() {
            let mut out = Vec::new();
            self.ipam.restore(prefix, &mut out);
            // At once: the addresses of adopted pods are checked against it.
            for output in out {
                wiring::ipam_output(self, output);
            }
        }
    }

    pub(super) fn addresses_changed(&mut self, output: netshim::ipam::Output) {
        use netshim::ipam::Output;

        match output {
            // The map's, not ours.
            Output::Put { .. } => {}
            Output::Usable(prefix) => self.prefix_usable(prefix),
            Output::Lost { prefix, to } => self.prefix_lost(prefix, &to),
            Output::Exhausted => {
                let range = self.ipam.range();
                self.condition(format!(
                    "all {} IPv4 prefixes of {range} are claimed: forget dead nodes",
                    range.nodes()
                ));
            }
        }
    }

    fn prefix_usable(&mut self, prefix: Prefix4) {
        let prefix6 = self.ipam.prefix6();
        let path = self.config.state.join("network.json");
        let before = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let remembered = Remembered { prefix4: prefix.to_string(), ..before.unwrap_or_default() };
        // One short field: serialising it cannot fail.
        let json = serde_json::to_vec(&remembered).unwrap_or_default();
        if let Err(error) = fs::write(&path, json) {
            self.condition(format!("cannot write {}: {error}", path.display()));
        }
        let config = HostConfig {
            range4: self.ipam.range(),
            prefix4: Some(prefix),
            prefix6,
            overlay6: self.ipam.overlay6(),
            mtu: POD_MTU,
            offload: true,
        };
        // The ports of the agent before stay open.
        let ports = nft::published().unwrap_or_default();
        // Without it whatever listens on this machine would answer pods: then they do not reach the host at all.
        let guarded = nft::forward().and_then(|_| nft::apply(&ports));
        if let Err(error) = &guarded {
            self.condition(format!(
                "pods reach no address outside of the flock, nor this machine them: {error}; does the kernel have nf_tables with ct, fib, masq, nat and reject?"
            ));
        }
        // The data thread keeps `mesh0` for good; a later prefix only changes its addresses.
        let host = if self.host_attached {
            podnet::update_host(&config)
        } else {
            podnet::host(&config).and_then(|tun| match guarded {
                Ok(()) => self.overlay.set_host(tun),
                Err(_) => Ok(()),
            })
        };
        let result = host
            .and_then(|()| self.overlay.set_prefixes(Some(prefix), prefix6))
            .and_then(|()| self.overlay.set_egress(guarded.is_ok()));
        self.host_attached |= result.is_ok() && guarded.is_ok();
        if let Err(error) = result {
            self.condition(format!("pods have no network: {error}"));
            return;
        }
        for route in identity::range::in_the_way(self.ipam.range()) {
            self.condition(format!(
                "this machine routes {route}, which is in the pods' range {}: nobody here reaches pods there",
                self.ipam.range()
            ));
        }
        self.serve_names(prefix, prefix6);
        self.addresses = Some(PodAddresses::new(prefix, prefix6));
        self.names.changed();
        self.event("network", format!("pods have addresses from {prefix} and {prefix6}"));
        self.publish();
    }

    fn prefix_lost(&mut self, prefix: Prefix4, to: &str) {
        self.event("network", format!("{prefix} belongs to {to}: pods here get new addresses"));
        self.addresses = None;
        self.names.changed();
        self.publish();
        let claims: Vec<String> = self.local.keys().cloned().collect();
        for claim in claims {
            let failure = pods::Failure {
                reason: format!("its address was in {prefix}, which belongs to {to}"),
                retryable: true,
            };
            self.pods_step(pods::Input::Broken { claim, failure });
        }
    }

    /// Tells the data thread which nodes there are. Their keys are certified, and their prefixes follow from their names and claims, whatever their records say:
    /// else a stolen node would name another's as its own, and get its packets.
    pub(super) fn update_overlay_peers(&mut self) {
        let me = &self.config.name;
        let peers =
            self.nodes.iter().filter(|(name, _)| *name != me).filter_map(|(name, record)| {
                let endpoint: SocketAddr = record.overlay.parse().ok()?;
                let certified = self.trust.node(name)?.overlay;
                let public_key = PublicKey(certified.as_slice().try_into().ok()?);
                let (prefix4, prefix6) = self.ipam.prefixes_of(name);
                Some(Peer { name: name.clone(), public_key, endpoint, prefix4, prefix6 })
            });
        let result = self.overlay.set_peers(peers.collect());
        match result {
            Ok(refused) => {
                for peer in refused {
                    self.event(format!("node/{}", peer.name), format!("no overlay: {}", peer.why));
                }
            }
            Err(error) => self.condition(format!("overlay: {error}")),
        }
    }

    /// The nodes whose path takes less than pods' packets need, each with its MTU; `None` where not even the least passes.
    pub(crate) fn narrow_paths(&self) -> Vec<(String, Option<u16>)> {
        self.overlay.narrow_paths()
    }

    /// Tells the flock of the nodes that long packets do not reach.
    pub(super) fn watch_paths(&mut self) {
        match cut_off(&self.narrow_paths()) {
            Some(text) => self.machine.alert("paths", text),
            None => self.machine.unalert("paths"),
        }
    }
}

fn cut_off(paths: &[(String, Option<u16>)]) -> Option<String> {
    let names: Vec<&str> =
        paths.iter().filter(|(_, mtu)| mtu.is_none()).map(|(name, _)| name.as_str()).collect();
    let more = match names.len().checked_sub(NAMED_MAX) {
        None | Some(0) => String::new(),
        Some(more) => format!(" and {more} more"),
    };
    let named = names.get(..NAMED_MAX.min(names.len()))?.join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "packets of {LINK_MTU_MIN} bytes do not reach {named}{more}, shorter ones do: pods there and here lose what is larger; raise the MTU of the links between"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::cut_off;

    #[test]
    fn the_condition_names_the_nodes_that_are_cut_off() {
        let node = |n: usize| (format!("n{n}"), n.is_multiple_of(2).then_some(1_340));
        assert_eq!(cut_off(&[]), None);
        assert_eq!(cut_off(&[node(2)]), None, "pods there are reached");
        let two = cut_off(&[node(1), node(2), node(3)]).unwrap();
        assert!(two.starts_with("packets of 1280 bytes do not reach n1, n3, shorter"), "{two}");
        let many = cut_off(&(0..20).map(node).collect::<Vec<_>>()).unwrap();
        assert!(many.contains("n7, n9 and 5 more,"), "{many}");
    }
}
