//! A seeded property test for code that handles the trees of containers.
//!
//! Each seed gives a tree with deep and wide directories, odd names, links that lead outside,
//! FIFOs, sockets and huge holes. With odd seeds a thread changes it all the time. The operation
//! must end, on a small stack, and must neither change nor copy what is outside.
//! `QUELEA_TREES=100..200` selects the seeds.

mod generate;

use std::ffi::OsString;
use std::fmt::Debug;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use self::generate::Generator;

const SEEDS: &str = "0..8";
const STACK_BYTES: usize = 192 << 10;
const TIMEOUT: Duration = Duration::from_secs(100);
/// The length of the file outside, which no other has.
const SECRET_BYTES: usize = 31_337;

/// The input of one operation.
pub struct Case {
    /// The hostile tree: `data`, the only entry of `home`.
    pub tree: PathBuf,
    pub home: PathBuf,
    /// An empty directory for results.
    pub spare: PathBuf,
    /// Whether the tree is at rest.
    pub is_still: bool,
    seed: u64,
    outside: PathBuf,
}

impl Case {
    /// An operation may fail only while the tree changes.
    #[track_caller]
    pub fn expect<T, E: Debug>(&self, result: Result<T, E>) -> Option<T> {
        if self.is_still { Some(result.unwrap()) } else { result.ok() }
    }

    /// Makes some of the changes that a running container could.
    pub fn change(&self) {
        let mut generator = Generator::new(!self.seed, &self.tree, &self.outside, 1 << 20);
        (0..300).for_each(|_| generator.change());
    }

    /// Compares a copy of a tree at rest, with all metadata.
    #[track_caller]
    pub fn assert_copy(&self, copy: &Path) {
        if self.is_still {
            assert_same(&listing(&self.tree), &listing(copy));
        }
    }

    /// Compares only names, modes and contents, without FIFOs.
    #[track_caller]
    pub fn assert_same_files(&self, copy: &Path) {
        let plain = |dir| {
            let items = listing(dir).into_iter().filter(|item| item.content != "fifo");
            Vec::from_iter(items.map(|item| (item.depth, item.name, item.mode, item.content)))
        };
        if self.is_still {
            assert_same(&plain(&self.tree), &plain(copy));
        }
    }
}

#[track_caller]
fn assert_same<T: Debug + PartialEq>(expected: &[T], found: &[T]) {
    assert_eq!(expected.iter().zip(found).find(|(one, other)| one != other), None);
    assert_eq!(expected.len(), found.len());
}

/// Runs an operation on the tree of each seed.
pub fn check(name: &str, operation: fn(&Case)) {
    check_with_holes(name, 1 << 40, operation);
}

/// [`check`] with holes of another size.
pub fn check_with_holes(name: &str, hole_bytes: u64, operation: fn(&Case)) {
    // The trees have files that their owner may not read.
    skip::unless_root();
    let seeds = std::env::var("QUELEA_TREES").unwrap_or_else(|_| SEEDS.into());
    let (start, end) = seeds.split_once("..").unwrap();
    for seed in start.parse::<u64>().unwrap()..end.parse().unwrap() {
        eprintln!("to replay: QUELEA_TREES={seed}..{}", seed + 1);
        let top = if seed % 8 < 6 { memory_dir(name) } else { crate::temp_dir(name) };
        let [home, tree, spare, outside] =
            ["home", "home/data", "spare", "outside"].map(|name| top.join(name));
        for dir in [&tree, &spare, &outside.join("a")] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(outside.join("b"), vec![1; SECRET_BYTES]).unwrap();
        let state = || {
            let seen = ["", "a", "b"].map(|name| outside.join(name).metadata().unwrap());
            (seen.map(|own| (own.ctime(), own.ctime_nsec())), listing(&outside), names(&top))
        };
        let before = state();
        let mut generator = Generator::new(seed, &tree, &outside, hole_bytes);
        generator.populate();
        let is_still = seed % 2 == 0;
        let case =
            Case { tree, home, spare: spare.clone(), is_still, seed, outside: outside.clone() };
        let ((stop, stopped), (end, ended)) = (mpsc::channel::<()>(), mpsc::channel());
        let writer = std::thread::spawn(move || {
            while !is_still && stopped.try_recv() == Err(TryRecvError::Empty) {
                generator.change();
            }
        });
        let run = move || {
            operation(&case);
            end.send(())
        };
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).unwrap();
        assert_eq!(ended.recv_timeout(TIMEOUT), Ok(()), "seed {seed} fails or hangs");
        drop(stop);
        writer.join().unwrap();
        assert_eq!(state(), before, "seed {seed} changes files outside");
        let secret = content(&outside.join("b"));
        assert!(listing(&spare).iter().all(|item| item.content != secret), "seed {seed} leaks");
        crate::run("rm", &["-rf", top.to_str().unwrap()]);
    }
}

