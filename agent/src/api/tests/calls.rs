//! Authorization, lists, single objects and missing ones.

use axum::http::Method;
use client::ErrorCode;
use client::types::{
    App, AppDetail, Change, Event, Failure, Flow, Node, Nodes, Pod, Status, Trace, Usage, Why,
};
use identity::rotation::{KeyStatus, Ring};
use identity::tls::Caller;

use crate::node::Services;
use crate::node::command::Report;
use crate::rig::{Rig, spec};

#[test]
fn certificates_of_evicted_nodes_are_refused() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let (alice, n2) = (rig.caller("alice"), rig.caller("n2"));
    let mut ask =
        |caller: &Caller, path: &str| rig.call(Method::GET, path, caller.clone(), vec![]).0;
    assert_eq!((ask(&alice, "/v1/pods"), ask(&alice, "/v1/status")), (200, 200));
    // Nodes may fetch blobs and status, but not lists.
    assert_eq!((ask(&n2, "/v1/status"), ask(&n2, "/v1/pods")), (200, 403));
    let stale = |caller: &Caller| match caller.clone() {
        Caller::Operator(peer) => Caller::Operator(identity::tls::Peer { public: [7; 32], ..peer }),
        Caller::Node(peer) => Caller::Node(identity::tls::Peer { public: [7; 32], ..peer }),
        Caller::Root => Caller::Root,
    };
    assert_eq!((ask(&stale(&alice), "/v1/pods"), ask(&stale(&n2), "/v1/status")), (403, 403));

    // An evicted node is refused from the moment that its key is gone.
    let gone = rig.bundle.certify(records::Key::NodeKey("n2"), None).unwrap();
    rig.submit(gone).unwrap();
    rig.settle();
    let (status, said) = rig.call(Method::GET, "/v1/status", n2, vec![]);
    assert!(status == 403 && said.contains("key of node n2 was revoked or replaced"), "{said}");
}

#[test]
fn lists_sort_replica_10_after_replica_9() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 11"), 11);
    let pods: Vec<Pod> = rig.json("/v1/pods");
    let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
    assert_eq!(names[8..], ["web.8", "web.9", "web.10"]);
    let of_shop: Vec<Pod> = rig.json("/v1/pods?namespace=shop");
    assert!(of_shop.is_empty());

    let apps: Vec<App> = rig.json("/v1/apps");
    assert_eq!((apps.len(), apps[0].ready, apps[0].operator.as_str()), (1, 11, "alice"));
    let app: AppDetail = rig.json("/v1/apps/default/web");
    assert!(app.document.contains("replicas = 11") && app.images.contains_key("web:1"));
    let nodes: Nodes = rig.json("/v1/nodes");
    assert_eq!((nodes.answered_by.as_str(), nodes.nodes[0].pods), ("n1", 11));
    let status: Status = rig.json("/v1/status");
    assert!(status.joined && status.alive == 1 && status.rss_bytes > 0);
    let usage: Usage = rig.json("/v1/usage");
    assert_eq!((usage.node.as_str(), usage.pods.len()), ("n1", 11));
}

#[test]
fn api_answers_404_with_where_to_look() {
    let mut rig = Rig::new();
    for (path, status, words) in [
        ("/v1/apps/default/web", 404, "no app default/web in this flock; see `quelea ps`"),
        ("/v1/apps/default/web/why", 404, "no app default/web in this flock"),
        ("/v1/nodes/n9", 404, "no node n9 in this flock; see `quelea node ls`"),
        ("/v1/pods/default/web.0", 404, "default/web.0 does not run on n1"),
        ("/v1/pods/default/web.0/logs", 404, "default/web.0 does not run on n1"),
        ("/v1/images/resolve?reference=web:1", 404, "image web:1 not found"),
        ("/v1/net/trace?from=web&to=db", 404, "no running replica matches"),
        ("/v1/records?prefix=a/", 400, "must start with one of k/, s/"),
        ("/v1/of-a-later-build", 404, "GET /v1/of-a-later-build: no such call"),
    ] {
        let (is, said) = rig.get(path);
        assert!(is == status && said.contains(words), "{path}: {is} {said}");
    }
    let post = |rig: &mut Rig, path: &str, body: &str| {
        rig.call(Method::POST, path, Caller::Root, body.as_bytes().to_vec())
    };
    for (path, body, status, words) in [
        ("/v1/node/power", "{\"power\":\"off\"}", 409, "PID 1 of n1 is not Quelea's"),
        ("/v1/node/power", "off", 400, "request body: expected"),
        ("/v1/node/upgrade", "", 409, "PID 1 of n1 is not Quelea's"),
        ("/v1/node/retry", "", 409, "n1 is not in maintenance"),
        (
            "/v1/node/adopt",
            "{\"name\":\"n7\",\"files\":{}}",
            409,
            "only a machine in maintenance can be adopted",
        ),
        (
            "/v1/pods/default/web.0/exec",
            "{\"argv\":[]}",
            400,
            "no program to run: give one after `--`",
        ),
        ("/v1/pods/default/web.0/exec", "{\"argv\":[\"ls\"]}", 404, "does not run on n1"),
        ("/v1/pods/default/web.0/attach", "", 404, "does not run on n1"),
        ("/v1/pods/default/web.0/forward/80", "", 404, "does not run on n1"),
        ("/v1/relay/n9", "", 404, "n1 knows no node n9 in this flock"),
        ("/v1/node/strangers/10.0.0.9", "", 404, "unadopted machine at 10.0.0.9"),
    ] {
        let (is, said) = post(&mut rig, path, body);
        assert!(is == status && said.contains(words), "{path}: {is} {said}");
    }
}

