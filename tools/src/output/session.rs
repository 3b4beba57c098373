//! The output and the exit code of a process in a replica.

use std::io::{self, Write as _};

use client::types::Pod;

use crate::ops::pod::exec::{Exit, Stream};

/// Writes the output of a process unchanged.
///
/// # Errors
/// The stream cannot be written.
pub fn write(stream: Stream, bytes: &[u8]) -> io::Result<()> {
    match stream {
        Stream::Stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
        Stream::Stderr => io::stderr().write_all(bytes),
    }
}

/// Prints why a command did not start, if so. Returns the low byte of its code, as the kernel does.
#[must_use]
pub fn finish(exit: Exit, argv: &[String], pod: &Pod) -> u8 {
    if let Some(why) = exit.failure {
        eprintln!("quelea: {} in {}: {why}", argv.join(" "), pod.name);
    }
    u8::try_from(exit.code & 0xff).unwrap_or(255)
}
