//! Nodes and machines: status, cordon and drain, power, console, adoption, upgrades.

use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types;
use identity::tls::Caller;
use records::Grants;
use setup::host;
use setup::upgrade::UpgradeReceiver;
use tokio::sync::oneshot;

use super::body::{json_body, next_chunk};
use crate::audit::AuditAction;
use crate::error::{Answer, ApiError};
use crate::node::command::{
    AdoptMachine, EndMaintenance, RequestPower, SetAvailability, StartUpgrade,
};
use crate::node::{Cluster, LocalPods, Machine, Network, Outbox, Services, views};
use crate::state::ServerState;

/// The most of the kernel log that is returned.
const CONSOLE_BYTES_MAX: usize = 64 * 1024;
/// The largest record of the kernel log (`PRINTK_MESSAGE_MAX` with its dictionary).
const RECORD_BYTES_MAX: usize = 8192;
/// If PID 1 has not refused a request by then, it has accepted it.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(700);
/// An upload that sends nothing for this long is aborted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn status(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Status> {
    let tasks = crate::monitor::health::statuses(&shared.monitor.tasks, &grants);
    let mut status = shared
        .core
        .read(
            move |cluster: &Cluster,
                  network: &Network,
                  pods: &LocalPods,
                  services: &Services,
                  out: &Outbox| {
                views::status(cluster, network, pods, services, out, &grants)
            },
        )
        .await?;
    (status.rss_bytes, status.own_bytes) = (host::rss_bytes(), host::own_bytes());
    Ok(Json(types::Status { tasks, ..status }))
}

pub(super) async fn nodes(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
) -> Answer<client::types::Nodes> {
    let answered_by = shared.name.to_string();
    let names = Arc::new(shared.core.read(views::member_names).await?);
    let page = move |cluster: &Cluster, after: Option<&str>| {
        views::nodes_page(cluster, &names, &grants, after)
    };
    let nodes = shared.core.list(page).await?;
    Ok(Json(client::types::Nodes { answered_by, nodes }))
}

pub(super) async fn node(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Path(name): Path<String>,
) -> Answer<types::Node> {
    let asked = name.clone();
    let found =
        shared.core.read(move |cluster: &Cluster| views::node(cluster, &asked, &grants)).await?;
    found.map(Json).ok_or_else(|| no_such_node(&name))
}

fn no_such_node(name: &str) -> ApiError {
    ApiError(ErrorCode::NotFound, format!("no node {name} in this flock; see `quelea node ls`"))
}

pub(super) async fn wish(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<types::Availability>), ApiError> {
    let wanted: types::Availability = json_body(body).await?;
    let shutting_down = shared.core.command(SetAvailability { wanted: wanted.clone() }).await??;
    let wanted = types::Availability { shutting_down, ..wanted };
    let verb = if wanted.wish.is_empty() { "uncordon" } else { &wanted.wish };
    Ok((Extension(AuditAction::on(&shared.name, verb)), Json(wanted)))
}

pub(super) async fn power(
    State(shared): State<ServerState>,
    body: Body,
) -> Result<(Extension<AuditAction>, Json<types::PowerOrder>), ApiError> {
    let order: types::PowerOrder = json_body(body).await?;
    let command = RequestPower { power: order.power.clone(), is_forced: order.force };
    let refusal = shared.core.command(command).await??;
    let order = types::PowerOrder { waits: refusal.is_none(), ..order };
    if let Some(refusal) = refusal {
        await_refusal(refusal).await?;
    }
    Ok((Extension(AuditAction::on(&shared.name, &order.power)), Json(order)))
}

/// Fails if PID 1 refuses the request in time.
async fn await_refusal(refusal: oneshot::Receiver<String>) -> Result<(), ApiError> {
    match tokio::time::timeout(REFUSAL_TIMEOUT, refusal).await {
        Ok(Ok(reason)) => Err(ApiError(
            ErrorCode::Conflict,
            format!("the machine's init process (PID 1) refused the request: {reason}"),
        )),
        // No refusal: the request is under way.
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

pub(super) async fn retry(State(shared): State<ServerState>) -> Answer<types::Availability> {
    shared.core.command(EndMaintenance {}).await??;
    Ok(Json(types::Availability::default()))
}

pub(super) async fn console() -> Answer<types::Console> {
    let (sender, receiver) = oneshot::channel();
    // Reading the kernel log may take a while.
    std::thread::spawn(move || sender.send(read_console()));
    let read = receiver.await.map_err(ApiError::interrupted)?;
    read.map(Json)
        .map_err(|error| ApiError(ErrorCode::Internal, format!("cannot read /dev/kmsg: {error}")))
}

pub(super) async fn agent_log(State(shared): State<ServerState>) -> Answer<types::Console> {
    let crashes = crate::crashes::collect(&shared.state, &shared.machine.run);
    Ok(Json(types::Console { crashes, ..crate::logging::read() }))
}

#[derive(serde::Deserialize)]
pub(super) struct PeerQuery {
    key_epoch: Option<u64>,
}

pub(super) async fn peer_status(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<PeerQuery>,
) -> Answer<types::PeerStatus> {
    let key_epoch = shared.core.read(Cluster::key_status).await?.epoch;
    if let Caller::Node(peer) = &caller
        && query.key_epoch.is_some_and(|theirs| theirs < key_epoch)
    {
        shared.monitor.reject(peer, true);
    }
    Ok(Json(types::PeerStatus { time_ms: gossip::clock::system_ms(), key_epoch }))
}

pub(crate) fn read_console() -> std::io::Result<types::Console> {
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

pub(super) async fn adopt(
    State(shared): State<ServerState>,
    body: Body,
) -> Answer<types::AdoptAnswer> {
    let given: types::Adopt = json_body(body).await?;
    let kept = shared.core.command(AdoptMachine { given }).await??;
    Ok(Json(types::AdoptAnswer { kept }))
}

pub(super) async fn upgrade(
    State(shared): State<ServerState>,
    mut body: Body,
) -> Answer<types::UpgradeResponse> {
    let bad = |error: identity::Error| match error {
        identity::Error::Untrusted { .. } => ApiError::new(ErrorCode::Forbidden, error),
        identity::Error::Io { .. } => ApiError::new(ErrorCode::InsufficientStorage, error),
        _ => ApiError::new(ErrorCode::InvalidRequest, error),
    };
    let mut staging: UpgradeReceiver = shared.core.read(Machine::upgrade_receiver).await??;
    while let Some(chunk) = next_chunk(&mut body, IDLE_TIMEOUT).await? {
        staging.write(&chunk).map_err(bad)?;
    }
    let (dir, order, by) = staging.finish().map_err(bad)?;
    let image = order.image();
    let requested = shared.core.command(StartUpgrade { dir, order, by }).await?;
    let (boot, refusal) = requested?;
    await_refusal(refusal).await?;
    Ok(Json(types::UpgradeResponse { image, boot }))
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
