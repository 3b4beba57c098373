//! Copies the log to the serial console that the firmware names in ACPI's SPCR table, as it does
//! for serial-over-LAN. Linux on x86 ignores that table.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::termios::{ControlModes, OptionalActions, tcgetattr, tcsetattr};

use super::read;

/// The name (argv\[0\]) this role runs under.
pub(crate) const SERIAL: &str = "quelea-serial";
/// Kernel messages from warnings up are copied.
const LEVEL_MAX: u32 = 4;

/// The port's address, and its baud rate unless the firmware has set that.
fn parse(table: &[u8]) -> Option<(u64, Option<u32>)> {
    let address = u64::from_le_bytes(*table.get(44..)?.first_chunk()?);
    let baud = match table.get(58)? {
        3 => Some(9_600),
        4 => Some(19_200),
        6 => Some(57_600),
        7 => Some(115_200),
        _ => None,
    };
    (address != 0).then_some((address, baud))
}

/// The firmware's port, unless it is a console already.
pub(super) fn port() -> Option<(String, Option<u32>)> {
    let (address, baud) = parse(&std::fs::read("/sys/firmware/acpi/tables/SPCR").ok()?)?;
    let is_there = |name: &String| {
        let hex = |file| read(&format!("/sys/class/tty/{name}/{file}"));
        let is_at = |text: String| {
            u64::from_str_radix(text.trim().trim_start_matches("0x"), 16) == Ok(address)
        };
        ["port", "iomem_base"].map(hex).into_iter().any(is_at)
    };
    let name = (0..32).map(|n| format!("ttyS{n}")).find(is_there)?;
    let is_console = read("/sys/class/tty/console/active").split_whitespace().any(|it| it == name);
    (!is_console).then_some((name, baud))
}

/// The text of a record of `/dev/kmsg`, if it is Quelea's or important.
fn line(record: &str) -> Option<&str> {
    let (head, text) = record.lines().next()?.split_once(';')?;
    let priority: u32 = head.split(',').next()?.parse().ok()?;
    // Programs write with a facility above the kernel's 0.
    (priority <= LEVEL_MAX || priority >= 8).then_some(text)
}

fn copy(name: &str, baud: Option<u32>) -> std::io::Result<()> {
    let mut port =
        File::options().write(true).custom_flags(libc::O_NOCTTY).open(format!("/dev/{name}"))?;
    let mut modes = tcgetattr(&port)?;
    modes.control_modes |= ControlModes::CLOCAL;
    modes.set_speed(baud.unwrap_or(115_200))?;
    tcsetattr(&port, OptionalActions::Now, &modes)?;
    let (mut log, mut record) = (File::open("/dev/kmsg")?, [0; 8192]);
    loop {
        let len = match log.read(&mut record) {
            // Records were overwritten before they were read.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => continue,
            other => other?,
        };
        if let Some(text) = line(&String::from_utf8_lossy(record.get(..len).unwrap_or_default())) {
            writeln!(port, "{text}")?;
        }
    }
}

/// The helper's entry point. It returns only if the port fails.
pub(super) fn main() -> i32 {
    i32::from(port().is_some_and(|(name, baud)| copy(&name, baud).is_err()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_names_a_port_and_its_speed() {
        let mut table = [0; 80];
        assert_eq!(parse(&table), None, "redirection is off");
        (table[44], table[45], table[58]) = (0xf8, 2, 6);
        assert_eq!(parse(&table), Some((0x2f8, Some(57_600))));
        assert_eq!(parse(&table[..50]), None);
    }

    #[test]
    fn only_warnings_and_our_own_lines_are_copied() {
        assert_eq!(line("3,7,100,-;disk failed\n DEVICE=b8:0\n"), Some("disk failed"));
        assert_eq!(line("15,8,100,-;quelea: a; b\n"), Some("quelea: a; b"));
        assert_eq!(line("6,9,100,-;noise\n"), None);
    }
}
