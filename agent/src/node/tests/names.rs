//! The DNS directory.

use containers::shim::fake::Reply;
use netshim::service::Condition;

use crate::node::Services;
use crate::rig::{Rig, spec};

fn entry(rig: &Rig, app: &str) -> netshim::names::directory::App {
    let key = ("default".to_owned(), app.to_owned());
    rig.part::<Services>().directory().apps.get(&key).cloned().unwrap_or_default()
}

#[test]
fn an_app_has_its_address_and_its_replicas() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    rig.until("both are in the directory", |rig| {
        entry(rig, "web").pods.iter().filter(|pod| pod.is(Condition::Ready)).count() == 2
    });
    let web = entry(&rig, "web");
    let submitted = rig.submission(&spec("web", "")).address;
    assert_eq!(web.address.unwrap().to_string(), submitted);
    let mut slots: Vec<String> = web.pods.iter().map(|pod| web.label_of(pod)).collect();
    slots.sort_unstable();
    assert_eq!(slots, ["0", "1"]);
    // Only queries from a pod's address have a namespace.
    assert_eq!(rig.part::<Services>().directory().client_namespaces.len(), 2);
    rig.put("s/default/web", None).unwrap();
    rig.until("the name is gone", |rig| entry(rig, "web") == Default::default());
}

#[test]
fn replicas_of_other_nodes_come_and_go_with_them_and_near_ones_are_known() {
    let mut rig =
        Rig::with(&crate::rig::Options { config: "[labels]\nrack = \"r1\"", ..Default::default() });
    rig.peer("n2", &[("rack", "r1")]);
    rig.peer("n3", &[("rack", "r2")]);
    rig.up(&spec("web", "replicas = 3\n[place]\nunique = \"host\"\n[service]\nnear = true"), 3);
    // A peer counts as far until one of its round trips was short.
    rig.until("they are here, in this rack, and elsewhere", |rig| {
        let mut far = Vec::from_iter(entry(rig, "web").pods.iter().map(|pod| pod.distance));
        far.sort_unstable();
        far == [0, 1, 2]
    });
    rig.peers.get_mut("n3").unwrap().says(gossip::Input::Leave);
    rig.until("its node is gone", |rig| entry(rig, "web").pods.len() == 2);
}

/// A replica that left the service table would have its connections reset.
#[test]
fn replicas_keep_their_connections_while_their_agent_restarts() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    rig.up(&spec("web", "replicas = 2\n[place]\nunique = \"host\""), 2);
    let states = |rig: &Rig| {
        let mut states: Vec<(bool, bool)> = entry(rig, "web")
            .pods
            .iter()
            .map(|pod| (pod.is(Condition::Ready), pod.is(Condition::Running)))
            .collect();
        states.sort_unstable();
        states
    };
    rig.until("both are ready", |rig| states(rig) == [(true, true); 2]);
    rig.peers.get_mut("n2").unwrap().record.stays = true;
    rig.publish_peer("n2");
    rig.until("its pods stay", |rig| rig.cluster().nodes["n2"].stays);
    rig.peers.get_mut("n2").unwrap().says(gossip::Input::Leave);
    rig.until("it takes no new connections", |rig| states(rig) == [(false, true), (true, true)]);
}

/// A service can front other apps and external servers.
#[test]
fn a_service_fronts_the_replicas_that_it_selects() {
    let mut rig = Rig::new();
    rig.up(&spec("blue", ""), 1);
    rig.up(&spec("green", ""), 2);
    let service = "app = \"shop\"\nkind = \"service\"\nservice = { apps = [\"app == blue\", \"app == green\"], external = [\"192.0.2.7:80\"] }\n";
    rig.run(service).unwrap();
    rig.until("it has all three", |rig| entry(rig, "shop").pods.len() == 3);
    let shop = entry(&rig, "shop");
    assert!(shop.borrowed);
    let mut slots: Vec<String> = shop.pods.iter().map(|pod| shop.label_of(pod)).collect();
    slots.sort();
    assert_eq!(slots, ["blue-0", "external-0", "green-0"]);
}

