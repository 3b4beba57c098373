//! What a machine is built from.

use std::path::Path;

use client::types::MachineDetail;

use crate::{entries, target, text};

/// The PCI classes that an operator buys, by the start of their codes.
const CLASSES: [(&str, &str); 5] = [
    ("0x01", "storage"),
    ("0x02", "network"),
    ("0x03", "display"),
    ("0x0c04", "storage"),
    ("0x12", "accelerator"),
];

/// Adds the processors, memory and cards, and the firmware of the board and of `detail`'s disks.
pub fn describe(detail: &mut MachineDetail, sys: &Path, proc: &Path) {
    let (cpus, memory) = (text(proc, "cpuinfo"), text(proc, "meminfo"));
    let values = |text: &str, key: &str| {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Vec::from_iter(pairs.filter(|it| it.0.trim() == key).map(|it| it.1.trim().to_owned()))
    };
    detail.cpu = values(&cpus, "model name").pop().unwrap_or_default();
    detail.cpu_threads = values(&cpus, "processor").len() as u64;
    let kib = values(&memory, "MemTotal").pop().unwrap_or_default();
    detail.memory_bytes = kib.trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10;
    for (address, dir) in entries(&sys.join("bus/pci/devices")) {
        let class = text(&dir, "class");
        let Some((_, kind)) = CLASSES.iter().find(|it| class.starts_with(it.0)) else { continue };
        let ids = format!("{}:{}", text(&dir, "vendor"), text(&dir, "device")).replace("0x", "");
        let card = format!("{kind} {ids} {}", target(&dir, "driver"));
        detail.cards.insert(address, card.trim_end().into());
    }
    detail.firmware.insert("bios".into(), text(sys, "class/dmi/id/bios_version"));
    for disk in &detail.disks {
        let dir = sys.join("block").join(&disk.name).join("device");
        detail.firmware.insert(disk.name.clone(), text(&dir, "firmware_rev") + &text(&dir, "rev"));
    }
    detail.firmware.retain(|_, version| !version.is_empty());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridges_and_unknown_versions_are_left_out() {
        let dir = scratch::temp_dir("inventory");
        crate::write_tree(
            &dir,
            "bus/pci/devices/0000:00:00.0/class=0x060000
             bus/pci/devices/0000:3b:00.0/class=0x020000
             bus/pci/devices/0000:3b:00.0/vendor=0x8086
             bus/pci/devices/0000:3b:00.0/device=0x1572
             block/sda/device/rev=SN04
             meminfo=MemTotal:       2048 kB",
        );
        std::fs::write(dir.join("cpuinfo"), "processor\t: 0\nmodel name\t: Xeon\n".repeat(2))
            .unwrap();
        let disk = client::types::Disk { name: "sda".into(), ..Default::default() };
        let mut detail = MachineDetail { disks: vec![disk], ..MachineDetail::default() };
        describe(&mut detail, &dir, &dir);
        assert_eq!((&*detail.cpu, detail.cpu_threads, detail.memory_bytes), ("Xeon", 2, 2 << 20));
        assert_eq!(detail.cards, [("0000:3b:00.0".into(), "network 8086:1572".into())].into());
        assert_eq!(detail.firmware, [("sda".into(), "SN04".into())].into());
    }
}
