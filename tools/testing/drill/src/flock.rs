//! A dev flock and its working directory. What changes either is noted as lines of a shell script.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::project::TAKEN_PORT;
use crate::step::rack_of;

/// The nodes of a new flock, unless its project is on racks.
pub(crate) const NODES: u32 = 3;
/// A command that takes longer is killed.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(240);
const STEPS_TIME_MAX: Duration = Duration::from_secs(10);
/// How many of its last lines of output a command gets as comments in the script.
const OUTPUT_LINES_MAX: usize = 14;
/// A restic repository with the password `x`. Its key has a low scrypt cost (N = 128): with the
/// cost that `restic init` chooses, opening the repository takes half of a drill's CPU time.
const EMPTY_REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/repository");

/// Numbers the flocks and the output files of this process.
static SERIAL: AtomicU32 = AtomicU32::new(0);

pub(crate) struct Flock {
    quelea: PathBuf,
    name: String,
    pub(crate) dir: PathBuf,
    /// The nodes with power. The first has had it for longest, and takes the commands.
    pub(crate) on: Vec<String>,
    /// The nodes without power that will return.
    pub(crate) off: BTreeSet<String>,
    pub(crate) script: Vec<String>,
    files: BTreeMap<String, String>,
}

/// A running `quelea`.
pub(crate) struct Process {
    child: Child,
    /// Standard output and standard error.
    outputs: [PathBuf; 2],
    started: Instant,
}

pub(crate) struct Reply {
    /// `None` if a signal ended it.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
}

impl Reply {
    pub(crate) fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    pub(crate) fn has_hung(&self) -> bool {
        self.code.is_none() && self.took >= COMMAND_TIME_MAX
    }
}

