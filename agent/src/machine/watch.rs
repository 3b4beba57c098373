//! The monitor's task for a machine that Quelea boots: follows `rack.toml`, and gives the disks
//! and the boot server their turns.

mod disks;
mod peers;

use std::time::{Duration, Instant};

use events::{Condition, ConditionReason};
use installer::Installation;
use netboot::serve::rack::{Install, Pool, Rack, Switches};
use setup::boot_facts::{self, Boot, Net};
use setup::order::Action;
use tasks::{Error, Next, Run, Schedule, Task};

use self::disks::Disks;
use super::{booted_slot, cabling, network, orders, own_settings};
use crate::error::ApiError;
use crate::features::{self, Storage};
use crate::node::command::{ReportBoot, SetConditions};
use crate::node::{BootReport, Cluster};
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(5);
/// While a slot or a network is on trial.
const TRIAL_INTERVAL: Duration = Duration::from_millis(500);
/// A failed installation or boot server is tried again after this time, or after an order.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A turn may fetch the boot files, and install them.
const STUCK_AFTER: Duration = Duration::from_secs(1800);
const REASONS: &[ConditionReason] = &[
    ConditionReason::BootDiskFailed,
    ConditionReason::MirrorDegraded,
    ConditionReason::InstallPending,
    ConditionReason::PoolPending,
    ConditionReason::NetbootServerFailed,
    ConditionReason::RackFileInvalid,
    ConditionReason::NetworkSettingsFailed,
];

/// What `rack.toml` says of this machine.
#[derive(Default)]
struct Settings {
    text: String,
    install: Install,
    /// Those that the node does not have yet.
    pools: Vec<Pool>,
    /// `None` without a valid file.
    network: Option<String>,
    switches: Switches,
}

#[derive(Default)]
struct Watcher {
    boot: Boot,
    /// The count of orders and new files that it has taken into account.
    changes: u64,
    disks: Option<Disks>,
    rack: Settings,
    network: network::Trial,
    rack_error: Option<Condition>,
    /// The last failures, which count until they are retried.
    install_error: Option<(Instant, Condition)>,
    pool_error: Option<(Instant, Condition)>,
    server_error: Option<(Instant, Condition)>,
}

pub(crate) struct MachineCheck {
    shared: ServerState,
    watcher: Watcher,
    reported: Option<(BootReport, Vec<Condition>)>,
}

impl Task for MachineCheck {
    fn schedule(&self) -> Schedule {
        let schedule =
            Schedule { stuck_after: STUCK_AFTER, ..Schedule::every("machine", INTERVAL) };
        schedule.woken_by(&self.shared.machine.changed.subscribe())
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.check())
    }
}

impl MachineCheck {
    pub(crate) fn new(shared: &ServerState, boot: Boot) -> Self {
        let watcher = Watcher { boot, ..Watcher::default() };
        Self { shared: shared.clone(), watcher, reported: None }
    }

    async fn check(&mut self) -> Result<Next, Error> {
        let Self { shared, watcher, reported } = self;
        let changes = shared.machine.changed.count();
        if std::mem::replace(&mut watcher.changes, changes) != changes {
            (watcher.disks, watcher.install_error, watcher.server_error) = (None, None, None);
            watcher.pool_error = None;
            shared.core.read(|cluster: &Cluster| cluster.triggers.node_settings.fire()).await?;
        }
        let now = watcher.turn(shared).await?;
        let is_trial = now.0.is_on_trial || now.0.tries_network;
        if reported.as_ref() != Some(&now) {
            let (report, conditions) = reported.insert(now).clone();
            shared.core.command(ReportBoot { report }).await?;
            shared.core.command(SetConditions { reasons: REASONS, conditions }).await?;
        }
        Ok(if is_trial { Next::After(TRIAL_INTERVAL) } else { Next::Period })
    }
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
        // An installation comes first, since it decides whether pools are encrypted.
        if !features::has(Storage) {
            let error =
                "this build lacks the feature `storage`; boot the default build, or remove \
                         the pool from rack.toml"
                    .to_owned();
            let class = self.rack.pools.first().map(|pool| pool.class.clone());
            conditions.extend(class.map(|class| Condition::PoolPending { class, error }));
        } else if self.boot.state == "disk" {
            // Boxed, or a build without the feature would keep the code.
            let adding: quelea_http::BoxFuture<'_, ()> = Box::pin(self.add_pools(shared));
            adding.await;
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
            rack: crate::node::rack_file::rack_of(&self.rack.switches, &switches),
            switches,
            build: boot_facts::build(&shared.machine.config_dir),
            slot: self.boot.slot.clone(),
            is_installed,
            is_on_trial: self.boot.is_trial && booted != default,
            boots_peers: self.serve_peers(shared, &net).await?,
            dhcp_server: net.dhcp_server,
            is_bios: !std::path::Path::new("/sys/firmware/efi").exists(),
        };
        let failures =
            [&self.install_error, &self.pool_error, &self.server_error].into_iter().flatten();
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
            pools: own.iter().flat_map(|own| own.pools.clone()).collect(),
            install: own.map(|own| own.install).unwrap_or_default(),
            switches: rack.map(|rack| rack.switches).unwrap_or_default(),
        };
    }

    async fn add_pools(&mut self, shared: &ServerState) {
        self.pool_error.take_if(|(at, _)| at.elapsed() >= RETRY_INTERVAL);
        if self.pool_error.is_some() {
            return;
        }
        for pool in std::mem::take(&mut self.rack.pools) {
            // After an order that reboots the machine, no turn comes.
            let Ok(turn) = tokio::time::timeout(TRIAL_INTERVAL, shared.machine.turn()).await else {
                self.rack.pools.push(pool);
                continue;
            };
            if let Err(ApiError(_, error)) = crate::pools::orders::ensure(shared, turn, &pool).await
            {
                let condition = Condition::PoolPending { class: pool.class.clone(), error };
                self.pool_error = Some((Instant::now(), condition));
                self.rack.pools.push(pool);
            }
        }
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
            self.changes = shared.machine.changed.count();
            self.install_error = Some((Instant::now(), Condition::InstallPending { error }));
        }
        Ok(())
    }
}
