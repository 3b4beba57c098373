//! Initialises a volume with the files, owner and mode that the image has at its mount path, as
//! Docker does. This file handles local volumes, [`named`] the others.
//!
//! A local volume is new as long as its directory does not exist. The directory appears by rename
//! once it is complete and synced. So an emptied volume is never filled again, and a power cut
//! leaves no partial volume. While it is empty, its owner and mode still follow the image.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use containers::beneath;
use containers::userns::IdMap;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use sched::spec::{Mount, Spec, Volume};

use super::Error;
use super::directory::copy_by;
use super::mark::{Disk as _, Real};
use super::send::Sender;
use crate::disk::{self, QuotaMode};
use crate::reserve;

pub(super) mod named;

/// Holds a partial copy of an image's files; not a valid volume name.
const NEW: &str = ".new";

/// The owner, group and mode of a directory, with ids as pods see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Access {
    uid: u32,
    gid: u32,
    mode: u32,
}

impl Access {
    /// For a volume whose image has no directory at the mount path: anybody may write.
    const DEFAULT: Self = Self { uid: 0, gid: 0, mode: 0o1777 };

    fn of(dir: &Path) -> io::Result<Self> {
        let seen = fs::symlink_metadata(dir)?;
        Ok(Self { uid: seen.uid(), gid: seen.gid(), mode: seen.mode() & 0o7777 })
    }

    fn set(self, dir: &Path) -> io::Result<()> {
        fs::set_permissions(dir, fs::Permissions::from_mode(self.mode))?;
        chown(dir, Some(self.uid), Some(self.gid))
    }

    /// Whether an image's directory replaces the access to a volume's. Many images have a mount
    /// point that only root can write to. It does not lock out a user who has the volume already,
    /// so the result does not depend on which pod starts last.
    fn replaces(self, current: Self, is_empty: bool) -> bool {
        let is_roots = |access: Self| (access.uid, access.gid) == (0, 0);
        let admits_users = !is_roots(self) || self.mode & 0o022 != 0;
        match is_empty {
            true => admits_users || is_roots(current),
            false => admits_users && is_roots(current),
        }
    }

    /// Sets it on an existing directory, where it [replaces](Self::replaces) the current one.
    fn offer(self, dir: &Path) -> io::Result<()> {
        let current = Self::of(dir)?;
        if self != current && self.replaces(current, is_empty(dir)?) {
            self.set(dir)?;
        }
        Ok(())
    }
}

/// Where an image has the files for a volume.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Seed {
    /// The container's mounted root.
    pub root: PathBuf,
    /// The mount path, to be resolved within that root.
    pub path: String,
}

/// The image's directory at a volume's mount path.
struct Template {
    seed: Seed,
    dir: OwnedFd,
    /// `None` if the pod has no ids for its owner.
    access: Option<Access>,
    empty: bool,
    read_only: bool,
}

impl Template {
    /// The directory at a mount's path. Links on the way are followed as the container follows
    /// them: none leads out of its root.
    fn open(root: &Path, mount: &Mount, ids: IdMap) -> Option<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let seed = Seed { root: root.to_owned(), path: mount.path.clone() };
        let root = rustix::fs::open(root, flags, Mode::empty()).ok()?;
        let path = mount.path.as_str();
        let dir =
            rustix::fs::openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
        let stat = rustix::fs::fstat(&dir).ok()?;
        let owner = ids.inside(stat.st_uid).zip(ids.inside(stat.st_gid));
        let access = owner.map(|(uid, gid)| Access { uid, gid, mode: stat.st_mode & 0o7777 });
        let empty = is_empty(&beneath::path_of(&dir)).ok()?;
        Some(Self { seed, dir, access, empty, read_only: mount.read_only })
    }

    /// Copies the files into `new/<name>`, which exists, and syncs them.
    fn copy(&self, new: &Path, name: &str, volume: &Volume, ids: IdMap) -> Result<(), Error> {
        let failed = |error| Error::Fill { volume: volume.name.clone(), error };
        let from = beneath::path_of(&self.dir);
        fits(new, volume, &from)?;
        copy_by(Sender::of_image(name, ids), &from, new).map_err(failed)?;
        Real.sync_all(new).map_err(failed)?;
        failpoint::hit("filled");
        Ok(())
    }
}

/// The roots of a pod's containers, in the order of its spec, and the map of its user namespace.
#[derive(Clone, Copy, Debug)]
pub struct Roots<'a> {
    /// `None` for a container without an image.
    pub paths: &'a [Option<PathBuf>],
    pub ids: IdMap,
}

