//! Runs the system's `ssh`, with the user's configuration, agent and known hosts. All commands for
//! a machine share one connection.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow, bail};
use setup::service::facts::Facts;

/// The exit code with which `ssh` reports its own failure, as opposed to the remote command's.
const SSH_FAILED: i32 = 255;
/// Prints the user, the connection's addresses, and whether root is available without a password.
const LOGIN: &str = include_str!("ssh/login.sh");
/// Marks the start of a script's output, because a login shell may print a greeting first.
const MARK: &str = "--- quelea\n";

/// A private directory for the control sockets.
pub struct Sockets(PathBuf);

impl Sockets {
    /// # Errors
    /// The temporary directory cannot be created.
    pub fn new() -> Result<Self> {
        let mut id = [0; 6];
        identity::random(&mut id)?;
        // A socket's path has at most 107 bytes, and `ssh` adds 17 for a while.
        let dir = std::env::temp_dir().join(format!("quelea-{}", identity::hex::encode(&id)));
        identity::make_private_dir(&dir)?;
        Ok(Self(dir))
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        let _ = fstree::remove(&self.0);
    }
}

/// A file to write on a machine.
pub struct File<'a> {
    pub path: &'a str,
    pub mode: u32,
    pub bytes: &'a [u8],
}

/// A connection to a machine.
pub struct Ssh {
    /// As the operator named it.
    pub host: String,
    /// Its address on the network that the connection came through.
    pub address: String,
    socket: PathBuf,
    /// The prefix that runs a command as root.
    sudo: &'static str,
}

impl Ssh {
    /// Connects, and finds out how to be root there.
    ///
    /// # Errors
    /// The login fails or cannot become root; the message suggests a fix.
    pub fn open(sockets: &Sockets, number: usize, host: &str) -> Result<Self> {
        let socket = sockets.0.join(number.to_string());
        let mut ssh = Self { host: host.into(), address: String::new(), socket, sudo: "" };
        let text = ssh.script(LOGIN)?;
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        // "client port server port", see ssh(1).
        let connection = field("connection=").unwrap_or_default();
        ssh.address = connection.split(' ').nth(2).unwrap_or_default().to_owned();
        ssh.sudo = sudo(field("user=").unwrap_or("USER"), field("root=").unwrap_or_default())?;
        Ok(ssh)
    }

    /// Runs a script as root and returns its output.
    ///
    /// # Errors
    /// The connection or the script fails; the message ends with its stderr.
    pub fn script(&self, script: &str) -> Result<String> {
        let text = self.run("sh -s", script.as_bytes())?;
        let after = text.split_once(MARK).map(|(_, after)| after.to_owned());
        after.with_context(|| format!("unexpected output from the remote shell: {:?}", text.trim()))
    }

    /// Collects the machine's facts.
    ///
    /// # Errors
    /// As [`Ssh::script`].
    pub fn facts(&self) -> Result<Facts> {
        let began_s = now_s();
        let output = self.script(&setup::service::facts_script())?;
        Ok(Facts::parse(&output).read_during(began_s..=now_s()))
    }

    /// Writes files. Once all have arrived, each is renamed into place, in this order.
    ///
    /// # Errors
    /// The transfer or a rename fails.
    pub fn install(&self, files: &[File<'_>]) -> Result<()> {
        let mut archive = tar::Builder::new(Vec::new());
        let (mut hashes, mut moves) = (String::new(), String::new());
        for File { path, mode, bytes } in files {
            let mut header = tar::Header::new_gnu();
            header.set_mode(*mode);
            header.set_size(bytes.len() as u64);
            let name = format!("{}.new", path.trim_start_matches('/'));
            archive.append_data(&mut header, name, *bytes)?;
            let _ = write!(hashes, "{}  {path}.new\\n", sha256(bytes));
            let _ = write!(moves, "mv -f {path}.new {path}; ");
        }
        // The hashes catch a broken connection: `tar` may not notice a truncated archive.
        let command = format!(
            "sh -c 'set -e; umask 022; test -d /etc/quelea || mkdir -m 700 /etc/quelea; \
             tar -xpof - -C /; printf \"{hashes}\" | sha256sum -c >/dev/null 2>&1 || {{ echo \"the transfer is incomplete\" >&2; exit 1; }}; \
             {moves}'"
        );
        self.run(&command, &archive.into_inner()?)
            .context("cannot copy files to the machine over SSH")?;
        Ok(())
    }

    /// Runs a command as root and returns its output.
    pub fn run(&self, command: &str, input: &[u8]) -> Result<String> {
        let output = self.spawn(command, input);
        let output =
            output.context("cannot run `ssh`; install it with `apt-get install openssh-client`")?;
        let text = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Some(SSH_FAILED) => Err(anyhow!("{}", refused(&self.host, &text))),
            // A cloud image names the right user on standard output.
            _ if text.trim().is_empty() => {
                bail!("{}", last_lines(&String::from_utf8_lossy(&output.stdout)))
            }
            _ => bail!("{}", last_lines(&text)),
        }
    }

