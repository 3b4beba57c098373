//! Carries out orders for the machine's disks: an operator's, and `install` of `rack.toml`.

use std::path::PathBuf;

use bootdisk::{NodeFiles, Trial};
use client::ErrorCode;
use client::types::{MachineDetail, OrderResponse};
use compact::Sort as _;
use events::Event;
use initd::machine::disk::{encrypted, tpm};
use installer::{Error, Fsck, Image, Installation, Payload, Plan, carry, disks, mirror};
use netboot::bootdir::{FSCK, MANIFEST, Manifest};
use setup::boot_facts::{self, Boot};
use setup::order::{Action, DiskKey};

pub(crate) use super::boot_files::{BodyReader, StagingDir};
use super::{Turn, blocking, booted_slot};
use crate::error::ApiError;
use crate::node::command::{Report, RequestPower};
use crate::node::{Cluster, list_pools};
use crate::state::ServerState;

/// The hardware and slots. A machine of another init has no slots.
pub(crate) async fn detail(shared: &ServerState) -> Result<MachineDetail, ApiError> {
    let (boot, challenge) = (shared.machine.boot(), shared.machine.challenge());
    let (sample, pools) = (shared.machine.sample(), shared.core.read(list_pools).await?);
    blocking(move || {
        let disks = disks::list(&boot.state_device);
        let encrypted = encrypted::is_open();
        let mut detail =
            MachineDetail { disks, pools, encrypted, challenge, ..MachineDetail::default() };
        super::health::describe(&mut detail, sample);
        if let Ok(installation) = Installation::open() {
            detail.default_slot = installation.selection.default.name().into();
            for slot in bootdisk::Slot::BOTH {
                let Some(Manifest { build, release, .. }) = installation.manifest(slot) else {
                    continue;
                };
                detail.slots.insert(slot.name().into(), format!("{build} ({release})"));
            }
        }
        Ok(detail)
    })
    .await
}

/// One order and what it needs of the node.
struct Job {
    action: Action,
    staging: Option<StagingDir>,
    boot: Boot,
    config_dir: PathBuf,
    state: PathBuf,
    /// The disks that `rack.toml` gives to pools.
    data_disks: Vec<String>,
}

/// Carries out an order, and reboots the machine if the order needs that.
pub(crate) async fn run(
    shared: &ServerState,
    turn: Turn,
    action: Action,
    staging: Option<StagingDir>,
) -> Result<OrderResponse, ApiError> {
    let (config_dir, state) = (shared.machine.config_dir.clone(), shared.state.clone());
    let data_disks = super::rack_pools(shared).into_iter().flat_map(|it| it.disks).collect();
    let job = Job { action, staging, boot: shared.machine.boot(), config_dir, state, data_disks };
    let (job, needs_files) =
        blocking(move || job.check().map(|needs_files| (job, needs_files))).await?;
    let staging = match job.staging {
        None if needs_files => StagingDir::fetch(&job.state, &job.config_dir).await?,
        staging => staging,
    };
    let job = Job { staging, ..job };
    let reboots = !matches!(
        job.action,
        Action::Wipe { .. } | Action::Replace { .. } | Action::PrepareFirmwareUpdate
    );
    let message = blocking(move || job.run()).await;
    shared.machine.changed.fire();
    let message = message?;
    let result = message.lines().last().unwrap_or_default().to_owned();
    shared.core.command(Report { about: "machine", event: Event::DisksChanged { result } }).await?;
    let boot = shared.core.read(|cluster: &Cluster| cluster.boot()).await?;
    if reboots {
        // The disks have changed. The client has asked the disruption gate before that.
        shared.core.command(RequestPower { power: "reboot".into(), is_forced: true }).await??;
        // No other order may begin now.
        crate::boxed::spawn(async move {
            let _turn = turn;
            std::future::pending::<()>().await;
        });
    }
    Ok(OrderResponse { message, reboots, boot, pool: String::new() })
}

