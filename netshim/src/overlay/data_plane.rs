//! A set of workers with their sockets and tables: the node's own, or a gateway's links.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use compact::BTreeMap;
use crossbeam_channel::Sender;
use mio::Waker;
use rustix::event::{EventfdFlags, eventfd};

use super::descriptors::{Descriptors, Device, Devices};
use super::engine::{Engine, Peers, queue_bytes_max};
use super::protocol::Fds;
use super::tables::Tables;
use super::turns::Turns;
use super::worker::{self, Order, SystemRng, Worker};
use super::{Config, Gso, sockets};
use crate::connections::capacity_for;
use crate::forwarding::{End, Path, Pods, Routes};
use crate::keys::PublicKey;
use crate::lock::lock;
use crate::service::Shards;
use crate::session::{Identity, Sessions};
use crate::status::{Status, Writer};
use crate::sys;

/// The orders that wait for a worker. The control thread waits for room.
const ORDERS_MAX: usize = 64;
/// The messages from other sites that wait for the agent. More are lost, as on the network.
const MESSAGES_MAX: usize = 64;
const STACK_BYTES: usize = 512 << 10;
/// For a message or a probe that finds no room.
const ORDER_WAIT: Duration = Duration::from_millis(100);

/// How workers reach the control thread.
pub(super) struct Mailbox {
    pub(super) waker: OwnedFd,
    pub(super) messages: Mutex<Vec<(PublicKey, Vec<u8>)>>,
}

impl Mailbox {
    pub(super) fn new() -> io::Result<Self> {
        let waker = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { waker, messages: Mutex::default() })
    }

    /// Says that there is news, and passes these messages on.
    pub(super) fn post(&self, new: &mut Vec<(PublicKey, Vec<u8>)>) {
        let mut messages = lock(&self.messages);
        messages.append(new);
        messages.truncate(MESSAGES_MAX);
        let _ = rustix::io::write(&self.waker, &1_u64.to_ne_bytes());
    }
}

pub(super) struct DataPlane {
    pub(super) tables: Tables,
    devices: Devices,
    /// The devices that workers may still use. Closing one takes too long for them.
    applied: Devices,
    /// The workers until they are started.
    waiting: Vec<Worker>,
    orders: Vec<(Sender<Box<Order>>, Waker)>,
    /// The status that counts its threads.
    status: Option<Status>,
}

impl DataPlane {
    pub(super) fn new(
        config: &Config,
        sockets: Fds,
        status: &Status,
        mailbox: &Arc<Mailbox>,
        is_links: bool,
    ) -> io::Result<Self> {
        let (count, memory_bytes) = (usize::from(config.workers), sys::memory_bytes());
        let counters = |writer| status.counters(if is_links { Writer::Links } else { writer });
        let (key, psk) = (config.static_key.clone(), config.psk.clone());
        let boot = config.boot.wrapping_add(sys::monotonic_us() / 1_000);
        let identity = Identity { key, psk, boot, aes: has_aes() };
        let mut sessions = Sessions::new(identity, sys::monotonic_us(), &mut SystemRng::new());
        sessions.roaming = is_links;
        let own = config.own_prefixes().map_err(io::Error::other)?;
        let (routes, pods) = (Arc::new(Routes::new(own, &[])), Pods::default());
        let path = Path { routes, pods, host: false, names: false, mtu: config.mtu };
        let shards = (0..count.next_power_of_two()).map(|number| counters(Writer::Shard(number)));
        let shards = Shards::new(capacity_for(memory_bytes), shards.collect());
        let tables = Tables::new(path, Peers::new(sessions, config.mtu), shards);
        let has_gso = config.gso == Gso::Auto && sockets::has_gso(&sockets);
        let (mut waiting, mut orders) = (Vec::new(), Vec::new());
        for number in 0..config.workers {
            let counters = counters(Writer::Worker(number.into()));
            let lanes = (!is_links).then_some((number, config.workers));
            let engine =
                Engine::new(&tables, lanes, counters.clone(), SystemRng::new(), memory_bytes);
            let place = (number, config.workers);
            let fds = Descriptors::new(sockets.clone(), place, has_gso, status.clone(), counters)?;
            let (sender, inbox) = crossbeam_channel::bounded(ORDERS_MAX);
            orders.push((sender, Waker::new(fds.poll.registry(), worker::WAKE)?));
            let turns = Turns::new(queue_bytes_max(memory_bytes));
            waiting.push(Worker::new(engine, turns, fds, inbox, mailbox.clone()));
        }
        let (devices, status) = (Arc::new(BTreeMap::new()), (!is_links).then(|| status.clone()));
        Ok(Self { tables, applied: devices.clone(), devices, waiting, orders, status })
    }

    pub(super) fn is_started(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Starts one thread for all workers. It starts the others when it gets busy.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let (workers, status) = (std::mem::take(&mut self.waiting), self.status.clone());
        status.as_ref().inspect(|status| status.threads.store(1, Relaxed));
        // The first round already has the devices.
        let installed = self.send_all(|done| self.snapshot(done));
        thread(0).spawn(move || worker::run(workers, status.as_ref()))?;
        let _ = installed.recv();
        self.applied = self.devices.clone();
        Ok(())
    }

    pub(super) fn attach(&mut self, end: End, device: Device) {
        Arc::make_mut(&mut self.devices).insert(end, Arc::new(device));
    }

    pub(super) fn detach(&mut self, end: End) {
        Arc::make_mut(&mut self.devices).remove(&end);
    }

    fn snapshot(&self, done: Sender<()>) -> Order {
        Order::Install {
            snapshot: self.tables.snapshot.clone(),
            devices: self.devices.clone(),
            done,
        }
    }

    /// Gives the workers the changes so far, and waits until all have them.
    pub(super) fn apply(&mut self) {
        if self.is_started() {
            let _ = self.send_all(|done| self.snapshot(done)).recv();
            self.applied = self.devices.clone();
        }
    }

    /// Waits until all workers have answered.
    pub(super) fn is_alive(&self) -> bool {
        self.is_started() && self.send_all(Order::Check).iter().count() == self.orders.len()
    }

    /// Waits until no worker sends or receives any more.
    pub(super) fn stop(&mut self) {
        if self.is_started() {
            let _ = self.send_all(Order::Stop).recv();
        }
        self.orders.clear();
    }

    /// The result is disconnected when all workers are done with their order.
    fn send_all(&self, order: impl Fn(Sender<()>) -> Order) -> crossbeam_channel::Receiver<()> {
        let (done, all_done) = crossbeam_channel::bounded(self.orders.len());
        for (orders, waker) in &self.orders {
            let _ = orders.send(Box::new(order(done.clone())));
            let _ = waker.wake();
        }
        all_done
    }

    /// For the first worker. It may be lost.
    pub(super) fn order(&self, order: Order) {
        if let Some((orders, waker)) = self.orders.first().filter(|_| self.is_started()) {
            let _ = orders.send_timeout(Box::new(order), ORDER_WAIT);
            let _ = waker.wake();
        }
    }
}

impl Drop for DataPlane {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) fn thread(worker: usize) -> std::thread::Builder {
    std::thread::Builder::new().name(format!("overlay-{worker}")).stack_size(STACK_BYTES)
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    let aes = std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    let aes = std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let aes = false;
    aes
}
