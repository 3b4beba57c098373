//! Tool images, the logs of nodes, and the support bundle.

use std::io::{Read as _, Write as _};
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Flock, eventually, hello_spec, pids_with};

#[test]
fn a_tool_sees_its_pod_and_nothing_of_the_node() {
    let flock = Flock::up("debug", 2);
    flock.import_tools();
    flock.ok(&[
        "run",
        &flock.file("hello.toml", &hello_spec(1, "[place]\nrequire = ['node == n2']\n")),
    ]);
    let debug = |target: &str, script: &str| {
        let target = Vec::from_iter(target.split(' '));
        flock.say(&[&target[..], &["--image", "tools", "--", "sh", "-ec", script]].concat())
    };
    let said = debug(
        "pod debug hello.0",
        "hello get http://127.0.0.1:8080/healthz; test -x /target/hello; echo x >/file
         cat /proc/self/status /proc/[0-9]*/comm; echo /proc/self/fd/*
         echo x >/proc/sys/kernel/hostname || exit 7",
    );
    assert_eq!(said.code, 7, "{}{}", said.out, said.err);
    for line in ["CapEff:\t0000000000002000", "NoNewPrivs:\t1", "Seccomp:\t2", "\nhello\n"] {
        assert!(said.out.contains(line), "{line}: {}", said.out);
    }
    assert!(
        ["Uid:\t0\t", "zygote", "fd/4"].iter().all(|it| !said.out.contains(it)),
        "{}",
        said.out
    );
    let line = format!(
        "{} pod debug hello.0 -t --image tools -- sh -c 'test /dev/pts/0 -ef /proc/self/fd/0 && stty'",
        flock.program().display()
    );
    let mut with_terminal = std::process::Command::new("script");
    let said = testkit::output(flock.of(&mut with_terminal).args(["-qec", &line, "/dev/null"]));
    assert!(said.unwrap().contains("baud"));
    flock.refuses("pod debug hello.0 --image tools -- nothing", "cannot run nothing");

    let config = flock.run_dir().join("nodes/n2/node.toml");
    let said = debug("node debug n2", &format!("cat /host{} /proc/net/dev", config.display()));
    assert!(said.out.contains("name = \"n2\"") && said.out.contains("mesh0"), "{}", said.err);
    let audit = flock.line("flock audit");
    assert!(audit.contains(" stty)"), "{audit}");
    for subject in ["pod/default/hello.0", "node/n2"] {
        assert!(audit.lines().any(|it| it.contains("debug") && it.contains(subject)), "{audit}");
    }

    let seconds = format!("86400.{}", std::process::id());
    let script = format!("trap 'echo flushed; exit' INT; sleep {seconds} & echo; wait");
    let start = |target: &str| {
        let mut client = flock.command(&Vec::from_iter(target.split(' ')));
        client.args(["--image", "tools", "--", "sh", "-c", &script]).stdout(Stdio::piped());
        let mut client = client.spawn().unwrap();
        client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        client
    };
    let client = start("pod debug hello.0");
    kill(Pid::from_raw(client.id().cast_signed()), Signal::SIGINT).unwrap();
    assert_eq!(client.wait_with_output().unwrap().stdout, b"flushed\n");
    let mut client = start("node debug n2");
    client.kill().unwrap();
    client.wait().unwrap();
    let mounts = format!("/proc/{}/mounts", flock.agent_of("n2").unwrap());
    eventually("a killed client leaves nothing", || {
        let mounts = std::fs::read_to_string(&mounts).unwrap();
        pids_with(&seconds).is_empty() && !mounts.contains("/run/debug-")
    });

    for (name, verbs, pod_code) in [("ann", "deploy,exec,node", 1), ("bob", "debug", 0)] {
        let key = flock.path(name);
        flock.ok(&["flock", "operator", "add", name, "--verb", verbs, "--out", &key]);
        assert_eq!(debug(&format!("--flock {key} pod debug hello.0"), "true").code, pod_code);
        let said = debug(&format!("--flock {key} node debug n2"), "true");
        assert!(said.err.contains("without the grant"), "{}", said.err);
    }
    let mut client = start(&format!("--flock {} pod debug hello.0", flock.path("bob")));
    flock.line("flock operator rm bob");
    eventually("the session of a revoked key ends", || pids_with(&seconds).is_empty());
    assert!(!client.wait().unwrap().success());

    let mut client = start("node debug n2");
    let agent = flock.agent_of("n2").unwrap().to_string();
    testkit::output(std::process::Command::new("kill").args(["-KILL", &agent])).unwrap();
    eventually("the next agent ends a session", || pids_with(&seconds).is_empty());
    assert!(!client.wait().unwrap().success());
    flock.reconfigure("n1", |file| drop(file.insert("remote_debug".into(), false.into())));
    flock.refuses("node debug n1 --image tools", "remote_debug");
}

#[test]
fn the_support_bundle_has_the_logs_of_nodes_but_no_secret() {
    let flock = Flock::up("bundle", 2);
    flock.ok(&["secret", "set", "token", "--from-file", &flock.file("token", "planted-value")]);
    // An error message quotes this path.
    flock.line("node set n2 grants.host_paths+=/planted-value registry.proxy=http://a:planted-login@127.0.0.1:9");
    assert!(flock.line("node logs n2").contains("planted-value"));
    flock.say(&["flock", "doctor", "--report", &flock.path("report.json")]);
    let text = std::fs::read_to_string(flock.path("report.json")).unwrap();
    assert!(!text.contains("planted"));
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    let of_n2 = |part: &str| report["flock"][part]["nodes"]["n2"].to_string();
    assert!(of_n2("agent_logs").contains("host path /[redacted] is missing"));
    assert!(of_n2("settings").contains("127.0.0.1:9") && of_n2("machines").contains("disks"));
    assert!(of_n2("kernel_logs").contains("text"));
}

#[test]
fn the_debug_log_has_decisions_but_no_secret() {
    let flock = Flock::up("loglevel", 2);
    let log = |node: &str| flock.line(&format!("node logs {node}"));
    flock.refuses("node set all log_level=loud", "debug");
    assert!(!log("n1").contains("DEBUG"));
    flock.line("node set all log_level=debug");
    flock.ok(&["secret", "set", "token", "--from-file", &flock.file("token", "planted-value")]);
    let more = "secrets = [{ name = 'token', env = 'TOKEN' }]\nenv = { PIN = 'planted-pin' }\n\
                mounts = [{ volume = 'data', path = '/data' }]\n\
                [[volume]]\nname = 'data'\nkind = 'local'\n\
                [[publish]]\nhost = 'shop.test'\nto = 9\ntls = 'none'\n\
                [place]\nrequire = ['node == n1']\n";
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(1, more))]);
    let large =
        hello_spec(1, "").replace("16Mi", "9000Gi").replace("app = \"hello", "app = \"large");
    flock.ok(&["run", "--detach", &flock.file("large.toml", &large)]);
    eventually("the coordinator says why nothing fits", || {
        (log("n1") + &log("n2")).contains("placement: default/large.0 does not fit 2 of 2 nodes")
    });
    let request = || {
        let mut stream = std::net::TcpStream::connect("10.77.0.1:80")?;
        stream.write_all(
            b"GET /planted-path HTTP/1.0\r\nHost: shop.test\r\nCookie: planted-cookie\r\n\r\n",
        )?;
        stream.read_to_end(&mut Vec::new())
    };
    eventually("the ingress reports the closed port", || {
        let _ = flock.on_link(request).unwrap();
        log("n1").contains("upstream: status 503 for default/hello")
    });
    let of_n2 = log("n2");
    flock.line("dev kill n2");
    eventually("n1 doubts n2", || log("n1").contains("members: n2 is "));
    let text = log("n1");
    for words in [
        "placement: admitted default/hello.0",
        "volumes: default/hello.0",
        "upstream: connecting to",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    assert!(!(text + &of_n2).contains("planted"));

    flock.line("dev start n2");
    flock.line("node set all log_level-");
    let lines = || log("n1").matches("DEBUG").count();
    let before = lines();
    flock.line("stop hello");
    assert_eq!(lines(), before);
}

#[test]
fn the_support_bundle_has_the_crashes_of_the_agent_and_its_helpers() {
    let flock = Flock::up("crashed", 1);
    let publish = "[[publish]]\nhost = 'shop.test'\nto = 8080\ntls = 'none'\n";
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(1, publish))]);
    let serves = || flock.on_link(|| testkit::link::get(([10, 77, 0, 1], 80).into(), "shop.test"));
    eventually("the ingress serves", || serves().unwrap().is_ok());
    let agent = flock.agent_of("n1").unwrap();
    let child = |name: &str| {
        let status = |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/status"));
        let is_child =
            |pid: &i32| status(pid).is_ok_and(|it| it.contains(&format!("PPid:\t{agent}\n")));
        pids_with(name).into_iter().find(is_child).unwrap()
    };
    let crashes = [
        ("ingress", child("quelea-ingress"), Signal::SIGBUS),
        ("shim", child("quelea-shim"), Signal::SIGILL),
        ("agent", agent.parse().unwrap(), Signal::SIGSEGV),
    ];
    crashes.iter().for_each(|(_, pid, signal)| kill(Pid::from_raw(*pid), *signal).unwrap());
    eventually("the next agent logs them", || {
        flock.say(&["node", "logs", "n1"]).out.matches("has crashed").count() == crashes.len()
    });

    // A reboot empties the run directory.
    flock.line("dev kill n1");
    let _ = std::fs::remove_file(flock.run_dir().join("nodes/n1/run/crashes.v1"));
    flock.line("dev start n1");
    flock.say(&["flock", "doctor", "--report", &flock.path("report.json")]);
    let text = std::fs::read_to_string(flock.path("report.json")).unwrap();
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    let lines = report["flock"]["agent_logs"]["nodes"]["n1"]["crashes"].as_array().unwrap();
    for (role, _, signal) in crashes {
        let words = [format!(" {role} "), format!("{signal}; stack: 0x")];
        let is_it = |line: &str| words.iter().all(|it| line.contains(it));
        assert!(lines.iter().any(|line| is_it(line.as_str().unwrap())), "{role}: {lines:?}");
    }
}
