//! Whether a flock starts by itself after a power cut, and which of its machines are behind.

use client::types::Node;
use serde::Serialize;

use super::is_machine;

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct ColdStart {
    /// Every node starts without an operator.
    pub starts: bool,
    /// The nodes that do not, and what the others depend on.
    pub reasons: Vec<String>,
}

/// `None` for a flock without a machine that Quelea boots.
#[must_use]
pub fn judge(nodes: &[Node]) -> Option<ColdStart> {
    let machines: Vec<&Node> = nodes.iter().filter(|node| is_machine(node)).collect();
    // A node boots only peers of its architecture, and only x86-64 has a BIOS.
    let is_arm64 = |node: &Node| node.labels.get("arch").is_some_and(|arch| arch == "arm64");
    let has_server = machines.iter().any(|node| node.boots_peers && !node.bios && !is_arm64(node));
    let mut reasons = Vec::new();
    let mut add = |applies: &dyn Fn(&Node) -> bool, reason: &str| {
        let names = machines.iter().filter(|node| applies(node)).map(|node| node.name.as_str());
        let names = Vec::from_iter(names).join(", ");
        reasons.extend((!names.is_empty()).then(|| format!("{names}: {reason}")));
        names.is_empty()
    };
    let starts = add(
        &|it| !it.installed,
        "not installed, so only `quelea boot serve` boots it; see `quelea node install`",
    ) & add(
        &|it| it.installed && it.boot_state != "disk",
        "the state disk is not mounted; see `quelea node inspect`",
    ) & add(
        &|it| it.installed && it.bios && !has_server,
        "has no UEFI, and no installed UEFI node has a rack.toml to boot it by",
    );
    add(
        &|it| it.installed && it.bios && has_server,
        "has no UEFI; another node boots it if rack.toml lists it",
    );
    let servers = machines.iter().map(|node| node.dhcp_server.as_str()).filter(|it| !it.is_empty());
    for server in compact::BTreeSet::from_iter(servers) {
        add(&|it| it.dhcp_server == server, &format!("waits for the DHCP server {server}"));
    }
    (!machines.is_empty()).then_some(ColdStart { starts, reasons })
}

/// Marks the machines whose kernel or `quelead` is older than another machine's.
pub fn mark_behind(nodes: &mut [Node]) {
    let numbers = |text: &str| -> Vec<u64> {
        text.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok()).collect()
    };
    let versions =
        |node: &Node| [numbers(node.kernel.trim_end_matches("-16k")), numbers(&node.version)];
    let machines = || nodes.iter().filter(|node| is_machine(node)).map(versions);
    let newest = [0, 1].map(|part| machines().map(|it| it[part].clone()).max().unwrap_or_default());
    for node in nodes.iter_mut().filter(|node| is_machine(node)) {
        node.behind = versions(node).iter().zip(&newest).any(|(own, newest)| own < newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(name: &str) -> Node {
        let (kernel, version) = ("6.12.100+deb12-amd64".into(), "0.2.0".into());
        Node {
            name: name.into(),
            boot_state: "disk".into(),
            installed: true,
            kernel,
            version,
            ..Node::default()
        }
    }

    #[test]
    fn a_flock_starts_if_every_machine_has_a_disk_or_a_peer_to_boot_from() {
        assert_eq!(judge(&[Node::default()]), None);
        let mut nodes = vec![installed("a"), Node::default()];
        assert_eq!(judge(&nodes), Some(ColdStart { starts: true, reasons: Vec::new() }));
        nodes.push(Node { bios: true, boots_peers: true, ..installed("b") });
        assert!(!judge(&nodes).unwrap().starts, "a BIOS machine cannot boot itself");
        nodes[0].boots_peers = true;
        nodes[0].labels.insert("arch".into(), "arm64".into());
        assert!(!judge(&nodes).unwrap().starts, "nor can an arm64 machine boot it");
        nodes[0].labels.clear();
        nodes[0].dhcp_server = "10.0.0.1".into();
        let ColdStart { starts, reasons } = judge(&nodes).unwrap();
        assert!(starts && reasons[1] == "a: waits for the DHCP server 10.0.0.1", "{reasons:?}");
        nodes.push(Node { installed: false, ..installed("c") });
        let ColdStart { starts, reasons } = judge(&nodes).unwrap();
        assert!(!starts && reasons[0].starts_with("c: not installed"), "{reasons:?}");
    }

    #[test]
    fn only_machines_are_compared_and_by_number() {
        let debian = Node { kernel: "7.0.1".into(), ..Node::default() };
        let old_kernel = Node { kernel: "6.12.99+deb12-amd64".into(), ..installed("b") };
        let mut nodes = [
            installed("a"),
            old_kernel,
            Node { version: "0.1.9".into(), ..installed("c") },
            debian,
            Node { kernel: "6.12.100+deb12-arm64-16k".into(), ..installed("d") },
        ];
        mark_behind(&mut nodes);
        assert_eq!(nodes.map(|node| node.behind), [false, true, true, false, false]);
    }
}
