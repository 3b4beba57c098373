//! The errors of this crate.

use std::{io, path::PathBuf};

/// Why boot files cannot be read, assembled or served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed. `op` is a verb.
    #[error("cannot {op} {}: {source}", path.display())]
    Io { op: &'static str, path: PathBuf, source: io::Error },
    /// A name or a size does not fit the cpio format. `path` is inside the archive.
    #[error("invalid cpio entry {path}: {what}")]
    Cpio { path: String, what: &'static str },
    /// An EFI program cannot take further sections.
    #[error("cannot build the unified kernel image: {what}")]
    Pe { what: &'static str },
    /// A boot directory is missing or damaged.
    #[error(
        "invalid boot directory {0}: {what}; make a boot directory with `quelea boot build --out {0}`",
        path.display()
    )]
    BootDir { path: PathBuf, what: String },
    /// The interface to serve on is ambiguous or unusable.
    #[error("{what}")]
    Interface { what: String },
    /// A `udp` or `tcp` port cannot be bound. `holder` is the process that has it, if known.
    #[error("{protocol} port {port}{}", port_advice(holder.as_deref(), source))]
    Port { protocol: &'static str, port: u16, holder: Option<String>, source: io::Error },
    /// The socket of the protocol `what` failed.
    #[error("the {what} server stopped: {source}")]
    Serve { what: &'static str, source: io::Error },
    /// A machine's credentials cannot be issued or read. The cause names the machine.
    #[error(transparent)]
    Credentials(io::Error),
}

fn port_advice(holder: Option<&str>, source: &io::Error) -> String {
    match holder {
        Some(who) => {
            format!(" is taken by {who}: stop that program, or serve from another machine")
        }
        None if source.kind() == io::ErrorKind::PermissionDenied => {
            format!(": {source}; serving needs root: run `quelea boot serve` with sudo")
        }
        None => format!(" cannot be bound: {source}"),
    }
}

impl Error {
    pub(crate) fn io(op: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { op, path, source }
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;