#[test]
fn a_replaced_replica_is_terminating_while_it_drains() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "drain = \"7s\""), 1);
    let states = |rig: &Rig| {
        let mut states: Vec<(bool, bool)> = entry(rig, "web")
            .pods
            .iter()
            .map(|pod| (pod.is(Condition::Ready), pod.is(Condition::Terminating)))
            .collect();
        states.sort_unstable();
        states
    };
    rig.until("it is in the directory", |rig| states(rig) == [(true, false)]);
    let update = records::Submission {
        generation: 2,
        ..rig.submission(&spec("web", "drain = \"7s\"").replace("web:1", "web:2"))
    };
    rig.put("s/default/web", Some(update.encode())).unwrap();
    rig.until("its successor is ready", |rig| states(rig) == [(false, true), (true, false)]);
    // Nobody takes over from a stopped app.
    rig.machine.by_hand = true;
    let stopped = records::Submission { generation: 3, stopped: true, ..update };
    rig.put("s/default/web", Some(stopped.encode())).unwrap();
    rig.until("none takes connections", |rig| states(rig) == [(false, false), (false, false)]);
}

/// Needed by two apps that wait for each other, and by a probe that resolves its own app.
#[test]
fn a_replica_that_runs_is_named_before_it_is_ready() {
    let mut rig = Rig::new();
    rig.machine.by_hand = true;
    rig.run(&spec("web", "")).unwrap();
    rig.until("it is built", |rig| rig.machine.pods.len() == 1);
    assert!(!entry(&rig, "web").pods[0].is(Condition::Running));
    rig.pod("web.0").say(Reply::Started { container: "main".into(), pid: 1, restarts: 0 });
    rig.until("it runs", |rig| entry(rig, "web").pods[0].is(Condition::Running));
    assert!(!entry(&rig, "web").pods[0].is(Condition::Ready));
}

/// Updates of the directory are paced, and a pod must not overtake them.
#[test]
fn names_and_rules_are_in_place_before_a_pod_is_built() {
    let mut rig = Rig::new();
    rig.up(&spec("db", "[allow]\nfrom = []"), 1);
    for count in 2..8 {
        let covered = |rig: &Rig| {
            let services = rig.part::<Services>();
            let pods = services.directory().client_namespaces.clone();
            pods.keys().filter(|ip| services.rules.pods.contains_key(ip)).count()
        };
        let mut covered_before = covered(&rig);
        // Without `Rig::run`, so that every turn is checked.
        let body = rig.submission(&spec(&format!("web{count}"), "")).encode();
        let record = rig.operator.record(&format!("s/default/web{count}"), None, Some(body));
        rig.submit(record).unwrap();
        rig.until("the next pod is built", |rig| {
            // A pod is built in the turn after its job was queued.
            let built = rig.machine.pods.len();
            assert!(built <= covered_before, "{built} pods, but names for {covered_before}");
            covered_before = covered(rig);
            built == count
        });
    }
}

/// The coordinator may see a dependency ready before the node of the pod does.
#[test]
fn a_node_knows_whether_it_sees_the_dependencies_of_an_app() {
    let mut rig = Rig::new();
    rig.machine.by_hand = true;
    let sees = |rig: &Rig| rig.cluster().sched.sees_dependencies("default", "web");
    rig.run(&spec("web", "before = [\"db\"]")).unwrap();
    rig.settle();
    assert!(!sees(&rig), "db is not known yet");
    rig.run(&spec("db", "")).unwrap();
    rig.until("db is built", |rig| rig.machine.pods.len() == 1);
    assert!(!sees(&rig), "db is not ready yet");
    rig.pod("db.0").start();
    rig.until("db is ready", |rig| sees(rig));
}
