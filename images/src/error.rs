//! The errors of this crate.

use std::{fmt, io, path::PathBuf};

/// Why an image could not be made. Nothing that existed before was changed: products are written
/// beside their final name and renamed into place last.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed.
    Io {
        /// What was attempted, e.g. `read`.
        op: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A program on the build machine (apt, dpkg-deb) could not be run or failed.
    Tool {
        command: String,
        /// Its exit status or the reason it did not start.
        status: String,
        /// The end of what it wrote to stderr.
        stderr: String,
    },
    /// Neither apt nor the cache has such a kernel package.
    NoKernel {
        /// The package that was asked for.
        package: String,
        /// Where a cached copy was looked for.
        cache: PathBuf,
    },
    /// The package lacks a kernel or its modules.
    BadKernel { path: PathBuf, what: &'static str },
    /// A module file is not an xz-compressed ELF64 relocatable with a `.modinfo`.
    BadModule { path: PathBuf, what: &'static str },
    /// A set names a module that this kernel neither has nor builds in.
    NoModule {
        module: String,
        /// The set, or the module that needs it.
        needed_by: String,
    },
    /// A finished image lacks something a module in it depends on.
    Incomplete {
        module: String,
        /// What it needs and the image lacks.
        needs: String,
    },
    /// A name or a size does not fit the cpio format.
    Cpio {
        /// The path inside the archive.
        path: String,
        what: &'static str,
    },
    /// An EFI program that cannot take further sections.
    Pe { what: &'static str },
    /// A boot directory is missing or damaged.
    BootDir { path: PathBuf, what: String },
    /// The interface to serve on is ambiguous or unusable.
    Interface {
        /// Why, and what to do.
        what: String,
    },
    /// A port cannot be bound.
    Port {
        /// `udp` or `tcp`.
        protocol: &'static str,
        port: u16,
        /// The process that holds the port, if known.
        holder: Option<String>,
        source: io::Error,
    },
    /// A server's socket failed.
    Serve {
        /// The protocol.
        what: &'static str,
        source: io::Error,
    },
    /// A machine's credentials cannot be issued or read. The cause names the machine.
    Credentials { source: io::Error },
    /// A bzImage that cannot be turned into a vmlinux.
    BzImage { what: &'static str },
}

impl Error {
    pub(crate) fn io(op: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { op, path, source }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { op, path, source } => write!(f, "cannot {op} {}: {source}", path.display()),
            Self::Tool { command, status, stderr } => {
                write!(f, "`{command}` failed: {status}: {}", stderr.trim())
            }
            Self::NoKernel { package, cache } => write!(
                f,
                "kernel package {package} not found: apt does not offer it, and it is not cached in {}",
                cache.display()
            ),
            Self::BadKernel { path, what } => {
                write!(f, "invalid kernel package in {}: {what}", path.display())
            }
            Self::BadModule { path, what } => {
                write!(f, "invalid kernel module {}: {what}", path.display())
            }
            Self::NoModule { module, needed_by } => {
                write!(f, "module {module}, needed by {needed_by}, is not in this kernel")
            }
            Self::Incomplete { module, needs } => {
                write!(
                    f,
                    "boot image is incomplete: kernel module {module} needs {needs}, which is \
                     missing"
                )
            }
            Self::Cpio { path, what } => write!(f, "invalid cpio entry {path}: {what}"),
            Self::Pe { what } => write!(f, "cannot build the unified kernel image: {what}"),
            Self::BootDir { path, what } => write!(
                f,
                "invalid boot directory {}: {what}; make a boot directory with `quelea boot build --out {}`",
                path.display(),
                path.display()
            ),
            Self::Interface { what } => write!(f, "{what}"),
            Self::Port { protocol, port, holder: Some(who), .. } => {
                write!(
                    f,
                    "{protocol} port {port} is taken by {who}: stop that program, or serve from another machine"
                )
            }
            Self::Port { protocol, port, source, .. }
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                write!(
                    f,
                    "{protocol} port {port}: {source}; serving needs root: run `quelea boot \
                     serve` with sudo"
                )
            }
            Self::Port { protocol, port, source, .. } => {
                write!(f, "{protocol} port {port} cannot be bound: {source}")
            }
            Self::Serve { what, source } => write!(f, "the {what} server stopped: {source}"),
            Self::Credentials { source } => write!(f, "{source}"),
            Self::BzImage { what } => write!(f, "cannot unpack the kernel's bzImage: {what}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } | Self::Port { source, .. } | Self::Serve { source, .. } => {
                Some(source)
            }
            _ => None,
        }
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;