/// The fetched image, or else the one on this machine's disk or boot medium.
fn image(staging: Option<&StagingDir>) -> installer::Result<Image> {
    if let Some(staging) = staging {
        return Image::open(&staging.0);
    }
    match Installation::open() {
        Ok(own) => Image::check(own.slot(own.selection.default)?),
        Err(_) => Image::of_medium().unwrap_or(Err(Error::NoImage)),
    }
}

/// The host's e2fsck, or else that of the boot image.
pub(crate) async fn fsck(shared: &ServerState) -> Result<Fsck, ApiError> {
    let _turn = shared.machine.turn().await;
    fsck_in_turn(shared).await
}

/// The same for a caller that has the turn.
pub(crate) async fn fsck_in_turn(shared: &ServerState) -> Result<Fsck, ApiError> {
    let unpack = |staging: Option<StagingDir>| {
        blocking(move || {
            Fsck::unpack(image(staging.as_ref())?.files.get(FSCK).ok_or(Error::NoImage)?)
        })
    };
    if let Some(program) = Fsck::of_host() {
        return Ok(program);
    }
    if let Ok(program) = unpack(None).await {
        return Ok(program);
    }
    match StagingDir::fetch(&shared.state, &shared.machine.config_dir).await? {
        None => Err(ApiError::new(ErrorCode::Conflict, "it has no e2fsck; install e2fsprogs")),
        staging => unpack(staging).await,
    }
}

impl Job {
    /// Refuses what can be refused before files are fetched. Returns whether the boot server has
    /// to provide them.
    fn check(&self) -> installer::Result<bool> {
        let is_installed = Installation::own_id().is_some();
        match &self.action {
            Action::Install { disks, wipe } | Action::InstallEncrypted { disks, wipe, .. }
                if !is_installed =>
            {
                drop(self.plan(disks, *wipe)?)
            }
            Action::InstallEncrypted { .. } if !encrypted::is_open() => {
                return Err(Error::PlainState);
            }
            Action::Repair if self.boot.state == "disk" => return Err(Error::StateMounted),
            Action::Repair => {}
            _ => return Ok(false),
        }
        Ok(self.staging.is_none() && !is_installed && Image::of_medium().is_none())
    }

    fn plan(&self, wanted: &[String], wipe: bool) -> installer::Result<Plan> {
        let device = self.boot.state_device.as_str();
        let state = (!device.is_empty()).then_some((device, self.state.as_path()));
        let mut all = disks::list(device);
        all.retain(|it| {
            !wanted.is_empty()
                || ![&it.serial, &it.name].iter().any(|it| self.data_disks.contains(it))
        });
        let plan = Plan::new(&all, wanted, wipe, state)?;
        carry::check_room(&plan, &self.state).map(|()| plan)
    }

    fn image(&self) -> installer::Result<Image> {
        image(self.staging.as_ref())
    }

    fn run(self) -> installer::Result<String> {
        let listed = || disks::list(&self.boot.state_device);
        match &self.action {
            Action::Install { .. } | Action::InstallEncrypted { .. }
                if Installation::own_id().is_some() =>
            {
                self.write_slot(None, None)
            }
            Action::Install { disks, wipe } => self.install(disks, *wipe, None),
            Action::InstallEncrypted { disks, wipe, key } => self.install(disks, *wipe, Some(key)),
            Action::Pool(_) => unreachable!("the API passes these to `pools::orders`"),
            Action::Upgrade { trial_s, cmdline } => {
                let trial = (*trial_s > 0).then_some(Trial { seconds: *trial_s });
                self.write_slot(trial, cmdline.as_deref())
            }
            Action::Wipe { disks: wanted } => {
                let (all, mut names) = (listed(), Vec::new());
                for disk in wanted.iter().map(|it| disks::find(&all, it)) {
                    let disk = disk?;
                    disks::check_spare(disk)?;
                    names.push(disk.name.clone());
                }
                names.stable_sort();
                names.dedup();
                disks::wipe(&names).map(|()| format!("wiped {}", names.join(" and ")))
            }
            Action::Replace { disk, wipe } => {
                let all = listed();
                let disk = disks::find(&all, disk)?;
                mirror::replace(disk, *wipe)?;
                Ok(format!("the mirror is being rebuilt on {}", disk.name))
            }
            Action::Repair => {
                installer::repair(self.image()?.files.get(FSCK).ok_or(Error::NoImage)?)
            }
            Action::PrepareFirmwareUpdate => self.prepare_firmware_update(),
        }
    }

