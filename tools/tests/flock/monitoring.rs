//! Metrics through a real Prometheus, history, forwarded logs and alerts.

use std::fs;
use std::process::Command;
use std::time::Duration;

use pebble::{Daemon, in_netns};
use serde_json::Value;

use crate::support::{CommandOutput, Flock, eventually, hello_spec, within};

const RULES: &str = include_str!("../../../docs/prometheus/rules.yml");
const CONFIG: &str = include_str!("../../../docs/prometheus/prometheus.yml");
/// A webhook receiver that prints each request.
const RECEIVER: &str = "import http.server as h, socketserver
class R(h.BaseHTTPRequestHandler):
    def do_POST(s):
        print(s.path, s.rfile.read(int(s.headers['content-length'])).decode(), flush=True)
        s.send_response_only(204); s.end_headers()
    def do_GET(s):
        print('requested', s.path, flush=True)
        s.send_response_only(204); s.end_headers()
socketserver.TCPServer(('', 4318), R).serve_forever()";

/// Returns a command that runs on the nodes' network.
fn beside(flock: &Flock, script: &str) -> Command {
    let mut command = in_netns(&flock.run_dir().join("supervisor.pid"), "sh");
    command.args(["-c", script]).current_dir(&flock.dir);
    command
}

#[test]
fn prometheus_scrapes_all_nodes_and_history_outlives_a_power_cut() {
    let flock = Flock::up("metrics", 2);
    let sh = |script: &str| CommandOutput::from(beside(&flock, script).output().unwrap());
    flock.ok(&[
        "run",
        &flock.file("a.toml", &hello_spec(2, "[[publish]]\nhost = 'a.test'\nto = 8080\n")),
    ]);
    flock.ok(&[
        "operator",
        "add",
        "prometheus",
        "--verb",
        "metrics",
        "--out",
        flock.dir.join("key").to_str().unwrap(),
    ]);
    flock.file("rules.yml", RULES);
    flock.file("prometheus.yml", &CONFIG.replace("10.0.0.11", "10.77.0.1").replace("15s", "2s"));
    let start = "exec prometheus --config.file prometheus.yml --storage.tsdb.path data";
    let _prometheus = Daemon::spawn(&mut beside(&flock, start), &flock.dir.join("log")).unwrap();
    let names = RULES
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("quelea_"));
    // Replicated volumes need a kernel module, so only their families are seen here.
    let (of_volumes, names): (Vec<_>, Vec<_>) =
        names.partition(|it| it.starts_with("quelea_volume_"));
    for query in
        ["sum(quelea_pod_ready)==2", "sum(quelea_app_ready_replicas)==2"].into_iter().chain(names)
    {
        eventually(query, || {
            sh(&format!("curl -s localhost:9090/api/v1/query --data-urlencode 'query={query}'"))
                .out
                .contains("\"value\"")
        });
    }
    let curl = "curl -fsS --cacert key/ca.pem --cert key/operator.pem --key key/operator.key --connect-to ::10.77.0.1: https://node.quelea:7402/v1";
    let lint = sh(&format!("{curl}/metrics >metrics && promtool check metrics <metrics"));
    assert_eq!(lint.code, 0, "{lint:?}");
    let metrics = fs::read_to_string(flock.dir.join("metrics")).unwrap();
    assert!(
        of_volumes.iter().all(|name| metrics.contains(&format!("# TYPE {name} "))),
        "{metrics}"
    );
    for path in ["records", "status", "pods", "history"] {
        assert!(sh(&format!("{curl}/{path}")).err.contains("403"), "{path}");
    }

    let has_requests = || {
        let totals = flock.say(&["top", "hello", "--since", "2h", "--on", "n2", "-o", "json"]).out;
        serde_json::from_str::<Vec<Value>>(&totals)
            .unwrap_or_default()
            .iter()
            .any(|total| total["requests"] != 0)
    };
    eventually("requests are in the history", || {
        sh("curl -fk --connect-to ::10.77.0.2: https://a.test").code == 0 && has_requests()
    });
    // Each shows one minute, and a busy machine may have placed the pods in any of them.
    let minute = |ago| flock.say(&["why", "hello", "--at", ago]).out;
    let why = ["40s", "90s", "140s", "190s", "240s"].map(minute).concat();
    assert!(
        why.contains("default/hello.1") && why.contains("replica 0 of default/hello placed"),
        "{why}"
    );
    flock.ok(&["dev", "kill", "n2"]);
    flock.ok(&["dev", "start", "n2"]);
    eventually("they are still there", has_requests);
}