#[test]
fn every_error_response_has_a_code() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let (root, n2) = (Caller::Root, rig.caller("n2"));
    for (method, path, caller, status, code) in [
        (Method::GET, "/v1/apps/default/web", &root, 404, ErrorCode::NotFound),
        (Method::GET, "/v1/of-a-later-build", &root, 404, ErrorCode::NoSuchRoute),
        (Method::DELETE, "/v1/nodes", &root, 405, ErrorCode::NoSuchRoute),
        (Method::GET, "/v1/events?since=x", &root, 400, ErrorCode::InvalidRequest),
        (Method::GET, "/v1/volumes/default/db/x", &root, 400, ErrorCode::InvalidRequest),
        (Method::POST, "/v1/plan", &root, 400, ErrorCode::InvalidSpec),
        (Method::POST, "/v1/node/retry", &root, 409, ErrorCode::Conflict),
        (Method::GET, "/v1/pods", &n2, 403, ErrorCode::Forbidden),
    ] {
        let (is, body) = rig.call(method, path, caller.clone(), vec![]);
        let failure: Failure = serde_json::from_str(&body).expect(path);
        assert_eq!((is, failure.code), (status, code), "{path}: {body}");
    }
}

#[test]
fn an_events_long_poll_waits_for_news() {
    let mut rig = Rig::new();
    rig.until("it has joined", |rig| rig.events().contains("joined: 1 members"));
    let all: Vec<Event> = rig.json("/v1/events");
    let next = all.last().unwrap().cursor + 1;
    let news = rig.follow(&format!("/v1/events?since={next}&wait=true"));
    rig.settle();
    assert!(news.is_empty(), "nothing has happened");
    let event = events::Event::MonitorTaskRecovered { task: "cooling".into() };
    rig.command(Report { about: "machine", event });
    let mut told = String::new();
    rig.until("it is told", |_| {
        told.extend(news.try_iter());
        !told.is_empty()
    });
    let told: Vec<Event> = serde_json::from_str(&told).unwrap();
    assert_eq!((told[0].cursor, told[0].message.as_str()), (next, "cooling works again"));
    assert_eq!((&*told[0].reason, &*told[0].fields["task"]), ("MonitorTaskRecovered", "cooling"));
}

#[test]
fn a_watch_resumes_at_its_cursor_and_resyncs_after_another_agents() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let news = rig.follow("/v1/watch");
    let mut said = String::new();
    let until = |rig: &mut Rig,
                 news: &crossbeam_channel::Receiver<String>,
                 said: &mut String,
                 what: &str| {
        rig.until(what, |_| {
            said.extend(news.try_iter());
            said.contains(what) && said.ends_with("\"}}\n") && said.contains("\"now\"")
        });
    };
    until(&mut rig, &news, &mut said, "\"app\":\"web\"");
    assert!(said.starts_with("\"resync\"\n"), "{said}");
    let cursor = said.rsplit("\"cursor\":\"").next().unwrap().split('"').next().unwrap().to_owned();
    drop(news);

    rig.up(&spec("kv", ""), 2);
    let news = rig.follow(&format!("/v1/watch?since={cursor}"));
    let mut said = String::new();
    until(&mut rig, &news, &mut said, "\"app\":\"kv\"");
    assert!(!said.contains("resync") && !said.contains("\"web\""), "only what changed: {said}");
    // A cursor of another agent means nothing here.
    let news = rig.follow("/v1/watch?since=n9.7.1");
    let mut said = String::new();
    until(&mut rig, &news, &mut said, "\"app\":\"kv\"");
    assert!(said.starts_with("\"resync\"\n"), "{said}");
}

