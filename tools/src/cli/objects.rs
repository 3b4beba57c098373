//! Arguments of the commands for operators, secrets, configs, registries and images.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::spellings::InvalidValue;
use super::{ShortScope, Watch};

/// `quelea flock operator`.
#[derive(Subcommand, Debug)]
pub enum Operator {
    /// List operators with their permissions and expiry
    Ls,
    /// Create your private key, and print the public key for `quelea flock operator add --key`
    Keygen {
        /// Directory for the key, which becomes your bundle; an existing key is kept
        dir: PathBuf,
    },
    /// Add an operator and write their bundle
    Add {
        /// Name of the operator
        name: String,
        /// Directory for the bundle, which the new operator passes to --flock
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Their public key, from `quelea flock operator keygen`; the bundle then holds no secret
        #[arg(long, value_name = "KEY")]
        key: Option<bundle::PublicKey>,
        #[command(flatten)]
        granted: GrantArgs,
    },
    /// Replace an operator's permissions; their key stays valid
    ///
    /// With --expires alone, the permissions stay. Without it, the expiry stays.
    Grant {
        /// Name of the operator
        name: String,
        #[command(flatten)]
        granted: GrantArgs,
    },
    /// Revoke an operator's key; their records are signed again with yours
    ///
    /// Lists the secrets that the key could read. Revoking an administrator also revokes the
    /// operators that they have added or changed.
    Rm {
        /// Name of the operator
        name: String,
        /// The key was not stolen: keep its rollback targets, and an administrator's operators
        #[arg(long)]
        retire: bool,
    },
}

/// `quelea secret`.
#[derive(Subcommand, Debug)]
pub enum Secret {
    /// List secrets and the nodes that can read them
    Ls(Watch),
    /// Create or update a secret; /run/secrets in running pods is updated at once
    Set {
        /// Name, as [NAMESPACE/]NAME
        name: String,
        #[command(flatten)]
        source: Source,
        /// Nodes that may read the secret and run its apps: comma-separated names, or a certified
        /// label [default: all]
        #[arg(long, value_delimiter = ',', value_name = "NODE|KEY=VALUE")]
        to: Vec<String>,
    },
    /// Print a secret; needs permission to set it
    Get {
        /// Name, as [NAMESPACE/]NAME
        name: String,
    },
    /// Delete a secret that no app uses
    Rm {
        /// Name, as [NAMESPACE/]NAME
        name: String,
    },
}

/// `quelea config`.
#[derive(Subcommand, Debug)]
pub enum Config {
    /// List configs
    Ls(Watch),
    /// Create or update a config; /run/configs in running pods is updated at once
    Set {
        /// Name, as [NAMESPACE/]NAME
        name: String,
        #[command(flatten)]
        source: Source,
    },
    /// Print a config
    Get {
        /// Name, as [NAMESPACE/]NAME
        name: String,
    },
    /// Delete a config that no app uses
    Rm {
        /// Name, as [NAMESPACE/]NAME
        name: String,
    },
}

/// `quelea image registry`.
#[derive(Subcommand, Debug)]
pub enum Registry {
    /// List registries that have a login, mirrors or a custom CA
    Ls,
    /// Store a registry login, encrypted, for the nodes to pull with
    #[command(
        long_about = "Store a registry login, encrypted, for the nodes to pull with\n\nThe password is read from standard input, a file or a command, and is verified before it is stored. Without --user, the login of docker or podman on this machine is used."
    )]
    Login {
        /// Registry or image name prefix (docker.io, ghcr.io, ghcr.io/acme)
        prefix: String,
        /// User name
        #[arg(short, long)]
        user: Option<String>,
        #[command(flatten)]
        source: Source,
        /// Restrict the login, and the images pulled with it, to this namespace [default: all]
        #[arg(
            long,
            value_name = "NAMESPACE",
            default_value = "default",
            hide_default_value = true
        )]
        namespace: String,
        #[command(flatten)]
        short_scope: ShortScope,
        /// Comma-separated nodes that may read the login; they pull for the others [default: all]
        #[arg(long, value_delimiter = ',', value_name = "NODE")]
        to: Vec<String>,
    },
    /// Delete a registry login
    Logout {
        /// Prefix that was passed to `login`
        prefix: String,
        /// Namespace that was passed to `login`
        #[arg(
            long,
            value_name = "NAMESPACE",
            default_value = "default",
            hide_default_value = true
        )]
        namespace: String,
        #[command(flatten)]
        short_scope: ShortScope,
    },
    /// Set the mirrors and CA of a registry, replacing its previous settings
    Set {
        /// Registry or image name prefix (docker.io, ghcr.io/acme, registry.example:5000)
        prefix: String,
        /// Mirror to try first, as `https://HOST[:PORT][/PATH]` (repeatable, tried in order)
        #[arg(long = "mirror", value_name = "URL")]
        mirrors: Vec<String>,
        /// Never contact the registry itself
        #[arg(long, requires = "mirrors")]
        only_mirrors: bool,
        /// CA certificates (PEM) to trust for the registry and its mirrors
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Run a local registry: `docker push localhost:PORT/NAME:TAG` adds NAME:TAG to the flock
    Serve {
        /// Port on localhost
        #[arg(long, default_value_t = 5000)]
        port: u16,
    },
    /// Delete the mirror and CA settings of a registry
    Unset {
        /// Prefix that was passed to `set`
        prefix: String,
    },
}

