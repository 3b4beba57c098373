//! The supervisor's control socket: one JSON request and one JSON response per connection.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use abi::file::read_whole;
use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

use ops_context::dev_flocks::{self, run_dir};
use ops_context::report::Reporter;

/// The longest request or answer, in bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How long the supervisor may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the API of a started node may take to listen.
const API_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A request to the supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Simulate a power failure of a node.
    Kill(String),
    /// Start a killed node.
    Start(String),
    /// Create and start a node. The answer is its name.
    Add,
    /// Remove the flock.
    Stop,
    /// See [`local_ports`]. The answer has them separated by spaces.
    Ports { release: Option<u16> },
}

/// The supervisor's response: a message for the user, or an error.
#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    #[serde(rename = "Ok")]
    Done(String),
    #[serde(rename = "Err")]
    Failed(String),
}

/// Returns the path of the socket.
pub(super) fn path() -> PathBuf {
    run_dir().join("control.sock")
}

/// Sends a request and reports the response.
pub fn send(request: &Request, reporter: &dyn Reporter) -> Result<()> {
    reporter.note(&ask(request)?);
    if let Request::Start(name) = request {
        await_api(name, reporter);
    }
    Ok(())
}

/// Adds a node, and returns its name once it has joined.
pub fn add() -> Result<String> {
    let name = ask(&Request::Add)?;
    let flock = dev_flocks::read().context("the dev flock has stopped")?;
    let node = flock.node(&name).context("the dev flock was replaced meanwhile")?;
    // It need not see all running nodes: some may be forgotten or cut off.
    let expected = flock.nodes.iter().filter(|node| node.is_up()).count().min(2);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let start = Instant::now();
    while let Err(reason) = runtime.block_on(super::supervisor::is_up(node, expected)) {
        if start.elapsed() > API_TIMEOUT {
            let log = node.dir().join("agent.log");
            bail!("{name} was added, but has not joined: {reason}; see {}", log.display());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(name)
}

/// The ports that the flock has open on localhost, such as `8080/tcp`. It first gives up the TCP
/// port `release`, for the caller to bind.
pub fn local_ports(release: Option<u16>) -> Vec<String> {
    let answer = ask(&Request::Ports { release }).unwrap_or_default();
    answer.split_whitespace().map(str::to_owned).collect()
}

pub(super) fn ask(request: &Request) -> Result<String> {
    dev_flocks::check_access()?;
    let path = path();
    let mut stream = UnixStream::connect(&path).with_context(|| {
        format!("no dev flock is running ({}); start one with `sudo quelea dev`", path.display())
    })?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let bytes = read_whole(stream, MESSAGE_BYTES_MAX)
        .context("the dev flock's supervisor does not answer")?;
    match serde_json::from_slice::<Answer>(&bytes)
        .context("the dev flock's supervisor sent an invalid response")?
    {
        Answer::Done(message) => Ok(message),
        Answer::Failed(message) => bail!("{message}"),
    }
}

/// Waits until a started node listens, so that the next command can use it.
fn await_api(name: &str, reporter: &dyn Reporter) {
    let Some(flock) = dev_flocks::read() else { return };
    let Some(node) = flock.node(name) else { return };
    let start = Instant::now();
    while UnixStream::connect(node.socket()).is_err() {
        if start.elapsed() > API_TIMEOUT {
            let log = node.dir().join("agent.log");
            return reporter.note(&format!("{name} does not answer yet; see {}", log.display()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Reads a request and responds with the result of `decide`.
pub(super) fn serve(
    mut stream: UnixStream,
    decide: impl FnOnce(Request) -> Result<String>,
) -> Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let bytes = read_whole(&mut stream, MESSAGE_BYTES_MAX)?;
    let request =
        serde_json::from_slice::<Request>(&bytes).context("invalid request to the dev flock");
    let answer = match request.and_then(decide) {
        Ok(message) => Answer::Done(message),
        Err(error) => Answer::Failed(format!("{error:#}")),
    };
    stream.write_all(&serde_json::to_vec(&answer)?)?;
    Ok(())
}
