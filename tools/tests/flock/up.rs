//! `quelea up` on machines with systemd and an SSH server.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use containers::cgroup::Cgroups;
use nix::sched::{CloneFlags, unshare};

use crate::support::{CommandOutput, Flock, eventually, hello_spec};

/// Test machines on a bridge in the test thread's network namespace, which is the operator's host.
pub(crate) struct Machines {
    pub(crate) flock: Flock,
    running: Vec<Child>,
}

pub(crate) fn run(program: &str, args: &str) -> String {
    let output = Command::new(program).args(args.split(' ')).output().unwrap();
    let said: CommandOutput = output.into();
    assert_eq!(said.code, 0, "{program} {args}: {}", said.err);
    said.out
}

pub(crate) fn address(number: usize) -> String {
    format!("10.0.0.{}", 10 + number)
}

pub(crate) fn root(number: usize) -> String {
    format!("root@{}", address(number))
}

impl Machines {
    pub(crate) fn new(test: &str) -> Self {
        skip::unless_root();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        run("ip", "link set lo up");
        // By default its MAC address changes with its ports, and the machines' ARP caches go stale.
        run("ip", "link add machines address 02:00:00:00:00:fe type bridge");
        run("ip", "address add 10.0.0.1/24 dev machines");
        run("ip", "link set machines up");
        let machines = Self { flock: Flock::named(test), running: Vec::new() };
        let dir = machines.flock.dir.display();
        run("ssh-keygen", &format!("-q -t ed25519 -N  -f {dir}/key"));
        // `ssh` finds its configuration by the user's passwd entry, not by HOME.
        let ssh = format!("#!/bin/sh\nexec /usr/bin/ssh -F {dir}/config \"$@\"\n");
        std::fs::create_dir(machines.flock.dir.join("bin")).unwrap();
        std::fs::write(machines.ssh(), ssh).unwrap();
        std::fs::set_permissions(machines.ssh(), PermissionsExt::from_mode(0o755)).unwrap();
        let config = format!(
            "IdentityFile {dir}/key\nUserKnownHostsFile {dir}/known\nStrictHostKeyChecking accept-new\n"
        );
        std::fs::write(machines.flock.dir.join("config"), config).unwrap();
        machines
    }

    fn ssh(&self) -> PathBuf {
        self.flock.dir.join("bin/ssh")
    }

    /// The machines' disks, beside those of the test's dev flock, which `dev stop` removes.
    pub(crate) fn disks(&self) -> PathBuf {
        self.flock.state_dir().with_extension("machines")
    }

    fn cgroup(&self, number: usize) -> PathBuf {
        let root = Cgroups::probe().expect("cgroup v2").root;
        root.join(format!("{}-{number}", self.flock.name))
    }

    /// Boots the next machine, with the host name `name`.
    pub(crate) fn boot(&mut self, name: &str) {
        let number = self.running.len() + 1;
        let (dir, cgroup) = (self.disks().join(format!("m{number}")), self.cgroup(number));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::create_dir(&cgroup).unwrap();
        std::fs::copy(self.flock.dir.join("key.pub"), dir.join("key.pub")).unwrap();
        let child = self.switch_on(number, name);
        self.running.push(child);
    }

    /// Waits until a machine has gone down, and switches it on again.
    pub(crate) fn boot_again(&mut self, number: usize, name: &str) {
        self.running[number - 1].wait().unwrap();
        self.running[number - 1] = self.switch_on(number, name);
    }

    /// Starts a machine and attaches it to the bridge once its network namespace exists.
    fn switch_on(&self, number: usize, name: &str) -> Child {
        let (dir, cgroup) = (self.disks().join(format!("m{number}")), self.cgroup(number));
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/flock/up/machine.sh");
        let child = Command::new("sh")
            .args(["-c", "echo $$ >$0/cgroup.procs; exec \"$@\""])
            .arg(&cgroup)
            .args(["unshare", "-nmpCui", "--fork", "--kill-child", "--propagation", "private"])
            .arg("sh")
            .args([&script, &dir])
            .args([name, &address(number)])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let pid = child.id();
        let namespace = |of: &str| std::fs::read_link(format!("/proc/{of}/ns/net")).unwrap();
        eventually("it has a network of its own", || {
            namespace("thread-self") != namespace(&pid.to_string())
        });
        let peer = format!("name eth0 address 02:00:00:00:01:{number:02x} netns {pid}");
        run("ip", &format!("link add m{number} type veth peer {peer}"));
        run("ip", &format!("link set m{number} master machines up"));
        child
    }

    /// A command on the operator's host, which finds `quelea` and the machines' `ssh` in its PATH.
    pub(crate) fn command(&self, program: &str) -> Command {
        let [ssh, quelea] = [&self.ssh(), self.flock.program()].map(|file| file.with_file_name(""));
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new(program);
        self.flock.of(&mut command).env("HOME", &self.flock.dir).env_remove("XDG_CONFIG_HOME");
        command.env("PATH", format!("{}:{}:{path}", ssh.display(), quelea.display()));
        command.stdin(Stdio::null());
        command
    }

    pub(crate) fn quelea(&self, args: &[&str]) -> CommandOutput {
        self.command(crate::support::QUELEA).args(args).output().unwrap().into()
    }

    pub(crate) fn ok(&self, args: &[&str]) -> String {
        let said = self.quelea(args);
        assert_eq!(said.code, 0, "quelea {}: {}{}", args.join(" "), said.out, said.err);
        said.out
    }

    /// The processes whose network namespaces are the machines', separated by spaces.
    pub(crate) fn pids(&self) -> String {
        Vec::from_iter(self.running.iter().map(|child| child.id().to_string())).join(" ")
    }

