//! Checks that the interfaces of a machine fit together.

use abi::network::{Interface, Kind, Network};
use compact::BTreeSet;

use super::{Entry, Mistake, Table, Text, mistake};

const MTU_DEFAULT: u16 = 1500;
/// Devices that a node has anyway.
const RESERVED: [&str; 4] = ["lo", "mesh0", "all", "default"];

fn has_address(it: &Interface) -> bool {
    it.dhcp4 || it.accept_ra || !it.addresses.is_empty()
}

/// Returns the id of the flock's interface.
pub(super) fn all(table: &Table, network: &Network) -> Result<String, Mistake> {
    let (mut ids, mut members, mut tags) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut routes = BTreeSet::new();
    for (id, entry) in table.entries() {
        let is_plain =
            id.get_ref().bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        let is_name = is_plain && id.get_ref().starts_with(|c: char| c.is_ascii_alphanumeric());
        if !is_name || id.get_ref().len() > 15 || RESERVED.contains(&id.get_ref().as_str()) {
            return Err(mistake(
                id,
                format!(
                    "{:?} cannot name an interface: use up to 15 letters, digits, . _ and -",
                    id.get_ref()
                ),
            ));
        }
        if !ids.insert(id) {
            return Err(mistake(id, format!("two interfaces are named {id}")));
        }
        let Some(own) = network.interface(id.get_ref()) else { continue };
        for name in entry.lower() {
            let lower = lower(network, own, name)?;
            let is_free = match own.kind {
                Kind::Vlan { id } => !members.contains(name) && tags.insert((name, id)),
                _ => members.insert(name),
            };
            if !is_free {
                return Err(mistake(
                    name,
                    format!("{name} is already in a bond, or has this VLAN"),
                ));
            }
            mtu(network, (own, entry), lower, name)?;
        }
        for (route, written) in own.routes.iter().zip(entry.routes.iter().flatten()) {
            if !routes.insert((route.to, route.metric)) {
                let what = if route.to.len == 0 {
                    "default routes".into()
                } else {
                    format!("routes to {}", route.to)
                };
                return Err(mistake(
                    &written.to,
                    format!("there are two {what}; remove one, or give it another `metric`"),
                ));
            }
        }
    }
    flock(table, network)
}

fn lower<'n>(network: &'n Network, own: &Interface, name: &Text) -> Result<&'n Interface, Mistake> {
    let is_vlan = matches!(own.kind, Kind::Vlan { .. });
    let fits = |it: &&Interface| {
        matches!(it.kind, Kind::Ethernet(_)) || is_vlan && matches!(it.kind, Kind::Bond { .. })
    };
    match network.interface(name.get_ref()).filter(fits) {
        Some(port) if !is_vlan && (has_address(port) || !port.routes.is_empty()) => Err(mistake(
            name,
            format!("{name} is in a bond: move its addresses and routes to {}", own.id),
        )),
        Some(lower) => Ok(lower),
        None => {
            let sections = if is_vlan { "`ethernets` or `bonds`" } else { "`ethernets`" };
            Err(mistake(
                name,
                format!(
                    "there is no interface {name}: define it in {sections}, or use \"boot\" for the boot port"
                ),
            ))
        }
    }
}

fn mtu(
    network: &Network,
    (own, entry): (&Interface, &Entry),
    lower: &Interface,
    name: &Text,
) -> Result<(), Mistake> {
    let of_ports = || lower.lower.iter().find_map(|port| network.interface(port)?.mtu);
    // A bond raises the MTU of ports that have none.
    let default = matches!(own.kind, Kind::Vlan { .. }).then_some(MTU_DEFAULT);
    match (own.mtu.zip(entry.mtu.as_ref()), lower.mtu.or_else(of_ports).or(default)) {
        (Some((mtu, written)), Some(max)) if mtu > max => Err(mistake(
            written,
            format!("the `mtu` {mtu} of {} is above the {max} of {name}; raise that too", own.id),
        )),
        _ => Ok(()),
    }
}

fn flock(table: &Table, network: &Network) -> Result<String, Mistake> {
    let able = Vec::from_iter(
        network.interfaces.iter().filter(|it| has_address(it)).map(|it| it.id.clone()),
    );
    match (&table.flock, table.entries().next(), &able[..]) {
        (Some(id), ..) if able.contains(id.get_ref()) => Ok(id.get_ref().clone()),
        (Some(id), ..) => Err(mistake(
            id,
            format!(
                "`flock` must name an interface with `addresses`, `dhcp4` or `accept-ra`, and {id} is none"
            ),
        )),
        (None, None, _) => Ok(String::new()),
        (None, _, [only]) => Ok(only.clone()),
        (None, Some((first, _)), []) => {
            Err(mistake(first, "no interface has `addresses`, `dhcp4` or `accept-ra`".into()))
        }
        (None, Some((first, _)), _) => Err(mistake(
            first,
            format!(
                "set `network.flock` to the one of {} that carries the flock's traffic",
                able.join(", ")
            ),
        )),
    }
}
