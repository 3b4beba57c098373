//! Which slot boots: GRUB's environment block, and the same as entries of systemd-boot.

use std::fmt;
use std::io;

use crate::fat::Directory;
use crate::geometry::cluster;
use crate::{Esp, invalid, loader};

/// The size of `grubenv`. Its variables fit into the first sector.
pub(crate) const BLOCK_BYTES: usize = 1024;
const HEADER: &str = "# GRUB Environment Block\n";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Slot {
    #[default]
    A,
    B,
}

impl Slot {
    pub const BOTH: [Self; 2] = [Self::A, Self::B];

    #[must_use]
    pub fn other(self) -> Self {
        if self == Self::A { Self::B } else { Self::A }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        if self == Self::A { "a" } else { "b" }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::BOTH.into_iter().find(|slot| slot.name() == text)
    }
}

/// The value of `quelea.slot=`, such as `a-1a2b3c4d`: a slot and the id of its installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotArgument {
    pub slot: Slot,
    pub id: u32,
}

impl SlotArgument {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (slot, id) = text.split_once('-')?;
        Some(Self { slot: Slot::parse(slot)?, id: u32::from_str_radix(id, 16).ok()? })
    }

    /// The slot and the seconds of a trial in the name of an entry of systemd-boot. A signed image
    /// takes no arguments from its loader.
    #[must_use]
    pub fn of_entry(name: &str) -> Option<(Self, Option<u32>)> {
        let mut parts = name.split(['.', '+']).next()?.split('-').skip(1);
        let slot = Slot::parse(parts.next()?)?;
        let id = u32::from_str_radix(parts.next()?, 16).ok()?;
        Some((Self { slot, id }, parts.next().and_then(|seconds| seconds.parse().ok())))
    }
}

impl fmt::Display for SlotArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.slot.name(), self.id)
    }
}

/// An order to boot the idle slot once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trial {
    /// The machine reboots after this time, unless its node is healthy.
    pub seconds: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The slot of an ordinary boot.
    pub default: Slot,
    /// The loader clears this before it starts the other slot.
    pub trial: Option<Trial>,
    /// Counts the changes of `default`, so that the newer of two disks is known.
    pub generation: u64,
}

impl Esp {
    pub fn selection(&self) -> io::Result<Selection> {
        let block = self.content(cluster::GRUBENV, BLOCK_BYTES as u64).to_vec()?;
        let text = String::from_utf8_lossy(&block);
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        let default = value("slot=").and_then(Slot::parse);
        Ok(Selection {
            default: default.ok_or_else(|| invalid("quelea/grubenv names no slot"))?,
            trial: value("trial=").and_then(|it| it.parse().ok()).map(|seconds| Trial { seconds }),
            generation: value("generation=").and_then(|it| it.parse().ok()).unwrap_or(0),
        })
    }

    pub fn select(&self, selection: &Selection) -> io::Result<()> {
        let Selection { default, trial, generation } = *selection;
        let (slot, idle) = (default.name(), default.other().name());
        let seconds = trial.map(|trial| trial.seconds.to_string()).unwrap_or_default();
        let text =
            format!("{HEADER}slot={slot}\nidle={idle}\ntrial={seconds}\ngeneration={generation}\n");
        // systemd-boot starts the entry with the highest name, unless it has no tries left.
        let argument = |slot| SlotArgument { slot, id: self.id };
        let other = match trial {
            Some(_) => format!("2-{}-{seconds}+1.conf", argument(default.other())),
            None => format!("{idle}.off"),
        };
        let names = [(default, format!("1-{}.conf", argument(default))), (default.other(), other)];
        let entries = Directory::new(cluster::ENTRIES, cluster::LOADER);
        let entries = names.iter().fold(entries, |entries, (slot, name)| {
            entries.file(name, cluster::ENTRY + *slot as u32, loader::entry(*slot).len() as u64)
        });
        self.commit_directory(cluster::ENTRIES, entries)?;
        self.commit_cluster(cluster::GRUBENV, format!("{text:#<BLOCK_BYTES$}").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_names_its_slot_and_trial() {
        let b = SlotArgument { slot: Slot::B, id: 0x1a2b };
        assert_eq!(SlotArgument::parse(&b.to_string()), Some(b));
        assert_eq!(SlotArgument::of_entry("1-b-00001a2b.conf"), Some((b, None)));
        for name in ["2-b-00001a2b-120.conf", "2-b-00001a2b-120+0-1.conf"] {
            assert_eq!(SlotArgument::of_entry(name), Some((b, Some(120))));
        }
        for foreign in ["", "debian-6.12.conf", "auto-efi-default", "1-c-00001a2b.conf"] {
            assert_eq!(SlotArgument::of_entry(foreign), None);
        }
    }
}
