//! Power and boot device by IPMI 2.0 over LAN, through `ipmitool`.

use std::io;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::address::{IPMI_PORT, authority};
use crate::error::{BOOT, READ, SWITCH};
use crate::{Access, BootDevice, Error, Options, Power};

/// The cipher suites with SHA-256 and with SHA-1. Left to choose, `ipmitool` asks the BMC, and
/// waits ten seconds at each start for one that ignores the question.
const CIPHER_SUITES: [&str; 2] = ["17", "3"];
/// Of the boot flags' first byte: they are valid, and `efiboot`. Without the bit `persistent` they
/// apply once (IPMI 2.0, table 28-14, parameter 5).
const VALID_EFI_ONCE: &str = "0xa0";
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Ipmi {
    host: String,
    port: u16,
    cipher_suite: &'static str,
    access: Box<Access>,
    options: Options,
}

impl Ipmi {
    pub(crate) async fn connect(
        host: &str,
        port: u16,
        access: &Access,
        options: &Options,
    ) -> Result<(Self, Power), Error> {
        let [cipher_suite, older] = CIPHER_SUITES;
        let (access, options) = (Box::new(access.clone()), options.clone());
        let mut ipmi = Self { host: host.into(), port, cipher_suite, access, options };
        let mut power = ipmi.power().await;
        // BMCs refuse a suite in many ways, but all before the login.
        if let Err(Error::Ipmitool { .. }) = power {
            ipmi.cipher_suite = older;
            power = ipmi.power().await;
        }
        Ok((ipmi, power?))
    }

    pub(crate) async fn power(&self) -> Result<Power, Error> {
        let output = self.run(READ, &["chassis", "power", "status"]).await?;
        match output.lines().find_map(|line| line.trim().strip_prefix("Chassis Power is ")) {
            Some("on") => Ok(Power::On),
            Some("off") => Ok(Power::Off),
            _ => Err(self.failure(READ, &output)),
        }
    }

    pub(crate) async fn switch(&self, power: Power) -> Result<(), Error> {
        self.run(SWITCH, &["chassis", "power", power.as_str()]).await.map(drop)
    }

    /// Sends Set System Boot Options as bytes, because the versions of `ipmitool` differ in how
    /// `chassis bootdev` combines a device with options.
    pub(crate) async fn boot_once(&self, device: BootDevice) -> Result<(), Error> {
        let device = if device == BootDevice::Network { "0x04" } else { "0x08" };
        let request = ["raw", "0x00", "0x08", "0x05", VALID_EFI_ONCE, device, "0", "0", "0"];
        self.run(BOOT, &request).await.map(drop)
    }

    fn name(&self) -> String {
        authority(&self.host, self.port, IPMI_PORT)
    }

    /// Returns the standard output.
    async fn run(&self, action: &'static str, request: &[&str]) -> Result<String, Error> {
        let after = self.options.timeout;
        // A silent BMC costs four such waits, and one request takes about ten packets.
        let packet_timeout_s = (after.as_secs() / 20).clamp(1, 60).to_string();
        let mut command = Command::new(&self.options.ipmitool);
        // Only with -v does it tell a wrong password from a silent BMC.
        command.args(["-v", "-I", "lanplus", "-H", &self.host, "-p", &self.port.to_string()]);
        command.args(["-C", self.cipher_suite, "-N", &packet_timeout_s, "-R", "2"]);
        command.args(["-L", "OPERATOR", "-U", &self.access.user, "-E"]).args(request);
        // Every user can read a command line, but only its owner a process's environment.
        command.env("IPMITOOL_PASSWORD", self.access.password.expose()).env("LC_ALL", "C");
        let output = output_within(command, after)
            .await
            .map_err(|error| Error::NoIpmitool { error })?
            .ok_or_else(|| Error::Timeout { bmc: self.name(), action, after })?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(self.failure(action, &String::from_utf8_lossy(&output.stderr))),
        }
    }

    fn failure(&self, action: &'static str, output: &str) -> Error {
        let (bmc, user) = (self.name(), self.access.user.clone());
        let cause = cause(output);
        let says = |texts: &[&str]| texts.iter().any(|text| cause.contains(text));
        if says(&["RAKP 2 HMAC is invalid", "unauthorized name"]) {
            Error::Login { bmc, user }
        } else if says(&["unauthorized role", "Insufficient privilege", "OPERATOR failed"]) {
            Error::Privilege { bmc, user, action }
        } else if says(&["Get Auth Capabilities error"]) && !says(&["Address lookup"]) {
            Error::NoIpmi { bmc }
        } else {
            Error::Ipmitool { bmc, action, message: self.access.password.redact(&cause) }
        }
    }
}

/// Returns `None` if the program had to be killed. Its few lines of output fit into the pipes.
///
/// It polls, because tokio's feature `process` would also grow a `quelead` of the same build.
async fn output_within(mut command: Command, timeout: Duration) -> io::Result<Option<Output>> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (mut child, start) = (command.spawn()?, Instant::now());
    while child.try_wait()?.is_none() {
        if start.elapsed() >= timeout {
            child.kill()?;
            return child.wait().map(|_| None);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    child.wait_with_output().map(Some)
}

/// Drops what `ipmitool -v` prints while it probes a BMC that works.
fn cause(output: &str) -> String {
    const NOISE: [&str; 7] =
        ["IANA", "Running Get", "Invalid completion", "Discovered IPMB", "HPM", "PICMG", "VSO"];
    let lines = output.lines().map(str::trim).filter(|line| !line.is_empty());
    let lines = lines.filter(|line| !NOISE.iter().any(|noise| line.contains(noise)));
    Vec::from_iter(lines).join("; ")
}
