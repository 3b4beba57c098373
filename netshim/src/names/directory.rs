//! What the node knows of apps and their replicas, and what each name means by that. Pure; made anew from the scheduler's view
//! whenever that has changed, so that there is nothing to keep in step.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use abi::dns::{A, AAAA, ANY, PTR, RecordData, SRV, TXT};

use crate::addr::Prefix4;

/// The flock's own top-level domain: names in it are never asked outside.
pub const DOMAIN: &str = "quelea";
/// An app's address stays until the app is deleted; seconds.
const ADDRESS_TTL_S: u32 = 30;
/// Replicas come and go; seconds.
const REPLICA_TTL_S: u32 = 0;

/// Apps with their replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Directory {
    /// Every address of the flock's pods and services; nobody outside is asked who they are.
    pub range: Option<Prefix4>,
    /// By namespace and name.
    pub apps: BTreeMap<(String, String), App>,
    /// The namespaces of this node's pods, who ask by short names.
    pub askers: BTreeMap<Ipv4Addr, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct App {
    /// Its own address, if it has one.
    pub address: Option<Ipv4Addr>,
    /// Ports by name, as the spec has them.
    pub ports: BTreeMap<String, u16>,
    pub labels: BTreeMap<String, String>,
    /// Its replicas on live nodes.
    pub pods: Vec<Pod>,
    /// These are replicas of other apps, or addresses outside of the flock.
    pub borrowed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Its slot, or for a daemon its node.
    pub slot: String,
    pub ip: Ipv4Addr,
    /// Its port, if it is another than the one that is asked.
    pub port: Option<u16>,
    /// It passes its probes and is not about to leave.
    pub ready: bool,
    /// It is told to stop and still accepts connections: it is named where no replica is ready.
    pub terminating: bool,
    /// Its containers run and it is not about to leave: it is named where no other is.
    pub running: bool,
    /// It is the one that writes, or one of them, as its probe `primary` says.
    pub primary: bool,
    /// Its node did not answer of late, and is not given up yet.
    pub suspect: bool,
    /// 0 on this node, 1 in its rack, 2 elsewhere.
    pub distance: u8,
}

impl Pod {
    /// Of an app's replicas those with the lowest rank are named. Members of a cluster may each be ready only once they have reached another.
    fn rank(&self) -> Option<u8> {
        [self.ready, self.terminating, self.running]
            .iter()
            .zip(0..)
            .find(|(so, _)| **so)
            .map(|(_, rank)| rank)
    }
}

/// What a question comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The name exists, with these records of the type asked for; maybe none.
    Records(Vec<(u32, RecordData)>),
    /// There is no such name.
    Nothing,
    /// It is not the flock's to say.
    Outside,
    /// A name of one label that the flock does not have: the host may find it in its own domains.
    Short,
}

/// Whom of an app a name means.
#[derive(Clone, Copy)]
enum Whom<'a> {
    All,
    /// Each replica that is ready; where none is, whoever comes next.
    Best,
    Slot(&'a str),
}

impl Directory {
    /// What a name in lower case means to who asks from an address.
    pub(crate) fn resolve(&self, asker: Ipv4Addr, labels: &[&str], kind: u16) -> Meaning {
        if let [name @ .., "in-addr", "arpa"] = labels {
            return self.reverse(name, kind);
        }
        let (labels, ours) = match labels {
            [rest @ .., last] if *last == DOMAIN => (rest, true),
            all => (all, false),
        };
        let (service, name) = match labels {
            [port, protocol, rest @ ..] if port.starts_with('_') && protocol.starts_with('_') => {
                (Some((*port, *protocol)), rest)
            }
            all => (None, all),
        };
        // All names below it as well, of whatever family, and nobody else is asked (RFC 6761, 6.3).
        if name.last() == Some(&"localhost") {
            let (v4, v6) =
                (RecordData::A(Ipv4Addr::LOCALHOST), RecordData::Aaaa(Ipv6Addr::LOCALHOST));
            let all = [(A, v4), (AAAA, v6)].into_iter();
            let asked = all.filter(|(own, _)| kind == *own || kind == ANY);
            return Meaning::Records(asked.map(|(_, data)| (ADDRESS_TTL_S, data)).collect());
        }
        match self.find(asker, name) {
            Some((key, app, whom)) => answer(key, app, whom, service, kind),
            None if ours && name.is_empty() => Meaning::Records(Vec::new()),
            None if ours || name.len() == 1 && service.is_some() => Meaning::Nothing,
            None if name.len() == 1 => Meaning::Short,
            None => Meaning::Outside,
        }
    }

