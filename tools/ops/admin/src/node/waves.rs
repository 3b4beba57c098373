//! Chooses the nodes that a rolling reboot or upgrade takes next. It does no IO.
//!
//! Whether an app can spare a node is for the node's gate to say. These rules protect what no
//! disruption budget covers: the other racks, the flock's majority, and all nodes from a bad image.

use client::types::Node;
use compact::BTreeSet;

use super::select::is_up;

/// What is done to each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Reboot,
    /// The machine boots another image.
    Upgrade,
    /// Only the agent restarts, with another build. No pod moves, and no gate is asked.
    AgentUpgrade,
}

/// Nodes that serve one app or volume, of which only some may be away together.
#[derive(Debug)]
pub struct Peers {
    pub nodes: BTreeSet<String>,
    pub away_max: usize,
}

/// The state of a rolling operation.
#[derive(Debug)]
pub struct Plan {
    pub kind: Kind,
    pub due: BTreeSet<String>,
    pub done: BTreeSet<String>,
    /// Nodes that need a wave of their own.
    pub alone: BTreeSet<String>,
    /// The node that the command cannot do without.
    pub last: Option<String>,
    /// Limits in place of the gate.
    pub peers: Vec<Peers>,
}

/// Nodes that stop taking pods together. The next wave begins when all of them are back.
#[derive(Debug)]
pub struct Wave {
    pub nodes: Vec<Node>,
    /// How many of them may be down at once.
    pub down_max: usize,
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a String> {
    node.labels.get(key)
}

impl Plan {
    #[must_use]
    pub fn new(kind: Kind, due: impl IntoIterator<Item = String>) -> Self {
        let (due, done, alone) = (due.into_iter().collect(), BTreeSet::new(), BTreeSet::new());
        Self { kind, due, done, alone, last: None, peers: Vec::new() }
    }

    /// Records a node's success.
    pub fn finish(&mut self, name: &str) {
        self.due.remove(name);
        self.done.insert(name.to_owned());
    }

    /// The next wave among the flock's members; `None` once no node that is due is up.
    #[must_use]
    pub fn next_wave(&self, flock: &[Node]) -> Option<Wave> {
        let mut due = Vec::from_iter(flock.iter().filter(|it| self.due.contains(&it.name)));
        due.retain(|node| is_up(node));
        due.sort_by_key(|node| (self.is_last(node), label(node, "rack"), &node.name));
        let (&first, rest) = due.split_first()?;
        let mut nodes = vec![first.clone()];
        if self.goes_alone(first, flock) {
            return Some(Wave { nodes, down_max: 1 });
        }
        // Nodes that are down already count against the half.
        let absent = flock.iter().filter(|node| !is_up(node)).count();
        let down_max = ((flock.len() - 1) / 2).saturating_sub(absent).max(1);
        let is_in_rack = |node: &Node| label(node, "rack") == label(first, "rack");
        // A whole rack is marked only if its pods have another place to go.
        let takes_pods = |node: &Node| is_up(node) && !node.tiebreaker && node.wish.is_empty();
        let marks_all = self.kind != Kind::AgentUpgrade
            && flock.iter().any(|node| takes_pods(node) && !is_in_rack(node));
        for node in rest.iter().filter(|it| is_in_rack(it) && !self.goes_alone(it, flock)) {
            if (marks_all || nodes.len() < down_max) && self.peers_allow(&nodes, node) {
                nodes.push((*node).clone());
            }
        }
        Some(Wave { nodes, down_max })
    }

    fn is_last(&self, node: &Node) -> bool {
        self.last.as_ref() == Some(&node.name)
    }

    fn goes_alone(&self, node: &Node, flock: &[Node]) -> bool {
        // Each architecture has an image of its own.
        let is_proven = flock
            .iter()
            .any(|it| self.done.contains(&it.name) && label(it, "arch") == label(node, "arch"));
        !node.has_gate
            || self.is_last(node)
            || self.alone.contains(&node.name)
            || self.kind != Kind::Reboot && (!is_proven || label(node, "rack").is_none())
    }

