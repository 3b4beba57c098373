//! Arguments of `quelea sync`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::spellings::seconds;

/// `quelea sync`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct GitSync {
    /// Without a subcommand, this process follows the branch
    #[command(subcommand)]
    pub action: Option<SyncAction>,
    #[command(flatten)]
    pub follow: Follow,
    /// Make one pass, and fail unless the project is then in sync
    #[arg(long)]
    pub once: bool,
    /// After each pass, write `ok` or the problem to this file
    #[arg(long, value_name = "FILE")]
    pub health_file: Option<PathBuf>,
}

/// The commands for projects that follow a repository.
#[derive(Subcommand, Debug)]
pub enum SyncAction {
    /// Follow a branch from an app in the flock, and raise alerts
    ///
    /// The app gets a key for this project only. The command waits for its first pass. Run it
    /// again, with all options, to change them or to upgrade the app.
    Install(Box<InstallSync>),
    /// List the projects that follow a repository
    Ls(super::Watch),
    /// Deploy the newest commit again, after a failure or to undo drift
    Retry {
        /// Project name
        project: String,
    },
    /// Delete a project's sync app and revoke its key; the project keeps running
    Rm {
        /// Project name
        project: String,
    },
    /// Copy this program to a directory (used by the app's init container)
    #[command(hide = true)]
    Unpack {
        /// The pod's shared volume
        dir: PathBuf,
    },
}

/// What to follow, and how.
#[derive(Args, Debug)]
pub struct Follow {
    /// Repository, as for `git clone`
    #[arg(required = true)]
    pub url: Option<String>,
    /// Compose files, manifests, specs or directories in the repository
    #[arg(default_value = ".", value_name = "PATH")]
    pub paths: Vec<String>,
    /// Branch or tag [default: the repository's default branch]
    #[arg(long, value_name = "NAME")]
    pub branch: Option<String>,
    /// The only namespace to deploy to; `install` requires it [default: that of the files]
    #[arg(long, value_name = "NAME")]
    pub project: Option<String>,
    /// Time between passes
    #[arg(long, default_value = "1m", value_name = "TIME", value_parser = seconds)]
    pub interval: u64,
    /// Time after which a rollout counts as failed
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = seconds)]
    pub timeout: u64,
    /// Undo drift instead of reporting it
    #[arg(long)]
    pub self_heal: bool,
    /// Delete the apps that a commit removes from their file; volumes are kept
    #[arg(long)]
    pub remove_orphans: bool,
    /// When to resolve image tags at their registry
    #[arg(long, value_enum, env = "QUELEA_PULL", default_value_t = super::Pull::Missing)]
    pub pull: super::Pull,
    /// Connect to the first of these nodes that answers, as NAME@ADDRESS[:PORT] (repeatable)
    #[arg(long, value_name = "NODE")]
    pub api: Vec<String>,
    /// Enable a profile (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Compose options")]
    pub profile: Vec<String>,
    /// Read variables from this file of the repository instead of .env (repeatable)
    #[arg(long, value_name = "PATH", help_heading = "Compose options")]
    pub env_file: Vec<String>,
    /// Local file with KEY=VALUE lines, which the files see instead of your environment
    #[arg(long, value_name = "FILE", help_heading = "Compose options")]
    pub variables: Option<PathBuf>,
    /// File with the token or password for an HTTPS repository
    #[arg(long, value_name = "FILE", help_heading = "Git options")]
    pub token_file: Option<PathBuf>,
    /// User that the token belongs to
    #[arg(long, default_value = "git", value_name = "NAME", help_heading = "Git options")]
    pub username: String,
    /// Certificate of the server's private CA
    #[arg(long, value_name = "FILE", help_heading = "Git options")]
    pub ca_file: Option<PathBuf>,
    /// Private SSH key, without a passphrase
    #[arg(long, value_name = "FILE", help_heading = "Git options")]
    pub ssh_key: Option<PathBuf>,
    /// File with the SSH server's host key
    #[arg(long, value_name = "FILE", help_heading = "Git options")]
    pub known_hosts: Option<PathBuf>,
    /// Time after which a git command is killed
    #[arg(long, default_value = "1m", value_name = "TIME", value_parser = seconds, help_heading = "Git options")]
    pub git_timeout: u64,
}

/// `quelea sync install`.
#[derive(Args, Debug)]
pub struct InstallSync {
    #[command(flatten)]
    pub follow: Follow,
    /// Reach the nodes from an address on a granted interface, such as home=192.168.1.60/24
    #[arg(long, value_name = "INTERFACE=ADDRESS")]
    pub lan: Option<String>,
    /// Image with git and sh, and with ssh for an SSH repository
    #[arg(long, default_value = "docker.io/library/buildpack-deps:trixie-scm")]
    pub image: String,
    /// The quelea binary for the nodes' platform [default: this one]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// Do not wait for the first pass
    #[arg(short, long)]
    pub detach: bool,
}
