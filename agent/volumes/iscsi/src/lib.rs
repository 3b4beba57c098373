//! What the kernel's iSCSI initiator needs from user space (ADR 040). Everything here may block.
//!
//! Invariant: the kernel gets a connection only after it has been shown, on that connection, to
//! hold the LUN's reservation; and a further one only if that reservation has never been lost.

mod command;
mod connection;
mod login;
pub mod reservation;
mod session;

use std::io;

pub use command::Commands;
pub use connection::Connection;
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
    #[error(
        "the server has no such target, or has no session to spare (login status {0:#06x}); check \
         the target's name, and allow multiple sessions for it"
    )]
    NoSession(u16),
    #[error(
        "the target has closed the connection during the login; check whether it requires a CHAP \
         user and secret, and see its log"
    )]
    Hangup,
    #[error("the target stays busy; check its load")]
    Busy,
    #[error(
        "the LUN is not ready (sense code {0:#06x}); see the target's log. LIO needs the \
         directory `pr` in its `dbroot`"
    )]
    NotReady(u16),
    #[error(
        "a command has failed with SCSI status {status:#04x}, sense key {key:#x} and code \
         {code:#06x}; see the target's log"
    )]
    Failed { status: u8, key: u8, code: u16 },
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
    #[error("the target keeps the reservation of a silent node; see its log")]
    NotPreempted,
    #[error(
        "another node has taken the LUN over, or the target has restarted or was away for too long"
    )]
    Fenced,
    #[error("the kernel's iSCSI initiator has failed: {0}; see `dmesg`")]
    Kernel(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Io(_)
                | Self::Hangup
                | Self::NoSession(_)
                | Self::Busy
                | Self::NotReady(_)
                | Self::Failed { .. }
        )
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The bytes at an offset; zeros beyond the end.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}
