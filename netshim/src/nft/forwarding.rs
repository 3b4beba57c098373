//! Turns IP forwarding on for the pods, without making the host a router.
//!
//! The kernel forwards a packet if the link on which it arrives has the sysctl `forwarding`, and
//! takes any value but 0 for on. The agent writes [`FOR_PODS`] where it finds 0, and the firewall
//! lets those links forward only to `mesh0`. So the kernel itself remembers who turned forwarding
//! on, for as long as the setting lasts.
//!
//! `net.ipv4.ip_forward` is left to the host. A router, a VPN or Docker that sets it overwrites the
//! value of every link, which ends the restriction; and Docker, which finds it off, installs its
//! own. IPv6 has only the global switch, so that one gets the mark.

use std::io;
use std::path::{Path, PathBuf};

use compact::BTreeSet;

use super::message::Batch;
use super::rule::Step::{
    Accept, Drop, Family, FromBridge, InterfaceIn, InterfaceOut, LinkIn, LinkOut, State, Translated,
};
use super::rule::{ESTABLISHED, NFPROTO_IPV4, NFPROTO_IPV6, RELATED, link_name};
use super::{FORWARD, TABLE, add_rule};
use crate::Error;
use crate::podnet::HOST_INTERFACE;

const IPV4: &str = "/proc/sys/net/ipv4/conf";
const IPV6: &str = "/proc/sys/net/ipv6/conf";
const OFF: u8 = b'0';
const FOR_PODS: u8 = b'2';

/// The links that forward only for the pods' sake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuardedLinks {
    ipv4: BTreeSet<String>,
    ipv6: BTreeSet<String>,
}

impl GuardedLinks {
    /// The links that the host does not want to forward. `ipv6` says whether the pods need that.
    pub(crate) fn read(ipv6: bool) -> Self {
        let mut found = Self::default();
        if value(&switch(IPV4, "all")) == Some(OFF) {
            let is_ours =
                |link: &String| matches!(value(&switch(IPV4, link)), Some(OFF | FOR_PODS));
            found.ipv4 = links(IPV4).filter(is_ours).collect();
        }
        let all = value(&switch(IPV6, "all"));
        if all == Some(FOR_PODS) || (ipv6 && all == Some(OFF)) {
            found.ipv6 = links(IPV6).collect();
        }
        found
    }

    /// Turns forwarding on. The rules must be in place.
    pub(crate) fn enable(&self) -> Result<(), Error> {
        for link in &self.ipv4 {
            replace(&switch(IPV4, link), OFF, FOR_PODS)?;
        }
        if !self.ipv6.is_empty() && value(&switch(IPV6, "all")) == Some(OFF) {
            // A machine that forwards ignores router advertisements and would lose its default
            // route, unless `accept_ra` is 2 (ip-sysctl.rst).
            for entry in std::fs::read_dir(IPV6).into_iter().flatten().flatten() {
                replace(&entry.path().join("accept_ra"), b'1', b'2')?;
            }
            replace(&switch(IPV6, "all"), OFF, FOR_PODS)?;
        }
        Ok(())
    }

    /// Turns off what [`GuardedLinks::enable`] has turned on, also in an earlier agent.
    pub(crate) fn disable() -> Result<(), Error> {
        for link in Self::read(false).ipv4 {
            replace(&switch(IPV4, &link), FOR_PODS, OFF)?;
        }
        replace(&switch(IPV6, "all"), FOR_PODS, OFF).map(drop)
    }

    pub(super) fn add_rules(&self, batch: &mut Batch) {
        if *self == Self::default() {
            return;
        }
        let mut add = |rule: &[_]| add_rule(batch, TABLE, &FORWARD, rule);
        let (not_from_pods, not_to_pods) = (InterfaceIn(false), InterfaceOut(false));
        // The rules outlive the agent. A Docker or VPN that starts meanwhile has a new link, and
        // needs its replies and published ports from the old ones.
        add(&[not_from_pods, not_to_pods, State(ESTABLISHED | RELATED), Accept]);
        add(&[not_from_pods, not_to_pods, Translated(true), Accept]);
        for (family, links) in [(NFPROTO_IPV4, &self.ipv4), (NFPROTO_IPV6, &self.ipv6)] {
            for name in links.iter().map(|link| link_name(link)) {
                // With br_netfilter, the frames that a bridge switches pass this chain too.
                add(&[Family(family), LinkIn(name), LinkOut(name), FromBridge, Accept]);
                add(&[Family(family), LinkIn(name), not_to_pods, Drop]);
            }
        }
    }
}

/// Lets the pods' packets leave `mesh0`. Returns `true` if that was off.
pub(crate) fn forward_from_pods() -> Result<bool, Error> {
    replace(&switch(IPV4, HOST_INTERFACE), OFF, b'1')
}

fn switch(family: &str, link: &str) -> PathBuf {
    Path::new(family).join(link).join("forwarding")
}

/// The links on which packets of other machines arrive.
fn links(family: &str) -> impl Iterator<Item = String> {
    let entries = std::fs::read_dir(family).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| !["all", "default", "lo", HOST_INTERFACE].contains(&name.as_str()))
}

/// The digit in a sysctl; `None` if its link has gone, or the kernel has no IPv6.
fn value(path: &Path) -> Option<u8> {
    std::fs::read(path).ok()?.first().copied()
}

/// Changes a sysctl if it has the value `old`, and returns whether it had.
fn replace(path: &Path, old: u8, new: u8) -> Result<bool, Error> {
    if value(path) != Some(old) {
        return Ok(false);
    }
    match std::fs::write(path, [new]) {
        Err(errno) if errno.kind() != io::ErrorKind::NotFound => {
            Err(Error::File { op: "write", path: path.display().to_string(), errno })
        }
        result => Ok(result.is_ok()),
    }
}
