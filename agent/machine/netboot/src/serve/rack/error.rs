//! Mistakes in `rack.toml`.

use std::net::IpAddr;

use abi::boot::InvalidWish;
use records::LabelError;

use super::{JOIN_MAX, LABELS_MAX, MACHINES_MAX, WORD_BYTES_MAX};

/// Why a `rack.toml` is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RackError {
    /// The file has only white space.
    #[error("the file is empty")]
    Empty,
    /// The text is not TOML, or has an unknown key or a value of the wrong type. The report has
    /// the line, the column and a hint.
    #[error("{report}")]
    Toml { report: String },
    /// There are more than [`MACHINES_MAX`] entries.
    #[error("the file lists {count} machines; the limit is {}", MACHINES_MAX)]
    TooManyMachines { count: usize },
    /// `[defaults]` has a mistake.
    #[error("[defaults] {0}")]
    Defaults(MachineError),
    /// The entry with this `mac` has a mistake.
    #[error("machine {mac:?}: {error}")]
    Machine { mac: String, error: MachineError },
}

/// A mistake in one machine's settings.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MachineError {
    /// `mac` does not have six parts.
    #[error("`mac` must have six bytes, such as 52:54:00:12:34:56 or 52:54:00:13:*:*")]
    MacLength,
    /// A part of `mac` is neither a byte nor a wildcard.
    #[error("invalid byte {part:?} in `mac`: expected two hex digits or *")]
    MacByte { part: String },
    /// An earlier entry has the same `mac`.
    #[error("the MAC address is listed twice")]
    DuplicateMac,
    /// An earlier entry has the same `name`.
    #[error("another machine is named {name:?}")]
    DuplicateName { name: String },
    /// An earlier entry has the same `address`.
    #[error("another machine has the address {address}")]
    DuplicateAddress { address: IpAddr },
    /// All machines of a pattern would get one name.
    #[error(
        "a `mac` with wildcards needs a different name for each machine: use {{mac6}} in `name`"
    )]
    SharedName,
    /// All machines of a pattern would get one address.
    #[error("a `mac` with wildcards cannot have a fixed `address` or `addresses`")]
    SharedAddress,
    /// `name` is not a valid node name.
    #[error(
        "invalid node name {name:?}: use 1 to {} of a-z, 0-9 and -, with no - at either end",
        WORD_BYTES_MAX
    )]
    Name { name: String },
    /// There are more than [`LABELS_MAX`] labels, with those of `[defaults]`.
    #[error("the machine has {count} labels; the limit is {}", LABELS_MAX)]
    TooManyLabels { count: usize },
    /// A label's key or value is empty or too long.
    #[error("label {text:?} must have 1 to {} bytes", WORD_BYTES_MAX)]
    LabelLength { text: String },
    /// No expression can refer to a label, or it is a misplaced setting.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// `state` is not a value of `quelea.state`.
    #[error("state = {state:?}: {error}")]
    State { state: String, error: InvalidWish },
    /// Such a machine would not find its own installation.
    #[error("`install` cannot be combined with state = \"memory\"")]
    InstallInMemory,
    #[error(
        "invalid pool {class:?}: it needs a class of a-z, 0-9 and `-`, and one or two disks that \
         neither `install` nor another pool names"
    )]
    Pool { class: String },
    /// `network` has a mistake.
    #[error("line {line}: {what}")]
    Network { line: usize, what: String },
    /// The kernel arguments would break the iPXE script.
    #[error("`cmdline` and `state` must be one line without $ characters")]
    Cmdline,
    /// `join` has more than [`JOIN_MAX`] entries.
    #[error("`join` has {count} entries; the limit is {}", JOIN_MAX)]
    TooManySeeds { count: usize },
    /// An entry of `join` is not an address.
    #[error("`join`: {text:?} is not an address such as 10.0.0.11 or 10.0.0.11:7400")]
    Seed { text: String },
}
