//! The faults. Each function returns when the cause has ended, which may be before the recovery.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::super::servers::Servers;
use super::stack;
use crate::cluster::name;

pub(super) struct Fault {
    pub(super) name: &'static str,
    pub(super) effect: Effect,
    pub(super) inject: fn(&Target<'_>) -> Result<()>,
}

/// What a fault excuses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The machine vanishes without notice.
    Cut,
    /// The machine goes away in order.
    Shutdown,
    /// The machine serves, but a database on it does not.
    Storage,
    /// The machine serves as before.
    None,
    /// An operator's command for the whole flock.
    Everywhere,
}

pub(super) struct Target<'a> {
    pub(super) servers: &'a Servers,
    pub(super) node: usize,
    /// How long the cause lasts.
    pub(super) seconds: u64,
}

/// Its target is not left to chance, so that every run can lose an acknowledged write.
pub(super) const DATABASE_POWER_CUT: &str = "database_power_cut";
const DELETE_DATABASE: &str = "delete_database";

pub(super) const FAULTS: [Fault; 17] = [
    Fault { name: "power_cut", effect: Effect::Cut, inject: power_cut },
    Fault { name: DATABASE_POWER_CUT, effect: Effect::Cut, inject: power_cut },
    Fault { name: "link_down", effect: Effect::Cut, inject: link_down },
    Fault { name: "reboot", effect: Effect::Shutdown, inject: |at| at.servers.reboot(at.node) },
    Fault { name: "disk_full", effect: Effect::Storage, inject: disk_full },
    Fault { name: "disk_stall", effect: Effect::Storage, inject: disk_stall },
    Fault { name: "drain", effect: Effect::Storage, inject: drain },
    Fault { name: "clock_ahead", effect: Effect::None, inject: |at| clock(at, "", "ago") },
    Fault { name: "clock_behind", effect: Effect::None, inject: |at| clock(at, "ago", "") },
    Fault { name: "firewall_reload", effect: Effect::None, inject: firewall_reload },
    Fault { name: "agent_killed", effect: Effect::None, inject: agent_killed },
    Fault { name: "upgrade", effect: Effect::Everywhere, inject: upgrade },
    Fault { name: "release", effect: Effect::Everywhere, inject: release },
    Fault { name: "broken_release", effect: Effect::Everywhere, inject: broken_release },
    Fault { name: "scale_down", effect: Effect::Everywhere, inject: scale_down },
    Fault { name: "restart_cache", effect: Effect::Everywhere, inject: restart_cache },
    Fault { name: DELETE_DATABASE, effect: Effect::Everywhere, inject: delete_database },
];

impl Fault {
    /// Whether the database's only replica may be down.
    pub(super) fn stops_database(&self, is_on_target: bool) -> bool {
        match self.effect {
            Effect::Cut | Effect::Shutdown | Effect::Storage => is_on_target,
            Effect::None => false,
            Effect::Everywhere => self.name == DELETE_DATABASE,
        }
    }
}

impl Target<'_> {
    fn on_node(&self, script: &str) -> Result<()> {
        self.servers.on(self.node, script).map(drop)
    }

    fn operator(&self, script: &str) -> Result<()> {
        self.servers.local(script).map(drop)
    }

    fn run_web(&self, container: &str) -> Result<()> {
        fs::write(self.servers.home().join("web.toml"), stack::web(container))?;
        self.operator("quelea run web.toml")
    }
}

fn power_cut(at: &Target<'_>) -> Result<()> {
    at.servers.power_off(at.node)?;
    thread::sleep(Duration::from_secs(at.seconds));
    at.servers.start_again(at.node)
}

fn link_down(at @ Target { node, seconds, .. }: &Target<'_>) -> Result<()> {
    at.operator(&format!(
        "ip link set tap{node} nomaster; sleep {seconds}; ip link set tap{node} master lan"
    ))
}

/// `fallocate` fails once the disk is full, and keeps what it got.
fn disk_full(at: &Target<'_>) -> Result<()> {
    at.on_node(&format!("fallocate -l 1T /full || sleep {}; rm /full", at.seconds))
}

fn disk_stall(at: &Target<'_>) -> Result<()> {
    at.on_node(&format!("fsfreeze --freeze /; sleep {}; fsfreeze --unfreeze /", at.seconds))
}

fn drain(at: &Target<'_>) -> Result<()> {
    at.operator(&format!("quelea drain {0}; quelea uncordon {0}", name(at.node)))
}

fn clock(at: &Target<'_>, there: &str, back: &str) -> Result<()> {
    at.on_node(&format!("date -s '1 hour {there}'; sleep {}; date -s '1 hour {back}'", at.seconds))
}

/// Debian's file begins with `flush ruleset`.
fn firewall_reload(at: &Target<'_>) -> Result<()> {
    at.on_node("nft -f /etc/nftables.conf")
}

fn agent_killed(at: &Target<'_>) -> Result<()> {
    at.on_node("kill -9 $(systemctl show -P MainPID quelea); sleep 5")
}

/// Trailing bytes make another build.
fn upgrade(at: &Target<'_>) -> Result<()> {
    at.operator("echo next >>bin/quelead; quelea upgrade --all")
}

fn release(at: &Target<'_>) -> Result<()> {
    at.run_web(&format!("env = {{ RELEASE = \"{}\" }}", at.seconds))
}

fn broken_release(at: &Target<'_>) -> Result<()> {
    ensure!(at.run_web("args = [\"--mistyped\"]").is_err(), "the broken release was accepted");
    at.operator("quelea rollback web")
}

fn scale_down(at: &Target<'_>) -> Result<()> {
    at.operator(&format!("quelea scale web 1; sleep {}; quelea scale web 3", at.seconds))
}

fn restart_cache(at: &Target<'_>) -> Result<()> {
    at.operator("quelea restart cache")
}

fn delete_database(at: &Target<'_>) -> Result<()> {
    at.operator(&format!("quelea rm db; sleep {}; quelea run --detach db.toml", at.seconds))
}
