//! Child processes that parse layers and archives without privileges.
//!
//! ```text
//! blob ─▶ SHA-256 ─▶ [decompressor] ─▶ SHA-256 ─▶ tar file ─digest matches─▶ [scanner] ─▶ index
//! ```
//!
//! The parent computes both digests itself. Decompressor and scanner are separate processes because
//! images share layers by `diff_id`: many blobs decompress to the same tar, and a blob that
//! compromises the decompressor must not get to write that tar's index. The scanner reads nothing
//! but the verified tar.

mod channel;
mod sys;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Result};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::decompress::{Decoder, invalid, peek};
use crate::scan;
use crate::sys::SharedMemory;
use channel::{Channel, MEMORY_BYTES, Side, stalled};

/// Returns the command for a child that runs [`sandbox_main`].
pub(crate) type SandboxCommand = fn() -> Command;

/// A child that is silent for this long is killed. The scanner says nothing until it has read all
/// headers, which takes minutes for the largest layer on a spinning disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Bytes of a failed child's standard error that are reported.
const MESSAGE_BYTES_MAX: u64 = 300;
/// The decompressor's argument: its standard input is the memory of a [`Channel`].
const SHARED_MEMORY: &str = "--shared-memory";

/// The body of a sandbox process. `args` are the arguments that the store appended to the command
/// of [`Store::with_sandbox`](crate::Store::with_sandbox); without any, it decompresses
/// standard input to standard output.
///
/// `confine` runs before the first byte is read. Afterwards the process only maps memory and calls
/// `read`, `pread64` and `write` on its standard streams.
pub fn sandbox_main(args: &[String], confine: impl FnOnce() -> Result<()>) -> Result<()> {
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    // `Stdout` would search the data for newlines.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    confine()?;
    match args {
        [] => io::copy(&mut Decoder::new(BufReader::new(input))?, &mut output).map(drop),
        [flag] if flag == SHARED_MEMORY => {
            let map = || SharedMemory::map(&input, MEMORY_BYTES);
            sys::decompress(Channel::new(Side::Child, map()?, output), map()?, map()?)
        }
        [job, size] => scan::serve(job, &input, size.parse().map_err(invalid)?, output),
        _ => Err(invalid("internal error: the layer parser was started with unexpected arguments")),
    }
}

/// A running sandbox process; dropping it kills the child.
struct Process(Child);

impl Process {
    /// Also returns the socket that is the child's standard output.
    fn spawn(mut command: Command, input: File) -> Result<(Process, File)> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(STALL_TIMEOUT))?;
        ours.set_write_timeout(Some(STALL_TIMEOUT))?;
        command.stdin(input).stdout(OwnedFd::from(theirs)).stderr(Stdio::piped());
        Ok((Process(command.spawn()?), OwnedFd::from(ours).into()))
    }

    /// To be called once the socket is closed. The sandbox lacks close(2), so the child has exited.
    fn finish(&mut self) -> Result<()> {
        let status = self.0.wait()?;
        if status.success() {
            return Ok(());
        }
        let mut message = Vec::new();
        if let Some(errors) = self.0.stderr.take() {
            errors.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)?;
        }
        Err(invalid(format!("{} (sandbox: {status})", String::from_utf8_lossy(&message).trim())))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The output of a sandbox process that reads a file. It ends with an error unless the child exits
/// with 0.
pub(crate) struct ScannerOutput {
    process: Process,
    socket: File,
}

impl ScannerOutput {
    pub(crate) fn spawn(command: Command, input: File) -> Result<ScannerOutput> {
        Process::spawn(command, input).map(|(process, socket)| ScannerOutput { process, socket })
    }
}

impl Read for ScannerOutput {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        match self.socket.read(out).map_err(stalled)? {
            0 if !out.is_empty() => self.process.finish().map(|()| 0),
            length => Ok(length),
        }
    }
}

/// Decompresses `source` in a sandbox process. The output is as untrusted as the input.
pub(crate) struct Decompressor<R> {
    pub(crate) source: R,
    source_ended: bool,
    process: Process,
    channel: Channel,
}

impl<R: BufRead> Decompressor<R> {
    pub(crate) fn spawn(mut command: Command, source: R) -> Result<Self> {
        let file = SharedMemory::create_file(MEMORY_BYTES)?;
        let memory = SharedMemory::map(&file, MEMORY_BYTES)?;
        command.arg(SHARED_MEMORY);
        let (process, socket) = Process::spawn(command, file)?;
        let channel = Channel::new(Side::Parent, memory, socket);
        Ok(Self { source, source_ended: false, process, channel })
    }
}

impl<R: BufRead> Read for Decompressor<R> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        loop {
            if let Some(length) = self.channel.receive(out)? {
                return Ok(length);
            }
            if self.channel.can_send() && !self.source_ended {
                let length = self.channel.send(peek(&mut self.source)?)?;
                self.source.consume(length);
                self.source_ended = length == 0;
            } else if !self.channel.wait()? {
                return self.process.finish().map(|()| 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_child_is_an_error_with_its_cause() {
        for (script, cause) in [("echo corrupt >&2; exit 1", "corrupt"), ("kill -9 $$", "SIGKILL")]
        {
            let mut command = Command::new("sh");
            command.args(["-c", script, "sandbox"]);
            let input = vec![0; MEMORY_BYTES];
            let mut output = Decompressor::spawn(command, &input[..]).unwrap();
            let error = output.read_to_end(&mut Vec::new()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
