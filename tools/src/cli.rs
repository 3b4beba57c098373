//! The arguments of `quelea`.

mod apps;
mod ingress;
mod nodes;
mod objects;
mod scan;
pub(crate) mod spellings;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub use apps::*;
pub use ingress::*;
pub use nodes::*;
pub use objects::*;
pub use scan::{Gate, SbomFormat, Scan};

/// Runs apps on a flock of machines, without a master.
///
/// Every command may be given to any node. Which one: --node, else $QUELEA_NODE, else this machine's own agent, else the flock that
/// `quelea dev` runs here, else the one that `quelea up` made. --flock NAME picks one of several.
#[derive(Parser, Debug)]
#[command(name = "quelea", version, max_term_width = 100)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// Where and how.
    #[command(flatten)]
    pub global: Global,
}

/// Options of every command.
#[derive(Args, Debug, Clone)]
pub struct Global {
    /// The node to ask: NAME (in a `quelea dev` flock), unix:PATH, NAME@ADDRESS or NAME@ADDRESS:PORT
    #[arg(long, global = true, env = "QUELEA_NODE", value_name = "NODE")]
    pub node: Option<String>,
    /// The flock's bundle: keys that sign specs and open HTTPS connections; or the name of a flock that `quelea up` made
    #[arg(long, global = true, env = "QUELEA_FLOCK", value_name = "DIR")]
    pub flock: Option<PathBuf>,
    /// How to print
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Tell failures apart: 5 not there yet after --timeout, 6 no such thing, 7 not allowed, 8 no node answers; else each is 1
    #[arg(long, global = true, env = "QUELEA_DETAILED_EXITCODE", value_parser = clap::builder::FalseyValueParser::new())]
    pub detailed_exitcode: bool,
}

impl Global {
    /// In a container `$QUELEA_NODE` is the node that it is on, which nobody has asked to be called.
    pub fn forget_own_node(&mut self, variable: impl Fn(&str) -> Option<String>) {
        let is_own = self.node.is_some() && self.node == variable("QUELEA_NODE");
        let is_address = |node: &String| node.contains('@') || node.starts_with("unix:");
        if is_own && variable("QUELEA_POD").is_some() {
            self.node = self.node.take().filter(is_address);
        }
    }
}

