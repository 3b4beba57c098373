//! Reads the output of `ufw status verbose`.

use super::{Access, Port, Problem, Rule, access, arguments, blocked, describe, is_external};

const ACTIONS: [&str; 4] = ["ALLOW", "DENY", "REJECT", "LIMIT"];

#[derive(Default)]
pub(super) struct Status {
    incoming: Vec<Rule>,
    outgoing: Vec<Rule>,
    allows_incoming: bool,
    denies_outgoing: bool,
}

/// The column `To` or `From`, such as `10.0.0.0/24 80,443/tcp (Nginx Full) on eth0`.
#[derive(Default)]
struct End<'a> {
    address: Option<&'a str>,
    ports: Option<String>,
    interface: Option<&'a str>,
}

impl<'a> End<'a> {
    fn parse(words: &[&'a str]) -> Self {
        let mut end = Self::default();
        if let Some(at) = words.iter().position(|word| *word == "on") {
            end.interface = words.get(at + 1).copied();
        }
        for word in words.iter().take_while(|word| **word != "on" && !word.starts_with('(')) {
            let first = word.split('/').next().unwrap_or_default();
            if first != "Anywhere" && first.parse::<std::net::IpAddr>().is_err() {
                end.ports = Some((*word).to_owned());
                continue;
            }
            // `Anywhere/udp` and `10.0.0.0/8/udp` are all ports of one protocol.
            let protocol = word.rsplit_once('/').filter(|(_, last)| last.parse::<u8>().is_err());
            end.ports = protocol.map(|(_, protocol)| format!("1:65535/{protocol}"));
            end.address = (first != "Anywhere").then(|| protocol.map_or(*word, |(rest, _)| rest));
        }
        end
    }
}

impl Status {
    /// `link` is the interface with the default route.
    pub(super) fn parse(text: &str, link: &str) -> Self {
        let mut status = Self {
            allows_incoming: text.contains("allow (incoming)"),
            denies_outgoing: text.contains("(outgoing)") && !text.contains("allow (outgoing)"),
            ..Self::default()
        };
        for line in text.lines() {
            let words: Vec<&str> =
                line.split_whitespace().take_while(|word| *word != "#").collect();
            let Some(at) = words.iter().position(|word| ACTIONS.contains(word)) else { continue };
            let (to, rest) = words.split_at(at);
            let (action, rules, from) = match rest {
                [action, "OUT", from @ ..] => (action, &mut status.outgoing, from),
                [_, "FWD", ..] | [] => continue,
                [action, "IN", from @ ..] | [action, from @ ..] => {
                    (action, &mut status.incoming, from)
                }
            };
            let (to, from) = (End::parse(to), End::parse(from));
            let interface = to.interface.or(from.interface).filter(|name| *name != link);
            // A general rule for IPv6 is the twin of one for IPv4, or leaves IPv4 closed.
            let is_twin = from.address.is_none() && words.contains(&"(v6)");
            let is_for_source_port =
                from.ports.as_ref().is_some_and(|ports| !ports.starts_with("1:65535/"));
            if is_twin || is_for_source_port || interface.is_some_and(|name| !is_external(name)) {
                continue;
            }
            rules.push(Rule {
                ports: to.ports.or(from.ports).map(|list| vec![list]),
                source: from.address.or(interface).map(str::to_owned),
                // LIMIT admits six connections in 30 s, which the API and the ingress exceed.
                allows: *action == "ALLOW",
            });
        }
        status
    }

