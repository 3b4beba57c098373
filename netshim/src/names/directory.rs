//! A snapshot of apps and replicas, and name resolution against it. No IO. The agent derives
//! each entry from the scheduler's view.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use abi::dns::{A, AAAA, ANY, PTR, RecordData, SRV, TXT};
use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::addr::Prefix4;
use crate::service::{Backend, Condition};

/// The cluster's own top-level domain. Names in it are never forwarded.
pub const DOMAIN: &str = "quelea";
/// The endings of names in Kubernetes. An unknown name with one of them is forwarded.
const KUBERNETES_DOMAINS: [&[&str]; 2] = [&["svc", "cluster", "local"], &["svc"]];
/// The TTL of a service address, which is stable until the app is deleted.
const ADDRESS_TTL_S: u32 = 30;
/// The TTL of replica addresses, which change at any time.
const REPLICA_TTL_S: u32 = 0;

/// Apps with their replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Directory {
    /// The range of all pod and service addresses. Reverse lookups in it are never forwarded.
    pub range: Option<Prefix4>,
    /// By namespace and name.
    pub apps: BTreeMap<(String, String), App>,
    /// The namespace of each local pod, for resolving short names.
    pub client_namespaces: BTreeMap<Ipv4Addr, String>,
    pub sites: Arc<super::SiteNames>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Its own address, if it has one.
    pub address: Option<Ipv4Addr>,
    /// Ports by name, as the spec has them.
    pub ports: Box<[(String, u16)]>,
    pub labels: BTreeMap<String, String>,
    /// Its replicas on live nodes.
    pub pods: Arc<[Backend]>,
    /// The DNS labels of its pods, unless those are their slots. A daemon's are its nodes.
    pub pod_labels: Box<[String]>,
    /// The replicas belong to other apps, or are external addresses.
    pub borrowed: bool,
    /// Its further names within the namespace.
    pub aliases: Box<[String]>,
    /// Its names stand for its replicas, not for its address.
    pub is_headless: bool,
    /// It is headless as in Kubernetes: only ready replicas have names, in that domain.
    pub is_strict: bool,
}

impl App {
    /// Whether names lead to this replica.
    fn lists(&self, pod: &Backend) -> bool {
        !self.is_strict || pod.is(Condition::Ready) || pod.is(Condition::Unattended)
    }

    /// The full name of a replica.
    fn name_of(&self, (namespace, name): &(String, String), pod: &Backend) -> String {
        let label = self.label_of(pod);
        match (self.is_strict, self.borrowed) {
            (true, true) => format!("{label}.{name}.{namespace}.svc.cluster.local"),
            (true, false) => format!("{name}-{label}.{name}.{namespace}.svc.cluster.local"),
            (false, _) => format!("{label}.{name}.{namespace}.{DOMAIN}"),
        }
    }

    /// The first label of a pod's name.
    #[must_use]
    pub fn label_of(&self, pod: &Backend) -> String {
        self.pod_labels.get(pod.slot as usize).cloned().unwrap_or_else(|| pod.slot.to_string())
    }

    /// An entry whose pods are named by these labels instead of their slots.
    #[must_use]
    pub fn labelled(pods: impl Iterator<Item = (String, Backend)>) -> Self {
        let numbered = pods.zip(0..).map(|((label, pod), slot)| (label, Backend { slot, ..pod }));
        let (labels, pods): (Vec<_>, Vec<_>) = numbered.unzip();
        Self { pods: pods.into(), pod_labels: labels.into(), ..Self::default() }
    }

    /// The pods with this label. While a slot moves, two replicas may have it.
    pub fn pods_labelled<'a>(&'a self, label: &'a str) -> impl Iterator<Item = &'a Backend> {
        let slot = label.parse().ok().filter(|slot: &u32| slot.to_string() == label);
        self.pods.iter().filter(move |pod| match self.pod_labels.get(pod.slot as usize) {
            Some(own) => own == label,
            None => Some(pod.slot) == slot,
        })
    }
}