    fn peers_allow(&self, wave: &[Node], next: &Node) -> bool {
        self.peers.iter().filter(|peers| peers.nodes.contains(&next.name)).all(|peers| {
            wave.iter().filter(|node| peers.nodes.contains(&node.name)).count() < peers.away_max
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes from words such as `a1`, which is in the rack `a`. A name with `x` has no rack.
    fn flock(names: &str) -> Vec<Node> {
        let node = |name: &str| Node {
            name: name.into(),
            state: "alive".into(),
            has_gate: true,
            labels: Some(("rack".to_owned(), name[..1].to_owned()))
                .filter(|(_, rack)| rack != "x")
                .into_iter()
                .collect(),
            ..Node::default()
        };
        names.split(' ').map(node).collect()
    }

    fn plan(kind: Kind, flock: &[Node]) -> Plan {
        Plan::new(kind, flock.iter().map(|node| node.name.clone()))
    }

    /// All waves, each with its limit if that is below its size.
    fn waves(mut plan: Plan, flock: &[Node]) -> String {
        let mut all = Vec::new();
        while let Some(Wave { nodes, down_max }) = plan.next_wave(flock) {
            nodes.iter().for_each(|node| plan.finish(&node.name));
            let limit = (down_max < nodes.len()).then(|| format!("(max {down_max})"));
            all.push(Vec::from_iter(nodes.into_iter().map(|it| it.name).chain(limit)).join(" "));
        }
        all.join(" | ")
    }

    const RACKS: &str = "a1 b1 c1 a2 b2 c2 a3 b3 c3";

    #[test]
    fn an_upgrade_takes_one_node_and_then_rack_by_rack() {
        let flock = flock(RACKS);
        assert_eq!(waves(plan(Kind::Upgrade, &flock), &flock), "a1 | a2 a3 | b1 b2 b3 | c1 c2 c3");
        assert_eq!(waves(plan(Kind::Reboot, &flock), &flock), "a1 a2 a3 | b1 b2 b3 | c1 c2 c3");
    }

    #[test]
    fn each_architecture_has_a_first_node() {
        let mut flock = flock(RACKS);
        for node in flock.iter_mut().filter(|node| node.name.starts_with('b')) {
            node.labels.insert("arch".into(), "arm64".into());
        }
        let all = waves(plan(Kind::Upgrade, &flock), &flock);
        assert_eq!(all, "a1 | a2 a3 | b1 | b2 b3 | c1 c2 c3");
    }

    #[test]
    fn less_than_half_of_the_flock_is_down() {
        let two = flock("a1 a2 a3 b1 b2 b3");
        assert_eq!(waves(plan(Kind::Reboot, &two), &two), "a1 a2 a3 (max 2) | b1 b2 b3 (max 2)");
        assert_eq!(waves(plan(Kind::AgentUpgrade, &two), &two), "a1 | a2 a3 | b1 b2 | b3");
        let pair = flock("a1 a2");
        assert_eq!(waves(plan(Kind::Reboot, &pair), &pair), "a1 | a2");
    }

    #[test]
    fn the_only_rack_keeps_nodes_for_its_pods() {
        let flock = flock("a1 a2 a3 a4 a5");
        assert_eq!(waves(plan(Kind::Reboot, &flock), &flock), "a1 a2 | a3 a4 | a5");
    }

    #[test]
    fn dead_nodes_are_passed_over_and_count_against_the_half() {
        let mut flock = flock(RACKS);
        flock[0].state = "dead".into();
        flock[3].state = "left".into();
        let all = waves(plan(Kind::Upgrade, &flock), &flock);
        assert_eq!(all, "a3 | b1 b2 b3 (max 2) | c1 c2 c3 (max 2)");
    }

    #[test]
    fn an_upgrade_takes_nodes_without_a_rack_one_at_a_time() {
        let flock = flock("x1 x2 x3 a1 a2");
        assert_eq!(waves(plan(Kind::Upgrade, &flock), &flock), "x1 | x2 | x3 | a1 a2");
    }

    #[test]
    fn older_and_special_nodes_go_alone() {
        let mut flock = flock(RACKS);
        flock.iter_mut().for_each(|node| node.has_gate = !node.name.starts_with('c'));
        let mut plan = plan(Kind::Reboot, &flock);
        plan.last = Some("a1".into());
        plan.alone.insert("b2".into());
        assert_eq!(waves(plan, &flock), "a2 a3 | b1 b3 | b2 | c1 | c2 | c3 | a1");
    }

    #[test]
    fn agents_of_an_apps_nodes_never_restart_all_together() {
        let flock = flock(RACKS);
        let mut plan = plan(Kind::AgentUpgrade, &flock);
        plan.peers.push(Peers { nodes: ["b1", "b2"].map(String::from).into(), away_max: 1 });
        assert_eq!(waves(plan, &flock), "a1 | a2 a3 | b1 b3 | b2 | c1 c2 c3");
    }
}
