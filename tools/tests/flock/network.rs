//! Name resolution, network policies, published ports and services.

use std::process::Command;

use serde_json::Value;

use crate::support::{Flock, QUELEA, eventually, hello_spec};

fn named(name: &str, replicas: u32, more: &str) -> String {
    hello_spec(replicas, more).replacen("\"hello\"", &format!("\"{name}\""), 1)
}

/// `hello get URL` in a pod.
fn get(flock: &Flock, pod: &str, url: &str) -> String {
    let said = flock.say(&["exec", pod, "--", "/hello", "get", url]);
    format!("{}{}", said.out, said.err)
}

#[test]
fn pods_resolve_each_other_and_cannot_reach_their_hosts() {
    let flock = Flock::up("names", 2);
    let db = flock.file("db.toml", &named("shop/db", 2, ""));
    let web = flock.file(
        "web.toml",
        &format!("hosts = {{ \"old.example\" = \"127.0.0.1\" }}\n{}", named("shop/web", 1, "")),
    );
    flock.ok(&["run", &db]);
    flock.ok(&["run", &web]);
    let web = "shop/web.0";
    for (name, expected) in [
        ("db", "hello from db."),
        ("db.shop", "hello from db."),
        ("1.db", "hello from db.1 "),
        ("0.db.shop.quelea", "hello from db.0 "),
        ("old.example", "hello from web.0 "),
    ] {
        // New replicas take a moment to propagate.
        eventually(name, || {
            get(&flock, web, &format!("http://{name}:8080/")).starts_with(expected)
        });
    }
    let none = get(&flock, web, "http://nobody:8080/");
    assert!(none.contains("lookup address"), "{none}");
    // The API of each node listens on every address that it has.
    let nodes = flock.json(&["nodes"]);
    for node in nodes["nodes"].as_array().unwrap() {
        let prefix = node["prefix"].as_str().unwrap().replace(".0/24", ".1");
        let machine = node["address"].as_str().unwrap().split(':').next().unwrap().to_owned();
        for host in [prefix, machine] {
            let refused = get(&flock, web, &format!("http://{host}:7402/"));
            assert!(refused.contains("cannot connect"), "{host}: {refused}");
        }
    }
}

#[test]
fn network_policy_admits_only_the_named_peers() {
    let flock = Flock::up("rules", 2);
    let db = "[allow]\nfrom = [\"app == web\"]\n";
    for (name, more) in [("shop/db", db), ("shop/web", ""), ("shop/other", "")] {
        flock.ok(&["run", &flock.file("app.toml", &named(name, 2, more))]);
    }
    // Both by the app's own address and by each replica's.
    for url in ["http://db:8080/", "http://0.db:8080/", "http://1.db:8080/"] {
        eventually(url, || get(&flock, "shop/web.0", url).starts_with("hello from db."));
        let refused = get(&flock, "shop/other.0", url);
        assert!(refused.contains("cannot connect"), "{url}: {refused}");
    }
    let trace = flock.ok(&["net", "trace", "shop/other", "shop/db"]);
    assert!(trace.contains("is dropped"), "{trace}");
    assert!(trace.contains("drops it: `from` in [allow] of shop/db does not match"), "{trace}");
    let trace = flock.json(&["net", "trace", "shop/web", "shop/db.1"]);
    assert_eq!(trace["passes"], true, "{trace}");

    // The namespace is closed: the web app has no rule of its own, and the database keeps its own.
    let closed = flock.file("closed.toml", "from = []\n");
    flock.ok(&["config", "set", "shop/network", "--from-file", &closed]);
    eventually("the namespace is closed", || {
        get(&flock, "shop/other.0", "http://web:8080/").contains("cannot connect")
    });
    assert!(get(&flock, "shop/web.0", "http://db:8080/").starts_with("hello from db."));
    let trace = flock.ok(&["net", "trace", "shop/other", "shop/web"]);
    assert!(trace.contains("config object shop/network is empty"), "{trace}");
    let bad = flock.file("bad.toml", "form = []\n");
    let refused = flock.say(&["config", "set", "shop/network", "--from-file", &bad]);
    assert!(refused.err.contains("did you mean `from`"), "{}", refused.err);

    let flows = flock.json(&["net", "flows"]);
    let asked = |flow: &Value| flow["asked"] == "shop/db:8080";
    assert!(flows.as_array().unwrap().iter().any(asked), "{flows}");
    assert_eq!(flock.json(&["net", "peers"]).as_array().unwrap().len(), 1);
}