/// `quelea flock net`.
#[derive(Subcommand, Debug)]
pub enum Net {
    /// List the node's overlay peers
    Peers,
    /// List the connections to service addresses that the node tracks
    Flows,
    /// Resolve a DNS name from inside a replica and show the source of the answer
    Lookup {
        /// Replica, as [NAMESPACE/]APP[.SLOT]
        #[arg(value_name = "REPLICA")]
        pod: String,
        /// DNS name
        name: String,
    },
    /// Check whether traffic is allowed, or which node and rule would drop it
    Trace {
        /// Source, as [NAMESPACE/]APP[.SLOT] or an IP address
        from: String,
        /// Destination, in the same form, and optionally with :PORT or :PORT/udp
        to: String,
    },
}

/// The source of a value; standard input by default.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct Source {
    /// Read the value from a file, unchanged [default: standard input]
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<PathBuf>,
    /// Use a command's output; a single line loses its newline ('op read op://vault/db/password')
    #[arg(long, value_name = "COMMAND")]
    pub from_command: Option<String>,
}

/// An operator's permissions.
#[derive(Args, Debug)]
pub struct GrantArgs {
    /// Comma-separated permissions: deploy, image, secret, exec, debug, node; or metrics, for a key
    /// that can read only metrics [default: all]
    #[arg(long = "verb", value_delimiter = ',', value_name = "VERB", value_parser = verb)]
    pub verbs: Vec<records::Verb>,
    /// Comma-separated namespaces to restrict the operator to [default: all]
    #[arg(long = "namespace", value_delimiter = ',', value_name = "NAMESPACE")]
    pub namespaces: Vec<String>,
    /// Also allow reading the apps, logs and other data of all other namespaces
    #[arg(long, requires = "namespaces")]
    pub read_all: bool,
    /// Allow no change and no command in a pod; for a colleague or a wall screen
    #[arg(long, conflicts_with = "verbs")]
    pub read_only: bool,
    /// With --read-only: allow no reading of logs either
    #[arg(long, requires = "read_only")]
    pub no_logs: bool,
    /// Allow everything, also managing operators and inviting nodes without ca.key
    #[arg(long, conflicts_with_all = ["verbs", "namespaces", "read_only"])]
    pub admin: bool,
    /// When the key stops working: 90d, 2027-06-30 (at 00:00 UTC), or never
    #[arg(long, value_name = "TIME", value_parser = expiry)]
    pub expires: Option<u64>,
    #[command(flatten)]
    short_scope: ShortScope,
}

impl GrantArgs {
    /// Whether an expiry is given, and no permission.
    pub fn is_expiry_only(&self) -> bool {
        let has_rights = !self.verbs.is_empty() || !self.namespaces.is_empty() || self.read_only;
        self.expires.is_some() && !has_rights && !self.admin
    }

    /// Returns a key record with these permissions.
    pub fn record(&self) -> records::KeyRecord {
        let verbs = self.verbs.iter().map(|verb| verb.as_str());
        let verbs = verbs.chain(self.read_only.then_some(records::KeyRecord::READ));
        records::KeyRecord {
            verbs: verbs.map(str::to_owned).collect(),
            hides_logs: self.no_logs,
            namespaces: self.namespaces.clone(),
            reads_all: self.read_all,
            ..records::KeyRecord::default()
        }
    }
}

