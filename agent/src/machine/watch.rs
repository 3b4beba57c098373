//! The monitor's task for a machine that Quelea boots: confirms a slot on trial, keeps the boot
//! partitions and the mirror current, follows `rack.toml`, and boots peers.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use bootdisk::{NodeFiles, Slot};
use events::{Condition, ConditionReason, Event};
use installer::mirror::{self, Health};
use installer::{Error, Installation};
use netboot::serve::Interface;
use netboot::serve::rack::{Install, Rack, Switches};
use setup::boot_facts::{self, Boot, Net};
use setup::order::Action;

use super::peer_server::{Plan, Process};
use super::{blocking, booted_slot, cabling, health, network, orders, own_settings};
use crate::error::ApiError;
use crate::node::command::{Report, ReportBoot, SetConditions};
use crate::node::{BootReport, Cluster, Machine};
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(5);
/// While a slot or a network is on trial.
const TRIAL_INTERVAL: Duration = Duration::from_millis(500);
/// A failed installation or boot server is tried again after this time, or after an order.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How many nodes of a subnet answer machines that boot.
const SERVERS_MAX: usize = 3;
const REASONS: &[ConditionReason] = &[
    ConditionReason::BootDiskFailed,
    ConditionReason::MirrorDegraded,
    ConditionReason::InstallPending,
    ConditionReason::NetbootServerFailed,
    ConditionReason::RackFileInvalid,
    ConditionReason::NetworkSettingsFailed,
];

/// The boot partitions as last seen.
#[derive(Clone)]
struct Disks {
    /// The names in `/sys/block`.
    devices: Vec<std::ffi::OsString>,
    first: String,
    default: Slot,
    files: NodeFiles,
}

/// What `rack.toml` says of this machine.
#[derive(Default)]
struct Settings {
    text: String,
    install: Install,
    /// `None` without a valid file.
    network: Option<String>,
    switches: Switches,
}

#[derive(Default)]
struct Watcher {
    boot: Boot,
    disks: Option<Disks>,
    rack: Settings,
    network: network::Trial,
    rack_error: Option<Condition>,
    /// The last failures, which count until they are retried.
    install_error: Option<(Instant, Condition)>,
    server_error: Option<(Instant, Condition)>,
}

pub(crate) async fn run(shared: &ServerState) -> Result<(), ApiError> {
    let mut watcher = Watcher { boot: shared.machine.boot(), ..Watcher::default() };
    if watcher.boot.state.is_empty() {
        return Ok(());
    }
    let mut last = None;
    loop {
        let now = watcher.turn(shared).await?;
        let pause =
            if now.0.is_on_trial || now.0.tries_network { TRIAL_INTERVAL } else { INTERVAL };
        if last.as_ref() != Some(&now) {
            let (report, conditions) = last.insert(now).clone();
            shared.core.command(ReportBoot { report }).await?;
            shared.core.command(SetConditions { reasons: REASONS, conditions }).await?;
        }
        if tokio::time::timeout(pause, shared.machine.changed.notified()).await.is_ok() {
            (watcher.disks, watcher.install_error, watcher.server_error) = (None, None, None);
        }
    }
}

fn block_devices() -> Vec<std::ffi::OsString> {
    let entries = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    entries.filter(|it| it.path().join("device").exists()).map(|it| it.file_name()).collect()
}

