//! Decompression in a child process. Its output is as untrusted as its input: the reader hashes it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Result, Write as _};
use std::os::fd::AsFd as _;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::retry_on_intr;
use rustix::pipe::fcntl_setpipe_size;

use super::{Decoder, invalid, peek};

const CHUNK_BYTES: usize = 256 << 10;
/// A child that neither reads nor writes for this long hangs.
const STALL: Timespec = Timespec { tv_sec: 120, tv_nsec: 0 };
const MESSAGE_BYTES_MAX: u64 = 300;

/// The child's side. `confine` runs before the first byte is read.
pub fn decompress_stdio(confine: impl FnOnce() -> Result<()>) -> Result<()> {
    // `Stdout` would search for newlines.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    confine()?;
    let mut decoder = Decoder::new(BufReader::with_capacity(CHUNK_BYTES, io::stdin().lock()))?;
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match decoder.read(&mut buffer)? {
            0 => return Ok(()),
            length => output.write_all(&buffer[..length])?,
        }
    }
}

pub(crate) struct Process<R> {
    pub(super) source: R,
    child: Child,
    output: ChildStdout,
}

impl<R: BufRead> Process<R> {
    pub(super) fn spawn(mut command: Command, source: R) -> Result<Self> {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let process = Self { source, child, output };
        if let Some(input) = &process.child.stdin {
            fcntl_setfl(input, OFlags::NONBLOCK)?;
            // Fewer context switches, if the kernel grants it.
            let _ = fcntl_setpipe_size(input, CHUNK_BYTES);
            let _ = fcntl_setpipe_size(&process.output, 2 * CHUNK_BYTES);
        }
        Ok(process)
    }

    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        loop {
            let mut fds = vec![PollFd::new(&self.output, PollFlags::IN)];
            fds.extend(self.child.stdin.iter().map(|input| PollFd::new(input, PollFlags::OUT)));
            if retry_on_intr(|| poll(&mut fds, Some(&STALL)))? == 0 {
                return Err(invalid("the decompressor hangs"));
            }
            let [readable, writable] =
                [0, 1].map(|n| fds.get(n).is_some_and(|fd| !fd.revents().is_empty()));
            if writable {
                self.feed()?;
            }
            if readable {
                return match self.output.read(out)? {
                    0 => self.finish().map(|()| 0),
                    length => Ok(length),
                };
            }
        }
    }

    fn feed(&mut self) -> Result<()> {
        let Some(input) = &mut self.child.stdin else { return Ok(()) };
        match input.write(peek(&mut self.source)?) {
            Ok(length @ 1..) => self.source.consume(length),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // The source has ended, or the child, whose status then says why.
            _ => self.child.stdin = None,
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<()> {
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }
        let mut message = Vec::new();
        if let Some(errors) = self.child.stderr.take() {
            errors.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)?;
        }
        Err(invalid(format!(
            "{} (decompressor: {status})",
            String::from_utf8_lossy(&message).trim()
        )))
    }
}

impl<R> Drop for Process<R> {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(script: &str, input: &[u8]) -> Result<Vec<u8>> {
        let (mut command, mut output) = (Command::new("sh"), Vec::new());
        command.args(["-c", script]);
        Decoder::Process(Process::spawn(command, input)?).read_to_end(&mut output)?;
        Ok(output)
    }

    #[test]
    fn streams_larger_than_the_pipes_pass_and_a_failed_child_is_an_error() {
        let input: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        assert!(through("cat", &input).unwrap() == input);
        for (script, cause) in
            [("echo corrupt >&2; exit 1", "corrupt"), ("cat; kill -9 $$", "SIGKILL")]
        {
            let error = through(script, &input).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