impl Roots<'_> {
    /// Prefers the first container whose image has files there, then the first that can write to
    /// the volume. A mount of a subpath has no template.
    fn template(&self, spec: &Spec, volume: &str) -> Option<Template> {
        let is_whole = |mount: &&Mount| mount.volume == volume && mount.subpath.is_none();
        let templates = spec.containers.iter().zip(self.paths).flat_map(|(container, root)| {
            let mounts = container.mounts.iter().filter(is_whole);
            mounts.filter_map(move |mount| Template::open(root.as_ref()?, mount, self.ids))
        });
        templates.min_by_key(|template| (template.empty, template.empty && template.read_only))
    }

    /// What an empty volume starts with. A reader without files has no say in who may write.
    #[must_use]
    pub fn seed(&self, spec: &Spec, volume: &Volume) -> Option<Seed> {
        let template = volume.fill.then(|| self.template(spec, &volume.name))??;
        (!(template.empty && template.read_only)).then_some(template.seed)
    }

    /// The owner of the image's directory, in the pod's ids.
    pub(super) fn owner(&self, spec: &Spec, volume: &str) -> Option<(u32, u32)> {
        self.template(spec, volume)?.access.map(|access| (access.uid, access.gid))
    }
}

/// Makes a local volume in the directory of its slot.
///
/// # Errors
/// Creation fails or the files do not fit; no volume exists then.
pub(super) fn make(
    home: &Path,
    volume: &Volume,
    spec: &Spec,
    roots: Roots<'_>,
    bounding: &QuotaMode,
) -> Result<(), Error> {
    let name = &volume.name;
    let error = |error| Error::Create { volume: name.clone(), dir: home.to_owned(), error };
    let new = home.join(NEW);
    fstree::remove(&new).map_err(error)?;
    let dir = new.join(name);
    fs::create_dir_all(&dir).map_err(error)?;
    // Set the quota first: files are counted under the project that they are created in.
    super::bound(&dir, volume, bounding)?;
    let template = roots.template(spec, name);
    let access = template.as_ref().and_then(|template| template.access);
    access.unwrap_or(Access::DEFAULT).set(&dir).map_err(error)?;
    if let Some(template) = template.filter(|template| volume.fill && !template.empty) {
        template.copy(&new, name, volume, roots.ids)?;
    }
    fs::rename(&dir, home.join(name)).map_err(error)?;
    Real.sync(home).map_err(error)?;
    fs::remove_dir(&new).map_err(error)
}

/// Gives an existing local volume the image's owner and mode, if it is empty.
pub(super) fn follow_image(
    dir: &Path,
    volume: &Volume,
    spec: &Spec,
    roots: Roots<'_>,
) -> Result<(), Error> {
    let error = |error| Error::Directory { dir: dir.to_owned(), error };
    if !is_empty(dir).map_err(error)? {
        return Ok(());
    }
    let access = roots.template(spec, &volume.name).and_then(|template| template.access);
    access.map_or(Ok(()), |access| access.offer(dir)).map_err(error)
}

/// Whether the image's files fit the volume, and the disk beside its reserve.
fn fits(disk: &Path, volume: &Volume, from: &Path) -> Result<(), Error> {
    let name = || volume.name.clone();
    let image_bytes =
        disk::used_bytes(from).map_err(|error| Error::Fill { volume: name(), error })?;
    if let Some(size_bytes) = volume.bound().filter(|size| image_bytes > *size) {
        return Err(Error::TooSmall { volume: name(), image_bytes, size_bytes });
    }
    reserve::check(disk, image_bytes)
        .map_err(|shortage| Error::NoSpace { volume: name(), shortage })
}

