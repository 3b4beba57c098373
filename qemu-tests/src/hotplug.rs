//! Disks that are plugged into a running machine, and pulled without warning.

use std::fs::File;

use anyhow::Result;
use serde_json::json;

use crate::vm::Vm;

/// QEMU's arguments for their controller.
pub(crate) const CONTROLLER: [&str; 2] = ["-device", "virtio-scsi-pci,id=bay"];

impl Vm {
    /// Plugs in the cluster's disk with this serial number, which is made if it is new.
    pub(crate) fn plug(&self, serial: &str, size_mib: u64) -> Result<()> {
        let (path, mut qmp) = (self.plan().dir.join(serial), self.qmp()?);
        File::options().create(true).append(true).open(&path)?.set_len(size_mib << 20)?;
        let line = format!("drive_add 0 if=none,format=raw,id={serial},file={}", path.display());
        qmp.command("human-monitor-command", json!({ "command-line": line }))?;
        let device = json!({ "driver": "scsi-hd", "bus": "bay.0", "drive": serial, "id": serial, "serial": serial });
        qmp.command("device_add", device).map(drop)
    }

    pub(crate) fn pull(&self, serial: &str) -> Result<()> {
        self.qmp()?.command("device_del", json!({ "id": serial })).map(drop)
    }
}
