//! Published ports and host names.

use records::Submission;

use crate::node::Services;
use crate::rig::{Rig, spec};

const HTTP: &str = "[[publish]]\nport = 80\nto = 8080";

#[test]
fn a_port_leads_to_its_app_until_the_app_stops() {
    let mut rig = Rig::new();
    rig.run(&spec("web", HTTP)).unwrap();
    rig.until("the firewall is told", |rig| rig.machine.published.len() == 1);
    let port = rig.machine.published[0];
    let address = rig.submission(&spec("web", HTTP)).address.parse().unwrap();
    assert_eq!((port.tcp, port.port, port.to), (true, 80, (address, 8080)));
    rig.until("it is shown", |rig| rig.status().published.len() == 1);
    assert_eq!(rig.status().published[0].port, "80/tcp");

    let stopped = Submission { stopped: true, ..rig.submission(&spec("web", HTTP)) };
    rig.put("s/default/web", Some(stopped.encode())).unwrap();
    rig.until("it is closed", |rig| rig.machine.published.is_empty());
}

#[test]
fn a_port_conflict_is_refused_and_names_the_owner() {
    let mut rig = Rig::new();
    rig.run(&spec("web", HTTP)).unwrap();
    let (status, words) = rig.run(&spec("api", HTTP)).unwrap_err();
    assert_eq!(status, 409);
    assert!(words.starts_with("80/tcp is published by default/web already"), "{words}");
    // Another port or disjoint nodes do not conflict.
    rig.run(&spec("api", &HTTP.replace("80\n", "81\n"))).unwrap();
    rig.until("both are open", |rig| rig.machine.published.len() == 2);
}

/// As after a partition: both were accepted somewhere.
#[test]
fn of_two_apps_with_one_port_the_older_claim_has_it() {
    let mut rig = Rig::new();
    let late = Submission { since_ms: 9, ..rig.submission(&spec("api", HTTP)) };
    rig.put("s/default/api", Some(late.encode())).unwrap();
    rig.until("it is open", |rig| rig.machine.published.len() == 1);
    let early = Submission { since_ms: 2, ..rig.submission(&spec("web", HTTP)) };
    let record = rig.operator.record("s/default/web", None, Some(early.encode()));
    rig.node.cluster.step_gossip(gossip::Input::PutSigned(record), &mut rig.node.out);
    let address: std::net::Ipv4Addr = early.address.parse().unwrap();
    rig.until("the older has it", |rig| rig.machine.published.iter().any(|p| p.to.0 == address));
    assert_eq!(rig.machine.published.len(), 1);
    let why = rig.why("default", "api").unwrap().text;
    assert!(
        why.contains("n1: 80/tcp is published by default/web, which requested it first"),
        "{why}"
    );
    let alerts = rig.status().conditions.join("\n");
    assert!(alerts.contains("default/api is not reached by this node"), "{alerts}");
    rig.put("s/default/web", None).unwrap();
    rig.until("the other gets it", |rig| {
        rig.machine.published.iter().any(|p| p.to.0.to_string() == late.address)
    });
    assert!(rig.node.services.port_conflicts("default", "api").is_empty());
}

#[test]
fn a_host_program_keeps_its_port() {
    let mut rig = Rig::new();
    let program = std::net::TcpListener::bind("0.0.0.0:80").unwrap();
    rig.run(&spec("web", HTTP)).unwrap();
    rig.until("why is told", |rig| {
        let why = rig.why("default", "web").unwrap().text;
        why.contains("80/tcp is used by") && why.contains("on the host")
    });
    assert!(rig.machine.published.is_empty());
    drop(program);
    rig.until("it is looked at again", |rig| rig.machine.published.len() == 1);
}

#[test]
fn addresses_of_apps_are_their_own_and_in_the_flocks_range() {
    let mut rig = Rig::new();
    rig.run(&spec("web", "")).unwrap();
    let web = rig.submission(&spec("web", "")).address;
    let api = rig.submission(&spec("api", HTTP));
    for (address, status, words) in [
        (web.as_str(), 409, "was just assigned to default/web: submit again"),
        ("192.0.2.1", 400, "invalid service address 192.0.2.1"),
        ("", 400, "an app that publishes ports needs a service address"),
    ] {
        let other = Submission { address: address.into(), ..api.clone() };
        let (is, said) = rig.put("s/default/api", Some(other.encode())).unwrap_err();
        assert!(is == status && said.contains(words), "{address}: {is} {said}");
    }
}

