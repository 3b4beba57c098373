//! Formats the state of a node.

use client::types::Node;
use sched::record::{CORDON, DRAIN, REBOOT};
use sched::spec::TAINT_PREFIX;

pub use crate::ops::node::devices;
use crate::ops::node::in_maintenance;

/// Formats a node's states other than membership, as a suffix: `, draining`.
#[must_use]
pub fn states(node: &Node) -> String {
    let mut text = String::new();
    if [DRAIN, REBOOT].contains(&&*node.wish) || node.draining && !in_maintenance(node) {
        text.push_str(", draining");
    } else if node.wish == CORDON {
        text.push_str(", cordoned");
    }
    if !node.waits_for.is_empty() {
        text.push_str(", waiting");
    }
    if node.away_until_ms > 0 {
        text += &format!(", planned absence until {}", super::time(node.away_until_ms));
    }
    if node.behind {
        text.push_str(", behind");
    }
    if !node.built_without.is_empty() {
        text.push_str(", minimal");
    }
    if node.tiebreaker {
        text.push_str(", tiebreaker");
    }
    if node.labels.keys().any(|key| key.starts_with(TAINT_PREFIX)) {
        text.push_str(", tainted");
    }
    if in_maintenance(node) {
        text.push_str(", maintenance");
    }
    text
}

/// A network port in one line.
#[must_use]
pub fn port(port: &client::types::Port) -> String {
    let mut parts = vec![format!("{}: {}", port.name, port.mac), port.driver.clone()];
    parts.push(match (port.up, port.speed_mbit) {
        (false, _) => "no link".into(),
        (true, 0) => "up".into(),
        (true, speed) => format!("{speed} Mbit/s"),
    });
    parts.push(format!("MTU {}", port.mtu));
    parts.extend((!port.bond.is_empty()).then(|| format!("in {}", port.bond)));
    parts.extend(
        (!port.switch.is_empty()).then(|| format!("to {} port {}", port.switch, port.switch_port)),
    );
    parts.extend((!port.pci.is_empty()).then(|| format!("at {}", port.pci)));
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use client::types::NodeCondition;

    use super::*;

    #[test]
    fn states_for_people() {
        let node = |wish: &str, draining, condition: &str| Node {
            wish: wish.into(),
            draining,
            conditions: vec![condition.into()],
            ..Node::default()
        };
        assert_eq!(states(&node("", false, "no cgroup")), "");
        assert_eq!(states(&node(CORDON, false, "")), ", cordoned");
        assert_eq!(states(&node(DRAIN, true, "")), ", draining");
        assert_eq!(states(&node("", true, "")), ", draining", "its machine ends");
        assert_eq!(states(&node("", true, "maintenance: it fell")), ", maintenance");
        assert_eq!(states(&node(CORDON, true, "maintenance: x")), ", cordoned, maintenance");
        let away =
            Node { away_until_ms: 60_000, waits_for: "db".into(), ..node(REBOOT, false, "") };
        assert_eq!(
            states(&away),
            ", draining, waiting, planned absence until 1970-01-01T00:01:00Z"
        );
    }

    #[test]
    fn maintenance_is_recognized_by_its_reason() {
        let node = |reason: &str, message: &str| Node {
            conditions: vec![message.into()],
            condition_details: vec![NodeCondition {
                reason: reason.into(),
                message: message.into(),
            }],
            ..Node::default()
        };
        assert_eq!(states(&node("Maintenance", "waiting for a repair")), ", maintenance");
        assert_eq!(states(&node("DiskPressure", "maintenance: a volume")), "");
        assert_eq!(states(&node("", "maintenance: x")), ", maintenance", "of an older node");
    }
}