impl Watcher {
    async fn turn(
        &mut self,
        shared: &ServerState,
    ) -> Result<(BootReport, Vec<Condition>), ApiError> {
        let (net, mut conditions) = (Net::read(&shared.machine.run), Vec::new());
        self.read_rack(shared);
        let is_changing = match &self.rack.network {
            Some(wanted) => self.network.turn(shared, wanted).await?,
            None => false,
        };
        let error = Some(shared.machine.network().error()).filter(|it| !it.is_empty());
        conditions.extend(error.map(|error| Condition::NetworkSettingsFailed { error }));
        let is_installed = Installation::own_id().is_some();
        if is_installed {
            if let Err(ApiError(_, error)) = self.tend_disks(shared, &mut conditions).await {
                conditions.push(Condition::BootDiskFailed { error });
            }
        } else if !is_changing {
            self.install(shared).await?;
        }
        let (booted, default) = (booted_slot(&self.boot), self.disks.as_ref().map(|it| it.default));
        let is_other = booted.is_some() && default.is_some() && booted != default;
        if is_other && !self.boot.is_trial {
            let error = "the default slot could not be booted, and the other one runs".into();
            conditions.push(Condition::BootDiskFailed { error });
        }
        let switches =
            cabling::switches(&shared.machine.config_dir, &shared.machine.run, &net.device);
        let report = BootReport {
            tries_network: self.network.is_on(),
            rack: cabling::rack(&self.rack.switches, &switches),
            switches,
            build: boot_facts::build(&shared.machine.config_dir),
            slot: self.boot.slot.clone(),
            is_installed,
            is_on_trial: self.boot.is_trial && booted != default,
            boots_peers: self.serve_peers(shared, &net).await?,
            dhcp_server: net.dhcp_server,
            is_bios: !std::path::Path::new("/sys/firmware/efi").exists(),
        };
        let failures = [&self.install_error, &self.server_error].into_iter().flatten();
        conditions.extend(failures.map(|(_, it)| it).chain(&self.rack_error).cloned());
        Ok((report, conditions))
    }

    fn read_rack(&mut self, shared: &ServerState) {
        let text = shared.machine.rack_text();
        if text == self.rack.text {
            return;
        }
        let parsed = Some(&text).filter(|it| !it.is_empty()).map(|it| Rack::parse(it)).transpose();
        self.rack_error =
            parsed.as_ref().err().map(|it| Condition::RackFileInvalid { error: it.to_string() });
        let rack = parsed.ok().flatten();
        let own = rack.as_ref().and_then(|rack| own_settings(rack, &shared.name));
        self.rack = Settings {
            text,
            network: own.as_ref().map(|own| own.network.to_text()),
            install: own.map(|own| own.install).unwrap_or_default(),
            switches: rack.map(|rack| rack.switches).unwrap_or_default(),
        };
    }

    async fn install(&mut self, shared: &ServerState) -> Result<(), ApiError> {
        self.install_error.take_if(|(at, _)| at.elapsed() >= RETRY_INTERVAL);
        let disks = match &self.rack.install {
            _ if self.install_error.is_some() => return Ok(()),
            Install::Off => return Ok(()),
            Install::Auto => Vec::new(),
            Install::Disks(serials) => serials.clone(),
        };
        // A node that reboots before it knows its flock might not find it again.
        let is_ready = |cluster: &Cluster| !cluster.is_waiting_for_seeds();
        if !shared.core.read(is_ready).await? {
            return Ok(());
        }
        let turn = shared.machine.turn().await;
        if let Err(ApiError(_, error)) =
            orders::run(shared, turn, Action::Install { disks, wipe: false }, None).await
        {
            // The failure has woken this task, which must not try again at once.
            let _ = tokio::time::timeout(Duration::ZERO, shared.machine.changed.notified()).await;
            self.install_error = Some((Instant::now(), Condition::InstallPending { error }));
        }
        Ok(())
    }

    /// Touches the disks only if something has changed.
    async fn tend_disks(
        &mut self,
        shared: &ServerState,
        conditions: &mut Vec<Condition>,
    ) -> Result<(), ApiError> {
        let Ok(turn) = tokio::time::timeout(TRIAL_INTERVAL, shared.machine.turn()).await else {
            conditions.extend(mirror_condition(mirror::check()));
            return Ok(());
        };
        let is_confirmed = shared.core.read(Machine::is_kernel_confirmed).await?;
        let confirmed = booted_slot(&self.boot).filter(|_| self.boot.is_trial && is_confirmed);
        let (old, config_dir) = (self.disks.take(), shared.machine.config_dir.clone());
        let tended = blocking(move || {
            let _turn = turn;
            let files = NodeFiles::read(&config_dir).map_err(Error::io("read the node's files"))?;
            tend(old, files, confirmed)
        });
        let tended = tended.await;
        conditions.extend(mirror_condition(mirror::check()));
        let (disks, results) = tended?;
        self.disks = Some(disks);
        for result in results {
            shared
                .core
                .command(Report { about: "machine", event: Event::DisksChanged { result } })
                .await?;
        }
        Ok(())
    }

