//! The errors of this crate.

use std::io;

/// Why an installation, a wipe or a repair did not happen. Only `Disk`, `Io`, `PartlyWiped` and
/// `Unrepaired` may follow a write. `found` describes the machine's disks.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("no disk has the serial number {wanted}: {found}")]
    NoSuchDisk { wanted: String, found: String },
    #[error(
        "several disks have the serial number {wanted}; detach all but one, or give the device name of an NVMe namespace: {found}"
    )]
    AmbiguousDisk { wanted: String, found: String },
    #[error("name one disk, or two different ones for a mirror")]
    DiskCount,
    #[error(
        "no disk of 1 GiB or more is blank: {found}; `quelea node disk wipe NODE SERIAL` erases one"
    )]
    NoneBlank { found: String },
    #[error(
        "more than two disks are blank: {found}; name one by its serial number, or two for a mirror"
    )]
    ManyBlank { found: String },
    #[error(
        "a mirror would leave much of the larger blank disk unused: {found}; name one by its \
         serial number, or both"
    )]
    UnequalBlank { found: String },
    #[error(
        "this machine's Secure Boot has revoked the loader {file} ({cause}); run `apt-get update`, \
         and make new boot files with `quelea boot build`"
    )]
    RevokedLoader { file: &'static str, cause: String },
    #[error(
        "{disk} is not blank; to erase it, repeat the command with --wipe, or run `quelea node disk wipe`"
    )]
    NotBlank { disk: String },
    #[error("{disk} is in use by this node ({role}), and is never erased")]
    OwnDisk { disk: String, role: String },
    #[error("disk {disk} is mounted or part of a running RAID or LVM volume; stop that first")]
    Busy { disk: String },
    #[error("{disk} is too small: at least {mib} MiB are needed")]
    TooSmall { disk: String, mib: u64 },
    #[error(
        "{disk} holds a node's state that is not in use; repair it with `quelea node disk repair`, \
         or erase it with `quelea node disk wipe`"
    )]
    OtherState { disk: String },
    #[error(
        "the state disk {disk} has no {mib} MiB of free space in one piece for a boot partition; \
         free some, or name a blank disk for the boot partition"
    )]
    NoRoomInPlace { disk: String, mib: u64 },
    #[error("invalid boot files: {0}; make new ones with `quelea boot build`")]
    Image(io::Error),
    #[error("the quelead in these boot files is too old to be installed; build them with this one")]
    OldImage,
    #[error(
        "these boot files are for {0}, but this machine is {own}; build them from a quelead for {own}",
        own = abi::Arch::HOST
    )]
    OtherArchitecture(abi::Arch),
    #[error("this node has no boot files to use; pass a boot directory with --boot DIR")]
    NoImage,
    #[error("this node is not installed on a disk; see `quelea node install`")]
    NotInstalled,
    #[error(
        "the last upgrade is still on trial; wait until `quelea node inspect` shows it as confirmed"
    )]
    OnTrial,
    #[error(
        "only one of the old and the new boot image is signed with your key, and a trial cannot \
         test the change of the loader; use `quelea node install --boot DIR`"
    )]
    OtherLoader,
    #[error("there is no running mirror to add the disk to")]
    NoMirror,
    #[error("both disks of the mirror work or are being rebuilt; detach the one to replace first")]
    MirrorComplete,
    #[error("no disk has a state file system: {found}")]
    NoState { found: String },
    #[error(
        "the state file system is mounted; if it has errors, `quelea node reboot` leaves it \
         unmounted"
    )]
    StateMounted,
    #[error("e2fsck could not repair {device}:\n{output}")]
    Unrepaired { device: String, output: String },
    #[error("this machine has no TPM 2.0; enable it in the firmware, or install without --encrypt")]
    NoTpm,
    #[error("the {0} boot image cannot open encrypted disks; build it with `--with encryption`")]
    NoEncryptionPart(&'static str),
    #[error(
        "this node has its state on a disk, which cannot be encrypted in place; drain it, boot it \
         with `state = \"memory\"`, and install it with --wipe"
    )]
    PlainState,
    #[error(
        "the disk key is bound to the boot at installation; for an image that is signed with your \
         key, enable Secure Boot and boot that image first"
    )]
    OtherChain,
    #[error("{disk} holds no pool")]
    NoPool { disk: String },
    #[error("its disk is missing; put it back, or see `quelea node pool import --help`")]
    PoolMissing,
    #[error(
        "the disk of its mirror that has the newest data is missing; put it back, or accept older \
         data with `quelea node pool import`"
    )]
    PoolOutdated,
    #[error("several disks have a copy of it; detach all but one")]
    PoolCloned,
    #[error("its previous mount is still in use")]
    PoolBusy,
    #[error("its file system has errors; run `quelea node pool repair`")]
    PoolDamaged,
    #[error(
        "it is encrypted with another key; import it on a node with encrypted disks, and pass its \
         previous node's key with --key-file"
    )]
    PoolKey,
    #[error("the kernel's random number generator failed")]
    Random,
    #[error("{cause}; only {wiped} had been wiped")]
    PartlyWiped { wiped: String, cause: Box<Error> },
    /// `op` is a verb.
    #[error("cannot {op} disk {disk}: {source}")]
    Disk { op: &'static str, disk: String, source: io::Error },
    /// `what` is a verb with its object.
    #[error("cannot {what}: {source}")]
    Io { what: &'static str, source: io::Error },
    #[error(transparent)]
    State(#[from] initd::machine::disk::Error),
}

impl Error {
    pub(crate) fn disk(op: &'static str, disk: &str) -> impl FnOnce(io::Error) -> Self {
        let disk = disk.to_owned();
        move |source| Self::Disk { op, disk, source }
    }

    pub fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;
