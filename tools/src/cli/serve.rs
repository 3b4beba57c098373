//! Arguments of `quelea serve`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `quelea serve`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct TeamService {
    /// Without a subcommand, this process serves
    #[command(subcommand)]
    pub action: Option<ServeAction>,
    /// Directory with a bundle for each role, and optionally serve.toml
    #[arg(required = true)]
    pub dir: Option<PathBuf>,
}

/// The commands for the service.
#[derive(Subcommand, Debug)]
pub enum ServeAction {
    /// Install the service as a systemd unit, or as an app
    ///
    /// It gets a copy of the directory. Run the command again after a change there, or to upgrade
    /// the app.
    Install {
        /// Directory with a bundle for each role, and serve.toml
        dir: PathBuf,
        /// Run it as an app, whose keys only these nodes can read: names or KEY=VALUE labels
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        on: Vec<String>,
        /// The quelea binary for the nodes' platform [default: this one]
        #[arg(long, value_name = "FILE", requires = "on")]
        program: Option<PathBuf>,
    },
    /// Manage the tokens of programs and people
    #[command(subcommand)]
    Token(TokenAction),
}

/// The commands for tokens.
#[derive(Subcommand, Debug)]
pub enum TokenAction {
    /// Make a token, and print it once
    ///
    /// You need all rights of the role. The token works while your key has them.
    Add {
        /// Its name in the history and the audit log
        name: String,
        /// The operator whose key the service uses for it
        #[arg(long, value_name = "OPERATOR")]
        role: String,
        /// When it expires (12h, 90d, 2027-06-30)
        #[arg(long, value_name = "TIME", default_value = "90d")]
        expires: String,
    },
    /// List tokens
    Ls,
    /// Revoke a token
    Rm {
        /// Token name
        name: String,
    },
}
