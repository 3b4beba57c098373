//! An unadopted machine ("stranger"): it has an address but no configuration, and waits for an
//! operator to adopt it.
//!
//! ```text
//!  machine:  makes a key, shows its fingerprint on the console, listens (TLS 1.3, raw key)
//!  operator: `quelea node strangers` finds it by UDP broadcast
//!  operator: `quelea node adopt ADDRESS --fingerprint F --name N` sends name, labels, credentials
//!  machine:  validates and writes them, stops listening; PID 1 starts the agent
//! ```
//!
//! **Threat model.** The fingerprint tells the operator which machine gets the credentials, and
//! nobody else can read them in transit. The machine trusts nobody in particular: whoever reaches
//! it first may adopt it into their flock. `quelea.adopt=off` on the kernel command line prevents
//! that; only its state disk counts then.
//!
//! Invariants: a machine is adopted once. It parses only bounded requests after a TLS handshake,
//! and one fixed datagram, whose answer is no longer than it. Neither a stranger nor the search for
//! one changes a flock's state.

pub(crate) mod server;
pub mod unlock;

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use client::strangers::Card;
use identity::pinned::{Fingerprint, Server};
use initd::init::link::{self, AgentEnd, ToAgent, ToInit};
use setup::adopt;
use setup::boot_facts::{self, Boot, Net};
use setup::config::NodeFile;

/// The interval at which the machine is polled for an address.
const ADDRESS_POLL: Duration = Duration::from_millis(200);

/// This machine's description.
fn card(fingerprint: Fingerprint, net: &Net, file: &NodeFile) -> Card {
    let line = |path: String| boot_facts::read(path.as_ref()).trim().to_owned();
    let memory = line("/proc/meminfo".into());
    let total = memory.lines().find_map(|l| l.strip_prefix("MemTotal:"));
    let kib = total.and_then(|t| t.trim().trim_end_matches(" kB").trim().parse().ok());
    let blocks = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    Card {
        fingerprint: fingerprint.to_string(),
        address: net.address.map(|a| a.to_string()).unwrap_or_default(),
        mac: line(format!("/sys/class/net/{}/address", net.device)),
        uuid: Boot::read(&file.run).uuid,
        name: file.name.clone().unwrap_or_default(),
        cpus: std::thread::available_parallelism().map_or(1, usize::from),
        memory_mib: kib.unwrap_or(0u64) / 1024,
        // Virtual block devices have no `device` link.
        disks: blocks.filter(|b| b.path().join("device").exists()).count(),
        kernel: line("/proc/sys/kernel/osrelease".into()),
        version: env!("CARGO_PKG_VERSION").into(),
        locked: false,
    }
}

/// Runs until the machine is adopted or told to stop; PID 1 then looks for the configuration again.
/// `file` holds the settings that the machine already has, which an adoption overrides.
///
/// # Errors
/// The machine cannot listen.
pub fn run(config_path: &Path, file: &NodeFile) -> anyhow::Result<()> {
    let link =
        AgentEnd::from_env().context("cannot open the socket to the init process (PID 1)")?;
    await_adoption(config_path, file, link)
}

/// As [`run`], for an agent that already has its link to PID 1.
pub(crate) fn await_adoption(
    config_path: &Path,
    file: &NodeFile,
    link: Option<AgentEnd>,
) -> anyhow::Result<()> {
    // An adoption at an earlier boot is on the disk.
    if adopt::install(file, config_path)? {
        tracing::info!("this machine was adopted earlier; using the configuration on its disk");
        return notify(link.as_ref(), &ToInit::Retry);
    }
    let closed = is_closed(&boot_facts::read("/proc/cmdline".as_ref()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let alive = heartbeat(link.as_ref());
        tokio::select! {
            ended = alive => ended,
            adopted = serve(file, config_path, closed) => {
                adopted?;
                notify(link.as_ref(), &ToInit::Retry)
            }
        }
    })
}

/// `quelea.adopt=off` among the kernel's arguments; the last one counts.
fn is_closed(cmdline: &str) -> bool {
    let words = cmdline.split_ascii_whitespace();
    words.filter_map(|word| word.strip_prefix("quelea.adopt=")).next_back() == Some("off")
}

fn notify(link: Option<&AgentEnd>, message: &ToInit) -> anyhow::Result<()> {
    if let Some(link) = link {
        link.send(message).context("cannot send a message to the init process (PID 1)")?;
    }
    Ok(())
}

/// Sends heartbeats to PID 1 until it asks for a drain.
pub(crate) async fn heartbeat(link: Option<&AgentEnd>) -> anyhow::Result<()> {
    let mut every = tokio::time::interval(Duration::from_millis(link::ALIVE_EVERY_MS / 2));
    loop {
        every.tick().await;
        notify(link, &ToInit::Alive)?;
        if let Some(Ok(Some(ToAgent::Drain { .. }))) = link.map(AgentEnd::receive) {
            return notify(link, &ToInit::Drained);
        }
    }
}

async fn serve(file: &NodeFile, config_path: &Path, closed: bool) -> anyhow::Result<()> {
    if closed {
        tracing::info!(
            "quelea.adopt=off: adoption is disabled; boot this machine with a configuration"
        );
        return std::future::pending().await;
    }
    let (identity, card) = introduce(file).await?;
    server::serve(identity, card, file, config_path).await
}

/// Makes a key, and waits until the machine has an address.
pub(crate) async fn introduce(file: &NodeFile) -> anyhow::Result<(Server, Card)> {
    let identity = Server::generate()?;
    let net = loop {
        let net = Net::read(&file.run);
        if net.address.is_some() {
            break net;
        }
        tokio::time::sleep(ADDRESS_POLL).await;
    };
    let card = card(identity.fingerprint, &net, file);
    Ok((identity, card))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprints_are_parsed_as_shown_and_as_typed() {
        let one = Server::generate().unwrap().fingerprint;
        let text = one.to_string();
        assert_eq!((text.len(), text.matches('-').count()), (39, 7), "{text}");
        assert_eq!(Fingerprint::parse(&text), Some(one));
        assert_eq!(Fingerprint::parse(&text.to_uppercase().replace('-', " ")), Some(one));
        assert_ne!(Server::generate().unwrap().fingerprint, one);
        for bad in ["", "00", &text[1..], &format!("{text}0"), &text.replace('-', "g")] {
            assert_eq!(Fingerprint::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn the_last_kernel_argument_decides_on_adoption() {
        for (line, closed) in [
            ("quiet panic=30", false),
            ("quelea.adopt=off", true),
            ("quelea.adopt=off quelea.adopt=on", false),
            ("xquelea.adopt=off", false),
        ] {
            assert_eq!(is_closed(line), closed, "{line}");
        }
    }
}