#[test]
fn logs_and_alerts_reach_a_receiver_that_comes_late() {
    let flock = Flock::up("monitor", 2);
    let url = "http://10.77.0.254:4318";
    assert!(flock.say(&["monitor", "--logs", "logs.lan:514"]).err.contains("tcp://"));
    flock.ok(&[
        "monitor",
        "--logs",
        url,
        "--webhook",
        &format!("{url}/hook"),
        "--heartbeat",
        &format!("{url}/alive"),
        "--alert-after",
        "0s",
    ]);
    flock.ok(&["alerts", "silence", "NodeDown", "n2"]);
    flock.ok(&["run", &flock.file("a.toml", &hello_spec(2, ""))]);
    let huge = hello_spec(1, "").replacen("hello", "huge", 1).replace("16Mi", "900Gi");
    flock.ok(&["run", &flock.file("huge.toml", &huge), "--detach"]);
    flock.ok(&["exec", "hello.0", "--", "/hello", "get", "http://127.0.0.1:8080/info"]);
    eventually("--grep finds one line", || {
        flock.ok(&["logs", "hello", "--grep", "^.*GET /inf."]).lines().count() == 1
    });
    let found = flock.json(&["net", "lookup", "hello.1", "hello"]);
    assert!(
        found["addresses"][0].is_string() && found["source"] == "the flock's own names",
        "{found}"
    );
    assert!(flock.say(&["net", "lookup", "hello.1", "nobody.quelea"]).err.contains("NXDOMAIN"));
    eventually("the failure is an event", || {
        flock.ok(&["events"]).contains("sending alerts failed")
    });
    flock.ok(&["rm", "hello"]);

    let (script, log) = (flock.file("receiver.py", RECEIVER), flock.dir.join("received"));
    let _receiver =
        Daemon::spawn(&mut beside(&flock, &format!("exec python3 {script}")), &log).unwrap();
    let count = |text: &str| fs::read_to_string(&log).unwrap().matches(text).count();
    let expected = ["GET /info", "default/huge has 0 of 1"];
    eventually("both arrive", || expected.map(count) == [1, 1]);
    flock.ok(&["dev", "kill", "n2"]);
    eventually("n2 is down", || flock.ok(&["alerts"]).contains("silenced"));
    flock.ok(&["rm", "huge"]);
    eventually("the alert resolves", || count("[resolved]") > 0 && expected.map(count) == [1, 2]);
    assert_eq!((count("requested /alive") > 0, count("NodeDown")), (true, 0));
    flock.ok(&["alerts", "unsilence", "NodeDown", "n2"]);
    eventually("the alert fires after its silence", || count("NodeDown") == 1);
}

/// Starts the receiver and makes it the flock's webhook. Also returns a count of a text in its log.
fn webhook(flock: &Flock) -> (Daemon, impl Fn(&str) -> usize) {
    let (script, log) = (flock.file("receiver.py", RECEIVER), flock.dir.join("received"));
    let receiver = Daemon::spawn(&mut beside(flock, &format!("exec python3 {script}")), &log);
    eventually("it listens", || flock.sh_in("link", "ss -ltn | grep :4318").is_ok());
    let url = "http://10.77.0.254:4318/";
    flock.ok(&["monitor", "--webhook", url, "--heartbeat", url, "--alert-after", "0s"]);
    (receiver.unwrap(), move |text: &str| fs::read_to_string(&log).unwrap().matches(text).count())
}

fn task(flock: &Flock, name: &str) -> Value {
    let status = flock.json(&["--node", "n1", "status"]);
    status["tasks"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap().clone()
}

/// Several steps of the alerts, beside other tests.
const ALERT_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn a_node_in_maintenance_is_reported_and_silences_no_alert() {
    let flock = Flock::up("alerts-maintenance", 3);
    let path = flock.run_dir().join("nodes/n1/node.toml");
    let config = fs::read_to_string(&path).unwrap();
    fs::write(&path, config.replace("maintenance = false", "maintenance = true")).unwrap();
    flock.ok(&["dev", "kill", "n1"]);
    flock.ok(&["dev", "start", "n1"]);
    eventually("n1 is back", || flock.say(&["--node", "n1", "nodes"]).out.contains("maintenance"));
    let (_receiver, count) = webhook(&flock);
    flock.ok(&["dev", "kill", "n3"]);
    within(ALERT_TIMEOUT, "both alerts and the heartbeat arrive", || {
        ["n1 is unhealthy", "n3 is dead"].map(&count) == [1, 1] && count("requested") > 0
    });
}

#[test]
fn a_failing_task_is_reported_through_the_only_node_that_reaches_the_webhook() {
    let flock = Flock::up("alerts-cut-off", 3);
    for node in ["n1", "n2"] {
        flock.sh_in(node, "ip rule add ipproto tcp dport 4318 prohibit").unwrap();
    }
    assert_eq!(task(&flock, "log-forwarding")["state"], "off");
    let (_receiver, count) = webhook(&flock);
    flock.ok(&["monitor", "--logs", "tcp://10.77.0.254:514"]);
    flock.ok(&["run", &flock.file("a.toml", &hello_spec(3, ""))]);
    let alert = "background work on n1 fails";
    within(ALERT_TIMEOUT, "the alert fires", || count(alert) == 1 && count("requested") > 0);
    assert_eq!(task(&flock, "log-forwarding")["state"], "failing");
    assert!(task(&flock, "alerts")["last_success_ms"].as_u64() > Some(0));
    assert!(flock.ok(&["status"]).contains("history: ok, last success"));
    flock.ok(&["monitor", "--logs", "udp://10.77.0.254:514"]);
    within(ALERT_TIMEOUT, "it resolves", || count(alert) == 2 && count("[resolved]") > 0);
}