    /// Starts or stops the boot server. Returns whether this node can run one.
    async fn serve_peers(&mut self, shared: &ServerState, net: &Net) -> Result<bool, ApiError> {
        let interface = hardware::ports::untagged(health::SYS.as_ref(), &net.device);
        let is_able = self.disks.is_some()
            && !self.rack.text.is_empty()
            && Interface::find(Some(&interface)).is_ok();
        let prefix = net.prefix;
        let elect = move |cluster: &Cluster| {
            is_server(cluster, prefix).then(|| cluster.config.gossip_addr())
        };
        let seed = if is_able && self.rack_error.is_none() {
            shared.core.read(elect).await?
        } else {
            None
        };
        // An operator's `boot serve --on` has the ports.
        let is_free = shared.machine.netboot.turn.available_permits() > 0;
        let plan = seed.zip(self.disks.as_ref()).filter(|_| is_free).map(|(seed, disks)| Plan {
            disk: disks.first.clone(),
            slot: disks.default.name().into(),
            rack: self.rack.text.clone(),
            interface,
            seed,
            // `quelea-netd` stores only the infinite leases of `boot serve --dhcp`.
            leases: disks
                .files
                .0
                .keys()
                .any(|name| name.starts_with("lease-") && !name.contains('.')),
        });
        let mut server = shared.machine.peer_server.lock().unwrap_or_else(PoisonError::into_inner);
        self.server_error.take_if(|(at, _)| at.elapsed() >= RETRY_INTERVAL);
        let mut error = server.as_mut().and_then(Process::failure);
        server.take_if(|running| error.is_some() || Some(&running.plan) != plan.as_ref());
        if let Some(plan) =
            plan.filter(|_| server.is_none() && error.is_none() && self.server_error.is_none())
        {
            *server = Process::start(plan).inspect_err(|it| error = Some(it.to_string())).ok();
        }
        if let Some(error) = error {
            self.server_error = Some((Instant::now(), Condition::NetbootServerFailed { error }));
        }
        Ok(is_able && self.server_error.is_none())
    }
}

/// Returns the disks' state, and a sentence for each change that an operator should learn of.
fn tend(
    old: Option<Disks>,
    files: NodeFiles,
    confirmed: Option<Slot>,
) -> installer::Result<(Disks, Vec<String>)> {
    let devices = block_devices();
    let are_same = old.as_ref().is_some_and(|old| old.devices == devices);
    let is_current =
        |old: &Disks| old.files == files && confirmed.is_none_or(|it| it == old.default);
    if let Some(old) = old.filter(|old| are_same && is_current(old)) {
        return Ok((old, Vec::new()));
    }
    let (mut own, mut results) = (Installation::open()?, Vec::new());
    own.settle()?;
    own.save(&files)?;
    if let Some(slot) = confirmed.filter(|slot| *slot != own.selection.default) {
        own.confirm(slot)?;
        results.push(format!("slot {} has passed its trial and is now the default", slot.name()));
    }
    // Not at every turn, or a failing disk would be added again and again.
    if !are_same && mirror::check() == Some(Health::Degraded) {
        match mirror::rejoin(&mut own) {
            Ok(disk) => {
                results.extend(disk.map(|it| format!("the mirror is being rebuilt on {it}")))
            }
            Err(error) => results.push(error.to_string()),
        }
    }
    let (first, default) = (own.first_disk().to_owned(), own.selection.default);
    Ok((Disks { devices, first, default, files }, results))
}

fn mirror_condition(health: Option<Health>) -> Option<Condition> {
    let state = match health? {
        Health::Complete => return None,
        Health::Rebuilding => "the other is being rebuilt",
        Health::Degraded => "replace the other with `quelea disk replace NODE SERIAL`",
    };
    Some(Condition::MirrorDegraded { state: state.into() })
}

/// Whether this node is among the first live ones of its subnet that can boot others.
fn is_server(cluster: &Cluster, prefix: u8) -> bool {
    let subnet = |address: std::net::IpAddr| match address {
        std::net::IpAddr::V4(ip) => ip.to_bits().checked_shr(32 - u32::from(prefix.min(32))),
        std::net::IpAddr::V6(_) => None,
    };
    let is_before = |member: &&gossip::Member| {
        *member.name < *cluster.name()
            && member.state.is_live()
            && subnet(member.addr.ip()) == subnet(cluster.config.address)
            && cluster.nodes.get(&*member.name).is_some_and(|record| record.boots_peers)
    };
    cluster.gossip().members().filter(is_before).nth(SERVERS_MAX - 1).is_none()
}
