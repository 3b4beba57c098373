//! The agent's side of a change to the machine's network: it hands the settings of `rack.toml` to
//! `quelea-netd` on trial, and confirms them once it reaches another node. netd reverts them
//! otherwise.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use abi::network::{
    APPLIED_FILE, BOOT_PORT_FILE, ERROR_FILE, FAILED_FILE, FILE, TRIAL_FILE, TRIAL_S,
};
use events::Event;
use rand::seq::IndexedRandom as _;
use setup::boot_facts::{self, Net};

use crate::error::ApiError;
use crate::node::Cluster;
use crate::node::command::Report;
use crate::state::ServerState;

/// In the run directory: an operator has sent a `rack.toml` since the boot.
const OPERATOR_FILE: &str = "network.operator";
/// The flock has this time to learn that it should leave the node's pods alone.
const NOTICE: Duration = Duration::from_secs(3);
/// And this time to see the node again after a revert.
const RETURN: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
const PROBES_MAX: usize = 3;

/// The settings files of the machine.
pub(crate) struct Files<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) run: &'a Path,
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

impl Files<'_> {
    fn trial(&self) -> Option<String> {
        read(&self.dir.join(TRIAL_FILE))
    }

    fn is_current(&self, wanted: &str) -> bool {
        read(&self.dir.join(FILE)).unwrap_or_default() == wanted
    }

    fn has_failed(&self, wanted: &str) -> bool {
        read(&self.run.join(FAILED_FILE)).is_some_and(|text| text == wanted)
    }

    /// Whether netd is still to put a trial into effect.
    pub(crate) fn is_changing(&self) -> bool {
        self.trial().is_some_and(|text| read(&self.run.join(APPLIED_FILE)) != Some(text))
    }

    /// Whether these settings have neither passed nor failed a trial. netd ends a trial before it
    /// writes the reason, and an end without a reason would look like a success.
    pub(crate) fn is_pending(&self, wanted: &str) -> bool {
        let is_refused = || self.has_failed(wanted) && !self.error().is_empty();
        self.trial().is_some() || !self.is_current(wanted) && !is_refused()
    }

    /// Why the newest settings are not in effect; empty if they are.
    pub(crate) fn error(&self) -> String {
        boot_facts::read(&self.run.join(ERROR_FILE))
    }

    fn forget_failure(&self) {
        if std::fs::remove_file(self.run.join(FAILED_FILE)).is_ok() {
            let _ = std::fs::remove_file(self.run.join(ERROR_FILE));
        }
    }

    /// An operator has sent a file, so settings that have failed get another trial.
    pub(crate) fn note_operator(&self) {
        self.forget_failure();
        let _ = std::fs::write(self.run.join(OPERATOR_FILE), "");
    }

    pub(crate) fn begin_trial(&self, wanted: &str) {
        if self.trial().is_some() {
            return;
        }
        self.forget_failure();
        // No boot server has named the port of a machine that was booted from a stick.
        let address = Path::new("/sys/class/net").join(Net::read(self.run).device).join("address");
        if let Some(mac) = read(&address).filter(|_| !self.dir.join(BOOT_PORT_FILE).exists()) {
            let _ = abi::file::replace(&self.dir.join(BOOT_PORT_FILE), mac.as_bytes());
        }
        if let Err(error) = abi::file::replace(&self.dir.join(TRIAL_FILE), wanted.as_bytes()) {
            tracing::warn!(%error, "cannot write the network settings to {}", self.dir.display());
        }
    }
}

#[derive(Default)]
pub(super) struct Trial {
    /// Since when the flock has been told of a trial that is to come.
    announced: Option<Instant>,
    /// Since when the trial has been in effect.
    applied: Option<Instant>,
    /// The last moment at which one was in progress.
    seen: Option<Instant>,
}

impl Trial {
    /// Whether the flock should wait for this node before it replaces its pods.
    pub(super) fn is_on(&self) -> bool {
        self.seen.is_some_and(|at| at.elapsed() < RETURN)
    }

