//! Does to a directory what a hostile container could. It follows no link itself.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, RenameFlags, XattrFlags};

use super::{nest, path_of};

pub(super) const ATTRIBUTE: &str = "user.note";
/// They are few, so that they collide with each other and with the names outside.
const NAMES: [&[u8]; 8] =
    [b"a", b"b", b"d", b"...", b".files.json", b"-\n\x1b[2J \\", b"\xff\xfe", &[b'n'; 255]];
const DIRS_MAX: usize = 24;

pub(super) struct Generator {
    random: DefaultHasher,
    /// Some directories of the tree, with the root first.
    dirs: Vec<File>,
    outside: PathBuf,
    hole_bytes: u64,
}

impl Generator {
    pub(super) fn new(seed: u64, tree: &Path, outside: &Path, hole_bytes: u64) -> Self {
        let mut random = DefaultHasher::new();
        random.write_u64(seed);
        Self { random, dirs: vec![File::open(tree).unwrap()], outside: outside.into(), hole_bytes }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.write_u8(0);
        self.random.finish() as usize % end
    }

    fn dir(&mut self) -> PathBuf {
        let at = self.below(self.dirs.len());
        path_of(&self.dirs[at])
    }

    fn path(&mut self) -> PathBuf {
        self.dir().join(OsStr::from_bytes(NAMES[self.below(NAMES.len())]))
    }

    pub(super) fn populate(&mut self) {
        let long = "n".repeat(255);
        for (name, least) in [("d", 20), ("a", 20), (&long, 17), ("b", 60), ("d", 400)] {
            let (top, depth) = (self.dir(), least + self.below(least));
            self.dirs.extend([depth / 2, depth].map(|depth| nest(&top, name, depth)));
        }
        let wide = self.dir();
        for n in 0..self.below(400) {
            rustix::fs::mkfifoat(CWD, wide.join(n.to_string()), Mode::RWXU).unwrap();
        }
        (0..300).for_each(|_| self.change());
    }

    /// Many changes do not apply to what is there, and fail.
    pub(super) fn change(&mut self) {
        let _ = self.try_change();
    }

    fn try_change(&mut self) -> io::Result<()> {
        let (path, other, number) = (self.path(), self.path(), self.below(1 << 18));
        let open = |flags| {
            let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            rustix::fs::open(&path, flags, Mode::RWXU).map(File::from)
        };
        let file = || open(OFlags::RDWR | OFlags::CREATE);
        match self.below(16) {
            0 | 1 => {
                let _ = fs::create_dir(&path);
                self.dirs.truncate(DIRS_MAX);
                self.dirs.push(open(OFlags::DIRECTORY)?);
            }
            2 | 3 => file()?.write_all_at(&number.to_le_bytes(), number as u64)?,
            4 => file()?.write_all_at(b"far", self.hole_bytes)?,
            5 => {
                [number as u64, self.hole_bytes].iter().try_for_each(|len| file()?.set_len(*len))?
            }
            6 => symlink(self.outside.join(["", "a", "b", "new"][number % 4]), &path)?,
            7 => symlink([".", "..", "a", "../../outside"][number % 4], &path)?,
            8 => fs::hard_link(other, &path)?,
            9 => {
                let kind = [FileType::Fifo, FileType::Socket][number % 2];
                rustix::fs::mknodat(CWD, &path, kind, Mode::RWXU, 0)?;
            }
            10 => {
                let own = open(OFlags::RDONLY)?;
                rustix::fs::fchmod(&own, (number as u32 & 0o1777).into())?;
                rustix::fs::fsetxattr(own, ATTRIBUTE, &number.to_le_bytes(), XattrFlags::empty())?;
            }
            11 => lchown(&path, Some(number as u32 % 999), Some(70))?,
            12 => fs::remove_file(&path)?,
            13 => fs::rename(other, &path)?,
            _ => rustix::fs::renameat_with(CWD, other, CWD, &path, RenameFlags::EXCHANGE)?,
        }
        Ok(())
    }
}