#[test]
fn a_thousand_ports_are_given_to_the_firewall_at_once() {
    let mut rig = Rig::new();
    for app in 0..63 {
        let port = |at: u32| format!("{{ port = {} }}", 10_000 + app * 16 + at);
        let ports: Vec<String> = (0..16).map(port).collect();
        let publish = format!("replicas = 0\npublish = [{}]", ports.join(", "));
        rig.run(&spec(&format!("app{app}"), &publish)).unwrap();
    }
    rig.until("they are open", |rig| rig.machine.published.len() == 1_008);
    let program = std::net::TcpListener::bind("0.0.0.0:10007").unwrap();
    let mut rig = rig.restart(|machine| {
        machine.published.clear();
        machine.publishes = 0;
    });
    rig.until("they are open again", |rig| rig.machine.published.len() == 1_007);
    // The first update may run before all specs are read.
    assert!(rig.machine.publishes <= 2, "{} times", rig.machine.publishes);
    rig.until("who has the other is told", |rig| {
        !rig.node.services.port_conflicts("default", "app0").is_empty()
    });
    drop(program);
}

#[test]
fn a_firewall_refusal_is_reported_and_backed_off() {
    let mut rig = Rig::new();
    rig.machine.refuses_ports = Some(nix::libc::ENOBUFS);
    rig.run(&spec("web", HTTP)).unwrap();
    let told = |rig: &Rig| rig.status().conditions.join("\n");
    rig.until("it is told", |rig| told(rig).contains("No buffer space available"));
    let before = rig.machine.publishes;
    let start = std::time::Instant::now();
    while start.elapsed() < std::time::Duration::from_secs(1) {
        rig.turn();
    }
    assert!(rig.machine.publishes <= before + 1, "{} times in 1 s", rig.machine.publishes - before);
    // A change is applied without waiting for the backoff.
    rig.machine.refuses_ports = None;
    rig.run(&spec("web", &HTTP.replace("80\n", "81\n"))).unwrap();
    rig.until("it is open", |rig| rig.machine.published.iter().any(|port| port.port == 81));
    rig.until("it is over", |rig| !told(rig).contains("No buffer space available"));
}

#[test]
fn a_range_is_published_as_one_and_a_program_keeps_its_port_of_it() {
    let mut rig = Rig::new();
    let program = std::net::UdpSocket::bind("0.0.0.0:20007").unwrap();
    let range = "[[publish]]\nport = 20000\nend_port = 20999\nto = 30000\nprotocol = \"udp\"";
    rig.run(&spec("media", range)).unwrap();
    rig.until("the firewall is told", |rig| rig.machine.published.len() == 2);
    let [before, after] = rig.machine.published[..] else { panic!("around the program's port") };
    assert_eq!((before.port, before.end_port, before.to.1), (20_000, 20_006, 30_000));
    assert_eq!((after.port, after.end_port, after.to.1), (20_008, 20_999, 30_008));
    rig.until("it is shown", |rig| !rig.status().conditions.is_empty());
    assert_eq!(rig.status().published[0].port, "20000-20999/udp");
    let alerts = rig.status().conditions.join("\n");
    assert!(alerts.contains("20007/udp is used by"), "{alerts}");
    let (status, words) =
        rig.run(&spec("dns", "[[publish]]\nport = 20500\nprotocol = \"udp\"")).unwrap_err();
    assert!(
        status == 409 && words.starts_with("20500/udp is published by default/media"),
        "{words}"
    );
    drop(program);
    rig.until("it is led to the app as well", |rig| rig.machine.published.len() == 1);
}

#[test]
fn host_network_damage_is_repaired_and_reported() {
    let mut rig = Rig::new();
    rig.turn();
    let down = std::process::Command::new("ip").args(["link", "set", "mesh0", "down"]).status();
    assert!(down.unwrap().success());
    rig.until("it is told", |rig| {
        rig.events_of("HostNetworkRepaired").iter().any(|event| event["change"] == "mesh0 was down")
    });
    let result = |closed: Option<&str>| netshim::podnet::CheckResult {
        repaired: Vec::new(),
        closed: closed.map(str::to_owned),
    };
    let told = |rig: &Rig| rig.status().conditions.join("\n");
    rig.node
        .network
        .host_checked(result(Some("cannot write the firewall's table")), &mut rig.node.out);
    rig.settle();
    assert!(told(&rig).contains("cannot write the firewall's table"), "{}", told(&rig));
    rig.node.network.host_checked(result(None), &mut rig.node.out);
    rig.settle();
    assert!(!told(&rig).contains("firewall"), "{}", told(&rig));
}