impl Process {
    /// Returns whether it has ended within this time.
    pub(crate) fn ends_within(&mut self, time: Duration) -> Result<bool> {
        let start = Instant::now();
        while self.child.try_wait()?.is_none() {
            if start.elapsed() >= time {
                return Ok(false);
            }
            sleep(
                (start.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50)),
            );
        }
        Ok(true)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.started.elapsed() >= COMMAND_TIME_MAX
    }

    /// Signals a process that has not been waited for. Returns the length of its standard error.
    pub(crate) fn signal(&self, signal: Signal) -> Result<usize> {
        let length = fs::read(&self.outputs[1])?.len();
        kill(Pid::from_raw(self.child.id().try_into()?), signal)?;
        Ok(length)
    }

    pub(crate) fn finish(mut self) -> Result<Reply> {
        if !self.ends_within(COMMAND_TIME_MAX)? {
            self.child.kill()?;
        }
        let code = self.child.wait()?.code();
        let [stdout, stderr] = self.outputs.each_ref().map(fs::read_to_string);
        Ok(Reply { code, stdout: stdout?, stderr: stderr?, took: self.started.elapsed() })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
        self.outputs.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

impl Flock {
    /// Starts nodes with the workload's image, and an app that holds [`TAKEN_PORT`].
    pub(crate) fn start(binaries: &Path, workload: &Path, nodes: u32) -> Result<Self> {
        let mut flock = Self::empty(binaries, workload, "'$WITNESS', '$PWD/nas'", nodes)?;
        flock.push_images()?;
        flock.must(&format!(
            "run workload --name other -p {TAKEN_PORT} --replicas 0 -d -- /workload"
        ))?;
        Ok(flock)
    }

    /// Turns on backups to a directory, with an image of this restic.
    pub(crate) fn enable_backups(&mut self, restic: &Path) -> Result<()> {
        self.shell(&format!("mkdir -p restic/bin && cp {restic:?} $(which busybox) restic/bin"))?;
        self.shell("for it in sh cat sleep; do ln -s busybox restic/bin/$it; done")?;
        // Some builds need a loader although `ldd` calls them static.
        self.shell(
            r"ldd restic/bin/restic /bin/sh | grep -o '/lib[^ ]*' | sort -u | xargs -r cp -L --parents -t restic",
        )?;
        self.push_images()?;
        self.shell(&format!("cp -r {EMPTY_REPOSITORY:?} nas/backups"))?;
        self.shell("quelea backup enable $PWD/nas/backups --password-file value --image restic --keep last=2")
    }

    /// A second flock with this one's backup.
    pub(crate) fn recover(&mut self) -> Result<(Self, Reply)> {
        let (dir, workload) = (self.dir.display(), self.dir.join("workload/workload"));
        let mut new = Self::empty(
            &self.quelea.with_file_name(""),
            &workload,
            &format!("'{dir}/nas', '{dir}/witness'"),
            NODES,
        )?;
        new.must(&format!("image push {dir}/restic --tag restic"))?;
        let line = format!(
            "backup recover {dir}/nas/backups --password-file value --image restic --drill -d"
        );
        let reply = new.spawn(&line)?.finish()?;
        self.script.push(format!("# On a new flock: quelea {line}"));
        self.note_reply(&reply);
        Ok((new, reply))
    }

    fn empty(binaries: &Path, workload: &Path, grants: &str, nodes: u32) -> Result<Self> {
        let name =
            format!("drill{}-{}", std::process::id(), SERIAL.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(format!("quelea-{name}"));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let mut flock = Self {
            quelea: binaries.join("quelea"),
            name,
            dir,
            on: (1..=nodes).map(|number| format!("n{number}")).collect(),
            off: BTreeSet::new(),
            script: Vec::new(),
            files: BTreeMap::new(),
        };
        flock
            .shell("mkdir -m 755 nas witness workload bad a b && echo x >value && cp value bad")?;
        fs::copy(workload, flock.dir.join("workload/workload"))
            .with_context(|| format!("cannot copy {}", workload.display()))?;
        flock.script.push(r#"cp "$(command -v drill-workload)" workload/workload"#.into());
        flock.shell(&format!(r#"echo "host_paths = [{grants}]" >grants.toml"#))?;
        // In the host's network, a dev flock would take the ports that its apps publish.
        let dev =
            format!("quelea dev --detach --nodes {nodes} --second-copies --grants grants.toml");
        flock.shell(&format!("unshare -n sh -c 'ip link set lo up && {dev}'"))?;
        Ok(flock)
    }

    pub(crate) fn push_images(&mut self) -> Result<()> {
        for image in ["workload", "bad"]
            .into_iter()
            .chain(self.dir.join("restic").exists().then_some("restic"))
        {
            self.must(&format!("--node {} image push ./{image} --tag {image}", self.on[0]))?;
        }
        Ok(())
    }

    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).stdin(Stdio::null()).env_clear();
        let mut path = self.quelea.with_file_name("").into_os_string();
        path.push(":/usr/sbin:/sbin:");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        command.env("PATH", path).env("HOME", &self.dir);
        command.env("QUELEA_DEV", &self.name).env("WITNESS", self.dir.join("witness"));
        command.env("QUELEA_PULL", "never").env("QUELEA_DETAILED_EXITCODE", "1");
        command
    }

    /// Starts `quelea` without a note in the script.
    pub(crate) fn spawn(&self, line: &str) -> Result<Process> {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let outputs = ["out", "err"].map(|stream| self.dir.join(format!("{serial}.{stream}")));
        let mut command = self.command(&self.quelea);
        command.stdout(File::create(&outputs[0])?).stderr(File::create(&outputs[1])?);
        let child = command.args(line.split(' ')).spawn();
        let child = child.with_context(|| format!("cannot run {}", self.quelea.display()))?;
        Ok(Process { child, outputs, started: Instant::now() })
    }

    /// Runs a command that changes nothing.
    pub(crate) fn ask(&self, node: &str, line: &str) -> Result<Reply> {
        self.spawn(&format!("--node {node} {line}"))?.finish()
    }

    /// Runs a command of the set-up, and returns its output.
    fn must(&mut self, line: &str) -> Result<String> {
        self.script.push(format!("quelea {line}"));
        let reply = self.spawn(line)?.finish()?;
        ensure!(reply.is_ok(), "`quelea {line}` failed: {}", reply.stderr);
        Ok(reply.stdout)
    }

    pub(crate) fn shell(&mut self, line: &str) -> Result<()> {
        self.script.push(line.into());
        let output = self.command(Path::new("sh")).args(["-uc", line]).output()?;
        ensure!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    pub(crate) fn note_reply(&mut self, reply: &Reply) {
        let lines = Vec::from_iter(reply.stderr.lines());
        let last = &lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..];
        self.script.extend(last.iter().map(|line| format!("#   {line}")));
        let end = reply.code.map_or("a signal".into(), |code| format!("exit code {code}"));
        self.script.push(format!("#   ({end} after {:.1} s)", reply.took.as_secs_f64()));
    }

    /// Deletes the written files that are not to be kept.
    pub(crate) fn retain_files(&mut self, keeps: impl Fn(&str) -> bool) -> Result<()> {
        let gone = Vec::from_iter(self.files.keys().filter(|path| !keeps(path)).cloned());
        self.files.retain(|path, _| keeps(path));
        gone.iter().try_for_each(|path| self.shell(&format!("rm {path}")))
    }

    /// Writes a file, with `${WITNESS}` replaced.
    pub(crate) fn write(&mut self, path: &str, text: &str) -> Result<()> {
        if let Some((dir, _)) = path.rsplit_once('/').filter(|it| !self.dir.join(it.0).exists()) {
            self.shell(&format!("mkdir -p {dir}"))?;
        }
        if self.files.insert(path.into(), text.into()).as_deref() != Some(text) {
            self.script.push(match text.trim().parse::<u32>() {
                Ok(number) => format!("echo {number} >{path}"),
                Err(_) => format!("cat >{path} <<END\n{}END", text.replace('`', "\\`")),
            });
            let witness = self.dir.join("witness").display().to_string();
            fs::write(self.dir.join(path), text.replace("${WITNESS}", &witness))?;
        }
        Ok(())
    }

    pub(crate) fn power_off(&mut self, node: &str) -> Result<()> {
        self.on.retain(|other| other != node);
        self.off.insert(node.into());
        self.must(&format!("dev kill {node}")).map(drop)
    }

    pub(crate) fn power_on(&mut self) -> Result<()> {
        for node in std::mem::take(&mut self.off) {
            self.must(&format!("dev start {node}"))?;
            self.on.push(node);
        }
        Ok(())
    }

    pub(crate) fn wipe(&mut self, node: &str) -> Result<()> {
        self.shell(&format!(r#"rm -r "/var/lib/quelea-dev/$QUELEA_DEV/{node}""#))
    }

    /// The node gets a new link when it starts again.
    pub(crate) fn cut_link(&mut self, node: &str) -> Result<()> {
        self.set_link(node, "nomaster")
    }

    pub(crate) fn restore_link(&mut self, node: &str) -> Result<()> {
        self.set_link(node, "master flock0")
    }

    fn set_link(&mut self, node: &str, setting: &str) -> Result<()> {
        let supervisor = r#""$(cat "/run/quelea-dev/$QUELEA_DEV/supervisor.pid")""#;
        self.shell(&format!("nsenter -n -t {supervisor} ip link set {node} {setting}"))
    }

    /// The nodes of a rack that have power.
    pub(crate) fn nodes_of(&self, rack: u32) -> Vec<String> {
        self.on.iter().filter(|node| rack_of(node) == rack).cloned().collect()
    }

    pub(crate) fn add_node(&mut self) -> Result<()> {
        let name = self.must("dev add")?;
        self.on.push(name.trim().into());
        Ok(())
    }

    /// Gives a release whose client has gone the time for its steps. Until the first, the project
    /// looks as if it were at rest.
    pub(crate) fn await_steps(&self) {
        let socket = format!("/run/quelea-dev/{}/nodes/{}/run/api.sock", self.name, self.on[0]);
        let releases = || {
            let mut stream = UnixStream::connect(&socket)?;
            stream.set_read_timeout(Some(STEPS_TIME_MAX))?;
            stream.write_all(b"GET /v1/releases/shop HTTP/1.0\r\n\r\n")?;
            io::read_to_string(stream)
        };
        let start = Instant::now();
        while start.elapsed() < STEPS_TIME_MAX
            && releases().is_ok_and(|it| it.contains("\"applying\""))
        {
            sleep(Duration::from_millis(100));
        }
    }

    /// Whether these binaries have a command.
    pub(crate) fn knows(&self, command: &str) -> Result<bool> {
        Ok(self.spawn(&format!("{command} --help"))?.finish()?.is_ok())
    }
}

impl Drop for Flock {
    fn drop(&mut self) {
        if let Err(error) = self.must("dev stop") {
            eprintln!("the dev flock {} may be left: {error:#}", self.name);
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
