//! Real containers that fail in every way. `quelea ps` and `quelea why` must say what was
//! attempted, why it failed and what to do. Process and memory limits need cgroup controllers and
//! are tested in `qemu-tests`.

use std::time::{Duration, Instant};

use crate::support::{Flock, eventually, hello_spec};

/// How long a message may take to appear.
const PATIENCE: Duration = Duration::from_secs(30);

/// A container of the image `tools`.
fn container(command: &str, more: &str) -> String {
    format!(
        "[[container]]\nname = \"c\"\nimage = \"tools\"\ncommand = [\"{command}\"]\ncpu = 0.02\nmemory = \"16Mi\"\nbackoff = {{ first = \"50ms\", max = \"1s\" }}\n{more}\n"
    )
}

/// A container that runs a shell script.
fn shell(script: &str, more: &str) -> String {
    container("/bin/sh", &format!("args = [\"-c\", '''{script}''']\n{more}"))
}

fn start(flock: &Flock, name: &str, containers: &str) {
    let file = flock.file(&format!("{name}.toml"), &format!("app = \"{name}\"\n{containers}"));
    flock.ok(&["run", "--detach", &file]);
}

/// Asserts that both forms of `ps`, and `why`, contain these words and name the container.
fn assert_reported(flock: &Flock, name: &str, words: &[&str]) {
    for command in [&["ps", name][..], &["ps", name, "-o", "json"], &["why", name]] {
        let start = Instant::now();
        loop {
            // JSON escapes quotes.
            let said = flock.ok(command).replace("\\\"", "\"");
            if words.iter().all(|word| said.contains(word)) {
                assert!(said.contains("container c"), "{said}");
                break;
            }
            assert!(start.elapsed() < PATIENCE, "{command:?} lacks some of {words:?}:\n{said}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn programs_that_cannot_be_started_say_why() {
    let flock = Flock::up("input", 1);
    flock.import_tools();
    let user = "user = \"nobody-here\"";
    for (name, text, words) in [
        ("absent", container("/bin/nope", ""), &["no program \"/bin/nope\"", "set `command`"][..]),
        ("path", container("nope", ""), &["no program \"nope\" in PATH", "set `command`"]),
        ("mode", container("/bin/data", ""), &["\"/bin/data\" is not executable", "chmod"]),
        ("arch", container("/bin/foreign", ""), &["built for aarch64", "place.require"]),
        ("script", container("/bin/script", ""), &["interpreter /usr/bin/perl6", "static"]),
        ("loader", container("/bin/unloaded", ""), &["the loader /lib/nowhere", "static"]),
        ("plain", container("/bin/plain", ""), &["neither a program", "#! script"]),
        ("user", container("/bin/sh", user), &["nobody-here", "set `user`"]),
        (
            "link",
            container("/bin/sh", "workdir = \"/out\""),
            &["/out goes through a symbolic link"],
        ),
        (
            "file",
            container("/bin/sh", "workdir = \"/bin/sh\""),
            &["not a directory", "set `workdir`"],
        ),
    ] {
        start(&flock, name, &text);
        assert_reported(&flock, name, words);
        flock.ok(&["stop", name]);
    }
}

#[test]
fn programs_that_end_badly_say_how() {
    let flock = Flock::up("ends", 1);
    flock.import_tools();
    let args = "args = [\"/none\"]";
    start(&flock, "code", &container("/bin/cat", args));
    assert_reported(&flock, "code", &["exited with code 1", "starts again in"]);
    // Without the built-in init the program is PID 1 of its namespace, and only the limit ends it.
    start(&flock, "killed", &shell("ulimit -t 1; while :; do :; done", "init = false"));
    assert_reported(&flock, "killed", &["was killed by SIG", "starts again in"]);
    start(&flock, "forks", &shell("sleep 1000 & exit 0", ""));
    assert_reported(
        &flock,
        "forks",
        &["exited with code 0", "left processes behind", "in the foreground"],
    );
    start(&flock, "chatty", &shell("while :; do echo $PATH; done", "log = { rate = \"1Ki\" }"));
    assert_reported(&flock, "chatty", &["some log output was dropped", "raise `log.rate`"]);
    assert_dropped_bytes_are_shown(&flock);
    for app in ["code", "killed", "forks", "chatty"] {
        flock.ok(&["stop", app]);
    }
}

/// The count is a snapshot, because the container keeps writing.
fn assert_dropped_bytes_are_shown(flock: &Flock) {
    let dropped = || {
        let shown = flock.ok(&["pod", "chatty.0", "-o", "json"]);
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!((&shown["name"], &shown["node"]), (&"chatty.0".into(), &"n1".into()), "{shown}");
        assert_eq!(shown["containers"][0]["state"], "running", "{shown}");
        shown["containers"][0]["log_dropped_bytes"].as_u64().unwrap()
    };
    let first = dropped();
    assert!(first > 0);
    eventually("it grows", || dropped() > first);
    let shown = flock.ok(&["pod", "chatty.0"]);
    assert!(shown.contains("LOG DROPPED"), "{shown}");
    let refused = flock.say(&["pod", "chatty.7"]).err;
    assert!(refused.contains("no replica default/chatty.7"), "{refused}");
}

#[test]
fn container_that_ignores_its_stop_signal_is_killed() {
    let flock = Flock::up("deaf", 1);
    flock.import_tools();
    let script = "trap : TERM; while :; do sleep 0.05; done";
    // A failed probe must kill it too. Its trap is set by then.
    let probe = "live = { exec = [\"/bin/cat\", \"/none\"], every = \"100ms\", fail = 2, start_grace = \"2s\" }";
    start(&flock, "sick", &shell(script, &format!("stop = {{ grace = \"200ms\" }}\n{probe}")));
    let words = [
        "stopped as unhealthy",
        "did not exit within 0.2 s of SIGTERM (15)",
        "grace period in `stop`",
    ];
    assert_reported(&flock, "sick", &words);
    flock.ok(&["stop", "sick"]);

    start(&flock, "deaf", &shell(script, "stop = { grace = \"6s\" }"));
    eventually("it runs", || {
        flock.pods("n1", "deaf").first().is_some_and(|p| p["state"] == "running")
    });
    flock.ok(&["stop", "--detach", "deaf"]);
    // The state during the grace period.
    for command in [&["ps", "deaf"][..], &["ps", "deaf", "-o", "json"], &["why", "deaf"]] {
        eventually(&format!("{command:?} says what is waited for"), || {
            let said = flock.ok(command);
            said.contains("stopping") && said.contains("grace period") && said.contains("killed")
        });
    }
    eventually("it is gone", || flock.pods("n1", "deaf").is_empty());
    let events = flock.ok(&["events"]);
    let words = "container c did not exit within 6.0 s of SIGTERM (15) and is killed";
    assert!(events.contains(words), "{events}");
}

#[test]
fn required_feature_that_a_node_lacks_is_refused() {
    let flock = Flock::up("lacks", 1);
    flock.import_tools();
    for (name, more, words) in [
        ("device", "devices = [\"gpu\"]", ["a device named gpu", "devices.gpu=/dev/gpu"]),
        ("filter", "seccomp = \"mine\"", ["a system call filter named mine", "seccomp.mine="]),
        ("cpus", "cpuset = \"0-8000\"", ["lacks ", "fix: "]),
    ] {
        start(&flock, name, &container("/bin/sh", more));
        let mut why = String::new();
        eventually(&format!("why of {name}"), || {
            why = flock.ok(&["why", name]);
            words.iter().all(|word| why.contains(word))
        });
        assert_eq!(flock.pods("n1", name).len(), 0, "nothing was tried");
    }
}

/// A spec's limit for variables is below the kernel's, but an image can exceed it.
#[test]
fn an_environment_over_the_limit_says_where_it_stands() {
    let flock = Flock::up("env", 1);
    flock.import_tools();
    let large = format!("env = {{ BIG = \"{}\" }}", "x".repeat(64 << 10));
    let text = format!("app = \"env\"\n{}", container("/bin/sh", &large));
    let said = flock.say(&["run", &flock.file("env.toml", &text)]);
    assert_eq!(said.code, 1, "{said:?}");
    for word in ["at most 65536 are allowed", "or the image"] {
        assert!(said.err.contains(word), "{said:?}");
    }

    let (root, out) = (flock.dir.join("tools"), flock.dir.join("large.oci").display().to_string());
    let variables = ["A", "B"].map(|name| format!("{name}={}", "x".repeat(100 << 10)));
    let (root, [a, b]) = (root.display().to_string(), &variables);
    flock.ok(&["image", "pack", &root, "--out", &out, "--tag", "large", "--env", a, "--env", b]);
    flock.ok(&["image", "import", &out]);
    // A small stack lowers the limit too.
    let text = container("/bin/sh", "rlimits = { stack = \"524288\" }");
    start(&flock, "large", &text.replace("image = \"tools\"", "image = \"large\""));
    assert_reported(
        &flock,
        "large",
        &["\"/bin/sh\"", "larger than the kernel", "make `env` and `args`"],
    );
}

/// An image without an entrypoint is not retried forever.
#[test]
fn an_image_without_a_program_says_so() {
    let flock = Flock::up("empty", 1);
    flock.import_tools();
    let text = hello_spec(1, "").replace("image = \"hello\"", "image = \"tools\"");
    let file = flock.file("empty.toml", &text);
    flock.ok(&["run", "--detach", &file]);
    flock.reason("hello", &["container hello", "neither the spec nor the image"]);
}
