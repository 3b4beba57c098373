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
use std::path::Path;

use containers::beneath;
use fstree::{Cursor, Entry, Step, Walk, remove};
use rustix::fs::{FileType, RenameFlags};
use rustix::io::Errno;
use sched::spec::{Spec, Volume};

use super::{Access, NEW, Roots, Template, is_empty};
use crate::volumes::mark::{Disk as _, Real};
use crate::volumes::{Error, Owner};

const TURNS: &str = ".fill";
const STAGED: &str = ".staged";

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
    remove(home.join(NEW)).map_err(failed)?;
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
    remove(home.join(TURNS))?;
    Real.sync(home)?;
    let staged = home.join(STAGED);
    match Cursor::open(&staged.join(name)) {
        // A power cut interrupted the removal below.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        from => merge(Walk::new(from?), Cursor::open(&home.join(name))?)?,
    }
    Real.sync(&home.join(name))?;
    remove(&staged)?;
    Real.sync(home)
}

/// Renames what `to` lacks into it, and descends where both have a directory.
fn merge(mut from: Walk, mut to: Cursor) -> io::Result<()> {
    while let Some(step) = from.step()? {
        match step {
            Step::Entry(entry) => {
                // A pod may have removed the directory, or put something else there.
                let merged = merge_entry(&mut from, &mut to, &entry);
                from.unless_gone(&entry.name, merged)?;
            }
            Step::End => to.leave()?,
        }
    }
    Ok(())
}

fn merge_entry(from: &mut Walk, to: &mut Cursor, entry: &Entry) -> io::Result<()> {
    let name = entry.name.as_slice();
    match rustix::fs::renameat_with(from.dir()?, name, to.dir()?, name, RenameFlags::NOREPLACE) {
        Err(Errno::EXIST) if entry.kind == FileType::Directory => {}
        Ok(()) | Err(Errno::EXIST) => return Ok(()),
        Err(errno) => return Err(errno.into()),
    }
    to.enter(name)?;
    from.enter(name)?;
    // It may exist only because another pod mounts it as a subpath.
    let (stat, dir) = (&entry.stat, to.dir()?.try_clone_to_owned()?);
    let access = Access { uid: stat.st_uid, gid: stat.st_gid, mode: stat.st_mode & 0o7777 };
    access.offer(&beneath::path_of(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_trees_are_merged() {
        scratch::trees::check("merge", |case| {
            let copy = case.spare.join("data");
            fs::create_dir(&copy).unwrap();
            case.expect(crate::volumes::archive::copy(&case.tree, &case.spare, "data"));
            fs::write(copy.join("zz"), "last").unwrap();
            case.change();
            merge(Walk::new(Cursor::open(&copy).unwrap()), Cursor::open(&case.tree).unwrap())
                .unwrap();
            assert!(case.tree.join("zz").exists());
        });
    }
}
