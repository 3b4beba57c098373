//! Exempts `mesh0` from a `FORWARD` policy of `DROP`, which Docker and ufw set.
//!
//! A drop in any table is final, so the rules must go into that program's table. The host's
//! `iptables` writes them, whichever backend it uses.

use std::process::Command;
use std::time::{Duration, Instant};

use super::HOST_INTERFACE;

const DIRECTIONS: [&str; 2] = ["-i", "-o"];
/// The check intervals: while nftables is changing, and otherwise, because the legacy backend sends
/// no notifications.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

fn iptables(action: &str, rule: &[&str]) -> Option<String> {
    let output =
        Command::new("iptables").args(["-w", "1", action, "FORWARD"]).args(rule).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn change(action: &str) -> bool {
    DIRECTIONS
        .iter()
        .all(|direction| iptables(action, &[direction, HOST_INTERFACE, "-j", "ACCEPT"]).is_some())
}

pub(super) fn remove() {
    change("-D");
}

/// When the chain was last checked, and at which generation of nftables.
#[derive(Default)]
pub(super) struct ForwardPolicy(Option<(Instant, Option<u32>)>);

impl ForwardPolicy {
    /// Whether rules were added. They come last, and not at all if the operator has one for
    /// `mesh0`.
    pub(super) fn repair(&mut self) -> bool {
        let generation = crate::nft::generation().ok();
        if self.0.is_some_and(|(at, seen)| {
            at.elapsed() < if seen == generation { PAUSES.1 } else { PAUSES.0 }
        }) {
            return false;
        }
        self.0 = Some((Instant::now(), generation));
        let chain = iptables("-S", &[]).unwrap_or_default();
        chain.contains("-P FORWARD DROP") && !chain.contains(HOST_INTERFACE) && change("-A")
    }
}
