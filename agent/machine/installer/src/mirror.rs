//! Watches a mirror, and gives it a second disk again.

use std::io;

use bootdisk::md::{DATA_AT, Member};
use bootdisk::table::{ALIGN_BYTES, Kind};
use client::types::Disk;
pub use initd::machine::disk::mirror::STATE;
use initd::machine::disk::mirror::{self as md, Array};
use initd::machine::disk::{Candidate, Content, scan};

use crate::fresh::{NewDisk, STATE_AT};
use crate::{Error, Installation, Result, disks, efi, random};

/// The role of a disk that has failed, or that was not current when the mirror started.
pub(crate) const LEFT_OUT: &str = "mirror: out of date";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Complete,
    Rebuilding,
    /// One disk has the only copy.
    Degraded,
}

/// The partitions that the kernel has in the mirror, each with its state.
pub(crate) fn attached(array: Array<'_>) -> Vec<(String, String)> {
    let entries =
        std::fs::read_dir(format!("/sys/block/{}/md", array.0)).into_iter().flatten().flatten();
    let member = |name: &str| {
        Some((name.strip_prefix("dev-")?.to_owned(), array.attribute(&format!("{name}/state"))?))
    };
    entries.filter_map(|entry| member(entry.file_name().to_str()?)).collect()
}

pub(crate) fn role(array: Array<'_>, partition: &str) -> Option<String> {
    let state = array.attribute(&format!("dev-{partition}/state"))?;
    let percent = || {
        let progress = array.attribute("sync_completed")?;
        let (done, all) = progress.split_once(" / ")?;
        (done.parse::<u64>().ok()? * 100).checked_div(all.parse().ok()?)
    };
    Some(match () {
        () if state.contains("faulty") => LEFT_OUT.into(),
        () if state.contains("in_sync") => "mirror: in sync".into(),
        () => format!("mirror: rebuilding, {} %", percent().unwrap_or(0)),
    })
}

pub(crate) fn members_on(all: &[Candidate], disk: &str) -> Vec<(String, Member)> {
    let parts = all.iter().filter(|it| it.parent.as_deref() == Some(disk));
    md::members(&Vec::from_iter(parts.cloned()))
}

/// Releases members that have failed or were pulled. `None` without a mirror.
#[must_use]
pub fn check(array: Array<'_>) -> Option<Health> {
    array.attribute("degraded")?;
    for (partition, state) in attached(array) {
        // md notices a pulled disk only at its next write.
        if state.contains("faulty") || scan::attribute(&partition, "dev").is_none() {
            let file = format!("dev-{partition}/state");
            let _ = array.set(&file, "faulty");
            let _ = array.set(&file, "remove");
        }
    }
    let working = attached(array).iter().filter(|(_, state)| !state.contains("faulty")).count();
    Some(match array.attribute("degraded")?.as_str() {
        "0" => Health::Complete,
        _ if working == 2 => Health::Rebuilding,
        _ => Health::Degraded,
    })
}

/// The superblock for a new member, made from that of the working one.
pub(crate) fn new_member(array: Array<'_>, members: Vec<(String, Member)>) -> Result<Member> {
    let is_working =
        |name: &String| attached(array).iter().any(|it| it.0 == *name && it.1.contains("in_sync"));
    let (_, working) =
        members.into_iter().find(|(name, _)| is_working(name)).ok_or(Error::NoMirror)?;
    let active = [working.number == 0, working.number == 1];
    Ok(Member { number: 1 - working.number, events: 0, active, is_rebuilding: true, ..working })
}

/// What a mirror takes of its room. A replacement of the same nominal size may be a little smaller.
pub(crate) fn member_bytes(room: u64) -> u64 {
    (room - room / 256) / ALIGN_BYTES * ALIGN_BYTES
}

/// Starts to copy the data to a new member.
pub(crate) fn recover(array: Array<'_>, member: &str) -> Result<()> {
    let started = array.attach(member).and_then(|()| match array.set("sync_action", "recover") {
        // The kernel has begun by itself.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(()),
        started => started,
    });
    started.map_err(Error::disk("add to the mirror the", member))
}

fn rebuild(disk: &str) -> Result<()> {
    let missing = || Error::disk("find the new partition of", disk)(io::ErrorKind::NotFound.into());
    recover(STATE, &members_on(&scan::all(), disk).pop().ok_or_else(missing)?.0)
}

/// Partitions a disk like the mirror's working one, and starts to copy the data to it.
pub fn replace(disk: &Disk, wipe: bool) -> Result<()> {
    if check(STATE).ok_or(Error::NoMirror)? != Health::Degraded {
        return Err(Error::MirrorComplete);
    }
    disks::check_spare(disk)?;
    let member = new_member(STATE, md::members(&scan::all()))?;
    let bytes = member.data_bytes + DATA_AT;
    if NewDisk::claim(&disk.name)?.room() < bytes {
        return Err(Error::TooSmall {
            disk: disks::name(disk),
            mib: ((STATE_AT + bytes) >> 20) + 1,
        });
    }
    disks::make_blank(&[disk], wipe)?;
    let new = NewDisk::claim(&disk.name)?;
    let installation = Installation::open()?;
    installation.copy_to(&new.begin(installation.id)?).map_err(new.failed())?;
    member.write(&*new.file, STATE_AT, random()?).map_err(new.failed())?;
    new.finish(Some((Kind::Mirror, bytes)))?;
    // Firmware also finds the disk by its default path.
    let _ = efi::register(std::slice::from_ref(&disk.name), false);
    rebuild(&disk.name)
}

/// Rebuilds onto a disk of this mirror that was absent, or whose installation was interrupted, and
/// returns its name. One that has run alone may have data of its own, and is left to the operator.
pub fn rejoin(installation: &mut Installation) -> Result<Option<String>> {
    let all = scan::all();
    let member = new_member(STATE, md::members(&all))?;
    for disk in disks::list("") {
        let is_unfinished = |it: &Candidate| {
            it.name == disk.name && it.content == Content::Unfinished(installation.id)
        };
        if all.iter().any(is_unfinished) {
            return replace(&disk, false).map(|()| Some(disk.name));
        }
        let is_behind = |(_, old): &(String, Member)| old.array == member.array && !old.ran_alone();
        if disk.role == LEFT_OUT && members_on(&all, &disk.name).iter().any(is_behind) {
            installation.settle()?;
            let file = disks::claim(&disk.name)?;
            member.write(&file, STATE_AT, random()?).map_err(Error::disk("write", &disk.name))?;
            // The partition has a page cache of its own.
            disks::reread(&disk.name, &file)?;
            drop(file);
            return rebuild(&disk.name).map(|()| Some(disk.name));
        }
    }
    Ok(None)
}
