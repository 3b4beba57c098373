//! Arguments of the commands for nodes and their keys.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::spellings::InvalidValue;

/// `quelea init`.
#[derive(Subcommand, Debug)]
pub enum Init {
    /// Create a flock's certificate authority, gossip key and first operator key
    Flock {
        /// Directory for the bundle; keep it safe, its keys control the whole flock
        dir: PathBuf,
        /// Name of the flock
        #[arg(long, default_value = "flock")]
        name: String,
        /// Name of the first operator
        #[arg(long, default_value = "operator")]
        operator: String,
        /// Private address range for pods and services, /10 to /16 [default: one that no route of
        /// this machine uses]
        ///
        /// The range cannot be changed later. It must not overlap a network that the nodes need to
        /// reach.
        #[arg(long, value_name = "RANGE")]
        pods: Option<String>,
    },
    /// Create the credentials of one node
    Node {
        /// Node name
        name: String,
        /// Directory for the credentials (/etc/quelea on the node)
        #[arg(long)]
        out: PathBuf,
        /// Label to certify in the node's key record, for `secret set --to KEY=VALUE` (repeatable)
        #[arg(long = "label", value_name = "KEY=VALUE")]
        labels: Vec<String>,
    },
}

/// `quelea drain`.
#[derive(Args, Debug)]
pub struct Drain {
    /// Node name
    #[arg(value_name = "NODE")]
    pub target: String,
    /// Do not wait for the pods to move
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait; the drain continues after a timeout
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea reboot`, `quelea poweroff`.
#[derive(Args, Debug)]
pub struct Power {
    /// Node name
    #[arg(value_name = "NODE")]
    pub target: String,
    /// Wait until the node has left and, for a reboot, until it is back
    #[arg(short, long)]
    pub wait: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea upgrade`.
#[derive(Args, Debug)]
pub struct Upgrade {
    /// Node name
    #[arg(value_name = "NODE", required_unless_present = "all")]
    pub target: Option<String>,
    /// Upgrade all nodes, one at a time while the flock is healthy. Without --boot: those installed
    /// by `quelea up`, to the quelead next to this quelea
    #[arg(long, conflicts_with_all = ["target", "kernel", "initramfs"])]
    pub all: bool,
    /// The boot directory to upgrade to, made by `quelea boot build`; repeat it for a second
    /// architecture
    #[arg(long, value_name = "DIR", conflicts_with_all = ["kernel", "initramfs"])]
    pub boot: Vec<PathBuf>,
    /// Instead, a kernel image to run until the next reboot
    #[arg(long, value_name = "FILE", required_unless_present_any = ["all", "boot"])]
    pub kernel: Option<PathBuf>,
    /// The initramfs for --kernel
    #[arg(long, value_name = "FILE", required_unless_present_any = ["all", "boot"])]
    pub initramfs: Option<PathBuf>,
    /// Kernel command line [default: the current one]
    #[arg(long, value_name = "WORDS")]
    pub cmdline: Option<String>,
    /// Roll back to the previous kernel unless the node is healthy after this time; 0 disables the
    /// rollback
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = trial)]
    pub trial: u32,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea adopt`.
#[derive(Args, Debug)]
pub struct Adopt {
    /// Current name from `quelea nodes`, or with --fingerprint the machine's address
    #[arg(value_name = "NODE|ADDRESS")]
    pub target: String,
    /// Fingerprint from the console of an unconfigured machine; credentials are sent only if its
    /// key matches
    #[arg(long, value_name = "DIGITS")]
    pub fingerprint: Option<String>,
    /// Additional seed node for the machine to join (repeatable)
    #[arg(long, value_name = "ADDRESS", requires = "fingerprint")]
    pub join: Vec<String>,
    /// Connect to the machine directly instead of through a node
    #[arg(long, requires = "fingerprint")]
    pub here: bool,
    /// New name of the node
    #[arg(long)]
    pub name: String,
    /// Node label (repeatable)
    #[arg(short, long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea strangers`.
#[derive(Args, Debug)]
pub struct Strangers {
    /// Search this machine's local networks instead of the node's
    #[arg(long)]
    pub here: bool,
}

/// `quelea keys`.
#[derive(Subcommand, Debug)]
pub enum Keys {
    /// Rotate the gossip key without downtime; run it again to resume after an interruption
    Rotate(Rotate),
}

/// `quelea keys rotate`.
#[derive(Args, Debug)]
pub struct Rotate {
    /// Withhold the new key from this node and revoke its certificate (repeatable)
    #[arg(long, value_name = "NODE")]
    pub evict: Vec<String>,
    /// Skip a node that is down; it will need new credentials (repeatable)
    #[arg(long, value_name = "NODE")]
    pub without: Vec<String>,
}

fn trial(text: &str) -> Result<u32, InvalidValue> {
    let seconds = super::spellings::seconds(text)?;
    u32::try_from(seconds).map_err(|_| InvalidValue::Trial(seconds))
}

/// `quelea rebalance`.
#[derive(Args, Debug)]
pub struct Rebalance {
    /// Only show the moves
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, conflicts_with = "dry_run")]
    pub yes: bool,
    /// How long one move may take
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}