/// Runs a program on the nodes' network but outside any node, at 10.77.0.254.
fn outside(flock: &Flock, program: &[&str]) -> String {
    let pid = std::fs::read_to_string(flock.run_dir().join("supervisor.pid")).unwrap();
    let output = Command::new("nsenter").args(["-t", pid.trim(), "-n"]).args(program).output();
    let output = output.expect("util-linux");
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).into_owned()
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn published_port_works_on_every_node_and_fails_over_in_a_second() {
    let flock = Flock::up("serve", 3);
    let publish = "[[publish]]\nport = 80\nto = 8080\n";
    let spread = "[place]\nspread = [{ by = \"rack\", max_skew = 1, mode = \"hard\" }]\n";
    let web = flock.file("web.toml", &named("web", 2, &format!("{publish}{spread}")));
    flock.ok(&["run", &web]);
    let hello = std::path::Path::new(QUELEA).with_file_name("hello").display().to_string();
    // One node of the three has no replica.
    for node in 1..=3 {
        let url = format!("http://10.77.0.{node}/");
        let mut said = String::new();
        eventually(&format!("n{node} publishes it"), || {
            said = outside(&flock, &[&hello, "get", &url]);
            said.starts_with("hello from web.")
        });
    }
    // A log line may be written after the response that it describes.
    eventually("each asked by its own address", || {
        flock.ok(&["logs", "web"]).matches("from ::ffff:10.77.0.254").count() == 3
    });
    // Each port of the client is used for all nodes, one right after the other.
    let urls = "http://10.77.0.1/,http://10.77.0.2/,http://10.77.0.3/";
    let seen = parsed(&outside(&flock, &[&hello, "load", urls, "600"]));
    assert_eq!(seen["answered"], 600, "{seen}");
    let status = flock.json(&["status"]);
    assert_eq!(status["published"][0]["port"], "80/tcp", "{status}");
    let other = flock.file("other.toml", &named("other", 1, publish));
    let refused = flock.say(&["run", &other]);
    assert!(refused.err.contains("80/tcp is published by default/web"), "{}", refused.err);

    // When a replica's node loses power, a client on a third node loses only requests in flight.
    let client = flock.file("client.toml", &named("client", 3, spread));
    flock.ok(&["run", &client]);
    let pods = flock.pods("n1", "web");
    let nodes: Vec<&str> = pods.iter().map(|pod| pod["node"].as_str().unwrap()).collect();
    let clients = flock.pods("n1", "client");
    let client = clients.iter().find(|pod| !nodes.contains(&pod["node"].as_str().unwrap()));
    let (client, asked) =
        (client.unwrap()["name"].as_str().unwrap(), client.unwrap()["node"].as_str().unwrap());
    let args =
        ["--node", asked, "exec", client, "--", "/hello", "load", "http://web:8080/", "4000"];
    let load = flock.command(&args).stdout(std::process::Stdio::piped()).spawn().unwrap();
    std::thread::sleep(std::time::Duration::from_millis(300));
    flock.ok(&["dev", "kill", nodes[0]]);
    let output = load.wait_with_output().unwrap();
    let seen = parsed(&String::from_utf8_lossy(&output.stdout));
    println!("power lost under load: {seen}");
    assert!(seen["failed"].as_u64().unwrap() <= 4, "more than were in flight: {seen}");
    assert!(seen["from"].as_object().unwrap().len() >= 2, "both had served: {seen}");
}