fn is_empty(dir: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(dir)?.next().transpose()?.is_none())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::volumes;
    use crate::volumes::prepare::{MountError, PodVolumes};

    /// An image with files at `/srv/www`, as a pod of the first range has it, and an app with a
    /// volume there.
    fn scene(name: &str, path: &str, size: &str) -> (PathBuf, PathBuf, Spec) {
        let state = scratch::temp_dir(name);
        let root = state.join("root");
        fs::create_dir_all(root.join("srv/www/inner")).unwrap();
        let text = format!(
            "app = \"site\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"{size}\"\n[[container]]\nname = \"c\"\nimage = \"site\"\n\
             mounts = [{{ volume = \"data\", path = \"{path}\" }}]"
        );
        let spec = Spec::parse(&text, "site.toml").unwrap_or_else(|d| panic!("{}", d[0]));
        (state, root, spec)
    }

    fn make(state: &Path, root: &Path, spec: &Spec) -> Result<PathBuf, MountError> {
        let home = volumes::slot_dir(state, "default", "site", 0);
        let polling = QuotaMode::Polling("a test".into());
        let roots = Roots { paths: &[Some(root.to_owned())], ids: IdMap::slot(1).unwrap() };
        PodVolumes { state, spec, slot: 0 }.prepare(0, roots, &polling)?;
        Ok(home.join("data"))
    }

    #[test]
    fn new_volume_has_the_files_of_the_image_once() {
        skip::unless_root();
        // By a link that only the container's root gives a meaning.
        let (state, root, spec) = scene("fill", "/www", "1Mi");
        symlink("/srv/www", root.join("www")).unwrap();
        let www = root.join("srv/www");
        fs::write(www.join(".hidden"), "settings").unwrap();
        fs::hard_link(www.join(".hidden"), www.join("inner/again")).unwrap();
        symlink("/etc/passwd", www.join("link")).unwrap();
        for path in [&www, &www.join("inner"), &www.join(".hidden")] {
            chown(path, Some(65_536 + 999), Some(65_536 + 70)).unwrap();
        }
        for (path, mode) in [(&www, 0o2750), (&www.join(".hidden"), 0o4711)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        // What a power cut has left of another try.
        let half = volumes::slot_dir(&state, "default", "site", 0).join(NEW).join("data");
        fs::create_dir_all(&half).unwrap();
        fs::write(half.join("half"), "").unwrap();

        let data = make(&state, &root, &spec).unwrap();
        let seen = |name: &str| {
            let seen = fs::symlink_metadata(data.join(name)).unwrap();
            (seen.uid(), seen.gid(), seen.mode() & 0o7777, seen.nlink())
        };
        assert_eq!(seen(""), (999, 70, 0o2750, 3));
        assert_eq!(seen("inner/again"), (999, 70, 0o4711, 2), "one file with two names");
        assert_eq!(fs::read_to_string(data.join(".hidden")).unwrap(), "settings");
        assert_eq!(fs::read_link(data.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert_eq!(fs::read_dir(&data).unwrap().count(), 3);
        assert!(!half.exists() && !half.with_file_name("").exists());
        assert_eq!(volumes::list(&state)[0].volumes, ["data"]);

        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        make(&state, &root, &spec).unwrap();
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "its program has emptied it");
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn no_link_of_an_image_leads_to_files_of_the_host() {
        skip::unless_root();
        let (state, root, spec) = scene("fill-link", "/out/etc", "1Mi");
        symlink("/", root.join("out")).unwrap();
        let data = make(&state, &root, &spec).unwrap();
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn files_of_the_image_that_do_not_fit_make_no_volume() {
        skip::unless_root();
        let (state, root, spec) = scene("fill-room", "/srv/www", "64Ki");
        fs::write(root.join("srv/www/big"), vec![1; 100_000]).unwrap();
        let refused = make(&state, &root, &spec).unwrap_err().to_string();
        assert!(refused.contains("volume data: the image has") && refused.contains("raise `size`"));
        assert!(volumes::list(&state)[0].volumes.is_empty(), "the next try begins anew");
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn an_empty_local_volume_follows_the_owner_of_the_image() {
        skip::unless_root();
        let (state, root, spec) = scene("fill-owner", "/srv/www/inner", "1Mi");
        let start_with = |uid: u32, mode| {
            let image = Access { uid: 65_536 + uid, gid: 65_536 + uid, mode };
            image.set(&root.join("srv/www/inner")).unwrap();
            let seen = Access::of(&make(&state, &root, &spec).unwrap()).unwrap();
            (seen.uid, seen.mode)
        };
        assert_eq!(start_with(0, 0o755), (0, 0o755));
        assert_eq!(start_with(0, 0o1777), (0, 0o1777));
        assert_eq!(start_with(999, 0o700), (999, 0o700));
        assert_eq!(start_with(0, 0o755), (999, 0o700), "root can write anyway");
        fs::write(make(&state, &root, &spec).unwrap().join("file"), "").unwrap();
        assert_eq!(start_with(70, 0o755), (999, 0o700), "it has data");
        fs::remove_dir_all(state).unwrap();
    }
}
