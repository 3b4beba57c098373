//! Behaviour that users expect from Docker and podman: programs that exit, cron jobs, unusual
//! paths, private networks.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{Flock, eventually};

/// A flock with an image `box`: busybox in a root as Debian lays it out.
fn flock(test: &str, nodes: u8) -> Flock {
    let flock = Flock::named(test);
    flock.ok(&["dev", "--nodes", &nodes.to_string(), "--detach"]);
    let root = flock.dir.join("root");
    for dir in ["usr/bin", "etc", "run", "var/spool/cron/crontabs"] {
        std::fs::create_dir_all(root.join(dir)).unwrap();
    }
    std::fs::copy("/usr/bin/busybox", root.join("usr/bin/busybox")).expect("busybox-static");
    for applet in "cat chmod crond date echo env false grep head httpd id ip ls mkdir ping seq sh sleep stat touch true wc".split(' ') {
        symlink("busybox", root.join("usr/bin").join(applet)).unwrap();
    }
    symlink("usr/bin", root.join("bin")).unwrap();
    symlink("usr/bin", root.join("sbin")).unwrap();
    symlink("/run", root.join("var/run")).unwrap();
    std::fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n").unwrap();
    std::fs::write(root.join("var/spool/cron/crontabs/root"), "* * * * * date > /proc/1/fd/1\n")
        .unwrap();
    let out = flock.dir.join("box.oci").display().to_string();
    flock.ok(&["image", "pack", &root.display().to_string(), "--out", &out, "--tag", "box"]);
    flock.ok(&["--node", "n1", "image", "import", &out]);
    flock
}

fn spec(app: &str, script: &str, top: &str, more: &str) -> String {
    format!(
        "app = \"{app}\"\n{top}\n[[container]]\nname = \"main\"\nimage = \"box\"\ncommand = [\"sh\", \"-c\", '''{script}''']\ncpu = 0.02\nmemory = \"16Mi\"\n{more}\n"
    )
}

impl Flock {
    fn run(&self, text: &str, more: &[&str]) -> crate::support::CommandOutput {
        let file = self.file("app.toml", text);
        self.say(&[&["run", &file], more].concat())
    }
}

/// An image with only a tag in its layout, as skopeo and buildah write it, is named after its
/// directory.
fn named_by_its_directory(flock: &Flock) {
    let (from, to) = (flock.dir.join("box.oci"), flock.dir.join("db"));
    let mut copy = Command::new("cp");
    assert!(copy.arg("-r").arg(from).arg(&to).status().unwrap().success());
    let index = std::fs::read_to_string(to.join("index.json")).unwrap();
    std::fs::write(to.join("index.json"), index.replace("box:latest", "7")).unwrap();
    let said = flock.ok(&["--node", "n1", "image", "import", &to.display().to_string()]);
    assert!(said.starts_with("db:7 "), "{said}");
}

