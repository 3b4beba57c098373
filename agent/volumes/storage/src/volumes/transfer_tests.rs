//! Tests of incremental copies between two directories.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::receive::receive;
use super::send::{PassSummary, Sender};

/// A comparable listing of a tree.
pub(super) fn listing(dir: &Path) -> Vec<String> {
    let mut all = Vec::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(at) = todo.pop() {
        for entry in fs::read_dir(&at).unwrap().flatten() {
            let (path, meta) = (entry.path(), fs::symlink_metadata(entry.path()).unwrap());
            let name = path.strip_prefix(dir).unwrap().display().to_string();
            if name.starts_with('.') {
                continue;
            }
            let what = match meta.file_type() {
                kind if kind.is_dir() => {
                    todo.push(path);
                    "dir".to_owned()
                }
                kind if kind.is_symlink() => {
                    format!("-> {}", fs::read_link(&path).unwrap().display())
                }
                kind if kind.is_file() => {
                    let bytes = fs::read(&path).unwrap();
                    let sum = ring::digest::digest(&ring::digest::SHA256, &bytes);
                    format!(
                        "{} bytes {:02x?} {} names",
                        bytes.len(),
                        &sum.as_ref()[..8],
                        meta.nlink()
                    )
                }
                _ => "other".to_owned(),
            };
            let (s, n) = (meta.mtime(), meta.mtime_nsec());
            all.push(format!(
                "{name} {what} {:o} {}:{} {s}.{n}",
                meta.mode(),
                meta.uid(),
                meta.gid()
            ));
        }
    }
    all.sort();
    all
}

fn pass(sender: &mut Sender, from: &Path, to: &Path) -> PassSummary {
    let mut bytes = Vec::new();
    let mut give = |piece: Vec<u8>| {
        bytes.extend(piece);
        Ok(())
    };
    let passed = sender.pass(from, true, &mut give).unwrap();
    receive(to, bytes.as_slice()).unwrap();
    assert_eq!(listing(from), listing(to));
    passed
}

