//! A connection in the full feature phase, until the kernel gets it (RFC 7143, section 11).

use std::cell::Cell;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use blockdev::scsi::{Response, Transfer};
use compact::BTreeMap;

use crate::command::Transport;
use crate::login::{HEADER_BYTES, SEGMENT_BYTES};
use crate::{Error, Result, field};

/// The PDUs that a target may send for one command.
const ANSWERS_MAX: usize = 64;
/// The commands that a further connection may need before the kernel gets it. Immediate ones would
/// use up no numbers, but LIO rejects them.
pub(crate) const OWN_COMMANDS_MAX: u32 = 48;
/// Task tags begin above those of the kernel.
const FIRST_TAG: u32 = 1 << 20;
const NO_TAG: u32 = u32::MAX;

// Operation codes.
const NOP_OUT: u8 = 0;
const COMMAND: u8 = 1;
const DATA_OUT: u8 = 5;
const NOP_IN: u8 = 0x20;
const RESPONSE: u8 = 0x21;
const DATA_IN: u8 = 0x25;
const READY_TO_TRANSFER: u8 = 0x31;
const ASYNCHRONOUS: u8 = 0x32;

// Flags.
const IMMEDIATE: u8 = 0x40;
const FINAL: u8 = 0x80;
const READ: u8 = 0x40;
const WRITE: u8 = 0x20;
const SIMPLE_TASK: u8 = 1;
const HAS_STATUS: u8 = 1;

type Header = [u8; HEADER_BYTES];

/// A session of this process with one LUN. It runs one command at a time.
pub struct Connection {
    pub(crate) stream: TcpStream,
    /// What the target has said in the login.
    pub(crate) keys: BTreeMap<String, String>,
    pub(crate) lun: u16,
    pub(crate) next_status: Cell<u32>,
    pub(crate) next_command: Cell<u32>,
    pub(crate) commands_sent: Cell<u32>,
}

fn word(header: &Header, at: usize) -> u32 {
    u32::from_be_bytes(field(header, at))
}

fn digest(bytes: &[u8]) -> [u8; 4] {
    (!abi::crc32c(bytes)).to_le_bytes()
}

impl Connection {
    /// Sends commands without effect until the next one has this number. Fails if it is past that.
    pub(crate) fn advance_to(&self, number: u32) -> Result<()> {
        const INQUIRY: [u8; 6] = [0x12, 0, 0, 0, 36, 0];
        match number.wrapping_sub(self.next_command.get()) {
            left @ ..=OWN_COMMANDS_MAX => (0..left)
                .try_for_each(|_| self.send(&INQUIRY, Transfer::In, &mut [0; 36]).map(drop)),
            _ => Err(Error::Busy),
        }
    }

    fn has(&self, key: &str, value: &str) -> bool {
        self.keys.get(key).is_some_and(|own| own == value)
    }

    /// Sends a PDU whose header has these words from offset 16 to 28, and `tail` from 32.
    fn write(&self, start: [u8; 2], words: [u32; 3], tail: &[u8], data: &[u8]) -> Result<()> {
        let mut header = vec![start[0], start[1], 0, 0];
        header.extend((data.len() as u32).to_be_bytes());
        header.extend(self.lun.to_be_bytes());
        header.resize(16, 0);
        header.extend(words.into_iter().chain([self.next_status.get()]).flat_map(u32::to_be_bytes));
        header.extend(tail);
        header.resize(HEADER_BYTES, 0);
        let mut padded = data.to_vec();
        padded.resize(data.len().next_multiple_of(4), 0);
        let mut pdu = Vec::new();
        for (key, part) in [("HeaderDigest", header), ("DataDigest", padded)] {
            pdu.extend(&part);
            if !part.is_empty() && self.has(key, "CRC32C") {
                pdu.extend(digest(&part));
            }
        }
        Ok((&self.stream).write_all(&pdu)?)
    }

    /// Reads no byte beyond the part and its digest: the rest may be the kernel's.
    fn read_part(&self, digest_key: &str, part: &mut [u8]) -> Result<()> {
        (&self.stream).read_exact(part)?;
        if !part.is_empty() && self.has(digest_key, "CRC32C") {
            let mut sent = [0; 4];
            (&self.stream).read_exact(&mut sent)?;
            if sent != digest(part) {
                return Err(Error::Protocol("its digest is wrong"));
            }
        }
        Ok(())
    }

    fn read(&self) -> Result<(Header, Vec<u8>)> {
        let mut header = [0; HEADER_BYTES];
        self.read_part("HeaderDigest", &mut header)?;
        let len = word(&header, 4) as usize;
        if len > SEGMENT_BYTES as usize {
            return Err(Error::Protocol("it is too long"));
        }
        let mut data = vec![0; len.next_multiple_of(4)];
        self.read_part("DataDigest", &mut data)?;
        data.truncate(len);
        Ok((header, data))
    }
}

