//! The error type of this crate.

use std::fmt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::digest::Digest;
use crate::record::BlobKind;
use crate::tarfmt::{TarError, TarFault};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation, with its subject and cause.
///
/// Unless a variant says otherwise, nothing durable was changed: partial files are below `ingest/`
/// and are removed when their writer is dropped, or at the next
/// [`Store::open`](crate::Store::open).
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A system call on a path failed. `op` is the call or the step.
    Io { op: &'static str, path: PathBuf, errno: Errno },
    /// A step of mounting failed; the mounts of this call made before it were taken down again.
    Mount {
        /// Which step of the mount API.
        step: &'static str,
        /// Mount point or source.
        path: PathBuf,
        errno: Errno,
        /// The kernel's messages from the filesystem context, often empty.
        log: String,
    },
    /// A blob does not match its digest: the source is corrupt or malicious.
    DigestMismatch { kind: BlobKind, expected: Digest, found: Digest },
    /// More or fewer bytes than announced.
    SizeMismatch {
        kind: BlobKind,
        digest: Digest,
        /// Announced, bytes.
        expected: u64,
        /// Seen so far, bytes.
        found: u64,
    },
    /// A layer's tar is malformed or hostile.
    Tar {
        /// Offset of the header in the uncompressed tar, bytes.
        offset: u64,
        /// The member's path as written, lossy.
        path: String,
        fault: TarFault,
    },
    /// The sandbox process that parses a tar did not start, crashed or sent invalid output.
    Scanner { path: PathBuf, detail: String },
    /// A compressed stream is corrupt or cut short.
    Compression {
        /// The file or blob.
        what: String,
        detail: String,
    },
    /// A size or ratio limit was exceeded.
    TooBig {
        what: &'static str,
        /// The limit, in the unit `what` names (bytes where it names none).
        limit: u64,
        /// A lower bound of the actual value.
        found: u64,
    },
    /// The write would use up the disk's reserve.
    NoSpace {
        path: PathBuf,
        /// Bytes free for us now.
        free: u64,
        /// Bytes that must stay free.
        reserve: u64,
    },
    /// The write would use the disk's reserve of inodes.
    NoInodes { path: PathBuf, reserve: u64 },
    /// JSON of an image does not parse.
    Json { what: String, detail: String },
    /// A media type that this crate does not know.
    MediaType { found: String },
    /// A path that holds no image in a format known here.
    NotAnImage { path: PathBuf, why: &'static str },
    /// The index has nothing for this machine.
    NoPlatform {
        /// `os/arch` wanted.
        wanted: String,
        /// The `os/arch` values in the index.
        have: Vec<String>,
    },
    /// The source holds several images, or none of that name.
    WhichImage {
        /// The name asked for, if any.
        wanted: Option<String>,
        /// The names in the source.
        have: Vec<String>,
    },
    /// A blob of the image is missing.
    MissingBlob {
        kind: BlobKind,
        digest: Digest,
        /// Where it was looked for.
        path: PathBuf,
    },
    /// Manifest, config and record of one image contradict each other.
    Inconsistent { manifest: Digest, why: &'static str },
    /// Not a usable image reference.
    BadReference {
        reference: String,
        /// The rule it breaks.
        why: &'static str,
    },
    /// Not a `sha256:` digest.
    BadDigest { text: String },
    /// A container directory already has a root filesystem assembled.
    Busy { path: PathBuf },
    /// Another process has the store open.
    StoreInUse { path: PathBuf },
    /// The kernel lacks something this crate needs.
    Kernel {
        feature: &'static str,
        /// What an operator can do.
        hint: &'static str,
    },
    /// The user namespace does not map an id the image needs.
    Unmapped {
        /// The id inside the image.
        id: u32,
    },
}

impl Error {
    pub(crate) fn io(op: &'static str, path: impl AsRef<Path>, e: impl IntoErrno) -> Error {
        Error::Io { op, path: path.as_ref().to_path_buf(), errno: e.into_errno() }
    }

    pub(crate) fn json(what: impl Into<String>, e: &serde_json::Error) -> Error {
        Error::Json { what: what.into(), detail: e.to_string() }
    }

    /// Whether the source of the bytes (a peer, a registry, a file) is to blame rather than this
    /// machine.
    pub fn is_source_fault(&self) -> bool {
        matches!(
            self,
            Error::DigestMismatch { .. }
                | Error::SizeMismatch { .. }
                | Error::Tar { .. }
                | Error::Compression { .. }
                | Error::TooBig { .. }
                | Error::Json { .. }
                | Error::MediaType { .. }
                | Error::Inconsistent { .. }
        )
    }
}

impl From<TarError> for Error {
    fn from(e: TarError) -> Error {
        let path = String::from_utf8_lossy(&e.path).chars().take(300).collect();
        Error::Tar { offset: e.offset, path, fault: e.fault }
    }
}

/// Conversion of IO errors to an errno.
pub(crate) trait IntoErrno {
    fn into_errno(self) -> Errno;
}

impl IntoErrno for Errno {
    fn into_errno(self) -> Errno {
        self
    }
}

impl IntoErrno for std::io::Error {
    fn into_errno(self) -> Errno {
        // Errors without an errno come from std itself (short reads, writes of zero bytes).
        Errno::from_io_error(&self).unwrap_or(Errno::IO)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Io { op, path, errno } => write!(f, "cannot {op} {}: {errno}", path.display()),
            Error::Mount { step, path, errno, log } => {
                write!(f, "cannot mount {}: {step}: {errno}", path.display())?;
                if log.is_empty() { Ok(()) } else { write!(f, " (kernel: {log})") }
            }
            Error::DigestMismatch { kind, expected, found } => {
                write!(
                    f,
                    "{kind} {expected}: digest mismatch, the bytes hash to {found}; this copy \
                     of the image is corrupt"
                )
            }
            Error::SizeMismatch { kind, digest, expected, found } => {
                write!(
                    f,
                    "{kind} {digest}: size mismatch, expected {expected} bytes, found {found}"
                )
            }
            Error::Tar { offset, path, fault } => {
                write!(f, "invalid layer tar, header at byte {offset}, member {path:?}: {fault}")
            }
            Error::Scanner { path, detail } => {
                write!(f, "cannot parse layer {}: {detail}", path.display())
            }
            Error::Compression { what, detail } => write!(f, "cannot decompress {what}: {detail}"),
            Error::TooBig { what, limit, found } => {
                write!(f, "{what}: {found} is over the limit of {limit}")
            }
            Error::NoSpace { path, free, reserve } => write!(
                f,
                "image store {} is full: {free} bytes free, {reserve} must stay free; remove images or free disk space",
                path.display()
            ),
            Error::NoInodes { path, reserve } => write!(
                f,
                "image store {} has too few inodes for the image's files: {reserve} must stay free; remove images or delete files on that disk",
                path.display()
            ),
            Error::Json { what, detail } => write!(f, "invalid {what}: {detail}"),
            Error::MediaType { found } => write!(
                f,
                "media type {found:?} is not supported; use an OCI or Docker (schema 2) \
                 container image"
            ),
            Error::NotAnImage { path, why } => write!(f, "{}: not an image: {why}", path.display()),
            Error::NoPlatform { wanted, have } => {
                write!(f, "no image for {wanted}; available platforms: {}", have.join(", "))
            }
            Error::WhichImage { wanted: Some(w), have } => {
                write!(
                    f,
                    "no image named {w:?} in the archive or directory; available: {}",
                    have.join(", ")
                )
            }
            Error::WhichImage { wanted: None, have } => {
                write!(
                    f,
                    "the archive or directory has several images; choose one of {}",
                    have.join(", ")
                )
            }
            Error::MissingBlob { kind, digest, path } => {
                write!(f, "the image is incomplete: {kind} {digest} is not in {}", path.display())
            }
            Error::Inconsistent { manifest, why } => write!(f, "invalid image {manifest}: {why}"),
            Error::BadReference { reference, why } => {
                write!(f, "invalid image reference {reference:?}: {why}")
            }
            Error::BadDigest { text } => {
                write!(f, "invalid digest {text:?}: expected sha256: and 64 lower-case hex digits")
            }
            Error::Busy { path } => {
                write!(f, "{}: a root filesystem is already mounted at this path", path.display())
            }
            Error::StoreInUse { path } => {
                write!(f, "image store {} is in use by another process", path.display())
            }
            Error::Kernel { feature, hint } => {
                write!(f, "the kernel does not support {feature}: {hint}")
            }
            Error::Unmapped { id } => {
                write!(
                    f,
                    "internal error: the pod's user namespace does not map id {id}, which the \
                     image needs"
                )
            }
        }
    }
}

impl std::error::Error for Error {}