    /// Imports the image `hello`.
    pub(crate) fn import_hello(&self) {
        self.ok(&["image", "import", &self.flock.pack_hello("hello").unwrap()]);
    }

    /// Runs a command on a machine and returns its output.
    pub(crate) fn on(&self, number: usize, command: &str) -> String {
        CommandOutput::from(self.command("ssh").args([&root(number), command]).output().unwrap())
            .out
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for number in 1..=self.running.len() {
            let cgroup = self.cgroup(number);
            let _ = std::fs::write(cgroup.join("cgroup.kill"), "1");
            let _ = self.running[number - 1].wait();
            eventually("its cgroup is removed", || {
                let rmdir = ["-depth", "-type", "d", "-exec", "rmdir", "{}", ";"];
                let _ = Command::new("find").arg(&cgroup).args(rmdir).output();
                !cgroup.exists()
            });
        }
        let _ = std::fs::remove_dir_all(self.disks());
    }
}

#[test]
fn up_explains_bad_input_and_completes_a_partial_installation() {
    let mut machines = Machines::new("refuse");
    machines.boot("n1");
    eventually("it lets the operator in", || machines.on(1, "echo up") == "up\n");
    let refused = |args: &[&str], expected: &str| {
        let said = machines.quelea(&[&["up"], args].concat());
        assert!(said.code == 1 && said.err.contains(expected), "{expected}: {}", said.err);
    };
    let (root, ann) = (root(1), format!("ann@{}", address(1)));

    let known_hosts = machines.flock.dir.join("known");
    let other_key = std::fs::read_to_string(machines.flock.dir.join("key.pub")).unwrap();
    std::fs::write(&known_hosts, format!("{} {other_key}", address(1))).unwrap();
    refused(&[&root], "ssh-keygen -R");
    std::fs::remove_file(known_hosts).unwrap();

    machines.on(1, "useradd -m -p x ann; cp -r /root/.ssh ~ann; chown -R ann ~ann");
    machines
        .on(1, "echo \"127.0.0.1 n1\" >>/etc/hosts; echo 'ann ALL=(ALL) ALL' >/etc/sudoers.d/ann");
    refused(&[&ann], "a password is required");
    machines.on(1, "echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann");

    machines.on(1, "systemd-run -q -p Type=forking --unit=squatter dropbear -R -s -p 7402");
    refused(&[&root], "TCP 7402 is taken by dropbear");
    machines.on(1, "systemctl stop squatter; mount -t tmpfs -o size=200m small /var/lib");
    refused(&[&root], "/var/lib has 200 MiB free");
    machines.on(1, "umount /var/lib");
    assert_eq!(machines.on(1, "ls -d /etc/quelea /usr/bin/quelead 2>/dev/null"), "");

    // The files arrive and the start fails; then two of the files are damaged.
    machines.on(1, "systemctl mask quelea.service");
    refused(&[&ann], "1 of 1 machines");
    machines.on(1, "systemctl unmask quelea.service; truncate -s 1000 /usr/bin/quelead");
    machines.on(1, "rm /etc/quelea/flock.json");
    machines.ok(&["up", &ann]);
    assert_eq!(machines.ok(&["nodes", "-o", "name"]), "n1\n");

    refused(&[&root, "--name", "second"], "credentials of another flock");
    let said = machines.quelea(&["invite", "n1"]);
    assert!(said.code == 1 && said.err.contains("n1"), "the name is taken: {}", said.err);
}

#[test]
fn machines_with_sshd_become_a_flock_by_one_command() {
    let mut machines = Machines::new("up");
    machines.boot("n1");
    machines.boot("n1");
    machines.boot("N3.example.com");
    for number in 1..=3 {
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
    }

    // If one machine is unreachable, no other is changed.
    let said = machines.quelea(&["up", &root(1), "ssh://root@10.0.0.12:2222"]);
    assert!(said.code == 1 && said.err.contains("no machine was changed"), "{}", said.err);
    assert!(said.err.contains("check that sshd is running"), "{}", said.err);
    assert_eq!(machines.on(1, "ls -d /etc/quelea /usr/bin/quelead 2>/dev/null"), "");

    machines.ok(&["up", &root(1), &root(2), "--label", "rack=a1"]);
    // Adds a machine and repeats an existing one.
    let before = machines.on(1, "systemctl show -P MainPID quelea");
    machines.ok(&["up", &root(1), &root(3)]);
    assert_eq!(machines.on(1, "systemctl show -P MainPID quelea"), before, "nothing is done anew");
    // No flag is needed to find the flock.
    assert_eq!(machines.ok(&["nodes", "-o", "name"]), "n1\nn1-2\nn3\n");
    assert_eq!(machines.on(2, "stat -c %a /etc/quelea/node.key"), "600\n");

    machines.import_hello();
    let spec = machines.flock.file("hello.toml", &hello_spec(3, ""));
    machines.ok(&["run", &spec]);
    // Pods outlive the service.
    let pods = || {
        let pods: serde_json::Value =
            serde_json::from_str(&machines.ok(&["ps", "hello", "-o", "json"])).unwrap();
        let field = |pod: &serde_json::Value| {
            (pod["claim"].clone(), pod["restarts"].clone(), pod["ready"].clone())
        };
        pods["pods"].as_array().unwrap().iter().map(field).collect::<Vec<_>>()
    };
    let before = pods();
    assert!(before.len() == 3 && before.iter().all(|(.., ready)| ready == true), "{before:?}");
    machines.on(1, "systemctl restart quelea");
    eventually("the same pods are ready", || pods() == before);
}
