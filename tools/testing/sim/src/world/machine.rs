//! One machine: its agent, its disk, its pods, and how it loses power.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use compact::{BTreeMap, BTreeSet};
use gossip::Persist;
use identity::rotation::Ring;
use netshim::ipam::Prefix4;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sched::{NodeRecord, PodObservation};
use wiring::shutdown::Purpose;

use super::lease::Overlay;
use super::rotation::Keys;
use super::{Ev, World};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::kernel::Kernel;
use crate::node::Node;
use crate::volumes::Store;

/// File operations that a journal has written back beyond the last sync, at most.
const WRITTEN_MAX: usize = 6;

pub(super) enum DeferredInput {
    Datagram(SocketAddr, Vec<u8>),
    Pod(String, PodObservation),
}

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(super) addr: SocketAddr,
    /// Its agent, while it runs.
    pub(crate) node: Option<Node>,
    pub(crate) disk: Disk,
    pub(crate) store: Store,
    pub(crate) kernel: Kernel,
    pub(super) overlay: Overlay,
    /// The generation of an agent that a peer saw leave before it knew that the pods stay.
    pub(super) late_farewell: Option<u64>,
    pub(super) record: NodeRecord,
    pub(super) devices: BTreeMap<String, Vec<String>>,
    /// Its gateway answers pings.
    pub(super) reaches_gateway: bool,
    pub(crate) drain: bool,
    /// The pod prefix stored on its disk.
    pub(super) prefix: Option<Prefix4>,
    /// The gossip keys on its disk.
    pub(super) ring: Ring,
    /// Digests of the images on its disk.
    pub(super) images: BTreeSet<String>,
    /// When it last lost its disk, and the images on that disk.
    pub(super) lost_images: (u64, BTreeSet<String>),
    /// Boots of the machine: pods of an earlier one are gone.
    pub(crate) boots: u64,
    pub(crate) paused: bool,
    pub(super) inbox: VecDeque<DeferredInput>,
    /// Its oscillator; the wall clock has a further offset.
    pub(crate) clock: Clock,
    pub(crate) wall_offset_ms: i64,
    pub(super) wake_at: Option<u64>,
    /// Its writes become durable late.
    pub(crate) disk_slow: bool,
    /// If set, its next write is torn; the value seeds the damage.
    pub(crate) tears: Option<u64>,
    /// It does not boot before this time.
    pub(crate) off_until_us: u64,
    /// It will not come back.
    pub(crate) gone: bool,
    /// When it last booted or resumed.
    pub(crate) fresh_us: u64,
    /// The newest (generation, incarnation) it has seen of each member, since its boot.
    pub(super) seen: BTreeMap<String, (u64, u64)>,
}

impl Machine {
    /// The power is off.
    fn off(&mut self) {
        self.node = None;
        self.paused = false;
        self.inbox.clear();
        self.wake_at = None;
        self.tears = None;
        self.kernel = Kernel::default();
        self.overlay = Overlay::default();
        self.store.power_cut(self.store.disk.ops() % (WRITTEN_MAX + 1));
        self.boots += 1;
    }
}

impl World {
    /// A power cut: the agent, its pods and what was not synced are gone.
    pub(crate) fn power_cut(&mut self, node: usize, wipe: bool) {
        let m = &mut self.machines[node];
        m.off();
        if m.disk.power_cut(&mut self.rng) > 0 {
            self.marks.hit("disk lost an unsynced record");
        }
        if wipe {
            self.acknowledge_releases();
            let m = &mut self.machines[node];
            m.disk.wipe();
            m.prefix = None;
            m.lost_images = (self.now, std::mem::take(&mut m.images));
            m.ring = self.keys.bundle.clone();
            self.wipe_volumes(node);
        }
    }

    /// Restarts a node after its orderly shutdown.
    pub(super) fn over(&mut self, node: usize, purpose: Purpose) {
        if purpose == Purpose::Power {
            let left = self.machines[node].kernel.pods.len();
            if left > 0 {
                let name = &self.machines[node].name;
                return self.violate(format!("{name} ends with {left} pods"));
            }
            if self.options.racks {
                self.check_power_off(node);
            }
        }
        self.fall_silent(node, true);
        // It waits for its disk.
        self.agent_dies(node);
        if purpose == Purpose::Power {
            self.machines[node].off();
        }
        let after = self.rng.random_range(300_000..=10_000_000);
        self.queue.push(self.now + after, Ev::Boot { node });
    }

    /// A power cut in the middle of a write.
    pub(crate) fn torn_write(&mut self, node: usize, what: Persist, how: u64) {
        if self.options.verbose {
            println!("{:>8} {}: torn write", self.now / 1000, self.machines[node].name);
        }
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(how);
        let m = &mut self.machines[node];
        m.off();
        m.disk.begin(what);
        self.marks.hit("fault torn write");
        match m.disk.tear(&m.name, &mut rng) {
            Ok(torn) if torn.partial => self.marks.hit("disk tore a record"),
            Ok(_) => {}
            Err(wrong) => self.violate(wrong),
        }
        let after = rng.random_range(300_000..=25_000_000);
        self.queue.push(self.now + after, Ev::Boot { node });
    }

    /// The agent alone dies; what it wrote is in the page cache and survives.
    pub(crate) fn agent_dies(&mut self, node: usize) {
        self.fall_silent(node, false);
        let wall = self.wall_ms(node);
        let m = &mut self.machines[node];
        m.node = None;
        m.paused = false;
        m.inbox.clear();
        m.wake_at = None;
        m.disk.sync(wall);
    }
}

/// Where machine `i` is reached.
pub(super) fn address(i: usize) -> SocketAddr {
    let (high, low) = (i / 250, i % 250);
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, high as u8, low as u8 + 1)), 7946)
}

/// The machine at an address; out of range for an unknown one.
pub(super) fn index(addr: SocketAddr) -> usize {
    let SocketAddr::V4(v4) = addr else { return usize::MAX };
    let [a, b, high, low] = v4.ip().octets();
    let ours = (a, b) == (10, 0) && (1..=250).contains(&low);
    if ours { usize::from(high) * 250 + usize::from(low) - 1 } else { usize::MAX }
}

pub(super) fn machine(i: usize, racks: usize, clock: Clock) -> Machine {
    let rack = i % racks;
    // Rows of two racks; fits: nodes are bounded far below.
    let labels = [("rack", format!("r{rack}")), ("row", format!("row{}", rack / 2))];
    Machine {
        name: format!("n{i}"),
        addr: address(i),
        node: None,
        disk: Disk::default(),
        store: Store::default(),
        kernel: Kernel::default(),
        overlay: Overlay::default(),
        late_farewell: None,
        record: NodeRecord {
            cpu_milli: 4_000,
            memory_bytes: 4 << 30,
            pods: 64,
            features: sched::spec::built_in_features().into(),
            labels: labels.into_iter().map(|(k, v)| (k.to_owned(), v)).collect(),
            ..NodeRecord::default()
        },
        devices: BTreeMap::new(),
        reaches_gateway: false,
        drain: false,
        prefix: None,
        ring: Keys::default().bundle,
        images: BTreeSet::new(),
        lost_images: (0, BTreeSet::new()),
        disk_slow: false,
        tears: None,
        boots: 0,
        paused: false,
        inbox: VecDeque::new(),
        clock,
        wall_offset_ms: 0,
        wake_at: None,
        off_until_us: 0,
        gone: false,
        fresh_us: 0,
        seen: BTreeMap::new(),
    }
}
