//! Arguments of `quelea node install`, `unlock`, `disk` and `pool`, and of `quelea flock rack`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use sched::spec::Selector;

/// `quelea node install`.
#[derive(Args, Debug)]
pub struct Install {
    /// Node name
    #[arg(value_name = "NODE")]
    pub target: String,
    /// Serial number of the disk, or a filter for a blank one (kind=ssd,size<1T,model=intel); twice
    /// for a mirror [default: the state disk in use, else the only one or two blank disks]
    #[arg(long = "disk", value_name = "SERIAL|FILTER")]
    pub disks: Vec<String>,
    /// Erase the named disks if they are not blank
    #[arg(long, requires = "disks")]
    pub wipe: bool,
    /// Encrypt the disks, with a key that is sealed to the TPM and saved in the bundle
    #[arg(long, conflicts_with = "ssh")]
    pub encrypt: bool,
    /// The boot directory to install [default: that of the machine's boot server or USB stick]
    #[arg(long, value_name = "DIR")]
    pub boot: Option<PathBuf>,
    /// Install a new node from a rescue system that runs at [USER@]HOST
    #[arg(long, value_name = "HOST", requires = "boot")]
    pub ssh: Option<String>,
    /// With --ssh: the rack.toml that has the node's labels, seeds and network
    #[arg(long, value_name = "FILE", requires = "ssh")]
    pub rack: Option<PathBuf>,
    /// The planned absence of the node while it reboots [default: 15m]
    #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence, conflicts_with = "ssh")]
    pub away_s: Option<u64>,
    /// Ignore disruption budgets
    #[arg(long, conflicts_with = "ssh")]
    pub force: bool,
    /// Seconds to wait for the node to boot from its disk
    #[arg(long, default_value_t = 900, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea node disk`.
#[derive(Subcommand, Debug)]
pub enum DiskAction {
    /// List the disks of all nodes, or of one
    Ls {
        /// Node name
        #[arg(value_name = "NODE")]
        target: Option<String>,
    },
    /// Erase the partition tables and signatures of disks, so that they count as blank
    ///
    /// This cannot be undone, but it is no secure erase either: most of the data stays readable.
    /// A disk that the node uses is refused. Without serial numbers, it lists the disks that hold
    /// data of other systems, and asks.
    ///
    /// Example: quelea node disk wipe -l rack=r3 --disk kind=hdd
    Wipe(Wipe),
    /// Rebuild a degraded mirror onto a new disk, and make that disk bootable
    Replace {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// Serial number of the new disk
        #[arg(value_name = "SERIAL")]
        disk: String,
        /// Erase the new disk if it is not blank
        #[arg(long)]
        wipe: bool,
    },
    /// Run e2fsck on a state file system that the node has refused to mount, then reboot
    Repair {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// A boot directory to take e2fsck from [default: the node's disk or boot server]
        #[arg(long, value_name = "DIR")]
        boot: Option<PathBuf>,
        /// Ignore disruption budgets
        #[arg(long)]
        force: bool,
    },
    /// Let an encrypted node start unattended after an update of its firmware, cards or Secure
    /// Boot keys
    ///
    /// The next boot unlocks the disks whatever has changed, and binds their key to the new state.
    /// Until then, for at most 24 hours, any system that boots on the machine can get the key.
    PrepareFirmwareUpdate {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
}

/// `quelea node disk wipe`.
#[derive(Args, Debug)]
pub struct Wipe {
    /// Node name
    #[arg(value_name = "NODE", required_unless_present = "selector")]
    pub target: Option<String>,
    /// Serial numbers of disks to erase at once; the device name only for a disk that has none, or
    /// for one of several NVMe namespaces
    #[arg(value_name = "SERIAL", conflicts_with_all = ["filter", "dry_run"])]
    pub disks: Vec<String>,
    /// Instead, select nodes by their labels (rack=r3); those that are down are passed over
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "target", value_parser = crate::text::selector)]
    pub selector: Option<Selector>,
    /// Only the disks that match (kind=hdd,size>=2T,model=st4000)
    #[arg(long = "disk", value_name = "FILTER")]
    pub filter: Option<String>,
    /// List the disks, and erase none
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// `quelea node unlock`.
#[derive(Args, Debug)]
pub struct Unlock {
    /// Node name
    #[arg(value_name = "NODE")]
    pub target: String,
    /// The machine's address, as its console shows it
    pub address: String,
    /// The fingerprint on its console
    #[arg(long, value_name = "HEX")]
    pub fingerprint: String,
    /// The recovery key [default: disk-keys/NODE.key in the bundle]
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Where a pool is.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct PoolPlace {
    /// Serial number of the disk, or for a new pool a filter for a blank one (kind=nvme,size>1T);
    /// twice for a mirror
    #[arg(long = "disk", value_name = "SERIAL")]
    pub disks: Vec<String>,
    /// On a host with its own operating system: the directory at which it mounts the disk
    #[arg(long, value_name = "DIR")]
    pub path: Option<String>,
}

/// One pool of a node.
#[derive(Args, Debug)]
pub struct PoolName {
    /// Node name
    #[arg(value_name = "NODE")]
    pub target: String,
    /// The pool's id, or its class
    pub pool: String,
}

/// `quelea node pool`.
#[derive(Subcommand, Debug)]
pub enum PoolAction {
    /// List the pools of all nodes, or of one
    Ls {
        /// Node name
        #[arg(value_name = "NODE")]
        target: Option<String>,
    },
    /// Make a pool of a disk, a mirrored pair or a mounted directory
    Add {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// The `class` of its volumes; `default` also takes those without one
        class: String,
        #[command(flatten)]
        place: PoolPlace,
        /// Erase the disks if they are not blank
        #[arg(long, conflicts_with = "path")]
        wipe: bool,
    },
    /// Use a pool whose disk comes from another node, with its volumes
    ///
    /// Volumes that have been restored or deleted meanwhile stay on it as numbered copies.
    Import {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        #[command(flatten)]
        place: PoolPlace,
        /// For an encrypted pool: the recovery key of its previous node
        #[arg(long, value_name = "FILE", conflicts_with = "path")]
        key_file: Option<PathBuf>,
    },
    /// Take a pool off its node; its data stays on the disk
    Rm {
        #[command(flatten)]
        name: PoolName,
        /// Also if it has volumes, whose pods then stop and wait
        #[arg(long)]
        force: bool,
    },
    /// Rebuild a pool's degraded mirror onto a new disk
    Replace {
        #[command(flatten)]
        name: PoolName,
        /// Serial number of the new disk
        #[arg(value_name = "SERIAL")]
        disk: String,
        /// Erase the new disk if it is not blank
        #[arg(long)]
        wipe: bool,
    },
    /// Run e2fsck on a pool that is offline because of errors
    Repair(PoolName),
}

/// `quelea flock rack`.
#[derive(Subcommand, Debug)]
pub enum RackAction {
    /// Give a changed rack.toml to the running nodes, one at a time
    ///
    /// Installed nodes then boot the machines that it lists, and each node follows its own
    /// `install` and `network`. A node that loses its flock with a new network goes back to the old
    /// one.
    Apply {
        /// The rack.toml
        file: PathBuf,
    },
    /// Print the rack.toml that a node has
    Inspect {
        /// Node name [default: the connected node]
        #[arg(value_name = "NODE")]
        target: Option<String>,
    },
}
