//! Moves kernel crash records from the firmware's pstore to the state directory.
//!
//! The store is small, and some firmware fails when it is full, so records are removed even without
//! a state disk.

use super::console::log;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use compact::Sort as _;

/// See Documentation/admin-guide/pstore-blk.rst.
const STORE: &str = "/sys/fs/pstore";
/// The most records moved in one boot.
const RECORDS_MAX: usize = 64;
/// Records are kept for this many boots.
const BOOTS_MAX: usize = 16;
/// The total size of the kept records.
const KEPT_BYTES_MAX: u64 = 8 << 20;

/// Moves all records to `state/pstore/<now_s>/` and logs that.
pub(super) fn harvest(state: &Path, now_s: u64) {
    let kept = state.join("pstore");
    match take(Path::new(STORE), &kept, now_s) {
        Ok(0) => {}
        Ok(n) => log!("pstore: {n} records of a kernel crash saved in {}/{now_s}", kept.display()),
        Err(e) => log!("pstore: {e}"),
    }
}

fn take(store: &Path, kept: &Path, now_s: u64) -> io::Result<usize> {
    let mut names: Vec<PathBuf> = match fs::read_dir(store) {
        Ok(entries) => entries.flatten().map(|e| e.path()).filter(|p| p.is_file()).collect(),
        // The kernel has no pstore.
        Err(_) => return Ok(0),
    };
    if names.is_empty() {
        return Ok(0);
    }
    names.stable_sort();
    names.truncate(RECORDS_MAX);
    let into = kept.join(now_s.to_string());
    fs::create_dir_all(&into)?;
    let mut taken = 0;
    for path in &names {
        let Some(name) = path.file_name() else { continue };
        // The firmware's store bounds the size of a record.
        let mut file = fs::File::create(into.join(name))?;
        io::copy(&mut fs::File::open(path)?, &mut file)?;
        // The copy must be durable before the original is deleted.
        file.sync_all()?;
        fs::remove_file(path)?;
        taken += 1;
    }
    prune(kept)?;
    Ok(taken)
}

/// Deletes the oldest boots until the rest fits the limits. The newest always stays.
fn prune(kept: &Path) -> io::Result<()> {
    let mut boots: Vec<(u64, PathBuf, u64)> = fs::read_dir(kept)?
        .flatten()
        .filter_map(|e| Some((e.file_name().to_str()?.parse().ok()?, e.path(), bytes(&e.path()))))
        .collect();
    boots.stable_sort();
    let mut all: u64 = boots.iter().map(|b| b.2).sum();
    let mut count = boots.len();
    for (_, path, bytes) in boots {
        if count <= 1 || count <= BOOTS_MAX && all <= KEPT_BYTES_MAX {
            break;
        }
        fstree::remove(path)?;
        all -= bytes;
        count -= 1;
    }
    Ok(())
}

fn bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|e| e.metadata().ok()).map(|m| m.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_moved_and_the_oldest_are_pruned() {
        let dir = std::env::temp_dir().join(format!("quelea-pstore-{}", std::process::id()));
        let (store, kept) = (dir.join("store"), dir.join("kept"));
        fs::create_dir_all(&store).expect("store");
        assert_eq!(take(&store, &kept, 1).expect("nothing"), 0);
        assert!(!kept.exists());
        assert_eq!(take(&dir.join("none"), &kept, 1).expect("no file system"), 0);
        for boot in 1..=BOOTS_MAX as u64 + 3 {
            fs::write(store.join("dmesg-efi-1"), format!("Oops {boot}")).expect("record");
            fs::write(store.join("dmesg-efi-2"), "x").expect("record");
            assert_eq!(take(&store, &kept, boot).expect("take"), 2);
        }
        assert_eq!(fs::read_dir(&store).expect("store").count(), 0);
        assert_eq!(fs::read_dir(&kept).expect("kept").count(), BOOTS_MAX);
        assert!(!kept.join("3").exists() && kept.join("4").exists());
        assert_eq!(fs::read(kept.join("19/dmesg-efi-1")).expect("record"), b"Oops 19");
        // This exceeds the total size.
        fs::write(kept.join("18/big"), vec![0; KEPT_BYTES_MAX as usize]).expect("big");
        fs::write(store.join("dmesg-efi-1"), "last").expect("record");
        take(&store, &kept, 20).expect("take");
        let mut left: Vec<_> =
            fs::read_dir(&kept).expect("kept").flatten().map(|e| e.file_name()).collect();
        left.sort();
        assert_eq!(left, ["19", "20"]);
        fs::remove_dir_all(&dir).expect("remove");
    }
}
