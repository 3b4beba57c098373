//! Volumes as the usage scan sees them, and its warnings about them.

use std::io;
use std::path::{Path, PathBuf};

use compact::BTreeMap;
use imagefs::Inodes;
use sched::Owner;
use sched::spec::units::show_size;
use serde::{Deserialize, Serialize};

use super::{FULL_BYTES, Layer, file_system, measure_volume, reached_limit};

/// A local or named volume that a pod mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub owner: Owner,
    /// As commands and messages name it.
    pub name: String,
    pub dir: PathBuf,
    /// Its size limit; `None`: all free space except the reserve.
    pub bytes: Option<u64>,
}

/// How full a volume of any kind is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUsage {
    pub used_bytes: u64,
    /// What can still be written to it.
    pub free_bytes: u64,
    /// Its size, or that of its file system. 0 if only the node's disk limits it.
    pub limit_bytes: u64,
    /// Its files and directories, if they were counted.
    pub entries: u64,
    /// The inodes of a mounted volume's file system; 0 if it has no fixed number.
    #[serde(default)]
    pub limit_inodes: u64,
    #[serde(default)]
    pub free_inodes: u64,
}

impl VolumeUsage {
    /// Measures a mounted volume. One that `is_whole` has its file system to itself.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn of_mount(dir: &Path, is_whole: bool) -> io::Result<Self> {
        let seen = rustix::fs::statvfs(dir)?;
        let blocks = [seen.f_blocks.saturating_sub(seen.f_bfree), seen.f_bavail];
        let [used_bytes, free_bytes] = blocks.map(|count| count.saturating_mul(seen.f_frsize));
        let limit_bytes = used_bytes.saturating_add(free_bytes);
        let own = (!is_whole).then(|| measure_volume(dir)).transpose()?;
        let (used_bytes, entries) = own.map_or((used_bytes, 0), |own| (own.bytes, own.entries));
        let Inodes { total: limit_inodes, free: free_inodes } =
            Inodes::new(seen.f_files, seen.f_ffree);
        Ok(Self { used_bytes, free_bytes, limit_bytes, entries, limit_inodes, free_inodes })
    }

    /// How full it is, if less than a tenth of its size or of its inodes is free.
    #[must_use]
    pub fn almost_full(&self) -> Option<String> {
        let percent =
            |free: u64, limit: u64| (free < limit / 10).then(|| 100 - free / limit.div_ceil(100));
        let of_inodes = || percent(self.free_inodes, self.limit_inodes);
        percent(self.free_bytes, self.limit_bytes)
            .map(|percent| format!("is {percent} % full"))
            .or_else(|| Some(format!("has used {} % of its inodes", of_inodes()?)))
    }
}

impl Volume {
    pub(super) fn usage(&self, used_bytes: u64) -> VolumeUsage {
        let on_disk = || file_system(&self.dir).map_or(0, |room| room.free_bytes);
        let free_bytes = self.bytes.map_or_else(on_disk, |bytes| bytes.saturating_sub(used_bytes));
        let limit_bytes = self.bytes.unwrap_or(0);
        VolumeUsage { used_bytes, free_bytes, limit_bytes, ..VolumeUsage::default() }
    }

    /// Warnings if writes fail for lack of space or inodes, and if it uses more than its size,
    /// which only a disk without quotas permits. `held` is its last measured use in bytes.
    pub(super) fn warnings(&self, held: Option<u64>) -> impl Iterator<Item = String> {
        let name = &self.name;
        let raise = match self.owner.is_named() {
            true => format!("run `quelea volume resize {name} SIZE`"),
            false => "raise `size`".to_owned(),
        };
        let own = file_system(&self.dir).ok();
        let inodes = own.filter(|own| own.inodes.lacking() > 0).map(|_| {
            format!(
                "the disk of volume {name} is running out of inodes, and new files may fail; \
                 delete files on it"
            )
        });
        let own = own.filter(|own| own.free_bytes < FULL_BYTES);
        let full = own.map(|own| match (self.bytes, show_size(own.bytes)) {
            (None, size) => format!(
                "volume {name} cannot grow beyond {size}: the node's disk is full and writes \
                 fail; see `quelea volume ls` and `quelea image ls`"
            ),
            (Some(_), size) => {
                format!("volume {name} is full ({size}) and writes fail; delete files or {raise}")
            }
        });
        let over =
            held.zip(self.bytes).filter(|(held, bytes)| held > bytes).map(|(held, bytes)| {
                let (held, size) = (show_size(held), show_size(bytes));
                format!("volume {name} uses {held}, over its size of {size}; {raise}")
            });
        full.or(inodes).into_iter().chain(over)
    }
}