fn expiry(text: &str) -> Result<u64, InvalidValue> {
    super::spellings::expiry(text, identity::wall_ms())
}

fn verb(text: &str) -> Result<records::Verb, InvalidValue> {
    records::Verb::parse(text).ok_or(InvalidValue::Verb)
}

/// `quelea flock restore`.
#[derive(Args, Debug)]
pub struct Restore {
    /// Directory written by `quelea backup`
    pub dir: PathBuf,
    /// First step: write the new flock's bundle to this directory; the old machines cannot
    /// communicate with the new flock
    #[arg(long, value_name = "NEWDIR")]
    pub out: Option<PathBuf>,
    /// Do not wait for the apps to become ready
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait for the apps
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = super::spellings::seconds)]
    pub timeout: u64,
}

/// `quelea image`.
#[derive(Subcommand, Debug)]
pub enum Image {
    /// Build an OCI image from a directory
    Pack(Pack),
    /// Import an OCI layout (directory or tar) or a `docker save` archive
    Import {
        /// Path of the layout or archive
        path: PathBuf,
        /// Name in the flock [default: the name in the layout]
        #[arg(short, long)]
        tag: Option<String>,
    },
    /// Push a local image to the flock, uploading only missing layers
    ///
    /// Takes the name of an image in docker, podman, nerdctl or ctr, or the path of an OCI layout,
    /// a `docker save` archive or a root file system.
    Push {
        /// Image name or path
        #[arg(value_name = "IMAGE|PATH")]
        what: String,
        /// Name in the flock [default: the image's own name]
        #[arg(short, long)]
        tag: Option<String>,
        /// Owners of the files, if PATH is a root file system
        #[arg(long, value_enum, default_value_t)]
        owners: Owners,
    },
    /// Pull an image from its registry onto two nodes
    Pull {
        /// Image reference (nginx:1.27, ghcr.io/acme/web:3)
        image: String,
    },
    /// Show an image's layers, ports, volumes and health check
    Inspect {
        /// Image name
        image: String,
    },
    /// List an image's packages, or with --osv its known vulnerabilities
    Scan(super::Scan),
    /// Write an image to a tar archive for `docker load`, podman or skopeo
    Export {
        /// Image name
        image: String,
        /// Output file [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Copy an image to another site
    Copy {
        /// Image name
        image: String,
        /// Destination
        #[arg(long, value_name = "site:NAME")]
        to: String,
    },
    /// Check an image for disk corruption on every node that stores it
    Verify {
        /// Image name
        image: String,
    },
    /// List images
    Ls(Watch),
    /// Remove images; the nodes free the space shortly after
    Rm {
        /// Image name, or sha256:DIGEST to remove all names of an image
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Manage registry logins and mirrors
    #[command(subcommand)]
    Registry(Registry),
}

/// `quelea image pack`.
#[derive(Args, Debug)]
pub struct Pack {
    /// Directory that becomes the root file system
    pub dir: PathBuf,
    /// Output directory for the OCI layout
    #[arg(long)]
    pub out: PathBuf,
    /// Image name
    #[arg(short, long)]
    pub tag: String,
    /// Entrypoint, one argument at a time (repeatable)
    #[arg(long, allow_hyphen_values = true)]
    pub entrypoint: Vec<String>,
    /// Default arguments, one at a time (repeatable)
    #[arg(long, allow_hyphen_values = true)]
    pub cmd: Vec<String>,
    /// Set an environment variable, as KEY=VALUE (repeatable)
    #[arg(short, long)]
    pub env: Vec<String>,
    /// User, as USER or USER:GROUP, by name or id
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub user: String,
    /// Working directory
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub workdir: String,
    /// Signal that stops the container [default: SIGTERM]
    #[arg(long, default_value = "", hide_default_value = true, value_name = "SIGNAL")]
    pub stop_signal: String,
    /// Owners of the files in the image
    #[arg(long, value_enum, default_value_t)]
    pub owners: Owners,
    /// The image's architecture [default: that of the programs in DIR, else this machine's]
    #[arg(long, value_parser = ["amd64", "arm64"])]
    pub arch: Option<String>,
}

/// The owners of the files in an image that is made from a directory.
#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Owners {
    /// As on disk; but if the directory is yours and has no file of root, your files become root's
    #[default]
    Auto,
    /// As on disk
    Keep,
    /// All files belong to root
    Root,
}