    fn find<'a>(
        &'a self,
        asker: Ipv4Addr,
        name: &[&'a str],
    ) -> Option<(&'a (String, String), &'a App, Whom<'a>)> {
        let own = self.askers.get(&asker).map_or("default", String::as_str);
        // No app has an underscore in its name; Compose's services do, and others have those names in their settings.
        let dashed = |name: &str| name.replace('_', "-");
        let app =
            |namespace: &str, app: &str| self.apps.get_key_value(&(dashed(namespace), dashed(app)));
        let of = |(key, app), first: &'a str| {
            (key, app, if first == "pods" { Whom::Best } else { Whom::Slot(first) })
        };
        match name {
            [one] => app(own, one).map(|(key, app)| (key, app, Whom::All)),
            [first, second] => match app(second, first) {
                Some((key, app)) => Some((key, app, Whom::All)),
                None => app(own, second).map(|found| of(found, first)).filter(exists),
            },
            [first, second, third] => app(third, second).map(|f| of(f, first)).filter(exists),
            _ => None,
        }
    }

    fn reverse(&self, name: &[&str], kind: u16) -> Meaning {
        let octets: Vec<u8> = name.iter().rev().filter_map(|label| label.parse().ok()).collect();
        let Ok(octets) = <[u8; 4]>::try_from(octets) else { return Meaning::Outside };
        let ip = Ipv4Addr::from(octets);
        if !self.range.is_some_and(|range| range.contains(ip)) {
            return Meaning::Outside;
        }
        let found = self.apps.iter().find_map(|((namespace, name), app)| {
            if app.address == Some(ip) {
                return Some(format!("{name}.{namespace}.{DOMAIN}"));
            }
            let pod = app.pods.iter().find(|pod| pod.ip == ip && !app.borrowed)?;
            Some(format!("{}.{name}.{namespace}.{DOMAIN}", pod.slot))
        });
        match found {
            Some(name) => records(kind, PTR, || vec![(REPLICA_TTL_S, RecordData::Ptr(name))]),
            None => Meaning::Nothing,
        }
    }
}