/// A scratch volume. It is limited like a writable layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scratch {
    pub name: String,
    pub dir: PathBuf,
    /// The size in the spec, in bytes.
    pub asked: Option<u64>,
}

impl Scratch {
    /// A warning if it has reached its enforced limit.
    pub(super) fn warning(&self) -> Option<String> {
        let (own, disk) = (file_system(&self.dir).ok()?, file_system(self.dir.parent()?).ok()?);
        let (name, size) = (&self.name, reached_limit(own, disk)?);
        Some(format!(
            "volume {name} is full ({size}) and writes fail; delete files or raise `size`"
        ))
    }
}

/// Each volume once, however many pods mount it.
pub(super) fn distinct(layers: &[Layer]) -> Vec<&Volume> {
    let all = layers.iter().flat_map(|layer| &layer.volumes);
    all.map(|volume| (&volume.dir, volume)).collect::<BTreeMap<_, _>>().into_values().collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::UsageMonitor;

    fn pod(dir: &Path, claim: &str, volumes: Vec<Volume>, scratch: Vec<Scratch>) -> Layer {
        let dir = dir.join(claim).join("main");
        let (claim, container, root) = (claim.into(), "main".into(), dir.clone());
        Layer { claim, container, dir, root, cgroup: None, asked: None, volumes, scratch }
    }

    fn two_mib(dir: &Path, name: &str) -> PathBuf {
        std::fs::create_dir(dir.join(name)).unwrap();
        std::fs::write(dir.join(name).join("file"), vec![1; 2 << 20]).unwrap();
        dir.join(name)
    }

    #[test]
    fn a_shared_volume_counts_once_and_warns_each_pod() {
        let dir = scratch::temp_dir("shared-usage");
        let named = |name: &str, bytes| {
            let owner = Owner::named("shop", name);
            Volume { name: owner.to_string(), owner, dir: two_mib(&dir, name), bytes }
        };
        let volumes = vec![named("open", None), named("small", Some(1 << 20))];
        let pods = ["c1", "c2"].map(|claim| pod(&dir, claim, volumes.clone(), Vec::new()));
        assert_eq!(distinct(&pods).len(), 2);
        let scan = UsageMonitor::default().scan(&pods);
        let open = BTreeMap::from_iter(scan.open);
        let used = volumes.iter().map(|volume| open[&volume.owner.hash()] >> 20);
        assert_eq!(Vec::from_iter(used), [2, 0], "the size of the other is counted already");
        assert_eq!(scan.notes.len(), 2);
        for (_, _, note) in &scan.notes {
            let end = "over its size of 1Mi; run `quelea volume resize shop/small SIZE`";
            assert!(note.starts_with("volume shop/small uses 2") && note.ends_with(end), "{note}");
        }
        assert!(scan.over.is_empty() && scan.scratch_over.is_empty(), "no pod is stopped for it");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_volume_is_almost_full_of_bytes_or_of_inodes() {
        let state = |free_bytes, limit_inodes, free_inodes| {
            let usage = VolumeUsage { limit_bytes: 1000, free_bytes, ..VolumeUsage::default() };
            VolumeUsage { limit_inodes, free_inodes, ..usage }.almost_full()
        };
        assert_eq!(state(50, 1000, 0).unwrap(), "is 95 % full");
        assert_eq!(state(500, 1000, 20).unwrap(), "has used 98 % of its inodes");
        assert_eq!([state(500, 1000, 100), state(500, 0, 0)], [None, None]);
    }

    #[test]
    fn a_scratch_volume_over_its_size_is_reported() {
        let dir = scratch::temp_dir("scratch-usage");
        let volume =
            |name: &str, asked| Scratch { name: name.into(), dir: two_mib(&dir, name), asked };
        let scratch = vec![volume("roomy", None), volume("work", Some(1 << 20))];
        let scan = UsageMonitor::default().scan(&[pod(&dir, "c1", Vec::new(), scratch)]);
        let [(claim, name, over)] = scan.scratch_over.as_slice() else { panic!("{scan:?}") };
        let text = over.of_scratch(name);
        assert_eq!(claim, "c1");
        assert!(text.starts_with("scratch volume work uses 2"), "{text}");
        assert!(text.ends_with("of 1Mi allowed (`size`)"), "{text}");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
