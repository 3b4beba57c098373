//! Watches the state mirror, and gives it a second disk again.

use std::io;

use bootdisk::md::{DATA_AT, Member};
use bootdisk::table::Kind;
use client::types::Disk;
use initd::machine::disk::mirror::{self as md, DEVICE};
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
fn attached() -> Vec<(String, String)> {
    let entries =
        std::fs::read_dir(format!("/sys/block/{DEVICE}/md")).into_iter().flatten().flatten();
    let member = |name: &str| {
        Some((name.strip_prefix("dev-")?.to_owned(), md::attribute(&format!("{name}/state"))?))
    };
    entries.filter_map(|entry| member(entry.file_name().to_str()?)).collect()
}

pub(crate) fn role(partition: &str) -> Option<String> {
    let state = md::attribute(&format!("dev-{partition}/state"))?;
    let percent = || {
        let progress = md::attribute("sync_completed")?;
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
pub fn check() -> Option<Health> {
    md::attribute("degraded")?;
    for (partition, state) in attached() {
        // md notices a pulled disk only at its next write.
        if state.contains("faulty") || scan::attribute(&partition, "dev").is_none() {
            let file = format!("dev-{partition}/state");
            let _ = md::set(&file, "faulty");
            let _ = md::set(&file, "remove");
        }
    }
    let working = attached().iter().filter(|(_, state)| !state.contains("faulty")).count();
    Some(match md::attribute("degraded")?.as_str() {
        "0" => Health::Complete,
        _ if working == 2 => Health::Rebuilding,
        _ => Health::Degraded,
    })
}

/// The superblock for a new member, made from that of the working one.
fn new_member(all: &[Candidate]) -> Result<Member> {
    let is_working =
        |name: &String| attached().iter().any(|it| it.0 == *name && it.1.contains("in_sync"));
    let (_, working) =
        md::members(all).into_iter().find(|(name, _)| is_working(name)).ok_or(Error::NoMirror)?;
    let active = [working.number == 0, working.number == 1];
    Ok(Member { number: 1 - working.number, events: 0, active, is_rebuilding: true, ..working })
}

fn rebuild(disk: &str) -> Result<()> {
    let add = || {
        let (partition, _) = members_on(&scan::all(), disk).pop().ok_or(io::ErrorKind::NotFound)?;
        md::add(&partition)?;
        match md::set("sync_action", "recover") {
            // The kernel has begun by itself.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(()),
            started => started,
        }
    };
    add().map_err(Error::disk("add to the mirror the", disk))
}

/// Partitions a disk like the mirror's working one, and starts to copy the data to it.
pub fn replace(disk: &Disk, wipe: bool) -> Result<()> {
    if check().ok_or(Error::NoMirror)? != Health::Degraded {
        return Err(Error::MirrorComplete);
    }
    disks::check_spare(disk)?;
    let member = new_member(&scan::all())?;
    let bytes = member.data_bytes + DATA_AT;
    if NewDisk::claim(&disk.name)?.room() < bytes {
        return Err(Error::TooSmall {
            disk: disks::name(disk),
            mib: ((STATE_AT + bytes) >> 20) + 1,
        });
    }
    match (disk.blank, wipe) {
        (true, _) => {}
        (false, true) => disks::wipe(std::slice::from_ref(&disk.name))?,
        (false, false) => return Err(Error::NotBlank { disk: disks::name(disk) }),
    }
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
    let member = new_member(&all)?;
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
