//! Arguments of `quelea node power`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use sched::spec::Selector;

/// `quelea node power`.
#[derive(Subcommand, Debug)]
pub enum PowerAction {
    /// Show whether machines are on
    Status(PowerTarget),
    /// Switch machines on
    ///
    /// Example: quelea node power on --all --boot-from network --bmc bmc.toml
    On {
        #[command(flatten)]
        machines: PowerTarget,
        /// Boot from this device once, in UEFI mode
        #[arg(long, value_enum, value_name = "DEVICE")]
        boot_from: Option<BootFrom>,
    },
    /// Cut the power of machines, without a shutdown
    ///
    /// It waits until apps and replicated volumes can spare all selected nodes that are up. For a
    /// node that still answers, `quelea node poweroff` is gentler.
    Off(PowerCut),
    /// Cut the power of machines, and switch them on again
    ///
    /// It waits as `off` does. For a node that still answers, `quelea node reboot` is gentler.
    Cycle {
        #[command(flatten)]
        cut: PowerCut,
        /// Boot from this device once, in UEFI mode
        #[arg(long, value_enum, value_name = "DEVICE")]
        boot_from: Option<BootFrom>,
    },
}

/// The machines of `quelea node power`.
#[derive(Args, Debug)]
pub struct PowerTarget {
    /// The machine's name in the file of --bmc, which is that of its node
    #[arg(value_name = "NODE", required_unless_present_any = ["all", "selector"])]
    pub target: Option<String>,
    /// Instead, select machines by their labels (rack=r3), also those that are down
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "target", value_parser = crate::text::selector)]
    pub selector: Option<Selector>,
    /// Instead, select all machines of the file
    #[arg(long, conflicts_with_all = ["target", "selector"])]
    pub all: bool,
    /// The bmc.toml with the address and login of each BMC
    #[arg(long, env = "QUELEA_BMC", value_name = "FILE")]
    pub bmc: PathBuf,
    /// With -l: the rack.toml that has the labels of machines that have not joined
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target", "all"])]
    pub rack: Option<PathBuf>,
    /// Seconds for each wait: for a BMC's answer, for the power to change, and for disruption
    /// budgets
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea node power off` and `cycle`.
#[derive(Args, Debug)]
pub struct PowerCut {
    #[command(flatten)]
    pub machines: PowerTarget,
    /// Plan an absence of the nodes that are up: for this long, their volumes, copies and votes are
    /// not replaced [default: 15m for a cycle]
    #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence)]
    pub away_s: Option<u64>,
    /// Ignore disruption budgets, and go on if the flock does not answer or know a machine
    #[arg(long)]
    pub force: bool,
}

/// The value of `--boot-from`.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum BootFrom {
    Network,
    Disk,
}