/// The result of resolving a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// The name exists, with these records of the requested type, possibly none.
    Records(Vec<(u32, RecordData)>),
    /// There is no such name.
    NxDomain,
    /// The name is not the cluster's; forward the query.
    Forward,
    /// An unknown single-label name; try the host's search domains.
    Short,
}

/// The part of an app that a name selects.
#[derive(Clone, Copy)]
enum Selector<'a> {
    All,
    /// The ready replicas, or else those of the next rank.
    Best,
    Slot(&'a str),
    Index(u32),
}

/// An app with its namespace and name, and the part of it that a name selects.
type Match<'a> = (&'a (String, String), &'a App, Selector<'a>);

impl Directory {
    /// Resolves a lower-case name for the client at this address.
    pub(crate) fn resolve(&self, client_ip: Ipv4Addr, labels: &[&str], kind: u16) -> Resolution {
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
        // `localhost` and its subdomains resolve to loopback and are never forwarded (RFC 6761,
        // 6.3).
        if name.last() == Some(&"localhost") {
            let (v4, v6) =
                (RecordData::A(Ipv4Addr::LOCALHOST), RecordData::Aaaa(Ipv6Addr::LOCALHOST));
            let all = [(A, v4), (AAAA, v6)].into_iter();
            let asked = all.filter(|(own, _)| kind == *own || kind == ANY);
            return Resolution::Records(asked.map(|(_, data)| (ADDRESS_TTL_S, data)).collect());
        }
        let own = self.client_namespaces.get(&client_ip).map_or("default", String::as_str);
        let short = KUBERNETES_DOMAINS.iter().find_map(|domain| name.strip_suffix(*domain));
        let qualified = short.filter(|short| short.len() > 1);
        let found = self.find(own, name).or_else(|| self.find(own, qualified?));
        match found {
            Some((key, app, whom)) => answer(key, app, whom, service, kind),
            None if let Some(records) = self.resolve_alias(own, name, service, kind) => records,
            None if ours && name.is_empty() => Resolution::Records(Vec::new()),
            None if ours || name.len() == 1 && service.is_some() => Resolution::NxDomain,
            None if name.len() == 1 => Resolution::Short,
            None => Resolution::Forward,
        }
    }

    /// Finds a name for a client in the namespace `own`.
    fn find<'a>(&'a self, own: &str, name: &[&'a str]) -> Option<Match<'a>> {
        // App names have no underscores, but Compose service names do, and other services use those
        // names.
        let dashed = |name: &str| name.replace('_', "-");
        let app =
            |namespace: &str, app: &str| self.apps.get_key_value(&(dashed(namespace), dashed(app)));
        let whole = |(key, app)| (key, app, Selector::All);
        let part = |(key, app): (&'a (String, String), &'a App), first: &'a str| {
            // A pod's host name, as in `db-0.db`.
            let slot = first.strip_prefix(&key.1).and_then(|rest| rest.strip_prefix('-'));
            let label = slot.filter(|_| !app.borrowed).unwrap_or(first);
            let is_all = matches!(first, "pods" | "tasks");
            Some((key, app, if is_all { Selector::Best } else { Selector::Slot(label) }))
                .filter(exists)
        };
        // A pod's host name alone, or Docker's name for a container, which counts from 1.
        let replica = |one: &'a str| {
            let (name, slot) = one.rsplit_once('-')?;
            app(own, name).and_then(|found| part(found, slot)).or_else(|| {
                let (key, app) = app(own, dashed(name).strip_prefix(own)?.strip_prefix('-')?)?;
                let slot = slot.parse::<u32>().ok()?.checked_sub(1)?;
                Some((key, app, Selector::Index(slot))).filter(exists)
            })
        };
        match name {
            [one] => app(own, one).map(whole).or_else(|| replica(one)),
            [first, second] => {
                app(second, first).map(whole).or_else(|| part(app(own, second)?, first))
            }
            [first, second, third] => part(app(third, second)?, first),
            _ => None,
        }
    }

    /// The records of all apps of the namespace that have this alias.
    fn resolve_alias(
        &self,
        namespace: &str,
        name: &[&str],
        service: Option<(&str, &str)>,
        kind: u16,
    ) -> Option<Resolution> {
        let apps = self.apps.range((namespace.to_owned(), String::new())..);
        let apps = apps.take_while(|((own, _), _)| own == namespace);
        let is_name = |alias: &String| alias.split('.').eq(name.iter().copied());
        // The mail or TXT records of a public name that a pod has taken are still the public ones.
        let is_public = name.len() > 1 && service.is_none() && ![A, AAAA, ANY].contains(&kind);
        let mut found = None;
        for (key, app) in apps.filter(|(_, app)| !is_public && app.aliases.iter().any(is_name)) {
            if let Resolution::Records(more) = answer(key, app, Selector::All, service, kind) {
                found.get_or_insert_with(Vec::new).extend(more);
            }
        }
        found.map(Resolution::Records)
    }

    fn reverse(&self, name: &[&str], kind: u16) -> Resolution {
        let octets: Vec<u8> = name.iter().rev().filter_map(|label| label.parse().ok()).collect();
        let Ok(octets) = <[u8; 4]>::try_from(octets) else { return Resolution::Forward };
        let ip = Ipv4Addr::from(octets);
        if !self.range.is_some_and(|range| range.contains(ip)) {
            return Resolution::Forward;
        }
        let name = |(key, app): (&(String, String), &App)| {
            if app.address == Some(ip) {
                return Some(format!("{}.{}.{DOMAIN}", key.1, key.0));
            }
            let is_named = |pod: &Backend| app.lists(pod) && (app.is_strict || !app.borrowed);
            Some(app.name_of(key, app.pods.iter().find(|pod| pod.ip == ip && is_named(pod))?))
        };
        let strict = self.apps.iter().filter(|(_, app)| app.is_strict);
        let found = strict.chain(&self.apps).find_map(name);
        match found {
            Some(name) => records(kind, PTR, || vec![(REPLICA_TTL_S, RecordData::Ptr(name))]),
            None => Resolution::NxDomain,
        }
    }
}