    pub(super) fn incoming(&self, port: Port) -> Access {
        access(&self.incoming, self.allows_incoming, port)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (adjective, keyword, rules, is_open) in [
            ("", "", &self.incoming, self.allows_incoming),
            ("outgoing ", "out ", &self.outgoing, !self.denies_outgoing),
        ] {
            let access = |port| access(rules, is_open, port);
            let ports = blocked(access);
            if ports.is_empty() {
                continue;
            }
            let is_denied = ports.iter().any(|port| access(*port) == Access::Denied);
            let commands = arguments(&ports, ':').into_iter();
            // The ingress connects to pods through this interface.
            let to_pods = (!keyword.is_empty()).then(|| "on mesh0".to_owned());
            let commands: Vec<String> =
                commands.chain(to_pods).map(|p| format!("`ufw allow {keyword}{p}`")).collect();
            let first = match is_denied {
                true => {
                    "delete the rules that deny or limit these ports (`ufw status numbered`, `ufw delete NUMBER`), then "
                }
                false => "",
            };
            let found = format!("ufw blocks {adjective}{}", describe(&ports));
            problems.push((found, format!("{first}{}", commands.join(", "))));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closed(rules: &str) -> Vec<u16> {
        let status = Status::parse(rules, "eth0");
        blocked(|port| status.incoming(port)).into_iter().map(|port| port.0).collect()
    }

    #[test]
    fn each_port_is_checked_by_protocol_range_source_and_order() {
        const ALL: &[u16] = &[7400, 7401, 7402, 80, 443];
        for (rules, expected) in [
            ("22/tcp ALLOW IN Anywhere", ALL),
            ("7402/tcp ALLOW Anywhere", &[7400, 7401, 80, 443]),
            ("7400:7402/tcp ALLOW IN Anywhere", &[7400, 7401, 80, 443]),
            ("7000:8000/udp ALLOW IN Anywhere # 7402/tcp", &[7402, 80, 443]),
            ("7401 ALLOW IN Anywhere\n8080,17402/tcp ALLOW IN Anywhere", &[7400, 7402, 80, 443]),
            ("80,443/tcp (Nginx Full) ALLOW IN Anywhere", &[7400, 7401, 7402]),
            ("10.0.0.5 443/tcp on eth0 ALLOW IN Anywhere (log)", &[7400, 7401, 7402, 80]),
            ("Anywhere ALLOW IN 10.0.0.0/24", &[80, 443]),
            ("Anywhere ALLOW IN 10.0.0.0/24/udp", &[7402, 80, 443]),
            ("Anywhere on wg0 ALLOW IN Anywhere", &[80, 443]),
            ("443,7402/tcp ALLOW IN 10.0.0.2", &[7400, 7401, 80, 443]),
            ("Anywhere ALLOW IN 203.0.113.5", ALL),
            ("Anywhere on docker0 ALLOW IN Anywhere", ALL),
            ("Anywhere ALLOW IN 53/udp", ALL),
            ("7402/tcp (v6) ALLOW IN Anywhere (v6)", ALL),
            ("7402/tcp ALLOW OUT Anywhere\n80/tcp ALLOW FWD Anywhere", ALL),
            ("7402/tcp LIMIT IN Anywhere", ALL),
            ("Anywhere DENY IN 192.0.2.9\n80 DENY IN Anywhere\nAnywhere ALLOW IN Anywhere", &[80]),
            ("Default: allow (incoming), allow (outgoing)\n7401/udp REJECT IN Anywhere", &[7401]),
        ] {
            assert_eq!(closed(rules), expected, "{rules}");
        }
    }

    #[test]
    fn following_the_advice_ends_the_warnings() {
        let mut text = "Default: deny (incoming), deny (outgoing), disabled (routed)\n".to_owned();
        let problems = Status::parse(&text, "eth0").problems();
        assert_eq!(problems.len(), 2);
        for command in problems.iter().flat_map(|(_, mend)| mend.split('`').skip(1).step_by(2)) {
            let ports = command.strip_prefix("ufw allow ").unwrap();
            text += &match ports.strip_prefix("out ") {
                Some(ports) => format!("{ports} ALLOW OUT Anywhere\n"),
                None => format!("{ports} ALLOW IN Anywhere\n"),
            };
        }
        assert_eq!(Status::parse(&text, "eth0").problems(), []);
        let denied = Status::parse(&format!("443 DENY IN Anywhere\n{text}"), "eth0").problems();
        assert!(denied[0].1.starts_with("delete the rules"), "{denied:?}");
    }
}
