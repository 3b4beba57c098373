//! Two flocks with the same pod range, joined as sites.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::{Flock, eventually, hello_spec, pids_with};

fn site(name: &str, subnet: &str) -> (Flock, String) {
    let flock = Flock::named(name);
    flock.ok(&["dev", "--nodes", "2", "--subnet", subnet, "--detach"]);
    flock.import_hello();
    let token = flock.ok(&["site", "init", name]).trim().to_owned();
    (flock, token)
}

fn supervisor(flock: &Flock) -> String {
    std::fs::read_to_string(flock.run_dir().join("supervisor.pid")).unwrap()
}

/// Runs `ip` in the namespace of a flock's bridge.
fn ip(flock: &Flock, args: &str) {
    let mut command = Command::new("nsenter");
    command.args(["-t", &supervisor(flock), "-n", "ip"]).args(args.split(' '));
    assert!(command.status().unwrap().success(), "ip {args}");
}

/// Runs an app of `hello`s on one node, which answers with the names of its pod and node.
fn run(flock: &Flock, app: &str, node: &str, more: &str) {
    let more = format!("{more}\n[place]\nrequire = [\"node == {node}\"]\n");
    let spec = hello_spec(1, &more).replacen("\"hello\"", &format!("\"shop/{app}\""), 1);
    flock.ok(&["run", &flock.file(&format!("{app}.toml"), &spec)]);
}

fn get(flock: &Flock, client: &str, host: &str) -> String {
    let (pod, url) = (format!("shop/{client}.0"), format!("http://{host}:8080/"));
    let said = flock.say(&["exec", &pod, "--", "/hello", "get", &url]);
    format!("{}{}", said.out, said.err)
}

fn answers(flock: &Flock, client: &str, host: &str, pod: &str, node: &str) {
    eventually(&format!("{host} is {pod} on {node} for {client}"), || {
        let answer = get(flock, client, host);
        answer.starts_with(&format!("hello from {pod} ")) && answer.contains(node)
    });
}

fn fails(flock: &Flock, client: &str, host: &str, words: &str) {
    let answer = get(flock, client, host);
    assert!(answer.contains(words), "{host} for {client}: {answer}");
}

/// The exchange processes of a flock's n1.
fn exchanges(flock: &Flock) -> Vec<i32> {
    let netns = |pid: &str| std::fs::read_link(format!("/proc/{}/ns/net", pid.trim())).ok();
    let own = netns(&std::fs::read_to_string(flock.run_dir().join("nodes/n1/pid")).unwrap());
    let all = pids_with("/proc/self/exe exchange").into_iter();
    all.filter(|pid| netns(&pid.to_string()) == own).collect()
}

fn other_site(flock: &Flock) -> Value {
    flock.json(&["sites"])["sites"][0].clone()
}

