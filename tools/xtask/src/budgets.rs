//! The size limits of a release for x86-64. They are just above the measured sizes, so that growth
//! takes a change of this file. docs/internals/benchmarks.md has the goals.

use anyhow::{Result, ensure};

use crate::run;

const PROGRAM_BYTES_MAX: [(&str, u64); 2] = [("quelead", 14_000_000), ("quelea", 16_300_000)];
/// By set of modules. Debian's kernel updates change these a little.
const INITRAMFS_BYTES_MAX: [(&str, u64); 2] = [("qemu", 9_600_000), ("rack", 20_600_000)];

pub(crate) fn stage() -> Result<()> {
    let built = run::build_release()?.dir;
    let mut files = PROGRAM_BYTES_MAX.map(|(name, limit)| (built.join(name), limit)).to_vec();
    for (set, limit) in INITRAMFS_BYTES_MAX {
        files.push((run::image(set)?.join("initramfs.cpio"), limit));
    }
    let mut exceeded = Vec::new();
    for (path, limit) in files {
        let bytes = std::fs::metadata(&path)?.len();
        println!("{}: {bytes} of {limit} bytes", path.display());
        exceeded.extend((bytes > limit).then_some(path));
    }
    ensure!(
        exceeded.is_empty(),
        "too large: {exceeded:?}; shrink them, or raise the limits in {}",
        file!()
    );
    Ok(())
}
