//! The supervisor's control socket: one JSON request and one JSON response per connection.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use abi::file::read_whole;
use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

use super::registry::run_dir;

/// The longest request or answer, in bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How long the supervisor may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A request to the supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// Simulate a power failure of a node.
    Kill(String),
    /// Start a killed node.
    Start(String),
}

/// The supervisor's response: a message for the user, or an error.
pub(super) type Answer = Result<String, String>;

/// Returns the path of the socket.
pub(super) fn path() -> PathBuf {
    run_dir().join("control.sock")
}

/// Sends a request and prints the response.
pub(super) fn send(request: &Request) -> Result<()> {
    let path = path();
    let mut stream = UnixStream::connect(&path).with_context(|| {
        format!("no dev flock is running ({}); start one with `sudo quelea dev`", path.display())
    })?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let bytes = read_whole(stream, MESSAGE_BYTES_MAX).context("the supervisor does not answer")?;
    match serde_json::from_slice::<Answer>(&bytes)
        .context("the supervisor's response is invalid")?
    {
        Ok(message) => {
            eprintln!("{message}");
            Ok(())
        }
        Err(message) => bail!("{message}"),
    }
}

/// Reads a request and responds with the result of `decide`.
pub(super) fn serve(mut stream: UnixStream, decide: impl FnOnce(Request) -> Answer) -> Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let bytes = read_whole(&mut stream, MESSAGE_BYTES_MAX)?;
    let answer = match serde_json::from_slice(&bytes) {
        Ok(request) => decide(request),
        Err(error) => Err(format!("not a request: {error}")),
    };
    stream.write_all(&serde_json::to_vec(&answer)?)?;
    Ok(())
}
