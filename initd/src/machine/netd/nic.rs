//! One network device: its DHCP packet socket, and applying and removing its lease.

use super::super::{
    console::log,
    dhcp::{Change, Client, Lease, Wire},
    netlink::request,
    sys,
};
use super::{LISTEN_US, SCAN_US, links::Link, seed, via};
use abi::network::Route;
use rustix::{
    fd::OwnedFd,
    net::{RecvFlags, SendFlags, recv, send},
};
use std::path::PathBuf;

/// A device that has, or is to get, an IPv4 address.
pub(super) struct Nic {
    pub(super) link: Link,
    /// `None` for a static address.
    pub(super) client: Option<Client>,
    pub(super) socket: Option<Packets>,
    pub(super) closes_at_us: u64,
    pub(super) lease: Option<Lease>,
    /// The order in which devices got their leases.
    pub(super) order: u64,
    /// A VLAN has its link's MAC address, but a lease of its own.
    pub(super) vlan: Option<u16>,
    /// Those of the lease that are in the kernel.
    routes: Vec<Route>,
}

pub(super) struct Packets(pub(super) OwnedFd);

impl Wire for Packets {
    fn receive(&mut self) -> Option<Vec<u8>> {
        let mut frame = vec![0; 1514];
        let (len, _) = recv(&self.0, &mut frame[..], RecvFlags::empty()).ok()?;
        frame.truncate(len);
        Some(frame)
    }

    fn send(&mut self, frame: &[u8]) {
        let _ = send(&self.0, frame, SendFlags::empty());
    }
}

impl Nic {
    pub(super) fn new(link: Link, vlan: Option<u16>) -> Self {
        let (client, socket, lease, routes) = Default::default();
        Self { link, client, socket, closes_at_us: 0, lease, order: 0, vlan, routes }
    }

    /// Adds the lease's routes with this metric; `None` removes them.
    pub(super) fn set_routes(&mut self, metric: Option<u32>) {
        let lease = self.lease.as_ref().zip(metric);
        let new = Vec::from_iter(lease.into_iter().flat_map(|(it, metric)| it.all_routes(metric)));
        let Link { name, index, .. } = &self.link;
        for route in self.routes.iter().filter(|old| !new.contains(old)) {
            let _ = request("delete route", name, |rt| rt.route_delete(*index, route));
        }
        // The kernel removes them with a link that goes down, so they are always added.
        for route in &new {
            let added = request("adding a route to", name, |rt| rt.route_set(*index, route));
            if let Some(e) = added.err().filter(|_| !self.routes.contains(route)) {
                log!("net: {e}");
            }
        }
        self.routes = new;
    }

    /// Starts the DHCP client. Returns the lease if an infinite one is stored.
    pub(super) fn start_client(&mut self, now_us: u64) -> Option<Lease> {
        let mac = self.link.mac;
        let ack = std::fs::read(self.lease_file()).ok();
        if let Some((client, lease)) = ack.and_then(|ack| Client::resume(mac, seed(), now_us, &ack))
        {
            log!("net: {} resumes its infinite DHCP lease and keeps its address", self.link.name);
            self.client = Some(client);
            return Some(lease);
        }
        log!("net: {} requesting an address by DHCP", self.link.name);
        self.client = Some(Client::new(mac, seed(), now_us));
        None
    }

    /// Holds the acknowledgement of an infinite lease, whose server may be long gone. An upgrade
    /// takes `/etc/quelea` along to the next kernel.
    fn lease_file(&self) -> PathBuf {
        let mac: String = self.link.mac.iter().map(|byte| format!("{byte:02x}")).collect();
        let vlan = self.vlan.map(|id| format!(".{id}")).unwrap_or_default();
        format!("/etc/quelea/lease-{mac}{vlan}").into()
    }

    fn store_lease(&self) {
        let path = self.lease_file();
        match (&self.client, &self.lease) {
            (Some(client), Some(lease)) if lease.is_infinite() => {
                if let Err(e) = abi::file::replace(&path, client.ack()) {
                    log!("net: cannot write {}: {e}", path.display());
                }
            }
            _ => drop(std::fs::remove_file(path)),
        }
    }

    pub(super) fn poll(&mut self, now_us: u64) -> Option<Change> {
        let client = self.client.as_mut()?;
        let due = client.next_deadline(now_us).is_some_and(|at| at <= now_us);
        if due {
            if self.socket.is_none() {
                // This fails for a device that is gone or down, and is retried when the next
                // message is due.
                self.socket =
                    sys::packet_socket(self.link.index, sys::ALL_FRAMES).ok().map(Packets);
            }
            self.closes_at_us = now_us + LISTEN_US;
        }
        let wire = self.socket.as_mut()?;
        let change = client.poll(now_us, wire);
        for note in client.take_notes() {
            log!("net: {} {note}", self.link.name);
        }
        if matches!(change, Some(Change::Granted(_))) || now_us >= self.closes_at_us {
            self.socket = None;
        }
        change
    }

    pub(super) fn next_deadline(&mut self, now_us: u64) -> Option<u64> {
        let due = self.client.as_mut()?.next_deadline(now_us).unwrap_or(u64::MAX);
        Some(if self.socket.is_some() {
            due.min(self.closes_at_us)
        } else {
            // Without a socket nothing can be sent, so avoid a busy loop while the device is away.
            due.max(now_us + SCAN_US)
        })
    }

    /// Configures the leased address.
    pub(super) fn grant(&mut self, lease: Lease, order: u64) {
        let (link, old) = (&self.link, self.lease.as_ref());
        let Lease { address, prefix, .. } = lease;
        if let Some(old) = old.filter(|old| (old.address, old.prefix) != (address, prefix)) {
            let _ = request("address", &link.name, |rt| {
                rt.address_delete(link.index, old.address.into(), old.prefix)
            });
        }
        if let Err(e) = request("address", &link.name, |rt| {
            rt.lease_add(link.index, address, prefix, lease.lease_s)
        }) {
            log!("net: {e}");
        }
        if old.is_none_or(|old| old.address != address) {
            let via = via(&lease);
            log!("net: up device={} address={address}/{prefix} via={via}", link.name);
        }
        if old.is_none() {
            self.order = order;
        }
        self.lease = Some(lease);
        self.store_lease();
    }

    pub(super) fn lose(&mut self, why: &str) {
        self.release(why);
        self.store_lease();
    }

    /// Removes the address, but keeps a stored lease for when the device is used again.
    pub(super) fn release(&mut self, why: &str) {
        let Some(old) = self.lease.take() else { return };
        self.set_routes(None);
        let link = &self.link;
        let _ = request("address", &link.name, |rt| {
            rt.address_delete(link.index, old.address.into(), old.prefix)
        });
        log!("net: {} {why}: address {} removed", link.name, old.address);
    }
}
