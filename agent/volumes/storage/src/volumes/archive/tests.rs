//! Exports and imports, checked against GNU tar.

use std::fs;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::PathBuf;
use std::process::Command;

use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use tar::EntryType;

use super::write::new_header;
use super::*;
use crate::volumes;
use crate::volumes::mark::{Mark, Places, State};
use crate::volumes::named::tests::{MIB, dir, owner, polling, volume};
use crate::volumes::transfer_tests::listing;

/// A state directory with an empty volume.
fn node(name: &str) -> PathBuf {
    skip::unless_root();
    let state = scratch::temp_dir(name);
    volumes::create(&state, &owner(), 1, &volume(0), &[], &polling()).unwrap();
    state
}

fn load(state: &Path, tar: &[u8], size_bytes: u64) -> Result<Mark, ImportError> {
    let staging = volumes::StagingDir::new(state, vec![volume(size_bytes)], &polling())?;
    unpack_into(staging.dir(), "pg", staging.limit_of("pg"), &mut &*tar)?;
    Ok(staging.install(&owner(), 1001)?)
}

/// Creates a tree with one of everything in `parent/pg`.
fn sample(parent: &Path) -> PathBuf {
    let root = parent.join("pg");
    let deep = root.join("d".repeat(120)).join("é\n".repeat(40));
    fs::create_dir_all(&deep).unwrap();
    fs::write(deep.join("far"), "a long name").unwrap();
    fs::hard_link(deep.join("far"), root.join("near")).unwrap();
    symlink(deep.join("far"), root.join("long link")).unwrap();
    symlink("../../etc", root.join("out")).unwrap();
    fs::write(root.join(".hidden"), vec![7; CHUNK_BYTES + 513]).unwrap();
    fs::write(root.join("empty"), "").unwrap();
    fs::create_dir(root.join("no files")).unwrap();
    rustix::fs::mknodat(CWD, root.join("fifo"), FileType::Fifo, Mode::empty(), 0).unwrap();
    // More regions than a GNU header has room for, and a hole at the end.
    let sparse = fs::File::create(root.join("sparse")).unwrap();
    for region in 1..30 {
        sparse.write_all_at(b"data", region << 16).unwrap();
    }
    sparse.set_len(4 * MIB).unwrap();
    for (name, mode) in [("", 0o2750), ("near", 0o4711), ("fifo", 0o666), ("no files", 0o500)] {
        lchown(root.join(name), Some(999), Some(65_535)).unwrap();
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    lchown(root.join("out"), Some(70), Some(71)).unwrap();
    rustix::fs::setxattr(root.join("empty"), "user.a=b", b"x\n\0y", XattrFlags::empty()).unwrap();
    root
}

/// All that an archive with precise times preserves of `parent/pg`.
fn contents(parent: &Path) -> Vec<String> {
    let file = fs::File::open(parent.join("pg/empty")).unwrap();
    let hidden = fs::read(parent.join("pg/.hidden")).unwrap().len();
    let mut all = listing(parent);
    all.push(format!("{:?} {hidden}", fstree::attributes(file.as_fd()).unwrap()));
    all
}

fn gnu_tar(dir: &Path, args: &[&str]) -> Vec<u8> {
    let output = Command::new("tar").arg("-C").arg(dir).args(args).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    output.stdout
}

/// Type, path, and the link's target or the file's data.
type RawMember<'a> = (EntryType, &'a str, &'a str);

fn archive(members: &[RawMember<'_>]) -> Vec<u8> {
    let mut tar = Vec::new();
    for (kind, path, text) in members {
        let is_link = matches!(kind, EntryType::Link | EntryType::Symlink);
        let (link, data) = if is_link { (*text, "") } else { ("", *text) };
        let mut header = new_header(*kind, path.as_bytes(), link.as_bytes());
        header.set_size(data.len() as u64);
        header.set_mode(0o755);
        header.set_cksum();
        tar.extend(header.as_bytes().iter().chain(data.as_bytes()));
        tar.resize(tar.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    tar.extend([0; 2 * BLOCK_BYTES]);
    tar
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Imports a tar that must be refused, and checks that nothing has changed.
#[track_caller]
fn refusal(state: &Path, tar: &[u8], size_bytes: u64) -> ImportError {
    let seen = || (volumes::list(state), volumes::list_retained(state), listing(&dir(state)));
    let before = seen();
    let error = load(state, tar, size_bytes).unwrap_err();
    assert_eq!(seen(), before, "{error}");
    let staged = fs::read_dir(state.join("volumes/.importing"));
    assert_eq!(staged.into_iter().flatten().count(), 0, "{error}");
    error
}

#[test]
fn an_export_comes_back_unchanged_by_import_and_by_gnu_tar() {
    let (source, state) = (scratch::temp_dir("tar-source"), node("tar-round"));
    let root = sample(&source);
    let old = fs::File::open(root.join("empty")).unwrap();
    old.set_modified(std::time::UNIX_EPOCH + std::time::Duration::new(5, 1)).unwrap();
    let expected = contents(&source);
    let socket = std::os::unix::net::UnixListener::bind(source.join("socket")).unwrap();
    let mut tar = Vec::new();
    export(&root, None, &mut tar).unwrap();
    // The sparse file is larger than the volume.
    load(&state, &tar, MIB).unwrap();
    assert_eq!(contents(dir(&state).parent().unwrap()), expected);

    let unpacked = state.join("by-tar");
    fs::create_dir_all(unpacked.join("pg")).unwrap();
    fs::write(state.join("pg.tar"), tar).unwrap();
    let file = state.join("pg.tar").display().to_string();
    gnu_tar(&unpacked.join("pg"), &["-xpf", &file, "--xattrs", "--numeric-owner"]);
    assert_eq!(contents(&unpacked), expected);

    let mut with_socket = Vec::new();
    export(&source, None, &mut with_socket).unwrap();
    load(&state, &with_socket, 0).unwrap();
    assert!(!dir(&state).join("socket").exists());
    export(&root.join("out"), None, &mut io::sink()).expect_err("a symlink in place of the volume");
    drop(socket);
    for dir in [source, state] {
        fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn all_formats_of_gnu_tar_are_imported() {
    let (source, state) = (scratch::temp_dir("tar-source"), node("tar-formats"));
    let root = sample(&source);
    let home = Places::of(&state, &owner()).home();
    for version in ["0.0", "0.1", "1.0"] {
        let sparse = format!("--sparse-version={version}");
        let tar = gnu_tar(&root, &["-c", "--format=posix", "--xattrs", "-S", &sparse, "."]);
        load(&state, &tar, MIB).unwrap();
        assert_eq!(contents(&home), contents(&source), "{version}");
    }
    // These have whole seconds, and no extended attributes.
    let coarse = |dir: &Path| -> Vec<String> {
        listing(dir).iter().map(|line| line.rsplit_once('.').unwrap().0.to_owned()).collect()
    };
    for (args, is_sparse) in [("-c", false), ("-cS", true), ("-cz", false)] {
        load(&state, &gnu_tar(&root, &[args, "--format=gnu", "."]), 0).unwrap();
        assert_eq!(coarse(&home), coarse(&source), "{args}");
        let blocks = fs::metadata(dir(&state).join("sparse")).unwrap().blocks();
        assert_eq!(blocks * 512 < MIB, is_sparse, "{args}");
    }
    for dir in [source, state] {
        fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn unlisted_directories_are_created_and_later_entries_replace_earlier_ones() {
    use EntryType::{Directory, Link, Regular, Symlink, XGlobalHeader};

    let state = node("tar-order");
    fs::write(state.join("beside"), "untouched").unwrap();
    let beside = state.join("beside").display().to_string();
    let tar = archive(&[
        (XGlobalHeader, "pax_global_header", "13 comment=x\n"),
        (Regular, "a//b/./file", "rows"),
        (Link, "a/b/file", "a/b/file"),
        (Symlink, "link", &beside),
        (Regular, "link", "a file now"),
        (Directory, "dir/", ""),
        (Regular, "dir/inner", ""),
        (Symlink, "dir", "a"),
    ]);
    load(&state, &tar, 0).unwrap();
    let read = |path: &str| fs::read_to_string(dir(&state).join(path)).unwrap();
    assert_eq!(
        [read("dir/b/file"), read("link"), read(&beside)],
        ["rows", "a file now", "untouched"]
    );
    let mode = |path: &str| fs::metadata(dir(&state).join(path)).unwrap().mode() & 0o7777;
    assert_eq!((mode(""), mode("a/b")), (0o1777, 0o755));
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn entries_that_leave_the_volume_or_do_not_belong_in_one_are_refused() {
    use EntryType::{Block, Char, Directory, Link, Regular, Symlink, XHeader};

    let state = node("tar-entries");
    fs::write(dir(&state).join("rows"), "current").unwrap();
    let outside = state.join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "untouched").unwrap();
    let (out, file) = (outside.to_str().unwrap(), outside.join("file").display().to_string());
    let mut deep = Vec::new();
    pax::put(&mut deep, b"path", "d/".repeat(140_000).as_bytes());
    let deep = String::from_utf8(deep).unwrap();
    let cases: [(&[RawMember<'_>], &str); 17] = [
        (&[(Regular, "../.files.json", "x")], "is outside the volume"),
        (&[(Regular, "a/../../x", "x")], "is outside the volume"),
        (&[(Regular, &file, "x")], "is outside the volume"),
        (&[(XHeader, "x", "13 path=../x\n"), (Regular, "x", "x")], "is outside the volume"),
        (&[(Symlink, "l", out), (Regular, "l/file", "x")], "is below a symlink"),
        (&[(Symlink, "l", ".."), (Directory, "l/new/dir/", "")], "is below a symlink"),
        (&[(Symlink, ".", out)], "names the volume itself"),
        (&[(Link, "h", &file)], "is a hard link to"),
        (&[(Link, "h", "../../../../outside/file")], "is a hard link to"),
        (&[(Symlink, "l", out), (Link, "h", "l/file")], "is a hard link to"),
        (&[(Link, "h", "h")], "is a hard link to"),
        (&[(Char, "null", "")], "is a device node"),
        (&[(Block, "disk", "")], "is a device node"),
        (&[(EntryType::new(b'M'), "part", "")], "unsupported type 'M'"),
        (&[(XHeader, "x", "13 uid=65536\n"), (Regular, "x", "")], "belongs to 65536:0"),
        (&[(XHeader, "x", "18 gid=4294967296\n"), (Regular, "x", "")], "to 0:4294967296"),
        (&[(XHeader, "x", &deep), (Directory, "d", "")], "its path exceeds 256 KiB"),
    ];
    let before = listing(&outside);
    for (members, words) in cases {
        let tar = archive(&[&[(Regular, "first", "fine")], members].concat());
        let refusal = refusal(&state, &tar, 0).to_string();
        assert!(refusal.contains(words), "{members:?}: {refusal}");
        assert_eq!(listing(&outside), before, "{members:?}");
    }
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn a_truncated_or_corrupt_stream_is_refused() {
    use EntryType::{Regular, XHeader};

    let state = node("tar-stream");
    fs::write(dir(&state).join("rows"), "current").unwrap();
    let tar = archive(&[(Regular, "a", "one"), (XHeader, "x", "10 path=b\n"), (Regular, "x", "2")]);
    for len in (0..tar.len() - BLOCK_BYTES).step_by(128) {
        assert!(matches!(refusal(&state, &tar[..len], 0), ImportError::Truncated), "{len}");
    }
    let mut packed = gzip(&tar);
    assert!(matches!(refusal(&state, &packed[..packed.len() - 1], 0), ImportError::Truncated));
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    assert!(matches!(refusal(&state, &packed, 0), ImportError::Stream(_)));
    assert!(matches!(refusal(&state, &[b'x'; 2000], 0), ImportError::NotTar));

    let mut flipped = tar.clone();
    flipped[2 * BLOCK_BYTES] ^= 1;
    let sparse = "21 GNU.sparse.size=1\n22 GNU.sparse.map=0,2\n";
    for corrupt in [
        flipped,
        tar.repeat(2),
        archive(&[(XHeader, "x", "99 path=b\n"), (Regular, "x", "")]),
        archive(&[(XHeader, "x", "10 path=b\n")]),
        archive(&[(XHeader, "x", sparse), (Regular, "x", "12")]),
        archive(&[(EntryType::GNULongName, "x", &"n".repeat(2 << 20)), (Regular, "x", "")]),
    ] {
        assert!(matches!(refusal(&state, &corrupt, 0), ImportError::Corrupt { .. }));
    }
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn files_that_exceed_the_size_or_the_disk_are_refused() {
    if !rustix::process::geteuid().is_root() {
        return skip::because("files_that_exceed_the_size_or_the_disk_are_refused", "needs root");
    }
    let disk = scratch::Xfs::new("tar-full");
    let state = &disk.dir;
    volumes::create(state, &owner(), 1, &volume(0), &[], &polling()).unwrap();
    fs::write(dir(state).join("rows"), "current").unwrap();
    let tar = archive(&[(EntryType::Regular, "zeros", &"\0".repeat(8 << 20))]);
    let too_large = refusal(state, &tar, 4 * MIB).to_string();
    assert!(too_large.contains("more than the volume's size of 4Mi"), "{too_large}");

    let filler = fs::File::create(state.join("filler")).unwrap();
    let room = crate::disk::file_system(state).unwrap();
    let bytes = room.free_bytes - imagefs::Limits::reserve_of(room.bytes) - 4 * MIB;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
    assert!(matches!(refusal(state, &tar, 0), ImportError::NoSpace(_)));
    filler.set_len(0).unwrap();
    load(state, &tar, 8 * MIB).unwrap();
}

#[test]
fn replaced_files_are_kept() {
    let state = node("tar-replace");
    let load = |text| load(&state, &archive(&[(EntryType::Regular, "rows", text)]), MIB).unwrap();
    load("first");
    assert!(volumes::list_retained(&state).is_empty(), "an empty volume is not worth keeping");
    let mark = load("second");
    assert_eq!((mark.epoch, mark.bytes), (1001, MIB));
    assert_eq!(volumes::list(&state)[0].mark, mark);
    assert_eq!(fs::read_to_string(dir(&state).join("rows")).unwrap(), "second");
    let [kept] = &volumes::list_retained(&state)[..] else { panic!("one old copy") };
    assert!(matches!(kept.mark.state, State::Superseded { .. }));
    assert_eq!(fs::read_to_string(kept.dir.join("pg/rows")).unwrap(), "first");
    fs::remove_dir_all(state).unwrap();
}
