//! The kernel limits that grow with the machine's memory.

use std::path::Path;

/// Up to this much memory, the kernel's smaller tables are kept.
const SMALL_MACHINE_BYTES: u64 = 1 << 30;

/// A sysctl, the bytes of memory for each of its units, and its largest value.
const BY_MEMORY: [(&str, u64, u64); 5] = [
    // The kernel's own rule ends at 262,144. An entry takes about 300 bytes, and a bucket 8.
    ("net/netfilter/nf_conntrack_buckets", 64 << 10, 4 << 20),
    ("net/netfilter/nf_conntrack_max", 64 << 10, 4 << 20),
    // These only cap what a program may request, and pods cannot raise them.
    ("net/core/rmem_max", 4 << 10, 16 << 20),
    ("net/core/wmem_max", 4 << 10, 16 << 20),
    // The instances of all user namespaces count towards their creator, so all pods share these.
    ("fs/inotify/max_user_instances", 8 << 20, 1 << 16),
];

/// Raises the limits, and lowers none. Those of conntrack exist only once its module is loaded.
pub(super) fn scale_to_memory() {
    let info = rustix::system::sysinfo();
    raise(Path::new("/proc/sys"), info.totalram * u64::from(info.mem_unit));
}

fn raise(root: &Path, memory_bytes: u64) {
    if memory_bytes <= SMALL_MACHINE_BYTES {
        return;
    }
    for (name, unit_bytes, most) in BY_MEMORY {
        let (path, wanted) = (root.join(name), (memory_bytes / unit_bytes).min(most));
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        if text.trim().parse().is_ok_and(|current: u64| current < wanted) {
            let _ = std::fs::write(&path, wanted.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_grow_with_memory_and_never_shrink() {
        let root = scratch::temp_dir("sysctls");
        let paths = BY_MEMORY.map(|(name, ..)| root.join(name));
        let after = |memory_bytes, before: [u64; 5]| {
            for (path, value) in paths.iter().zip(before) {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, format!("{value}\n")).unwrap();
            }
            raise(&root, memory_bytes);
            let read = |path| std::fs::read_to_string(path).unwrap().trim().parse::<u64>().unwrap();
            paths.each_ref().map(read)
        };
        let small = [1024, 1024, 212_992, 212_992, 1024];
        assert_eq!(after(128 << 20, small), small);
        let large = [262_144, 262_144, 212_992, 212_992, 1024];
        assert_eq!(after(4 << 30, large), [262_144, 262_144, 1 << 20, 1 << 20, 1024]);
        assert_eq!(after(64 << 30, large), [1 << 20, 1 << 20, 16 << 20, 16 << 20, 8192]);
        assert_eq!(after(1 << 40, large), [4 << 20, 4 << 20, 16 << 20, 16 << 20, 65_536]);
        std::fs::remove_dir_all(root).unwrap();
    }
}