impl Transport for Connection {
    fn send(&self, command: &[u8], transfer: Transfer, data: &mut [u8]) -> Result<Response> {
        let tag = FIRST_TAG + self.commands_sent.replace(self.commands_sent.get() + 1);
        let (number, is_write) = (self.next_command.get(), transfer == Transfer::Out);
        self.next_command.set(number.wrapping_add(1));
        let start = [COMMAND, FINAL | SIMPLE_TASK | if is_write { WRITE } else { READ }];
        let along = if is_write && !self.has("ImmediateData", "No") { &*data } else { &[] };
        self.write(start, [tag, data.len() as u32, number], command, along)?;
        for _ in 0..ANSWERS_MAX {
            let (header, piece) = self.read()?;
            let (kind, offset) = (header[0] & 0x3f, word(&header, 40) as usize);
            let outside = || Error::Protocol("it is for other data than the command has");
            let mut response = Response { status: header[3], ..Response::default() };
            match kind {
                NOP_IN if word(&header, 20) == NO_TAG => continue,
                NOP_IN => {
                    let words = [NO_TAG, word(&header, 20), self.next_command.get()];
                    self.write([IMMEDIATE | NOP_OUT, FINAL], words, &[], &[])?;
                    continue;
                }
                ASYNCHRONOUS => {}
                _ if word(&header, 16) != tag => break,
                READY_TO_TRANSFER => {
                    let wanted = data.get(offset..offset + word(&header, 44) as usize);
                    let tail = [0, 0, offset as u32].map(u32::to_be_bytes).concat();
                    let words = [tag, word(&header, 20), 0];
                    self.write([DATA_OUT, FINAL], words, &tail, wanted.ok_or_else(outside)?)?;
                    continue;
                }
                DATA_IN => {
                    let place = data.get_mut(offset..offset + piece.len()).ok_or_else(outside)?;
                    place.copy_from_slice(&piece);
                    if header[1] & HAS_STATUS == 0 {
                        continue;
                    }
                }
                // The target has failed without running the command.
                RESPONSE if header[2] != 0 => return Err(Error::Busy),
                // The sense data follows its length.
                RESPONSE => {
                    response
                        .sense
                        .iter_mut()
                        .zip(piece.iter().skip(2))
                        .for_each(|(to, it)| *to = *it);
                }
                _ => break,
            }
            self.next_status.set(word(&header, 24).wrapping_add(1));
            if kind != ASYNCHRONOUS {
                return Ok(response);
            }
        }
        Err(Error::Protocol("it is no answer to the command"))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    fn pdu(start: [u8; 4], words: &[(usize, u32)], data: &[u8]) -> Vec<u8> {
        let mut bytes = [&start[..], &(data.len() as u32).to_be_bytes(), &[0; 40], data].concat();
        for (at, value) in words {
            bytes[*at..at + 4].copy_from_slice(&value.to_be_bytes());
        }
        bytes
    }

    /// Runs a command on a target that sends these PDUs. Returns also what the target has received.
    fn exchange(transfer: Transfer, data: &mut [u8], pdus: &[Vec<u8>]) -> (Result<u32>, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = Connection {
            stream: TcpStream::connect(listener.local_addr().unwrap()).unwrap(),
            keys: [("ImmediateData".into(), "No".into())].into(),
            lun: 1,
            next_status: 0.into(),
            next_command: 7.into(),
            commands_sent: 0.into(),
        };
        let (mut target, mut received) = (listener.accept().unwrap().0, Vec::new());
        target.write_all(&pdus.concat()).and_then(|()| target.shutdown(Shutdown::Write)).unwrap();
        let result = connection.send(&[0x5f], transfer, data);
        assert_eq!(connection.next_command.get(), 8);
        connection.stream.shutdown(Shutdown::Write).unwrap();
        target.read_to_end(&mut received).unwrap();
        (result.map(|_| connection.next_status.get()), received)
    }

    #[test]
    fn a_ping_and_a_request_for_data_are_answered() {
        let pdus = [
            pdu([NOP_IN, FINAL, 0, 0], &[(16, NO_TAG), (20, 5)], &[]),
            pdu([READY_TO_TRANSFER, FINAL, 0, 0], &[(16, FIRST_TAG), (20, 6), (44, 4)], &[]),
            pdu([RESPONSE, FINAL, 0, 0], &[(16, FIRST_TAG), (24, 41)], &[]),
        ];
        let (next_status, sent) = exchange(Transfer::Out, &mut [1, 2, 3, 4], &pdus);
        assert_eq!(next_status.unwrap(), 42);
        let headers = sent.as_chunks::<HEADER_BYTES>().0.iter().map(|it| (it[0], it[23]));
        assert_eq!(Vec::from_iter(headers), [(1, 4), (0x40, 5), (5, 6)]);
        assert!(sent.ends_with(&[1, 2, 3, 4]));
    }

    #[test]
    fn answers_that_do_not_fit_the_command_are_refused() {
        for pdus in [
            vec![pdu([DATA_IN, FINAL, 0, 0], &[(16, FIRST_TAG), (40, u32::MAX)], &[0; 4])],
            vec![pdu([READY_TO_TRANSFER, FINAL, 0, 0], &[(16, FIRST_TAG), (44, 5)], &[])],
            vec![pdu([RESPONSE, FINAL, 0, 0], &[(16, 1)], &[])],
            vec![pdu([RESPONSE, FINAL, 0, 0], &[(4, u32::MAX)], &[])],
            vec![pdu([ASYNCHRONOUS, FINAL, 0, 0], &[], &[]); ANSWERS_MAX],
        ] {
            assert!(matches!(
                exchange(Transfer::In, &mut [0; 4], &pdus).0,
                Err(Error::Protocol(_))
            ));
        }
    }
}
