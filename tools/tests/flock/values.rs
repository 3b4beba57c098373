//! Secrets and configs: what pods receive, who can read them, and where they must never appear.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::{Flock, eventually, pids_with};

/// A value that is found nowhere else.
const CANARY: &str = "canary-5be1c0a7d29f\n";

fn spec(app: &str, more: &str) -> String {
    format!(
        "app = \"{app}\"\nreplicas = 2\n[[container]]\nname = \"c\"\nimage = \"tools\"\ncpu = 0.05\nmemory = \"16Mi\"\n\
         command = [\"/bin/sh\", \"-c\", \"trap 'echo told' HUP; while :; do sleep 0.05; done\"]\n{more}"
    )
}

fn set(flock: &Flock, args: &[&str], value: &str) {
    use std::io::Write as _;

    let mut command = flock.command(args);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(value.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success(), "quelea {args:?}");
}

/// Files below a directory that hold a text, file systems mounted there left out.
fn files_with(dir: &Path, text: &str) -> String {
    let text = text.trim_end();
    let mut find = Command::new("sh");
    let script = "find \"$1\" -xdev -type f -print0 | xargs -0 -r grep -laF -- \"$2\"";
    let output = find.args(["-c", script, "sh"]).arg(dir).arg(text).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn secrets_and_configs_reach_pods_and_no_disk() {
    let flock = Flock::up("values", 2);
    flock.import_tools();
    let given = "secrets = [{ name = \"db\", mode = \"0400\", owner = \"33:33\", reload = \"HUP\" }, \
                 { name = \"db\", path = \"/etc/db.pw\", env = \"DB_PASSWORD\" }]\n\
                 configs = [{ name = \"site\" }]\n";
    let file = flock.file("web.toml", &spec("web", given));
    let refused = flock.say(&["run", &file]);
    assert!(refused.code != 0 && refused.err.contains("no config default/site"), "{refused:?}");
    set(&flock, &["config", "set", "site"], "first\n");
    let refused = flock.say(&["run", &file]);
    assert!(refused.code != 0 && refused.err.contains("no secret default/db"), "{refused:?}");
    set(&flock, &["secret", "set", "db"], CANARY);
    assert!(flock.ok(&["secret", "ls"]).contains("n1 n2"));
    assert_eq!(flock.ok(&["secret", "get", "db"]), CANARY, "an operator can read it");
    flock.ok(&["run", &file, "--timeout", "30"]);

    let sh = |pod: &str, script: &str| flock.ok(&["exec", pod, "--", "/bin/sh", "-c", script]);
    for pod in ["web.0", "web.1"] {
        assert_eq!(
            sh(pod, "cat /run/secrets/db /etc/db.pw /run/configs/site"),
            [CANARY, CANARY, "first\n"].concat()
        );
        assert_eq!(sh(pod, "echo \"$DB_PASSWORD\""), [CANARY, "\n"].concat());
        // Two uses of one secret have each their own mode.
        assert_ne!(sh(pod, "test -O /run/secrets/db || echo another"), "");
        let denied = flock.say(&["exec", pod, "--", "/bin/sh", "-c", "echo x > /run/secrets/db"]);
        assert_ne!(denied.code, 0, "{denied:?}");
    }

    // A new version appears atomically and the program is signalled; a custom path keeps the old
    // one.
    let new = "a-second-one";
    set(&flock, &["secret", "set", "db"], new);
    eventually("both pods have the new secret", || {
        ["web.0", "web.1"].iter().all(|pod| sh(pod, "cat /run/secrets/db") == new)
    });
    assert_eq!(sh("web.0", "cat /etc/db.pw"), CANARY);
    eventually("the program was told", || flock.ok(&["logs", "web.0"]).contains("told"));
    set(&flock, &["config", "set", "site"], "second\n");
    eventually("the new config", || sh("web.1", "cat /run/configs/site") == "second\n");

    // A certificate bundle is longer than one record and has a Compose-style name. Two nodes have
    // it once it is accepted.
    let line = "0123456789abcdef\n";
    let long = line.repeat((1 << 20) / line.len());
    for (kind, name) in [("secret", "CA_bundle"), ("config", "ca.pem")] {
        set(&flock, &[kind, "set", name], &long);
        for node in ["n1", "n2"] {
            assert!(flock.ok(&[kind, "get", name, "--node", node]) == long, "{kind} at {node}");
        }
    }
    let given = "secrets = [{ name = \"CA_bundle\" }]\nconfigs = [{ name = \"ca.pem\" }]\n";
    let file = flock.file("ca.toml", &spec("ca", given));
    flock.ok(&["run", &file, "--timeout", "30"]);
    for file in ["/run/secrets/CA_bundle", "/run/configs/ca.pem"] {
        assert!(sh("ca.1", &format!("cat {file}")) == long, "{file}");
    }
    set(&flock, &["config", "set", "ca.pem"], "short\n");
    eventually("the short one", || sh("ca.0", "cat /run/configs/ca.pem") == "short\n");
    assert_eq!(flock.ok(&["config", "get", "ca.pem"]), "short\n");
    flock.ok(&["rm", "ca"]);

    // No disk, log or response contains the secret; the same search does find a value from `env`.
    set(&flock, &["secret", "set", "db"], CANARY);
    let control = flock.file("open.toml", &spec("open", "env = { PW = \"control-77c1\" }\n"));
    flock.ok(&["run", &control, "--timeout", "30"]);
    let state = Path::new("/var/lib/quelea-dev").join(&flock.name);
    let holds =
        |text: &str| [files_with(&state, text), files_with(&flock.run_dir(), text)].concat();
    assert_eq!(holds(CANARY), "");
    assert_ne!(holds("control-77c1"), "");
    // Another pod on the same node does not get it.
    assert_eq!(sh("open.0", "test -e /run/secrets || echo none"), "none\n");
    for args in
        [&["events"][..], &["spec", "web"], &["pod", "web.0"], &["ps", "-o", "json"], &["audit"]]
    {
        assert!(!flock.ok(args).contains(CANARY.trim_end()), "{args:?}");
    }

    let used = flock.say(&["secret", "rm", "db"]);
    assert!(used.code != 0 && used.err.contains("default/web"), "{used:?}");
    flock.ok(&["rm", "web"]);
    flock.ok(&["secret", "rm", "db"]);
    assert!(!flock.ok(&["secret", "ls"]).contains("db"));
}

/// The file in each pod, as its node sees it: there is one mount namespace a node.
fn config_files(flock: &Flock) -> Vec<std::path::PathBuf> {
    let nodes = flock.run_dir().join("nodes");
    let below = |dir: std::path::PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let agents = pids_with(&format!("agent --config {}/", nodes.display()));
    let mut files = Vec::new();
    for agent in agents {
        let root = format!("/proc/{agent}/root{}", nodes.display());
        for node in below(root.into()) {
            for pod in below(node.path().join("run/pods")) {
                files.push(pod.path().join("values/c/configs/site"));
            }
        }
    }
    // Each node sees the directories of all, and the memory of its own pods.
    files.retain(|file| file.exists());
    files
}

#[test]
fn a_config_reaches_a_hundred_replicas_whole() {
    let flock = Flock::up("hundred", 3);
    flock.import_tools();
    let old = "a".repeat(12_000);
    set(&flock, &["config", "set", "site"], &old);
    let text = spec("web", "configs = [{ name = \"site\" }]\n");
    let text = text.replace("replicas = 2", "replicas = 100").replace("cpu = 0.05", "cpu = 0.01");
    let file = flock.file("web.toml", &text.replace("sleep 0.05", "sleep 1000"));
    flock.ok(&["run", &file, "--timeout", "100"]);
    let files = config_files(&flock);
    assert_eq!(files.len(), 100);
    let new = "b".repeat(11_000);
    let (start, mut left) = (std::time::Instant::now(), files);
    let setter = std::thread::scope(|scope| {
        let setter = scope.spawn(|| set(&flock, &["config", "set", "site"], &new));
        while !left.is_empty() {
            left.retain(|file| {
                let seen = std::fs::read_to_string(file).unwrap();
                assert!(seen == old || seen == new, "{} bytes, half a file", seen.len());
                seen == old
            });
            assert!(start.elapsed().as_secs() < 120, "{} have the old one", left.len());
        }
        let took = start.elapsed();
        setter.join().map(|()| took)
    });
    let took = setter.unwrap().as_secs_f64();
    // A figure for `cargo xtask spec`.
    let figure = serde_json::json!({
        "metric": "config_to_100_replicas", "value": took, "unit": "s", "pass": took <= 1.0,
    });
    println!("\n{figure}");
}

#[test]
fn a_secret_for_one_node_runs_there_alone() {
    let flock = Flock::up("circle", 2);
    flock.import_tools();
    set(&flock, &["secret", "set", "key", "--to", "n2"], CANARY);
    let file = flock.file("web.toml", &spec("web", "secrets = [{ name = \"key\" }]\n"));
    flock.ok(&["run", &file, "--timeout", "30"]);
    let pods = flock.pods("n1", "web");
    assert!(pods.len() == 2 && pods.iter().all(|pod| pod["node"] == "n2"), "{pods:?}");
    let unknown = flock.say(&["secret", "set", "key", "--to", "n9", "--from-command", "echo x"]);
    assert!(unknown.code != 0 && unknown.err.contains("n9"), "{unknown:?}");
}

/// A database's files survive a node crash, an update and the app's deletion, and no other app gets
/// them.
#[test]
fn files_of_a_local_volume_outlive_pods() {
    let flock = Flock::up("volume", 2);
    flock.import_tools();
    let text = |env: &str| {
        let app = spec(
            "db",
            &format!(
                "env = {{ V = \"{env}\" }}\nmounts = [{{ volume = \"data\", path = \"/data\" }}]\n"
            ),
        );
        let volume = "[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"64Mi\"\n";
        let watch = "[update]\nwatch = \"0s\"\n";
        app.replace("[[container]]", &format!("{volume}[[container]]")) + watch
    };
    let file = flock.file("db.toml", &text("1"));
    flock.ok(&["run", &file, "--timeout", "30"]);
    let sh = |pod: &str, script: &str| flock.ok(&["exec", pod, "--", "/bin/sh", "-c", script]);
    let node_of = |pod: &str| {
        let pods = flock.pods("n1", "db");
        let found = pods.iter().find(|p| p["name"] == pod && p["node_alive"] == true);
        found.map(|p| p["node"].as_str().unwrap().to_owned())
    };
    let homes = ["db.0", "db.1"].map(|pod| {
        sh(pod, &format!("echo {pod} > /data/mine"));
        node_of(pod).unwrap()
    });
    assert_ne!(homes[0], homes[1], "spread over both nodes");
    flock.file("db.toml", &text("2"));
    flock.ok(&["run", &file, "--timeout", "60"]);
    for (pod, home) in ["db.0", "db.1"].iter().zip(&homes) {
        assert_eq!(sh(pod, "cat /data/mine; echo $V"), format!("{pod}\n2\n"));
        assert_eq!(node_of(pod).as_ref(), Some(home));
    }
    let listed = flock.ok(&["volume", "ls"]);
    assert!(listed.contains("db.0") && listed.contains("db.1"), "{listed}");
    let used = flock.say(&["volume", "rm", "db"]);
    assert!(used.code != 0 && used.err.contains("is still running on this node"), "{used:?}");
    flock.ok(&["rm", "db"]);
    flock.ok(&["run", &file, "--timeout", "30"]);
    assert_eq!(sh("db.1", "cat /data/mine"), "db.1\n", "an app deleted by mistake has its files");
    flock.ok(&["rm", "db"]);
    flock.ok(&["volume", "rm", "db"]);
    assert!(flock.ok(&["volume", "ls"]).contains("deleted; the data is kept for a grace period"));
    flock.ok(&["volume", "rm", "db", "--now"]);
    assert!(!flock.ok(&["volume", "ls"]).contains("db"));
}

#[test]
fn a_secret_outlives_all_nodes_that_it_was_sealed_for() {
    let flock = Flock::up("succession", 1);
    flock.ok(&["secret", "set", "pw", "--from-file", &flock.file("pw", "first")]);
    flock.line("dev add");
    eventually("n2 has it", || flock.line("--node n2 secret ls").contains("pw"));
    flock.line("dev kill n1");
    eventually("it is forgotten", || flock.say(&["node", "forget", "n1"]).code == 0);
    flock.ok(&["image", "import", &flock.pack_tools()]);
    let spec = "app = 'db'\nupdate.watch = '100ms'\n[[container]]\nname = 'c'\nimage = 'tools'\n\
                command = ['/bin/sleep', '999']\nsecrets = [{ name = 'pw', path = '/pw' }]";
    flock.ok(&["run", &flock.file("db.toml", spec)]);
    assert_eq!(flock.line("exec db -- cat /pw"), "first");
}
