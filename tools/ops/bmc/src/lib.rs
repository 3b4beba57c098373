//! Power control of servers through their BMCs, by Redfish or by `ipmitool`.
//!
//! Only `quelea` links this crate, so no node handles a BMC's password. A password goes to a
//! Redfish service only after its certificate has been verified, and to `ipmitool` only in its
//! environment. No error contains it.

mod address;
mod error;
pub mod file;
mod ipmi;
mod password;
mod redfish;
mod tls;

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};

pub use self::address::Address;
pub use self::error::Error;
use self::ipmi::Ipmi;
pub use self::password::Password;
use self::redfish::Redfish;
pub use self::tls::Fingerprint;

/// BMCs are slow, and some refuse a client that asks more often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Where a BMC is, and how to log in.
#[derive(Clone)]
pub struct Access {
    pub address: Address,
    pub user: String,
    pub password: Password,
    /// Without one, a CA of [`Options::trust_store`] must have signed its certificate.
    pub fingerprint: Option<Fingerprint>,
}

/// What applies to all BMCs of a command.
#[derive(Clone, Debug)]
pub struct Options {
    /// For each request, and for each change of the power state.
    pub timeout: Duration,
    pub ipmitool: PathBuf,
    /// The first of these files that holds a certificate has the trusted CAs.
    pub trust_store: Vec<PathBuf>,
}

impl Options {
    /// Uses this machine's `ipmitool` and CAs.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, ipmitool: "ipmitool".into(), trust_store: pki::roots::bundles() }
    }
}

/// A machine's power. One that is between the two states counts as on, because it may be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Power {
    On,
    Off,
}

impl Power {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        if self == Self::On { "on" } else { "off" }
    }
}

/// What a machine boots from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootDevice {
    Network,
    Disk,
}

enum Protocol {
    Redfish(Redfish),
    Ipmi(Ipmi),
}

/// A BMC that has accepted the login.
pub struct Bmc {
    protocol: Protocol,
    timeout: Duration,
}

impl Bmc {
    /// Logs in, and reads the power state. A bare host gets IPMI if it has no Redfish service.
    ///
    /// # Errors
    /// The BMC cannot be used. Nothing was changed.
    pub async fn connect(access: &Access, options: &Options) -> Result<(Self, Power), Error> {
        let ipmi = async |host, port| {
            let (ipmi, power) = Ipmi::connect(host, port, access, options).await?;
            Ok((Protocol::Ipmi(ipmi), power))
        };
        let redfish = async |host, port, system| {
            let (redfish, power) = Redfish::connect(host, port, system, access, options).await?;
            Ok((Protocol::Redfish(redfish), power))
        };
        let found: Result<_, Error> = match &access.address {
            Address::Ipmi { host, port } => ipmi(host, *port).await,
            Address::Redfish { host, port, system } => {
                redfish(host, *port, system.as_deref()).await
            }
            Address::Host(host) => match redfish(host, address::HTTPS_PORT, None).await {
                Err(first) if allows_ipmi(&first, access) => {
                    ipmi(host, address::IPMI_PORT).await.map_err(|second| match second {
                        Error::Login { .. } => second,
                        _ => Error::NoProtocol { redfish: first.into(), ipmi: second.into() },
                    })
                }
                other => other,
            },
        };
        found.map(|(protocol, power)| (Self { protocol, timeout: options.timeout }, power))
    }

    /// `redfish` or `ipmi`.
    #[must_use]
    pub fn protocol(&self) -> &'static str {
        match self.protocol {
            Protocol::Redfish(_) => "redfish",
            Protocol::Ipmi(_) => "ipmi",
        }
    }

    /// # Errors
    /// The BMC does not tell.
    pub async fn power(&self) -> Result<Power, Error> {
        match &self.protocol {
            Protocol::Redfish(redfish) => redfish.power().await,
            Protocol::Ipmi(ipmi) => ipmi.power().await,
        }
    }

    /// Switches the power at once, without a shutdown, and waits until the BMC reports that state.
    ///
    /// # Errors
    /// The BMC refuses, or does not report the state in time. The power may change all the same.
    pub async fn switch(&self, wanted: Power) -> Result<(), Error> {
        // Many BMCs refuse to switch to the state that the machine is in.
        if self.power().await? == wanted {
            return Ok(());
        }
        match &self.protocol {
            Protocol::Redfish(redfish) => redfish.switch(wanted).await?,
            Protocol::Ipmi(ipmi) => ipmi.switch(wanted).await?,
        }
        let start = Instant::now();
        loop {
            // This also keeps a machine off for the second that a cycle needs (IPMI 2.0, 28.3).
            sleep(POLL_INTERVAL).await;
            let is_late = start.elapsed() >= self.timeout;
            match self.power().await {
                Ok(power) if power == wanted => return Ok(()),
                Ok(_) if is_late => return Err(Error::Unchanged { wanted, after: self.timeout }),
                // Further logins could lock the account.
                Err(error) if is_late || matches!(error, Error::Login { .. }) => return Err(error),
                // A BMC that shares the machine's network port loses its link for a moment.
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Chooses the device of the next boot, in UEFI mode. The machine should be off: some BMCs
    /// refuse this while the firmware runs, and IPMI forgets it after a minute.
    ///
    /// # Errors
    /// The BMC refuses.
    pub async fn boot_once(&self, device: BootDevice) -> Result<(), Error> {
        match &self.protocol {
            Protocol::Redfish(redfish) => redfish.boot_once(device).await,
            Protocol::Ipmi(ipmi) => ipmi.boot_once(device).await,
        }
    }
}

/// IPMI lets whoever answers guess the password offline. So it never replaces a service whose
/// certificate is in doubt, or one that is known to exist because its certificate is pinned.
fn allows_ipmi(error: &Error, access: &Access) -> bool {
    match error {
        Error::NoRedfish { .. } => true,
        Error::Connect { .. } | Error::Handshake { .. } => access.fingerprint.is_none(),
        _ => false,
    }
}
