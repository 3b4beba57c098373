//! Why a BMC did not do what it was asked.

use std::io;
use std::time::Duration;

use crate::{Fingerprint, Power};

/// `bmc` is a host, with its port unless that is the usual one. Only `Timeout`, `Interrupted`,
/// `Ipmitool` and `Unchanged` may follow a request that still takes effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The name has no address, or the HTTPS port accepts no connection.
    #[error("cannot connect to {bmc} by HTTPS: {error}")]
    Connect { bmc: String, error: io::Error },
    /// The port has no TLS, or only outdated versions, ciphers or keys.
    #[error(
        "TLS handshake with {bmc} failed: {error}; update the BMC's firmware or certificate, or \
         write its address as ipmi://HOST"
    )]
    Handshake { bmc: String, error: io::Error },
    /// No trusted CA vouches for the certificate, and none is pinned. The password was not sent.
    #[error(
        "TLS certificate of {bmc} is not trusted; compare its SHA-256 fingerprint with the one \
         that the BMC shows, and add fingerprint = \"{found}\" to its [[machine]]"
    )]
    UnknownCertificate { bmc: String, found: Fingerprint },
    /// The certificate is not the pinned one. The password was not sent.
    #[error(
        "TLS certificate of {bmc} has changed, or another host answers there; if the BMC has a \
         new certificate, set fingerprint = \"{found}\" in its [[machine]]"
    )]
    ChangedCertificate { bmc: String, found: Fingerprint },
    /// The web server has no Redfish service.
    #[error("{bmc} has no Redfish service")]
    NoRedfish { bmc: String },
    /// Nothing answers on the UDP port of IPMI.
    #[error(
        "{bmc} does not answer IPMI; check its address and that IPMI over LAN is enabled, or give \
         a slow BMC a longer --timeout"
    )]
    NoIpmi { bmc: String },
    /// A bare host can be used by neither protocol.
    #[error("{redfish}; and {ipmi}")]
    NoProtocol { redfish: Box<Error>, ipmi: Box<Error> },
    /// The user is unknown, or the password is wrong.
    #[error("{bmc} refuses the login of user {user}: wrong `user` or `password`")]
    Login { bmc: String, user: String },
    /// The user lacks a privilege.
    #[error("{bmc} does not let user {user} {action}; give that user the role Operator")]
    Privilege { bmc: String, user: String, action: &'static str },
    /// The service manages several machines, or none.
    #[error(
        "{bmc} manages {} systems, not one; end its address with one of them: {}",
        systems.len(),
        systems.join(", ")
    )]
    Systems { bmc: String, systems: Vec<String> },
    /// The service has answered with an error.
    #[error("{bmc} refuses to {action}: {message} (HTTP {status})")]
    Refusal { bmc: String, action: &'static str, status: u16, message: String },
    /// The answer lacks something that the standard requires, or leads to another host.
    #[error("the answer of {bmc} has no valid {field}; try its address as ipmi://HOST")]
    Answer { bmc: String, field: &'static str },
    /// The connection failed during a request.
    #[error("the connection to {bmc} failed: {error}; repeat the command")]
    Interrupted { bmc: String, error: Box<dyn std::error::Error + Send + Sync> },
    /// The BMC did not answer in time.
    #[error(
        "{bmc} has not answered a request to {action} within {} s; give a longer --timeout",
        after.as_secs()
    )]
    Timeout { bmc: String, action: &'static str, after: Duration },
    /// `ipmitool` cannot be started.
    #[error("cannot run ipmitool, which IPMI needs: {error}; install the package ipmitool")]
    NoIpmitool { error: io::Error },
    /// `ipmitool` has failed for a reason that it alone can tell.
    #[error("ipmitool cannot {action} at {bmc}: {message}")]
    Ipmitool { bmc: String, action: &'static str, message: String },
    /// The BMC has accepted the request, but reports the former state.
    #[error(
        "the BMC has accepted the request, but the machine is not {} after {} s; see the BMC's \
         event log, or give a longer --timeout",
        wanted.as_str(),
        after.as_secs()
    )]
    Unchanged { wanted: Power, after: Duration },
}

/// The values of `action`.
pub(crate) const READ: &str = "read the power state";
pub(crate) const SWITCH: &str = "switch the power";
pub(crate) const BOOT: &str = "set the boot device";
