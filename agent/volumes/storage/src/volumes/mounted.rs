//! How replicated and network volumes differ from directories: in the ids that their files have,
//! and in what a node remembers of them.

use std::io;
use std::path::Path;

use compact::BTreeMap;
use containers::userns::IdMap;

use super::DIR;
use super::mark::{Disk as _, Real};
use super::retention::LastCopy;

/// The start of the name of a directory in a volume's root, in which a node prepares new files.
pub const STAGING: &str = ".quelea-fill.";
/// Below the directory of all volumes.
const COPIES_FILE: &str = ".last-copies.json";
const NOBODY: u32 = 65_534;

type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// How a mounted volume stores the ids that containers see.
#[derive(Clone, Copy, Debug)]
pub struct StoredIds {
    /// What is added to them.
    pub offset: u32,
}

impl StoredIds {
    /// A file that no pod has written keeps the id that it has on the server, if a pod can have it.
    pub(super) fn id(self, stored: u32) -> u32 {
        let id = stored.checked_sub(self.offset).unwrap_or(stored);
        if id < IdMap::RANGE { id } else { NOBODY }
    }

    pub(super) fn attributes(self, stored: Attributes) -> Attributes {
        match self.offset {
            0 => stored,
            _ => translate(stored, &|id| self.id(id), 0),
        }
    }
}

/// Keeps the extended attributes that a container can set, and maps the ids in them; see acl(5) and
/// capabilities(7). `root` is the id of the container's root afterwards.
pub fn translate(attributes: Attributes, map: &dyn Fn(u32) -> u32, root: u32) -> Attributes {
    const ACL_USER: u8 = 2;
    const ACL_GROUP: u8 = 8;
    let translated = attributes.into_iter().filter_map(|(name, mut value)| {
        if name.starts_with(b"system.posix_acl_") {
            for entry in value.get_mut(4..)?.as_chunks_mut::<8>().0 {
                if let [ACL_USER | ACL_GROUP, _, _, _, id @ ..] = entry {
                    *id = map(u32::from_le_bytes(*id)).to_le_bytes();
                }
            }
        } else if name == b"security.capability" {
            // Revision 3 ends with the root for which it holds, so it gives nothing on a server.
            value.resize(20, 0);
            value[3] = 3;
            value.extend(root.to_le_bytes());
        } else if !name.starts_with(b"user.") {
            return None;
        }
        Some((name, value))
    });
    translated.collect()
}

/// The last copy that this node has made of each such volume, by [`sched::Owner::hash`]. Without
/// the file, their next copies only come early.
#[must_use]
pub fn last_copies(state: &Path) -> BTreeMap<String, LastCopy> {
    let bytes = std::fs::read(state.join(DIR).join(COPIES_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Replaces the [`last_copies`]. Calls must not overlap.
///
/// # Errors
/// The disk fails.
pub fn store_last_copies(state: &Path, all: &BTreeMap<String, LastCopy>) -> io::Result<()> {
    let path = state.join(DIR).join(COPIES_FILE);
    let new = path.with_extension("new");
    Real.make_dirs(&state.join(DIR))?;
    Real.write(&new, &serde_json::to_vec(all)?)?;
    Real.rename(&new, &path)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, chown};

    use super::*;
    use crate::volumes::archive;
    use crate::volumes::source::{Directory, Source as _, Stream};

    #[test]
    fn passes_and_tars_have_the_containers_ids_and_no_staging_directory() {
        skip::unless_root();
        let dir = scratch::temp_dir("mounted-ids");
        for sub in ["mount/.quelea-fill.1/half", "pass", "tar/v"] {
            fs::create_dir_all(dir.join(sub)).unwrap();
        }
        let owners = [(".pod", 70_033, 33), ("server", 1000, 1000), ("far", 900_000, NOBODY)];
        for (name, stored, _) in owners {
            fs::write(dir.join("mount").join(name), name).unwrap();
            chown(dir.join("mount").join(name), Some(stored), Some(stored)).unwrap();
        }
        let mut source = Directory::mounted(&dir.join("mount"), "v", StoredIds { offset: 70_000 });
        source.copy_into(Stream::LastPass, &dir.join("pass")).unwrap();
        let mut tar = Vec::new();
        source.read(Stream::Tar, &mut |piece| io::Write::write_all(&mut tar, &piece)).unwrap();
        archive::unpack_into(&dir.join("tar"), "v", None, &mut &tar[..]).unwrap();
        for copy in ["pass/v", "tar/v"].map(|sub| dir.join(sub)) {
            assert_eq!(Real.names(&copy), [".pod", "far", "server"]);
            for (name, _, seen) in owners {
                let file = fs::metadata(copy.join(name)).unwrap();
                assert_eq!((file.uid(), file.gid()), (seen, seen), "{name}");
            }
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
