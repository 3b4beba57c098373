//! Runs the state mirror through sysfs (Documentation/admin-guide/md.rst).

use std::io;
use std::path::Path;

use bootdisk::md::{self, Member};

use super::super::{coldplug::Coldplug, console::log};
use super::{Candidate, Content, Error, scan};

/// The mirror's device. mdadm also counts down from this one.
pub const DEVICE: &str = "md127";

/// An attribute of the mirror, such as `degraded` or `dev-sda2/state`.
#[must_use]
pub fn attribute(file: &str) -> Option<String> {
    scan::attribute(DEVICE, &format!("md/{file}"))
}

/// Sets an attribute.
///
/// # Errors
/// The kernel refuses.
pub fn set(file: &str, value: &str) -> io::Result<()> {
    std::fs::write(Path::new("/sys/block").join(DEVICE).join("md").join(file), value)
}

/// Gives the mirror a partition that has a superblock.
///
/// # Errors
/// The partition is gone, or the kernel refuses it.
pub fn add(partition: &str) -> io::Result<()> {
    set("new_dev", &scan::attribute(partition, "dev").ok_or(io::ErrorKind::NotFound)?)
}

/// The partitions that are halves of a state mirror.
#[must_use]
pub fn members(devices: &[Candidate]) -> Vec<(String, Member)> {
    let member = |device: &Candidate| match &device.content {
        Content::Mirror(member) => Some((device.name.clone(), member.clone())),
        _ => None,
    };
    devices.iter().filter_map(member).collect()
}

/// Whether to wait for the second disk. One that was in use last time gets the whole wait.
pub(super) fn awaits_member(members: &[(String, Member)], is_settled: bool) -> bool {
    matches!(members, [(_, only)] if !is_settled || !only.ran_alone())
}

/// Starts the mirror with those members that are current, and returns its device.
///
/// # Errors
/// No member has all the data, the members are of several mirrors, or the kernel refuses.
pub fn start(members: &[(String, Member)]) -> Result<String, Error> {
    let (names, superblocks): (Vec<String>, Vec<Member>) = members.iter().cloned().unzip();
    if superblocks.windows(2).any(|pair| pair[0].array != pair[1].array) {
        return Err(super::Refusal::SeveralLabelled { names }.into());
    }
    let chosen = md::choose(&superblocks).into_iter().filter_map(|at| names.get(at).cloned());
    let chosen: Vec<String> = chosen.collect();
    if chosen.is_empty() {
        return Err(Error::MirrorIncomplete(names.join(", ")));
    }
    Coldplug::open().modprobe("raid1");
    let assemble = || {
        std::fs::write("/sys/module/md_mod/parameters/new_array", DEVICE)?;
        set("metadata_version", "1.2")?;
        chosen.iter().try_for_each(|partition| add(partition))?;
        set("array_state", "active")
    };
    assemble().map_err(|error| Error::io("assemble", DEVICE, error))?;
    let alone = if chosen.len() < 2 { " alone" } else { "" };
    log!("state: the mirror {DEVICE} runs on {}{alone}", chosen.join(" and "));
    Ok(DEVICE.to_owned())
}
