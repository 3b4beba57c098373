//! An operator who is bound to a namespace reads that, and of the rest only what placement needs.

use axum::http::Method;
use client::types::{App, Event, Node, Nodes, Pod, Records, Status, Usage, Volume};
use events::Condition;
use identity::tls::Caller;
use records::KeyRecord;
use storage::volumes::Owner;

use crate::node::tests::add_condition;
use crate::rig::{Rig, spec};

/// `ci/web` and `shop/db`, and the operator `robot`, who deploys in the namespace `ci`.
pub(super) fn two_namespaces(reads_all: bool) -> (Rig, Caller) {
    let mut rig = Rig::new();
    for app in ["ci/web", "shop/db"] {
        let image = spec(app, "").replace(&format!("{app}:1"), "hello:1");
        rig.run(&image).unwrap();
    }
    rig.put("c/shop/limits", Some(b"x".to_vec())).unwrap();
    rig.until("both run", |rig| {
        let pods = rig.pods();
        pods.len() == 2 && pods.iter().all(|pod| pod.ready)
    });
    let granted = KeyRecord {
        verbs: vec!["deploy".into()],
        namespaces: vec!["ci".into()],
        reads_all,
        ..KeyRecord::default()
    };
    let record = rig.bundle.issue_operator("robot", &granted, &rig.dir.join("robot")).unwrap();
    rig.submit(record).unwrap();
    rig.settle();
    let robot = rig.caller("robot");
    (rig, robot)
}

