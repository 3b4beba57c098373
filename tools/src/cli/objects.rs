//! Arguments of commands about what apps use: secrets, images, volumes, registries, rules; and about operators.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `quelea operator`.
#[derive(Subcommand, Debug)]
pub enum Operator {
    /// List the operators and what they may do
    Ls,
    /// Make a bundle for another operator, whose key counts from then on
    Add {
        /// The operator's name
        name: String,
        /// The directory for the bundle, which is what that operator gives to --flock
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// What it may do
        #[command(flatten)]
        granted: GrantArgs,
    },
    /// Change what an operator may do, in place of what it was granted before; its key stays
    Grant {
        /// The operator's name
        name: String,
        /// What it may do
        #[command(flatten)]
        granted: GrantArgs,
    },
    /// End an operator's key; what it has signed stays, signed anew by you
    Rm {
        /// The operator's name
        name: String,
    },
}

/// `quelea secret`.
#[derive(Subcommand, Debug)]
pub enum Secret {
    /// List the secrets, and which nodes can read each
    Ls,
    /// Seal a value; pods that have it in /run/secrets see the new one at once
    Set {
        /// [NAMESPACE/]NAME
        name: String,
        /// Where the value comes from
        #[command(flatten)]
        source: Source,
        /// Only these nodes can read it, and run the apps that use it, with commas between; KEY=VALUE means those with this certified label
        /// [default: all]
        #[arg(long, value_delimiter = ',', value_name = "NODE|KEY=VALUE")]
        to: Vec<String>,
    },
    /// Print a value, as an operator who may set it
    Get {
        /// [NAMESPACE/]NAME
        name: String,
    },
    /// Delete a secret that no app uses
    Rm {
        /// [NAMESPACE/]NAME
        name: String,
    },
}

/// `quelea config`.
#[derive(Subcommand, Debug)]
pub enum Config {
    /// List the config objects
    Ls,
    /// Give a new version; pods that have it in /run/configs see it at once
    Set {
        /// [NAMESPACE/]NAME
        name: String,
        /// Where it comes from
        #[command(flatten)]
        source: Source,
    },
    /// Print one
    Get {
        /// [NAMESPACE/]NAME
        name: String,
    },
    /// Delete one that no app uses
    Rm {
        /// [NAMESPACE/]NAME
        name: String,
    },
}

/// `quelea registry`.
#[derive(Subcommand, Debug)]
pub enum Registry {
    /// List registries with a login, mirrors or an authority of their own
    Ls,
    /// Seal a login for the images that begin so; nodes pull with it from now on
    #[command(
        long_about = "Seal a login for the images that begin so; nodes pull with it from now on.\n\nThe password comes from standard input, a file or a command, and is tried before anything is changed. Without --user the login is taken that docker or podman has on this machine."
    )]
    Login {
        /// `ghcr.io`, `ghcr.io/acme`, `docker.io`
        prefix: String,
        /// The user's name
        #[arg(short, long)]
        user: Option<String>,
        /// Where the password comes from
        #[command(flatten)]
        source: Source,
        /// Only for apps of this namespace, which alone may run what comes by it [default: all]
        #[arg(
            long,
            value_name = "NAMESPACE",
            default_value = "default",
            hide_default_value = true
        )]
        namespace: String,
        /// Only these nodes can read it, and ask the registry for all, with commas between [default: all]
        #[arg(long, value_delimiter = ',', value_name = "NODE")]
        to: Vec<String>,
    },
    /// Delete a login
    Logout {
        /// As it was given
        prefix: String,
        /// Whose it is
        #[arg(
            long,
            value_name = "NAMESPACE",
            default_value = "default",
            hide_default_value = true
        )]
        namespace: String,
    },
    /// Say how the images are reached that begin so; what was said before is replaced
    Set {
        /// `docker.io`, `ghcr.io/acme`, `registry.example:5000`
        prefix: String,
        /// Ask this first: `https://HOST[:PORT][/FOLDER]`; several are asked in their order
        #[arg(long = "mirror", value_name = "URL")]
        mirrors: Vec<String>,
        /// Never ask the registry itself
        #[arg(long, requires = "mirrors")]
        only_mirrors: bool,
        /// Certificates that may vouch for it and its mirrors, in PEM
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Take what `docker push localhost:PORT/NAME:TAG` sends, and give it to the flock as NAME:TAG
    Serve {
        /// Where to listen on this machine
        #[arg(long, default_value_t = 5000)]
        port: u16,
    },
    /// Forget what was said by `set`
    Unset {
        /// As it was given
        prefix: String,
    },
}

