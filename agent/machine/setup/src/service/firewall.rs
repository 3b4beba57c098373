//! Which of a node's ports the host's firewall closes, and the commands that open them. No IO.
//!
//! The addresses of other nodes are not known here. So a rule for some sources counts as open for
//! the flock's ports if it names the port or a network, and never for the public ports.

mod firewalld;
mod ufw;

use super::facts::Facts;

/// A problem and its fix.
type Problem = (String, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Port(u16, &'static str);

/// The ports of a flock, then those of the ingress.
const PORTS: [Port; 5] =
    [Port(7400, "udp"), Port(7401, "udp"), Port(7402, "tcp"), Port(80, "tcp"), Port(443, "tcp")];

impl Port {
    fn is_public(self) -> bool {
        matches!(self.0, 80 | 443)
    }

    /// Whether a list such as `80,443/tcp`, `7400:7402` or `7400-7401/udp` includes it.
    fn is_in(self, list: &str) -> bool {
        let (numbers, protocol) = list.split_once('/').unwrap_or((list, self.1));
        let includes = |range: &str| {
            let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
            matches!((first.parse(), last.parse()), (Ok(a), Ok(b)) if (a..=b).contains(&self.0))
        };
        protocol == self.1 && numbers.split(',').any(includes)
    }
}

/// A rule, reduced to what matters for the ports of a node.
#[derive(Clone, Debug, Default)]
struct Rule {
    /// Lists of ports; `None` for all ports.
    ports: Option<Vec<String>>,
    /// The only address, network or interface whose packets it matches.
    source: Option<String>,
    allows: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Access {
    Open,
    OpenFrom(String),
    /// No rule opens it.
    Closed,
    /// A rule closes it, so one that is appended has no effect.
    Denied,
}

/// Applies rules of which the first match wins.
fn access(rules: &[Rule], is_open_by_default: bool, port: Port) -> Access {
    let names = |lists: &Vec<String>| lists.iter().any(|list| port.is_in(list));
    let mut sources = Vec::new();
    let mut rest = if is_open_by_default { Access::Open } else { Access::Closed };
    for rule in rules.iter().filter(|rule| rule.ports.as_ref().is_none_or(names)) {
        let Some(source) = &rule.source else {
            rest = if rule.allows { Access::Open } else { Access::Denied };
            break;
        };
        // All ports for a single address is how an administrator's machine is let in.
        let is_for_nodes = rule.ports.is_some() || source.parse::<std::net::IpAddr>().is_err();
        if rule.allows && is_for_nodes && !port.is_public() {
            sources.push(source.as_str());
        }
    }
    if rest == Access::Open || sources.is_empty() {
        return rest;
    }
    sources.dedup();
    Access::OpenFrom(sources.join(", "))
}

/// The ports that a firewall blocks.
fn blocked(access: impl Fn(Port) -> Access) -> Vec<Port> {
    let is_blocked = |port: &Port| matches!(access(*port), Access::Closed | Access::Denied);
    PORTS.into_iter().filter(is_blocked).collect()
}

/// Whether other machines send through this interface.
fn is_external(interface: &str) -> bool {
    !["lo", "mesh0", "docker", "br-", "virbr"].iter().any(|name| interface.starts_with(name))
}

/// Names ports together with their purpose.
fn describe(ports: &[Port]) -> String {
    let purposes = [
        (false, "nodes need (site gateways also need UDP 7403)"),
        (true, "the ingress needs for HTTPS and its certificates"),
    ];
    let parts = purposes.into_iter().filter_map(|(is_public, purpose)| {
        let ports = ports.iter().filter(|port| port.is_public() == is_public);
        let names: Vec<String> = ports.map(|p| format!("{} {}", p.1.to_uppercase(), p.0)).collect();
        (!names.is_empty()).then(|| format!("{}, which {purpose}", names.join(" and ")))
    });
    parts.collect::<Vec<_>>().join(", and ")
}

/// Formats ports as arguments, with `dash` in a range.
fn arguments(ports: &[Port], dash: char) -> Vec<String> {
    let ranges = ports.chunk_by(|a, b| a.1 == b.1 && a.0 + 1 == b.0);
    let argument = |range: &[Port]| match range {
        [Port(first, protocol), .., Port(last, _)] => format!("{first}{dash}{last}/{protocol}"),
        one => one.iter().map(|Port(number, protocol)| format!("{number}/{protocol}")).collect(),
    };
    ranges.map(argument).collect()
}

/// Everything that keeps packets from a node or its pods.
pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(text) = &facts.ufw {
        problems.extend(ufw::Status::parse(text, &facts.link).problems());
    }
    if let Some(text) = &facts.firewalld {
        problems.extend(firewalld::Zones::parse(text).problems());
    }
    if facts.drops_incoming {
        problems.push((
            "nftables or iptables drops incoming packets by default, and this check cannot evaluate those rules"
                .into(),
            format!("make sure that the firewall accepts {}", describe(&PORTS)),
        ));
    }
    problems
}

/// The finding of a machine without problems.
pub(super) fn summary(facts: &Facts) -> String {
    let ufw = facts.ufw.as_deref().map(|text| ufw::Status::parse(text, &facts.link));
    let zones = facts.firewalld.as_deref().map(firewalld::Zones::parse);
    let all = ufw.iter().flat_map(|ufw| PORTS.map(|port| ufw.incoming(port)));
    let mut all = all.chain(zones.iter().flat_map(|zones| PORTS.map(|port| zones.incoming(port))));
    let limited = all.find_map(|access| match access {
        Access::OpenFrom(sources) => Some(format!(
            "the flock's ports are open only from {sources}: all nodes and operators must connect from those addresses"
        )),
        _ => None,
    });
    limited.unwrap_or_else(|| "no firewall blocks nodes or pods".into())
}
