//! Let's Encrypt's test CA Pebble and its DNS server, inside the network namespace of a dev flock.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

pub const DIRECTORY: &str = "https://10.77.0.254:14000/dir";
/// The management API of the DNS server.
pub const DNS_API: &str = "http://10.77.0.254:8055";
const API: &str = "https://10.77.0.254:15000";

/// A child process that is killed on drop.
pub struct Daemon(pub Child);

impl Daemon {
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        child.map(Self).with_context(|| format!("cannot run {command:?}"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A command in the network namespace of the process whose id is in `pid_file`.
pub fn in_netns(pid_file: &Path, program: &str) -> Command {
    let pid = fs::read_to_string(pid_file).unwrap_or_default();
    let mut command = Command::new("nsenter");
    command.args(["-t", pid.trim(), "-n", program]).env("no_proxy", "*");
    command
}

/// Writes `STEM.crt` and `STEM.key`: a self-signed P-256 certificate for `alt_name`.
pub fn self_signed(stem: &Path, alt_name: &str) -> Result<[String; 2]> {
    let files = ["crt", "key"].map(|end| stem.with_extension(end).display().to_string());
    let options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test -addext basicConstraints=CA:FALSE";
    let mut openssl = Command::new("openssl");
    openssl.args(options.split(' ')).args(["-addext", &format!("subjectAltName={alt_name}")]);
    output(openssl.args(["-out", &files[0], "-keyout", &files[1]]))?;
    Ok(files)
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

pub struct Pebble {
    /// The file with the certificate of the directory's own TLS.
    pub directory_ca: String,
    /// The file with the root of the certificates that it issues.
    pub root: String,
    supervisor: PathBuf,
    log: PathBuf,
    _daemons: [Daemon; 2],
}

impl Pebble {
    /// `run_dir` is the flock's, `dir` takes files, and `config` overrides Pebble's settings.
    pub fn start(run_dir: &Path, dir: &Path, config: &[(&str, Value)]) -> Result<Self> {
        let (supervisor, log) = (run_dir.join("supervisor.pid"), dir.join("pebble.log"));
        let [directory_ca, key] = self_signed(&dir.join("pebble"), "IP:10.77.0.254")?;
        let mut settings = json!({
            "listenAddress": ":14000", "managementListenAddress": ":15000",
            "certificate": directory_ca, "privateKey": key, "httpPort": 80, "tlsPort": 443,
        });
        config.iter().for_each(|(name, value)| settings[name] = value.clone());
        fs::write(dir.join("pebble.json"), json!({ "pebble": settings }).to_string())?;
        let mut dns = in_netns(&supervisor, "pebble-challtestsrv");
        dns.args("-defaultIPv4= -defaultIPv6= -http01= -https01= -tlsalpn01=".split(' '));
        let mut ca = in_netns(&supervisor, "pebble");
        ca.args(["-strict", "-dnsserver", "127.0.0.1:8053", "-config"])
            .arg(dir.join("pebble.json"));
        ca.env("PEBBLE_VA_NOSLEEP", "1");
        let _daemons =
            [Daemon::spawn(&mut dns, &dir.join("dns.log"))?, Daemon::spawn(&mut ca, &log)?];
        let root = dir.join("root.pem").display().to_string();
        let pebble = Self { directory_ca, root, supervisor, log, _daemons };
        let start = Instant::now();
        while let Err(error) = pebble
            .curl(&[DIRECTORY])
            .and_then(|_| pebble.curl(&["-o", &pebble.root, &format!("{API}/roots/0")]))
            .and_then(|_| pebble.point("probe.test", "127.0.0.1"))
        {
            let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
            ensure!(
                start.elapsed() < Duration::from_secs(60),
                "Pebble does not start: {error}\n{}",
                ["dns.log", "pebble.log"].map(read).concat()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(pebble)
    }

    /// The arguments of `quelea` that make a flock use this CA.
    #[must_use]
    pub fn settings(&self) -> [&str; 6] {
        ["ingress", "set", "--acme-directory", DIRECTORY, "--acme-ca", &self.directory_ca]
    }

    /// Sets a host's A record.
    pub fn point(&self, host: &str, address: &str) -> Result<()> {
        let record = json!({ "host": host, "addresses": [address] }).to_string();
        let [clear, add] = ["clear-a", "add-a"].map(|call| format!("{DNS_API}/{call}"));
        self.curl(&["-d", &record, &clear, &add]).map(drop)
    }

    pub fn is_revoked(&self, serial: &str) -> Result<bool> {
        Ok(self.curl(&[&format!("{API}/cert-status-by-serial/{serial}")])?.contains("Revoked"))
    }

    /// The serial numbers of all certificates so far.
    #[must_use]
    pub fn issued(&self) -> Vec<String> {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let serials = log.split("Issued certificate serial ").skip(1);
        serials.filter_map(|rest| rest.split(' ').next().map(str::to_owned)).collect()
    }

    /// curl for `https://HOST/` through the node with this number, trusting only this CA.
    #[must_use]
    pub fn browser(&self, host: &str, node: u8) -> Command {
        let mut curl = in_netns(&self.supervisor, "curl");
        curl.args(["-sS", "--max-time", "10", "--cacert", &self.root, "--resolve"]);
        curl.arg(format!("{host}:443:10.77.0.{node}")).arg(format!("https://{host}/"));
        curl
    }

    /// The serial number of the certificate that a node shows; `None` unless it answers 200.
    #[must_use]
    pub fn served(&self, host: &str, node: u8) -> Option<String> {
        let text = output(self.browser(host, node).args(["--fail", "-w", "%{certs}"])).ok()?;
        let serial = text.split_once("Serial Number:")?.1.lines().next()?;
        Some(serial.replace(':', "").to_lowercase())
    }

    fn curl(&self, args: &[&str]) -> Result<String> {
        output(
            in_netns(&self.supervisor, "curl")
                .args(["-fsS", "--cacert", &self.directory_ca])
                .args(args),
        )
    }
}
