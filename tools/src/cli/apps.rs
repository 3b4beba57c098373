//! Arguments of the commands for apps and their replicas.

use clap::{Args, ValueEnum};

use super::spellings::InvalidValue;
use crate::port_mapping::PortMapping;

/// `quelea run`.
#[derive(Args, Debug)]
#[command(
    after_help = "Exit codes:\n  0  all replicas are ready\n  3  the update failed and was rolled back\n  4  the update failed and is paused\n  5  the update was still in progress after --timeout\n\nIf an IMAGE run without --port exits by itself, its output is printed and its exit code is returned. If one of several specs is invalid, none is submitted."
)]
pub struct Run {
    /// The apps to submit
    #[command(flatten)]
    pub apps: Apps,
    /// Do not wait for the replicas to become ready
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// The input of `quelea run` and `quelea plan`.
#[derive(Args, Debug)]
pub struct Apps {
    /// An image (nginx, ghcr.io/acme/web:2), a spec file, a Compose or Kubernetes file, a directory
    /// of *.toml specs, or - for standard input
    #[arg(value_name = "IMAGE|SPEC")]
    pub what: String,
    /// More specs, submitted together with the first; after a Compose file, the services to deploy;
    /// after an image, its arguments
    #[arg(value_name = "SPEC")]
    pub more: Vec<String>,
    /// Arguments for the image's entrypoint
    #[arg(last = true)]
    pub args: Vec<String>,
    /// Options for an app that is run from an image
    #[command(flatten)]
    pub options: ImageOptions,
    /// Options for Compose files
    #[command(flatten)]
    pub translation: ComposeOptions,
    /// If several local volumes could become the named VOLUME, take the files of this replica; the
    /// others are not deleted (repeatable)
    #[arg(long, value_name = "VOLUME=APP.SLOT")]
    pub keep: Vec<String>,
    /// Delete the apps that came from this file and are no longer in it; their volumes are kept
    #[arg(long)]
    pub remove_orphans: bool,
    /// Describe this revision in the project's history
    #[arg(long, value_name = "TEXT")]
    pub message: Option<String>,
    /// When to resolve image tags at their registry
    #[arg(long, value_enum, env = "QUELEA_PULL", default_value_t = Pull::Missing)]
    pub pull: Pull,
    #[command(flatten)]
    pub gate: super::Gate,
    /// The site that this run is for, if the command line or the spec names sites.
    #[arg(skip)]
    pub at_site: Option<String>,
    /// `args` were typed without `--`.
    #[arg(skip)]
    pub has_bare_command: bool,
}

impl Apps {
    /// All positional arguments before `--`.
    #[must_use]
    pub fn all(&self) -> Vec<String> {
        std::iter::once(&self.what).chain(&self.more).cloned().collect()
    }
}

impl std::ops::Deref for Run {
    type Target = Apps;

