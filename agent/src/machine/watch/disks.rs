//! Confirms a slot on trial, and keeps the boot partitions and the mirror current.

use bootdisk::{NodeFiles, Slot};
use events::{Condition, Event};
use initd::machine::disk::tpm;
use installer::mirror::{self, Health};
use installer::{Error, Installation};

use super::{TRIAL_INTERVAL, Watcher};
use crate::error::ApiError;
use crate::machine::{block_devices, blocking, booted_slot};
use crate::node::Machine;
use crate::node::command::Report;
use crate::state::ServerState;

/// The boot partitions as last seen.
#[derive(Clone)]
pub(super) struct Disks {
    devices: Vec<u64>,
    pub(super) first: String,
    pub(super) default: Slot,
    pub(super) files: NodeFiles,
}

impl Watcher {
    /// Touches the disks only if something has changed.
    pub(super) async fn tend_disks(
        &mut self,
        shared: &ServerState,
        conditions: &mut Vec<Condition>,
    ) -> Result<(), ApiError> {
        let Ok(turn) = tokio::time::timeout(TRIAL_INTERVAL, shared.machine.turn()).await else {
            conditions.extend(mirror_condition(mirror::check(mirror::STATE)));
            return Ok(());
        };
        let is_confirmed = shared.core.read(Machine::is_kernel_confirmed).await?;
        let confirmed = booted_slot(&self.boot).filter(|_| self.boot.is_trial && is_confirmed);
        let (old, config_dir) = (self.disks.take(), shared.machine.config_dir.clone());
        let tended = blocking(move || {
            let _turn = turn;
            let files = NodeFiles::read(&config_dir).map_err(Error::io("read the node's files"))?;
            let tended = tend(old, files, confirmed)?;
            let expired = tpm::OWN.expire_spare();
            expired.map(|()| tended).map_err(Error::io("remove the spare disk key from the TPM"))
        });
        let tended = tended.await;
        conditions.extend(mirror_condition(mirror::check(mirror::STATE)));
        let (disks, results) = tended?;
        if disks.files.0.get(tpm::SEALED_FILE).is_some_and(|it| it.1.is_empty()) {
            let error = "the TPM has not taken the disk key, so the next boot waits for `quelea node unlock`; see `quelea node console`, and check the TPM and Secure Boot";
            conditions.push(Condition::BootDiskFailed { error: error.into() });
        }
        self.disks = Some(disks);
        for result in results {
            shared
                .core
                .command(Report { about: "machine", event: Event::DisksChanged { result } })
                .await?;
        }
        Ok(())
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
    if !are_same && own.restore_boot_entries() {
        results.push("the firmware had lost its boot entries, and has them again".into());
    }
    // Not at every turn, or a failing disk would be added again and again.
    if !are_same && mirror::check(mirror::STATE) == Some(Health::Degraded) {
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
        Health::Degraded => "replace the other with `quelea node disk replace NODE SERIAL`",
    };
    Some(Condition::MirrorDegraded { state: state.into() })
}
