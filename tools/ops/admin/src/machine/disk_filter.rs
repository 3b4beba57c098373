//! Chooses disks by size, model or kind. Nodes are only ever sent serial numbers. No IO.

use std::cmp::Ordering;

use anyhow::{Context as _, Result, bail, ensure};
use client::types::Disk;

/// `size=` allows this deviation in percent, because a disk has more bytes than its label says.
const SIZE_TOLERANCE: u64 = 2;
const KINDS: [&str; 3] = ["hdd", "ssd", "nvme"];

/// Conditions that must all hold: `kind=ssd,size<1T,model=samsung`.
#[derive(Clone, Debug, Default)]
pub struct DiskFilter(Vec<Condition>);

#[derive(Clone, Debug)]
enum Condition {
    /// The size compares to the bytes in one of these ways.
    Size(&'static [Ordering], u64),
    /// In lower case.
    Model(String),
    Kind(String),
}

impl Condition {
    fn parse(text: &str) -> Result<Self> {
        use Ordering::{Equal, Greater, Less};
        let is_sign = |c| "<>=!".contains(c);
        let (key, rest) = text.split_at(text.find(is_sign).unwrap_or(text.len()));
        let value = rest.trim_start_matches(is_sign);
        let (sign, value) = (rest.strip_suffix(value).unwrap_or_default(), value.trim());
        let size = |orderings| {
            ensure!(value.ends_with(char::is_alphabetic), "give the size with a unit, as in 2T");
            Ok(Self::Size(orderings, sched::spec::units::size(value)?))
        };
        match (key.trim(), sign) {
            ("size", "=") => size(&[Equal]),
            ("size", "<") => size(&[Less]),
            ("size", "<=") => size(&[Less, Equal]),
            ("size", ">") => size(&[Greater]),
            ("size", ">=") => size(&[Greater, Equal]),
            ("model", "=") if !value.is_empty() => Ok(Self::Model(value.to_lowercase())),
            ("kind", "=") if KINDS.contains(&value) => Ok(Self::Kind(value.into())),
            _ => bail!("use kind=hdd|ssd|nvme, model=TEXT, or size with =, <, <=, > or >="),
        }
    }

    fn holds(&self, disk: &Disk) -> bool {
        match self {
            Self::Size(orderings, bytes) => {
                let is_near = disk.bytes.abs_diff(*bytes) <= bytes / 100 * SIZE_TOLERANCE;
                orderings.contains(&if is_near { Ordering::Equal } else { disk.bytes.cmp(bytes) })
            }
            Self::Model(text) => disk.model.to_lowercase().contains(text),
            Self::Kind(kind) => disk.kind == *kind,
        }
    }
}

impl DiskFilter {
    /// Whether a value of `--disk` is meant as a filter. Any other is a serial number.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        let key = text.split_once(['<', '>', '=', '!']).map(|(key, _)| key.trim());
        matches!(key, Some("size" | "model" | "kind"))
    }

    /// # Errors
    /// A condition is invalid.
    pub fn parse(text: &str) -> Result<Self> {
        let parse =
            |it| Condition::parse(it).with_context(|| format!("invalid disk filter {it:?}"));
        text.split(',').map(parse).collect::<Result<_>>().map(Self)
    }

    /// # Errors
    /// It asks for the kind, which the node is too old to report.
    pub(super) fn apply<'a>(&self, disks: &'a [Disk]) -> Result<Vec<&'a Disk>> {
        ensure!(
            disks.iter().all(|disk| !disk.kind.is_empty())
                || !self.0.iter().any(|it| matches!(it, Condition::Kind(_))),
            "its build does not report the kind of disks; upgrade it, or choose by size or model"
        );
        Ok(disks.iter().filter(|disk| self.0.iter().all(|it| it.holds(disk))).collect())
    }
}

/// What an order calls a disk: its serial number, or the device name if it has none.
pub(super) fn id(disk: &Disk) -> &str {
    if disk.serial.is_empty() { &disk.name } else { &disk.serial }
}

