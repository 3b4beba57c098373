//! Runs mirrors through sysfs (Documentation/admin-guide/md.rst).

use std::io;
use std::path::Path;

use bootdisk::md::{self, Member};

use super::super::{coldplug::Coldplug, console::log};
use super::{Candidate, Content, Error, scan};

/// A mirror, by the name of its device.
#[derive(Clone, Copy)]
pub struct Array<'a>(pub &'a str);

/// mdadm also counts down from this one.
pub const STATE: Array<'static> = Array("md127");

impl Array<'_> {
    /// An attribute, such as `degraded` or `dev-sda2/state`.
    #[must_use]
    pub fn attribute(self, file: &str) -> Option<String> {
        scan::attribute(self.0, &format!("md/{file}"))
    }

    pub fn set(self, file: &str, value: &str) -> io::Result<()> {
        std::fs::write(Path::new("/sys/block").join(self.0).join("md").join(file), value)
    }

    /// Gives it a device that has a superblock.
    pub fn attach(self, member: &str) -> io::Result<()> {
        self.set("new_dev", &scan::attribute(member, "dev").ok_or(io::ErrorKind::NotFound)?)
    }

    /// Starts it with these members, unless it runs.
    pub fn assemble(self, members: &[String]) -> io::Result<()> {
        if self.attribute("degraded").is_some() {
            return Ok(());
        }
        Coldplug::open().modprobe("raid1");
        if self.attribute("array_state").is_none() {
            std::fs::write("/sys/module/md_mod/parameters/new_array", self.0)?;
        }
        self.set("metadata_version", "1.2")?;
        members.iter().try_for_each(|member| self.attach(member))?;
        self.set("array_state", "active")
    }
}

/// The partitions that are halves of a state mirror.
#[must_use]
pub fn members(devices: &[Candidate]) -> Vec<(String, Member)> {
    let member = |device: &Candidate| match &device.content {
        Content::Mirror(member) if !member.is_pool => Some((device.name.clone(), member.clone())),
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
    STATE.assemble(&chosen).map_err(|error| Error::io("assemble", STATE.0, error))?;
    let alone = if chosen.len() < 2 { " alone" } else { "" };
    log!("state: the mirror {} runs on {}{alone}", STATE.0, chosen.join(" and "));
    Ok(STATE.0.to_owned())
}
