//! Fills a named volume from an image while other pods may be using it.
//!
//! An empty volume is filled when a pod that mounts it starts. The apps that were deployed with the
//! volume also get one turn each if it is no longer empty, because `docker compose up` fills
//! volumes before any container runs. The first image with files ends all turns.
//!
//! ```text
//! .fill/<namespace>.<app>   that app's turn is still to come
//! .new/<name>               a partial copy of the image's files; discarded after a power cut
//! .staged/<name>            a complete copy; the next pod start finishes moving it in
//! ```
//!
//! Other pods have the volume's directory mounted, so it stays, and the files are renamed into it.
//! Nothing that is there is replaced.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use containers::beneath;
use rustix::fs::{Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use sched::spec::{Spec, Volume};

use super::{Access, NEW, Roots, Template, is_empty, remove};
use crate::volumes::mark::{Disk as _, Real};
use crate::volumes::{Error, Owner};

const TURNS: &str = ".fill";
const STAGED: &str = ".staged";
const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Fills the volume if that is due, and returns whether files were added. `volume` is the entry of
/// `spec`, with the volume's real size. The node's one worker thread calls this, so fills do not
/// overlap.
///
/// # Errors
/// The files do not fit or the disk fails; the next start tries again.
pub(in crate::volumes) fn fill(
    home: &Path,
    owner: &Owner,
    volume: &Volume,
    spec: &Spec,
    roots: Roots<'_>,
) -> Result<bool, Error> {
    let failed = |error| Error::Fill { volume: volume.name.clone(), error };
    let name = owner.app.as_str();
    let dir = home.join(name);
    remove(&home.join(NEW)).map_err(failed)?;
    if home.join(STAGED).is_dir() {
        return finish(home, name).map(|()| true).map_err(failed);
    }
    let turn = home.join(TURNS).join(format!("{}.{}", spec.namespace, spec.app));
    let has_turn = turn.exists();
    let is_due = volume.fill && (has_turn || is_empty(&dir).map_err(failed)?);
    let template = is_due.then(|| roots.template(spec, &volume.name)).flatten();
    // A reader without files has no say in who may write.
    if let Some(template) = template.filter(|template| !(template.empty && template.read_only)) {
        if !template.empty {
            stage(home, name, volume, &template, roots)?;
        }
        template.access.map_or(Ok(()), |access| access.offer(&dir)).map_err(failed)?;
        if !template.empty {
            fs::rename(home.join(NEW), home.join(STAGED)).map_err(failed)?;
            return finish(home, name).map(|()| true).map_err(failed);
        }
    }
    if has_turn {
        fs::remove_file(&turn).and_then(|()| Real.sync(&home.join(TURNS))).map_err(failed)?;
    }
    Ok(false)
}

/// Copies the image's files beside the volume, under the volume's quota.
fn stage(
    home: &Path,
    name: &str,
    volume: &Volume,
    template: &Template,
    roots: Roots<'_>,
) -> Result<(), Error> {
    let failed = |error| Error::Fill { volume: volume.name.clone(), error };
    let new = home.join(NEW);
    fs::create_dir_all(new.join(name)).map_err(failed)?;
    imagefs::quota::join(&new.join(name), &home.join(name)).map_err(|e| failed(e.into()))?;
    template.copy(&new, name, volume, roots.ids).inspect_err(|_| {
        // The partial copy would take up the volume's space until the next attempt.
        let _ = remove(&new);
    })
}

/// Moves the staged files into the volume. Every step can be repeated.
fn finish(home: &Path, name: &str) -> io::Result<()> {
    remove(&home.join(TURNS))?;
    Real.sync(home)?;
    let staged = home.join(STAGED);
    match rustix::fs::open(staged.join(name), DIRECTORY, Mode::empty()) {
        // A power cut interrupted the removal below.
        Err(Errno::NOENT) => {}
        from => merge(&from?, &rustix::fs::open(home.join(name), DIRECTORY, Mode::empty())?)?,
    }
    Real.sync(&home.join(name))?;
    remove(&staged)?;
    Real.sync(home)
}

/// Renames what `to` lacks into it, and descends where both have a directory. The depth is that of
/// the staged tree, which the copy has limited.
fn merge(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let entries = fs::read_dir(beneath::path_of(from))?;
    let names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    for name in &names {
        let name = name.as_os_str();
        match rustix::fs::renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => {}
            // A pod has removed the directory meanwhile.
            Ok(()) | Err(Errno::NOENT) => continue,
            Err(error) => return Err(error.into()),
        }
        let open = |dir: &OwnedFd| match rustix::fs::openat(dir, name, DIRECTORY, Mode::empty()) {
            Err(Errno::NOTDIR | Errno::LOOP | Errno::NOENT) => Ok(None),
            opened => opened.map(Some),
        };
        if let (Some(from), Some(to)) = (open(from)?, open(to)?) {
            // It may exist only because another pod mounts it as a subpath.
            Access::of(&beneath::path_of(&from))?.offer(&beneath::path_of(&to))?;
            merge(&from, &to)?;
        }
    }
    Ok(())
}