#[test]
fn why_and_trace_and_connections_are_answered_by_any_node() {
    let mut rig = Rig::new();
    rig.run(&spec("big", "[place]\nrequire = [\"disk == nvme\"]")).unwrap();
    let why: Why = rig.json("/v1/apps/default/big/why");
    assert!(why.text.contains("0 of 1 ready") && why.text.contains("rejected"), "{}", why.text);
    rig.run(&spec("web", "")).unwrap();
    rig.until("it has a name", |rig| {
        rig.part::<Services>().directory().apps.values().any(|app| !app.pods.is_empty())
    });
    let trace: Trace = rig.json("/v1/net/trace?from=web&to=192.0.2.1:443");
    assert!(trace.passes, "{trace:?}");
    assert!(rig.json::<Vec<Flow>>("/v1/net/flows").is_empty());
    let node: Node = rig.json("/v1/nodes/n1");
    assert_eq!(node.state, "alive");
}

#[test]
fn gossip_keys_change_step_by_step_and_no_answer_holds_one() {
    let mut rig = Rig::new();
    let next = Ring::first([1; 32]).next(["n9".to_owned()]).unwrap();
    let steps = next.steps().unwrap().map(|step| serde_json::to_string(&step).unwrap());
    let post = |rig: &mut Rig, body: &str| {
        rig.call(Method::POST, "/v1/keys", Caller::Root, body.as_bytes().to_vec())
    };
    let (status, early) = post(&mut rig, &steps[1]);
    assert!(status == 409 && early.contains("has not been accepted by this node"), "{early}");
    let secret = steps[0].split("\"key\":\"").nth(1).unwrap()[..64].to_owned();
    let (status, said) = post(&mut rig, &steps[0].replace("\"epoch\"", "\"epohc\""));
    assert!(status == 400 && !said.contains(&secret), "{said}");
    for (step, accepts, uses) in [(0, 2, 1), (1, 2, 2), (1, 2, 2), (2, 1, 2)] {
        let (status, said) = post(&mut rig, &steps[step]);
        assert!(status == 200 && !said.contains(&secret), "{said}");
        let stand: KeyStatus = serde_json::from_str(&said).unwrap();
        assert_eq!((stand.accepts.len(), stand.uses), (accepts, uses), "after step {step}");
    }
    let mut rig = rig.restart(|_| {});
    let stand: KeyStatus = rig.json("/v1/keys");
    assert_eq!((stand.uses, stand.evicted.contains("n9")), (2, true), "kept on its disk");
    let own = Ring::first([1; 32]).next([]).unwrap().next(["n1".to_owned()]).unwrap();
    let last = serde_json::to_string(&own.steps().unwrap()[2]).unwrap();
    let (status, said) = post(&mut rig, &last);
    assert!(status == 409 && said.contains("cannot evict itself"), "{said}");
}

#[test]
fn changes_are_audited_with_their_author() {
    let mut rig = Rig::new();
    let alice = rig.caller("alice");
    let wish = |rig: &mut Rig, caller: &Caller, wish: &str| {
        let body = format!("{{\"wish\":\"{wish}\"}}").into_bytes();
        rig.call(Method::PUT, "/v1/node/wish", caller.clone(), body).0
    };
    assert_eq!(wish(&mut rig, &alice, "cordon"), 200);
    assert_eq!(wish(&mut rig, &alice, "sleep"), 400);
    assert_eq!(wish(&mut rig, &Caller::Root, ""), 200);
    rig.until("both are on the disk", |rig| rig.json::<Vec<Change>>("/v1/audit").len() == 2);
    let changes: Vec<Change> = rig.json("/v1/audit");
    let told = |at: usize| {
        (changes[at].who.as_str(), changes[at].verb.as_str(), changes[at].from.as_str())
    };
    assert_eq!(told(0), ("alice", "cordon", "10.0.0.9:1000"));
    assert_eq!(told(1), ("root", "uncordon", "unix socket"));
    assert!(changes.iter().all(|change| change.what == "node/n1"));
}
