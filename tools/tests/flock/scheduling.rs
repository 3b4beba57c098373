//! Tiebreakers, counted devices, quotas, taints, rebalancing and autoscaling on real nodes.

use std::process::Command;

use compact::BTreeSet;
use nix::sys::signal::{SIGKILL, kill};
use nix::unistd::Pid;
use pebble::in_netns;
use serde_json::Value;

use crate::support::{CommandOutput, Flock, eventually, hello_spec, pids_with};

fn ready_on(flock: &Flock, app: &str) -> Vec<String> {
    let pods = flock.pods("n1", app);
    let ready = pods.iter().filter(|pod| pod["ready"] == true && pod["node_alive"] == true);
    let mut nodes: Vec<String> = ready.map(|pod| pod["node"].as_str().unwrap().into()).collect();
    nodes.sort();
    nodes
}

/// Runs a shell script in a node's network and mount namespaces.
fn on_node(flock: &Flock, node: &str, script: &str) {
    let pid = std::fs::read_to_string(flock.run_dir().join(format!("nodes/{node}/pid"))).unwrap();
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["-n", "-m", "-t", pid.trim(), "sh", "-ec", script]);
    let said = CommandOutput::from(nsenter.output().unwrap());
    assert_eq!(said.code, 0, "{said:?}");
}

#[test]
fn status_forecasts_the_loss_of_each_rack() {
    let flock = Flock::up("rack-forecast", 3);
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(3, ""))]);
    let set_racks = |racks: [&str; 3]| {
        for (node, rack) in ["n1", "n2", "n3"].into_iter().zip(racks) {
            flock.line(&format!("node label {node} rack={rack}"));
        }
    };
    let says = |text: &str| eventually(text, || flock.ok(&["status"]).contains(text));
    set_racks(["a", "b", "c"]);
    says("if one of a, b, c is lost: all its replicas start elsewhere");
    set_racks(["a", "a", "b"]);
    says("the flock does NOT survive the loss of rack a\n");
    let status: serde_json::Value =
        serde_json::from_str(&flock.ok(&["status", "-o", "json"])).unwrap();
    assert_eq!(status["racks"][0]["keeps_majority"], false, "{status}");
    set_racks(["a", "a", "a"]);
    eventually("one rack has no forecast", || !flock.ok(&["status"]).contains("\nracks "));
}

#[test]
fn one_of_two_nodes_takes_over_once_it_reaches_its_gateway() {
    let flock = Flock::up("pair", 2);
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(4, ""))]);
    let unique =
        hello_spec(2, "[place]\nunique = \"host\"").replace("app = \"hello", "app = \"one");
    flock.ok(&["run", &flock.file("one.toml", &unique)]);
    let status = flock.ok(&["--node", "n1", "status"]);
    assert!(
        status.contains("if n2 dies: 0 replicas") && status.contains("no tiebreaker"),
        "{status}"
    );

    flock.ok(&["dev", "kill", "n2"]);
    eventually("n1 holds", || flock.ok(&["--node", "n1", "why", "hello"]).contains("smaller side"));
    on_node(&flock, "n1", "ip route replace default via 10.77.0.254");
    eventually("n1 runs all four", || ready_on(&flock, "hello") == ["n1"; 4]);
    assert!(flock.ok(&["--node", "n1", "why", "one"]).contains("they reach the tiebreaker"));
}

