//! Arguments of commands about apps and their replicas.

use clap::{Args, ValueEnum};

pub use super::spellings::with_negative_numbers;

/// `quelea run`.
#[derive(Args, Debug)]
#[command(
    after_help = "Ends with 0 once all replicas are ready, 3 when the update failed and was undone, 4 when it failed and is paused, 5 when it is undecided after --timeout. An image alone, without --port, whose program ends by itself: its output, and its exit code. Of several specs nothing is submitted while one is wrong."
)]
pub struct Run {
    /// What is submitted
    #[command(flatten)]
    pub apps: Apps,
    /// Return once the flock has it
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this many seconds
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// What `quelea run` submits, and `quelea plan` looks at.
#[derive(Args, Debug)]
pub struct Apps {
    /// An image, as `nginx` or `ghcr.io/acme/web:2`; or a spec: a file, anything that ends in .toml, a directory for each *.toml in it, or - for standard input
    #[arg(value_name = "IMAGE|SPEC")]
    pub what: String,
    /// More specs, which are one change with the first
    #[arg(value_name = "SPEC")]
    pub more: Vec<String>,
    /// Arguments for the image's program
    #[arg(last = true)]
    pub args: Vec<String>,
    /// What an app of an image alone is given
    #[command(flatten)]
    pub quick: Quick,
    /// How Compose files are read
    #[command(flatten)]
    pub translation: Translation,
    /// Ask registries what an image's tag means now
    #[arg(long, value_enum, env = "QUELEA_PULL", default_value_t = Pull::Missing)]
    pub pull: Pull,
    #[command(flatten)]
    pub gate: super::Gate,
}

impl Apps {
    /// All words that name what is meant.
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

/// `quelea convert`.
#[derive(Args, Debug)]
pub struct Convert {
    /// Compose files, of which later ones are laid over earlier ones, or the folder that has them
    #[arg(value_name = "FILE", default_value = ".")]
    pub files: Vec<std::path::PathBuf>,
    /// How they are read
    #[command(flatten)]
    pub translation: Translation,
}

/// How Compose files are read.
#[derive(Args, Clone, Debug, Default)]
pub struct Translation {
    /// Of Compose files: the namespace of their apps [default: the project's name, as docker compose finds it]
    #[arg(long, value_name = "NAME")]
    pub project: Option<String>,
    /// Of Compose files: switch a profile on; may be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Of Compose files: read variables from here instead of .env; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<std::path::PathBuf>,
    /// Of Compose files: take a change of meaning, by the word that the refusal names
    #[arg(long, value_name = "WORD")]
    pub force: Vec<String>,
}

/// What an app of an image alone is given; a spec says these itself.
#[derive(Args, Debug, Default)]
pub struct Quick {
    /// The app's name: [NAMESPACE/]NAME [default: the image's]
    #[arg(long)]
    pub name: Option<String>,
    /// How many replicas [default: 1]
    #[arg(long, value_parser = replicas)]
    pub replicas: Option<u32>,
    /// A port that it listens on; may be repeated. It is ready once it answers at the first
    #[arg(long, value_parser = port)]
    pub port: Vec<u16>,
    /// Publish it by name, shop.example.com:80/https, or at a port of the nodes, 8080:80; may be repeated
    #[arg(short, long, value_name = "MAPPING")]
    pub publish: Vec<super::PortMapping>,
    /// KEY=VALUE; may be repeated
    #[arg(short, long)]
    pub env: Vec<String>,
}

/// As specs have them.
fn replicas(text: &str) -> Result<u32, String> {
    if text.trim().starts_with(['+', '-']) {
        return Err("not by how many, but how many there are to be: 0 to 10000".into());
    }
    let number = text.trim().parse().ok().filter(|number| *number <= 10_000);
    number.ok_or_else(|| "a whole number is needed, 0 to 10000".into())
}

/// One port of a container, `80` or `80/tcp`.
fn port(text: &str) -> Result<u16, String> {
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let text = text.trim();
    let text = text.strip_suffix("/tcp").unwrap_or(text);
    if let Some(port) = number(text) {
        return Ok(port);
    }
    if let Some((outside, inside)) = text.rsplit_once(':') {
        let outside = outside.rsplit(':').next().unwrap_or(outside);
        return Err(format!(
            "this is the container's port alone: --port {inside}. To publish it at the nodes, write -p {text}, or a spec with `[[publish]]`, `port = {outside}`, `to = {inside}`; `quelea port-forward` brings it to this machine"
        ));
    }
    if text.ends_with("/udp") {
        return Err("it is asked by TCP whether it is ready: write a spec for a UDP port".into());
    }
    if text.contains('-') {
        return Err("one port at a time is needed: --port 80 --port 81".into());
    }
    Err("a port is needed, 1 to 65535".into())
}

/// When registries are asked.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pull {
    /// Always
    Always,
    /// For what has no name in the flock
    Missing,
    /// Never
    Never,
}

/// `quelea top`.
#[derive(Args, Debug)]
pub struct Top {
    /// Only replicas of this app: [NAMESPACE/]APP, or one of them: [NAMESPACE/]APP.SLOT
    pub app: Option<String>,
    /// What comes first
    #[arg(short, long, value_enum, default_value_t = SortBy::Cpu)]
    pub sort: SortBy,
    /// Only this node; may be repeated
    #[arg(long, value_name = "NODE")]
    pub on: Vec<String>,
    /// Seconds between two looks on a terminal
    #[arg(short, long, default_value_t = 2.0, value_name = "SECONDS", value_parser = seconds)]
    pub every: f64,
    /// Print once, also on a terminal
    #[arg(long)]
    pub once: bool,
    /// Sum up the history instead, of at most a day: 1h, 03:00
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Print each point of that history as CSV
    #[arg(long, requires = "since")]
    pub csv: bool,
}

/// A pause that leaves the nodes time for other things.
fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "a number of seconds is needed".to_owned())?;
    if (0.5..=3600.0).contains(&seconds) { Ok(seconds) } else { Err("0.5 to 3600 s".into()) }
}

