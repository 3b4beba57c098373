//! A node as a systemd service: what a restart, a hang, a shutdown and a boot do to its pods.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::support::{QUELEA, eventually, hello_spec};
use crate::up::{Machines, address, root, run};

/// On each node one pod that answers SIGTERM by a request to another app.
const REQUEST_ON_SIGTERM: &str = r#"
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
fn request(address: &str, timeout: Duration) -> std::io::Result<String> {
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
    let last = machines.flock.file("last.toml", REQUEST_ON_SIGTERM);
    machines.ok(&["run", &hello, &last]);
    let before = machines.ready_pods("n2");
    assert_eq!(before.len(), 2, "{before:?}");

    // The pods are in the delegated cgroup, and systemd shows the agent's status.
    let list = "find /sys/fs/cgroup/machine.slice/quelea-pods.service/*/pods -mindepth 1 -maxdepth 1 -type d";
    assert_eq!(machines.on(2, list).lines().count(), 2);
    // An update of the host's libraries gives nobody a reason to restart the unit.
    let holder = "$(cat /sys/fs/cgroup/machine.slice/quelea-pods.service/holder/cgroup.procs)";
    let mapped = machines.on(2, &format!("grep -o ' /.*' /proc/{holder}/maps | uniq"));
    assert_eq!(mapped, " /usr/bin/quelead\n");
    let status = || machines.on(2, "systemctl show -P StatusText quelea");
    eventually("the next heartbeat counts them", || status() == "2 pods\n");

    // An agent in a private mount namespace refuses to start and names the fix.
    let unit = "/run/systemd/system/quelea.service.d";
    let restart_with = |settings: &str| {
        let write =
            format!("mkdir -p {unit}; printf '[Service]\\n{settings}\\n' >{unit}/test.conf");
        machines.on(2, &format!("{write}; systemctl daemon-reload; systemctl restart quelea"));
    };
    restart_with("PrivateTmp=yes");
    let log = || machines.on(2, "journalctl -u quelea -o cat");
    eventually("the journal has the fix", || log().contains("systemctl revert quelea"));

    // A hung agent is replaced. Its pods notice neither that nor a restart.
    restart_with("WatchdogSec=2");
    let main_pid = || machines.on(2, "systemctl show -P MainPID quelea");
    let agent = main_pid();
    machines.on(2, &format!("kill -STOP {agent}"));
    eventually("another agent runs", || !["0\n", agent.as_str()].contains(&main_pid().as_str()));
    // On a busy machine so short a watchdog would also end a healthy agent.
    restart_with("");
    eventually("the same pods are ready", || machines.ready_pods("n2") == before);

    let (ended, target) = (AtomicBool::new(false), format!("{}:80", address(1)));
    std::thread::scope(|scope| {
        let lost = scope.spawn(|| {
            let (mut lost, mut answered) = (Vec::new(), 0);
            while !ended.load(Ordering::Relaxed) {
                match request(&target, Duration::from_secs(3)) {
                    Ok(answer) if answer.contains("hello.") => answered += 1,
                    other => lost.push(format!("{other:?}")),
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            (lost, answered)
        });
        std::fs::write(machines.disks().join("m2/late"), "3").unwrap();
        machines.on(2, "systemctl reboot");
        machines.boot_again(2, "n2");
        ended.store(true, Ordering::Relaxed);
        let (lost, answered) = lost.join().unwrap();
        assert!(lost.is_empty() && answered > 10, "{answered} answered, lost: {lost:?}");
    });
    let logs = format!("cat {}/m2/state/logs/*/logs/sh.log", machines.disks().display());
    let said = std::process::Command::new("sh").args(["-c", &logs]).output().unwrap().stdout;
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains("hello."), "its network was up as it was told to end: {said:?}");

    // The address comes late; the node then recovers without an operator.
    eventually("it takes pods again", || machines.ready_pods("n2").len() == 1);
    let restarts = machines.on(2, "systemctl show -P NRestarts quelea");
    assert_eq!(restarts, "0\n", "it waited for its address");
}

/// Packs `quelead` with the real units and maintainer scripts, as `cargo xtask package` does.
pub(crate) fn build_deb(tree: &Path, version: usize, quelead: &[u8], deb: &Path) {
    let write = |path: &str, bytes: &[u8]| {
        let path = tree.join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    };
    for (path, text) in setup::service::FILES {
        write(path, text.as_bytes());
    }
    write(setup::service::QUELEAD, quelead);
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("xtask/src/package");
    for name in ["preinst", "postinst", "prerm", "postrm"] {
        write(&format!("DEBIAN/{name}"), &std::fs::read(scripts.join(name)).unwrap());
    }
    let fields = "Package: quelea\nArchitecture: all\nMaintainer: test\nDescription: test";
    write("DEBIAN/control", format!("{fields}\nVersion: {version}\n").as_bytes());
    let (tree, deb) = (tree.display(), deb.display());
    run("chmod", &format!("-R 755 {tree}/DEBIAN {tree}/usr/bin"));
    run("dpkg-deb", &format!("-Znone --build {tree} {deb}"));
}

#[test]
fn package_upgrades_lose_no_request_and_a_broken_one_falls_back() {
    let mut machines = Machines::new("package");
    machines.boot("n1");
    machines.boot("n2");
    for number in [1, 2] {
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
    }
    machines.ok(&["up", &root(1), &root(2)]);
    machines.import_hello();
    let spec = hello_spec(2, "\n[[publish]]\nport = 80\nto = 8080\n");
    machines.ok(&["run", &machines.flock.file("hello.toml", &spec)]);
    let pods = || [machines.ready_pods("n1"), machines.ready_pods("n2")].concat();
    let before = pods();
    // Packets wait while the agent restarts.
    let get = |number| request(&format!("{}:80", address(number)), Duration::from_secs(30));
    eventually("both nodes serve", || get(1).is_ok() && get(2).is_ok());

    // Trailing bytes tell the builds apart.
    let quelead = std::fs::read(Path::new(QUELEA).with_file_name("quelead")).unwrap();
    let build = |mark: &str| [&quelead, mark.as_bytes()].concat();
    let broken = b"#!/bin/sh\nexit 1\n".to_vec();
    // The package's quelead, dpkg's exit code, and the build that runs afterwards.
    let steps = [(build("one"), 0, "one"), (broken, 1, "one"), (build("two"), 0, "two")];
    for (version, (quelead, code, running)) in steps.into_iter().enumerate() {
        let deb = machines.disks().join("m2/state/quelea.deb");
        build_deb(&machines.flock.dir.join("tree"), version, &quelead, &deb);
        let done = AtomicBool::new(false);
        let client = |number| {
            let mut responses = Vec::new();
            while !done.load(Ordering::Relaxed) {
                responses.push(get(number));
                std::thread::sleep(Duration::from_millis(20));
            }
            responses
        };
        let (output, responses) = std::thread::scope(|scope| {
            let clients = [1, 2].map(|number| scope.spawn(move || client(number)));
            let dpkg = "dpkg --force-unsafe-io -i /var/lib/quelea/quelea.deb 2>&1";
            // The new agent's first seconds count too.
            let output = machines.on(2, &format!("{dpkg}; echo exit $?; sleep 3"));
            done.store(true, Ordering::Relaxed);
            (output, Vec::from_iter(clients.into_iter().flat_map(|client| client.join().unwrap())))
        });
        assert!(output.ends_with(&format!("exit {code}\n")), "{output}");
        let is_lost = |response: &&std::io::Result<String>| {
            !response.as_ref().is_ok_and(|text| text.contains("hello from"))
        };
        let lost: Vec<_> = responses.iter().filter(is_lost).collect();
        println!("version {version}: {} of {} requests lost", lost.len(), responses.len());
        assert!(lost.is_empty(), "version {version}: {lost:?}");
        let agent = machines.on(2, "tail -c 3 /proc/$(systemctl show -P MainPID quelea)/exe");
        assert_eq!(agent, running, "{output}");
        eventually("the same pods are ready", || pods() == before);
    }

    machines.on(2, "dpkg --purge quelea");
    let paths = "/etc/quelea /usr/lib/quelea /usr/lib/systemd/system/quelea* /var/lib/quelea/* \
        /etc/needrestart/conf.d/quelea*";
    assert_eq!(machines.on(2, &format!("ls -d {paths}; pgrep -a 'quelea|hello'")), "");
}
