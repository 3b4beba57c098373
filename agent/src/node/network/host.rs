//! The host's side of the pod network, which other programs on the machine may change.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use compact::BTreeSet;
use crossbeam_channel::{Receiver, bounded};
use events::{Condition, ConditionReason, Event};
use netshim::addr::Prefix4;
use netshim::podnet::{CheckResult, HostNetwork, Notices};

use super::Network;
use crate::node::Outbox;
use crate::node::outbox::Effect;

/// Reports queued for the core thread; beyond that the watching thread waits.
const REPORTS_MAX: usize = 16;
const STACK_BYTES: usize = 1 << 20;
/// The machine's addresses are read after each change, but neither more nor less often than this.
const ADDRESSES_PAUSE: Duration = Duration::from_secs(1);
const ADDRESSES_WAIT_MAX: Duration = Duration::from_secs(60);
/// Addresses in a node's record.
const ADDRESSES_MAX: usize = 32;

/// A thread that watches and repairs the firewall, forwarding and `mesh0`.
pub(super) struct Watch {
    host: HostNetwork,
    reports: Receiver<CheckResult>,
}

impl Watch {
    fn start(host: HostNetwork, out: &mut Outbox) -> Self {
        let (sender, reports) = bounded(REPORTS_MAX);
        let watched = HostNetwork::default();
        let run = move || watched.watch(|result| sender.send(result).is_ok());
        let thread = thread::Builder::new().name("firewall".into()).stack_size(STACK_BYTES);
        if let Err(error) = thread.spawn(run) {
            out.add_condition(Condition::FirewallWatchFailed { error: error.to_string() });
        }
        Self { host, reports }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.host.release();
    }
}

type Reading = (Vec<Ipv4Addr>, Vec<Ipv6Addr>);

/// The machine's addresses. They come and go, such as a virtual IP that two machines share.
pub(super) struct Addresses {
    all: Reading,
    /// The latest reading, until it is taken.
    latest: Arc<Mutex<Option<Reading>>>,
}

impl Addresses {
    /// Starts a thread that reads them until this is dropped. Reading waits for the kernel's RTNL
    /// lock, which takes seconds while many pods start; the core thread would miss its probes.
    pub(super) fn watch() -> std::io::Result<Self> {
        // Before the first reading, so that no change falls in between.
        let mut notices = Notices::of_addresses();
        let addresses = Self { all: read_addresses(), latest: Arc::default() };
        let latest = Arc::downgrade(&addresses.latest);
        let run = move || {
            loop {
                notices.wait(ADDRESSES_WAIT_MAX);
                let Some(latest) = latest.upgrade() else { return };
                let all = read_addresses();
                *latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(all);
                thread::sleep(ADDRESSES_PAUSE);
            }
        };
        thread::Builder::new().name("addresses".into()).stack_size(STACK_BYTES).spawn(run)?;
        Ok(addresses)
    }

    /// Takes the latest reading, and returns whether it differs.
    fn refresh(&mut self) -> bool {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(all) = latest else { return false };
        std::mem::replace(&mut self.all, all) != self.all
    }
}

/// Leaves out loopback and link-local addresses, which every machine has.
fn read_addresses() -> Reading {
    fn bounded<T: Ord>(all: impl Iterator<Item = T>) -> Vec<T> {
        BTreeSet::from_iter(all).into_iter().take(ADDRESSES_MAX).collect()
    }
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let all = Vec::from_iter(interfaces.filter_map(|one| one.address));
    let v4 = all.iter().filter_map(|one| Some(one.as_sockaddr_in()?.ip()));
    let v6 = all.iter().filter_map(|one| Some(one.as_sockaddr_in6()?.ip()));
    let v6 = v6.filter(|ip| !ip.is_loopback() && !ip.is_unicast_link_local());
    (bounded(v4.filter(|ip| !ip.is_loopback())), bounded(v6))
}

impl Network {
    pub(crate) fn host_addresses(&self) -> &[Ipv4Addr] {
        &self.host_addresses.all.0
    }

    pub(super) fn host_addresses6(&self) -> &[Ipv6Addr] {
        &self.host_addresses.all.1
    }

    /// Reports the findings of the threads that watch the host.
    pub(crate) fn watch_host(&mut self, out: &mut Outbox) {
        if self.host_addresses.refresh() {
            out.push(Effect::ServicesChanged);
            out.republish();
        }
        let Some(watch) = &self.host_watch else { return };
        for result in watch.reports.try_iter().collect::<Vec<_>>() {
            self.host_checked(result, out);
        }
    }

    /// Configures `mesh0` and the firewall, in turn with the thread that repairs them.
    pub(super) fn set_up_host(
        &mut self,
        prefix: Prefix4,
        out: &mut Outbox,
    ) -> Result<(), netshim::Error> {
        let host = HostNetwork::default();
        let result = host.set_up(self.host_config(prefix), &self.overlay);
        self.host_watch.get_or_insert_with(|| Watch::start(host, out));
        // Without the firewall, pods could reach every listener on this machine. So they run, but
        // get no route to the host.
        match result? {
            Some(error) => out.add_condition(Condition::EgressUnavailable { error }),
            None => self.host_checked(CheckResult::default(), out),
        }
        Ok(())
    }

    /// Reports what was repaired, and whether the kernel refuses the configuration.
    pub(crate) fn host_checked(&mut self, result: CheckResult, out: &mut Outbox) {
        for change in result.repaired {
            out.event("network", Event::HostNetworkRepaired { change });
        }
        match result.closed {
            None => {
                out.clear_condition(ConditionReason::EgressUnavailable);
                out.clear_condition(ConditionReason::HostNetworkFailed);
            }
            Some(error) => {
                let condition = Condition::HostNetworkFailed { error };
                out.set_condition(&condition);
                out.event("network", condition);
            }
        }
        out.republish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_comes_or_goes_is_noticed() {
        skip::unless_root();
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let mut addresses = Addresses::watch().unwrap();
        for (change, counts) in
            [("add 192.0.2.1", (1, 0)), ("add fd00::1", (1, 1)), ("del 192.0.2.1/32", (0, 1))]
        {
            let mut ip = std::process::Command::new("ip");
            ip.arg("address").args(change.split(' ')).args(["dev", "lo"]);
            assert!(ip.status().unwrap().success());
            scratch::eventually(change, || addresses.refresh());
            assert_eq!((addresses.all.0.len(), addresses.all.1.len()), counts);
        }
    }
}
