//! The machine's side of its pods' network, put back whenever another program takes it away.
//!
//! ```text
//!  the kernel's notices, else every 2 s ─▶ firewall's table, forwarding, mesh0 as they were made? ─▶ put back, and told
//!                                                                │ refused
//!                                                                ▼
//!                                      mesh0 is down: pods reach neither this machine nor the outside
//! ```
//!
//! Any reload of Debian's nftables deletes the tables of all (`flush ruleset`), `sysctl --system` ends forwarding where a file says so, and
//! systemd-networkd takes addresses from each link that it is told to manage.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use super::forward_policy::ForwardPolicy;
use super::notices::Notices;
use super::{HostConfig, close_host, host, mend_host, update_host};
use crate::listening::{self, InUse};
use crate::nft::{self, PortMapping};
use crate::{Error, Overlay, conntrack};

/// From one look to the next where the kernel says nothing.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// While the kernel refuses: doubled from the one to the other.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_LAST: Duration = Duration::from_secs(60);
/// Pause after a look, so many times as long as it took, and at most: who changes his own firewall all the time costs little.
const PAUSE_SHARE: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Firewall, forwarding and `mesh0` of this machine. There is one of each in a network namespace, and whoever makes a `HostNetwork` there has the same.
/// Calls wait for each other, and for the kernel some milliseconds.
pub struct HostNetwork {
    state: Arc<Mutex<State>>,
}

/// By the inode of their network namespace.
static STATES: Mutex<BTreeMap<u64, Weak<Mutex<State>>>> = Mutex::new(BTreeMap::new());

impl Default for HostNetwork {
    /// That of the calling thread's network namespace.
    fn default() -> Self {
        let netns = std::fs::metadata("/proc/thread-self/ns/net").map_or(0, |netns| netns.ino());
        let mut states = STATES.lock().unwrap_or_else(PoisonError::into_inner);
        states.retain(|_, state| state.strong_count() > 0);
        let state = states.get(&netns).and_then(Weak::upgrade).unwrap_or_default();
        states.insert(netns, Arc::downgrade(&state));
        Self { state }
    }
}

#[derive(Default)]
struct State {
    /// None until the node has addresses.
    wanted: Option<(HostConfig, Weak<Overlay>)>,
    ports: Vec<PortMapping>,
    /// Those of programs of this machine that nobody else reaches: [`listening::on_loopback`].
    own: Vec<PortMapping>,
    /// Whether some of them were for datagrams at any time.
    datagrams: bool,
    table: nft::Table,
    /// Whether the data thread has `mesh0`.
    attached: bool,
    /// Why pods do not reach this machine, nor through it the outside.
    closed: Option<String>,
}

/// What a look has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Look {
    /// What others had taken away and is there again, one thing each.
    pub mended: Vec<String>,
    /// Why pods do not reach this machine, nor through it the outside.
    pub closed: Option<String>,
}

impl HostNetwork {
    /// Makes `mesh0` with its firewall, or brings both up to date, and gives it to the data thread. Ports that an earlier agent has published go on.
    /// If the kernel takes no firewall `mesh0` stays closed, and the answer says why. `attached`: the data thread has `mesh0` already.
    ///
    /// # Errors
    /// [`Error::Tun`], [`Error::Netlink`]: there is no `mesh0`.
    pub fn set_up(
        &self,
        config: HostConfig,
        overlay: &Arc<Overlay>,
        attached: bool,
    ) -> Result<Option<String>, Error> {
        let mut state = self.state();
        state.attached |= attached;
        if state.wanted.is_none() {
            // Whatever cannot be read is published anew.
            state.ports = nft::published().unwrap_or_default();
        }
        state.wanted = Some((config.clone(), Arc::downgrade(overlay)));
        let guarded = nft::forward().and_then(|_| state.write_table());
        state.open(&config, overlay, guarded)?;
        Ok(state.closed.clone())
    }

    /// Leads these ports to services, and no others, but for those that a program of this machine has: they are the answer.
    ///
    /// # Errors
    /// [`Error::Netlink`]: the kernel refuses, and those of before stay.
    pub fn publish(&self, ports: &[PortMapping]) -> Result<Vec<InUse>, Error> {
        let in_use = listening::in_use(ports);
        let mut state = self.state();
        // A program that came later does not take a port from its app.
        let lost = |one: &InUse| !state.ports.iter().any(|held| held.has(one));
        let in_use: Vec<InUse> = in_use.into_iter().filter(lost).collect();
        let ports = ports.iter().flat_map(|port| port.without(&in_use)).collect();
        let before = std::mem::replace(&mut state.ports, ports);
        if state.closed.is_none()
            && let Err(error) = state.write_table()
        {
            state.ports = before;
            return Err(error);
        }
        Ok(in_use)
    }