#[test]
fn no_device_is_given_twice_across_restarts_of_agent_and_machine() {
    let flock = Flock::up("gpus", 1);
    flock.import_tools();
    let device = |n| {
        let host = flock.dir.join(format!("gpu{n}"));
        assert!(Command::new("mknod").arg(&host).args(["c", "1", "3"]).status().unwrap().success());
        serde_json::json!({ "name": format!("{n}"), "containerEdits": {
            "env": [format!("GPU={n}")],
            "deviceNodes": [{ "path": format!("/dev/gpu{n}"), "hostPath": host }],
        }})
    };
    let devices: Vec<Value> = (0..8).map(device).collect();
    let cdi =
        serde_json::json!({ "cdiVersion": "0.6.0", "kind": "example.com/gpu", "devices": devices });
    let cdi = flock.file("gpu.json", &cdi.to_string());
    // Only this node sees the mount.
    let install = format!("mkdir -p /run/cdi; mount -t tmpfs cdi /run/cdi; cp {cdi} /run/cdi/");
    on_node(&flock, "n1", &install);
    let spec = "app = \"train\"\nreplicas = 12\n[[container]]\nname = \"c\"\nimage = \"tools\"\n\
                command = [\"/bin/sleep\", \"1000\"]\nuser = \"web\"\ncpu = 0.01\nmemory = \"16Mi\"\n\
                devices = [\"example.com/gpu=1\"]\n";
    flock.ok(&["run", "--detach", &flock.file("train.toml", spec)]);
    let each_has_its_own = || {
        eventually("eight run", || ready_on(&flock, "train").len() == 8);
        let look = |pod: &Value| {
            let script = "echo > /dev/gpu$GPU && echo /dev/gpu*";
            flock.ok(&["exec", pod["name"].as_str().unwrap(), "--", "/bin/sh", "-c", script])
        };
        let seen: Vec<String> =
            flock.pods("n1", "train").iter().filter(|pod| pod["ready"] == true).map(look).collect();
        let all: BTreeSet<String> = (0..8).map(|n| format!("/dev/gpu{n}\n")).collect();
        assert_eq!((seen.len(), BTreeSet::from_iter(seen)), (8, all));
    };
    each_has_its_own();
    assert!(flock.ok(&["nodes", "-o", "wide"]).contains("example.com/gpu 8/8"));
    assert!(flock.ok(&["top"]).contains("example.com/gpu 8/8"));
    assert!(
        flock
            .ok(&["why", "train"])
            .contains("rejected example.com/gpu (need 1; best node n1 has 0 free)")
    );

    flock.line("node set n1 grants.namespace.ml.host_access+=example.com/gpu");
    let sharing =
        spec.replace("train", "ml/serve").replace("12", "2") + "host_access = ['example.com/gpu']";
    flock.ok(&["run", &flock.file("serve.toml", &sharing)]);
    for pod in ["ml/serve.0", "ml/serve.1"] {
        flock.ok(&["exec", pod, "--", "/bin/sh", "-c", "echo >/dev/gpu0 >/dev/gpu7"]);
    }
    flock.line("rm ml/serve");

    let agent = format!("quelead agent --config {}", flock.run_dir().display());
    let [killed] = pids_with(&agent)[..] else { panic!("one agent") };
    kill(Pid::from_raw(killed), SIGKILL).unwrap();
    eventually("the next agent has tried to place the other four", || {
        let said = flock.say(&["events"]);
        pids_with(&agent) != [killed]
            && said
                .out
                .lines()
                .filter(|it| it.contains("CoordinatorElected") && it.contains("train"))
                .count()
                > 1
    });
    each_has_its_own();

    flock.ok(&["dev", "kill", "n1"]);
    flock.ok(&["dev", "start", "n1"]);
    on_node(&flock, "n1", &install);
    eventually("the node has found its devices again", || {
        flock.say(&["nodes", "-o", "wide"]).out.contains("example.com/gpu 8/8")
    });
    each_has_its_own();
}

#[test]
fn a_quota_holds_the_later_app_until_it_is_raised() {
    let flock = Flock::up("quota", 2);
    let app = |name: &str| {
        let text = hello_spec(2, "").replace("app = \"hello", &format!("app = \"shop/{name}"));
        flock.file(&format!("{name}.toml"), &text)
    };
    for (args, words) in [
        (&["set", "shop"][..], "name a limit"),
        (&["set", "shop", "--memory", "16"], "needs a unit"),
        (&["set", "shop", "--device", "gpu"], "KIND=N"),
        (&["set", "Shop", "--pods", "1"], "not a namespace"),
        (&["rm", "shop"], "has no quota"),
    ] {
        let said = flock.say(&[&["quota"], args].concat());
        assert!(said.code == 1 && said.err.contains(words), "{args:?}: {said:?}");
    }
    flock.ok(&["quota", "set", "shop", "--pods", "3", "--cpu", "500m"]);
    flock.ok(&["run", &app("a")]);
    let said = flock.say(&["plan", &app("b")]);
    assert!(said.code == 1 && said.err.contains("other apps have 2 of 3"), "{said:?}");
    let said = flock.say(&["run", &app("b"), "--timeout", "5"]);
    assert!(said.code != 0 && said.err.contains("quota of namespace shop"), "{said:?}");
    let shop = &flock.json(&["quota", "ls"])[0];
    assert_eq!((&shop["reserved"]["pods"], &shop["waiting"][0]), (&2.into(), &"b".into()));
    assert!(flock.ok(&["top"]).contains("2 / 3"));
    flock.ok(&["quota", "set", "shop", "--pods", "none"]);
    eventually("b runs", || ready_on(&flock, "shop/b").len() == 2);
    assert_eq!(flock.json(&["quota", "ls"])[0]["quota"]["cpu_milli"], 500);
}