/// A slot name exists only while a replica has that slot.
fn exists((_, app, whom): &Match<'_>) -> bool {
    match whom {
        Selector::Slot(slot) => app.pods_labelled(slot).next().is_some(),
        Selector::Index(slot) => app.pods.iter().any(|pod| pod.slot == *slot),
        Selector::All | Selector::Best => true,
    }
}

fn records(kind: u16, has: u16, make: impl FnOnce() -> Vec<(u32, RecordData)>) -> Resolution {
    Resolution::Records(if kind == has || kind == ANY { make() } else { Vec::new() })
}

fn answer(
    key: &(String, String),
    app: &App,
    whom: Selector<'_>,
    service: Option<(&str, &str)>,
    kind: u16,
) -> Resolution {
    let mut pods: Vec<&Backend> = match whom {
        Selector::All | Selector::Best if app.is_strict => app.pods.iter().collect(),
        Selector::All | Selector::Best => {
            let best = app.pods.iter().filter_map(Backend::rank).min();
            app.pods.iter().filter(|pod| best.is_some() && pod.rank() == best).collect()
        }
        Selector::Slot(slot) => {
            let of_slot = app.pods_labelled(slot);
            of_slot.min_by_key(|pod| pod.rank().unwrap_or(u8::MAX)).into_iter().collect()
        }
        Selector::Index(slot) => {
            let of_slot = app.pods.iter().filter(|pod| pod.slot == slot);
            of_slot.min_by_key(|pod| pod.rank().unwrap_or(u8::MAX)).into_iter().collect()
        }
    };
    pods.retain(|pod| app.lists(pod));
    if app.is_strict && pods.is_empty() {
        return Resolution::NxDomain;
    }
    // Programs find their peers by the SRV records of the bare name.
    if service.is_some() || (app.is_strict && kind == SRV) {
        let port = match service {
            Some((port, "_tcp" | "_udp")) => {
                app.ports.iter().find(|(name, _)| Some(&**name) == port.get(1..)).map(|it| it.1)
            }
            Some(_) => None,
            None => Some(app.ports.first().map_or(0, |(_, port)| *port)),
        };
        let Some(port) = port else { return Resolution::NxDomain };
        let target = |pod: &&Backend| {
            let (target, port) = (app.name_of(key, pod), pod.port.map_or(port, u16::from));
            (REPLICA_TTL_S, RecordData::Srv { port, target, ip: pod.ip })
        };
        return records(kind, SRV, || pods.iter().map(target).collect());
    }
    match (kind, whom, app.address.filter(|_| !app.is_headless)) {
        (A | ANY, Selector::All, Some(address)) => {
            Resolution::Records(vec![(ADDRESS_TTL_S, RecordData::A(address))])
        }
        (TXT, ..) => {
            let label = |(key, value): (&String, &String)| {
                (REPLICA_TTL_S, RecordData::Txt(format!("{key}={value}")))
            };
            Resolution::Records(app.labels.iter().map(label).collect())
        }
        // Replicas have IPv6 addresses, but the directory does not list them, so the answer is
        // empty.
        (AAAA, ..) => Resolution::Records(Vec::new()),
        _ => records(kind, A, || {
            pods.iter().map(|pod| (REPLICA_TTL_S, RecordData::A(pod.ip))).collect()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Condition::{Running, Terminating};

    fn pod(slot: u32, last: u8, ready: bool) -> Backend {
        Backend { slot, ..Backend::new([10, 1, 0, last].into(), ready) }.with(Running, true)
    }

    fn directory() -> Directory {
        let mut directory = Directory {
            range: "10.0.0.0/10".parse().ok(),
            client_namespaces: [([10, 1, 0, 9].into(), "shop".to_owned())].into(),
            ..Directory::default()
        };
        let web = App {
            address: Some([10, 60, 0, 1].into()),
            ports: [("http".to_owned(), 80)].into(),
            labels: [("shard".to_owned(), "7".to_owned())].into(),
            pods: [pod(0, 2, true), pod(1, 3, false), pod(2, 4, true)].into(),
            aliases: ["www.example.com".into(), "front".into()].into(),
            ..App::default()
        };
        let read = App {
            address: Some([10, 60, 0, 2].into()),
            pods: [pod(0, 2, true), pod(1, 4, true)].into(),
            pod_labels: ["web-0".into(), "web-2".into()].into(),
            borrowed: true,
            ..App::default()
        };
        let db = App { pods: [pod(0, 5, false), pod(0, 6, true)].into(), ..App::default() };
        let all = App { is_headless: true, aliases: [].into(), ..web.clone() };
        let read = App { aliases: ["front".into()].into(), ..read };
        let db = App { aliases: ["elsewhere".into()].into(), ..db };
        directory.apps.insert(
            ("shop".into(), "web-all".into()),
            App { address: Some([10, 60, 0, 9].into()), ..all },
        );
        directory.apps.insert(("shop".into(), "web".into()), web);
        directory.apps.insert(("shop".into(), "read".into()), read);
        directory.apps.insert(("dev".into(), "db".into()), db);
        directory
    }

    fn ask(name: &str, kind: u16) -> String {
        ask_in(&directory(), name, kind)
    }

    fn ask_in(directory: &Directory, name: &str, kind: u16) -> String {
        let labels: Vec<&str> = name.split('.').collect();
        let shown = |data: &RecordData| match data {
            RecordData::A(ip) => ip.to_string(),
            RecordData::Aaaa(ip) => ip.to_string(),
            RecordData::Ptr(name) | RecordData::Txt(name) => name.clone(),
            RecordData::Srv { port, target, .. } => format!("{port} {target}"),
        };
        match directory.resolve([10, 1, 0, 9].into(), &labels, kind) {
            Resolution::Records(list) => {
                list.iter().map(|(_, data)| shown(data)).collect::<Vec<_>>().join(" ")
            }
            Resolution::NxDomain => "nothing".into(),
            Resolution::Forward => "outside".into(),
            Resolution::Short => "short".into(),
        }
    }

    #[test]
    fn a_strict_headless_service_names_only_ready_replicas() {
        let mut directory = directory();
        directory.apps.get_mut(&("shop".into(), "web-all".into())).unwrap().is_strict = true;
        let full = |slot| format!("web-all-{slot}.web-all.shop.svc.cluster.local");
        for (name, kind, answer) in [
            ("web-all", A, "10.1.0.2 10.1.0.4".into()),
            ("web-all.shop.svc", SRV, format!("80 {} 80 {}", full(0), full(2))),
            ("2.0.1.10.in-addr.arpa", PTR, full(0)),
            (&full(2), A, "10.1.0.4".into()),
            (&full(1), A, "nothing".into()),
        ] {
            assert_eq!(ask_in(&directory, name, kind), answer, "{name}");
        }
        let app = directory.apps.get_mut(&("shop".into(), "web-all".into())).unwrap();
        app.pods = [pod(0, 2, false)].into();
        assert_eq!(ask_in(&directory, "web-all", A), "nothing");
    }

    #[test]
    fn other_replicas_are_named_only_while_none_is_ready() {
        let mut directory = directory();
        let named = |directory: &Directory| match directory.resolve(
            [10, 1, 0, 9].into(),
            &["pods", "web"],
            A,
        ) {
            Resolution::Records(list) => list.into_iter().map(|(_, data)| data).collect(),
            _ => Vec::new(),
        };
        let pods = |directory: &mut Directory, ready| {
            let web = directory.apps.get_mut(&("shop".into(), "web".into())).unwrap();
            let leaving = pod(1, 4, false).with(Running, false);
            let terminating = leaving.with(Terminating, true);
            web.pods =
                [Backend { ip: [10, 1, 0, 2].into(), ..terminating }, pod(0, 3, ready), leaving]
                    .into();
        };
        pods(&mut directory, false);
        assert_eq!(named(&directory), [RecordData::A([10, 1, 0, 2].into())]);
        pods(&mut directory, true);
        assert_eq!(named(&directory), [RecordData::A([10, 1, 0, 3].into())]);
        // Running replicas are returned, but not one that is about to leave.
        pods(&mut directory, false);
        let web = directory.apps.get_mut(&("shop".into(), "web".into())).unwrap();
        web.pods = web.pods[1..].into();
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
            assert_eq!(found, Resolution::Records(vec![(ADDRESS_TTL_S, address)]), "{name:?}");
        }
    }

    #[test]
    fn names_resolve_as_documented() {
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
            ("01.web", A, "outside"),
            ("1.read", A, "outside"),
            ("9.web.shop.quelea", A, "nothing"),
            ("_http._tcp.web", SRV, "80 0.web.shop.quelea 80 2.web.shop.quelea"),
            ("_smtp._tcp.web", SRV, "nothing"),
            ("read", A, "10.60.0.2"),
            ("pods.read", A, "10.1.0.2 10.1.0.4"),
            ("web-2.read", A, "10.1.0.4"),
            ("web-1", A, "10.1.0.3"),
            ("web-9", A, "short"),
            ("web-1.web", A, "10.1.0.3"),
            ("shop-web-1", A, "10.1.0.2"),
            ("shop-web-0", A, "short"),
            ("tasks.web", A, "10.1.0.2 10.1.0.4"),
            ("web.shop.svc", A, "10.60.0.1"),
            ("web.shop.svc.cluster.local", A, "10.60.0.1"),
            ("web-1.web.shop.svc.cluster.local", A, "10.1.0.3"),
            ("web-2.read.shop.svc.cluster.local", A, "10.1.0.4"),
            ("_http._tcp.web.shop.svc", SRV, "80 0.web.shop.quelea 80 2.web.shop.quelea"),
            ("web.svc", A, "outside"),
            ("kubernetes.default.svc.cluster.local", A, "outside"),
            ("web-all", A, "10.1.0.2 10.1.0.4"),
            ("www.example.com", A, "10.60.0.1"),
            ("www.example.com", TXT, "outside"),
            ("front", A, "10.60.0.2 10.60.0.1"),
            ("elsewhere", A, "short"),
            ("db", A, "short"),
            ("db.dev", A, "10.1.0.6"),
            ("0.db.dev", A, "10.1.0.6"),
            // A namespace named like a top-level domain does not shadow that domain.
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
