//! Volumes on real storage servers, which run on the host behind a port of the switch.

pub(super) mod backup;
pub(super) mod gluster;
pub(super) mod iscsi;
pub(super) mod operations;
pub(super) mod pools;
pub(super) mod rbd;
pub(super) mod shared;
pub(super) mod silence;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::operator::*;
use crate::Cluster;
use crate::cluster::{Builder, name};
use crate::ctl::Ctl;
use crate::host::Host;
use crate::pace::{self, eventually};

const NFS_SERVER: &str = include_str!("network_volumes/nfs.sh");
const SMB_SERVER: &str = include_str!("network_volumes/smb.sh");
const CEPH_SERVER: &str = include_str!("network_volumes/ceph.sh");
pub(super) const ISCSI_SERVER: &str = include_str!("network_volumes/iscsi.sh");
const QUELEA: &str = "/usr/bin/quelea";
const COMMAND_TIMEOUT_MS: u64 = 400_000;
/// Bad input must be refused within this time.
const REFUSAL_TIMEOUT: Duration = seconds(30);
const IMAGE_DIR: &str = "usr/lib/box";

/// Reports each file to the server's host once it is synced, as `POD.START.N`.
const WRITER: &str = r#"#!/busybox sh
start=$(cut -c1-8 /proc/sys/kernel/random/uuid)
n=0
while n=$((n + 1)); do
  file=$QUELEA_NODE.$start.$n
  printf '%0200d\n' $n > /data/$file && sync /data/$file && echo $file
  sleep 1
done | nc 10.77.0.200 9000
"#;

/// Machines beside a storage server. The first has the operator's keys, and never fails.
struct Rack {
    server: Host,
    cluster: Cluster,
    ctls: Vec<Ctl>,
    /// The command that starts the command line.
    operator: Vec<&'static str>,
}

impl Rack {
    /// Runs the shell script `servers` on the host, and imports the image `box`. The first machine
    /// gets `files`.
    fn start(builder: Builder<'_>, mut files: Archive, servers: &str) -> Result<Self> {
        files.file_from(&format!("{IMAGE_DIR}/busybox"), 0o755, "/bin/busybox".as_ref())?;
        files.file(&format!("{IMAGE_DIR}/writer"), 0o755, WRITER)?;
        files.file(&format!("{IMAGE_DIR}/seeded/file"), 0o644, "from the image\n")?;
        // A machine with operator's keys of its own is another flock.
        let is_alone = builder.files(1).iter().any(|(name, _)| name.starts_with("flock/"));
        let mut cluster = builder.extra_of(0, files).spare_ports(1).start()?;
        let mut server = Host::start(&cluster.dir, cluster.vms.len())?;
        server.run(servers)?;
        let members = if is_alone { 1 } else { cluster.vms.len() };
        let mut ctls = up_in_flocks_of(&mut cluster, members)?;
        import(&mut ctls[0], "box", &format!("/{IMAGE_DIR}"), "/busybox")?;
        Ok(Self { server, cluster, ctls, operator: vec![QUELEA] })
    }

    /// Returns the standard output and the notes of a command that must succeed.
    fn quelea(&mut self, args: &[&str]) -> Result<String> {
        let answer =
            self.ctls[0].exec_for(&[&self.operator[..], args].concat(), COMMAND_TIMEOUT_MS)?;
        let (code, out, err) = (answer.code, answer.out, answer.err);
        ensure!(code == 0, "quelea {args:?} exited with {code}: {out}{err}");
        Ok(out + &err)
    }

    /// Runs a command that must fail soon, with these words.
    fn refuses(&mut self, args: &[&str], words: &str) -> Result<()> {
        let start = Instant::now();
        let answer =
            self.ctls[0].exec_for(&[&self.operator[..], args].concat(), COMMAND_TIMEOUT_MS)?;
        let (took, error) = (start.elapsed(), answer.err);
        ensure!(
            answer.code != 0 && error.contains(words),
            "quelea {args:?}: {}{error}",
            answer.out
        );
        ensure!(took < REFUSAL_TIMEOUT.mul_f64(pace::stretch()), "quelea {args:?} took {took:?}");
        eprintln!("     {:.0} s: {}", took.as_secs_f64(), error.trim_end());
        Ok(())
    }

    /// As [`Self::quelea`], for arguments without spaces.
    fn run(&mut self, line: &str) -> Result<String> {
        self.quelea(&Vec::from_iter(line.split(' ')))
    }