#[test]
fn a_rebalance_fills_a_node_whose_taint_was_removed() {
    let flock = Flock::up("rebalance", 2);
    flock.ok(&["taint", "n2", "dedicated=db:NoSchedule"]);
    eventually("n1 knows", || flock.ok(&["--node", "n1", "nodes"]).contains("tainted"));
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(4, ""))]);
    assert_eq!(ready_on(&flock, "hello"), ["n1"; 4]);
    assert!(flock.ok(&["rebalance"]).contains("no move"));
    flock.ok(&["taint", "n2", "dedicated-"]);
    let planned = || flock.json(&["rebalance", "--dry-run"]).as_array().unwrap().len();
    eventually("two moves are planned", || planned() == 2);
    let said = flock.say(&["rebalance"]);
    assert!(said.code == 1 && said.out.contains("has 4 replicas of the app"), "{said:?}");
    assert_eq!(ready_on(&flock, "hello"), ["n1"; 4]);
    flock.ok(&["rebalance", "--yes"]);
    eventually("both nodes have two", || ready_on(&flock, "hello") == ["n1", "n1", "n2", "n2"]);
}

#[test]
fn an_idle_app_scales_to_zero_and_its_first_request_is_held() {
    let flock = Flock::up("zero", 2);
    let tables = "[[publish]]\nhost = \"shop.test\"\nto = 8080\ntls = \"none\"\n\
                  [scale]\nmin = 0\nmax = 3\ndown_after = \"3s\"\n";
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(1, tables))]);
    eventually("no pod is left", || flock.pods("n1", "hello").is_empty());
    assert!(flock.say(&["scale", "hello", "2"]).err.contains("autoscaled"));
    let mut curl = in_netns(&flock.run_dir().join("supervisor.pid"), "curl");
    curl.args(["-fsS", "--max-time", "30", "--connect-to", "::10.77.0.2:", "http://shop.test/"]);
    let said = CommandOutput::from(curl.output().unwrap());
    assert!(said.code == 0 && said.out.contains("hello.0"), "{said:?}");
}

#[test]
fn an_app_scales_up_by_its_own_metric_and_by_cpu() {
    let flock = Flock::up("scale", 2);
    flock.import_tools();
    let metric = "[scale]\nmax = 3\nmetric = { http = \":8080/metrics\", name = \"hello_up\", target = 0.3 }";
    flock.ok(&["run", "--detach", &flock.file("web.toml", &hello_spec(1, metric))]);
    let spin = "app = \"spin\"\n[[container]]\nname = \"c\"\nimage = \"tools\"\ncpu = 0.001\n\
                command = [\"/bin/sh\", \"-c\", \"while /bin/sleep 0.05; do :; done\"]\n[scale]\nmax = 2\n";
    flock.ok(&["run", "--detach", &flock.file("spin.toml", spin)]);
    eventually("both have scaled up", || {
        ready_on(&flock, "hello").len() == 3 && ready_on(&flock, "spin").len() == 2
    });
}

#[test]
fn the_serving_pod_is_measured_beside_its_stuck_successor() {
    let flock = Flock::up("stuck-scale", 1);
    let spec = |port: u16, target: f32| {
        let text = format!(
            "app = 'web'\nupdate.watch = '1s'\n\
             scale = {{ max = 2, metric = {{ http = ':8080/metrics', name = 'hello_up', target = {target} }} }}\n\
             [[container]]\nname = 'c'\nimage = 'hello'\nenv.PORT = '{port}'\n\
             ready = {{ http = ':8080/healthz', every = '1s' }}\n"
        );
        flock.file("web.toml", &text)
    };
    flock.ok(&["run", &spec(8080, 1.0)]);
    flock.ok(&["run", "--detach", &spec(9090, 1.0)]);
    eventually("the successor runs", || flock.ok(&["ps"]).contains("connection refused"));
    flock.ok(&["run", "--detach", &spec(9090, 0.5)]);
    eventually("the old version has scaled up", || ready_on(&flock, "web").len() == 2);
}
