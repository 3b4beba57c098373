//! Reads the zones of firewalld, as `facts.sh` lists them.

use compact::Sort as _;

use super::{Access, Port, Problem, Rule, access, arguments, blocked, describe, is_external};

/// The zone of the default route, then the other active ones.
pub(super) struct Zones(Vec<Zone>);

#[derive(Default)]
struct Zone {
    name: String,
    target: String,
    interfaces: Vec<String>,
    sources: Vec<String>,
    ports: Vec<String>,
    rich_rules: Vec<Rule>,
}

impl Zone {
    /// Its rules in the order in which they apply: those that deny come first.
    fn rules(&self) -> Vec<Rule> {
        let ports = (self.target != "ACCEPT").then(|| self.ports.clone());
        let mut rules = self.rich_rules.clone();
        rules.stable_sort_by_key(|rule| rule.allows);
        rules.push(Rule { ports, source: None, allows: true });
        rules
    }
}

/// Reads a rule such as `rule family="ipv4" source address="10.0.0.0/24" port port="7402"
/// protocol="tcp" accept`. `None` if it does not decide about the ports of a node.
fn rich_rule(line: &str) -> Option<Rule> {
    let value = |key: &str| line.split_once(&format!(" {key}=\""))?.1.split('"').next();
    let has = |word: &str| line.split(' ').any(|other| other == word);
    let source = value("source address").or(value("source ipset")).or(value("source mac"));
    let ports = match (value("port port"), value("service name"), value("protocol value")) {
        (Some(ports), ..) => Some(format!("{ports}/{}", value("protocol")?)),
        (_, Some("http"), _) => Some("80/tcp".into()),
        (_, Some("https"), _) => Some("443/tcp".into()),
        (_, Some(_), _) => return None,
        (.., Some(protocol)) => Some(format!("1-65535/{protocol}")),
        _ if has("icmp-type") || has("source-port") => return None,
        _ => None,
    };
    let decides = has("accept") || has("drop") || has("reject");
    let is_ipv6_only = source.is_none() && value("family") == Some("ipv6");
    (decides && !is_ipv6_only).then(|| Rule {
        ports: ports.map(|list| vec![list]),
        source: source.map(str::to_owned),
        allows: has("accept"),
    })
}

impl Zones {
    pub(super) fn parse(text: &str) -> Self {
        let mut zones: Vec<Zone> = Vec::new();
        for line in text.lines() {
            let (key, rest) = line.split_once(' ').unwrap_or((line, ""));
            let words = rest.split_whitespace().map(str::to_owned);
            match (key, zones.last_mut()) {
                ("zone:", _) => zones.push(Zone { name: words.collect(), ..Zone::default() }),
                ("target:", Some(zone)) => zone.target = words.collect(),
                ("interfaces:", Some(zone)) => zone.interfaces.extend(words),
                ("sources:", Some(zone)) => zone.sources.extend(words),
                ("ports:", Some(zone)) => zone.ports.extend(words),
                ("rule", Some(zone)) => zone.rich_rules.extend(rich_rule(line)),
                _ => {}
            }
        }
        Self(zones)
    }

    pub(super) fn incoming(&self, port: Port) -> Access {
        let Some((main, others)) = self.0.split_first() else { return Access::Open };
        let mut rules = Vec::new();
        for zone in others {
            let interfaces = zone.interfaces.iter().filter(|name| is_external(name));
            for source in zone.sources.iter().chain(interfaces) {
                let limit =
                    |rule: Rule| Rule { source: rule.source.or(Some(source.clone())), ..rule };
                rules.extend(zone.rules().into_iter().map(limit));
            }
        }
        rules.extend(main.rules());
        access(&rules, false, port)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let Some(main) = self.0.first() else { return Vec::new() };
        let (mut found, mut commands) = (Vec::new(), Vec::new());
        let ports = blocked(|port| self.incoming(port));
        if ports.iter().any(|port| self.incoming(*port) == Access::Denied) {
            commands.push("remove the rich rules that deny these ports".to_owned());
        }
        if !ports.is_empty() {
            let zone = (!main.name.is_empty()).then(|| format!("--zone={}", main.name));
            let add = arguments(&ports, '-').into_iter().map(|ports| format!("--add-port={ports}"));
            let options: Vec<String> = zone.into_iter().chain(add).collect();
            found.push(describe(&ports));
            commands.push(format!("`firewall-cmd --permanent {}`", options.join(" ")));
        }
        let of_pods = self.0.iter().find(|zone| zone.interfaces.iter().any(|name| name == "mesh0"));
        if !matches!(&*of_pods.unwrap_or(main).target, "ACCEPT" | "") {
            found.push("outbound traffic from pods".into());
            commands
                .push("`firewall-cmd --permanent --zone=trusted --change-interface=mesh0`".into());
        }
        if found.is_empty() {
            return Vec::new();
        }
        let mend = format!("{}, `firewall-cmd --reload`", commands.join(", "));
        vec![(format!("firewalld blocks {}", found.join(", and ")), mend)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_rich_rules_and_other_zones_count() {
        let rule = |rest: &str| format!("rule family=\"ipv4\" {rest}");
        let subnet = "source address=\"10.0.0.0/24\"";
        for (lines, expected) in [
            ("ports: 7402/tcp 7400-7401/tcp".into(), &[7400, 7401, 80, 443][..]),
            ("ports: 7000-8000/udp\nports: 80/tcp".into(), &[7402, 443]),
            ("target: ACCEPT".into(), &[]),
            ("zone: trusted\ntarget: ACCEPT\nsources: 10.0.0.0/24".into(), &[80, 443]),
            (
                "zone: trusted\ntarget: ACCEPT\ninterfaces: mesh0".into(),
                &[7400, 7401, 7402, 80, 443],
            ),
            (rule(&format!("{subnet} accept")), &[80, 443]),
            (rule(&format!("{subnet} service name=\"ssh\" accept")), &[7400, 7401, 7402, 80, 443]),
            (rule("port port=\"7400-7401\" protocol=\"udp\" accept"), &[7402, 80, 443]),
            (format!("target: ACCEPT\n{}", rule("service name=\"http\" reject")), &[80]),
        ] {
            let zones = Zones::parse(&format!("zone: public\n{lines}"));
            let closed: Vec<u16> =
                blocked(|port| zones.incoming(port)).iter().map(|p| p.0).collect();
            assert_eq!(closed, expected, "{lines}");
        }
    }

    #[test]
    fn the_advice_names_the_zone_of_the_link_and_the_interface_of_pods() {
        let zone = "zone: external\ntarget: default\nports: 7402/tcp 80/tcp\n";
        assert_eq!(
            Zones::parse(zone).problems()[0].1,
            "`firewall-cmd --permanent --zone=external --add-port=7400-7401/udp --add-port=443/tcp`, \
             `firewall-cmd --permanent --zone=trusted --change-interface=mesh0`, `firewall-cmd --reload`"
        );
        let followed =
            "ports: 7400-7401/udp 443/tcp\nzone: trusted\ntarget: ACCEPT\ninterfaces: mesh0";
        assert_eq!(Zones::parse(&format!("{zone}{followed}")).problems(), []);
    }
}
