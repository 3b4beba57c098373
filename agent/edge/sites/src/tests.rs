//! Rules, names and elections. The simulator's example `sites` covers links and faults.

use std::net::Ipv4Addr;

use netshim::sites::alias;
use sched::spec::PeerSelector;

use super::*;
use crate::link::Page;

const POD: Ipv4Addr = Ipv4Addr::new(10, 128, 1, 2);
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 191, 0, 1);

fn candidate(name: &str, rev: u64, rack: &str) -> Candidate {
    Candidate {
        name: name.into(),
        key: Record::new("k", rev, 0, "ca".into(), 0, None),
        endpoint: SocketAddr::from(([198, 18, 0, 1], records::SITE_PORT)),
        address: Ipv4Addr::new(10, 128, 1, 1),
        rack: rack.into(),
        preferred: false,
    }
}

fn rules(list: &[&str]) -> Option<Vec<PeerSelector>> {
    Some(list.iter().map(|text| PeerSelector::parse(text).unwrap()).collect())
}

/// An app with one pod, which has the same address in every site.
fn app(name: &str, from: &[&str]) -> App {
    let (namespace, name) = name.split_once('/').unwrap();
    App {
        namespace: namespace.into(),
        name: name.into(),
        address: Some(ADDRESS),
        labels: [("app".into(), name.into()), ("namespace".into(), namespace.into())].into(),
        allow: Allow { from: rules(from), to: None },
        replicas: vec![("0".into(), POD, true)],
        local_pods: vec![POD],
        ..App::default()
    }
}

/// The view in berlin with these local apps, and by site its round trip and its one app.
fn view(local: Vec<App>, remote: &[(&str, u32, &App)]) -> View {
    let record = |key: Key<'_>, body: Vec<u8>| {
        Record::new(&key.to_string(), 1, 0, "n1".into(), 0, Some(body.into()))
    };
    let (mut peers, mut records) = (Vec::new(), Vec::new());
    for (number, (site, rtt_ms, app)) in (1..).zip(remote) {
        peers.push(PeerSite { name: (*site).into(), number, ..PeerSite::default() });
        let link = LinkRecord { peer: "n9".into(), rtt_ms: *rtt_ms, contacts: Vec::new() };
        let exports = Export::of(app, "berlin").map(|export| export.encode()).into_iter().collect();
        records.push(record(Key::Link("n1", site), link.encode()));
        records.push(record(Key::Imports("n1", site, 0), Page { exports }.encode()));
    }
    let flock = Snapshot {
        node: "n2",
        site: "berlin",
        peers: &peers,
        candidates: vec![candidate("n1", 1, "")],
        records,
        apps: local,
        key_record: &|_| None,
    };
    Site::default().update(0, &flock, &Reports::new()).view
}

#[test]
fn only_a_rule_that_names_a_site_opens_an_app_to_it() {
    for (from, is_open) in [
        (&["site == oslo"][..], true),
        (&["app == a", "site in [paris, oslo] and app == b on 80"], true),
        (&[], false),
        (&["namespace", "0.0.0.0/0", "240.0.0.0/4"], false),
        (&["site"], false),
        (&["site != paris"], false),
        (&["site == paris"], false),
        (&["site in [paris, oslo] and site != oslo"], false),
    ] {
        let db = app("shop/db", from);
        assert_eq!(Export::of(&db, "oslo").is_some(), is_open, "{from:?}");
        let table = view(vec![db.clone()], &[("oslo", 1, &db)]).table;
        assert_eq!(table.may_accept(alias(1, POD), (POD, 80)), is_open, "{from:?}");
    }
    let without_rules = App { allow: Allow::default(), ..app("shop/db", &[]) };
    assert_eq!(Export::of(&without_rules, "oslo"), None);
}

#[test]
fn a_client_needs_the_servers_rule_and_its_own() {
    let db = app("shop/db", &["site == berlin and app == web on 1,2"]);
    let usable = |client: &str, to: Option<Vec<PeerSelector>>| {
        let client = App { allow: Allow { from: None, to }, ..app(client, &[]) };
        let table = view(vec![client], &[("oslo", 1, &db)]).table;
        (1..=3).filter(|port| table.may_connect(POD, (alias(1, POD), *port))).collect::<Vec<_>>()
    };
    assert_eq!(usable("shop/web", None), [1, 2]);
    assert_eq!(usable("shop/web", rules(&["site == oslo and app == db on 2,3"])), [2]);
    for (client, to) in [
        ("shop/other", None),
        ("blog/web", None),
        ("shop/web", rules(&["site == oslo on 3"])),
        ("shop/web", rules(&["site == oslo and app == cache"])),
        ("shop/web", rules(&["app == db", "0.0.0.0/0"])),
    ] {
        assert!(usable(client, to.clone()).is_empty(), "{client} {to:?}");
    }
}

#[test]
fn an_app_fails_over_to_the_sites_that_it_names_nearest_first() {
    let web = app("shop/web", &["site in [berlin, oslo, paris]"]);
    let remote = [("oslo", 80, &web), ("paris", 20, &web), ("rome", 5, &web)];
    let table = view(vec![web.clone()], &remote).table;
    let mut backends = table.services[&ADDRESS].backends.to_vec();
    backends.sort_by_key(|backend| backend.distance);
    let order: Vec<_> = backends.iter().map(|backend| backend.ip).collect();
    assert_eq!(order, [alias(2, POD), alias(1, POD)]);
    assert!(backends[0].distance < backends[1].distance);
}

#[test]
fn another_site_takes_no_name_outside_of_the_local_namespaces() {
    let (web, example) =
        (app("shop/web", &["site == berlin"]), app("com/example", &["site == berlin"]));
    let names = view(vec![app("shop/db", &[])], &[("oslo", 1, &web), ("paris", 1, &example)]).names;
    assert_eq!(names.anycast.keys().collect::<Vec<_>>(), ["web.shop"]);
    assert_eq!(names.apps.keys().collect::<Vec<_>>(), ["example.com.paris", "web.shop.oslo"]);
    let dotted = Export { app: "www.example".into(), ..Export::of(&web, "berlin").unwrap() };
    assert_eq!(Export::read(&dotted.encode()), None);
}

#[test]
fn labelled_nodes_then_other_racks_then_old_nodes_are_elected() {
    let mut nodes = vec![
        candidate("new", 9, "r1"),
        candidate("second", 2, "r1"),
        candidate("first", 1, "r1"),
        candidate("apart", 8, "r2"),
    ];
    let order = |nodes: &[Candidate]| Vec::from_iter(rank(nodes).iter().map(|n| n.name.clone()));
    assert_eq!(order(&nodes), ["first", "apart", "second", "new"]);
    nodes[0].preferred = true;
    assert_eq!(order(&nodes), ["new", "apart", "first", "second"]);
}

proptest::proptest! {
    /// The map's limits hold whatever a peer reports.
    #[test]
    fn a_peers_exports_fit_their_pages(count in 0..100usize, rule_bytes in 0..9000usize) {
        let export = |n| Export {
            app: format!("a{n}"),
            clients: vec![(vec!["x".repeat(rule_bytes)], Vec::new())],
            ..Export::of(&app("shop/a", &["site == berlin"]), "berlin").unwrap()
        };
        let exports = (0..count).map(|n| export(n).encode()).collect();
        let report = exchange::Report { exports, ..exchange::Report::default() };
        for (key, body) in link::pages("n1", "oslo", &report) {
            proptest::prop_assert!(matches!(Key::parse(&key), Some(Key::Imports(..))));
            proptest::prop_assert!(Page::decode(&body).is_ok());
        }
    }
}
