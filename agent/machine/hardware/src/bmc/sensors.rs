//! The BMC's sensors: which there are (sections 33 and 43), and what their states mean (42).

use std::io;

use super::{Command, END, FIRST, Fault, Send};

const GET_INFO: Command = [0x0a, 0, 0x20];
const RESERVE: Command = [0x0a, 0, 0x22];
const GET_RECORD: Command = [0x0a, 0, 0x23];
/// Many BMCs return no more at once.
const PIECE_BYTES: u8 = 16;
const HEADER_BYTES: u8 = 5;
/// A repository with more records is read no further.
const RECORDS_MAX: usize = 1024;
/// The address of the BMC itself. Sensors of other controllers would need bridging.
const OWNER: u8 = 0x20;

pub(super) const MEMORY: u8 = 0x0c;
const THRESHOLD: u8 = 0x01;
pub(super) const SPECIFIC: u8 = 0x6f;

const PARTS: [(u8, &str); 7] = [
    (0x01, "temperature"),
    (0x04, "fan"),
    (0x08, "power supply"),
    (0x09, "power supply"),
    (0x0a, "fan"),
    (MEMORY, "memory"),
    (0x0d, "drive"),
];

/// The states that are faults: by reading type, by sensor type or 0 for any, and as a mask.
const FAULTS: [(u8, u8, u16, &str); 16] = [
    (THRESHOLD, 0, 0b00_0110, "below its critical limit"),
    (THRESHOLD, 0, 0b11_0000, "above its critical limit"),
    (0x04, 0, 0b10, "failure predicted"),
    (0x07, 0, 0b110_1100, "critical"),
    (0x0a, 0, 0b1_0100_0000, "degraded"),
    (0x0b, 0, 0b1110_1110, "redundancy lost"),
    (SPECIFIC, 0x08, 0b100_0010, "failed"),
    (SPECIFIC, 0x08, 0b100, "failure predicted"),
    (SPECIFIC, 0x08, 0b11_1000, "input lost"),
    (SPECIFIC, MEMORY, 0b1110, "uncorrectable error"),
    (SPECIFIC, MEMORY, 0b1_0000, "disabled"),
    (SPECIFIC, MEMORY, 0b10_0000, "too many corrected errors"),
    (SPECIFIC, MEMORY, 0b100_0000_0000, "overheated"),
    (SPECIFIC, 0x0d, 0b10, "failed"),
    (SPECIFIC, 0x0d, 0b100, "failure predicted"),
    (SPECIFIC, 0x0d, 0b1_0110_0000, "array degraded"),
];

/// The fault among the states of a sensor, if any.
pub(super) fn fault_of(reading: u8, kind: u8, states: u16) -> Option<&'static str> {
    let applies = |it: &&(u8, u8, u16, _)| it.0 == reading && (it.1 == 0 || it.1 == kind);
    FAULTS.iter().filter(applies).find(|it| it.2 & states != 0).map(|it| it.3)
}

#[derive(Debug)]
struct Sensor {
    lun: u8,
    number: u8,
    kind: u8,
    reading: u8,
    /// The states that it reports.
    mask: u16,
    part: &'static str,
    name: String,
}

impl Sensor {
    /// Reads a full or a compact record. `None` unless it is of a part that is watched.
    fn parse(record: &[u8]) -> Option<Self> {
        let head: &[u8; 20] = record.first_chunk()?;
        let name = record.get([47, 31].get(usize::from(head[3]).checked_sub(1)?).copied()?..)?;
        let (len, name) = name.split_first()?;
        let name = name.iter().take(usize::from(len & 0x1f)).filter(|it| (32..127).contains(*it));
        let (kind, reading) = (head[12], head[13]);
        let mask = match reading {
            // The lower thresholds that are compared, and the upper ones.
            THRESHOLD => u16::from(head[15] >> 4 & 7 | (head[17] >> 4 & 7) << 3),
            _ => u16::from_le_bytes([head[18], head[19]]),
        };
        let part = PARTS.iter().find(|it| it.0 == kind && head[5] == OWNER)?.1;
        let name = String::from_iter(name.map(|it| char::from(*it))).trim().to_owned();
        Some(Self { lun: head[6] & 3, number: head[7], kind, reading, mask, part, name })
    }
}

#[derive(Debug, Default)]
pub(super) struct Repository {
    /// The BMC's summary of it, which changes with its records.
    info: Vec<u8>,
    next: [u8; 2],
    records: usize,
    sensors: Vec<Sensor>,
}

impl Repository {
    /// Reads the records that are still unread, or all of them after a change.
    pub(super) fn load(&mut self, send: Send<'_>) -> io::Result<()> {
        let info = send(GET_INFO, &[])?.ok_or(io::ErrorKind::Unsupported)?;
        if info != self.info {
            let is_empty = info.get(1..3) == Some(&[0, 0]);
            *self = Self { info, next: if is_empty { END } else { FIRST }, ..Self::default() };
        }
        while self.next != END && self.records < RECORDS_MAX {
            let reservation = send(RESERVE, &[])?.and_then(|it| it.first_chunk().copied());
            let ([r0, r1], [id0, id1]) = (reservation.unwrap_or([0, 0]), self.next);
            let (mut record, mut len, mut next) = (Vec::new(), HEADER_BYTES, END);
            while record.len() < usize::from(len) {
                let at = record.len() as u8;
                let answer = send(GET_RECORD, &[r0, r1, id0, id1, at, PIECE_BYTES.min(len - at)])?;
                // Another client may have cancelled the reservation. The next pass tries again.
                let answer = answer.filter(|it| it.len() > 2).ok_or(io::ErrorKind::Interrupted)?;
                let Some((id, piece)) = answer.split_first_chunk() else { break };
                next = *id;
                record.extend(piece);
                if let Some(&[.., 1 | 2, body]) = record.get(..usize::from(HEADER_BYTES)) {
                    len = body.saturating_add(HEADER_BYTES);
                }
            }
            self.sensors.extend(Sensor::parse(&record));
            (self.next, self.records) = (next, self.records + 1);
        }
        Ok(())
    }

    /// Reads all sensors (35.14).
    pub(super) fn faults(&self, send: Send<'_>) -> io::Result<Vec<Fault>> {
        let mut faults = Vec::new();
        for Sensor { lun, number, kind, reading, mask, part, name } in &self.sensors {
            let answer = send([0x04, *lun, 0x2d], &[*number])?.unwrap_or_default();
            let byte = |at: usize| answer.get(at).copied().unwrap_or(0);
            // It is scanned and has a reading, unlike the sensor of an empty slot.
            let states = match byte(1) & 0x60 == 0x40 {
                true => u16::from_le_bytes([byte(2), byte(3)]) & mask,
                false => 0,
            };
            let state = fault_of(*reading, *kind, states);
            faults.extend(state.map(|state| Fault { part, sensor: name.clone(), state }));
        }
        Ok(faults)
    }

    pub(super) fn name_of(&self, kind: u8, number: u8) -> String {
        let sensor = self.sensors.iter().find(|it| (it.kind, it.number) == (kind, number));
        sensor.map_or_else(|| format!("sensor {number:#04x}"), |it| it.name.clone())
    }
}
