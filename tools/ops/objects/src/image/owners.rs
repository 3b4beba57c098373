//! Decides who owns the files of an image that is made from a directory.
//!
//! An ordinary user cannot create files of root, so in a tree of theirs they stand for root. A tree
//! with files of root was made with privileges, and all its owners are meant.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use compact::BTreeSet;
use imagefs::PackOptions;

use ops_context::report::Reporter;

/// The highest id in a pod's user namespace.
const ID_MAX: u32 = 65_535;

/// The owners of the files in an image that is made from a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owners {
    /// As on disk, except that the caller's files become root's if no file belongs to root.
    Auto,
    /// As on disk.
    Keep,
    /// All files belong to root.
    Root,
}

/// Returns the options that give a directory's files these owners.
pub(super) fn options(dir: &Path, owners: Owners, reporter: &dyn Reporter) -> Result<PackOptions> {
    let sudo = std::env::var("SUDO_UID").ok().and_then(|id| id.parse().ok());
    let own = nix::unistd::geteuid();
    let caller = sudo.filter(|_| own.is_root()).unwrap_or(own.as_raw());
    options_for(caller, dir, owners, reporter)
        .with_context(|| format!("cannot pack {}", dir.display()))
}

fn options_for(
    caller: u32,
    dir: &Path,
    owners: Owners,
    reporter: &dyn Reporter,
) -> Result<PackOptions> {
    // Packing reports a path that is not a directory.
    if owners == Owners::Root || !dir.is_dir() {
        return Ok(PackOptions::default());
    }
    let (top, found) = (dir.metadata()?, owners_below(dir)?);
    let is_callers = top.uid() == caller && caller != 0 && found.iter().all(|(uid, _)| *uid != 0);
    let as_root = (owners == Owners::Auto && is_callers).then(|| (top.uid(), top.gid()));
    let (root_uid, root_gid) = as_root.unwrap_or_default();
    let is_unmapped = |id: u32, root: u32| id > ID_MAX && id != root;
    if let Some((uid, gid)) =
        found.iter().find(|(uid, gid)| is_unmapped(*uid, root_uid) || is_unmapped(*gid, root_gid))
    {
        reporter.note(&format!(
            "{} has files owned by {uid}:{gid}, but containers only have user and group ids up to {ID_MAX} and cannot modify those files: use `chown`, or --owners root",
            dir.display()
        ));
    }
    Ok(PackOptions { keep_owners: true, as_root, ..PackOptions::default() })
}

/// The user and group of everything below a directory.
fn owners_below(dir: &Path) -> Result<BTreeSet<(u32, u32)>> {
    let (mut found, mut ahead) = (BTreeSet::new(), vec![dir.to_owned()]);
    while let Some(dir) = ahead.pop() {
        let cannot = || format!("cannot read {}", dir.display());
        for entry in std::fs::read_dir(&dir).with_context(cannot)? {
            let entry = entry.with_context(cannot)?;
            let metadata = entry.metadata().with_context(cannot)?;
            found.insert((metadata.uid(), metadata.gid()));
            if metadata.is_dir() {
                ahead.push(entry.path());
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::*;
    use ops_context::report::Silent;

    const ANN: u32 = 1000;

    /// Packs a tree with the files `a` and `b`, and returns their users in the image. `ids` are
    /// those of the directory and of the files.
    fn packed(caller: u32, ids: [u32; 3], owners: Owners) -> [u64; 2] {
        let dir = std::env::temp_dir().join(format!("quelea-owners-{}", std::process::id()));
        let (tree, layout) = (dir.join("tree"), dir.join("layout"));
        std::fs::create_dir_all(tree.join("a")).unwrap();
        std::fs::write(tree.join("b"), "").unwrap();
        for (name, id) in ["", "a", "b"].into_iter().zip(ids) {
            chown(tree.join(name), Some(id), Some(id)).unwrap();
        }
        std::fs::set_permissions(tree.join("b"), std::fs::Permissions::from_mode(0o6755)).unwrap();
        let options = options_for(caller, &tree, owners, &Silent).unwrap();
        imagefs::pack(&tree, &layout, &PackOptions { reference: "x".into(), ..options }).unwrap();
        let store = imagefs::Store::open(dir.join("store")).unwrap();
        let image = store.import(&layout, None, &mut |_| {}).unwrap();
        let blob = image.blobs().into_iter().find(|blob| blob.digest == image.layers[0].diff_id);
        let mut layer = tar::Archive::new(store.open_blob(&blob.unwrap()).unwrap().0);
        let headers = layer.entries().unwrap().map(|entry| entry.unwrap().header().clone());
        let [_, a, b] = headers.collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(b.mode().unwrap(), 0o6755);
        std::fs::remove_dir_all(dir).unwrap();
        [a, b].map(|header| {
            assert_eq!(header.uid().unwrap(), header.gid().unwrap());
            header.uid().unwrap()
        })
    }

    #[test]
    fn owners_are_kept_unless_the_caller_stands_for_root() {
        skip::unless_root();
        for (caller, ids, owners, expected) in [
            (0, [0, 0, 1001], Owners::Auto, [0, 1001]),
            (0, [ANN, ANN, ANN], Owners::Auto, [1000, 1000]),
            (ANN, [ANN, ANN, ANN], Owners::Auto, [0, 0]),
            (ANN, [ANN, ANN, 999], Owners::Auto, [0, 999]),
            // An unpacked image whose own user has the caller's id.
            (ANN, [ANN, 0, ANN], Owners::Auto, [0, 1000]),
            (ANN, [ANN, ANN, 999], Owners::Keep, [1000, 999]),
            (0, [0, 0, 1001], Owners::Root, [0, 0]),
        ] {
            assert_eq!(packed(caller, ids, owners), expected, "{caller} {ids:?} {owners:?}");
        }
    }
}