    /// Returns whether the settings are still to pass or fail.
    pub(super) async fn turn(
        &mut self,
        shared: &ServerState,
        wanted: &str,
    ) -> Result<bool, ApiError> {
        let files = shared.machine.network();
        if files.trial().is_some() {
            (self.announced, self.seen) = (None, Some(Instant::now()));
            if files.is_changing() {
                return Ok(true);
            }
            let applied = *self.applied.get_or_insert_with(Instant::now);
            let is_good = is_reachable(shared, applied).await?;
            if is_good && std::fs::rename(files.dir.join(TRIAL_FILE), files.dir.join(FILE)).is_ok()
            {
                shared
                    .core
                    .command(Report { about: "machine", event: Event::NetworkChanged {} })
                    .await?;
            }
            return Ok(true);
        }
        self.applied = None;
        if files.is_current(wanted) {
            files.forget_failure();
            return Ok(false);
        }
        if files.has_failed(wanted) {
            // The old settings do no better for a node that has booted before its seeds.
            let is_due = self.seen.is_none_or(|at| at.elapsed().as_secs() >= TRIAL_S);
            let is_alone = |cluster: &Cluster| {
                cluster.gossip().members().nth(1).is_none() && !cluster.config.join.is_empty()
            };
            if !is_due || !shared.core.read(is_alone).await? {
                return Ok(false);
            }
        }
        self.seen = Some(Instant::now());
        if self.announced.get_or_insert_with(Instant::now).elapsed() >= NOTICE {
            files.begin_trial(wanted);
        }
        Ok(true)
    }
}

/// Whether another node answers a connection from the node's new address. Without any, it takes a
/// request of the operator who has made the change.
async fn is_reachable(shared: &ServerState, since: Instant) -> Result<bool, ApiError> {
    let (own, peers) = shared.core.read(peers).await?;
    let net = Net::read(&shared.machine.run);
    // The agent restarts if the address has changed.
    if net.address.is_none() || net.has_settings && net.address != Some(own) {
        return Ok(false);
    }
    if peers.is_empty() {
        return Ok(
            !shared.machine.run.join(OPERATOR_FILE).exists() || shared.machine.was_asked(since)
        );
    }
    Ok(reaches_any(own, &peers).await)
}

/// Whether one of a few peers accepts a connection from this address.
pub(crate) async fn reaches_any(own: IpAddr, peers: &[SocketAddr]) -> bool {
    let chosen = Vec::from_iter(peers.sample(&mut rand::rng(), PROBES_MAX).copied());
    for peer in chosen {
        if tokio::time::timeout(PROBE_TIMEOUT, connect(own, peer)).await.is_ok_and(|it| it.is_ok())
        {
            return true;
        }
    }
    false
}

/// The node's address, and the API addresses of the other nodes or else of its seeds.
pub(crate) fn peers(cluster: &Cluster) -> (IpAddr, Vec<SocketAddr>) {
    let (config, name) = (&cluster.config, cluster.name());
    let others = cluster
        .gossip()
        .members()
        .filter(|it| *it.name != *name && it.state != gossip::State::Left);
    let mut peers = Vec::from_iter(others.filter_map(|it| cluster.api_of(&it.name).ok()));
    if peers.is_empty() {
        let seeds = config.join.iter().filter(|seed| seed.ip() != config.address);
        peers.extend(seeds.map(|seed| SocketAddr::new(seed.ip(), config.ports.api)));
    }
    (config.address, peers)
}

async fn connect(own: IpAddr, peer: SocketAddr) -> std::io::Result<()> {
    let socket = if own.is_ipv4() {
        tokio::net::TcpSocket::new_v4()
    } else {
        tokio::net::TcpSocket::new_v6()
    }?;
    socket.bind((own, 0).into())?;
    socket.connect(peer).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_trial_is_pending_until_its_reason_is_written() {
        let dir = scratch::temp_dir("trial");
        let files = Files { dir: &dir, run: &dir };
        std::fs::write(dir.join(FAILED_FILE), "new").unwrap();
        assert!(files.is_pending("new"));
        std::fs::write(dir.join(ERROR_FILE), "cannot set rings.rx").unwrap();
        assert!(!files.is_pending("new"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
