//! What NVMe and SATA disks report of their own health.

use std::fs::File;
use std::path::Path;

use crate::{entries, sys, text};

/// The bits of NVMe's critical warning.
const WARNINGS: [&str; 5] = [
    "spare capacity is low",
    "temperature is out of range",
    "reliability is degraded",
    "media is read-only",
    "power-loss protection has failed",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub disk: String,
    /// Empty if the disk is well.
    pub warning: String,
    /// Of its rated endurance; only NVMe reports it.
    pub used_percent: Option<u8>,
}

fn of_nvme(log: &[u8; 512]) -> Health {
    let set = WARNINGS.iter().enumerate().filter(|(bit, _)| log[0] >> bit & 1 == 1);
    let warning = match Vec::from_iter(set.map(|(_, it)| *it)).join(", ") {
        _ if log[0] == 0 => String::new(),
        words => format!("critical warning {:#04x}: {words}", log[0]),
    };
    Health { warning, used_percent: Some(log[5]), ..Health::default() }
}

/// The verdict is in two bytes of the LBA, in either format of sense data.
fn of_ata(sense: &[u8; 32]) -> Option<Health> {
    let lba = match sense[0] & 0x7f {
        0x72 if sense[8] == 9 => [sense[17], sense[19]],
        0x70 => [sense[10], sense[11]],
        _ => return None,
    };
    match lba {
        [0x4f, 0xc2] => Some(Health::default()),
        [0xf4, 0x2c] => {
            Some(Health { warning: "SMART predicts its failure".into(), ..Health::default() })
        }
        _ => None,
    }
}

/// The disks that report their health.
#[must_use]
pub fn all(sys: &Path) -> Vec<Health> {
    let ask = |(disk, dir): (String, std::path::PathBuf)| {
        let open = || File::open(Path::new("/dev").join(&disk)).ok();
        let health = match text(&dir, "device/vendor").as_str() {
            _ if disk.starts_with("nvme") => of_nvme(&sys::nvme_health_log(&open()?).ok()?),
            "ATA" => of_ata(&sys::ata_smart_status(&open()?).ok()?)?,
            _ => return None,
        };
        Some(Health { disk, ..health })
    };
    entries(&sys.join("block")).into_iter().filter_map(ask).collect()
}

/// Whether a block device is this disk, one of its partitions, or a mirror of one.
#[must_use]
pub fn holds(sys: &Path, disk: &str, device: &str) -> bool {
    let is_part = |name: &str| {
        name == disk || sys.join("block").join(disk).join(name).join("partition").exists()
    };
    let members = entries(&sys.join("block").join(device).join("slaves"));
    is_part(device) || members.iter().any(|(name, _)| is_part(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_put_into_words() {
        let mut log = [0; 512];
        assert_eq!(of_nvme(&log).warning, "");
        log[0] = 5;
        assert_eq!(
            of_nvme(&log).warning,
            "critical warning 0x05: spare capacity is low, reliability is degraded"
        );
        let mut sense = [0; 32];
        assert_eq!(of_ata(&sense), None);
        (sense[0], sense[8], sense[17], sense[19]) = (0x72, 9, 0xf4, 0x2c);
        assert_eq!(of_ata(&sense).unwrap().warning, "SMART predicts its failure");
        (sense[0], sense[10], sense[11]) = (0xf0, 0x4f, 0xc2);
        assert_eq!(of_ata(&sense), Some(Health::default()));
    }

    #[test]
    fn a_mirror_is_held_by_the_disks_of_its_members() {
        let sys = scratch::temp_dir("holds");
        crate::write_tree(
            &sys,
            "block/sda/sda2/partition=2\nblock/sdb/size=1\nblock/md127/slaves/sda2/x=",
        );
        assert!(
            holds(&sys, "sda", "md127") && holds(&sys, "sda", "sda2") && holds(&sys, "sdb", "sdb")
        );
        assert!(!holds(&sys, "sdb", "md127") && !holds(&sys, "sda", ""));
    }
}
