//! Finds a file's unchanged blocks without reading them: they lie where they lay in the last pass,
//! and nothing has been written to that part of the disk.

use blockdev::Extent;
use blockdev::writes::WriteLog;

use super::{Hash, hash};

/// Where a block of a file lies.
pub(super) struct Placement {
    /// Stands in for the hash of its content.
    pub(super) id: Hash,
    pub(super) is_written: bool,
}

/// `None` unless the extents cover the whole block.
pub(super) fn of(log: &WriteLog, extents: &[Extent], offset: u64, len: u64) -> Option<Placement> {
    let first = extents.partition_point(|it| it.in_file + it.bytes <= offset);
    let (mut at, mut id, mut is_written) = (offset, None::<Hash>, false);
    for extent in &extents[first..] {
        let start = extent.on_disk + at.checked_sub(extent.in_file)?;
        let bytes = (offset + len).min(extent.in_file + extent.bytes) - at;
        let part = (u128::from(start) << 64 | u128::from(bytes)).to_le_bytes();
        id = Some(id.map_or(part, |before| hash([before, part].as_flattened())));
        is_written |= log.is_written(&(start..start + bytes));
        at += bytes;
        if at == offset + len {
            return id.map(|id| Placement { id, is_written });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use crate::volumes::source::{Directory, Source as _, Stream};

    /// Each kind of change gets a file of its own, and `$1` selects the place.
    const CHANGES: &str = r#"cd disk/home/data
        put() { file=$1; shift; dd of=$file bs=4k count=1 conv=notrunc status=none "$@"; }
        put buffered if=/dev/urandom seek=${1}01; put direct if=/dev/urandom seek=${1}01 oflag=direct
        put zeros if=/dev/urandom seek=${1}01; put reserved if=/dev/urandom seek=${1}01
        put cleared if=/dev/zero seek=$((256 * $1)) count=32; date >>appended
        python3 -c "import mmap; f = open('mapped', 'r+b'); mmap.mmap(f.fileno(), 0)[$1 << 20] ^= 1"
        fallocate -p -o $1MiB -l 70000 punched; fallocate -z -o $1MiB -l 70000 zeroed
        fallocate -c -o 7MiB -l 64KiB collapsed; truncate -s -100 cut; truncate -s +100 cut
        mv one other; mv two one; mv other two"#;

    fn sh(dir: &Path, script: &str, argument: &str) {
        let mut sh = Command::new("sh");
        let output = sh.args(["-ec", script, "sh", argument]).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// That includes the programs that have ended.
    fn bytes_read() -> u64 {
        let counters = std::fs::read_to_string("/proc/self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    struct Mount<'a>(&'a Path);

    impl Drop for Mount<'_> {
        fn drop(&mut self) {
            sh(self.0, "umount -l disk; rm -r \"$PWD\"", "");
        }
    }

    #[test]
    fn the_last_pass_reads_only_the_written_blocks_and_misses_none() {
        if !skip::root("the_last_pass_reads_only_the_written_blocks_and_misses_none") {
            return;
        }
        skip::unless_installed(&["python3", "mkfs.ext4"]);
        let dir = scratch::temp_dir("placement");
        sh(&dir, "mkfs.ext4 -qb 4096 image 200M; mkdir disk copy; mount -o loop image disk", "");
        let _mount = Mount(&dir);
        let fill = "mkdir -p disk/home/data; cd disk/home/data
            for it in buffered direct cleared appended mapped punched zeroed collapsed cut
            do head -c 8M /dev/urandom >$it; done; head -c 8M /dev/zero >zeros; fallocate -l 2M reserved
            head -c 1M /dev/urandom >one; head -c 1M /dev/urandom >two";
        sh(&dir, fill, "");
        let (home, copy) = (dir.join("disk/home"), dir.join("copy"));
        let mut source = Directory::new(&home, None);
        source.follow_writes(&home).unwrap();
        for place in ["1", "2"] {
            source.copy_into(Stream::EarlyPass, &copy).unwrap();
            sh(&dir, CHANGES, place);
        }
        let before = bytes_read();
        source.copy_into(Stream::LastPass, &copy).unwrap();
        let read_mib = (bytes_read() - before) >> 20;
        sh(&dir, "diff -r disk/home copy", "");
        assert!(read_mib < 20, "{read_mib} of 84 MiB");
    }
}
