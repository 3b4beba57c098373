//! Logs to the console and to the kernel log, which survives a panic in pstore.

use std::fmt;

/// Longer lines are truncated.
const LINE_BYTES_MAX: usize = 512;

/// Writes `quelea: …` to stderr, which is the console, and to the kernel log at a level that is not
/// echoed to the console. Each is a single write, so lines of several processes do not interleave.
/// Errors are ignored, because a machine without a console must boot too.
pub(crate) fn write_line(line: fmt::Arguments<'_>) {
    let mut text = format!("quelea: {line}");
    if text.len() > LINE_BYTES_MAX {
        let cut = (0..=LINE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(cut);
    }
    // Untrusted text (host names, DHCP options) must not send control sequences to a terminal.
    let mut text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    write_kernel_log(&text);
    text.push('\n');
    let _ = rustix::io::write(rustix::stdio::stderr(), text.as_bytes());
}

/// Adds a line to the kernel log, which `quelea node console` and the firmware's serial console
/// show.
pub fn write_kernel_log(text: &str) {
    let _ = std::fs::OpenOptions::new().write(true).open("/dev/kmsg").and_then(|mut kmsg| {
        std::io::Write::write_all(&mut kmsg, format!("<7>{text}\n").as_bytes())
    });
}

macro_rules! log {
    ($($arg:tt)*) => { $crate::machine::console::write_line(format_args!($($arg)*)) };
}
pub(crate) use log;