#[test]
fn a_port_at_an_unknown_address_is_reported_unpublished() {
    let mut rig = Rig::new();
    let at = |address: &str| format!("[[publish]]\nport = 80\naddress = \"{address}\"");
    let told = |rig: &Rig| {
        let why = rig.why("default", "web").unwrap().text;
        (why, rig.status())
    };
    rig.run(&spec("web", &at("10.9.9.9"))).unwrap();
    let nowhere = "80/tcp is published nowhere: no node has the address 10.9.9.9";
    rig.until("it is told", |rig| told(rig).0.contains(nowhere));
    let unpublished = rig.why("default", "web").unwrap().unpublished.unwrap();
    assert_eq!(unpublished["80/tcp"], nowhere);
    // The firewall gets the port, since the address may appear later.
    rig.until("the firewall is told", |rig| rig.machine.published.len() == 1);
    let (_, status) = told(&rig);
    assert_eq!(status.published, []);
    assert!(status.conditions.iter().any(|text| text == &format!("default/web: {nowhere}")));

    rig.run(&spec("web", &at("127.0.0.1"))).unwrap();
    rig.until("each machine has it", |rig| {
        let (why, status) = told(rig);
        let shown: Vec<&str> = status.published.iter().map(|port| &*port.address).collect();
        !why.contains("nowhere") && shown == ["127.0.0.1"]
    });
    rig.run(&spec("web", "[[publish]]\nport = 80\nnodes = [\"ingress\"]")).unwrap();
    rig.until("no node opens it", |rig| {
        told(rig).0.contains("80/tcp is published nowhere: no node")
    });
}

const SHOP: &str = "[[publish]]\nhost = \"shop.test\"\nto = 8080\ntls = \"internal\"";

#[test]
fn a_host_name_has_one_app_and_no_port_of_its_own() {
    let mut rig = Rig::new();
    rig.run(&spec("web", SHOP)).unwrap();
    let names = |rig: &Rig| {
        rig.part::<Services>().ingress_routes(&records::Grants::default(), rig.cluster())
    };
    rig.until("the ingress is told", |rig| names(rig).len() == 1);
    let [name] = &names(&rig)[..] else { unreachable!() };
    assert_eq!((&*name.app, name.to, &*name.tls), ("default/web", 8080, "internal"));
    assert!(rig.machine.published.is_empty(), "no packet is led there by its port");
    for (other, words) in [
        (SHOP.to_owned(), "shop.test is published by default/web already: choose another name"),
        (HTTP.to_owned(), "80/tcp is published by default/web already"),
    ] {
        let (status, said) = rig.run(&spec("api", &other)).unwrap_err();
        assert!(status == 409 && said.starts_with(words), "{said}");
    }
    // Another path of it, and another name that a wildcard covers.
    rig.run(&spec("api", &format!("{SHOP}\npath = \"/api\""))).unwrap();
    rig.run(&spec("all", &SHOP.replace("shop.test", "*.shop.test"))).unwrap();
    rig.until("all are told", |rig| names(rig).len() == 3);
    rig.put("s/default/web", None).unwrap();
    rig.until("it is gone", |rig| names(rig).iter().all(|name| name.app != "default/web"));
}

/// As after a partition: both were accepted somewhere.
#[test]
fn of_a_port_and_a_host_name_the_older_claim_is_served() {
    let mut rig = Rig::new();
    let late = Submission { since_ms: 9, ..rig.submission(&spec("api", SHOP)) };
    rig.put("s/default/api", Some(late.encode())).unwrap();
    let early = Submission { since_ms: 2, ..rig.submission(&spec("web", HTTP)) };
    let record = rig.operator.record("s/default/web", None, Some(early.encode()));
    rig.node.cluster.step_gossip(gossip::Input::PutSigned(record), &mut rig.node.out);
    rig.until("the port is open", |rig| rig.machine.published.len() == 1);
    rig.until("the other hears why", |rig| {
        let why = rig.why("default", "api").unwrap().text;
        why.contains("n1: 80/tcp is published by default/web, which requested it first")
    });
    assert_eq!(
        rig.part::<Services>().ingress_routes(&records::Grants::default(), rig.cluster())[0]
            .expires_s,
        None
    );
}

#[test]
fn only_public_names_use_acme_by_default() {
    let mut rig = Rig::new();
    let hosts = r#"["shop.example.com", "shop.localhost", "nas.home.arpa", "intranet"]"#;
    rig.run(&spec("web", &format!("[[publish]]\nhost = {hosts}\nto = 80"))).unwrap();
    let routes = rig.part::<Services>().ingress_routes(&records::Grants::default(), rig.cluster());
    let tls: Vec<&str> = routes.iter().map(|route| &*route.tls).collect();
    assert_eq!(tls, ["acme", "internal", "internal", "internal"]);
}
