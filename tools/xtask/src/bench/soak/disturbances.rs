//! What a rack's nodes endure beside their load: floods, maintenance and upgrades.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::Flock;

use super::super::net;
use super::super::peers::until;

/// Its processes are replaced, so their growth cannot be measured.
pub(super) const UPGRADED: &str = "n3";
const PERIOD: Duration = Duration::from_secs(70);
const FLOOD_TIME: Duration = Duration::from_secs(10);
const ABSENCE: Duration = Duration::from_secs(15);

/// Its second argument counts the earlier ones of its kind.
type Disturbance = fn(&Flock, u8) -> Result<()>;

const ALL: [(&str, Disturbance); 3] =
    [("flood", flood), ("maintenance", maintain_rack), ("upgrade", upgrade_overlay)];

/// Runs them in turn. Returns how many have failed, and how many have run.
pub(super) fn repeat_until(flock: &Flock, end: Instant) -> (u64, u64) {
    let (start, mut failed, mut count) = (Instant::now(), 0, 0);
    let turns = (0..u8::MAX).flat_map(|round| ALL.map(|it| (round, it)));
    for (due, (round, (name, disturb))) in (1..).map(|n| start + PERIOD * n).zip(turns) {
        if due + PERIOD > end {
            break;
        }
        thread::sleep(due.saturating_duration_since(Instant::now()));
        count += 1;
        if let Err(error) = disturb(flock, round) {
            eprintln!("{name} after {:.0?}: {error:#}", start.elapsed());
            failed += 1;
        }
    }
    (failed, count)
}

/// Each node's ingress in turn.
fn flood(flock: &Flock, round: u8) -> Result<()> {
    let to = SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, 1 + round % 3), 443);
    ensure!(net::flood(flock, to, FLOOD_TIME)? > 0, "no packet was sent");
    Ok(())
}

/// The other racks have the local volumes and their copies.
fn maintain_rack(flock: &Flock, _: u8) -> Result<()> {
    let drained = flock.quelea(&["node", "drain", "-l", "rack=r3", "--for", "5m"]);
    thread::sleep(ABSENCE);
    flock.quelea(&["node", "uncordon", "-l", "rack=r3"]).and(drained)?;
    flock.quelea(&["flock", "rebalance", "--yes"]).map(drop)
}

/// Another file counts as another build, so the new agent replaces the overlay process.
fn upgrade_overlay(flock: &Flock, _: u8) -> Result<()> {
    let dir = flock.program().parent().context("quelea is in no directory")?;
    fs::copy(dir.join("quelead"), dir.join("next"))?;
    fs::rename(dir.join("next"), dir.join("quelead"))?;
    let old = flock.overlay_of(UPGRADED)?;
    kill(Pid::from_raw(flock.agent_of(UPGRADED)?.trim().parse()?), Signal::SIGTERM)?;
    until("the overlay process is replaced", || Ok(flock.overlay_of(UPGRADED)? != old))
}
