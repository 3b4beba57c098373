//! The SCSI commands for a LUN (SPC-4), which are repeated while its target is busy.

use std::fs::File;

use blockdev::scsi::{self, Response, Transfer};

use crate::reservation::{Action, Lun, Query};
use crate::{Error, Result, field};

/// The times that one command is sent.
const ATTEMPTS_MAX: usize = 10;
const KEYS_MAX: usize = 255;
const WRITE_EXCLUSIVE: u8 = 1;

// Statuses.
const GOOD: u8 = 0;
const CHECK_CONDITION: u8 = 2;
const BUSY: u8 = 8;
const CONFLICT: u8 = 0x18;
const TASK_SET_FULL: u8 = 0x28;
const TASK_ABORTED: u8 = 0x40;

// Sense keys, and one additional sense code.
const NOT_READY: u8 = 2;
const ILLEGAL_REQUEST: u8 = 5;
const UNIT_ATTENTION: u8 = 6;
const ABORTED_COMMAND: u8 = 0xb;
const NO_SUCH_LUN: u16 = 0x2500;

/// Carries commands: a connection of this process, or the kernel's disk.
pub trait Transport {
    fn send(&self, command: &[u8], transfer: Transfer, data: &mut [u8]) -> Result<Response>;
}

impl Transport for File {
    fn send(&self, command: &[u8], transfer: Transfer, data: &mut [u8]) -> Result<Response> {
        Ok(scsi::send(self, command, transfer, data)?)
    }
}

/// A LUN behind a transport.
pub struct Commands<'a> {
    pub transport: &'a dyn Transport,
    /// Waits for a second.
    pub pause: &'a dyn Fn(),
}

impl Commands<'_> {
    fn run(&self, command: &[u8], transfer: Transfer, data: &mut [u8]) -> Result<()> {
        let mut error = Error::Busy;
        for _ in 0..ATTEMPTS_MAX {
            let Response { status, sense } = self.transport.send(command, transfer, data)?;
            let is_descriptor_format = sense[0] & 0x7e == 0x72;
            let (key_at, code_at) = if is_descriptor_format { (1, 2) } else { (2, 12) };
            let (key, code) = (sense[key_at] & 0x0f, u16::from_be_bytes(field(&sense, code_at)));
            error = match (status, key, code) {
                (GOOD, ..) => return Ok(()),
                (CONFLICT, ..) => return Err(Error::Reserved),
                (CHECK_CONDITION, ILLEGAL_REQUEST, NO_SUCH_LUN) => return Err(Error::NoLun),
                (CHECK_CONDITION, ILLEGAL_REQUEST, _) => return Err(Error::NoReservations),
                // A disk reports each of its pending events in place of running a command.
                (CHECK_CONDITION, UNIT_ATTENTION, _) => continue,
                (CHECK_CONDITION, NOT_READY, _) => Error::NotReady(code),
                (CHECK_CONDITION, ABORTED_COMMAND, _)
                | (BUSY | TASK_SET_FULL | TASK_ABORTED, ..) => Error::Busy,
                _ => return Err(Error::Failed { status, key, code }),
            };
            (self.pause)();
        }
        Err(error)
    }

    /// Fails unless the LUN exists and is a disk.
    pub fn inquire(&self) -> Result<()> {
        let mut data = [0xff; 36];
        self.run(&[0x12, 0, 0, 0, data.len() as u8, 0], Transfer::In, &mut data)?;
        if data[0] == 0 { Ok(()) } else { Err(Error::NoLun) }
    }

    /// PERSISTENT RESERVE IN. Returns the answer without its header.
    fn query(&self, action: u8) -> Result<Vec<u8>> {
        let mut data = vec![0; 8 + 8 * KEYS_MAX];
        let [high, low] = (data.len() as u16).to_be_bytes();
        self.run(&[0x5e, action, 0, 0, 0, 0, 0, high, low, 0], Transfer::In, &mut data)?;
        let len = u32::from_be_bytes(field(&data, 4)) as usize;
        Ok(data.into_iter().skip(8).take(len).collect())
    }

    /// The session that holds the reservation, if it is one of this initiator.
    #[must_use]
    pub fn holding_session(&self, initiator: &str) -> Option<[u8; 5]> {
        const READ_FULL_STATUS: u8 = 3;
        let status = self.query(READ_FULL_STATUS).ok()?;
        let mut rest = &status[..];
        // Each registration has 24 bytes, and then its TransportID (SPC-4, 6.15.5).
        while field::<1>(rest, 12)[0] & 1 == 0 {
            rest = rest.get(24 + u32::from_be_bytes(field(rest, 20)) as usize..)?;
        }
        let port = std::ffi::CStr::from_bytes_until_nul(rest.get(28..)?).ok()?.to_str().ok()?;
        let port = port.to_ascii_lowercase();
        let (name, session) = port.split_once(",i,0x80")?;
        identity::hex::decode(session)
            .filter(|_| name.eq_ignore_ascii_case(initiator))?
            .try_into()
            .ok()
    }
}

