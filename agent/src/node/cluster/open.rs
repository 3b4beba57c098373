//! Opening gossip: its log, its sockets, seeds and multicast discovery.

use std::sync::Arc;

use anyhow::Context as _;
use events::Condition;
use gossip::driver::{Driver, DriverConfig};
use setup::config::NodeConfig;

use crate::node::Outbox;

/// Opens the log and binds the sockets. If multicast fails, or the log does in maintenance, the
/// node reports a condition and runs without it.
pub(super) fn open(
    config: &NodeConfig,
    keys: &identity::rotation::Ring,
    trust: Arc<records::Keyring>,
    maintenance: bool,
    now_us: u64,
    out: &mut Outbox,
) -> anyhow::Result<Driver> {
    let key_ring = keys.key_ring().context("cannot load the gossip keys")?;
    let mut gossip = gossip::Config::new(key_ring, gossip::Profile::Lan);
    gossip.seeds.clone_from(&config.join);
    gossip.discover = config.discover_group();
    gossip.limits = records::limits();
    gossip.trust = trust;
    gossip.codec = Some(&records::ClaimCodec);
    let mut wanted = DriverConfig {
        name: config.name.clone(),
        bind: config.listen_addr(config.gossip_addr()),
        advertise: Some(config.gossip_addr()),
        dir: Some(config.state.join("gossip")),
        gossip,
    };
    let mut opened = Driver::open(wanted.clone(), now_us);
    if let Err(error @ gossip::Error::Socket { addr, .. }) = &opened
        && addr.ip().is_multicast()
    {
        out.set_condition(&Condition::DiscoveryUnavailable { error: error.to_string() });
        wanted.gossip.discover = None;
        opened = Driver::open(wanted.clone(), now_us);
    }
    if let Err(error) = &opened
        && maintenance
    {
        // A failing disk must not lock operators out.
        out.set_condition(&Condition::GossipLogUnavailable { error: error.to_string() });
        opened = Driver::open(DriverConfig { dir: None, ..wanted }, now_us);
    }
    let about_socket = matches!(opened, Err(gossip::Error::Socket { .. }));
    opened.with_context(|| match about_socket {
        true => format!(
            "gossip cannot use UDP {}: is another agent running on this machine, or does the \
             address belong to another machine?",
            config.gossip_addr()
        ),
        false => "cannot start cluster membership (gossip)".to_owned(),
    })
}
