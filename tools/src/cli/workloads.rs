//! The verbs of `quelea app`, `quelea pod` and `quelea namespace`.

use clap::{Args, Subcommand};

use super::{Attach, Convert, PortForward, Process, Pull, RunOnce, Spec, Start, Watch};

/// `quelea app`.
#[derive(Subcommand, Debug)]
pub enum AppAction {
    /// List apps
    Ls(Watch),
    /// Print an app's spec, or the spec reference (--help)
    ///
    /// To deploy an older one: quelea app spec web --generation 3 | quelea run -
    #[command(after_help = "Short form: quelea spec")]
    #[command(disable_help_flag = true, visible_alias = "inspect")]
    Spec(Spec),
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
    /// Pause an app's rollout
    Pause {
        /// App, as [NAMESPACE/]APP
        app: String,
    },
    /// Resume a paused rollout
    Resume(Start),
    /// Trigger a cron app outside its schedule
    RunNow {
        /// App, as [NAMESPACE/]APP
        app: String,
    },
    /// Run a one-off command with an app's image, variables and volumes
    ///
    /// The command gets a pod of its own, which is deleted afterwards, so it also works while the
    /// app crashes or is stopped. Example: quelea app run-once shop/web -- ./manage.py migrate
    RunOnce(RunOnce),
    /// Convert Compose or Kubernetes files to specs
    ///
    /// Unsupported settings are reported on standard error.
    Convert(Convert),
}

/// `quelea pod`.
#[derive(Subcommand, Debug)]
pub enum PodAction {
    /// List replicas
    Ls {
        /// Show only those of this app, as [NAMESPACE/]APP
        app: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show a replica's containers and dropped log output
    Inspect {
        /// Replica, as [NAMESPACE/]APP.SLOT (web.0), or APP.NODE for a daemon
        #[arg(value_name = "REPLICA")]
        target: String,
    },
    /// Copy files out of or into a running container
    ///
    /// The image needs no tar. Example: quelea pod cp web.0:/etc/nginx ./nginx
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
    /// Run a tool image in a replica's network and process namespaces
    ///
    /// It can capture the pod's packets, and sees the container's files below /target.
    ///
    /// Example: quelea pod debug web.0 --image nicolaka/netshoot -- tcpdump -n
    Debug {
        /// Replica, as [NAMESPACE/]APP.SLOT, or APP for the first replica
        #[arg(value_name = "REPLICA")]
        target: String,
        /// Container name [default: the first main container]
        #[arg(short, long)]
        container: Option<String>,
        #[command(flatten)]
        tool: DebugTool,
    },
    /// Forward local ports to a replica
    PortForward(PortForward),
}

/// The options of `quelea pod debug` and `quelea node debug`.
#[derive(Args, Debug)]
#[command(mut_arg("user", |it| it.help("Run as UID or UID:GID [default: 0]")))]
#[command(mut_arg("workdir", |it| it.help("Working directory [default: /]")))]
pub struct DebugTool {
    /// The image with the tools
    #[arg(long)]
    pub image: String,
    /// When to ask the registry for the image
    #[arg(long, value_enum, env = "QUELEA_PULL", default_value_t = Pull::Missing)]
    pub pull: Pull,
    #[command(flatten)]
    pub process: Process,
    /// Command and its arguments [default: the image's]
    #[arg(last = true, value_name = "COMMAND")]
    pub argv: Vec<String>,
}

/// `quelea namespace`.
#[derive(Subcommand, Debug)]
pub enum NamespaceAction {
    /// List namespaces (Compose projects) and their apps
    Ls(Watch),
    /// Show or set your default namespace
    ///
    /// Names without a namespace are then in that one, and lists show only it. Files still name
    /// their own. The setting is stored on this machine, for all flocks.
    Use {
        /// The new default
        #[arg(value_name = "NAMESPACE")]
        name: Option<String>,
        /// Have no default
        #[arg(long, conflicts_with = "name")]
        unset: bool,
    },
}