    /// Looks whether all is as it was made, and puts back what is not.
    pub fn look(&self) -> Look {
        self.look_after(None)
    }

    /// `by`: who has changed a firewall last.
    fn look_after(&self, by: Option<&str>) -> Look {
        let mut state = self.state();
        let Some((config, overlay)) = state.wanted.clone() else { return Look::default() };
        let Some(overlay) = overlay.upgrade() else {
            *state = State::default();
            return Look::default();
        };
        let mut mended = Vec::new();
        let guarded = state.mend_firewall(by, &mut mended);
        let result = if guarded.is_err() || state.closed.is_some() {
            state.open(&config, &overlay, guarded)
        } else {
            mend_host(&config).and_then(|missing| {
                let Some(missing) = missing else {
                    mended.push("mesh0 was deleted".into());
                    state.attached = false;
                    return state.open(&config, &overlay, guarded);
                };
                mended.extend(missing);
                Ok(())
            })
        };
        if let Err(error) = result {
            state.closed = Some(error.to_string());
        }
        Look { mended, closed: state.closed.clone() }
    }

    /// Nothing is watched any more: the data thread is about to end.
    pub fn release(&self) {
        *self.state() = State::default();
    }

    /// Looks as soon as the kernel says that something has changed, until the network is released. `tell` is given what is worth telling; `false` from it
    /// is the end as well.
    pub fn watch(&self, mut tell: impl FnMut(Look) -> bool) {
        let (mut notices, mut told, mut pause) = (Notices::open(), None, RETRY_FIRST);
        let mut policy = ForwardPolicy::default();
        loop {
            let wait = if told.is_some() { pause } else { LOOK_EVERY };
            let by = notices.wait(wait);
            let began = std::time::Instant::now();
            let mut look = self.look_after(by.as_deref());
            if self.state().wanted.is_some() && policy.repair() {
                look.mended.push("the FORWARD policy of iptables dropped the pods' packets".into());
            }
            let took = began.elapsed();
            pause = if look.closed.is_some() { (pause * 2).min(RETRY_LAST) } else { RETRY_FIRST };
            let news = !look.mended.is_empty() || look.closed != told;
            told.clone_from(&look.closed);
            if (news && !tell(look)) || self.state().wanted.is_none() {
                return;
            }
            std::thread::sleep((took * PAUSE_SHARE).min(PAUSE_MAX));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Whoever panicked left what the next look puts right.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn write_table(&mut self) -> Result<(), Error> {
        self.own = listening::on_loopback(&self.ports);
        let ports = [&self.ports[..], &self.own].concat();
        self.table.write(&ports)?;
        self.datagrams |= ports.iter().any(|port| !port.tcp);
        if let Some((config, _)) = self.wanted.as_ref().filter(|_| self.datagrams) {
            // A failure costs clients a pause, and the ports are published nevertheless.
            let _ = conntrack::forget(&ports, config.range4);
        }
        Ok(())
    }

    fn mend_firewall(&mut self, by: Option<&str>, mended: &mut Vec<String>) -> Result<(), Error> {
        // A look that fails is no reason to believe that the table is there.
        if !self.table.is_whole().unwrap_or(false) {
            self.write_table()?;
            if self.closed.is_none() {
                let by = by.map(|by| format!(" by {by}")).unwrap_or_default();
                mended.push(format!("the firewall's table `inet {}` was changed{by}", nft::TABLE));
            }
        } else if listening::on_loopback(&self.ports) != self.own {
            self.write_table()?;
        }
        if nft::forward()? {
            mended.push("net.ipv4.ip_forward was 0".into());
        }
        Ok(())
    }

    /// Lets packets pass between this machine and its pods if the firewall is there, and none if it is not: whatever listens on this machine would
    /// answer pods.
    fn open(
        &mut self,
        config: &HostConfig,
        overlay: &Arc<Overlay>,
        guarded: Result<(), Error>,
    ) -> Result<(), Error> {
        self.closed = guarded.err().map(|error| error.to_string());
        if self.closed.is_some() {
            close_host()?;
            return overlay.set_egress(false);
        }
        // The data thread keeps `mesh0` for good; a later prefix only changes its addresses.
        if self.attached {
            update_host(config)?;
        } else {
            overlay.set_host(host(config)?)?;
            self.attached = true;
        }
        overlay.set_egress(true)
    }
}