/// `quelea net`.
#[derive(Subcommand, Debug)]
pub enum Net {
    /// List the nodes that the one asked sends packets to
    Peers,
    /// List the connections to apps' own addresses that the node asked keeps
    Flows,
    /// Look a name up from inside a replica, and say where the answer is from
    Lookup {
        /// [NAMESPACE/]APP[.SLOT]
        pod: String,
        name: String,
    },
    /// Say whether one may speak with the other, and which node would drop it by which rule
    Trace {
        /// [NAMESPACE/]APP[.SLOT], or an IPv4 address
        from: String,
        /// The same
        to: String,
    },
}

/// `quelea volume`.
#[derive(Subcommand, Debug)]
pub enum VolumeAction {
    /// List them with their nodes
    Ls,
    /// Delete the files of an app that is deleted, or of a slot that it has no more; they are kept for a while (`retain`, a week where the spec says nothing)
    Rm {
        /// [NAMESPACE/]APP[.SLOT]
        name: String,
        /// Keep nothing, neither what was deleted before
        #[arg(long)]
        now: bool,
    },
    /// Move the files of a replica to another node, and the replica with them
    Move {
        /// [NAMESPACE/]APP.SLOT
        name: String,
        /// The node [default: the best place]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// Do not wait until it is there
        #[arg(long)]
        detach: bool,
    },
    /// Copy the files of a replica: of one that is stopped, a dump that it has just written, or all at one moment where its disk takes
    /// snapshots (btrfs, XFS)
    ///
    /// quelea volume copy db.0 --to n3 --volume dump -- pg_dumpall -f /dump/all.sql
    Copy {
        /// [NAMESPACE/]APP.SLOT
        name: String,
        /// The node that keeps it, beside the last two; or a directory of the replica's node, which has to grant it
        #[arg(long, value_name = "NODE|DIRECTORY")]
        to: String,
        /// Only this volume
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
        /// Run in the replica first; nothing is copied if it fails
        #[arg(last = true, requires = "volume")]
        command: Vec<String>,
    },
    /// Have a replica go on with files that a node has kept: a copy, or what was deleted or replaced
    Restore {
        /// [NAMESPACE/]APP.SLOT
        name: String,
        /// The node that has them
        #[arg(long, value_name = "NODE")]
        from: String,
        /// Which of them, as `quelea volume ls` shows it [default: what was written last]
        #[arg(long, value_name = "NUMBER")]
        kept: Option<String>,
        /// A copy in a directory of that node, which has to grant it
        #[arg(long, value_name = "DIRECTORY", conflicts_with = "kept")]
        path: Option<String>,
        /// Refuse a copy that is older: 24h
        #[arg(long, value_name = "TIME")]
        max_age: Option<String>,
    },
    /// Give up the files of a replica, whose node will not come back: it starts without any
    Abandon {
        /// [NAMESPACE/]APP.SLOT
        name: String,
    },
}

/// Where a value comes from; standard input if nothing is said.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct Source {
    /// The value is this file, byte for byte
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<PathBuf>,
    /// The value is what this command prints, without its last newline: op read op://vault/db/password
    #[arg(long, value_name = "COMMAND")]
    pub from_command: Option<String>,
}

/// What an operator may do.
#[derive(Args, Debug)]
pub struct GrantArgs {
    /// deploy, image, secret, exec, node: some of them, with commas between; or metrics, for a key that reads nothing else [default: all]
    #[arg(long = "verb", value_delimiter = ',', value_name = "VERB", value_parser = verb)]
    pub verbs: Vec<records::Verb>,
    /// Only in these namespaces, with commas between [default: in all]
    #[arg(long = "namespace", value_delimiter = ',', value_name = "NAMESPACE")]
    pub namespaces: Vec<String>,
    /// Read apps, logs and all else of the other namespaces, too
    #[arg(long, requires = "namespaces")]
    pub read_all: bool,
}

