//! Decides which disks an installation takes. No IO.

use std::path::{Path, PathBuf};

use client::types::Disk;

use crate::disks::{self, NODE_STATE, STATE};
use crate::{Error, Result};

/// The boot partition, and about as much again for state.
const DISK_BYTES_MIN: u64 = 1 << 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// A boot partition inside the file system that is mounted at `state`.
    InPlace { disk: String, state: PathBuf },
    /// New partition tables on one or two disks, after those in `wipe` are erased. Without
    /// `has_state` they get only a boot partition.
    Fresh { disks: Vec<String>, wipe: Vec<String>, has_state: bool },
}

impl Plan {
    /// `wanted` has serial numbers, or is empty to choose. `state` is the device and the mount
    /// point of a state file system in use.
    pub fn new(
        all: &[Disk],
        wanted: &[String],
        wipe: bool,
        state: Option<(&str, &Path)>,
    ) -> Result<Self> {
        let mut chosen: Vec<&Disk> =
            wanted.iter().map(|it| disks::find(all, it)).collect::<Result<_>>()?;
        if chosen.len() > 2 || chosen.windows(2).any(|pair| pair[0].name == pair[1].name) {
            return Err(Error::DiskCount);
        }
        if let Some((device, state)) = state
            && all.iter().any(|disk| disk.name == device)
            && chosen.iter().all(|disk| disk.name == device)
        {
            return Ok(Self::InPlace { disk: device.into(), state: state.into() });
        }
        if chosen.is_empty() {
            chosen.extend(all.iter().filter(|disk| disk.blank && disk.bytes >= DISK_BYTES_MIN));
            match chosen.len() {
                0 => return Err(Error::NoneBlank { found: disks::names(all) }),
                2 if chosen[0].bytes.abs_diff(chosen[1].bytes)
                    > chosen[0].bytes.min(chosen[1].bytes) / 2 =>
                {
                    return Err(Error::UnequalBlank { found: disks::names(all) });
                }
                1 | 2 => {}
                _ => return Err(Error::ManyBlank { found: disks::names(all) }),
            }
        }
        for disk in &chosen {
            disks::check_spare(disk)?;
            if disk.bytes < DISK_BYTES_MIN {
                return Err(Error::TooSmall { disk: disks::name(disk), mib: DISK_BYTES_MIN >> 20 });
            }
            if !disk.blank && !wipe {
                return Err(Error::NotBlank { disk: disks::name(disk) });
            }
        }
        // The next boot would find two, and use neither.
        let is_other = |disk: &&Disk| {
            disk.contents.contains(NODE_STATE)
                && disk.role != STATE
                && chosen.iter().all(|it| it.name != disk.name)
        };
        if let Some(other) = all.iter().find(is_other) {
            return Err(Error::OtherState { disk: disks::name(other) });
        }
        Ok(Self::Fresh {
            disks: chosen.iter().map(|disk| disk.name.clone()).collect(),
            wipe: chosen.iter().filter(|disk| !disk.blank).map(|disk| disk.name.clone()).collect(),
            has_state: state.is_none(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(name: &str, contents: &str) -> Disk {
        let (serial, blank) = (name.to_uppercase(), contents == "blank");
        Disk {
            name: name.into(),
            serial,
            bytes: 2 << 30,
            contents: contents.into(),
            blank,
            ..Disk::default()
        }
    }

    fn plan(all: &[Disk], wanted: &str, wipe: bool, state: Option<&str>) -> String {
        let wanted: Vec<String> = wanted.split_whitespace().map(Into::into).collect();
        match Plan::new(all, &wanted, wipe, state.map(|it| (it, Path::new("/state")))) {
            Ok(Plan::InPlace { disk, .. }) => format!("in place on {disk}"),
            Ok(Plan::Fresh { disks, wipe, has_state }) => {
                format!("{disks:?} wipe {wipe:?} {has_state}")
            }
            Err(error) => error.to_string(),
        }
        .replace('"', "")
    }

    #[test]
    fn without_names_only_blank_disks_are_taken_even_with_wipe() {
        let (used, small) = (disk("sda", "a GPT"), Disk { bytes: 1 << 29, ..disk("sde", "blank") });
        let mut all = vec![used, small];
        assert!(
            plan(&all, "", true, None)
                .starts_with("no disk of 1 GiB or more is blank: sda (serial SDA,")
        );
        all.push(disk("sdb", "blank"));
        assert_eq!(plan(&all, "", true, None), "[sdb] wipe [] true");
        all.push(disk("sdc", "blank"));
        assert_eq!(plan(&all, "", true, None), "[sdb, sdc] wipe [] true");
        all.push(disk("sdd", "blank"));
        assert!(plan(&all, "", true, None).starts_with("more than two disks are blank"));
        assert!(plan(&all, "SDE", true, None).contains("is too small"));
    }

    #[test]
    fn a_used_disk_takes_its_serial_number_and_wipe() {
        let nameless = Disk { serial: String::new(), ..disk("vda", "a GPT") };
        let all = [disk("sda", "a GPT"), disk("sdb", "blank"), nameless];
        assert!(plan(&all, "SDA SDB", false, None).contains("a GPT) is not blank"));
        assert_eq!(plan(&all, "SDA SDB", true, None), "[sda, sdb] wipe [sda] true");
        assert!(plan(&all, "sda", true, None).starts_with("no disk has the serial number sda"));
        assert_eq!(plan(&all, "vda", true, None), "[vda] wipe [vda] true");
        assert!(plan(&all, "SDB SDB", true, None).starts_with("name one disk"));
        let twins = [disk("sda", "a GPT"), Disk { serial: "SDA".into(), ..disk("sdb", "a GPT") }];
        assert!(plan(&twins, "SDA", true, None).starts_with("several disks have"));
    }

    #[test]
    fn a_state_disk_is_never_erased_or_doubled() {
        let state = Disk { role: STATE.into(), ..disk("sda", NODE_STATE) };
        let all = [state, disk("sdb", "blank")];
        for wanted in ["", "SDA"] {
            assert_eq!(plan(&all, wanted, true, Some("sda")), "in place on sda");
        }
        assert_eq!(plan(&all, "SDB", true, Some("sda")), "[sdb] wipe [] false");
        assert_eq!(plan(&all, "", true, Some("sda3")), "[sdb] wipe [] false");
        assert!(plan(&all, "SDA SDB", true, Some("sda")).contains("is in use by this node"));
        assert!(plan(&all, "SDA", true, Some("sda3")).contains("is in use by this node"));
        let damaged = [disk("sda", "a node's state, damaged"), disk("sdb", "blank")];
        assert!(plan(&damaged, "", false, None).contains("quelea node disk repair"));
    }
}