    fn deref(&self) -> &Apps {
        &self.apps
    }
}

/// `quelea app convert`.
#[derive(Args, Debug)]
pub struct Convert {
    /// Compose or Kubernetes files, or their directory; later Compose files override earlier ones
    #[arg(value_name = "FILE", default_value = ".")]
    pub files: Vec<std::path::PathBuf>,
    /// Include passwords and the values of secrets in the commands to run first
    #[arg(long)]
    pub show_secrets: bool,
    /// Options for Compose files
    #[command(flatten)]
    pub translation: ComposeOptions,
}

/// Options for Compose files.
#[derive(Args, Clone, Debug, Default)]
pub struct ComposeOptions {
    /// Namespace of the apps [default: the Compose project name]
    #[arg(long, value_name = "NAME", help_heading = "Compose options")]
    pub project: Option<String>,
    /// Enable a profile (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Compose options")]
    pub profile: Vec<String>,
    /// Read variables from this file instead of .env; with an IMAGE, they become its environment
    /// (repeatable)
    #[arg(long, value_name = "FILE", help_heading = "Compose options")]
    pub env_file: Vec<std::path::PathBuf>,
    /// Accept a hazard or a difference in behaviour; the error message names the word to pass
    /// (repeatable)
    #[arg(long, value_name = "WORD", help_heading = "Compose options")]
    pub force: Vec<String>,
}

/// Options for an app that is run from an image, without a spec file.
#[derive(Args, Debug, Default)]
pub struct ImageOptions {
    /// Name of the app, as [NAMESPACE/]NAME [default: the image's name]
    #[arg(long, help_heading = "Image options")]
    pub name: Option<String>,
    /// Number of replicas [default: 1]
    #[arg(long, value_parser = replicas, help_heading = "Image options")]
    pub replicas: Option<u32>,
    /// Container port; the first one is used for the readiness check (repeatable)
    #[arg(long, value_parser = port, help_heading = "Image options")]
    pub port: Vec<u16>,
    /// Publish by host name (shop.example.com:80/https) or on a node port (8080:80) (repeatable)
    #[arg(short, long, value_name = "MAPPING", help_heading = "Image options")]
    pub publish: Vec<PortMapping>,
    /// Set an environment variable (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE", help_heading = "Image options")]
    pub env: Vec<String>,
}

/// Parses a replica count, with the same bounds as a spec.
fn replicas(text: &str) -> Result<u32, InvalidValue> {
    if text.trim().starts_with(['+', '-']) {
        return Err(InvalidValue::RelativeReplicas);
    }
    let number = text.trim().parse().ok().filter(|number| *number <= 10_000);
    number.ok_or(InvalidValue::Replicas)
}

/// Parses a container port: `80` or `80/tcp`.
fn port(text: &str) -> Result<u16, InvalidValue> {
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let text = text.trim();
    let text = text.strip_suffix("/tcp").unwrap_or(text);
    if let Some(port) = number(text) {
        return Ok(port);
    }
    if let Some((outside, inside)) = text.rsplit_once(':') {
        let outside = outside.rsplit(':').next().unwrap_or(outside);
        let [text, outside, inside] = [text, outside, inside].map(str::to_owned);
        return Err(InvalidValue::PortMapping { text, outside, inside });
    }
    if text.ends_with("/udp") {
        return Err(InvalidValue::UdpPort);
    }
    if text.contains('-') {
        return Err(InvalidValue::PortRange);
    }
    Err(InvalidValue::Port)
}

/// The image pull policy.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pull {
    /// On every run
    Always,
    /// On every run, unless the tag came by `image push`, `import` or `pull`
    Missing,
    /// Use only images that the flock has
    Never,
}

/// `quelea top`.
#[derive(Args, Debug)]
pub struct Top {
    /// Show only this app or replica, as [NAMESPACE/]APP[.SLOT]
    pub app: Option<String>,
    #[command(flatten)]
    pub labels: super::Labels,
    /// Sort order
    #[arg(short, long, value_enum, default_value_t = SortBy::Cpu)]
    pub sort: SortBy,
    /// Show only this node (repeatable)
    #[arg(long, value_name = "NODE")]
    pub on: Vec<String>,
    /// Refresh interval
    #[arg(short, long, default_value_t = 2.0, value_name = "SECONDS", value_parser = seconds)]
    pub every: f64,
    /// Print once and exit, even on a terminal
    #[arg(long)]
    pub once: bool,
    /// Summarize usage since this time, at most a day ago (1h, 03:00)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Print every sample since that time as CSV
    #[arg(long, requires = "since")]
    pub csv: bool,
}

/// Parses a refresh interval; the lower bound limits the load on the nodes.
fn seconds(text: &str) -> Result<f64, InvalidValue> {
    let seconds = text.parse::<f64>().ok().filter(|seconds| (0.5..=3600.0).contains(seconds));
    seconds.ok_or(InvalidValue::Interval)
}

/// The sort order of `quelea top`.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// Most CPU first
    Cpu,
    /// Most memory first
    Memory,
    /// By name
    Name,
}

