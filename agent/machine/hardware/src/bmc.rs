//! The machine's baseboard management controller, through its system interface, which needs no
//! password. Section numbers are those of IPMI 2.0.

mod events;
mod sensors;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// A request's network function, logical unit and command.
type Command = [u8; 3];
/// Sends a request, and returns the answer after its completion code; `None` if that is an error.
type Send<'a> = &'a mut dyn FnMut(Command, &[u8]) -> io::Result<Option<Vec<u8>>>;

const GET_DEVICE_ID: Command = [0x06, 0, 0x01];
const GET_LAN_PARAMETER: Command = [0x0c, 0, 0x02];
const IP_ADDRESS: u8 = 3;
/// The channels that may be a LAN.
const CHANNELS: std::ops::RangeInclusive<u8> = 1..=11;
/// A pass ends after this time. The next goes on with the records that are still unread.
const PASS_TIME: Duration = Duration::from_secs(20);
/// Further faults are left out of the node's record.
const FAULTS_MAX: usize = 4;
/// The id of the first record of a repository, and the successor of its last.
const FIRST: [u8; 2] = [0, 0];
const END: [u8; 2] = [0xff, 0xff];

/// A part that the BMC reports as faulty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub part: &'static str,
    pub sensor: String,
    pub state: &'static str,
}

fn open() -> Option<File> {
    File::options().read(true).write(true).open("/dev/ipmi0").ok()
}

fn request(bmc: &File, command: Command, body: &[u8]) -> io::Result<Option<Vec<u8>>> {
    Ok(crate::sys::ipmi(bmc, command, body)?.strip_prefix(&[0]).map(<[u8]>::to_vec))
}

/// `None` without a BMC, or if it has no IPv4 address.
#[must_use]
pub fn address() -> Option<Ipv4Addr> {
    let bmc = open()?;
    let ask = |channel| request(&bmc, GET_LAN_PARAMETER, &[channel, IP_ADDRESS, 0, 0]).ok();
    let address = |answer: Vec<u8>| match answer[..] {
        // The parameter's revision comes first.
        [_, a, b, c, d] => Some(Ipv4Addr::new(a, b, c, d)),
        _ => None,
    };
    CHANNELS.map_while(ask).flatten().filter_map(address).find(|it| !it.is_unspecified())
}

/// The version of its firmware (20.1).
#[must_use]
pub fn firmware() -> Option<String> {
    let answer = request(&open()?, GET_DEVICE_ID, &[]).ok()??;
    Some(format!("{}.{:02x}", answer.get(2)? & 0x7f, answer.get(3)?))
}

/// Follows the BMC's sensors and its event log.
#[derive(Debug, Default)]
pub struct Watcher {
    sensors: sensors::Repository,
    log: events::Log,
    faults: Vec<Fault>,
}

impl Watcher {
    /// The present faults; those of the last pass if the BMC does not answer. It blocks.
    pub fn poll(&mut self) -> Vec<Fault> {
        if let Some(bmc) = open() {
            let end = Instant::now() + PASS_TIME;
            let _ = self.pass(&mut |command, body| match Instant::now() < end {
                true => request(&bmc, command, body),
                false => Err(io::ErrorKind::TimedOut.into()),
            });
        }
        self.faults.clone()
    }

    fn pass(&mut self, send: Send<'_>) -> io::Result<()> {
        self.sensors.load(send)?;
        let mut faults = self.sensors.faults(send)?;
        // A long log must not delay what the sensors say.
        let result = self.log.follow(send);
        for fault in self.log.faults(&self.sensors) {
            if !faults.contains(&fault) {
                faults.push(fault);
            }
        }
        faults.truncate(FAULTS_MAX);
        self.faults = faults;
        result
    }
}
