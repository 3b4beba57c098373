//! Arguments of the commands that install Quelea on machines and remove it.

use clap::Args;

/// `quelea up`.
#[derive(Args, Debug)]
pub struct Up {
    /// The machines, as `ssh` takes them: root@10.0.0.11, ssh://root@10.0.0.11:2222 or a `Host` of
    /// ~/.ssh/config
    #[arg(required = true, value_name = "HOST")]
    pub hosts: Vec<String>,
    /// The flock whose keys are in ~/.config/quelea/NAME; created if missing [default: the only
    /// flock there, else `flock`]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Node label for these machines (repeatable)
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// Also replace a different build of quelead, one node at a time; pods keep running
    #[arg(long)]
    pub upgrade: bool,
    /// Forget a dead node first, so that its reinstalled machine can take its name
    #[arg(long)]
    pub replace: bool,
}

/// `quelea node rm`.
#[derive(Args, Debug)]
pub struct Remove {
    /// The node's name, or its machine as `quelea up` takes it
    #[arg(value_name = "NODE|HOST")]
    pub target: String,
    /// Also delete the node's images, logs and volumes; the volumes are listed first
    #[arg(long)]
    pub purge: bool,
    /// Stop the node's pods without waiting for them to run elsewhere, whatever their budgets
    #[arg(long)]
    pub force: bool,
    /// Give up after this many seconds if pods cannot move; nothing is removed then
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea flock doctor`.
#[derive(Args, Debug)]
pub struct Doctor {
    /// Machines, as `quelea up` takes them [default: this machine, and the cabling and hardware of
    /// the flock's machines that boot Quelea]
    #[arg(value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Also write a support bundle to this file: the flock's state and the nodes' logs as JSON,
    /// without secrets, pods' logs, config files, variables and arguments
    #[arg(long, value_name = "FILE")]
    pub report: Option<std::path::PathBuf>,
}

/// `quelea node invite`.
#[derive(Args, Debug)]
pub struct Invite {
    /// Name of the new node
    #[arg(value_name = "NODE")]
    pub target: String,
    /// Node label (repeatable)
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// How long the invite is valid: 30m, 24h
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = sched::spec::units::duration_ms)]
    pub expires: u64,
    /// Print a command for a machine that has the Quelea package; it needs no `curl`
    #[arg(long)]
    pub installed: bool,
    /// Forget a dead node of that name first
    #[arg(long)]
    pub replace: bool,
}
