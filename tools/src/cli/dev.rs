//! Arguments of `quelea dev`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `quelea dev`.
#[derive(Args, Debug)]
pub struct Dev {
    /// Without a subcommand, the flock is started
    #[command(subcommand)]
    pub action: Option<DevAction>,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=250))]
    pub nodes: u8,
    /// Number of racks [default: one per node, at most 3]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub racks: Option<u8>,
    /// File with the `[grants]` settings of node.toml, applied to every node
    #[arg(long, value_name = "FILE")]
    pub grants: Option<PathBuf>,
    /// Keep each image on two nodes, as in production; both copies use the same disk
    #[arg(long)]
    pub second_copies: bool,
    /// Run in the background once the flock is up
    #[arg(short, long)]
    pub detach: bool,
    /// Use a copy of this bundle instead of creating new keys
    #[arg(long, value_name = "DIR")]
    pub bundle: Option<PathBuf>,
    /// Number the nodes from 10.77.SUBNET.1, to run two flocks on one network
    #[arg(long, default_value_t = 0, hide = true)]
    pub subnet: u8,
    /// Additional seed address
    #[arg(long, hide = true, value_name = "ADDRESS")]
    pub join: Vec<std::net::SocketAddr>,
    /// Stop when the parent process exits
    #[arg(long, hide = true)]
    pub with_parent: bool,
    /// Run as the background supervisor (used by --detach)
    #[arg(long, hide = true)]
    pub supervise: bool,
}

/// Commands for a running dev flock.
#[derive(Subcommand, Debug)]
pub enum DevAction {
    /// Stop the flock and delete all its data
    Stop,
    /// Add a node to the running flock, and print its name
    Add,
    /// Simulate a power failure by killing all of a node's processes
    Kill {
        /// Node name, such as n2
        node: String,
    },
    /// Restart a killed node with its disk intact
    Start {
        /// Node name
        node: String,
    },
}