#[test]
fn programs_that_complete_or_crash() {
    let flock = flock("ends", 2);
    // It runs once and completes.
    let said = flock.run(&spec("once", "echo ran", "", "restart = \"never\""), &[]);
    assert!(said.code == 0 && said.err.contains("1 of 1 completed"), "{said:?}");
    // On failure the exit code and the last line say why, and the log outlives the pod.
    let said = flock.run(
        &spec("falls", "echo first; echo why; sleep 0.3; exit 3", "", "restart = \"never\""),
        &[],
    );
    assert!(
        said.code == 1 && said.err.contains("exited with code 3; last output: why"),
        "{said:?}"
    );
    assert_eq!(flock.ok(&["logs", "falls.0"]), "first\nwhy\n");
    assert!(flock.ok(&["ps", "falls"]).contains("last output: why"));
    // Healthy replicas stay when their replacement crashes at once.
    let good = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
    assert_eq!(flock.run(&spec("web", good, "replicas = 2", ""), &[]).code, 0);
    let before: Vec<_> = flock.pods("n1", "web").iter().map(|pod| pod["claim"].clone()).collect();
    let said = flock.run(
        &spec("web", "sleep 0.2; echo no database; exit 1", "replicas = 2", ""),
        &["--timeout", "20"],
    );
    assert!(said.code == 3 && said.err.contains("no database"), "{said:?}");
    let pods = flock.pods("n1", "web");
    let ready =
        pods.iter().filter(|pod| pod["ready"] == true && before.contains(&pod["claim"])).count();
    assert_eq!(ready, 2, "{pods:?}");
    // During an update, a replica's name refers to the pod that stays.
    let slow = |v| {
        let script = "trap 'sleep 2; exit 0' TERM; while :; do sleep 0.1; done";
        spec(
            "slow",
            script,
            "",
            &format!("env = {{ V = \"{v}\" }}\nready_after = \"0s\"\n[update]\nwatch = \"0s\""),
        )
    };
    for v in 1..=4 {
        assert_eq!(flock.run(&slow(v), &[]).code, 0);
        assert_eq!(flock.ok(&["exec", "slow.0", "--", "sh", "-c", "echo $V"]), format!("{v}\n"));
    }
    // The first app was never restarted.
    let pods = flock.pods("n1", "once");
    assert!(pods.len() == 1 && pods[0]["state"] == "completed", "{pods:?}");
    assert_eq!(flock.ok(&["logs", "once.0"]), "ran\n");
    // A closed pipe is not an error.
    let line = format!(
        "{0} ps -o json | head -1; {0} events | head -1; {0} logs web | head -1",
        crate::support::QUELEA
    );
    let mut command = Command::new("bash");
    let out = command
        .args(["-c", &format!("set -o pipefail; {line}")])
        .env("QUELEA_DEV", &flock.name)
        .output()
        .unwrap();
    assert!(out.status.success() && out.stderr.is_empty(), "{out:?}");
}

#[test]
fn common_docker_idioms_work() {
    let flock = flock("runs", 1);
    named_by_its_directory(&flock);
    let script = "(crond -f &); exec httpd -f -p $QUELEA_POD_IP:8000 -h /etc";
    let more = "ready = { http = \":8000/passwd\" }\ncaps = [\"NET_ADMIN\", \"NET_RAW\", \"SETGID\", \"SETUID\"]\n\
        tmpfs = [{ path = \"/var/run\", size = \"1Mi\" }]\nenv = { T = \"{{{{ .Extension }}\", P = \"{{ pod.name }}\" }\nstop = { signal = \"SIGRTMIN+3\", grace = \"1s\" }";
    let text = spec("all", script, "hosts = { db = \"10.0.0.9\" }", more);
    let said = flock.run(&text, &["--timeout", "20"]);
    assert_eq!(said.code, 0, "{said:?}");
    let sh = |script: &str| flock.ok(&["exec", "all.0", "--", "sh", "-c", script]);
    assert_eq!(sh("echo \"$T $P\""), "{{ .Extension }} all.0\n");
    assert_eq!(sh("ls /run/quelea && touch /var/run/x && ls /run/x"), "peers.json\n/run/x\n");
    assert_eq!(sh("echo '10.0.0.8 more' >> /etc/hosts && grep -cwE 'db|more' /etc/hosts"), "2\n");
    assert_eq!(sh("ip link set eth0 mtu 1300 && cat /sys/class/net/eth0/mtu"), "1300\n");
    assert_eq!(
        flock.ok(&[
            "exec",
            "-u",
            "33:7",
            "-w",
            "/etc",
            "-e",
            "A=b c",
            "all.0",
            "--",
            "sh",
            "-c",
            "id -u; id -g; pwd; echo $A"
        ]),
        "33\n7\n/etc\nb c\n"
    );
    // Cron jobs commonly write to PID 1's output.
    sh("echo from a job > /proc/1/fd/1");
    eventually("PID 1 has the container's output", || {
        flock.ok(&["logs", "all.0"]).contains("from a job")
    });
    // A server that listens only on loopback never becomes ready.
    let alone = spec(
        "alone",
        "exec httpd -f -p 127.0.0.1:8000 -h /etc",
        "",
        "ready = { http = \":8000/passwd\" }",
    );
    let said = flock.run(&alone, &["--timeout", "2"]);
    assert!(said.code == 1, "{said:?}");
    // Short programs on a terminal lose nothing.
    let start = Instant::now();
    for n in 0..100 {
        let line = format!("{} exec -it all.0 -- echo said-{n}-", crate::support::QUELEA);
        let mut command = Command::new("script");
        let out = command
            .args(["-qec", &line, "/dev/null"])
            .env("QUELEA_DEV", &flock.name)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        assert!(text.contains(&format!("said-{n}-")), "{n}: {text:?}");
        if start.elapsed() > Duration::from_secs(15) {
            break;
        }
    }
}