#[test]
fn later_passes_send_only_changes() {
    skip::unless_root();
    let root = scratch::temp_dir("copy");
    let (from, to) = (root.join("from"), root.join("to"));
    let data = from.join("data");
    fs::create_dir_all(data.join("base/1")).unwrap();
    fs::create_dir_all(&to).unwrap();
    fs::write(from.join(".files.json"), "the node's own").unwrap();
    let big: Vec<u8> =
        (0..1_000_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fs::write(data.join("base/1/big"), &big).unwrap();
    fs::write(data.join("empty"), "").unwrap();
    fs::write(data.join("twice"), "one file").unwrap();
    fs::hard_link(data.join("twice"), data.join("again")).unwrap();
    symlink("base/../../../etc/passwd", data.join("out")).unwrap();
    let hole = fs::File::create(data.join("hole")).unwrap();
    hole.set_len(40 << 20).unwrap();
    chown(data.join("base"), Some(999), Some(70)).unwrap();
    fs::set_permissions(data.join("base/1"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::set_permissions(data.join("twice"), fs::Permissions::from_mode(0o4711)).unwrap();

    let mut sender = Sender::default();
    let first = pass(&mut sender, &from, &to);
    assert!(first.bytes < 1_200_000 && first.bytes >= 1_000_000, "no holes are sent: {first:?}");
    assert!(fs::metadata(to.join("data/hole")).unwrap().blocks() < 100, "it stays a hole");
    assert!(!to.join(".files.json").exists());
    assert_eq!(pass(&mut sender, &from, &to).bytes, "one file".len() as u64, "a file of two names");

    // A program goes on: a page here, a file there; names change hands.
    use std::os::unix::fs::FileExt as _;

    let file = fs::File::options().write(true).open(data.join("base/1/big")).unwrap();
    file.write_all_at(b"a page", 500_000).unwrap();
    fs::remove_file(data.join("again")).unwrap();
    fs::write(data.join("again"), "another file").unwrap();
    fs::remove_file(data.join("empty")).unwrap();
    fs::create_dir(data.join("empty")).unwrap();
    fs::write(data.join("empty/inside"), "x").unwrap();
    fs::remove_file(data.join("out")).unwrap();
    hole.set_len(10).unwrap();
    let second = pass(&mut sender, &from, &to);
    assert!(second.bytes < 3 * 65_536, "a block of the big file and little else: {second:?}");
    fs::remove_dir_all(data.join("base")).unwrap();
    hole.set_len(1 << 20).unwrap();
    fs::rename(data.join("empty"), data.join("full")).unwrap();
    pass(&mut sender, &from, &to);
    fs::remove_dir_all(&root).unwrap();
}

/// The sender may be a compromised node, so it must not be able to write outside the given
/// directory.
#[test]
fn received_paths_cannot_leave_the_directory() {
    use super::wire::{Control, Entry, Frame, Kind, put};

    let root = scratch::temp_dir("stay");
    let to = root.join("to");
    fs::create_dir_all(to.join("data")).unwrap();
    symlink("../..", to.join("data/up")).unwrap();
    for path in
        ["../out", "data/../../out", "data/up/out", "/out", ".files.json", "./.files.json", ".", ""]
    {
        let entry = Entry {
            path: path.as_bytes().to_vec(),
            kind: Kind::File { bytes: 0, fresh: true },
            mode: 0o644,
            uid: 0,
            gid: 0,
            modified: (0, 0),
            attributes: Vec::new(),
        };
        let mut bytes = Vec::new();
        put(&mut bytes, &Frame::Control(Control::Entry(entry))).unwrap();
        put(&mut bytes, &Frame::Control(Control::End)).unwrap();
        assert!(receive(&to, bytes.as_slice()).is_err(), "{path}");
        let mut bytes = Vec::new();
        put(&mut bytes, &Frame::Control(Control::Gone { path: path.as_bytes().to_vec() })).unwrap();
        put(&mut bytes, &Frame::Control(Control::End)).unwrap();
        assert!(receive(&to, bytes.as_slice()).is_err(), "{path}");
    }
    assert!(receive(&to, &[0, 0, 0, 1, 9][..]).is_err() && receive(&to, &[255; 9][..]).is_err());
    assert_eq!(fs::read_dir(&root).unwrap().count(), 1);
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    fs::remove_dir_all(&root).unwrap();
}

#[test]
fn names_that_come_go_and_change_their_kind_stay_in_step() {
    let root = scratch::temp_dir("churn");
    let (from, to, mut sender) = (root.join("from"), root.join("to"), Sender::default());
    [from.join("data"), to.clone()].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
    // A sync of the whole disk for each pass would take long.
    sender.prepare_last_pass(false);
    for step in 0..1500_u64 {
        let [a, b, c, d, verb, ..] = sched::hash::stable(&[&step.to_le_bytes()]).to_le_bytes();
        let path = |top: u8, sub: u8| {
            from.join(match sub % 5 {
                0 => format!("data/{}", top % 4),
                sub => format!("data/{}/{sub}", top % 4),
            })
        };
        let (one, other) = (path(a, b), path(c, d));
        // Many steps do not fit what is there.
        let _ = match verb % 5 {
            0 => fs::create_dir_all(one),
            1 | 2 => fs::write(one, step.to_string()),
            3 => fs::rename(one, other),
            _ => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        };
        if step % 10 == 0 {
            pass(&mut sender, &from, &to);
        }
    }
    fs::remove_dir_all(&root).unwrap();
}

/// Writes 8 MiB with one call, which stalls at a missing page of its buffer for four seconds.
const SLOW_WRITER: &str = "import ctypes, fcntl, mmap, os, platform, struct, sys, threading
USERFAULTFD = {'x86_64': 323, 'aarch64': 282}[platform.machine()]
UFFDIO_API, UFFDIO_REGISTER = 0xc018aa3f, 0xc020aa00
pages = mmap.mmap(-1, 8 << 20, mmap.MAP_PRIVATE)
pages[:4 << 20] = b'x' * (4 << 20)
start = ctypes.addressof(ctypes.c_char.from_buffer(pages))
faults = ctypes.CDLL(None).syscall(USERFAULTFD, 0)
fcntl.ioctl(faults, UFFDIO_API, struct.pack('3Q', 0xaa, 0, 0))
fcntl.ioctl(faults, UFFDIO_REGISTER, struct.pack('4Q', start + (6 << 20), 2 << 20, 1, 0))
threading.Timer(4, os.close, [faults]).start()
os.write(os.open(sys.argv[1], os.O_WRONLY), pages)";

#[test]
fn a_write_that_outlasts_a_pass_arrives_whole() {
    skip::unless_root();
    skip::unless_installed(&["python3"]);
    let root = scratch::temp_dir("long-write");
    let (from, to, mut sender) = (root.join("from"), root.join("to"), Sender::default());
    [from.join("data"), to.clone()].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
    let file = from.join("data/dump");
    fs::write(&file, "").unwrap();
    let mut writer = Command::new("python3").args(["-c", SLOW_WRITER]).arg(&file).spawn().unwrap();
    while fs::metadata(&file).unwrap().len() == 0 && writer.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(10));
    }
    // Files that changed within the last two seconds are read again in any case.
    std::thread::sleep(Duration::from_millis(2100));
    // A sync of the whole disk could outlast the write.
    sender.prepare_last_pass(false);
    let mut bytes = Vec::new();
    let mut keep = |piece: Vec<u8>| {
        bytes.extend(piece);
        Ok(())
    };
    sender.pass(&from, false, &mut keep).unwrap();
    receive(&to, bytes.as_slice()).unwrap();
    assert!(writer.wait().unwrap().success());
    pass(&mut sender, &from, &to);
    fs::remove_dir_all(&root).unwrap();
}
