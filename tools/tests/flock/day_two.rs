//! The events of all nodes, alerts, namespaces, read-only keys, completion and bug reports.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use serde_json::Value;

use crate::support::{CommandOutput, Flock, eventually};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A command that does not end, and the lines that it prints.
struct Stream(Child, Receiver<String>);

impl Stream {
    fn open(flock: &Flock, line: &str) -> Self {
        let mut child = flock.command(&words(line)).stdout(Stdio::piped()).spawn().unwrap();
        let (lines, (sender, receiver)) = (child.stdout.take().unwrap(), mpsc::channel());
        std::thread::spawn(move || {
            BufReader::new(lines).lines().try_for_each(|it| sender.send(it.unwrap()))
        });
        Self(child, receiver)
    }

    /// Returns the lines up to the first that contains `text`.
    fn until(&self, text: &str) -> Vec<String> {
        let mut lines = Vec::new();
        while !lines.last().is_some_and(|line: &String| line.contains(text)) {
            let line = self.1.recv_timeout(Duration::from_secs(60));
            lines.push(line.unwrap_or_else(|_| panic!("no {text} in {lines:#?}")));
        }
        lines
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn events_and_alerts_cover_the_flock_and_a_dead_node() {
    let flock = Flock::up("timeline", 3);
    let events = |options: &str| -> Vec<Value> {
        let lines = flock.ok(&words(&format!("events -o json {options}")));
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let (follower, nodes) =
        (Stream::open(&flock, "events --follow"), Stream::open(&flock, "nodes --watch -o json"));
    nodes.until("n3");
    let spec = "app = 'shop/web'\nplace = { require = ['node == n3'] }\n[[container]]\nname = 'c'\n\
                image = 'hello'\nargs = ['--mistyped']\n";
    flock.ok(&["--node", "n3", "run", &flock.file("web.toml", spec), "--detach"]);
    let copies = |node| flock.state_dir().join(node).join("peer-events/n3.log");
    eventually("the crash is copied", || {
        let copied = |node| std::fs::read_to_string(copies(node)).unwrap_or_default();
        (copied("n1") + &copied("n2")).contains("ContainerExited")
    });
    flock.ok(&["dev", "kill", "n3"]);
    nodes.until("\"dead\"");

    let said = flock.say(&words("events --since 1h"));
    assert!(said.code == 0 && said.err.contains("node n3 did not answer (it is dead)"), "{said:?}");
    let all = events("--since 1h");
    assert!(all.is_sorted_by_key(|it| it["at_ms"].as_u64()));
    let of = |reason: &str| Vec::from_iter(all.iter().filter(|it| it["reason"] == reason));
    assert_eq!(of("NodeDead").len(), 1, "two nodes have seen it: {}", said.out);
    assert_eq!(
        (&of("ContainerExited")[0]["node"], &of("ContainerExited")[0]["namespace"]),
        (&"n3".into(), &"shop".into())
    );
    let deployed = events("--app shop/web --reason OperatorAction");
    assert_eq!(deployed.len(), 1, "{}", said.out);
    assert_eq!(
        (&deployed[0]["fields"]["operator"], &deployed[0]["node"]),
        (&"dev".into(), &"n3".into())
    );
    assert!(events("--project blog").is_empty() && events("--since 0s --on n9").is_empty());
    assert!(
        events("--on n3 --warnings")
            .iter()
            .all(|it| it["node"] == "n3" || it["about"] == "node/n3")
    );
    let followed = follower.until("NodeDead");
    assert_eq!(
        followed.iter().filter(|line| line.contains("run app/shop/web")).count(),
        1,
        "{followed:#?}"
    );
    for released in ["--node n1", "--reason NodeAlive"] {
        let own = events(released);
        assert!(own.is_sorted_by_key(|it| it["cursor"].as_u64()) && own[0].get("node").is_none());
    }

    let alerts = || {
        let all = flock.json(&["alerts"]);
        let text = |it: &Value| {
            ["alert", "subject", "state"].map(|key| it[key].as_str().unwrap()).join(" ")
        };
        Vec::from_iter(all.as_array().unwrap().iter().map(text))
    };
    assert_eq!(alerts(), ["AppDegraded shop/web firing", "NodeDown n3 firing"]);
    flock.ok(&words("alerts silence all shop/ --for 2h --comment moving"));
    assert_eq!(alerts(), ["AppDegraded shop/web silenced", "NodeDown n3 firing"]);
    assert!(flock.ok(&["alerts", "silences"]).contains("moving"));
    assert!(flock.say(&words("alerts silence NodeGone")).err.contains("NodeDown"));
}

#[test]
fn names_take_the_namespace_of_the_option_the_default_or_the_directory() {
    let flock = Flock::up("namespaces", 1);
    let project = flock.dir.join("blog");
    std::fs::create_dir(&project).unwrap();
    flock.file(
        "blog/compose.yaml",
        "services:\n  db:\n    image: hello\n    stop_grace_period: 1s\n",
    );
    flock.file("blog/pyproject.toml", "[project]\nname = 'blog'\n");
    let say = |line: &str| -> CommandOutput {
        let mut command = flock.command(&words(line));
        command.current_dir(&project).env("XDG_CONFIG_HOME", flock.dir.join("config"));
        command.output().unwrap().into()
    };
    let ok = |line: &str| {
        let said = say(line);
        assert_eq!(said.code, 0, "quelea {line}: {said:?}");
        said.out
    };
    for line in ["run", "run hello -d", "-n shop run hello -d", "volume create files -n shop"] {
        ok(line);
    }
    assert!(ok("why db").contains("blog/db") && ok("history").contains("REVISION"));
    assert!(say("rm db").err.contains("default/db"), "a deletion is never guessed");
    assert_eq!(flock.say(&["logs"]).code, 2, "outside a project");
    let apps = |line: &str| {
        let listed: Value = serde_json::from_str(&ok(&format!("{line} -o json"))).unwrap();
        let name = |it: &Value| format!("{}/{}", it["namespace"], it["app"]).replace('"', "");
        Vec::from_iter(listed["apps"].as_array().unwrap().iter().map(name)).join(" ")
    };
    assert_eq!(apps("ps"), "blog/db default/hello shop/hello");
    assert_eq!(
        (apps("ps --namespace shop"), apps("ps hello")),
        ("shop/hello".into(), "default/hello".into())
    );

    ok("namespace shop");
    assert_eq!((apps("ps"), apps("ps hello")), ("shop/hello".into(), "shop/hello".into()));
    assert_eq!((apps("ps -A").split(' ').count(), ok("ls -o name")), (3, "shop\n".into()));
    assert!(say("plan").err.contains("does not apply to files"));
    let spec =
        flock.file("web.toml", "app = 'default/web'\n[[container]]\nname = 'c'\nimage = 'hello'\n");
    assert!(say(&format!("run {spec} -n shop")).err.contains("deploys default/web"));
    assert!(say("operator add x --out x -n shop").err.contains("--namespace"));

    let complete = |line: &str| {
        let script = format!(
            "PATH={}:$PATH; . <(quelea completion bash); COMP_WORDS=({line}); COMP_CWORD={}; \
             COMP_TYPE=9; _clap_complete_quelea quelea \"${{COMP_WORDS[-1]}}\"; echo ${{COMPREPLY[*]}}",
            flock.program().parent().unwrap().display(),
            words(line).len() - 1
        );
        testkit::output(flock.of(Command::new("bash").args(["-c", &script]))).unwrap()
    };
    assert_eq!(complete("quelea exec blog/"), "blog/db blog/db.0\n");
    assert_eq!(complete("quelea -n blog why d"), "db default/hello\n");
    assert_eq!(complete("quelea node drain n"), "n1\n");
    assert_eq!(complete("quelea volume inspect s"), "shop/files\n");
    assert_eq!(complete("quelea ev"), "events\n");
}

#[test]
fn a_read_only_key_changes_nothing_and_a_bug_report_has_no_secret() {
    let flock = Flock::up("read-only", 2);
    flock.import_tools();
    flock.ok(&["secret", "set", "key", "--from-command", "echo hidden-1"]);
    flock.ok(&["config", "set", "file", "--from-command", "echo hidden-2"]);
    flock.ok(&words("monitor --webhook http://10.77.0.254:9/hidden-3"));
    let spec = "app = 'leaky'\n[[container]]\nname = 'c'\nimage = 'tools'\nenv = { A = 'hidden-4' }\n\
                secrets = [{ name = 'key' }]\n\
                command = ['/bin/sh', '-c', 'echo hidden-5 $A $(cat /run/secrets/key); exit 1']\n";
    flock.ok(&["run", &flock.file("leaky.toml", spec), "--detach"]);
    flock.ok(&words("run hello --port 8080"));
    eventually("it has crashed", || flock.ok(&["why", "leaky"]).contains("hidden-1"));

    for (name, options, reads_logs) in [("ann", "", true), ("wall", " --no-logs", false)] {
        let key = flock.path(name);
        flock.ok(&words(&format!("operator add {name} --out {key} --read-only{options}")));
        let say = |line: &str| {
            let line = format!("--flock {key} --node n1@10.77.0.1 --detailed-exitcode {line}");
            let mut command = pebble::in_netns(
                &flock.run_dir().join("supervisor.pid"),
                flock.program().to_str().unwrap(),
            );
            CommandOutput::from(flock.of(command.args(words(&line))).output().unwrap())
        };
        eventually("all nodes know the key", || say("events --all").err.is_empty());
        for line in ["ps", "nodes", "alerts", "why hello", "spec hello", "secret ls", "volume ls"] {
            assert_eq!(say(line).code, 0, "{line}: {:?}", say(line));
        }
        assert_eq!(
            say("logs hello").code,
            if reads_logs { 0 } else { 7 },
            "{:?}",
            say("logs hello")
        );
        for line in [
            "scale hello 0",
            "rm hello",
            "drain n2",
            "secret get key",
            "secret rm key",
            "exec hello -- /hello",
            "alerts silence all",
            "image rm tools",
            "volume create v",
        ] {
            assert_ne!(say(line).code, 0, "{line}");
        }
    }
    assert!(flock.ok(&["operator", "ls"]).contains("read (no logs)"));
    assert_eq!(flock.json(&["ps", "hello"])["apps"][0]["generation"], 1);

    let file = flock.path("report.json");
    assert!(flock.say(&["doctor", "--report", &file]).err.contains("the report is in"));
    let text = std::fs::read_to_string(file).unwrap();
    assert!(!text.contains("hidden-"), "{text}");
    let report = &serde_json::from_str::<Value>(&text).unwrap()["flock"];
    assert!(
        report.as_object().unwrap().values().all(|part| part.get("error").is_none()),
        "{report:#}"
    );
    assert!(
        report["why"]["default/leaky"]["text"].as_str().unwrap().contains("exited with code 1")
    );
    assert_eq!(report["specs"]["default/leaky"]["container"][0]["image"], "tools");
    assert!(report["status"]["nodes"]["n2"]["version"].is_string());
}

#[test]
fn programs_and_nodes_name_their_version_and_commit() {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), std::env::var("QUELEA_COMMIT"));
    let mut git = std::process::Command::new("git");
    let commit = commit.or_else(|_| testkit::output(git.args(["rev-parse", "HEAD"]))).unwrap();
    let (flock, commit) = (Flock::up("version", 2), &commit[..7]);
    for name in ["quelea", "quelead"] {
        let mut program = std::process::Command::new(flock.program().with_file_name(name));
        let said = testkit::output(program.arg("--version")).unwrap();
        assert_eq!(said, format!("{name} {version} ({commit})\n"));
    }
    let table = flock.ok(&["nodes", "-o", "wide"]);
    let rows = table.lines().filter(|row| row.contains(version) && row.contains(commit));
    assert_eq!(rows.count(), 2, "{table}");
}