    /// The local process that runs a command there as root.
    pub fn command(&self, command: &str) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args(["-T", "-o", "RemoteCommand=none"])
            .args(["-o", "ControlMaster=auto", "-o", "ControlPersist=60"])
            .args(["-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=10", "-o"])
            .arg(self.control_path())
            .args(["--", &self.host, &format!("{}{command}", self.sudo)]);
        ssh
    }

    fn spawn(&self, command: &str, input: &[u8]) -> std::io::Result<Output> {
        let mut child = self
            .command(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let stdin = child.stdin.take();
        std::thread::scope(|scope| {
            // A write error can be ignored: a command that exits early explains why on stderr.
            scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
            child.wait_with_output()
        })
    }

    fn control_path(&self) -> OsString {
        let mut option = OsString::from("ControlPath=");
        option.push(&self.socket);
        option
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _ = Command::new("ssh")
            .arg("-o")
            .arg(self.control_path())
            .args(["-O", "exit", "--", &self.host])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
    }
}

/// The prefix that makes `user` root, from the output of `login.sh`.
fn sudo(user: &str, root: &str) -> Result<&'static str> {
    match root {
        "yes" => Ok(""),
        "sudo" => Ok("sudo -n "),
        reason if reason.contains("not found") => {
            bail!("the SSH user {user} is not root, and there is no `sudo`: log in as root")
        }
        reason => bail!(
            "the SSH user {user} is not root and cannot use `sudo` without a password ({reason}): log in as root, or add the line \
             `{user} ALL=(ALL) NOPASSWD: ALL` in /etc/sudoers.d/quelea"
        ),
    }
}

/// The name or address by which `ssh` reaches a host: `HostName` of its configuration.
pub fn hostname(host: &str) -> Option<String> {
    let output = Command::new("ssh").args(["-G", "--", host]).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
}

pub fn sha256(bytes: &[u8]) -> String {
    identity::hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}

/// Explains a failure of `ssh` and suggests a fix.
fn refused(host: &str, text: &str) -> String {
    let hints = [
        (
            "IDENTIFICATION HAS CHANGED",
            "the host key has changed: a different machine has this address, or it was reinstalled; after a reinstallation, remove the old key with `ssh-keygen -R`",
        ),
        ("Host key verification failed", "log in once by hand and verify the host key"),
        (
            "Too many authentication failures",
            "select the right key with `IdentityFile` and `IdentitiesOnly yes` in ~/.ssh/config",
        ),
        ("Permission denied", "install your public key with `ssh-copy-id`"),
        ("Could not resolve", "check the host name"),
        ("Connection refused", "check that sshd is running on that port"),
        ("timed out", "check that the machine is on and its SSH port is open"),
        ("No route to host", "check that the machine is on and on this network"),
    ];
    let hint = hints.iter().find(|(pattern, _)| text.contains(pattern)).map(|(_, hint)| *hint);
    let hint = hint.unwrap_or("make that SSH login work, then repeat the command");
    format!("`ssh {host}` fails: {}; {hint}", last_lines(text))
}

/// The last lines of a program's output, joined into one.
fn last_lines(text: &str) -> String {
    const LINES: usize = 3;
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let text = lines[lines.len().saturating_sub(LINES)..].join(" / ");
    if text.is_empty() { "the command printed no error message".into() } else { text }
}

/// The time on this machine, for comparison with a remote clock.
fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_root_gets_a_hint() {
        assert_eq!((sudo("ann", "yes").unwrap(), sudo("ann", "sudo").unwrap()), ("", "sudo -n "));
        let text = |reason: &str| sudo("ann", reason).unwrap_err().to_string();
        assert!(text("sudo: a password is required").contains("`ann ALL=(ALL) NOPASSWD: ALL`"));
        assert!(text("sh: 1: sudo: not found").contains("there is no `sudo`: log in as root"));
    }

    #[test]
    fn ssh_failures_come_with_a_hint() {
        let changed = "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\n…\nHost key verification failed.\n";
        let cases = [
            (changed, "ssh-keygen -R"),
            ("No ED25519 host key is known.\nHost key verification failed.", "by hand"),
            ("root@n1: Permission denied (publickey).", "ssh-copy-id"),
            ("ssh: connect to host n1 port 22: Connection refused", "sshd is running"),
            ("kex_exchange_identification: closed", "make that SSH login work"),
            ("Received disconnect: Too many authentication failures", "IdentitiesOnly"),
            ("", "printed no error message"),
        ];
        for (text, expected) in cases {
            let text = refused("root@n1", text);
            assert!(text.contains(expected) && text.contains("`ssh root@n1`"), "{text}");
        }
    }
}