impl GrantArgs {
    /// The part of a key record that says so.
    pub fn record(&self) -> records::KeyRecord {
        records::KeyRecord {
            verbs: self.verbs.iter().map(|verb| verb.as_str().to_owned()).collect(),
            namespaces: self.namespaces.clone(),
            reads_all: self.read_all,
            ..records::KeyRecord::default()
        }
    }
}

fn verb(text: &str) -> Result<records::Verb, String> {
    records::Verb::parse(text).ok_or_else(|| {
        let all = records::Verb::ALL.map(records::Verb::as_str).join(", ");
        format!("there is {all}")
    })
}

/// `quelea restore`.
#[derive(Args, Debug)]
pub struct Restore {
    /// What `quelea backup` wrote
    pub dir: PathBuf,
    /// First step: make the new flock's bundle here. The old machines are then neither heard nor do they hear
    #[arg(long, value_name = "NEWDIR")]
    pub out: Option<PathBuf>,
    /// Return once the flock has everything
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting for the apps after this many seconds
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea image`.
#[derive(Subcommand, Debug)]
pub enum Image {
    /// Make an OCI image from a directory
    Pack(Pack),
    /// Bring an image into the flock: an OCI layout (directory or tar) or a `docker save`
    Import {
        /// The layout
        path: PathBuf,
        /// Its name in the flock, where the layout has none or another
        #[arg(short, long)]
        tag: Option<String>,
    },
    /// Send an image of this machine to the flock: only the layers that the node asked lacks
    ///
    /// From docker, podman, nerdctl or ctr by its name there; from an OCI layout, a `docker save`, or a root directory by its path.
    Push {
        /// Its name, or a path
        what: String,
        /// Its name in the flock, where it has none or another
        #[arg(short, long)]
        tag: Option<String>,
    },
    /// Give the flock an image of a registry, by the name that it has there; two nodes get it at once
    Pull {
        /// `nginx:1.27`, `ghcr.io/acme/web:3`
        image: String,
    },
    /// Show what an image is made of, and what it says of itself: ports, volumes, its check
    Inspect {
        /// Its name
        image: String,
    },
    /// List an image's packages, or with --osv its known vulnerabilities
    Scan(super::Scan),
    /// Write an image to a tar that `docker load`, podman and skopeo read
    Export {
        /// Its name
        image: String,
        /// The tar [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Have each node that holds an image read it again, and say where a disk has changed it
    Verify {
        /// Its name
        image: String,
    },
    /// List the flock's images
    Ls,
    /// Take images out of the flock; nodes give back the room soon after
    Rm {
        /// A name, or sha256:DIGEST for an image under all its names
        #[arg(required = true)]
        images: Vec<String>,
    },
}

/// `quelea image pack`.
#[derive(Args, Debug)]
pub struct Pack {
    /// The directory that becomes the root file system
    pub dir: PathBuf,
    /// Where to write the OCI layout
    #[arg(long)]
    pub out: PathBuf,
    /// The image's name
    #[arg(short, long)]
    pub tag: String,
    /// The program and its first arguments; may be repeated
    #[arg(long, allow_hyphen_values = true)]
    pub entrypoint: Vec<String>,
    /// Default arguments; may be repeated
    #[arg(long, allow_hyphen_values = true)]
    pub cmd: Vec<String>,
    /// KEY=VALUE; may be repeated
    #[arg(short, long)]
    pub env: Vec<String>,
    /// UID, UID:GID, or names
    #[arg(short, long, default_value = "")]
    pub user: String,
    /// Working directory
    #[arg(short, long, default_value = "")]
    pub workdir: String,
    /// Signal that asks the program to end; SIGTERM where none is given
    #[arg(long, default_value = "", value_name = "SIGNAL")]
    pub stop_signal: String,
}
