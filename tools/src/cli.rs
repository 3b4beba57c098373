//! The arguments of `quelea`.

#[cfg(test)]
mod advice;
mod apps;
mod backup;
mod boot;
mod dev;
mod disks;
mod help;
mod ingress;
mod machines;
mod monitor;
mod nodes;
mod objects;
mod quota;
#[cfg(test)]
mod reference;
mod scan;
pub(crate) mod spellings;
mod volumes;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

pub use apps::*;
pub use backup::*;
pub use boot::*;
pub use dev::*;
pub use disks::*;
pub use help::{command, command_in_project};
pub use ingress::*;
pub use machines::*;
pub use monitor::*;
pub use nodes::*;
pub use objects::*;
pub use quota::*;
pub use scan::{Gate, SbomFormat, Scan};
pub use volumes::*;

use crate::output::Format;

/// Run containers on a flock: a cluster of machines without a master
///
/// Any node accepts any command. quelea connects to the first of: --node, $QUELEA_NODE, this
/// machine's agent, the `quelea dev` flock, the flock created by `quelea up`. If there are several
/// flocks, choose one with --flock NAME.
#[derive(Parser, Debug)]
#[command(name = "quelea", version = client::version::text(), max_term_width = 100)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
    /// Connection and output options.
    #[command(flatten)]
    pub global: Global,
}

/// Options of every command.
#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Node to connect to: NAME, NAME@ADDRESS, NAME@ADDRESS:PORT or unix:PATH
    #[arg(long, global = true, env = "QUELEA_NODE", value_name = "NODE")]
    pub node: Option<String>,
    /// Name of a flock created by `quelea up`, or the directory of a bundle (your keys)
    #[arg(long, global = true, env = "QUELEA_FLOCK", value_name = "DIR")]
    pub flock: Option<PathBuf>,
    /// Run at these sites, or at `all`, instead of at one flock
    #[arg(
        long,
        visible_alias = "sites",
        global = true,
        value_name = "NAMES",
        value_delimiter = ','
    )]
    pub site: Vec<String>,
    /// Namespace of the names that have none, and the only one in lists [default:
    /// $QUELEA_NAMESPACE, or that of `quelea namespace`]
    #[arg(short = 'n', long = "namespace", global = true, value_name = "NAMESPACE")]
    pub scope: Option<String>,
    /// List all namespaces, whatever the default namespace is
    #[arg(short = 'A', long, global = true)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Instead of 1, exit with 5 (timeout), 6 (not found), 7 (forbidden) or 8 (no node reachable)
    #[arg(long, global = true, env = "QUELEA_DETAILED_EXITCODE", value_parser = clap::builder::FalseyValueParser::new())]
    pub detailed_exitcode: bool,
}

/// `-n` in a command whose `--namespace` means something else.
#[derive(Args, Debug)]
pub struct ShortScope {
    #[arg(short = 'n', global = true, hide = true, value_name = "NAMESPACE")]
    scope: Option<String>,
}

/// The option of lists.
#[derive(Args, Clone, Copy, Debug)]
pub struct Watch {
    /// Print the list again whenever it changes, until interrupted
    #[arg(short, long)]
    pub watch: bool,
}

impl Global {
    /// Ignores `$QUELEA_NODE` inside a pod, where it names the pod's node and not a node to connect
    /// to.
    pub fn ignore_pod_node(&mut self, variable: impl Fn(&str) -> Option<String>) {
        let is_own = self.node.is_some() && self.node == variable("QUELEA_NODE");
        let is_address = |node: &String| node.contains('@') || node.starts_with("unix:");
        if is_own && variable("QUELEA_POD").is_some() {
            self.node = self.node.take().filter(is_address);
        }
    }
}

