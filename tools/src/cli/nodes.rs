//! Arguments of `quelea node`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use sched::spec::Selector;

use super::spellings::InvalidValue;
use super::{DiskAction, Install, Invite, PoolAction, PowerAction, Remove, Unlock, Watch};

/// `quelea node`.
#[derive(Subcommand, Debug)]
pub enum NodeAction {
    /// List nodes
    Ls {
        /// Select nodes by their labels (rack=r3)
        #[arg(short = 'l', long, value_name = "LABELS", value_parser = crate::text::selector)]
        selector: Option<Selector>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show a node's labels, conditions and hardware
    Inspect {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// List the hardware of nodes
    ///
    /// `-o wide` adds CPU models, firmware versions and PCI cards; `-o json` has all details.
    Inventory {
        /// Select nodes by their labels (rack=r3)
        #[arg(short = 'l', long, value_name = "LABELS", value_parser = crate::text::selector)]
        selector: Option<Selector>,
    },
    /// Set or remove node labels
    Label {
        #[command(flatten)]
        nodes: LabelTarget,
        /// KEY=VALUE sets a label, KEY- removes it
        #[arg(required_unless_present = "selector", value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
    /// Reserve a node for apps that tolerate a taint
    ///
    /// New pods are placed there only if their spec has the taint in `[place] tolerate`. Running
    /// pods stay. A taint is the label taint/KEY.
    Taint {
        #[command(flatten)]
        nodes: LabelTarget,
        /// KEY or KEY=VALUE sets a taint, KEY- removes it
        #[arg(required_unless_present = "selector", value_name = "KEY[=VALUE]|KEY-")]
        taints: Vec<String>,
    },
    /// Change grants, capacity, log level, registry proxy or sysctls of nodes
    ///
    /// The keys are those of node.toml with dots, sysctl.NAME and sysfs.PATH. They apply at once,
    /// and also to nodes that match later. Running pods keep what they were granted.
    ///
    /// Example: quelea node set n1 grants.devices.kvm=/dev/kvm grants.host_paths+=/srv/media
    Set {
        /// A node's name, a label such as rack=a3, or `all`
        #[arg(value_name = "NODE|LABEL|all")]
        target: String,
        /// KEY=VALUE sets, and KEY- removes a setting; KEY+=A,B and KEY-=A change a list
        #[arg(required = true, value_name = "CHANGE")]
        changes: Vec<String>,
    },
    /// List the settings of `quelea node set`
    Settings {
        /// Show those that apply to this node, also from rack.toml
        #[arg(value_name = "NODE")]
        target: Option<String>,
    },
    /// Mark a node as unschedulable; its pods keep running
    Cordon {
        #[command(flatten)]
        nodes: NodeChoice,
        /// Plan an absence: for this long, its volumes, copies and votes are not replaced
        #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence)]
        away_s: Option<u64>,
    },
    /// Mark a cordoned or drained node as schedulable, and end its planned absence
    Uncordon(NodeChoice),
    /// Cordon a node and move its pods to other nodes
    ///
    /// Each app's disruption budget is respected. Daemons keep running. Volumes move along, and
    /// apps that share a named volume move together. Moved pods get up to a minute to be ready.
    /// With --for, volumes stay: a pod with a replicated volume fails over to the other copy, and a
    /// pod with another volume on the node is stopped until `uncordon` or the end of that time.
    ///
    /// Example: quelea node drain -l rack=r3 --for 4h
    Drain(Drain),
    /// Drain a node and reboot it
    ///
    /// It waits until apps and replicated volumes can spare the node. With -l it takes one rack at
    /// a time, its nodes side by side as far as budgets allow, and waits until all are back.
    Reboot(Power),
    /// Drain a node and power it off
    ///
    /// It waits until apps and replicated volumes can spare the node. With -l it waits until they
    /// can spare all selected nodes together.
    ///
    /// Example: quelea node poweroff -l rack=r3 --for 4h
    Poweroff(Power),
    /// Switch machines on or off through their BMCs
    ///
    /// It talks to the BMCs from this machine, by Redfish or else by ipmitool, so it also works for
    /// dead nodes and before any node runs.
    #[command(subcommand)]
    Power(PowerAction),
    /// Upgrade the kernel and quelead of one node, of some or of all
    ///
    /// With --boot, an installed node writes its idle slot, boots it once, and keeps it only if it
    /// is healthy; any other machine that boots Quelea starts the image by kexec. The image is
    /// signed with your operator key. Each machine waits until apps and replicated volumes can
    /// spare it.
    ///
    /// Example: quelea node upgrade --all --boot boot
    Upgrade(Upgrade),
    /// Print the end of a node's kernel and init log
    Console {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Print or follow the log of a node's agent or kernel
    Logs {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// Show the log of the kernel and of init instead
        #[arg(short, long)]
        kernel: bool,
        /// Stream new lines until interrupted, also across a reboot
        #[arg(short, long)]
        follow: bool,
    },
    /// Run a tool image as root on a node
    ///
    /// It sees the node's network, processes and devices, and its files below /host.
    ///
    /// Example: quelea node debug n1 -it --image busybox
    Debug {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        #[command(flatten)]
        tool: super::DebugTool,
    },
    /// Take a node out of maintenance mode after a repair
    Retry {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Print a one-time join command for a new machine
    Invite(Invite),
    /// List unconfigured machines waiting to be adopted
    ///
    /// Searches the node's local networks. The list is not authenticated: before you adopt a
    /// machine, compare its fingerprint with the one on its console.
    Strangers(Strangers),
    /// Name a machine and issue its node credentials
    ///
    /// For an unconfigured machine (see `quelea node strangers`) or one in maintenance mode. It
    /// then starts as a node.
    Adopt(Adopt),
    /// Create the credentials of one node
    Init {
        /// Node name
        name: String,
        /// Directory for the credentials (/etc/quelea on the node)
        #[arg(long)]
        out: PathBuf,
        /// Label to certify in the node's key record, for `secret set --to KEY=VALUE` (repeatable)
        #[arg(long = "label", value_name = "KEY=VALUE")]
        labels: Vec<String>,
    },
    /// Install a node on its disk, so that it boots without a server
    ///
    /// The node keeps its name, keys and volumes, and reboots. Two disks become a mirror. Only
    /// blank disks are taken, unless you name a disk and give --wipe.
    Install(Install),
    /// List, wipe, replace or repair the disks of nodes
    #[command(subcommand)]
    Disk(DiskAction),
    /// Put volumes on further disks of nodes
    #[command(subcommand)]
    Pool(PoolAction),
    /// Send the recovery key to a machine whose TPM does not unlock its disk
    Unlock(Unlock),
    /// Drain a node and remove it from the flock
    ///
    /// Quelea is uninstalled over SSH, and the node's credentials and configuration are deleted.
    /// Its volumes, images and logs stay in /var/lib/quelea, unless you give --purge. A machine
    /// that boots Quelea is switched off instead, and keeps its disks as they are.
    Rm(Remove),
    /// Remove a dead or departed node from the member list
    ///
    /// The node is no longer counted when the flock determines its majority.
    Forget {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
}

/// One node, or those with some labels.
#[derive(Args, Debug)]
pub struct NodeChoice {
    /// Node name
    #[arg(value_name = "NODE", required_unless_present = "selector")]
    pub target: Option<String>,
    /// Instead, select nodes by their labels (rack=r3); those that are down are passed over
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "target", value_parser = crate::text::selector)]
    pub selector: Option<Selector>,
}

/// The nodes of `quelea node label` and `taint`. With a selector, `target` is the first change.
#[derive(Args, Debug)]
pub struct LabelTarget {
    /// Node name; left out with -l
    #[arg(value_name = "NODE", required_unless_present = "selector")]
    pub target: Option<String>,
    /// Select nodes by their labels (rack=r3), also those that are down
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = crate::text::selector)]
    pub selector: Option<Selector>,
}

/// `quelea node drain`.
#[derive(Args, Debug)]
pub struct Drain {
    #[command(flatten)]
    pub nodes: NodeChoice,
    /// Plan an absence of this length: volumes stay, and their pods stop, or fail over if the
    /// volume is replicated
    #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence)]
    pub away_s: Option<u64>,
    /// Ignore disruption budgets and hard spreads
    #[arg(long)]
    pub force: bool,
    /// Do not wait for the pods to move
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait; the drain continues after a timeout
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea node reboot`, `quelea node poweroff`.
#[derive(Args, Debug)]
pub struct Power {
    #[command(flatten)]
    pub nodes: NodeChoice,
    /// Plan an absence: for this long, its volumes, copies and votes are not replaced [default: 15m
    /// for a reboot]
    #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence)]
    pub away_s: Option<u64>,
    /// Ignore disruption budgets
    #[arg(long)]
    pub force: bool,
    /// Wait until the node has left and, for a reboot, until it is back
    #[arg(short, long)]
    pub wait: bool,
    /// Seconds for each wait; a node that cannot be spared by then stays up
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea node upgrade`.
#[derive(Args, Debug)]
pub struct Upgrade {
    /// Node name
    #[arg(value_name = "NODE", required_unless_present_any = ["all", "selector"])]
    pub target: Option<String>,
    /// Upgrade all nodes that are up: one alone, then rack by rack. Without --boot: those installed
    /// by `quelea up`, to the quelead next to this quelea
    #[arg(long, conflicts_with_all = ["target", "kernel", "initramfs"])]
    pub all: bool,
    /// As --all, for the nodes with these labels (rack=r3)
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with_all = ["target", "kernel", "initramfs"], value_parser = crate::text::selector)]
    pub selector: Option<Selector>,
    /// The boot directory to upgrade to, made by `quelea boot build`; repeat it for a second
    /// architecture
    #[arg(long, value_name = "DIR", conflicts_with_all = ["kernel", "initramfs"])]
    pub boot: Vec<PathBuf>,
    /// Instead, a kernel image to run until the next reboot
    #[arg(long, value_name = "FILE", required_unless_present_any = ["all", "selector", "boot"])]
    pub kernel: Option<PathBuf>,
    /// The initramfs for --kernel
    #[arg(long, value_name = "FILE", required_unless_present_any = ["all", "selector", "boot"])]
    pub initramfs: Option<PathBuf>,
    /// Kernel command line [default: the current one]
    #[arg(long, value_name = "WORDS")]
    pub cmdline: Option<String>,
    /// Roll back to the previous kernel unless the node is healthy after this time; 0 disables the
    /// rollback
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = trial)]
    pub trial: u32,
    /// The planned absence of each machine that reboots [default: 15m]
    #[arg(long = "for", value_name = "DURATION", value_parser = super::spellings::absence)]
    pub away_s: Option<u64>,
    /// Ignore disruption budgets, and go on while apps lack replicas
    #[arg(long)]
    pub force: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea node adopt`.
#[derive(Args, Debug)]
pub struct Adopt {
    /// Current name from `quelea node ls`, or with --fingerprint the machine's address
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
    /// Forget a dead node of that name first
    #[arg(long)]
    pub replace: bool,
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

/// `quelea node strangers`.
#[derive(Args, Debug)]
pub struct Strangers {
    /// Search this machine's local networks instead of the node's
    #[arg(long)]
    pub here: bool,
}

fn trial(text: &str) -> Result<u32, InvalidValue> {
    let seconds = super::spellings::seconds(text)?;
    u32::try_from(seconds).map_err(|_| InvalidValue::Trial(seconds))
}
