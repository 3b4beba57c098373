//! The arguments of `quelea`.

#[cfg(test)]
mod advice;
mod aliases;
mod apps;
mod backup;
mod boot;
mod dev;
mod disks;
mod flock;
mod habits;
mod help;
mod ingress;
mod machines;
mod monitor;
mod nodes;
mod objects;
mod parser;
mod power;
mod quota;
#[cfg(test)]
mod reference;
mod scan;
mod serve;
pub(crate) mod spellings;
mod suggestions;
mod sync;
mod volumes;
mod workloads;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

pub use apps::*;
pub use backup::*;
pub use boot::*;
pub use dev::*;
pub use disks::*;
pub use flock::*;
pub(crate) use habits::split_kind;
pub use ingress::*;
pub use machines::*;
pub use monitor::*;
pub use nodes::*;
pub use objects::*;
pub use parser::{command, parse};
pub use power::*;
pub use quota::*;
pub use scan::{Gate, SbomFormat, Scan};
pub use serve::*;
pub use sync::*;
pub use volumes::*;
pub use workloads::*;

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
    /// Set if a verb without its arguments was taken for a name, as in `node console`. If that
    /// fails, this is the error to report.
    #[arg(skip)]
    pub usage_error: Option<clap::Error>,
    /// The verb was `create`, so an existing secret or config must not be replaced.
    #[arg(skip)]
    pub only_creates: bool,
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
    /// $QUELEA_NAMESPACE, or that of `quelea namespace use`]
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

/// The option of commands that select apps.
#[derive(Args, Clone, Debug, Default)]
pub struct Labels {
    /// Select apps by their labels (tier=front,env!=test)
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "app", value_parser = crate::text::selector)]
    pub selector: Option<sched::spec::Selector>,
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
    /// to. A pod with the host access `api` connects to `$QUELEA_API` by default.
    pub fn ignore_pod_node(&mut self, variable: impl Fn(&str) -> Option<String>) {
        let is_own = self.node.is_some() && self.node == variable("QUELEA_NODE");
        let is_address = |node: &String| node.contains('@') || node.starts_with("unix:");
        if is_own && variable("QUELEA_POD").is_some() {
            self.node = self.node.take().filter(is_address);
        }
        if self.node.is_none() && variable("QUELEA_POD").is_some() {
            self.node = variable("QUELEA_API");
        }
    }
}

/// The commands, in the order of `quelea --help`. `help::GROUPS` names the first of each group.
// Only everyday verbs are at the top level. Any other command is a verb of a noun.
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
    /// Deploy a project from a Git branch, and follow its commits
    ///
    /// Each new commit is deployed as by `quelea run`, without --force. One that has failed is not
    /// deployed again. The files can read nothing outside the repository.
    ///
    /// Example: quelea sync https://git.example.com/shop.git deploy --branch main
    Sync(GitSync),
    /// List apps and their replicas
    Ps {
        /// Show only this app, as [NAMESPACE/]APP
        app: Option<String>,
        /// Watch for changes until interrupted
        #[arg(short, long)]
        watch: bool,
        #[command(flatten)]
        labels: Labels,
    },
    /// Set the number of replicas of an app
    ///
    /// The rest of the spec is unchanged. Example: quelea scale web 8
    Scale(Scale),
    /// Stop an app or project and keep its specs
    Stop(Targets),
    /// Start an app that is stopped, has completed or has failed
    Start(Forceable),
    /// Replace an app's pods a few at a time, or rerun a job
    Restart(Targets),
    /// Roll an app or project back, with its images and config files
    Rollback(Rollback),
    /// Delete an app, a file's apps or a whole namespace
    ///
    /// Volumes are kept; delete them with `quelea volume rm`.
    Rm(Rm),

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
    /// Run a command in a replica
    Exec(Exec),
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
    /// Show the status of the node you are connected to
    Status,
    /// Open the web dashboard
    Dashboard(Dashboard),

    /// Manage apps: specs, history, rollouts, one-off commands
    #[command(subcommand)]
    App(AppAction),
    /// Inspect replicas, copy files, attach, forward ports
    #[command(subcommand)]
    Pod(PodAction),
    /// List namespaces (Compose projects), or choose your default
    #[command(subcommand)]
    Namespace(NamespaceAction),
    /// Manage images, registry logins and mirrors
    #[command(subcommand)]
    Image(Image),
    /// Manage secrets
    #[command(subcommand)]
    Secret(Secret),
    /// Manage config files for apps
    #[command(subcommand)]
    Config(Config),
    /// Manage persistent volumes
    #[command(subcommand)]
    Volume(VolumeAction),
    /// Back up the flock: on a schedule with its volumes, or once
    ///
    /// The subcommands manage scheduled backups of apps, secrets and volumes to a restic
    /// repository. With DIR, the flock's specs, secrets, keys and images are written there once,
    /// without the data in volumes; repeated backups to the same directory are incremental.
    Backup(Backup),
    /// Manage host names and TLS certificates
    #[command(subcommand)]
    Ingress(Ingress),
    /// List or silence alerts
    #[command(subcommand)]
    Alert(AlertAction),
    /// Add, inspect, drain, upgrade and remove nodes
    #[command(subcommand)]
    Node(NodeAction),
    /// Check the flock; manage operators, quotas, keys and monitoring
    #[command(subcommand)]
    Flock(FlockAction),
    /// Link flocks as sites whose apps can reach each other
    #[command(subcommand)]
    Site(SiteAction),

    /// Run a development flock on this machine
    Dev(Dev),
    /// Create or extend a flock on Debian or Ubuntu over SSH
    ///
    /// The flock's keys are kept on this machine. Run it again to add machines, or to resume after
    /// an interruption. Existing nodes are left unchanged.
    Up(Up),
    /// Serve the dashboard and an HTTP API to a team
    ///
    /// The service signs with the limited keys of a directory, one for each role. People and
    /// programs sign in with a token, or through an OpenID Connect provider.
    Serve(TeamService),
    /// Build boot images and boot machines over the network
    #[command(subcommand)]
    Boot(Boot),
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
                "QUELEA_POD" => pod.map(str::to_owned),
                _ => None,
            });
            cli.global.node
        };
        assert_eq!(target("n2", Some("web.0")), None);
        assert_eq!(target("n2", None).as_deref(), Some("n2"), "of a dev flock");
        assert_eq!(target("n2@10.0.0.2", Some("web.0")).as_deref(), Some("n2@10.0.0.2"));
    }
}