/// Like [`crate::temp_dir`], on a tmpfs.
#[must_use]
pub fn memory_dir(name: &str) -> PathBuf {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos();
    let dir = PathBuf::from(format!("/dev/shm/quelea-{name}-{now}"));
    fs::create_dir(&dir).unwrap();
    dir
}

/// A short path for an open directory, however deep it is.
#[must_use]
pub fn path_of(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

/// Opens the innermost of so many nested directories, and creates those that are missing.
pub fn nest(top: &Path, name: &str, depth: usize) -> File {
    (0..depth).fold(File::open(top).unwrap(), |dir, _| {
        let _ = rustix::fs::mkdirat(&dir, name, 0o755.into());
        File::open(path_of(&dir).join(name)).unwrap()
    })
}

/// One entry of a [`listing`].
#[derive(Debug, PartialEq, Eq)]
pub struct Item {
    pub depth: usize,
    pub name: OsString,
    pub mode: u32,
    pub owner: (u32, u32),
    /// The type, with a link's target or a hash of a file's data.
    pub content: String,
    links: u64,
    modified: Option<(i64, i64)>,
    attribute: [u8; 8],
}

/// Describes a tree at rest without its sockets. It shares no code with the walker that it checks.
#[must_use]
pub fn listing(top: &Path) -> Vec<Item> {
    let (mut dir, mut pending, mut all) = (File::open(top).unwrap(), vec![names(top)], Vec::new());
    while let Some(level) = pending.last_mut() {
        let Some(name) = level.pop() else {
            pending.pop();
            dir = File::open(path_of(&dir).join("..")).unwrap();
            continue;
        };
        let path = path_of(&dir).join(&name);
        let (seen, mut attribute) = (path.symlink_metadata().unwrap(), [0; 8]);
        let _ = rustix::fs::lgetxattr(&path, generate::ATTRIBUTE, &mut attribute);
        let content = match seen.file_type() {
            kind if kind.is_socket() => continue,
            kind if kind.is_file() => content(&path),
            kind if kind.is_symlink() => format!("{:?}", fs::read_link(&path).unwrap()),
            kind => if kind.is_dir() { "directory" } else { "fifo" }.into(),
        };
        let modified = (!seen.is_symlink()).then(|| (seen.mtime(), seen.mtime_nsec()));
        let (depth, mode, owner) = (pending.len(), seen.mode(), (seen.uid(), seen.gid()));
        let links = if seen.is_file() { seen.nlink() } else { 0 };
        all.push(Item { depth, name, mode, owner, content, links, modified, attribute });
        if seen.is_dir() {
            pending.push(names(&path));
            dir = File::open(path).unwrap();
        }
    }
    all
}

fn names(dir: &Path) -> Vec<OsString> {
    let mut names = Vec::from_iter(fs::read_dir(dir).unwrap().map(|own| own.unwrap().file_name()));
    names.sort();
    names
}

fn content(path: &Path) -> String {
    let (file, mut hasher, mut offset) = (File::open(path).unwrap(), DefaultHasher::new(), 0);
    while let Ok(start) = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(offset)) {
        let mut page = [0; 4096];
        offset = start + file.read_at(&mut page, start).unwrap() as u64;
        if page != [0; 4096] {
            (start, page).hash(&mut hasher);
        }
    }
    format!("{} bytes, {:x}", file.metadata().unwrap().len(), hasher.finish())
}
