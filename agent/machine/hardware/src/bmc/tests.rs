//! A model of a BMC. The scenario `server_bmc` runs against OpenIPMI's.

use super::*;

const NOW_S: u32 = 1_800_000_000;

#[derive(Default)]
struct Bmc {
    /// Each sensor's record, and the answer to a reading.
    sensors: Vec<(Vec<u8>, [u8; 4])>,
    log: Vec<[u8; 16]>,
    erased: u8,
}

impl Bmc {
    fn add_sensor(&mut self, name: &str, [kind, reading]: [u8; 2], flags: u8, states: u8) {
        let mut record = vec![0; 31];
        (record[3], record[4], record[5]) = (2, 27 + name.len() as u8, 0x20);
        (record[7], record[12], record[13]) = (self.sensors.len() as u8, kind, reading);
        record[14..20].fill(0x7f);
        record.push(0xc0 | name.len() as u8);
        record.extend(name.bytes());
        self.sensors.push((record, [0, flags, states, 0]));
    }

    fn log(&mut self, age_s: u32, reading: u8, offset: u8) {
        let ([a, b, c, d], id) = ((NOW_S - age_s).to_le_bytes(), self.log.len() as u8);
        self.log.push([id, 0, 2, a, b, c, d, 1, 0, 4, 0x0c, 9, reading, offset, 0, 0]);
    }

    fn answer(&self, command: u8, body: &[u8]) -> Option<Vec<u8>> {
        let next =
            |id: u8, count: usize| if usize::from(id) + 1 == count { END } else { [id + 1, 0] };
        Some(match (command, body) {
            (0x20, _) => vec![0x51, self.sensors.len() as u8, 0],
            (0x23, &[.., id, _, at, len @ ..=16]) => {
                let piece = &self.sensors[usize::from(id)].0[at.into()..][..len.into()];
                [&next(id, self.sensors.len()), piece].concat()
            }
            (0x2d, &[number]) => self.sensors[usize::from(number)].1.into(),
            (0x40, _) => {
                vec![0x51, self.log.len() as u8, 0, 0, 0, 0, 0, 0, 0, self.erased, 0, 0, 0]
            }
            (0x43, &[.., id, _, _, _]) => {
                [&next(id, self.log.len())[..], self.log.get(usize::from(id))?].concat()
            }
            (0x48, _) => NOW_S.to_le_bytes().into(),
            _ => return None,
        })
    }

    /// The faults after a pass that ends after so many requests.
    fn faults(&self, watcher: &mut Watcher, mut requests: usize) -> Vec<String> {
        let _ = watcher.pass(&mut |[_, _, command], body| {
            requests = requests.checked_sub(1).ok_or(io::ErrorKind::TimedOut)?;
            Ok(self.answer(command, body))
        });
        watcher.faults.iter().map(|it| format!("{} {} {}", it.part, it.sensor, it.state)).collect()
    }
}

#[test]
fn faulty_parts_are_found_by_a_slow_bmc_too_and_clear() {
    let (mut bmc, mut watcher) = (Bmc::default(), Watcher::default());
    bmc.add_sensor("FAN1", [0x04, 1], 0xc0, 0b011);
    bmc.add_sensor("empty slot", [0x04, 1], 0xe0, 0b111);
    bmc.add_sensor("Inlet", [0x01, 1], 0xc0, 0b1000);
    bmc.add_sensor("PS2", [0x08, 0x6f], 0xc0, 0b1001);
    bmc.add_sensor("Bay 3", [0x0d, 0x6f], 0xc0, 0b101);
    bmc.add_sensor("Voltage", [0x02, 1], 0xc0, 0b111);
    let expected = [
        "fan FAN1 below its critical limit",
        "power supply PS2 input lost",
        "drive Bay 3 failure predicted",
    ];
    assert!((0..8).any(|_| bmc.faults(&mut watcher, 12) == expected));
    assert_eq!(bmc.faults(&mut watcher, 0), expected, "a silent BMC clears nothing");
    bmc.sensors.iter_mut().for_each(|it| it.1[2] = 1);
    assert!(bmc.faults(&mut watcher, 12).is_empty());
}

#[test]
fn a_logged_memory_error_counts_for_a_day_or_until_it_is_withdrawn() {
    let (mut bmc, mut watcher) = (Bmc::default(), Watcher::default());
    let error = ["memory sensor 0x09 uncorrectable error"];
    bmc.log(90_000, 0x6f, 1);
    bmc.log(5, 0x6f, 0);
    assert!(bmc.faults(&mut watcher, 99).is_empty());
    bmc.log(5, 0x6f, 1);
    assert_eq!(bmc.faults(&mut watcher, 5), error, "it reads only what is new");
    bmc.log(1, 0xef, 1);
    assert!(bmc.faults(&mut watcher, 99).is_empty());
    bmc.log(0, 0x6f, 1);
    assert_eq!(bmc.faults(&mut watcher, 99), error);
    (bmc.log, bmc.erased) = (Vec::new(), 1);
    assert!(bmc.faults(&mut watcher, 99).is_empty());
}