impl Lun for Commands<'_> {
    fn read(&self, query: Query) -> Result<Vec<u64>> {
        let data = self.query(query as u8)?;
        let keys = data.as_chunks::<8>().0.iter().map(|key| u64::from_be_bytes(*key));
        Ok(keys.take(if matches!(query, Query::Keys) { KEYS_MAX } else { 1 }).collect())
    }

    fn write(&self, action: Action, own: u64, other: u64) -> Result<()> {
        let has_type = !matches!(action, Action::Register | Action::RegisterAndIgnore);
        let kind = if has_type { WRITE_EXCLUSIVE } else { 0 };
        let mut data = [own, other, 0].map(u64::to_be_bytes).concat();
        let command = [0x5f, action as u8, kind, 0, 0, 0, 0, 0, data.len() as u8, 0];
        self.run(&command, Transfer::Out, &mut data)
    }

    fn pause(&self) {
        (self.pause)();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// Answers with these statuses and sense keys, the last first, and then with its data.
    struct Script(RefCell<Vec<(u8, u8)>>, Vec<u8>);

    impl Transport for Script {
        fn send(&self, _: &[u8], _: Transfer, data: &mut [u8]) -> Result<Response> {
            let (status, key) = self.0.borrow_mut().pop().unwrap_or_default();
            let mut sense = [0; 32];
            (sense[0], sense[2], sense[12]) = (0x70, key, 8);
            data[..self.1.len()].copy_from_slice(&self.1);
            Ok(Response { status, sense })
        }
    }

    /// Returns the result of a command, and the number of pauses.
    fn answered_by(answers: &[(u8, u8)]) -> (Result<()>, usize) {
        let (transport, pauses) = (&Script(answers.to_vec().into(), Vec::new()), Cell::new(0));
        let lun = Commands { transport, pause: &|| pauses.set(pauses.get() + 1) };
        (lun.write(Action::Reserve, 1, 0), pauses.get())
    }

    #[test]
    fn a_busy_target_is_asked_again() {
        let answers = [(8, 0), (0x28, 0), (0x40, 0), (2, 2), (2, 0xb), (2, 6)];
        assert!(matches!(answered_by(&answers), (Ok(()), 5)));
    }

    #[test]
    fn a_lasting_failure_is_named() {
        assert!(matches!(answered_by(&[(2, 2); 99]), (Err(Error::NotReady(0x800)), ATTEMPTS_MAX)));
        assert!(matches!(answered_by(&[(8, 0); 99]), (Err(Error::Busy), ATTEMPTS_MAX)));
        assert!(matches!(answered_by(&[(2, 4)]), (Err(Error::Failed { key: 4, .. }), 0)));
    }

    #[test]
    fn the_holding_session_is_found_among_the_registrations() {
        let entry = |holds: u8, port: &str| {
            let len = [0, 0, 0, 4 + port.len() as u8];
            [&[0; 12][..], &[holds], &[0; 7], &len, &[0x45, 0, 0, 0], port.as_bytes()].concat()
        };
        let session = |entries: &[Vec<u8>], initiator| {
            let body = entries.concat();
            let data = [&(body.len() as u64).to_be_bytes()[..], &body].concat();
            let transport = &Script(RefCell::default(), data);
            Commands { transport, pause: &|| {} }.holding_session(initiator)
        };
        let both = [entry(0, "iqn.a,i,0x800000000001\0"), entry(1, "iqn.a,i,0x8001020304FF\0")];
        assert_eq!(session(&both, "iqn.a"), Some([1, 2, 3, 4, 255]));
        assert_eq!(session(&both, "iqn.b"), None);
        assert_eq!(session(&both[..1], "iqn.a"), None);
    }
}