/// By what `quelea top` sorts.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// Most CPU first
    Cpu,
    /// Most memory first
    Memory,
    /// By name
    Name,
}

/// `quelea stop`.
#[derive(Args, Debug)]
pub struct Stop {
    /// [NAMESPACE/]APP
    pub app: String,
    /// Return once the flock knows
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this many seconds
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea start`, `quelea restart` and `quelea resume`.
#[derive(Args, Debug)]
pub struct Start {
    /// [NAMESPACE/]APP
    pub app: String,
    /// Return once the flock knows
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this many seconds
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea scale`.
#[derive(Args, Debug)]
pub struct Scale {
    /// The app
    #[command(flatten)]
    pub app: Start,
    /// How many
    #[arg(value_parser = replicas)]
    pub replicas: u32,
}

/// `quelea rollback`.
#[derive(Args, Debug)]
pub struct Rollback {
    /// To which version, as `quelea history` counts them. Default: the last that served in all replicas; given again, the one before that
    #[arg(short, long, value_name = "NUMBER", value_parser = super::spellings::generation)]
    pub generation: Option<u64>,
    /// The app
    #[command(flatten)]
    pub app: Start,
}

/// `quelea rm`.
#[derive(Args, Debug)]
pub struct Rm {
    #[command(flatten)]
    pub translation: Translation,
    /// [NAMESPACE/]APP, or a Compose or Kubernetes file; volumes stay
    #[arg(required_unless_present = "namespace", conflicts_with = "namespace")]
    pub app: Option<String>,
    /// Delete each app and each sealed value of this namespace
    #[arg(long, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Do not ask before a namespace is deleted
    #[arg(short, long)]
    pub yes: bool,
    /// Return once the flock knows
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this many seconds
    #[arg(long, default_value_t = 120, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea spec`.
#[derive(Args, Debug)]
pub struct Spec {
    /// [NAMESPACE/]APP
    #[arg(required_unless_present = "help")]
    pub app: Option<String>,
    /// Explain the keys that a spec may have, or one of them: --help stop.signal
    #[arg(short, long, value_name = "KEY", num_args = 0..=1)]
    pub help: Option<Option<String>>,
    /// An older one, as `quelea history` counts them
    #[arg(short, long, value_name = "NUMBER", value_parser = super::spellings::generation)]
    pub generation: Option<u64>,
    /// Print it also where its signer is no operator any more: read it before you run it
    #[arg(long, requires = "generation")]
    pub unverified: bool,
}

/// `quelea logs`.
#[derive(Args, Debug)]
pub struct Logs {
    /// [NAMESPACE/]APP.SLOT, or APP for all of its replicas
    pub pod: String,
    /// Which container; all of them where none is given
    #[arg(short, long)]
    pub container: Option<String>,
    /// Go on until interrupted
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last lines, of each container
    #[arg(long, value_name = "LINES", value_parser = super::spellings::lines)]
    pub tail: Option<usize>,
    /// Only what was written since: 90s, 10m, 2h ago, or a moment like 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub since: Option<String>,
    /// Only lines that match this regular expression; (?i) ignores case
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    pub grep: Option<regex_lite::Regex>,
    /// Print when each line was written
    #[arg(short, long)]
    pub timestamps: bool,
    /// Of a replica that was replaced: what the one before it wrote
    #[arg(short, long)]
    pub previous: bool,
}

/// `quelea exec`.
#[derive(Args, Debug)]
#[command(
    after_help = "It ends with the program's exit code: 128 + N where signal N ended it, 127 where there is no such program, 126 where it cannot be run, 125 where something else kept it from starting. Of `quelea` itself: 1."
)]
pub struct Exec {
    /// [NAMESPACE/]APP.SLOT, or APP for its first replica
    pub pod: String,
    /// Which container; the first where none is given
    #[arg(short, long)]
    pub container: Option<String>,
    /// Pass standard input on
    #[arg(short = 'i', long)]
    pub stdin: bool,
    /// Give the program a terminal, which is this one: -it for a shell
    #[arg(short = 't', long)]
    pub tty: bool,
    /// Who runs it: USER or USER:GROUP, names of the image or numbers [default: the container's]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub user: String,
    /// Where it starts [default: the container's]
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    pub workdir: String,
    /// A variable beside the container's own; may be repeated; without a value yours is passed on
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Program and arguments
    #[arg(last = true, required = true)]
    pub argv: Vec<String>,
}

/// `quelea attach`.
#[derive(Args, Debug)]
pub struct Attach {
    /// [NAMESPACE/]APP.SLOT, or APP for its first replica
    pub pod: String,
    /// Which container; the first main one where none is given
    #[arg(short, long)]
    pub container: Option<String>,
    /// Only watch: pass no input on
    #[arg(long)]
    pub no_stdin: bool,
}

/// `quelea port-forward`.
#[derive(Args, Debug)]
pub struct PortForward {
    /// [NAMESPACE/]APP.SLOT, or APP for its first replica
    pub pod: String,
    /// LOCAL:REMOTE, or one number for both; LOCAL 0 takes a free port; may be repeated
    #[arg(required = true, value_name = "LOCAL:REMOTE")]
    pub ports: Vec<String>,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::{Cli, Command, Image};

    #[test]
    fn a_port_that_is_written_as_docker_has_it_is_explained() {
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
