//! The errors of this crate.

use std::{io, path::PathBuf};

/// Why an image could not be made. Nothing that existed before was changed: products are written
/// beside their final name and renamed into place last.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed. `op` is a verb.
    #[error("cannot {op} {}: {source}", path.display())]
    Io { op: &'static str, path: PathBuf, source: io::Error },
    /// A program on the build machine (apt, dpkg-deb, sbsign) could not be run or failed. `status`
    /// is its exit status or the reason it did not start.
    #[error("`{command}` failed: {status}: {}", stderr.trim())]
    Tool { command: String, status: String, stderr: String },
    /// Neither apt nor the cache has such a kernel package.
    #[error(
        "kernel package {package} not found: apt does not offer it, and it is not cached in {}",
        cache.display()
    )]
    NoKernel { package: String, cache: PathBuf },
    /// The package lacks a kernel or its modules.
    #[error("invalid kernel package in {}: {what}", path.display())]
    BadKernel { path: PathBuf, what: &'static str },
    /// A module file is not an xz-compressed ELF64 relocatable with a `.modinfo`.
    #[error("invalid kernel module {}: {what}", path.display())]
    BadModule { path: PathBuf, what: &'static str },
    /// A set or a module names a module that this kernel neither has nor builds in.
    #[error("module {module}, needed by {needed_by}, is not in this kernel")]
    NoModule { module: String, needed_by: String },
    /// `--module` names a module that this kernel neither has nor builds in.
    #[error(
        "--module {module}: Linux {release} has no such module; check its name, use the rack set, \
         which has the most drivers, or build it out of tree and give its directory with --add"
    )]
    UnknownModule { module: String, release: String },
    /// A module built out of tree depends on one that is nowhere.
    #[error(
        "--add: {} needs the module {needs}, which this kernel lacks; add its .ko file too",
        path.display()
    )]
    NoDependency { path: PathBuf, needs: String },
    /// The vermagic of a module built out of tree is not the kernel's, which would refuse it.
    #[error(
        "--add: {} is built for the kernel `{module}`, but the image has `{kernel}`; build it \
         again with that kernel's headers, or choose its kernel with --kernel",
        path.display()
    )]
    OtherKernel { path: PathBuf, module: String, kernel: String },
    /// A directory of `--add`, or a file in it, cannot go into an image.
    #[error("--add: {}: {what}", path.display())]
    BadAddition { path: PathBuf, what: &'static str },
    /// The image that is in the directory has additions that the new one would lack.
    #[error(
        "the image in this directory has {lost}, which the new one would lack; repeat its \
         --module and --add flags, or give --drop-additions"
    )]
    DropsAdditions { lost: String },
    /// A program that writes the ISO is not installed.
    #[error("--iso needs the program {0}; run `apt-get install xorriso mtools`")]
    NoIsoProgram(&'static str),
    /// The boot directory cannot become an ISO.
    #[error("cannot write the ISO: {0}")]
    Iso(&'static str),
    /// A finished image lacks something a module in it depends on.
    #[error("boot image is incomplete: kernel module {module} needs {needs}, which is missing")]
    Incomplete { module: String, needs: String },
    /// No firmware package has a file that a driver asks for, and it is no known exception.
    #[error(
        "the driver {module} asks for the firmware {file}, which Debian's packages lack; add it \
         with --firmware-dir DIR, or build with --no-firmware"
    )]
    NoFirmware { module: String, file: String },
    #[error("the qemu set has unsigned modules, which Secure Boot refuses; sign the rack set")]
    UnsignedModules,
    #[error("{} is not a Linux program for x86-64 or arm64; --quelead takes the quelead binary", .0.display())]
    NoProgram(PathBuf),
    #[error(
        "the kernel is for {kernel}, but quelead is for {quelead}; give both for one architecture"
    )]
    OtherArchitecture { kernel: abi::Arch, quelead: abi::Arch },
    /// A bzImage that cannot be turned into a vmlinux.
    #[error("cannot unpack the kernel's bzImage: {what}")]
    BzImage { what: &'static str },
    #[error(transparent)]
    Archive(#[from] netboot::Error),
}

impl Error {
    pub(crate) fn io(op: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { op, path, source }
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;
