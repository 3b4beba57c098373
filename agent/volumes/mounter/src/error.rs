//! Why network storage cannot be used.

use std::fmt::Display;
use std::io;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// A failure, with the server that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {cause}")]
pub struct Error {
    /// Such as `volume shop/data on NFS server 10.0.0.5:/export/shop/data`.
    pub subject: String,
    pub cause: Cause,
}

/// What went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Cause {
    #[error("the server does not answer; check that it runs, and that the nodes can reach it")]
    NoAnswer,
    #[error("cannot resolve the server's name {host}: {error}")]
    Resolve { host: String, error: String },
    #[error("cannot connect to the server: {error}; check its address and port")]
    Connect { error: String },
    #[error("the server has no such export, share or directory; check the path, or put it back")]
    NoDirectory,
    #[error(
        "the pool or the image does not exist; create the image with `rbd create --size SIZE {image}`"
    )]
    NoImage { image: String },
    #[error(
        "the server denies access; check the user and the password or key, and that it admits this node"
    )]
    Denied,
    #[error(
        "another node has the image locked; it is taken over about 30 s after that node stops \
         talking to Ceph"
    )]
    Locked,
    #[error(
        "the image has features that this kernel lacks, or has no `exclusive-lock`; see `rbd info`"
    )]
    ImageFeatures,
    #[error(
        "this node has not become its primary: the other copy is in use, or too few of its voters \
         answer; see `quelea volume ls`"
    )]
    NotPrimary,
    #[error("its reads and writes are stuck; check this node's disk, and see `quelea volume ls`")]
    Stuck,
    #[error("its file system is damaged; stop its apps, and run `quelea volume repair NAME`")]
    Damaged,
    #[error("a pod, a backup or another command is using it; repeat this when that has ended")]
    InUse,
    #[error(
        "the node's host uses its device, such as through multipathd or LVM; see `lsblk` there, \
         and exclude the device"
    )]
    Claimed,
    #[error("{error}")]
    Iscsi { error: String },
    #[error(
        "it holds no ext4 or XFS file system that this node can mount; only a blank one is formatted"
    )]
    NoFileSystem,
    #[error("this node's kernel has no `{module}` module; install it, or upgrade the boot image")]
    NoModule { module: String },
    #[error(
        "the kernel or the server refuses the mount options or the protocol version; see the class's `--option`"
    )]
    Options,
    #[error("its files are being replaced; if that import or restore was interrupted, repeat it")]
    RestoreInterrupted,
    #[error("it is not mounted on this node")]
    NotMounted,
    /// The mount will not work again: the directory was replaced, or this node was fenced.
    #[error("the mount is broken ({error})")]
    Broken { error: String },
    /// `op` is what was attempted, such as `create the directory`.
    #[error("cannot {op}: {error}")]
    Io { op: String, error: String },
}

impl Cause {
    pub(crate) fn io<E: Display>(op: &'static str) -> impl Fn(E) -> Self {
        move |error| Self::Io { op: op.to_owned(), error: error.to_string() }
    }

    /// Explains an error of mount(2) or of mapping an image.
    pub(crate) fn of_mount(errno: Errno, module: &str) -> Self {
        match errno {
            Errno::NOENT | Errno::NOTDIR | Errno::NXIO | Errno::REMCHG => Self::NoDirectory,
            Errno::ACCESS | Errno::PERM | Errno::KEYEXPIRED | Errno::KEYREVOKED => Self::Denied,
            Errno::TIMEDOUT | Errno::HOSTDOWN | Errno::INPROGRESS | Errno::AGAIN => Self::NoAnswer,
            Errno::CONNREFUSED | Errno::HOSTUNREACH | Errno::NETUNREACH | Errno::CONNRESET => {
                Self::Connect { error: io::Error::from(errno).to_string() }
            }
            Errno::NODEV => Self::NoModule { module: module.to_owned() },
            Errno::INVAL | Errno::PROTONOSUPPORT | Errno::OPNOTSUPP => Self::Options,
            _ => Self::io("mount it")(io::Error::from(errno)),
        }
    }
}
