//! Sends SCSI commands to a disk.

use std::fs::File;
use std::io;

/// The direction of a command's data, as scsi/sg.h numbers it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transfer {
    Out = -2,
    In = -3,
}

/// A disk's answer to a command.
#[derive(Clone, Copy, Default)]
pub struct Response {
    pub status: u8,
    pub sense: [u8; 32],
}

/// Sends a command once. Only a failure of the transport is an error.
pub fn send(
    disk: &File,
    command: &[u8],
    transfer: Transfer,
    data: &mut [u8],
) -> io::Result<Response> {
    let mut sense = [0; 32];
    match crate::sys::scsi(disk, command, transfer, data, &mut sense)? {
        (0, 1..) => Err(io::ErrorKind::ConnectionAborted.into()),
        (status, _) => Ok(Response { status, sense }),
    }
}
