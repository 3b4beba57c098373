//! Before the node starts: gets the keys of a machine that has booted without them, switches an
//! installed machine that has booted from elsewhere to its own kernel, and sets up its network.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use client::Endpoint;
use compact::BTreeMap;
use identity::pinned::{self, Fingerprint};
use initd::init::link::{ALIVE_EVERY_MS, AgentEnd, ToAgent, ToInit};
use installer::{Installation, carry};
use netboot::served::{self, ServerInfo};
use setup::boot_facts::{self, Boot};
use setup::config::NodeFile;

use crate::stranger;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Failed attempts between two messages.
const ATTEMPTS_PER_MESSAGE: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const NETWORK_TIMEOUT: Duration = Duration::from_secs(20);

/// What the agent does next.
pub(crate) enum Next {
    Start,
    /// It has no keys, and gets none from its boot server.
    AwaitAdoption,
    /// The machine shuts down, or starts another kernel.
    Exit,
}

pub(crate) fn prepare(file: &NodeFile, config_dir: &Path, link: &AgentEnd) -> anyhow::Result<Next> {
    let boot = Boot::read(&file.run);
    if boot.state.is_empty() {
        return Ok(Next::Start);
    }
    carry::finish(&file.state)
        .context("cannot complete the copy of the node's state to its disk")?;
    let staging = file.state.join(carry::STAGING);
    let _ = fstree::remove(&staging);
    if wants_own_kernel(&boot, &file.run) {
        match switch(&staging, link) {
            Ok(true) => return Ok(Next::Exit),
            Ok(false) => {}
            Err(error) => tracing::warn!("cannot start the installed kernel: {error:#}"),
        }
    }
    let server = ServerInfo::parse(&boot_facts::read(&config_dir.join(served::FILE)));
    if file.credentials.join("node.pem").exists() || server.address.is_none() {
        return try_network(file, config_dir, link);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            ended = stranger::heartbeat(Some(link)) => ended.map(|()| Next::Exit),
            files = fetch_keys(&server) => {
                let Some(files) = files else { return Ok(Next::AwaitAdoption) };
                identity::transfer::write(&file.credentials, &files)?;
                try_network(file, config_dir, link)
            }
        }
    })
}

/// Begins the trial of the machine's `network` before the node takes its address. It comes after
/// the keys, since the boot server may be on another network.
fn try_network(file: &NodeFile, dir: &Path, link: &AgentEnd) -> anyhow::Result<Next> {
    let (files, start) = (crate::machine::network::Files { dir, run: &file.run }, Instant::now());
    let rack = boot_facts::read(&dir.join(netboot::serve::rack::FILE));
    let wanted = crate::machine::wanted_network(&rack, file.name.as_deref().unwrap_or_default());
    if let Some(wanted) = wanted.filter(|it| !file.maintenance && files.is_pending(it)) {
        files.begin_trial(&wanted);
    }
    while files.is_changing() && start.elapsed() < NETWORK_TIMEOUT {
        link.send(&ToInit::Alive)?;
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Next::Start)
}

/// Asks until the server answers. `None` if it has no keys for this machine.
async fn fetch_keys(server: &ServerInfo) -> Option<BTreeMap<String, String>> {
    let (addr, keys) = (server.address?.into(), server.keys.as_ref()?);
    let tls = pinned::tls(Fingerprint::parse(&keys.fingerprint)?).ok()?;
    let endpoint = Endpoint::Stranger { addr, tls, through: None };
    for attempt in 1.. {
        match endpoint.get(&keys.path).await {
            Ok(files) => return Some(files),
            Err(error @ client::Error::Unreachable { .. })
                if attempt % ATTEMPTS_PER_MESSAGE == 0 =>
            {
                tracing::warn!("waiting for this node's keys from the boot server: {error}");
            }
            Err(client::Error::Unreachable { .. }) => {}
            Err(error) => {
                tracing::warn!("the boot server has not sent this node's keys: {error}");
                break;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    None
}

/// True once a boot, unless an operator has asked for the running kernel.
fn wants_own_kernel(boot: &Boot, run: &Path) -> bool {
    let cmdline = boot_facts::read("/proc/cmdline".as_ref());
    let is_asked =
        |word: &str| word == "quelea.slot=off" || word.starts_with(setup::upgrade::IMAGE_WORD);
    boot.slot.is_empty()
        && Installation::own_id().is_some()
        && !cmdline.split_whitespace().any(is_asked)
        && std::fs::File::create_new(run.join("switch-tried")).is_ok()
}

/// Returns true when the machine is about to start the kernel of its slot.
fn switch(staging: &Path, link: &AgentEnd) -> anyhow::Result<bool> {
    let is_staged = std::thread::scope(|scope| {
        let copying = scope.spawn(|| Installation::open()?.stage_for_kexec(staging));
        while !copying.is_finished() {
            link.send(&ToInit::Alive)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        anyhow::Ok(copying.join().unwrap_or(Ok(false))?)
    })?;
    if !is_staged {
        return Ok(false);
    }
    tracing::info!("this machine is installed on its disk; starting the kernel from there");
    link.send(&ToInit::Kexec(staging.into()))?;
    loop {
        match link.receive()? {
            Some(ToAgent::Drain { .. }) => return Ok(link.send(&ToInit::Drained).map(|_| true)?),
            Some(ToAgent::Refused { reason }) => anyhow::bail!(reason),
            Some(ToAgent::Phase { .. }) => {}
            None => {
                link.send(&ToInit::Alive)?;
                std::thread::sleep(Duration::from_millis(ALIVE_EVERY_MS / 8));
            }
        }
    }
}
