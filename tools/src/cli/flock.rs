//! Arguments of `quelea flock`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{Doctor, Monitor, Net, Operator, QuotaAction, RackAction, Restore};

/// `quelea flock`.
#[derive(Subcommand, Debug)]
pub enum FlockAction {
    /// Check machines for problems and suggest fixes
    Doctor(Doctor),
    /// Configure log forwarding, alerts and the heartbeat
    ///
    /// Without options, prints the settings. An empty value turns a destination off.
    Monitor(Monitor),
    /// Show the audit log of all nodes
    ///
    /// Lists who changed what, when and from where.
    Audit {
        /// Stream new entries until interrupted
        #[arg(short, long)]
        follow: bool,
    },
    /// Manage operators and their permissions
    #[command(subcommand)]
    Operator(Operator),
    /// Limit what a namespace may reserve
    #[command(subcommand)]
    Quota(QuotaAction),
    /// Rotate the gossip key; export or recover the operator's keys
    #[command(subcommand)]
    Key(KeyAction),
    /// Inspect the pod network, DNS and network policies
    #[command(subcommand)]
    Net(Net),
    /// Show or change the rack.toml of running nodes
    #[command(subcommand)]
    Rack(RackAction),
    /// Move a few replicas to spread apps and even out the load
    ///
    /// Shows the moves and asks first. Each replacement is ready before its pod stops, as far as
    /// the app's `[update]` allows. Replicas with volumes stay: see `quelea volume move`.
    Rebalance(Rebalance),
    /// Create a flock's certificate authority, gossip key and first operator key
    Init {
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
    /// Restore what `quelea backup DIR` wrote onto new machines
    ///
    /// Run it twice: with --out to create the keys of the new flock, then without it, once that
    /// flock is running, to restore everything else.
    Restore(Restore),
}

/// `quelea flock key`.
#[derive(Subcommand, Debug)]
pub enum KeyAction {
    /// List the keys of each node
    Ls,
    /// Rotate the gossip key without downtime; run it again to resume after an interruption
    Rotate(Rotate),
    /// Write a recovery file, to store away from this computer
    ///
    /// Whoever has it controls the flock. It stays valid when nodes are added and keys are rotated.
    Export {
        /// The file to create
        file: PathBuf,
    },
    /// Get the flock's keys back from a recovery file, while its apps keep running
    ///
    /// Give --node NAME@ADDRESS unless a node that the file lists still answers.
    Recover {
        /// A recovery file, or a directory that `quelea backup DIR` has written
        file: PathBuf,
        /// Directory for the keys [default: ~/.config/quelea/NAME]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
}

/// `quelea flock key rotate`.
#[derive(Args, Debug)]
pub struct Rotate {
    /// Withhold the new key from this node and revoke its certificate (repeatable)
    #[arg(long, value_name = "NODE")]
    pub evict: Vec<String>,
    /// Skip a node that is down; it will need new credentials (repeatable)
    #[arg(long, value_name = "NODE")]
    pub without: Vec<String>,
}

/// `quelea flock rebalance`.
#[derive(Args, Debug)]
pub struct Rebalance {
    /// Also move replicas with their volumes, where that spreads their app better
    #[arg(long)]
    pub volumes: bool,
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