    fn fails(&mut self, line: &str, words: &str) -> Result<()> {
        self.refuses(&Vec::from_iter(line.split(' ')), words)
    }

    /// Repeats a command until it prints these words, whether it fails or not.
    fn wait_for_text(&mut self, line: &str, words: &str) -> Result<()> {
        eventually(seconds(120), line, || {
            sleep(seconds(1));
            let said = self.run(line).unwrap_or_else(|error| error.to_string());
            ensure!(said.contains(words), "no {words:?} in: {said}");
            Ok(())
        })
    }

    /// Deploys a file, and waits for its apps.
    fn deploy(&mut self, file: &str, text: &str) -> Result<String> {
        let path = format!("/tmp/{file}");
        self.ctls[0].write(&path, text)?;
        self.quelea(&["run", &path, "--timeout", "300"])
    }

    /// Runs a shell command in a pod.
    fn shell(&mut self, pod: &str, command: &str) -> Result<String> {
        self.quelea(&["exec", pod, "--", "/busybox", "sh", "-c", command])
    }

    fn wait_for_why(&mut self, app: &str, words: &str, timeout: Duration) -> Result<()> {
        eventually(timeout, "`why` explains it", || {
            sleep(seconds(1));
            let why = self.ctls[0].exec(&[&self.operator[..], &["why", app]].concat())?.out;
            ensure!(why.contains(words), "no {words:?} in: {why}");
            Ok(())
        })
    }

    /// Waits until an app has one ready replica, and returns its machine.
    fn home_of(&mut self, app: &str, timeout: Duration) -> Result<usize> {
        let nodes = eventually(timeout, app, || {
            // Polling is expensive for emulated machines.
            sleep(seconds(1));
            let pods = pods(&mut self.ctls[0], app)?;
            let ready =
                pods.iter().filter(|pod| pod["ready"] == true && pod["node_alive"] != false);
            let nodes: Vec<_> = ready.map(|pod| pod["node"].clone()).collect();
            ensure!(nodes.len() == 1, "{pods:?}");
            Ok(nodes)
        })?;
        (0..self.ctls.len()).find(|machine| nodes[0] == name(*machine)).context("no such machine")
    }

    fn wait_for_members(&mut self, count: usize) -> Result<()> {
        one_view(&mut [&mut self.ctls[0]], count, seconds(60))
    }

    fn power_on(&mut self, machine: usize) -> Result<()> {
        self.cluster.power_on(machine)?;
        self.ctls[machine] = self.cluster.vms[machine].ctl()?;
        self.wait_for_members(self.ctls.len())
    }

    /// The lines that pods have reported to the server's host.
    fn acknowledged(&self) -> Vec<String> {
        let text =
            std::fs::read_to_string(self.server.dir.join("acknowledged")).unwrap_or_default();
        text.split_inclusive('\n').filter_map(|l| Some(l.strip_suffix('\n')?.to_owned())).collect()
    }

    /// Waits until each of these machines has reported five more writes.
    fn wait_for_writes(&self, machines: &[usize]) -> Result<()> {
        let count =
            |machine| self.acknowledged().iter().filter(|l| l.starts_with(&name(machine))).count();
        let wanted: Vec<_> =
            machines.iter().map(|machine| (*machine, count(*machine) + 5)).collect();
        eventually(seconds(90), "writes are acknowledged", || {
            let behind = wanted.iter().find(|(machine, wanted)| count(*machine) < *wanted);
            ensure!(behind.is_none(), "machine and count: {behind:?}");
            Ok(())
        })
    }

    /// Adds what an operator would look at to an error.
    fn explain<T>(&mut self, result: Result<T>) -> Result<T> {
        result.with_context(|| {
            let commands: [&[&str]; 3] = [&["ps"], &["volume", "ls"], &["events"]];
            commands.map(|args| self.quelea(args).unwrap_or_else(|e| e.to_string())).join("\n")
        })
    }
}

/// A spec whose one container mounts a volume at /data.
fn app(top: &str, volume: &str, command: &str) -> String {
    format!(
        "{top}\n[[volume]]\nkind = \"named\"\nname = \"v\"\n{volume}\n[[container]]\nname = \"c\"\n\
         image = \"box\"\nuser = \"33:34\"\ncommand = {command}\n\
         mounts = [{{ volume = \"v\", path = \"/data\" }}]\n"
    )
}
