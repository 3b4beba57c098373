//! Reads the kernel's log.

use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;

use client::types;

/// The most of the kernel log that is returned.
const CONSOLE_BYTES_MAX: usize = 64 * 1024;

/// The largest record of the kernel log (`PRINTK_MESSAGE_MAX` with its dictionary).
const RECORD_BYTES_MAX: usize = 8192;

pub(crate) fn read() -> std::io::Result<types::Console> {
    let mut kmsg = std::fs::OpenOptions::new()
        .read(true)
        .custom_flags(nix::fcntl::OFlag::O_NONBLOCK.bits())
        .open("/dev/kmsg")?;
    let mut ring = Ring::default();
    let mut record = [0; RECORD_BYTES_MAX];
    loop {
        match kmsg.read(&mut record) {
            Ok(0) => break,
            Ok(len) => ring.take(record.get(..len).unwrap_or_default()),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
            // Records were overwritten; the next read continues with the oldest remaining one
            // (Linux, Documentation/ABI/testing/dev-kmsg).
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ring.cut = true,
            Err(error) => return Err(error),
        }
    }
    Ok(ring.finish())
}

/// The newest lines, at most [`CONSOLE_BYTES_MAX`] bytes of them.
#[derive(Default)]
struct Ring {
    lines: std::collections::VecDeque<String>,
    bytes: usize,
    cut: bool,
}

impl Ring {
    /// Adds a record: `PRIORITY,SEQUENCE,MICROSECONDS,FLAGS[,…];TEXT`, followed by indented
    /// dictionary lines.
    fn take(&mut self, record: &[u8]) {
        let text = String::from_utf8_lossy(record);
        let Some((head, message)) = text.split_once(';') else { return };
        let at_us: u64 = head.split(',').nth(2).and_then(|us| us.parse().ok()).unwrap_or(0);
        let message = message.lines().next().unwrap_or_default();
        let line = format!("[{:5}.{:06}] {message}\n", at_us / 1_000_000, at_us % 1_000_000);
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > CONSOLE_BYTES_MAX
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
            self.cut = true;
        }
    }

    fn finish(self) -> types::Console {
        types::Console {
            text: self.lines.into_iter().collect(),
            cut: self.cut,
            crashes: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_keeps_the_newest_lines() {
        let mut ring = Ring::default();
        ring.take(b"6,1,1234567,-;quelea: running after 900 ms\n SUBSYSTEM=pci\n");
        ring.take(b"no record");
        assert_eq!(ring.lines[0], "[    1.234567] quelea: running after 900 ms\n");
        for n in 0..2000 {
            ring.take(format!("6,{n},{n},-;{}", "x".repeat(100)).as_bytes());
        }
        let console = ring.finish();
        assert!(console.cut && console.text.len() <= CONSOLE_BYTES_MAX);
        assert!(console.text.len() > CONSOLE_BYTES_MAX - 200 && !console.text.contains("900 ms"));
    }
}
