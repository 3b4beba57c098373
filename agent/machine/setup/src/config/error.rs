//! Mistakes in `node.toml`.

use quelea_http::ProxyError;
use records::LabelError;

use crate::grants::GrantsError;

/// Why a `node.toml` is refused.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The text is not TOML, or has an unknown key or a value of the wrong type. The report has
    /// the line, the column and a hint.
    #[error("{report}")]
    Toml { report: String },
    /// The configuration cannot be written as TOML.
    #[error("cannot write node.toml: {0}")]
    Encode(toml::ser::Error),
    /// `name` is not a valid node name.
    #[error("invalid node name {name:?}: use 1 to 63 of a-z, 0-9 and -, with no - at either end")]
    Name { name: String },
    /// `address` is a wildcard.
    #[error("`address` must be an address that peers can reach, not 0.0.0.0 or ::")]
    WildcardAddress,
    #[error(
        "`advertise` takes up to {} addresses at which other machines reach this one; remove \
         wildcard, loopback, link-local, broadcast and multicast addresses",
        gossip::ADDRESSES_MAX
    )]
    Advertise,
    #[error("[bgp]: {reason}")]
    Bgp { reason: String },
    /// A label is too long, or there are too many.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// The registry proxy is not an HTTP proxy's address.
    #[error("[registry] proxy: {0}")]
    Proxy(ProxyError),
    /// `capacity.cpu` is out of range.
    #[error("invalid capacity.cpu = {cpu}: expected a number of CPUs above 0 and at most 4096")]
    Cpu { cpu: f64 },
    /// `[grants]` has a mistake.
    #[error(transparent)]
    Grants(#[from] GrantsError),
}

/// An entry of `tiebreakers` that is neither `"gateway"` nor another machine's address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid tiebreaker `{text}` (an address that nodes ping in a network partition): \
    expected \"gateway\" or the IP address of another machine"
)]
pub struct TiebreakerError {
    pub text: String,
}