/// `quelea stop`, `quelea start` and `quelea restart`.
#[derive(Args, Debug)]
pub struct Targets {
    /// App, as [NAMESPACE/]APP; or a project, as its name or its file. Several act as one project
    #[arg(id = "app", value_name = "APP", required_unless_present = "selector")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub labels: super::Labels,
    /// Return as soon as the change is submitted
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// The one app of `quelea scale`, `quelea rollback` and `quelea app resume`.
#[derive(Args, Debug)]
pub struct Start {
    /// App, as [NAMESPACE/]APP; rollback also takes a project's name or file
    pub app: String,
    /// Return as soon as the change is submitted
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea scale`.
#[derive(Args, Debug)]
pub struct Scale {
    /// Accept a hazard; the error message names the word to pass (repeatable)
    #[arg(long, value_name = "WORD")]
    pub force: Vec<String>,
    #[command(flatten)]
    pub app: Start,
    /// New number of replicas
    #[arg(value_parser = replicas)]
    pub replicas: u32,
    /// Further apps, which are scaled in turn; the first may be written like this too
    #[arg(value_name = "APP=REPLICAS", value_parser = app_and_replicas)]
    pub more: Vec<(String, u32)>,
}

fn app_and_replicas(text: &str) -> Result<(String, u32), InvalidValue> {
    let (app, count) = text.split_once('=').ok_or(InvalidValue::Replicas)?;
    Ok((app.to_owned(), replicas(count)?))
}

/// `quelea rollback`.
#[derive(Args, Debug)]
pub struct Rollback {
    /// Generation, or a project's revision, from `quelea app history` [default: the last one that
    /// was ready on all replicas; repeat the command to go further back]
    #[arg(short, long, visible_alias = "revision", value_name = "NUMBER", value_parser = super::spellings::generation)]
    pub generation: Option<u64>,
    #[command(flatten)]
    pub app: Start,
    /// Accept a hazard; the error message names the word to pass (repeatable)
    #[arg(long, value_name = "WORD")]
    pub force: Vec<String>,
}

/// Options of `quelea start`.
#[derive(Debug, Args)]
pub struct Forceable {
    #[command(flatten)]
    pub app: Targets,
    /// Accept a hazard; the error message names the word to pass (repeatable)
    #[arg(long, value_name = "WORD")]
    pub force: Vec<String>,
}

/// `quelea rm`.
#[derive(Args, Debug)]
pub struct Rm {
    #[command(flatten)]
    pub translation: ComposeOptions,
    /// Apps to delete, as [NAMESPACE/]APP, or Compose or Kubernetes files
    #[arg(required_unless_present_any = ["namespace", "selector"], conflicts_with = "namespace")]
    pub app: Vec<String>,
    #[command(flatten)]
    pub labels: super::Labels,
    /// Delete all apps and secrets of this namespace; configs and volumes are kept
    #[arg(long, value_name = "NAMESPACE", conflicts_with = "selector")]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub short_scope: super::ShortScope,
    /// With a file, also delete the apps that are no longer in it
    #[arg(long)]
    pub remove_orphans: bool,
    /// Do not ask for confirmation before deleting a namespace
    #[arg(short, long)]
    pub yes: bool,
    /// Return as soon as the change is submitted
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait before giving up
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea app spec`.
#[derive(Args, Debug)]
pub struct Spec {
    /// App, as [NAMESPACE/]APP
    #[arg(required_unless_present = "help")]
    pub app: Option<String>,
    /// Print the reference of all spec keys, or of one (--help stop.signal)
    #[arg(short, long, value_name = "KEY", num_args = 0..=1)]
    pub help: Option<Option<String>>,
    /// Print this generation from `quelea app history` instead of the current one
    #[arg(short, long, value_name = "NUMBER", value_parser = super::spellings::generation)]
    pub generation: Option<u64>,
    /// Print it even if its signer is no longer an operator; review it before you run it
    #[arg(long, requires = "generation")]
    pub unverified: bool,
}

/// `quelea logs`.
#[derive(Args, Debug)]
pub struct Logs {
    /// Replica, as [NAMESPACE/]APP.SLOT; APP for all replicas; or a project's name or file
    #[arg(id = "app", value_name = "REPLICA", required_unless_present = "selector")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub labels: super::Labels,
    /// Container name [default: all containers]
    #[arg(short, long)]
    pub container: Option<String>,
    /// Stream new output until interrupted
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show from the end of each container's log
    #[arg(long, value_name = "LINES", value_parser = super::spellings::lines)]
    pub tail: Option<usize>,
    /// Show logs since a relative time (90s, 10m, 2h) or a timestamp (2026-01-31T12:00:00Z)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub since: Option<String>,
    /// Show only lines that match this regular expression; (?i) ignores case
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    pub grep: Option<regex_lite::Regex>,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
    /// Show the logs of the pod that this replica replaced
    #[arg(short, long)]
    pub previous: bool,
}

/// `quelea exec`.
#[derive(Args, Debug)]
#[command(
    after_help = "Returns the command's exit code, or:\n  1      quelea itself failed\n  125    the command could not be started for another reason\n  126    the command is not executable\n  127    the command was not found\n  128+N  the command was killed by signal N"
)]
pub struct Exec {
    /// Replica, as [NAMESPACE/]APP.SLOT, or APP for the first replica
    #[arg(value_name = "REPLICA")]
    pub pod: String,
    /// Container name [default: the first container]
    #[arg(short, long)]
    pub container: Option<String>,
    #[command(flatten)]
    pub process: Process,
    /// Command and its arguments; the `--` may be left out
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub argv: Vec<String>,
}

