//! The upstream resolvers: pods use the same servers and search domains as their node.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use abi::resolv::ResolvConf;

/// How long a change of `/etc/resolv.conf` may go unnoticed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A cached copy of the host's `/etc/resolv.conf`.
#[derive(Default)]
pub(super) struct HostResolvers {
    conf: ResolvConf,
    loaded_at: Option<Instant>,
}

impl HostResolvers {
    /// The current configuration. It always has a server: like libc, it defaults to localhost.
    pub(super) fn get(&mut self) -> &ResolvConf {
        if self.loaded_at.is_none_or(|at| at.elapsed() >= RELOAD_INTERVAL) {
            self.loaded_at = Some(Instant::now());
            self.conf = ResolvConf::read();
            if self.conf.servers.is_empty() {
                self.conf.servers.push((Ipv4Addr::LOCALHOST, 53).into());
            }
        }
        &self.conf
    }
}