    fn prepare_firmware_update(&self) -> installer::Result<String> {
        let files =
            NodeFiles::read(&self.config_dir).map_err(Error::io("read the node's files"))?;
        if !encrypted::is_open() || !tpm::is_bound(&files) {
            return Ok(
                "no disk key is bound to its firmware, so there is nothing to prepare".into()
            );
        }
        tpm::OWN.add_spare().map_err(Error::io("store a spare disk key in the TPM"))?;
        Ok(format!(
            "the next boot unlocks the disks with any firmware and Secure Boot keys; update them \
             and reboot within {} hours",
            tpm::SPARE_HOURS
        ))
    }

    fn install(
        &self,
        wanted: &[String],
        wipe: bool,
        key: Option<&DiskKey>,
    ) -> installer::Result<String> {
        let served = std::fs::read(self.config_dir.join(MANIFEST)).unwrap_or_default();
        let shared = Manifest::parse(&served).unwrap_or_default().cmdline;
        let cmdline = boot_facts::read("/proc/cmdline".as_ref());
        let image = self.image()?;
        let is_running = image.manifest.build == boot_facts::build(&self.config_dir);
        let mut payload = Payload {
            boot: image.for_machine(&cmdline, &shared),
            node: NodeFiles::read(&self.config_dir).map_err(Error::io("read the node's files"))?,
        };
        let plan = self.plan(wanted, wipe)?;
        key.map(|key| payload.encrypt(&plan, &key.0)).transpose()?;
        let (id, message) = installer::install(&plan, &payload)?;
        Installation::set_own_id(id)?;
        if key.is_some() {
            let sealed = encrypted::public_part(&payload.node).write(&self.config_dir);
            sealed.map_err(Error::io("keep the sealed key"))?;
        }
        // A network card's ROM may be in PCR 7 only after a network boot. Another image might be
        // of a release that never removes the spare.
        if is_running
            && key.is_some()
            && tpm::is_bound(&payload.node)
            && let Err(error) = tpm::OWN.add_spare()
        {
            tracing::warn!(%error, "cannot store a spare disk key in the TPM for the first boot");
        }
        carry::prepare(&plan, key.is_some()).map(|()| message)
    }

    fn write_slot(&self, trial: Option<Trial>, cmdline: Option<&str>) -> installer::Result<String> {
        let mut own = Installation::open()?;
        let (default, booted) = (own.selection.default, booted_slot(&self.boot));
        if self.boot.is_trial && booted != Some(default) {
            return Err(Error::OnTrial);
        }
        let image = Image::open(&self.staging.as_ref().ok_or(Error::NoImage)?.0)?;
        let current = booted.unwrap_or(default);
        let old = own.slot(current).map(|files| files.cmdline).unwrap_or_default();
        let (build, shared) =
            (image.manifest.build.clone(), own.manifest(current).unwrap_or_default().cmdline);
        let files = match cmdline {
            Some(given) => image.for_machine(given, ""),
            None => image.for_machine(&old, &shared),
        };
        let running = boot_facts::build(&self.config_dir);
        let slot = own.write(&files, trial, booted.map(|slot| (slot, running.as_str())))?;
        Ok(format!("wrote the boot image {build} to slot {}", slot.name()))
    }
}
