//! Puts new network settings into effect, or falls back to the boot port.

use std::net::IpAddr;

use abi::network::{Kind, Network};

use super::super::{console::log, dhcp::Lease};
use super::layout::{self, Device};
use super::links::{self, Link};
use super::{Netd, cards, devices, given, settings};

/// The settings in effect.
#[derive(Default)]
pub(super) struct Configuration {
    pub(super) network: Network,
    pub(super) devices: Vec<Device>,
    /// The node's static IPv4 address.
    pub(super) fixed: Option<Lease>,
    /// When the helper has started, and when these settings were applied.
    pub(super) started_us: u64,
    pub(super) since_us: u64,
    /// The indexes of the ports at that time, if the settings select among them.
    ports: Option<Vec<u32>>,
    /// The indexes of the ports that have got their card's settings.
    tuned: Vec<u32>,
    is_first: bool,
}

fn indexes(ports: &[Link]) -> Vec<u32> {
    ports.iter().map(|port| port.index).collect()
}

impl Configuration {
    pub(super) fn new(now_us: u64) -> Self {
        Self { started_us: now_us, since_us: now_us, is_first: true, ..Self::default() }
    }

    pub(super) fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    /// Whether a port has come or gone, as one does whose driver is slow.
    pub(super) fn has_other_ports(&self, ports: &[Link]) -> bool {
        self.ports.as_ref().is_some_and(|old| *old != indexes(ports))
    }

    pub(super) fn flock(&self) -> Option<&Device> {
        self.devices.iter().find(|device| device.interface.id == self.network.flock)
    }

    /// Of the node's static address.
    pub(super) fn prefix_len(&self) -> u8 {
        let mut all = self.flock().into_iter().flat_map(|it| &it.interface.addresses);
        all.find(|it| Some(it.address) == self.network.node_address()).map_or(0, |it| it.len)
    }

    fn set(&mut self, network: Network, devices: Vec<Device>) {
        (self.network, self.devices) = (network, devices);
        let routes = self.devices.iter().flat_map(|it| &it.interface.routes);
        let gateway = routes.filter(|it| it.to.len == 0).find_map(|it| match it.via {
            Some(IpAddr::V4(via)) => Some(via),
            _ => None,
        });
        self.fixed = match self.network.node_address() {
            Some(IpAddr::V4(address)) => Some(given(address, self.prefix_len(), gateway)),
            _ => None,
        };
    }
}

impl Netd {
    pub(super) fn reconfigure(&mut self, network: Network, now_us: u64) {
        let (ports, boot_port) =
            (self.watch.scan(network.interfaces.is_empty()), settings::boot_port());
        if std::mem::take(&mut self.configuration.is_first) {
            let left = layout::resolve(&settings::in_kernel(), &ports, boot_port, false);
            self.configuration.devices = left.unwrap_or_default();
        }
        self.configuration.ports = (!network.interfaces.is_empty()).then(|| indexes(&ports));
        (self.configuration.since_us, self.scan_at_us) = (now_us, 0);
        let is_trial = self.settings.is_trial();
        let error = match layout::resolve(&network, &ports, boot_port, is_trial) {
            Err(error) => error.to_string(),
            Ok(new) => match self.switch(network, new, &ports) {
                Ok(()) => match self.tune(&ports) {
                    Ok(()) => return self.settings.applied(),
                    Err(error) if is_trial => error.to_string(),
                    // A card that has been replaced must not cost the machine its network.
                    Err(error) => return self.settings.partly_applied(&error.to_string()),
                },
                Err(error) => error.to_string(),
            },
        };
        // After a trial the previous settings follow at once, and keep what has not changed.
        if !is_trial {
            let _ = self.switch(Network::default(), Vec::new(), &ports);
            let _ = self.tune(&ports);
        }
        self.settings.failed(&error);
    }

    fn tune(&mut self, ports: &[Link]) -> Result<(), cards::CardError> {
        self.configuration.tuned = indexes(ports);
        cards::apply(ports, &self.configuration.devices)
    }

    /// Gives the default settings to the cards of drivers that have loaded late.
    pub(super) fn tune_new_ports(&mut self, ports: &[Link]) {
        if self.configuration.tuned != indexes(ports) {
            let _ = self.tune(ports);
        }
    }

    fn switch(&mut self, network: Network, new: Vec<Device>, ports: &[Link]) -> crate::Result<()> {
        let old = std::mem::take(&mut self.configuration.devices);
        if !old.is_empty() || !new.is_empty() {
            let stays = |name: &String| {
                let device = new.iter().find(|it| it.name == *name && it.interface.dhcp4);
                let is_port = |it: &Device| matches!(it.interface.kind, Kind::Ethernet(_));
                device.is_some_and(|it| is_port(it) || layout::is_kept(name, &old, &new))
            };
            let goes =
                |_: &u32, nic: &mut super::Nic| nic.client.is_none() || !stays(&nic.link.name);
            for (_, mut nic) in self.nics.extract_if(.., goes) {
                nic.release("has new settings");
            }
            self.nics.values_mut().for_each(|nic| nic.set_routes(None));
            ports.iter().for_each(|port| links::autoconfigure(&port.name, new.is_empty()));
        }
        let changed = devices::change(&old, &new);
        self.configuration.set(network, new);
        if let Some((device, fixed)) =
            self.configuration.flock().zip(self.configuration.fixed.as_ref())
            && changed.is_ok()
        {
            log!(
                "net: up device={} address={}/{} via=static",
                device.name,
                fixed.address,
                fixed.prefix
            );
        }
        changed
    }
}
