//! An app after `quelea run`: its spec, history, rollback, deletion and re-creation.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::Value;

use crate::support::{Flock, eventually, hello_spec};

/// Runs `quelea run -` with this spec.
fn run_text(flock: &Flock, spec: &str) {
    let mut child = flock.command(&["run", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(spec.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
}

fn changes(flock: &Flock, app: &str) -> Vec<(u64, String)> {
    let history = flock.json(&["history", app]);
    let line =
        |v: &Value| (v["generation"].as_u64().unwrap(), v["change"].as_str().unwrap().to_owned());
    history.as_array().unwrap().iter().map(line).collect()
}

/// Two operators submit a spec at the same moment, to different nodes.
#[test]
fn loser_of_concurrent_submissions_is_notified() {
    let flock = Flock::up("race", 3);
    run_text(&flock, &hello_spec(1, ""));
    let mut races = 0;
    for round in 0..8 {
        let start = |node: &str| {
            let name = format!("{node}.toml");
            let file = flock.file(&name, &hello_spec(1, &format!("# {round} by {node}")));
            flock.command(&["--node", node, "run", &file]).stderr(Stdio::piped()).spawn().unwrap()
        };
        let said = [start("n1"), start("n2")].map(|child| child.wait_with_output().unwrap());
        let won: Vec<bool> = said.iter().map(|output| output.status.success()).collect();
        let told = said.map(|output| String::from_utf8_lossy(&output.stderr).into_owned());
        // On a busy machine, one command may be done before the other has read the app.
        let generation = |text: &str| text.split(" accepted").next().map(str::to_owned);
        if won == [true, true] && generation(&told[0]) != generation(&told[1]) {
            continue;
        }
        races += 1;
        assert_eq!(won.iter().filter(|won| **won).count(), 1, "round {round}: {told:?}");
        let (winner, loser) = if won[0] { ("n1", &told[1]) } else { ("n2", &told[0]) };
        assert!(loser.contains("theirs won"), "{loser}");
        assert!(loser.contains(&format!("+ # {round} by {winner}")), "{loser}");
        assert!(flock.ok(&["spec", "hello"]).contains(&format!("by {winner}")));
    }
    assert!(races >= 4, "only {races} rounds were concurrent");
}

#[test]
fn app_is_rolled_back_stopped_started_deleted_and_recreated() {
    let flock = Flock::up("apps", 3);
    let first = format!("# As submitted: \u{fc}, and  two blanks.\n{}", hello_spec(1, ""));
    run_text(&flock, &first);
    run_text(&flock, &hello_spec(2, ""));
    let bare = flock.say(&["run", "hello"]);
    assert!(bare.code == 1 && bare.err.contains("--name"), "it has a spec of its own: {bare:?}");
    assert_eq!(flock.ok(&["spec", "hello"]), hello_spec(2, ""));
    let old = flock.ok(&["spec", "hello", "--generation", "1"]);
    assert_eq!(old, first, "byte for byte");
    run_text(&flock, &old);
    let spec = flock.json(&["spec", "hello"]);
    assert_eq!((spec["generation"].as_u64(), spec["document"].as_str()), (Some(3), Some(&*first)));
    assert!(spec["images"]["hello"].as_str().unwrap().starts_with("sha256:"));
    let lacks = flock.say(&["spec", "hello", "--generation", "9"]);
    assert!(lacks.err.contains("no generation 9 of default/hello"), "{}", lacks.err);

    let plan = |text: &str| flock.say(&["plan", &flock.file("plan.toml", text)]);
    eventually("the second replica is gone", || flock.pods("n1", "hello").len() == 1);
    let same = plan(&first);
    assert!(same.out.contains("are unchanged\n1 pods stay, 0 start, 0 end"), "{same:?}");
    let more = plan(&hello_spec(3, ""));
    assert!(more.out.contains("+ replicas = 3\n1 pods stay, 2 start"), "{more:?}");
    let large = hello_spec(3, "").replace("16Mi", "7Gi");
    let large = plan(&format!("{large}[place]\nunique = \"host\"\nrequire = [\"rack == r1\"]\n"));
    assert!(large.out.contains("1 start (1 on n1), 1 end") && large.code == 1, "{large:?}");
    assert!(large.err.contains("2 replicas cannot be placed: slot 1 pending"), "{large:?}");
    assert_eq!(flock.pods("n1", "hello").len(), 1, "nothing was changed");

    let said = flock.say(&["rollback", "hello"]);
    assert!(said.code == 0 && said.err.contains("back to generation 2"), "{said:?}");
    assert_eq!(flock.ok(&["spec", "hello"]), hello_spec(2, ""));
    let said = flock.say(&["rollback", "hello"]);
    assert!(said.err.contains("back to generation 1"), "not to what it has left: {said:?}");
    assert_eq!(flock.ok(&["spec", "hello"]), first);
    let same = flock.say(&["rollback", "hello", "--generation", "3"]);
    assert!(same.code == 1 && same.err.contains("is already the same as generation 3"), "{same:?}");

    flock.ok(&["stop", "hello"]);
    assert_eq!(flock.pods("n1", "hello").len(), 0);
    flock.ok(&["start", "hello"]);
    assert_eq!(flock.pods("n1", "hello").len(), 1);
    assert!(flock.say(&["start", "hello"]).err.contains("is not stopped"));
    let said = |n, text: &str| (n, text.to_owned());
    let expected = [
        said(1, "made"),
        said(2, "spec"),
        said(3, "spec"),
        said(4, "spec"),
        said(5, "spec"),
        said(6, "stopped"),
        said(7, "started"),
    ];
    eventually("the history is written", || changes(&flock, "hello") == expected);

    // One of three nodes is down while the app is deleted and recreated.
    flock.ok(&["dev", "kill", "n2"]);
    flock.ok(&["--node", "n1", "rm", "hello"]);
    let ps = flock.json(&["--node", "n1", "ps"]);
    assert_eq!(ps["apps"].as_array().unwrap().len(), 0);
    for command in [&["spec", "hello"][..], &["rm", "hello"], &["start", "hello"]] {
        let refused = flock.say(&[&["--node", "n1"], command].concat());
        assert_ne!(refused.code, 0);
        assert!(refused.err.contains("default/hello"), "{}", refused.err);
    }
    run_text(&flock, &hello_spec(1, "# anew"));
    flock.ok(&["dev", "start", "n2"]);
    eventually("n2 knows the new one, and all of it runs", || {
        // A node's API comes up shortly after the node starts.
        let said = flock.say(&["--node", "n2", "ps", "-o", "json"]);
        let ps: Value = serde_json::from_str(&said.out).unwrap_or_default();
        let app = &ps["apps"][0];
        app["generation"] == 1
            && app["ready"] == 1
            && ps["pods"].as_array().is_some_and(|pods| pods.len() == 1)
    });
    assert_eq!(flock.ok(&["--node", "n2", "spec", "hello"]), hello_spec(1, "# anew"));
    let after = changes(&flock, "hello");
    assert_eq!(after[7..], [said(0, "deleted"), said(1, "made")]);

    let only = || {
        let pods = flock.pods("n1", "hello");
        (pods.len() == 1).then(|| pods[0]["claim"].clone())
    };
    let before = only();
    flock.ok(&["restart", "hello"]);
    eventually("another pod of the same spec", || only().is_some_and(|pod| Some(pod) != before));
    let restarted = only();
    run_text(&flock, &hello_spec(1, "# anew"));
    assert_eq!(only(), restarted, "the same spec once more replaces nothing");
    flock.ok(&["scale", "hello", "0"]);
    assert_eq!(only(), None);
    flock.ok(&["scale", "hello", "1"]);
    assert!(only().is_some());
    assert_eq!(flock.ok(&["spec", "hello"]), hello_spec(1, "# anew"));
    // An image whose program exits.
    let url = format!("http://{}:8080/", flock.pods("n1", "hello")[0]["ip"].as_str().unwrap());
    let once = flock.say(&["run", "hello", "--name", "once", "--", "get", &url]);
    assert!(once.code == 0 && once.out.starts_with("hello from hello.0"), "{once:?}");
    flock.ok(&["rm", "once"]);

    // A whole namespace is deleted, but only after confirmation.
    run_text(&flock, &hello_spec(1, "").replace("\"hello\"\nreplicas", "\"shop/hello\"\nreplicas"));
    let asked = flock.say(&["rm", "--namespace", "shop"]);
    assert!(asked.err.contains("1 apps and 0 secrets of shop"), "{}", asked.err);
    assert!(asked.err.contains("--yes"), "{}", asked.err);
    let removed = flock.json(&["rm", "--namespace", "shop", "--yes"]);
    assert_eq!(removed["apps"], serde_json::json!(["shop/hello"]));
    let ps = flock.json(&["ps"]);
    assert_eq!(ps["apps"].as_array().unwrap().len(), 1, "the other namespace is as it was: {ps}");

    // The audit log of the receiving node records all of that.
    flock.ok(&["--node", "n2", "cordon", "n2"]);
    let done = |verb: &str, what: &str, before: u64, after: u64| {
        let log = flock.json(&["audit"]);
        let lines = log.as_array().unwrap().clone();
        assert!(lines.windows(2).all(|l| l[0]["at_ms"].as_u64() <= l[1]["at_ms"].as_u64()));
        lines.iter().any(|line| {
            line["verb"] == verb
                && line["what"] == what
                && (line["before"] == before && line["after"] == after)
        })
    };
    eventually("the log is written", || done("cordon", "node/n2", 0, 0));
    assert!(done("run", "app/default/hello", 2, 3));
    assert!(done("stop", "app/default/hello", 5, 6));
    assert!(done("start", "app/default/hello", 6, 7));
    assert!(done("delete", "app/default/hello", 7, 0));
    assert!(done("delete", "app/shop/hello", 1, 0));
    let log = flock.ok(&["audit"]);
    assert!(log.contains("dev") && log.contains("unix socket (root)"), "{log}");
}

/// A watch reports every change, also across a restart of the watched node.
#[test]
fn a_watch_sees_each_change_and_outlives_an_agent_restart() {
    let flock = Flock::up("watch", 3);
    let mut watch = flock.command(&["--node", "n1", "-o", "json", "ps", "--watch"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let out = std::io::BufReader::new(watch.stdout.take().unwrap());
    let last = std::sync::Arc::new(std::sync::Mutex::new(Value::Null));
    let seen = last.clone();
    let reader = std::thread::spawn(move || {
        let lines = std::io::BufRead::lines(out).map_while(Result::ok);
        lines.fold(0, |count, line| {
            *seen.lock().unwrap() = serde_json::from_str(&line).unwrap();
            count + 1
        })
    });
    let ready = || {
        let last = last.lock().unwrap();
        let pods = last["pods"].as_array().cloned().unwrap_or_default();
        pods.iter().filter(|pod| pod["ready"] == true && pod["node_alive"] == true).count()
    };
    run_text(&flock, &hello_spec(3, ""));
    eventually("three are seen", || ready() == 3);
    flock.ok(&["dev", "kill", "n1"]);
    flock.ok(&["dev", "start", "n1"]);
    eventually("its agent answers", || flock.say(&["--node", "n1", "status"]).code == 0);
    eventually("three are seen again", || ready() == 3);
    run_text(&flock, &hello_spec(1, ""));
    eventually("one is seen", || ready() == 1);
    flock.ok(&["rm", "hello"]);
    eventually("none is left", || last.lock().unwrap()["apps"].as_array().unwrap().is_empty());
    // An app is deleted when its last pod has ended, not before.
    flock.import_tools();
    let slow = "app = \"hello\"\nreplicas = 2\n[[container]]\nname = \"c\"\nimage = \"tools\"\ncpu = 0.05\nmemory = \"16Mi\"\n\
                command = [\"/bin/sh\", \"-c\", \"trap 'sleep 2; exit' TERM; while :; do sleep 0.05; done\"]\n";
    run_text(&flock, slow);
    flock.ok(&["rm", "hello"]);
    let said = flock.say(&["--node", "n1", "ps", "hello"]);
    assert!(said.err.contains("no app default/hello"), "{said:?}");
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(reader.join().unwrap() > 5, "a line each");
}