/// How lists are printed.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Columns for people
    Table,
    /// All columns
    Wide,
    /// JSON, as the API gives it
    Json,
    /// Names only, one a line
    Name,
}

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Start a flock of nodes on this machine, for development
    Dev(Dev),
    /// Make nodes of machines that run Debian or Ubuntu: over `ssh`, with a flock's keys kept here
    ///
    /// Given again with another machine it adds that one; where it was interrupted it goes on. Machines that are nodes already stay as they are.
    Up(crate::cmd::up::Up),
    /// Look at machines: what keeps them from being nodes, or troubles them, with the line that mends it
    Doctor(crate::cmd::doctor::Doctor),
    /// Print a line that makes another machine a node: it is pasted there, once
    Invite(crate::cmd::invite::Invite),
    /// Make a flock's keys, or one node's credentials
    #[command(subcommand)]
    Init(Init),
    /// List the nodes, as one of them sees the flock
    Nodes,
    /// Show one node: where its labels come from, its conditions, its machine
    Node {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Give a node labels by which apps are placed: KEY=VALUE, or KEY- to take one back
    Label {
        /// The node's name
        target: String,
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
    /// Give a node no new pods; those it has stay
    Cordon {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// End a cordon or a drain
    Uncordon {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Give a node no new pods and have those it has moved away, within each app's budget; daemons stay
    Drain(Drain),
    /// Drain a machine and start it again
    Reboot(End),
    /// Drain a machine and power it off
    Poweroff(End),
    /// Start another kernel and initramfs on a machine, signed by the operator's key
    Upgrade(Upgrade),
    /// Print the end of a machine's kernel log, to which its PID 1 writes as well
    Console {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Give a machine in maintenance, or one that no flock knows, a name and credentials of its own, and start it
    Adopt(Adopt),
    /// List machines that no flock knows, on the links of the node asked: they booted without a configuration
    ///
    /// Nothing of it is proved: before you adopt one, compare its fingerprint with what its console shows.
    Strangers(Strangers),
    /// End a machine's maintenance: what made its agent fall is put right
    Retry {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Take a node out of the flock and off its machine, over `ssh`: its pods move first, then all that it has there goes
    Remove(crate::cmd::remove::Remove),
    /// Drop a dead or departed node everywhere: it no longer counts for what is a majority
    Forget {
        /// Its name
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Submit an app and wait until its replicas are ready
    ///
    /// Of an image alone: quelea run nginx --replicas 3 --port 80
    Run(Run),
    /// Print Compose files, or objects of Kubernetes, as specs to keep; what has no counterpart is told on standard error
    Convert(Convert),
    /// List stacks: each namespace with its apps, as a Compose project has one
    Ls,
    /// List apps and their replicas
    Ps {
        /// Only this app: [NAMESPACE/]APP
        app: Option<String>,
        /// Go on until interrupted, and show each change as it happens
        #[arg(short, long)]
        watch: bool,
    },
    /// Show one replica: what its containers do, and how much of their output their logs lack
    Pod {
        /// [NAMESPACE/]APP.SLOT, or APP.NODE of a daemon
        #[arg(value_name = "REPLICA")]
        target: String,
    },
    /// Stop an app; its spec is kept
    Stop(Stop),
    /// Run a stopped app again, as it was
    Start(Start),
    /// Replace an app's pods by new ones, a few at a time; a job runs again
    Restart(Start),
    /// Give an app another number of replicas: quelea scale web 8
    ///
    /// Its spec changes in that alone.
    Scale(Scale),
    /// Show what a spec would change, where its pods would go and what would not fit; changes nothing
    Plan(Apps),
    /// Go back to what an app was before, with the images that it had
    Rollback(Rollback),
    /// Begin a run of a cron app now, beside its schedule
    RunNow {
        /// [NAMESPACE/]APP
        app: String,
    },
    /// Let the update of an app go no further
    Pause {
        /// [NAMESPACE/]APP
        app: String,
    },
    /// Let the update of an app go on
    Resume(Start),
    /// Delete an app, the apps of a Compose file, or all that a namespace has
    Rm(Rm),
    /// Print an app's spec as it was submitted
    ///
    /// An older one rolls the app back: quelea spec web --generation 3 | quelea run -
    #[command(disable_help_flag = true)]
    Spec(Spec),
    /// List what operators did to an app and how that ended, as the node asked remembers it; or print one version
    History {
        /// [NAMESPACE/]APP
        app: String,
        /// Which version is printed, as it was submitted
        #[arg(value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Show what nodes and replicas use: again and again on a terminal, else once
    Top(Top),
    /// Print what a replica wrote
    Logs(Logs),
    /// Run a program in a replica, and end with its exit code
    Exec(Exec),
    /// Watch a container's program, and give it input where its spec says `stdin`
    Attach(Attach),
    /// Carry ports of this machine to ports of a replica
    PortForward(PortForward),
    /// Say why an app is not running as wanted
    Why {
        /// [NAMESPACE/]APP
        app: String,
        /// Say how it was at a moment of the last day: 03:12, 2h, or 2026-01-31T03:12:00Z
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
    },
    /// Open a live page of the flock in the browser
    Dashboard(crate::cmd::dashboard::Dashboard),
    /// Show or set where the nodes send logs and alerts; an empty value switches one off
    Monitor(crate::cmd::monitor::Monitor),
    /// List what happened on the node asked
    Events {
        /// Go on until interrupted
        #[arg(short, long)]
        follow: bool,
    },
    /// List what operators changed: who, what, when, from where, as all nodes wrote it down
    Audit {
        /// Go on until interrupted
        #[arg(short, long)]
        follow: bool,
    },
    /// List the flock's operators, or change who they are and what they may do
    #[command(subcommand)]
    Operator(Operator),
    /// Give apps passwords and keys that only the nodes they run on can read
    #[command(subcommand)]
    Secret(Secret),
    /// Give apps files that change without a new image
    #[command(subcommand)]
    Config(Config),
    /// Say how images are reached that lie in registries: logins, mirrors, authorities
    #[command(subcommand)]
    Registry(Registry),
    /// Show the pods' network: who is reached, and who is not by whose rule
    #[command(subcommand)]
    Net(Net),
    /// List published host names and their certificates; configure ACME
    #[command(subcommand)]
    Ingress(Ingress),
    /// List the files that outlive their pods, and delete them
    #[command(subcommand)]
    Volume(VolumeAction),
    /// Keep all that the flock was told, with its keys and images, in a directory; again: only what is new
    Backup {
        /// The directory; keep it as safe as the flock's bundle, whose keys are in it
        dir: PathBuf,
    },
    /// Make a flock on new machines from a backup: first its keys (--out), then, on the running flock, all else
    Restore(Restore),
    /// Show the node asked: its size, its network, what it lacks
    Status,
    /// Pack, import, list and remove images
    #[command(subcommand)]
    Image(Image),
    /// Make what machines boot, and boot them
    #[command(subcommand)]
    Boot(crate::cmd::boot::Boot),
    /// Show which gossip keys the nodes hold, or give the flock a new one
    Keys {
        /// What to do; list where nothing is given
        #[command(subcommand)]
        action: Option<Keys>,
    },
    /// Print a completion script
    Completion {
        /// For which shell
        shell: clap_complete::Shell,
    },
}

/// `quelea dev`.
#[derive(Args, Debug)]
pub struct Dev {
    /// What to do with the flock; start it where nothing is given
    #[command(subcommand)]
    pub action: Option<DevAction>,
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub nodes: u8,
    /// How many racks they stand in [default: one each, at most 3]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub racks: Option<u8>,
    /// A file with what is granted to pods on every node: the keys of the table `grants` of node.toml
    #[arg(long, value_name = "FILE")]
    pub grants: Option<PathBuf>,
    /// Keep each image on two nodes, as machines do: here both are on one disk
    #[arg(long)]
    pub second_copies: bool,
    /// Return once the flock is up
    #[arg(short, long)]
    pub detach: bool,
    /// Use a copy of this bundle instead of making a new flock's
    #[arg(long, value_name = "DIR")]
    pub bundle: Option<PathBuf>,
    /// Their addresses are 10.77.NUMBER.1 and on: for two flocks on one network
    #[arg(long, default_value_t = 0, hide = true)]
    pub subnet: u8,
    /// Where else to look for members, beside the flock's own nodes
    #[arg(long, hide = true, value_name = "ADDRESS")]
    pub join: Vec<std::net::SocketAddr>,
    /// Stop when the process that started this one ends
    #[arg(long, hide = true)]
    pub with_parent: bool,
    /// Do not go into the background even though nobody waits (used by --detach)
    #[arg(long, hide = true)]
    pub supervise: bool,
}

/// What to do with a running dev flock.
#[derive(Subcommand, Debug)]
pub enum DevAction {
    /// Stop it and remove everything of it
    Stop,
    /// Cut a node's power: kill -9 of everything on it
    Kill {
        /// Which, n2 for example
        node: String,
    },
    /// Start a killed node again; its disk is as it was
    Start {
        /// Which
        node: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_of_a_container_is_not_the_one_to_ask() {
        let asked = |node: &str, pod: Option<&str>| {
            let mut cli = Cli::parse_from(["quelea", "ps", "--node", node]);
            cli.global.forget_own_node(|name| match name {
                "QUELEA_NODE" => Some(node.to_owned()),
                _ => pod.map(str::to_owned),
            });
            cli.global.node
        };
        assert_eq!(asked("n2", Some("web.0")), None);
        assert_eq!(asked("n2", None).as_deref(), Some("n2"), "of a dev flock");
        assert_eq!(asked("n2@10.0.0.2", Some("web.0")).as_deref(), Some("n2@10.0.0.2"));
    }
}