/// About one in five is asked for before the other node has reported its phase.
#[test]
fn a_new_cron_app_tells_its_next_run_whichever_node_coordinates_it() {
    let flock = flock("next-run", 2);
    let yearly = "kind = \"cron\"\nschedule = \"0 0 1 1 *\"";
    for number in 0..20 {
        let said = flock.run(&spec(&format!("c{number}"), "true", yearly, ""), &[]);
        assert!(said.code == 0 && said.err.contains("runs next at"), "{said:?}");
    }
}

#[test]
fn jobs_and_cron_apps_run_and_retry() {
    let flock = flock("work", 2);
    let cron = "kind = \"cron\"\nschedule = \"* * * * *\"\nzone = \"Europe/Berlin\"";
    let said = flock.run(&spec("tick", "echo minute $QUELEA_SLOT", cron, ""), &[]);
    assert!(said.code == 0 && said.err.contains("runs next at"), "{said:?}");
    eventually("its next run is listed", || flock.ok(&["ps", "tick"]).contains("next 2"));
    // Three parts, two at a time; each fails once and is tried again where it was.
    let script = "test -e /tmp/again || { touch /tmp/again; exit 1; }; echo part $QUELEA_SLOT";
    let job = "kind = \"job\"\ncompletions = 3\nparallelism = 2";
    let more = "tmpfs = [{ path = \"/tmp\" }]";
    let sums = spec("sums", &script.replace("/tmp/again", "/again"), job, "");
    let said = flock.run(&sums, &[]);
    assert!(said.code == 0 && said.err.contains("3 of 3 completed"), "{said:?}");
    let said = flock.run(&sums, &[]);
    assert!(said.code == 0 && said.err.contains("`quelea restart default/sums`"), "{said:?}");
    let logs = flock.ok(&["logs", "sums"]);
    assert!((0..3).all(|part| logs.contains(&format!("part {part}\n"))), "{logs}");
    // A job that always fails is given up after its retries.
    let job = "kind = \"job\"\nretries = 2";
    let more = format!("{more}\nbackoff = {{ first = \"50ms\" }}");
    let never = spec("never", "echo try; exit 4", job, &more);
    let said = flock.run(&never, &[]);
    assert!(said.code == 1 && said.err.contains("exited with code 4"), "{said:?}");
    let failed = flock.pods("n1", "never")[0]["claim"].clone();
    assert_eq!(flock.ok(&["logs", "never"]).matches("try\n").count(), 3);
    let said = flock.run(&never, &[]);
    assert!(said.code == 1 && said.err.contains("running it again"), "{said:?}");
    assert_ne!(flock.pods("n1", "never")[0]["claim"], failed, "not the old failure once more");
    // Neither blocks a drain.
    flock.ok(&["drain", "n1", "--timeout", "20"]);
    flock.ok(&["uncordon", "n1"]);
    // A manual run starts at once; a scheduled one may come first.
    flock.run(&spec("night", "echo run $QUELEA_SLOT", &cron.replace("* * *", "3 3 29"), ""), &[]);
    let said = flock.say(&["run-now", "night"]);
    let run = said.err.split_once("night.").unwrap().1.split_once(' ').unwrap().0.to_owned();
    eventually("it ran", || flock.say(&["logs", "night"]).out == format!("run {run}\n"));
    let start = Instant::now();
    while !flock.say(&["logs", "tick"]).out.contains("minute ") {
        assert!(start.elapsed() < Duration::from_secs(150), "{:?}", flock.say(&["why", "tick"]));
        std::thread::sleep(Duration::from_secs(1));
    }
}
