//! The verbs of `quelea app`, `quelea pod` and `quelea namespace`.

use clap::Subcommand;

use super::{Attach, Convert, PortForward, RunOnce, Spec, Start, Watch};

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
    /// Forward local ports to a replica
    PortForward(PortForward),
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
