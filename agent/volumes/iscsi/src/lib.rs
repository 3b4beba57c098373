//! What the kernel's iSCSI initiator needs from user space (ADR 040). Everything here may block.
//!
//! Invariant: a session has one TCP connection and never gets another. A target that restarts may
//! forget its reservations, but it also ends every session that they had fenced.

mod login;
pub mod reservation;
mod session;

use std::io;

pub use login::Login;
pub use session::Session;

/// Why a LUN cannot be used. Nothing was written to it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(
        "the target denies access; check the CHAP user and secret, and that it admits {initiator}"
    )]
    Denied { initiator: String },
    #[error("the server has no such target, or hides it from {initiator}; check its name")]
    NoTarget { initiator: String },
    #[error("the target has no disk with this LUN")]
    NoLun,
    #[error("the target refuses the login with status {0:#06x}; see its log")]
    Refused(u16),
    #[error("the target's answer is invalid or not supported: {0}")]
    Protocol(&'static str),
    #[error(
        "this node's kernel has no `iscsi_tcp` module; install it, or build the boot image with `--with iscsi`"
    )]
    NoModule,
    #[error(
        "the target has no SCSI-3 persistent reservations, so two nodes could write at once; \
         enable them for this LUN"
    )]
    NoReservations,
    #[error("another system has registered the key {0:#x} on the LUN; detach it there first")]
    ForeignKey(u64),
    #[error(
        "another node has reserved the LUN; it is taken over 30 s after that node falls silent"
    )]
    Reserved,
    #[error("another node has taken the LUN over, or the connection to the target has ended")]
    Fenced,
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The bytes at an offset; zeros beyond the end.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}
