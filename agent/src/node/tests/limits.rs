//! From the reading of a limit to its metrics, condition, event, alert and `why`.

use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex};

use axum::http::Method;
use client::types::Alert;
use limits::{Holder, Limit, Reading, Source};
use records::KeyRecord;

use crate::node::Limits;
use crate::rig::{Rig, spec};

#[test]
fn a_reached_limit_is_shown_to_the_readers_of_the_app_that_it_names() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let granted = KeyRecord { namespaces: vec!["ci".into()], ..KeyRecord::default() };
    let granted = KeyRecord { verbs: vec!["deploy".into()], ..granted };
    let record = rig.bundle.issue_operator("robot", &granted, &rig.dir.join("robot")).unwrap();
    rig.submit(record).unwrap();
    let service = rig.cluster().apps.address_of(&("default".into(), "web".into())).unwrap();
    let client = "192.0.2.7".parse().unwrap();
    let holders = [
        (Limit::DnsQueries, Holder::Address(rig.pods()[0].ip.parse().unwrap())),
        (Limit::RelaySessions, Holder::Port { port: SocketAddrV4::new(service, 80), client: None }),
        (Limit::ApiHandshakes, Holder::Address(client)),
    ];
    let _sources = holders.map(|(limit, holder)| {
        let mut reading = Reading { instance: 9, used: 7, ..Reading::new(limit, 8) };
        reading.refuse(holder);
        let source: Arc<dyn Source> = Arc::new(Mutex::new(reading));
        rig.part::<Limits>().watch(&source);
        source
    });
    rig.until("they are reported", |rig| super::super::limits::reached(rig.cluster()).len() == 3);

    let metrics = rig.get("/v1/metrics").1;
    for (name, value) in [("used", 7), ("max", 8), ("refused_total", 1)] {
        let line = format!("quelea_limit_{name}{{limit=\"relay_sessions\"}} {value}\n");
        assert!(metrics.contains(&line), "{metrics}");
    }
    let why = rig.why("default", "web").unwrap().text;
    assert!(why.contains("n1: pod default/web.0 has reached the limit dns_queries: "), "{why}");
    assert!(why.contains("n1: port 80 of app default/web has reached"), "{why}");
    assert!(!why.contains("192.0.2.7"), "{why}");
    let alerts: Vec<Alert> = rig.json("/v1/alerts");
    let alerts = alerts.iter().filter(|it| it.alert == "LimitReached");
    assert_eq!(Vec::from_iter(alerts.map(|it| &*it.subject)), ["default/web", "n1"]);
    assert_eq!(rig.events_of("LimitReached").len(), 3);

    for path in ["/v1/alerts", "/v1/events", "/v1/status", "/v1/nodes/n1"] {
        for (operator, sees) in [("alice", true), ("robot", false)] {
            let (status, body) = rig.call(Method::GET, path, rig.caller(operator), Vec::new());
            assert_eq!((status, body.contains("dns_queries")), (200, sees), "{path}: {body}");
        }
    }
}

#[test]
fn the_limit_of_another_node_is_in_why_and_in_the_alerts() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let message = "pod default/web.3 has reached the limit log_space: a; b";
    let record = &mut rig.peer("n2", &[]).record;
    (record.condition_reasons, record.conditions) =
        (vec!["LimitReached".into()], vec![message.into()]);
    rig.publish_peer("n2");
    let line = format!("n2: {message}");
    rig.until("why has it", |rig| rig.why("default", "web").unwrap().text.contains(&line));
    let alerts: Vec<Alert> = rig.json("/v1/alerts");
    assert!(
        alerts.iter().any(|it| it.subject == "default/web" && it.summary == line),
        "{alerts:?}"
    );
}