/// The commands, in the order of `quelea --help`. `help::GROUPS` names the first of each group.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Deploy an image, a spec, or a Compose or Kubernetes file
    ///
    /// Creates or updates the apps and waits until their replicas are ready.
    ///
    /// Example: quelea run nginx --replicas 3 --port 80
    Run(Run),
    /// Preview the changes and placement of a deployment
    ///
    /// Shows what `quelea run` would change, where the pods would go and what would not fit.
    /// Nothing is submitted.
    Plan(Apps),
    /// List apps and their replicas
    Ps {
        /// Show only this app, as [NAMESPACE/]APP
        app: Option<String>,
        /// Watch for changes until interrupted
        #[arg(short, long)]
        watch: bool,
    },
    /// List namespaces (Compose projects) and their apps
    Ls(Watch),
    /// Show or set your default namespace
    ///
    /// Names without a namespace are then in that one, and lists show only it. Files still name
    /// their own. The setting is stored on this machine, for all flocks.
    Namespace {
        /// The new default
        #[arg(value_name = "NAMESPACE")]
        name: Option<String>,
        /// Have no default
        #[arg(long, conflicts_with = "name")]
        unset: bool,
    },
    /// Set the number of replicas of an app
    ///
    /// The rest of the spec is unchanged. Example: quelea scale web 8
    Scale(Scale),
    /// Stop an app or project and keep its specs
    Stop(Stop),
    /// Start an app that is stopped, has completed or has failed
    Start(Start),
    /// Replace an app's pods a few at a time, or rerun a job
    Restart(Start),
    /// Trigger a cron app outside its schedule
    RunNow {
        /// App, as [NAMESPACE/]APP
        app: String,
    },
    /// Delete an app, a file's apps or a whole namespace
    ///
    /// Volumes are kept; delete them with `quelea volume rm`.
    Rm(Rm),
    /// Print an app's spec, or the spec reference (--help)
    ///
    /// To deploy an older one: quelea spec web --generation 3 | quelea run -
    #[command(disable_help_flag = true)]
    Spec(Spec),
    /// Convert Compose or Kubernetes files to specs
    ///
    /// Unsupported settings are reported on standard error.
    Convert(Convert),
    /// Show the rollout history of an app or project
    ///
    /// Lists each change and its result, as far as the node remembers them.
    History {
        /// App, as [NAMESPACE/]APP; or a project, as its name or its file
        app: String,
        /// Print the spec of this generation instead
        #[arg(value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Roll an app or project back, with its images and config files
    Rollback(Rollback),
    /// Pause an app's rollout
    Pause {
        /// App, as [NAMESPACE/]APP
        app: String,
    },
    /// Resume a paused rollout
    Resume(Start),

    /// Explain why an app is not running as specified
    Why {
        /// App, as [NAMESPACE/]APP
        app: String,
        /// Explain the state at a time within the last day (03:12, 2h, 2026-01-31T03:12:00Z)
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
    },
    /// Print the logs of a replica, an app or a project
    Logs(Logs),
    /// Show a replica's containers and dropped log output
    Pod {
        /// Replica, as [NAMESPACE/]APP.SLOT (web.0), or APP.NODE for a daemon
        #[arg(value_name = "REPLICA")]
        target: String,
    },
    /// Run a command in a replica
    Exec(Exec),
    /// Run a one-off command with an app's image, variables and volumes
    ///
    /// The command gets a pod of its own, which is deleted afterwards, so it also works while the
    /// app crashes or is stopped. Example: quelea run-once shop/web -- ./manage.py migrate
    RunOnce(RunOnce),
    /// Copy files out of or into a running container
    ///
    /// The image needs no tar. Example: quelea cp web.0:/etc/nginx ./nginx
    Cp {
        /// A local path, or REPLICA:PATH; DIR/. stands for a directory's contents
        #[arg(value_name = "SOURCE")]
        from: String,
        /// REPLICA:PATH, or a local path
        #[arg(value_name = "DESTINATION")]
        to: String,
        /// Container name [default: the first main container]
        #[arg(short, long)]
        container: Option<String>,
    },
    /// Attach to a running container's output and input
    ///
    /// Input is passed on only if the container's spec sets `stdin`.
    Attach(Attach),
    /// Forward local ports to a replica
    PortForward(PortForward),
    /// Show the resource usage of nodes and replicas
    ///
    /// Refreshes continuously on a terminal, and prints once otherwise.
    Top(Top),
    /// List the events of all nodes in time order
    ///
    /// They include who changed what, and the last events of nodes that are down. With --node or
    /// `-o json`, and no options besides --follow and --reason, only one node's events are listed.
    ///
    /// Example: quelea events --since 22:00 --warnings
    Events(Events),
    /// List current alerts, or silence them
    Alerts(Alerts),
    /// Open the web dashboard
    Dashboard(Dashboard),
    /// Configure log forwarding, alerts and the heartbeat
    ///
    /// Without options, prints the settings. An empty value turns a destination off.
    Monitor(Monitor),

    /// Manage host names and TLS certificates
    #[command(subcommand)]
    Ingress(Ingress),
    /// Inspect the pod network, DNS and network policies
    #[command(subcommand)]
    Net(Net),
    /// List the other sites that this flock has joined
    Sites,
    /// Link flocks as sites whose apps can reach each other
    #[command(subcommand)]
    Site(SiteAction),

    /// Manage images
    #[command(subcommand)]
    Image(Image),
    /// Manage registry logins and mirrors
    #[command(subcommand)]
    Registry(Registry),

    /// Manage secrets
    #[command(subcommand)]
    Secret(Secret),
    /// Manage config files for apps
    #[command(subcommand)]
    Config(Config),
    /// Manage persistent volumes
    #[command(subcommand)]
    Volume(VolumeAction),

    /// List nodes
    Nodes(Watch),
    /// Show a node's labels, conditions and hardware
    Node {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Show the status of the node you are connected to
    Status,
    /// Set or remove node labels
    Label {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// KEY=VALUE sets a label, KEY- removes it
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
    /// Reserve a node for apps that tolerate a taint
    ///
    /// New pods are placed there only if their spec has the taint in `[place] tolerate`. Running
    /// pods stay. A taint is the label taint/KEY.
    Taint {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
        /// KEY or KEY=VALUE sets a taint, KEY- removes it
        #[arg(required = true, value_name = "KEY[=VALUE]|KEY-")]
        taints: Vec<String>,
    },
    /// Mark a node as unschedulable; its pods keep running
    Cordon {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Mark a cordoned or drained node as schedulable
    Uncordon {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Cordon a node and move its pods to other nodes
    ///
    /// Each app's disruption budget is respected. Daemons keep running. Volumes move along, and
    /// apps that share a named volume move together.
    Drain(Drain),
    /// Move a few replicas to spread apps and even out the load
    ///
    /// Shows the moves and asks first. Each replacement is ready before its pod stops, as far as
    /// the app's `[update]` allows. Replicas with volumes stay: see `quelea volume move`.
    Rebalance(Rebalance),
    /// Drain a node and reboot it
    Reboot(Power),
    /// Drain a node and power it off
    Poweroff(Power),
    /// Upgrade the kernel and quelead of one node or of all
    ///
    /// With --boot, an installed node writes its idle slot, boots it once, and keeps it only if it
    /// is healthy; any other machine that boots Quelea starts the image by kexec. The image is
    /// signed with your operator key.
    ///
    /// Example: quelea upgrade --all --boot boot
    Upgrade(Upgrade),
    /// Install a node on its disk, so that it boots without a server
    ///
    /// The node keeps its name, keys and volumes, and reboots. Two disks become a mirror. Only
    /// blank disks are taken, unless you name a disk and give --wipe.
    Install(Install),
    /// List, wipe, replace or repair the disks of nodes
    #[command(subcommand)]
    Disk(DiskAction),
    /// Print the end of a node's kernel and init log
    Console {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Take a node out of maintenance mode after a repair
    Retry {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Drain a node and uninstall Quelea from it over SSH
    ///
    /// The node leaves the flock, and its credentials and configuration are deleted. Its volumes,
    /// images and logs stay in /var/lib/quelea, unless you give --purge.
    Remove(Remove),
    /// Remove a dead or departed node from the member list
    ///
    /// The node is no longer counted when the flock determines its majority.
    Forget {
        /// Node name
        #[arg(value_name = "NODE")]
        target: String,
    },

    /// Run a development flock on this machine
    Dev(Dev),
    /// Create or extend a flock on Debian or Ubuntu over SSH
    ///
    /// The flock's keys are kept on this machine. Run it again to add machines, or to resume after
    /// an interruption. Existing nodes are left unchanged.
    Up(Up),
    /// Check machines for problems and suggest fixes
    Doctor(Doctor),
    /// Print a one-time join command for a new machine
    Invite(Invite),
    /// Create the keys of a flock or node manually
    #[command(subcommand)]
    Init(Init),
    /// Build boot images and boot machines over the network
    #[command(subcommand)]
    Boot(Boot),
    /// Show or change the rack.toml of running nodes
    #[command(subcommand)]
    Rack(RackAction),
    /// List unconfigured machines waiting to be adopted
    ///
    /// Searches the node's local networks. The list is not authenticated: before you adopt a
    /// machine, compare its fingerprint with the one on its console.
    Strangers(Strangers),
    /// Name a machine and issue its node credentials
    ///
    /// For an unconfigured machine (see `quelea strangers`) or one in maintenance mode. It then
    /// starts as a node.
    Adopt(Adopt),
    /// Manage operators and their permissions
    #[command(subcommand)]
    Operator(Operator),
    /// Limit what a namespace may reserve
    #[command(subcommand)]
    Quota(QuotaAction),
    /// Show the audit log of all nodes
    ///
    /// Lists who changed what, when and from where.
    Audit {
        /// Stream new entries until interrupted
        #[arg(short, long)]
        follow: bool,
    },
    /// List or rotate the gossip encryption keys
    Keys {
        /// Without a subcommand, the keys of each node are listed
        #[command(subcommand)]
        action: Option<Keys>,
    },
    /// Back up the flock: on a schedule with its volumes, or once
    ///
    /// The subcommands manage scheduled backups of apps, secrets and volumes to a restic
    /// repository. With DIR, the flock's specs, secrets, keys and images are written there once,
    /// without the data in volumes; repeated backups to the same directory are incremental.
    Backup(Backup),
    /// Restore a flock from a backup onto new machines
    ///
    /// Run it twice: with --out to create the keys of the new flock, then without it, once that
    /// flock is running, to restore everything else.
    Restore(Restore),

    /// Print a shell completion script
    ///
    /// It also completes the names of apps, replicas, nodes, volumes, secrets and configs.
    Completion {
        /// Shell to complete for
        shell: clap_complete::Shell,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_variable_of_a_pod_is_ignored() {
        let target = |node: &str, pod: Option<&str>| {
            let mut cli = Cli::parse_from(["quelea", "ps", "--node", node]);
            cli.global.ignore_pod_node(|name| match name {
                "QUELEA_NODE" => Some(node.to_owned()),
                _ => pod.map(str::to_owned),
            });
            cli.global.node
        };
        assert_eq!(target("n2", Some("web.0")), None);
        assert_eq!(target("n2", None).as_deref(), Some("n2"), "of a dev flock");
        assert_eq!(target("n2@10.0.0.2", Some("web.0")).as_deref(), Some("n2@10.0.0.2"));
    }
}
