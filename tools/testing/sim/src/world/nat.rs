//! A network with address translation, as a model of Linux's connection tracking.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use compact::BTreeMap;
use rand::{Rng, RngExt};

use super::S;
use super::machine::{address, index};

/// `nf_conntrack_udp_timeout`. Linux allows four times as long once both sides have sent.
const IDLE_US: u64 = 30 * S;

/// Where a machine is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Public,
    /// In a provider's private network, behind 1:1 NAT.
    Forwarded(u8),
    /// Behind a masquerading router.
    Masqueraded(u8),
}

#[derive(Clone, Copy, Debug)]
struct Router {
    /// Changes with its public address.
    epoch: u8,
    /// It chooses a new port for each destination.
    is_symmetric: bool,
}

#[derive(Debug)]
pub(super) struct Nat {
    pub(super) places: Vec<Place>,
    routers: [Router; 2],
    /// By inner machine and remote address: the outer address, and when it was last used.
    mappings: BTreeMap<(usize, SocketAddr), (SocketAddr, u64)>,
    ports: u16,
}

/// The public address of a machine behind 1:1 NAT.
pub(super) fn forwarded(machine: usize) -> SocketAddr {
    SocketAddr::new(Ipv4Addr::new(198, 18, 0, machine as u8).into(), address(machine).port())
}

impl Nat {
    /// The last third of the machines may be behind routers, so seeds and a majority are not.
    pub(super) fn draw(machines: usize, rng: &mut impl Rng) -> Self {
        let routers = [(); 2].map(|()| Router { epoch: 0, is_symmetric: rng.random() });
        let place = |machine: usize| match rng.random_range(0..6) {
            _ if machine + 1 == machines => Place::Masqueraded(0),
            kind if machine >= machines - machines / 3 => Place::Masqueraded(kind % 2),
            0 | 1 => Place::Public,
            provider => Place::Forwarded(provider),
        };
        let places = (0..machines).map(place).collect();
        Self { places, routers, mappings: BTreeMap::new(), ports: 0 }
    }

    /// The address that `quelea up` would give others as a seed.
    pub(super) fn seed(&self, machine: usize) -> SocketAddr {
        match self.places[machine] {
            Place::Forwarded(_) => forwarded(machine),
            _ => address(machine),
        }
    }

    /// Whether one of the two can be reached by the other, or they share a network.
    pub(super) fn can_connect(&self, one: usize, other: usize) -> bool {
        !matches!((self.places[one], self.places[other]), (Place::Masqueraded(a), Place::Masqueraded(b)) if a != b)
    }

    /// The source of a datagram when it arrives.
    pub(super) fn source(&mut self, now_us: u64, from: usize, to: SocketAddr) -> SocketAddr {
        let is_neighbour = self.places.get(index(to)) == Some(&self.places[from]);
        let number = match self.places[from] {
            Place::Forwarded(_) if !is_neighbour => return forwarded(from),
            Place::Masqueraded(number) if !is_neighbour => number,
            _ => return address(from),
        };
        let Router { epoch, is_symmetric } = self.routers[usize::from(number)];
        let known = self.mappings.get(&(from, to)).filter(|(_, at_us)| now_us < at_us + IDLE_US);
        let outer = known.map(|(outer, _)| *outer).unwrap_or_else(|| {
            self.ports = self.ports.wrapping_add(1);
            let port = if is_symmetric { self.ports } else { from as u16 };
            SocketAddr::new(Ipv4Addr::new(198, 19, number, epoch).into(), 0x8000 | port)
        });
        self.mappings.insert((from, to), (outer, now_us));
        outer
    }

    /// The machine that gets a datagram from a machine with this source.
    pub(super) fn receiver(
        &self,
        now_us: u64,
        (from, source): (usize, SocketAddr),
        to: SocketAddr,
    ) -> Option<usize> {
        let IpAddr::V4(ip) = to.ip() else { return None };
        match ip.octets() {
            [198, 18, 0, machine] => {
                let place = self.places.get(usize::from(machine));
                matches!(place, Some(Place::Forwarded(_))).then_some(machine.into())
            }
            [198, 19, ..] => {
                let mut all = self.mappings.iter();
                let found = all.find(|((_, remote), (outer, at_us))| {
                    *outer == to && remote.ip() == source.ip() && now_us < at_us + IDLE_US
                });
                found.map(|((machine, _), _)| *machine)
            }
            _ => {
                let place = *self.places.get(index(to))?;
                (place == Place::Public || place == self.places[from]).then_some(index(to))
            }
        }
    }

    /// A router restarts, perhaps with another address.
    pub(super) fn restart_router(&mut self, number: u8, is_readdressed: bool) {
        let epoch = &mut self.routers[usize::from(number)].epoch;
        *epoch = epoch.wrapping_add(is_readdressed.into());
        self.mappings.retain(|(machine, _), _| self.places[*machine] != Place::Masqueraded(number));
    }
}
