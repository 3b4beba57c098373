//! Initialises a new volume with the files, owner and mode that the image has at its mount path, as
//! Docker does.
//!
//! A volume is new as long as its directory does not exist. The directory appears by rename once it
//! is complete and synced. So an emptied volume is never filled again, and a power cut leaves no
//! partial volume.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use containers::beneath;
use containers::userns::IdMap;
use rustix::fs::{Mode, OFlags, ResolveFlags, Stat};
use sched::spec::{Spec, Volume};

use super::Error;
use super::directory::copy_by;
use super::mark::{Disk as _, Real};
use super::send::Sender;
use crate::disk::{self, QuotaMode};
use crate::reserve;

/// The staging directory; not a valid volume name.
const NEW: &str = ".new";

/// The image's directory at a volume's mount path.
struct Template {
    dir: OwnedFd,
    stat: Stat,
    empty: bool,
}

/// The roots of a pod's containers, in the order of its spec, and the map of its user namespace.
#[derive(Clone, Copy)]
pub(super) struct Roots<'a> {
    pub(super) paths: &'a [Option<PathBuf>],
    pub(super) ids: IdMap,
}

impl Roots<'_> {
    /// Prefers the first container whose image has files there, then the first that has the
    /// directory.
    fn template(&self, spec: &Spec, volume: &str) -> Option<Template> {
        let templates = spec.containers.iter().zip(self.paths).filter_map(|(container, root)| {
            let mount = container.mounts.iter().find(|mount| mount.volume == volume)?;
            open_template(root.as_ref()?, &mount.path)
        });
        let mut templates: Vec<Template> = templates.collect();
        let at = templates.iter().position(|template| !template.empty).unwrap_or(0);
        (at < templates.len()).then(|| templates.swap_remove(at))
    }

    /// The owner of the image's directory, in the pod's ids.
    pub(super) fn owner(&self, spec: &Spec, volume: &str) -> Option<(u32, u32)> {
        self.owner_of(&self.template(spec, volume)?.stat)
    }

    fn owner_of(&self, stat: &Stat) -> Option<(u32, u32)> {
        Some((self.ids.inside(stat.st_uid)?, self.ids.inside(stat.st_gid)?))
    }
}

/// The directory at a path of an image. Links on the way are followed as the container follows
/// them: none leads out of its root.
fn open_template(root: &Path, path: &str) -> Option<Template> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty()).ok()?;
    let dir = rustix::fs::openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
    let stat = rustix::fs::fstat(&dir).ok()?;
    let empty = fs::read_dir(beneath::path_of(&dir)).ok()?.next().is_none();
    Some(Template { dir, stat, empty })
}

/// Makes a volume in the directory of its slot.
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
    match fs::remove_dir_all(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(error(e)),
        _ => {}
    }
    let dir = new.join(name);
    fs::create_dir_all(&dir).map_err(error)?;
    // Set the quota first: files are counted under the project that they are created in.
    super::bound(&dir, volume, bounding)?;
    let template = roots.template(spec, name);
    let owner = template.as_ref().and_then(|template| roots.owner_of(&template.stat));
    let (owner, mode) = match (owner, &template) {
        (Some(owner), Some(template)) => (owner, template.stat.st_mode & 0o7777),
        _ => ((0, 0), 0o1777),
    };
    chown(&dir, Some(owner.0), Some(owner.1)).map_err(error)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).map_err(error)?;
    if let Some(template) = template.filter(|template| volume.fill && !template.empty) {
        let from = beneath::path_of(&template.dir);
        fits(home, volume, &from)?;
        copy_by(Sender::of_image(name, roots.ids), &from, &new)
            .map_err(|error| Error::Fill { volume: name.clone(), error })?;
        Real.sync_all(&new).map_err(error)?;
        failpoint::hit("filled");
    }
    fs::rename(&dir, home.join(name)).map_err(error)?;
    Real.sync(home).map_err(error)?;
    fs::remove_dir(&new).map_err(error)
}

/// Whether the image's files fit the volume, and the disk beside its reserve.
fn fits(home: &Path, volume: &Volume, from: &Path) -> Result<(), Error> {
    let name = || volume.name.clone();
    let image_bytes = disk::measure(from)
        .map_err(|errno| Error::Fill { volume: name(), error: errno.into() })?
        .bytes;
    if let Some(size_bytes) = volume.bound().filter(|size| image_bytes > *size) {
        return Err(Error::TooSmall { volume: name(), image_bytes, size_bytes });
    }
    reserve::check(home, image_bytes)
        .map_err(|shortage| Error::NoSpace { volume: name(), shortage })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;
    use crate::volumes;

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

    fn make(state: &Path, root: &Path, spec: &Spec) -> Result<PathBuf, Error> {
        let home = volumes::slot_dir(state, "default", "site", 0);
        let polling = QuotaMode::Polling("a test".into());
        let ids = IdMap::slot(1).unwrap();
        volumes::make(&home, spec, &[Some(root.to_owned())], ids, &polling)?;
        Ok(home.join("data"))
    }

    #[test]
    fn new_volume_has_the_files_of_the_image_once() {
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
        let (state, root, spec) = scene("fill-link", "/out/etc", "1Mi");
        symlink("/", root.join("out")).unwrap();
        let data = make(&state, &root, &spec).unwrap();
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn files_of_the_image_that_do_not_fit_make_no_volume() {
        let (state, root, spec) = scene("fill-room", "/srv/www", "64Ki");
        fs::write(root.join("srv/www/big"), vec![1; 100_000]).unwrap();
        let refused = make(&state, &root, &spec).unwrap_err().to_string();
        assert!(refused.contains("volume data: the image has") && refused.contains("raise `size`"));
        assert!(volumes::list(&state)[0].volumes.is_empty(), "the next try begins anew");
        fs::remove_dir_all(state).unwrap();
    }
}
