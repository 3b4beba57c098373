//! Serialises published ports. All ports of a range share one set of machines.

use std::net::Ipv4Addr;

use compact::BTreeSet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Place, PublishedPorts};
use crate::shared_values::SharedValues;

type Wire = (SharedValues<BTreeSet<Ipv4Addr>>, Vec<((bool, u16), Option<usize>, Place)>);

pub(super) fn serialize<S: Serializer>(ports: &PublishedPorts, to: S) -> Result<S::Ok, S::Error> {
    let mut wire: Wire = (SharedValues::new(), Vec::new());
    for (port, targets) in ports {
        for (machines, service) in targets {
            wire.1.push((*port, wire.0.add(machines.as_ref()), *service));
        }
    }
    wire.serialize(to)
}

pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<PublishedPorts, D::Error> {
    let ((machines, targets), mut ports) = (Wire::deserialize(from)?, PublishedPorts::new());
    for (port, position, service) in targets {
        ports.entry(port).or_default().push((machines.get(position), service));
    }
    Ok(ports)
}