#[test]
fn clients_wait_during_a_failover_and_are_refused_afterwards() {
    let flock = Flock::up("failover", 3);
    let more = "[[publish]]\nport = 80\nto = 8080\n[place]\nrequire = [\"home == yes\"]\n";
    flock.ok(&["label", "n2", "home=yes"]);
    flock.ok(&["run", &flock.file("web.toml", &named("web", 1, more))]);
    let get = |connect_s| {
        outside(&flock, &["curl", "-sv", "--connect-timeout", connect_s, "http://10.77.0.1/"])
    };
    eventually("n1 publishes it", || get("5").contains("hello from web."));

    flock.ok(&["dev", "kill", "n2"]);
    eventually("n2 is declared dead", || flock.ok(&["--node", "n1", "nodes"]).contains("dead"));
    std::thread::scope(|scope| {
        let client = scope.spawn(|| get("60"));
        flock.ok(&["--node", "n1", "label", "n1", "home=yes"]);
        let response = client.join().unwrap();
        assert!(response.contains("hello from web.0 on n1"), "{response}");
    });

    flock.ok(&["--node", "n1", "scale", "web", "0"]);
    eventually("clients are refused", || get("0.5").contains("refused"));
}

/// Replica 0 or 1 of the database is the primary: the one whose `lead-N` answers.
#[test]
fn a_service_follows_its_primary_and_names_others() {
    let flock = Flock::up("roles", 2);
    let run = |text: &str| flock.ok(&["run", &flock.file("app.toml", text)]);
    run(&named("lead-0", 1, ""));
    let primary = "env = { DATABASE = \"http://lead-{{ pod.slot }}:8080/healthz\" }\nprimary = { http = \":8080/visits\", every = \"200ms\" }\n";
    run(&named("db", 2, &format!("{primary}[service]\nrole = \"primary\"\n")));
    run("app = \"db-read\"\n[service]\napps = [\"app == db\"]\n");
    run(&named("web", 1, ""));
    let get = |name: &str| get(&flock, "web.0", &format!("http://{name}:8080/"));
    eventually("the first is the primary", || get("db").starts_with("hello from db.0 "));
    for _ in 0..4 {
        assert!(get("db").starts_with("hello from db.0 "));
    }
    let pods = flock.pods("n1", "db");
    let primary: Vec<&Value> = pods.iter().filter(|pod| pod["primary"] == true).collect();
    assert!(primary.len() == 1 && primary[0]["name"] == "db.0", "{pods:?}");
    for slot in 0..2 {
        let from = format!("hello from db.{slot} ");
        eventually(&from, || get("db-read").starts_with(&from));
    }
    // Without a primary, writes are refused at once and reads continue.
    flock.ok(&["stop", "lead-0"]);
    eventually("there is no primary", || get("db").contains("cannot connect"));
    assert!(get("db-read").starts_with("hello from db."));
    run(&named("lead-1", 1, ""));
    eventually("the other is the primary", || get("db").starts_with("hello from db.1 "));

    // An external service gets a name in the flock, and the expected port.
    let pid = std::fs::read_to_string(flock.run_dir().join("supervisor.pid")).unwrap();
    let hello = std::path::Path::new(QUELEA).with_file_name("hello");
    let mut beside = Command::new("nsenter")
        .args(["-t", pid.trim(), "-n"])
        .arg(hello)
        .env("PORT", "8099")
        .stdout(std::process::Stdio::null())
        .spawn()
        .expect("util-linux");
    run("app = \"legacy\"\n[service]\nexternal = [\"10.77.0.254:8099\"]\n");
    eventually("what is beside the flock answers", || {
        get("legacy").starts_with("hello from unknown")
    });
    beside.kill().unwrap();
    beside.wait().unwrap();
    let refused = get("legacy");
    assert!(refused.contains("cannot connect"), "{refused}");
}