/// Replaces each filter with the smallest blank disk that fits it, and that is not chosen yet.
pub(super) fn resolve(wanted: &[String], disks: &[Disk]) -> Result<Vec<String>> {
    let mut chosen = wanted.to_vec();
    let mut filters = Vec::new();
    for (at, text) in wanted.iter().enumerate().filter(|(_, text)| DiskFilter::is_meant(text)) {
        filters.push((at, text, DiskFilter::parse(text)?.apply(disks)?));
    }
    // A wide filter must not take the only disk of a narrow one.
    filters.sort_by_key(|(_, _, fitting)| fitting.iter().filter(|disk| disk.blank).count());
    for (at, text, fitting) in filters {
        let is_free = |disk: &&Disk| {
            disk.blank && disk.role.is_empty() && chosen.iter().all(|it| it != id(disk))
        };
        let free = fitting.iter().copied().filter(is_free);
        let Some(disk) = free.min_by_key(|disk| (disk.bytes, id(disk))) else {
            let advice = match fitting.iter().any(|disk| !disk.blank && disk.role.is_empty()) {
                true => "`quelea node disk wipe` erases the used ones that do",
                false => "see `quelea node disk ls`",
            };
            bail!("no blank disk is left that matches {text}; {advice}");
        };
        chosen[at] = id(disk).to_owned();
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks() -> Vec<Disk> {
        let disk = |(serial, kind, model, bytes): (&str, &str, &str, u64)| Disk {
            serial: serial.into(),
            kind: kind.into(),
            model: model.into(),
            bytes,
            blank: serial != "USED",
            ..Disk::default()
        };
        let all = [
            ("H1", "hdd", "ST4000NM0035", 4_000_787_030_016),
            ("S2", "ssd", "Samsung SSD 883", 960_197_124_096),
            ("S1", "ssd", "INTEL SSDSC2KB48", 480_103_981_056),
            ("USED", "nvme", "SAMSUNG MZ1LB", 240_057_409_536),
        ];
        all.map(disk).into()
    }

    fn pick(wanted: &str, disks: &[Disk]) -> String {
        let wanted = Vec::from_iter(wanted.split(' ').map(String::from));
        resolve(&wanted, disks).map_or_else(|error| format!("{error:#}"), |it| it.join(" "))
    }

    #[test]
    fn all_conditions_hold_and_a_size_is_that_of_the_label() {
        let disks = disks();
        for (filter, expected) in [
            ("kind=ssd", "S2 S1"),
            ("model=samsung", "S2 USED"),
            ("model=Samsung SSD, size > 500G", "S2"),
            ("size=4T", "H1"),
            ("size=1T", ""),
            ("size<=480G", "S1 USED"),
            ("size<480G", "USED"),
            ("size>960G", "H1"),
            ("size>=960GB,kind=ssd", "S2"),
        ] {
            let found = DiskFilter::parse(filter).unwrap().apply(&disks).unwrap();
            assert_eq!(Vec::from_iter(found.into_iter().map(id)).join(" "), expected, "{filter}");
        }
    }

    #[test]
    fn a_mistake_is_refused_and_never_matches_everything() {
        for wrong in ["", "kind=ssd,", "kind=tape", "kind!=hdd", "model=", "size<500", "sise<1T"] {
            assert!(DiskFilter::parse(wrong).is_err(), "{wrong}");
        }
        let old = [Disk { blank: true, ..Disk::default() }];
        assert!(pick("kind=hdd", &old).contains("does not report the kind"));
    }

    #[test]
    fn each_filter_takes_another_blank_disk_and_the_smallest_first() {
        let disks = disks();
        assert_eq!(pick("size>1G", &disks), "S1");
        assert_eq!(pick("kind=ssd kind=ssd", &disks), "S1 S2");
        assert_eq!(pick("kind=ssd S1", &disks), "S2 S1");
        assert_eq!(pick("kind=ssd model=intel", &disks), "S2 S1");
        assert_eq!(pick("USED a=b", &disks), "USED a=b");
        assert!(pick("kind=hdd kind=hdd", &disks).starts_with("no blank disk is left"));
        assert!(pick("kind=nvme", &disks).contains("`quelea node disk wipe` erases"));
    }
}