fn ask<T: serde::de::DeserializeOwned>(rig: &mut Rig, caller: &Caller, path: &str) -> T {
    let (status, body) = rig.call(Method::GET, path, caller.clone(), vec![]);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// For each list of the API, how many entries of the namespace `shop` this caller gets.
fn visible_of_shop(rig: &mut Rig, caller: &Caller) -> [usize; 6] {
    let apps: Vec<App> = ask(rig, caller, "/v1/apps");
    let pods: Vec<Pod> = ask(rig, caller, "/v1/pods");
    let usage: Usage = ask(rig, caller, "/v1/usage");
    let events: Vec<Event> = ask(rig, caller, "/v1/events");
    assert!(apps.iter().any(|app| app.namespace == "ci"));
    assert!(pods.iter().any(|pod| pod.namespace == "ci"));
    assert!(usage.pods.iter().any(|pod| pod.namespace == "ci"));
    assert!(events.iter().any(|event| event.about.contains("web")));
    let records = ["s/", "c/"].map(|prefix| {
        let path = format!("/v1/records?prefix={prefix}");
        let found: Records = ask(rig, caller, &path);
        let key = |text: &String| {
            gossip::Record::decode(&identity::hex::decode(text).unwrap()).unwrap().key.to_string()
        };
        let shop = found.records.iter().filter(|text| key(text).contains("/shop/")).count();
        assert_eq!(found.partial, shop == 0, "{prefix}: who needs all is told that some lack");
        shop
    });
    [
        apps.iter().filter(|app| app.namespace == "shop").count(),
        pods.iter().filter(|pod| pod.namespace == "shop").count(),
        usage.pods.iter().filter(|pod| pod.namespace == "shop").count(),
        events.iter().filter(|e| e.about.contains("shop") || e.about == "pod/db.0").count().min(1),
        records[0],
        records[1],
    ]
}

#[test]
fn lists_leave_out_what_is_in_other_namespaces() {
    let (mut rig, robot) = two_namespaces(false);
    let alice = rig.caller("alice");
    assert_eq!(visible_of_shop(&mut rig, &alice), [1; 6], "she has no bound");
    assert_eq!(visible_of_shop(&mut rig, &robot), [0; 6]);
    // Everybody may read what placement needs.
    let nodes: Nodes = ask(&mut rig, &robot, "/v1/nodes");
    assert_eq!((nodes.nodes.len(), nodes.nodes[0].pods), (1, 2));
    let taken: Vec<String> = ask(&mut rig, &robot, "/v1/addresses");
    assert_eq!(taken.len(), 2);
    let trace = |rig: &mut Rig, from, to| {
        let path = format!("/v1/net/trace?from={from}&to={to}");
        rig.call(Method::GET, &path, robot.clone(), vec![])
    };
    let (status, said) = trace(&mut rig, "ci/web", "shop/db");
    assert!(status == 200 && said.contains("shop/db allows the connection"), "{said}");
    let (status, said) = trace(&mut rig, "shop/db", "192.0.2.1");
    assert!(status == 404 && said.contains("neither"), "{said}");
}

#[test]
fn read_all_can_be_granted_to_a_namespace_deployer() {
    let (mut rig, robot) = two_namespaces(true);
    assert_eq!(visible_of_shop(&mut rig, &robot), [1; 6]);
    let (status, _) = rig.call(Method::GET, "/v1/apps/shop/db/why", robot.clone(), vec![]);
    assert_eq!(status, 200);
    let path = "/v1/pods/shop/db.0/exec";
    assert_eq!(rig.call(Method::POST, path, robot, b"{}".to_vec()).0, 403);
}

#[test]
fn volumes_of_other_namespaces_are_not_listed() {
    let (mut rig, robot) = two_namespaces(false);
    for namespace in ["ci", "shop"] {
        rig.write_local_volume(&Owner::replica(namespace, "kv", 0));
    }
    let alice = rig.caller("alice");
    for (caller, namespaces) in [(alice, &["ci", "shop"][..]), (robot, &["ci"])] {
        let volumes: Vec<Volume> = ask(&mut rig, &caller, "/v1/volumes");
        let mut listed: Vec<&str> = volumes.iter().map(|volume| &*volume.namespace).collect();
        listed.sort_unstable();
        assert_eq!(listed, namespaces);
    }
}

#[test]
fn conditions_of_nodes_name_no_app_of_another_namespace() {
    let (mut rig, robot) = two_namespaces(false);
    let conflicts = "shop/db is not reached by this node: 80/tcp is used by nginx".into();
    add_condition(&mut rig.node, Condition::PortConflict { conflicts });
    let (path, controllers) = ("/sys/fs/cgroup".into(), "io".into());
    add_condition(&mut rig.node, Condition::CgroupControllersMissing { path, controllers });
    rig.settle();
    let alice = rig.caller("alice");
    for (caller, tells) in [(alice, true), (robot, false)] {
        let node: Node = ask(&mut rig, &caller, "/v1/nodes/n1");
        let status: Status = ask(&mut rig, &caller, "/v1/status");
        for (conditions, details) in [
            (node.conditions, node.condition_details),
            (status.conditions, status.condition_details),
        ] {
            assert!(details.iter().map(|detail| &detail.message).eq(&conditions), "{details:?}");
            assert_eq!(conditions.iter().any(|text| text.contains("shop/db")), tells);
            assert!(
                conditions.iter().any(|text| text.contains("controllers io")),
                "{conditions:?}"
            );
        }
    }
}

#[test]
fn planning_needs_the_deploy_grant_in_the_namespace() {
    let (mut rig, robot) = two_namespaces(false);
    for (app, status) in [("ci/web", 200), ("ci/new", 200), ("shop/db", 403)] {
        let document = spec(app, "replicas = 2").replace(&format!("{app}:1"), "hello:1");
        let body = rig.submission(&document).encode();
        let (answered, said) = rig.call(Method::POST, "/v1/plan", robot.clone(), body);
        assert_eq!(answered, status, "{app}: {said}");
    }
}

#[test]
fn a_key_without_logs_sees_no_last_line() {
    use containers::shim::{Exit, fake::Reply};
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let granted =
        KeyRecord { verbs: vec![KeyRecord::READ.into()], hides_logs: true, ..KeyRecord::default() };
    let record = rig.bundle.issue_operator("wall", &granted, &rig.dir.join("wall")).unwrap();
    rig.submit(record).unwrap();
    rig.pod("web.0").say(Reply::LastLine { container: "main".into(), text: "\"a\" sesame".into() });
    let exit = Exit { code: Some(3), signal: None, oom: false };
    rig.pod("web.0").say(Reply::Exited {
        container: "main".into(),
        exit,
        restart_in_ms: Some(9000),
    });
    rig.until("it is seen", |rig| rig.pods()[0].reason.contains("sesame"));
    for (caller, sees) in [(rig.caller("alice"), true), (rig.caller("wall"), false)] {
        let check = |text: String| {
            assert!(text.contains("code 3") && text.contains("sesame") == sees, "{text}")
        };
        for path in
            ["/v1/events", &client::routes::timeline(), "/v1/pods", "/v1/apps/default/web/why"]
        {
            check(ask::<serde_json::Value>(&mut rig, &caller, path).to_string());
        }
        let (watch, mut text) = (rig.follow_as(caller, &client::routes::watch()), String::new());
        rig.until("the watch has caught up", |_| {
            text.extend(watch.try_iter());
            text.contains("cursor")
        });
        check(text);
    }
}