/// The options of a command in a container.
#[derive(Args, Debug, Default)]
pub struct Process {
    /// Pass standard input to the command
    #[arg(short = 'i', long)]
    pub stdin: bool,
    /// Allocate a terminal; use -it for a shell
    #[arg(short = 't', long)]
    pub tty: bool,
    /// Run as USER or USER:GROUP, by name or id [default: the container's user]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub user: String,
    /// Working directory [default: the container's]
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    pub workdir: String,
    /// Set an environment variable; without a value, pass on your own (repeatable)
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
}

/// `quelea app run-once`.
#[derive(Args, Debug)]
#[command(after_help = "Returns the command's exit code, as `quelea exec` does.")]
pub struct RunOnce {
    /// App, as [NAMESPACE/]APP
    pub app: String,
    /// Container name [default: the first main container]
    #[arg(short, long)]
    pub container: Option<String>,
    /// Use this program instead of the entrypoint; an empty value removes the entrypoint
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// With `writers`, also write exclusive volumes that are in use
    #[arg(long, value_name = "WORD")]
    pub force: Vec<String>,
    #[command(flatten)]
    pub process: Process,
    /// Seconds to wait for the pod to start
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
    /// Command and its arguments, passed to the entrypoint if there is one [default: the app's]
    #[arg(last = true, value_name = "COMMAND")]
    pub argv: Vec<String>,
}

/// `quelea pod attach`.
#[derive(Args, Debug)]
pub struct Attach {
    /// Replica, as [NAMESPACE/]APP.SLOT, or APP for the first replica
    #[arg(value_name = "REPLICA")]
    pub pod: String,
    /// Container name [default: the first main container]
    #[arg(short, long)]
    pub container: Option<String>,
    /// Do not attach standard input
    #[arg(long)]
    pub no_stdin: bool,
}

/// `quelea pod port-forward`.
#[derive(Args, Debug)]
pub struct PortForward {
    /// Replica, as [NAMESPACE/]APP.SLOT, or APP for the first replica
    #[arg(value_name = "REPLICA")]
    pub pod: String,
    /// Ports to forward; a single number is used for both, and local port 0 picks a free one
    #[arg(required = true, value_name = "LOCAL:REMOTE")]
    pub ports: Vec<String>,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::{Cli, Command, Image};

    #[test]
    fn docker_style_port_is_rejected_with_a_hint() {
        let parse = |port: &str| Cli::try_parse_from(["quelea", "run", "web", "--port", port]);
        for (port, help) in [
            ("8080:80", "`port = 8080`, `to = 80`"),
            ("127.0.0.1:8080:80", "`port = 8080`, `to = 80`"),
            ("53/udp", "write a spec"),
            ("80-82", "--port 80 --port 81"),
            ("0", "1 to 65535"),
        ] {
            let error = parse(port).unwrap_err().to_string();
            assert!(error.contains(help), "{error}");
        }
        parse("80/tcp").unwrap();
    }

    #[test]
    fn arguments_of_an_image_may_begin_with_a_hyphen() {
        let line = "quelea image pack dir --out x --tag x --entrypoint sh --cmd -c --cmd true";
        let Command::Image(Image::Pack(pack)) = Cli::parse_from(line.split(' ')).command else {
            panic!("another command");
        };
        assert_eq!((&*pack.cmd[0], &*pack.cmd[1]), ("-c", "true"));
    }
}