/// A slot that no replica has is no name.
fn exists((_, app, whom): &(&(String, String), &App, Whom<'_>)) -> bool {
    match whom {
        Whom::Slot(slot) => app.pods.iter().any(|pod| pod.slot == *slot),
        Whom::All | Whom::Best => true,
    }
}

fn records(kind: u16, has: u16, make: impl FnOnce() -> Vec<(u32, RecordData)>) -> Meaning {
    Meaning::Records(if kind == has || kind == ANY { make() } else { Vec::new() })
}

fn answer(
    (namespace, name): &(String, String),
    app: &App,
    whom: Whom<'_>,
    service: Option<(&str, &str)>,
    kind: u16,
) -> Meaning {
    let pods: Vec<&Pod> = match whom {
        Whom::All | Whom::Best => {
            let best = app.pods.iter().filter_map(Pod::rank).min();
            app.pods.iter().filter(|pod| best.is_some() && pod.rank() == best).collect()
        }
        // While a slot moves, two replicas may have it.
        Whom::Slot(slot) => {
            let of_slot = app.pods.iter().filter(|pod| pod.slot == slot);
            of_slot.min_by_key(|pod| pod.rank().unwrap_or(u8::MAX)).into_iter().collect()
        }
    };
    if let Some((port, protocol)) = service {
        let port = port.get(1..).and_then(|port| app.ports.get(port));
        let Some(port) = port.filter(|_| matches!(protocol, "_tcp" | "_udp")) else {
            return Meaning::Nothing;
        };
        let target = |pod: &&Pod| {
            let target = format!("{}.{name}.{namespace}.{DOMAIN}", pod.slot);
            let port = pod.port.unwrap_or(*port);
            (REPLICA_TTL_S, RecordData::Srv { port, target, ip: pod.ip })
        };
        return records(kind, SRV, || pods.iter().map(target).collect());
    }
    match (kind, whom, app.address) {
        (A | ANY, Whom::All, Some(address)) => {
            Meaning::Records(vec![(ADDRESS_TTL_S, RecordData::A(address))])
        }
        (TXT, ..) => {
            let label = |(key, value): (&String, &String)| {
                (REPLICA_TTL_S, RecordData::Txt(format!("{key}={value}")))
            };
            Meaning::Records(app.labels.iter().map(label).collect())
        }
        // Replicas have IPv6 addresses, but their records do not tell them: the name is there, such an address is not.
        (AAAA, ..) => Meaning::Records(Vec::new()),
        _ => records(kind, A, || {
            pods.iter().map(|pod| (REPLICA_TTL_S, RecordData::A(pod.ip))).collect()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(slot: &str, last: u8, ready: bool) -> Pod {
        let ip = [10, 1, 0, last].into();
        Pod {
            slot: slot.into(),
            ip,
            port: None,
            ready,
            terminating: false,
            running: true,
            primary: false,
            suspect: false,
            distance: 0,
        }
    }

    fn directory() -> Directory {
        let mut directory = Directory {
            range: "10.0.0.0/10".parse().ok(),
            askers: [([10, 1, 0, 9].into(), "shop".to_owned())].into(),
            ..Directory::default()
        };
        let web = App {
            address: Some([10, 60, 0, 1].into()),
            ports: [("http".to_owned(), 80)].into(),
            labels: [("shard".to_owned(), "7".to_owned())].into(),
            pods: vec![pod("0", 2, true), pod("1", 3, false), pod("2", 4, true)],
            borrowed: false,
        };
        let read = App {
            address: Some([10, 60, 0, 2].into()),
            pods: vec![pod("web-0", 2, true), pod("web-2", 4, true)],
            borrowed: true,
            ..App::default()
        };
        let db = App { pods: vec![pod("0", 5, false), pod("0", 6, true)], ..App::default() };
        directory.apps.insert(("shop".into(), "web".into()), web);
        directory.apps.insert(("shop".into(), "read".into()), read);
        directory.apps.insert(("dev".into(), "db".into()), db);
        directory
    }

    fn ask(name: &str, kind: u16) -> String {
        let labels: Vec<&str> = name.split('.').collect();
        let shown = |data: &RecordData| match data {
            RecordData::A(ip) => ip.to_string(),
            RecordData::Aaaa(ip) => ip.to_string(),
            RecordData::Ptr(name) | RecordData::Txt(name) => name.clone(),
            RecordData::Srv { port, target, .. } => format!("{port} {target}"),
        };
        match directory().resolve([10, 1, 0, 9].into(), &labels, kind) {
            Meaning::Records(list) => {
                list.iter().map(|(_, data)| shown(data)).collect::<Vec<_>>().join(" ")
            }
            Meaning::Nothing => "nothing".into(),
            Meaning::Outside => "outside".into(),
            Meaning::Short => "short".into(),
        }
    }

    #[test]
    fn other_replicas_are_named_only_while_none_is_ready() {
        let mut directory = directory();
        let named = |directory: &Directory| match directory.resolve(
            [10, 1, 0, 9].into(),
            &["pods", "web"],
            A,
        ) {
            Meaning::Records(list) => list.into_iter().map(|(_, data)| data).collect(),
            _ => Vec::new(),
        };
        let pods = |directory: &mut Directory, ready| {
            let web = directory.apps.get_mut(&("shop".into(), "web".into())).unwrap();
            let leaving = Pod { running: false, ..pod("1", 4, false) };
            let terminating = Pod { terminating: true, ..leaving.clone() };
            web.pods =
                vec![Pod { ip: [10, 1, 0, 2].into(), ..terminating }, pod("0", 3, ready), leaving];
        };
        pods(&mut directory, false);
        assert_eq!(named(&directory), [RecordData::A([10, 1, 0, 2].into())]);
        pods(&mut directory, true);
        assert_eq!(named(&directory), [RecordData::A([10, 1, 0, 3].into())]);
        // Those that run, and not one that is about to leave.
        pods(&mut directory, false);
        directory.apps.get_mut(&("shop".into(), "web".into())).unwrap().pods.remove(0);
        assert_eq!(named(&directory), [RecordData::A([10, 1, 0, 3].into())]);
    }

    #[test]
    fn an_app_is_found_by_the_name_that_it_has_in_a_compose_file() {
        let mut directory = directory();
        let db = App { address: Some([10, 60, 0, 3].into()), ..App::default() };
        directory.apps.insert(("shop".into(), "the-db".into()), db);
        for name in [&["the_db"][..], &["the-db"], &["the_db", "shop"]] {
            let found = directory.resolve([10, 1, 0, 9].into(), name, A);
            let address = RecordData::A([10, 60, 0, 3].into());
            assert_eq!(found, Meaning::Records(vec![(ADDRESS_TTL_S, address)]), "{name:?}");
        }
    }

    #[test]
    fn names_mean_what_the_table_says() {
        for (name, kind, means) in [
            ("web", A, "10.60.0.1"),
            ("web.shop", A, "10.60.0.1"),
            ("web.shop.quelea", A, "10.60.0.1"),
            ("web", AAAA, ""),
            ("web", TXT, "shard=7"),
            ("pods.web", A, "10.1.0.2 10.1.0.4"),
            ("1.web", A, "10.1.0.3"),
            ("1.web.shop", A, "10.1.0.3"),
            ("9.web", A, "outside"),
            ("9.web.shop.quelea", A, "nothing"),
            ("_http._tcp.web", SRV, "80 0.web.shop.quelea 80 2.web.shop.quelea"),
            ("_smtp._tcp.web", SRV, "nothing"),
            ("read", A, "10.60.0.2"),
            ("pods.read", A, "10.1.0.2 10.1.0.4"),
            ("web-2.read", A, "10.1.0.4"),
            ("db", A, "short"),
            ("db.dev", A, "10.1.0.6"),
            ("0.db.dev", A, "10.1.0.6"),
            // A namespace called like a top-level domain hides none of its names.
            ("go.dev", A, "outside"),
            ("pkg.go.dev", A, "outside"),
            ("www.example.org", A, "outside"),
            ("quelea", A, ""),
            ("localhost", A, "127.0.0.1"),
            ("localhost", AAAA, "::1"),
            ("foo.localhost", A, "127.0.0.1"),
            ("a.b.localhost", AAAA, "::1"),
            ("foo.localhost", TXT, ""),
            ("4.0.1.10.in-addr.arpa", PTR, "2.web.shop.quelea"),
            ("1.0.60.10.in-addr.arpa", PTR, "web.shop.quelea"),
            ("77.0.1.10.in-addr.arpa", PTR, "nothing"),
            ("8.8.8.8.in-addr.arpa", PTR, "outside"),
        ] {
            assert_eq!(ask(name, kind), means, "{name} {kind}");
        }
    }
}
