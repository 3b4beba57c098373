//! Copies files between this machine and a running container.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use client::exec::Kind;
use client::{escape, files, routes};
use tokio::sync::mpsc;

use super::exec::{Frame, Session, Stream};
use ops_context::context::Context;
use ops_context::failure::interruptible;

const CHUNK_BYTES: usize = 16 * 1024;
/// Further error output is dropped.
const ERRORS_BYTES_MAX: usize = 4096;

/// Splits `REPLICA:PATH`. A local path with a colon begins with `/` or `.`.
fn remote(argument: &str) -> Option<(&str, &str)> {
    argument.split_once(':').filter(|(pod, _)| !pod.is_empty() && !pod.starts_with(['/', '.']))
}

/// Copies a file or directory. One of the two is `[NAMESPACE/]APP[.SLOT]:PATH`.
pub async fn copy(context: &Context, from: &str, to: &str, container: Option<&str>) -> Result<()> {
    let ((replica, path), local, into) = match (remote(from), remote(to)) {
        (Some(remote), None) => (remote, PathBuf::from(to), false),
        (None, Some(remote)) => (remote, PathBuf::from(from), true),
        _ => bail!("exactly one of {from} and {to} must be in a replica, such as web.0:/etc/hosts"),
    };
    let cannot = || format!("cannot copy {from} to {to}");
    if into {
        local.symlink_metadata().with_context(cannot)?;
    }
    let (endpoint, pod) = context.find_pod(replica).await?;
    let path = Path::new("/").join(path);
    let query = format!("?into={into}&path={}", escape(&path.to_string_lossy()));
    let container = container.map(|name| format!("&container={}", escape(name)));
    let route = routes::copy(&pod.namespace, &pod.name) + &query + &container.unwrap_or_default();
    let session = Session::open(endpoint, &route).await.with_context(cannot)?;
    let ((sender, frames), (tar, mut tar_input)) = (mpsc::channel(4), io::pipe()?);
    // The session ends with its last sender, so the thread returns its own.
    let work = tokio::task::spawn_blocking(move || {
        let mut input = Input(sender);
        let result = match into {
            true => files::pack(&local, io::BufWriter::with_capacity(CHUNK_BYTES, &mut input)),
            false => files::unpack(&tar, &local, files::Side::Operator(files::top_name(&path)))
                .and_then(|()| io::copy(&mut &tar, &mut io::sink()).map(drop)),
        };
        let _ = input.0.blocking_send((Kind::Stdin, Vec::new()));
        (result, input)
    });
    let mut errors = Vec::new();
    let mut sink = |stream, bytes: &[u8]| match stream {
        Stream::Stdout => tar_input.write_all(bytes),
        Stream::Stderr if errors.len() < ERRORS_BYTES_MAX => errors.write_all(bytes),
        Stream::Stderr => Ok(()),
    };
    let relay = session.relay(frames, &mut sink);
    // The side that unpacks deletes its partial file when the stream ends.
    let exit = if into { relay.await } else { interruptible(relay).await };
    drop(tar_input);
    let (local, _) = work.await?;
    let errors = String::from_utf8_lossy(&errors).replace(char::is_control, " ");
    let is_sent = local.as_ref().err().is_none_or(|it| it.kind() == io::ErrorKind::BrokenPipe);
    ensure!(
        errors.is_empty() || (into && !is_sent),
        "{}: in {}: {}",
        cannot(),
        pod.name,
        errors.trim_end()
    );
    let is_cut = local.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::UnexpectedEof);
    if !is_cut || exit.is_ok() {
        local.with_context(cannot)?;
    }
    ensure!(exit.with_context(cannot)?.code == 0, "{}: {} has ended", cannot(), pod.name);
    Ok(())
}

/// The standard input of the session.
struct Input(mpsc::Sender<Frame>);

impl Write for Input {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let sent = self.0.blocking_send((Kind::Stdin, chunk.to_vec()));
        sent.map(|()| chunk.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