#[test]
fn sites_reach_the_apps_that_name_them_and_fail_over() {
    let ((berlin, of_berlin), (oslo, of_oslo)) = std::thread::scope(|scope| {
        let berlin = scope.spawn(|| site("berlin", "1"));
        let oslo = site("oslo", "2");
        (berlin.join().unwrap(), oslo)
    });
    ip(&berlin, &format!("link add wan type veth peer name wan netns {}", supervisor(&oslo)));
    for flock in [&berlin, &oslo] {
        ip(flock, "link set wan master flock0 up");
    }
    let cut_short = berlin.say(&["site", "join", &of_oslo[..of_oslo.len() - 8]]);
    assert!(cut_short.err.contains("copy the whole line again"), "{cut_short:?}");
    berlin.ok(&["site", "join", &of_oslo]);
    oslo.ok(&["site", "join", &of_berlin]);

    // `web` runs on n1 in berlin and on n2 in oslo, which tells the two apart.
    let shared = "[allow]\nfrom = [\"site in [berlin, oslo] and app == front\", \"0.0.0.0/0\"]\n\
                  [[publish]]\nhost = \"shop.test\"\nto = 8080";
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(&berlin, "web", "n1", shared);
            run(&berlin, "db", "n2", "[allow]\nfrom = [\"site == oslo and app == front on 8080\"]");
            run(&berlin, "private", "n2", "");
        });
        run(&oslo, "web", "n2", shared);
        run(&oslo, "front", "n1", "");
        run(&oslo, "other", "n2", "");
    });
    let range = |flock: &Flock| {
        let info = std::fs::read(flock.run_dir().join("flock/flock.json")).unwrap();
        serde_json::from_slice::<Value>(&info).unwrap()["pods"].as_str().unwrap().to_owned()
    };
    assert_eq!(range(&berlin), range(&oslo));

    for host in ["db.shop.berlin", "0.db.shop.berlin.quelea", "db.shop", "db"] {
        answers(&oslo, "front", host, "db.0", "n2");
    }
    answers(&oslo, "front", "web.shop.berlin", "web.0", "n1");
    for host in ["web.shop", "web.shop.oslo"] {
        assert!(get(&oslo, "front", host).contains("n2"), "{host} is local first");
    }
    assert_eq!(other_site(&berlin)["exports"], serde_json::json!(["shop/db", "shop/web"]));

    // Neither another client, nor an app without a rule, by its name or by its address.
    fails(&oslo, "other", "db.shop.berlin", "cannot connect");
    fails(&oslo, "other", "0.db.shop.berlin", "cannot connect");
    fails(&oslo, "front", "private.shop.berlin.quelea", "lookup address");
    let private = berlin.pods("n1", "shop/private")[0]["ip"].as_str().unwrap().parse().unwrap();
    fails(&oslo, "front", &netshim::sites::alias(1, private).to_string(), "cannot connect");

    copies_reach_the_other_site(&berlin, &oslo);
    a_single_replica_serves_while_its_agent_restarts(&berlin, &oslo);

    // One command deploys to both sites, and one lists them.
    let spec = hello_spec(1, "")
        .replace("replicas = 1", "sites = { oslo = 1, berlin = 2 }\nspill_over = true");
    oslo.ok(&["run", &oslo.file("both.toml", &spec)]);
    let listed = berlin.json(&["--site", "all", "ps", "hello"]);
    let ready = ["berlin", "oslo"].map(|site| listed["sites"][site]["apps"][0]["ready"].clone());
    assert_eq!(ready, [2, 1]);

    berlin.ok(&["--site", "oslo", "scale", "shop/web", "0"]);
    answers(&oslo, "front", "web.shop", "web.0", "n1");
    fails(&oslo, "front", "web.shop.oslo", "cannot connect");
    eventually("oslo's ingress serves the host name from berlin", || {
        let mut curl = pebble::in_netns(&oslo.run_dir().join("supervisor.pid"), "curl");
        curl.args(["-sk", "--max-time", "5", "--connect-to", "::10.77.2.1:", "https://shop.test/"]);
        curl.output().unwrap().stdout.starts_with(b"hello from web.0 on n1")
    });

    // What another site sends is parsed by a confined process, which is replaced if it dies.
    let [first, ..] = exchanges(&berlin)[..] else { panic!("berlin has no exchange process") };
    let status = std::fs::read_to_string(format!("/proc/{first}/status")).unwrap();
    assert!(status.contains("Seccomp:\t2") && !status.contains("Uid:\t0\t"), "{status}");
    kill(Pid::from_raw(first), Signal::SIGKILL).unwrap();
    eventually("another runs", || exchanges(&berlin).iter().any(|pid| *pid != first));

    // A site that leaves is cut off although the other has not left.
    berlin.ok(&["site", "leave", "oslo"]);
    eventually("berlin is down", || other_site(&oslo)["up"] == false);
    eventually("clients are refused", || get(&oslo, "front", "db.shop.berlin").contains("refused"));
    eventually("oslo runs berlin's replicas", || {
        oslo.json(&["ps", "hello"])["apps"][0]["ready"] == 3
    });
}

fn a_single_replica_serves_while_its_agent_restarts(berlin: &Flock, oslo: &Flock) {
    let pid = |text: anyhow::Result<String>| Pid::from_raw(text.unwrap().trim().parse().unwrap());
    let (init, agent) = (pid(berlin.netns_pid("n2")), pid(berlin.agent_of("n2")));
    kill(init, Signal::SIGSTOP).unwrap();
    kill(agent, Signal::SIGTERM).unwrap();
    eventually("n2 has left", || berlin.line("events").contains("NodeLeft"));
    // The time that the news takes to the other site.
    std::thread::sleep(std::time::Duration::from_secs(3));
    answers(oslo, "front", "db.shop.berlin", "db.0", "n2");
    kill(init, Signal::SIGCONT).unwrap();
    eventually("n2 is back", || berlin.say(&["--node", "n2", "status"]).code == 0);
}

fn copies_reach_the_other_site(berlin: &Flock, oslo: &Flock) {
    let spec = "app = \"count\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"4Mi\"\n\
                [[container]]\nname = \"c\"\nimage = \"count:1\"\nenv = { DATA = \"/data\" }\n\
                mounts = [{ volume = \"data\", path = \"/data\" }]\nready = { tcp = \":8080\" }\n";
    let visit = ["exec", "count", "--", "/hello", "get", "http://127.0.0.1:8080/visits"];
    let archive = berlin.file("hello.tar", "");
    berlin.ok(&["image", "export", "hello", "--out", &archive]);
    berlin.ok(&["image", "import", &archive, "--tag", "count:1"]);
    berlin.ok(&["image", "copy", "count:1", "--to", "site:oslo"]);
    berlin.ok(&["run", &berlin.file("count.toml", spec)]);
    assert_eq!(berlin.ok(&visit).trim(), "1");
    for (to, words) in [("site:rome", "no bundle of a site rome"), ("site:berlin", "itself")] {
        let said = berlin.say(&["volume", "copy", "count.0", "--to", to]);
        assert!(said.err.contains(words), "{said:?}");
    }
    berlin.ok(&["stop", "count"]);
    // Twice: the first export must release the volumes.
    for _ in 0..2 {
        oslo.ok(&["--site", "berlin", "volume", "copy", "count.0", "--to", "site:oslo/n2"]);
    }
    oslo.ok(&["volume", "restore", "count.0", "--from", "n2"]);
    oslo.ok(&["run", &oslo.file("count.toml", spec)]);
    assert_eq!(oslo.ok(&visit).trim(), "2");
}
