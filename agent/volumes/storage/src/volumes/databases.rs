//! Finds the data directories of database servers in a volume. Two servers on one destroy it.

use std::path::Path;

use compact::BTreeMap;
use containers::beneath;
use fstree::Cursor;
use rustix::fs::{AtFlags, statat};
use sched::volume::databases::{DIRECTORIES_MAX, ENTRIES_MAX, MARKERS};

/// Returns each data directory with its server. The volume's root is the empty path.
#[must_use]
pub fn find(volume: &Path) -> BTreeMap<String, String> {
    let (mut found, mut paths) = (BTreeMap::new(), vec![String::new()]);
    let Ok(root) = Cursor::open(volume) else { return found };
    for next in 0..DIRECTORIES_MAX {
        let Some(path) = paths.get(next).cloned() else { break };
        let Ok(dir) = root.open_dir(path.as_bytes()) else { continue };
        let has = |name: &str| match name.contains('/') {
            true => root.open_dir(format!("{path}/{name}").as_bytes()).is_ok(),
            false => statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok(),
        };
        if let Some((server, _)) = MARKERS.iter().find(|(_, names)| names.split(' ').any(has)) {
            found.insert(path.trim_start_matches('/').to_owned(), (*server).to_owned());
        } else if paths.len() < DIRECTORIES_MAX {
            let entries = beneath::path_of(&dir).read_dir().into_iter().flatten().take(ENTRIES_MAX);
            let inner = entries.flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
            paths.extend(inner.map(|it| format!("{path}/{}", it.file_name().display())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn data_directories_are_found_below_the_root_but_not_through_links() {
        let dir = scratch::temp_dir("databases");
        for path in [
            "v/18/docker/base/PG_VERSION",
            "v/18/docker/PG_VERSION",
            "v/e/member/wal",
            "v/web/member",
            "other/ibdata1",
        ] {
            std::fs::create_dir_all(dir.join(path)).unwrap();
        }
        std::os::unix::fs::symlink("../other", dir.join("v/link")).unwrap();
        let found = |name| Vec::from_iter(super::find(&dir.join(name)).into_keys());
        assert_eq!(found("v"), ["18/docker", "e"]);
        assert_eq!(found("other"), [""]);
        fstree::remove(&dir).unwrap();
    }
}
