//! The commands that let packets through. A drop in any firewall is final, so there are commands
//! for each one that filters such packets, and each puts its rule first.

use compact::BTreeSet;

use super::{Host, PORTS};

/// A program with rules on a host, as `facts.sh` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    /// With the zone of the default route's link, and whether `mesh0` has one.
    Firewalld {
        zone: String,
        has_pod_zone: bool,
    },
    /// A built-in chain. `program` is a variant of `iptables`, with `-t` for a further table.
    Iptables {
        program: String,
        chain: String,
    },
    /// A base chain, named with its family and table.
    Nftables {
        hook: String,
        chain: String,
    },
}

impl Firewall {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        Some(match Vec::from_iter(line.split_whitespace())[..] {
            ["ufw"] => Self::Ufw,
            ["firewalld", zone, ref pods @ ..] => {
                Self::Firewalld { zone: zone.into(), has_pod_zone: !pods.is_empty() }
            }
            [program, chain] if program.starts_with("ip") => {
                Self::Iptables { program: program.into(), chain: chain.into() }
            }
            [program, chain, table] if program.starts_with("ip") => {
                Self::Iptables { program: format!("{program} -t {table}"), chain: chain.into() }
            }
            ["nft", hook, family, table, chain] => {
                Self::Nftables { hook: hook.into(), chain: format!("{family} {table} {chain}") }
            }
            _ => return None,
        })
    }

    fn filters(&self, is_ipv6: bool) -> bool {
        match self {
            Self::Iptables { program, .. } => program.starts_with("ip6") == is_ipv6,
            Self::Nftables { chain, .. } => {
                !chain.starts_with(if is_ipv6 { "ip " } else { "ip6 " })
            }
            Self::Ufw | Self::Firewalld { .. } => true,
        }
    }

    fn commands(&self, traffic: Traffic, ports: &Ports) -> Vec<String> {
        use Traffic::{Forward, Input, Output, Replies};
        // The ingress and the agent connect to pods through `mesh0`.
        let rules = |dash, of_ports: &dyn Fn(&str, Vec<String>) -> String, pods: [&str; 2]| {
            let mut rules = Vec::from_iter(ranges(ports, dash).map(|(it, all)| of_ports(it, all)));
            match traffic {
                Input | Replies => {}
                Output => rules.push(pods[1].into()),
                Forward => rules = pods.map(String::from).into(),
            }
            rules.into_iter()
        };
        match self {
            Self::Ufw if traffic != Replies => {
                let route = if traffic == Forward { "route " } else { "" };
                let out = if traffic == Output { "out " } else { "" };
                let rule =
                    |protocol: &str, all: Vec<String>| format!("{out}{}/{protocol}", all.join(","));
                let rules = rules(':', &rule, ["in on mesh0", "out on mesh0"]);
                rules.map(|rule| format!("ufw {route}prepend allow {rule}")).collect()
            }
            Self::Firewalld { zone, .. } if traffic == Input => {
                let options = ranges(ports, '-').flat_map(|(protocol, all)| {
                    all.into_iter().map(move |range| format!(" --add-port={range}/{protocol}"))
                });
                let add =
                    format!("firewall-cmd --permanent --zone={zone}{}", String::from_iter(options));
                vec![add, RELOAD.into()]
            }
            Self::Firewalld { .. } if traffic == Forward => vec![TRUST_PODS.into(), RELOAD.into()],
            Self::Iptables { program, chain } if traffic.passes(chain) => {
                let command = |rule: String| format!("{program} -I {chain} {rule} -j ACCEPT");
                if traffic == Replies {
                    return vec![command("-m conntrack --ctstate ESTABLISHED,RELATED".into())];
                }
                let rule = |protocol: &str, all: Vec<String>| {
                    format!("-p {protocol} -m multiport --dports {}", all.join(","))
                };
                rules(':', &rule, ["-i mesh0", "-o mesh0"]).map(command).collect()
            }
            Self::Nftables { hook, chain } if traffic.passes(hook) => {
                let command = |rule: String| format!("nft 'insert rule {chain} {rule} accept'");
                if traffic == Replies {
                    return vec![command("ct state established,related".into())];
                }
                let rule = |protocol: &str, all: Vec<String>| {
                    format!("{protocol} dport {{ {} }}", all.join(", "))
                };
                rules('-', &rule, ["iifname mesh0", "oifname mesh0"]).map(command).collect()
            }
            _ => Vec::new(),
        }
    }
}

const TRUST_PODS: &str = "firewall-cmd --permanent --zone=trusted --change-interface=mesh0";
const RELOAD: &str = "firewall-cmd --reload";

/// Each port with whether it is TCP.
type Ports = BTreeSet<(bool, u16)>;

/// The packets to let through.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Input,
    Output,
    Replies,
    /// From and to pods.
    Forward,
}

impl Traffic {
    fn passes(self, hook: &str) -> bool {
        match &*hook.to_ascii_lowercase() {
            "input" => matches!(self, Self::Input | Self::Replies),
            "output" => matches!(self, Self::Output | Self::Replies),
            "prerouting" | "ingress" => self == Self::Input,
            _ => self == Self::Forward,
        }
    }
}

/// The ports by protocol. One port of a node's range stands for all: some may not have been tried.
fn ranges(ports: &Ports, dash: char) -> impl Iterator<Item = (&'static str, Vec<String>)> {
    let of = move |(is_tcp, protocol)| {
        let widen = |port: u16| {
            let found =
                PORTS.into_iter().find(|(tcp, all, _)| *tcp == is_tcp && all.contains(&port));
            match found.map_or((port, port), |(_, all, _)| all.into_inner()) {
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first}{dash}{last}"),
            }
        };
        let mut all =
            Vec::from_iter(ports.iter().filter(|it| it.0 == is_tcp).map(|it| widen(it.1)));
        all.dedup();
        (!all.is_empty()).then_some((protocol, all))
    };
    [(false, "udp"), (true, "tcp")].into_iter().filter_map(of)
}

pub(super) fn advise(host: &Host, traffic: Traffic, ports: &Ports) -> String {
    let is_ipv6 = traffic != Traffic::Forward && host.address.is_some_and(|ip| ip.is_ipv6());
    let firewalls = host.firewalls.iter().filter(|firewall| firewall.filters(is_ipv6));
    let commands = Vec::from_iter(firewalls.flat_map(|firewall| firewall.commands(traffic, ports)));
    if commands.is_empty() {
        return match traffic {
            Traffic::Forward => "accept forwarded packets from and to the interface mesh0",
            Traffic::Replies => "accept the packets of established connections",
            Traffic::Input | Traffic::Output => "accept these packets",
        }
        .to_owned()
            + "; no filter chain of ufw, firewalld, iptables or nftables was found for them";
    }
    let is_saved = |command: &String| command.starts_with("ufw") || command.starts_with("firewall");
    let save = match commands.iter().all(is_saved) {
        true => "",
        false => "; add the same to the rules that the host loads at boot",
    };
    format!("run `{}`{save}", commands.join("`, `"))
}

/// The fix if firewalld treats pods as it does strangers.
pub(super) fn zone_for_pods(host: &Host) -> Option<String> {
    let lacks = |it: &Firewall| matches!(it, Firewall::Firewalld { has_pod_zone: false, .. });
    host.firewalls.iter().any(lacks).then(|| format!("run `{TRUST_PODS}`, `{RELOAD}`"))
}
