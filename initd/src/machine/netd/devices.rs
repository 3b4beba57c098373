//! Creates, changes and removes the bonds, VLANs, addresses and routes of network settings.

use abi::network::{Interface, Kind};
use abi::rtnetlink::{LinkSettings, Rtnetlink};

use super::super::netlink::request;
use super::layout::{Device, MTU_DEFAULT, is_kept};
use super::links;
use crate::{Error, Result};

/// Runs a request on a device by its name.
fn on(
    name: &str,
    op: &'static str,
    call: impl FnOnce(&mut Rtnetlink, u32) -> std::io::Result<()>,
) -> Result<()> {
    let index = index(name)?;
    request(op, name, |rt| call(rt, index))
}

fn index(name: &str) -> Result<u32> {
    let link =
        links::by_name(name).ok_or_else(|| Error::sys("finding", name, rustix::io::Errno::NODEV));
    Ok(link?.index)
}

/// Goes from one set of devices to another. What they share is not interrupted.
pub(super) fn change(old: &[Device], new: &[Device]) -> Result<()> {
    for device in old.iter().rev() {
        let next = new.iter().find(|it| it.name == device.name && is_kept(&it.name, old, new));
        reduce(device, next.map(|it| &it.interface));
    }
    for device in new {
        if !is_kept(&device.name, old, new) {
            create(device)?;
        }
        let is_bond = |it: &Device| matches!(it.interface.kind, Kind::Bond { .. });
        // A bond sets the MTU of its ports.
        if !new.iter().any(|it| is_bond(it) && it.interface.lower.contains(&device.name)) {
            configure(device)?;
        }
    }
    // A gateway may be in the subnet of a lease that is still to come.
    new.iter()
        .try_for_each(|it| add_routes(it).or_else(|e| it.interface.dhcp4.then_some(()).ok_or(e)))
}

/// Removes what `next` does not have. Some of it may never have been created.
fn reduce(Device { name, interface }: &Device, next: Option<&Interface>) {
    if next.is_none() && !matches!(interface.kind, Kind::Ethernet(_)) {
        let _ = on(name, "delete", Rtnetlink::link_delete);
        // A bond leaves its ports down.
        for lower in &interface.lower {
            let _ = on(lower, "link up", |rt, index| rt.link_up(index, LinkSettings::default()));
        }
        return;
    }
    for route in &interface.routes {
        if next.is_none_or(|next| !next.routes.contains(route)) {
            let _ = on(name, "delete route", |rt, index| rt.route_delete(index, route));
        }
    }
    for it in &interface.addresses {
        if next.is_none_or(|next| !next.addresses.contains(it)) {
            let _ = on(name, "delete address", |rt, index| {
                rt.address_delete(index, it.address, it.len)
            });
        }
    }
    if interface.mtu.is_some() && next.is_none_or(|next| next.mtu.is_none()) {
        let _ = set_mtu(name, Some(MTU_DEFAULT));
    }
}

fn create(Device { name, interface }: &Device) -> Result<()> {
    match &interface.kind {
        Kind::Ethernet(_) => Ok(()),
        Kind::Vlan { id } => interface.lower.iter().try_for_each(|link| {
            let link = index(link)?;
            request("creating the VLAN", name, |rt| rt.vlan_add(name, link, *id))
        }),
        Kind::Bond { options } => {
            request("creating the bond", name, |rt| rt.bond_add(name))?;
            for (option, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
                let path = format!("/sys/class/net/{name}/bonding/{option}");
                std::fs::write(&path, value).map_err(|e| Error::io("setting", &path, &e))?;
            }
            let bond = index(name)?;
            let join = |port: &String| on(port, "bonding", |rt, port| rt.bond_join(bond, port));
            interface.lower.iter().try_for_each(join)
        }
    }
}

fn set_mtu(name: &str, mtu: Option<u16>) -> Result<()> {
    let op = if mtu.is_some() { "setting the MTU of" } else { "link up" };
    on(name, op, |rt, index| rt.link_up(index, LinkSettings { mtu, ..LinkSettings::default() }))
}

fn configure(Device { name, interface }: &Device) -> Result<()> {
    links::autoconfigure(name, interface.accept_ra);
    set_mtu(name, interface.mtu)?;
    let add =
        |it: &_| on(name, "adding an address to", |rt, index| rt.static_address_add(index, *it));
    interface.addresses.iter().try_for_each(add)
}

pub(super) fn add_routes(Device { name, interface }: &Device) -> Result<()> {
    // A gateway may be reached by one of the others.
    let (direct, rest): (Vec<_>, Vec<_>) = interface.routes.iter().partition(|it| it.via.is_none());
    let add = |route| on(name, "adding a route to", |rt, index| rt.route_set(index, route));
    direct.into_iter().chain(rest).try_for_each(add)
}
