//! Sends SCSI commands to a disk.

use std::fs::File;
use std::io;

/// A disk reports each of its pending events in place of running a command.
const ATTEMPTS_MAX: usize = 8;

/// The direction of a command's data, as scsi/sg.h numbers it.
#[derive(Clone, Copy)]
pub enum Transfer {
    Out = -2,
    In = -3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Good,
    /// A reservation forbids the command.
    Conflict,
    IllegalRequest,
}

/// Any other status, and a failure of the transport, is an error.
pub fn run(disk: &File, command: &[u8], transfer: Transfer, data: &mut [u8]) -> io::Result<Status> {
    for _ in 0..ATTEMPTS_MAX {
        let mut sense = [0; 32];
        let (status, transport) = crate::sys::scsi(disk, command, transfer, data, &mut sense)?;
        // The descriptor format has the sense key in another place than the fixed one.
        let key = sense[if sense[0] & 0x7e == 0x72 { 1 } else { 2 }] & 0x0f;
        match (status, transport, key) {
            (0, 0, _) => return Ok(Status::Good),
            (0x18, ..) => return Ok(Status::Conflict),
            (2, _, 5) => return Ok(Status::IllegalRequest),
            (2, _, 6) => {}
            _ => {
                let text =
                    format!("SCSI status {status}, host status {transport}, sense key {key}");
                return Err(io::Error::other(text));
            }
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}
