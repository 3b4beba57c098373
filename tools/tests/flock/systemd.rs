//! A node as a service of systemd: what a restart, a hang, a shutdown and a boot mean to its pods.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{eventually, hello_spec};
use crate::up::{Machines, address, root};

/// On each node one pod that answers SIGTERM by a request to another app.
const LAST_WORDS: &str = r#"
app = "last"
kind = "daemon"
[[container]]
name = "sh"
image = "tools"
command = ["/bin/sh", "-c", "trap '/bin/hello get http://hello:8080/; exit 0' TERM; while :; do /bin/sleep 0.1; done"]
"#;

impl Machines {
    /// Pods of all apps on a node that are ready: name, id and restarts.
    fn ready_pods(&self, node: &str) -> Vec<(String, String, u64)> {
        let pods: Value = serde_json::from_str(&self.ok(&["ps", "-o", "json"])).unwrap();
        let on_node = |pod: &&Value| pod["node"] == node && pod["ready"] == true;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let pods = pods["pods"].as_array().unwrap().iter().filter(on_node);
        pods.map(|pod| {
            (text(&pod["name"]), text(&pod["claim"]), pod["restarts"].as_u64().unwrap_or(0))
        })
        .collect()
    }
}

/// One request to a published port.
fn ask(address: &str) -> std::io::Result<String> {
    let timeout = Duration::from_secs(3);
    let mut stream = TcpStream::connect_timeout(&address.parse().unwrap(), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn a_restart_leaves_pods_alone_and_a_reboot_moves_them_away_first() {
    let mut machines = Machines::new("systemd");
    machines.boot("n1");
    machines.boot("n2");
    for number in [1, 2] {
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
    }
    machines.ok(&["up", &root(1), &root(2)]);
    let tools = machines.flock.pack_tools();
    machines.ok(&["image", "import", &tools]);
    machines.import_hello();
    let publish = "\n[[publish]]\nport = 80\nto = 8080\n";
    let hello = machines.flock.file("hello.toml", &hello_spec(2, publish));
    let last = machines.flock.file("last.toml", LAST_WORDS);
    machines.ok(&["run", &hello, &last]);
    let before = machines.ready_pods("n2");
    assert_eq!(before.len(), 2, "{before:?}");

    // They are where systemd has delegated a cgroup, and it knows how the node is.
    let list = "find /sys/fs/cgroup/machine.slice/quelea-pods.service/*/pods -mindepth 1 -maxdepth 1 -type d";
    assert_eq!(machines.on(2, list).lines().count(), 2);
    assert_eq!(machines.on(2, "systemctl show -P StatusText quelea"), "2 pods\n");

    // An agent that would have mounts of its own says what to write, and costs no file.
    let unit = "/run/systemd/system/quelea.service.d";
    let restart_with = |settings: &str| {
        let write =
            format!("mkdir -p {unit}; printf '[Service]\\n{settings}\\n' >{unit}/test.conf");
        machines.on(2, &format!("{write}; systemctl daemon-reload; systemctl restart quelea"));
    };
    restart_with("PrivateTmp=yes");
    let log = machines.on(2, "journalctl -u quelea -o cat");
    assert!(log.contains("systemctl revert quelea"), "{log}");

    // One that hangs is replaced. Its pods notice neither that nor a restart.
    restart_with("WatchdogSec=2");
    let main_pid = || machines.on(2, "systemctl show -P MainPID quelea");
    let agent = main_pid();
    machines.on(2, &format!("kill -STOP {agent}"));
    eventually("another agent runs", || !["0\n", agent.as_str()].contains(&main_pid().as_str()));
    eventually("the same pods are ready", || machines.ready_pods("n2") == before);

    let (ended, asked) = (AtomicBool::new(false), format!("{}:80", address(1)));
    std::thread::scope(|scope| {
        let lost = scope.spawn(|| {
            let (mut lost, mut answered) = (Vec::new(), 0);
            while !ended.load(Ordering::Relaxed) {
                match ask(&asked) {
                    Ok(answer) if answer.contains("hello.") => answered += 1,
                    other => lost.push(format!("{other:?}")),
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            (lost, answered)
        });
        std::fs::write(machines.disks().join("m2/late"), "3").unwrap();
        let began = Instant::now();
        machines.on(2, "systemctl reboot");
        machines.boot_again(2, "n2");
        let took = began.elapsed();
        ended.store(true, Ordering::Relaxed);
        let (lost, answered) = lost.join().unwrap();
        assert!(lost.is_empty() && answered > 10, "{answered} answered, lost: {lost:?}");
        assert!(took < Duration::from_secs(25), "{took:?}");
    });
    let logs = format!("cat {}/m2/state/logs/*/logs/sh.log", machines.disks().display());
    let said = std::process::Command::new("sh").args(["-c", &logs]).output().unwrap().stdout;
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains("hello."), "its network was up as it was told to end: {said:?}");

    // Its address is late; it serves as soon as that is there, without an operator.
    eventually("it takes pods again", || machines.ready_pods("n2").len() == 1);
    let restarts = machines.on(2, "systemctl show -P NRestarts quelea");
    assert_eq!(restarts, "0\n", "it waited for its address");
}
