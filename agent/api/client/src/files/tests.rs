//! Tests of both ends of `quelea pod cp`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use super::*;

#[test]
fn files_arrive_where_docker_cp_puts_them() {
    let dir = scratch::temp_dir("cp");
    fs::create_dir_all(dir.join("a/sub")).unwrap();
    fs::create_dir(dir.join("there")).unwrap();
    fs::write(dir.join("a/sub/f"), "text").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", dir.join("a/link")).unwrap();
    for (from, to, result) in [
        ("a/sub/f", "there", "there/f"),
        ("a/sub/f", "renamed", "renamed"),
        ("a", "there", "there/a/sub/f"),
        ("a/", "new", "new/sub/f"),
        ("a/.", "there", "there/sub/f"),
    ] {
        let (from, mut tar) = (dir.join(from), Vec::new());
        pack(&from, &mut tar).unwrap();
        unpack(&tar[..], &dir.join(to), Side::Operator(top_name(&from))).unwrap();
        assert_eq!(fs::read(dir.join(result)).unwrap(), b"text", "{result}");
    }
    assert!(dir.join("new/link").is_symlink());
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_container_cannot_write_outside_the_destination() {
    let dir = scratch::temp_dir("cp-hostile");
    let names: [&[&str]; 4] =
        [&["other"], &["a/", "b"], &["a/", "a/up@", "a/up/escaped"], &["a/", "a/../escaped"]];
    for entries in names {
        let mut tar = tar::Builder::new(Vec::new());
        for name in entries {
            let mut header = tar::Header::new_gnu();
            let path = name.trim_end_matches('@').as_bytes();
            header.as_old_mut().name[..path.len()].copy_from_slice(path);
            header.set_size(0);
            header.set_mode(0o755);
            if name.ends_with('/') {
                header.set_entry_type(tar::EntryType::Directory);
            } else if name.ends_with('@') {
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_link_name("..").unwrap();
            }
            header.set_cksum();
            tar.append(&header, io::empty()).unwrap();
        }
        let error =
            unpack(&tar.into_inner().unwrap()[..], &dir, Side::Operator("a".as_ref())).unwrap_err();
        assert!(error.to_string().contains("unexpected entry"), "{entries:?}: {error}");
        assert!(fs::read_dir(&dir).unwrap().all(|entry| entry.unwrap().file_name() == "a"));
    }
    fs::remove_dir_all(dir).unwrap();
}

fn packed(from: &Path) -> Vec<u8> {
    let mut tar = Vec::new();
    pack(from, &mut tar).unwrap();
    tar
}

fn sides(name: &str) -> [Side<'_>; 2] {
    [Side::Operator(name.as_ref()), Side::Container]
}

#[test]
fn no_link_of_an_earlier_copy_is_followed() {
    let dir = scratch::temp_dir("cp-twice");
    let (source, outside, to) = (dir.join("a"), dir.join("outside"), dir.join("to"));
    for tree in [source.join("b"), outside.join("b")] {
        fs::create_dir_all(&tree).unwrap();
        fs::write(tree.join("f"), tree.as_os_str().as_bytes()).unwrap();
    }
    let before = scratch::trees::listing(&outside);
    for target in ["", "b", "b/f", "missing"].map(|name| outside.join(name)) {
        for (from, link) in [("", "a"), ("", "a/b"), ("", "a/b/f"), ("b/f", "f")] {
            let tar = packed(&source.join(from));
            let [operator, container] = sides(&link[..1]);
            for (side, named) in [(operator, ""), (container, ""), (operator, link)] {
                fs::create_dir_all(to.join(link).parent().unwrap()).unwrap();
                symlink(&target, to.join(link)).unwrap();
                let result = unpack(&tar[..], &to.join(named), side);
                assert_eq!(scratch::trees::listing(&outside), before, "{link} to {target:?}");
                match result {
                    Ok(()) => assert!(!to.join(link).is_symlink()),
                    Err(error) => assert!(error.to_string().contains("symbolic link"), "{error}"),
                }
                fs::remove_dir_all(&to).unwrap();
            }
        }
    }
    symlink(&outside, &to).unwrap();
    unpack(&packed(&source)[..], &dir.join("to/"), sides("a")[0]).unwrap();
    assert!(outside.join("a/b/f").exists(), "with a slash the operator asks for the target");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn modes_are_kept_but_setuid_only_in_a_container() {
    let dir = scratch::temp_dir("cp-modes");
    fs::create_dir_all(dir.join("a/b")).unwrap();
    fs::write(dir.join("a/b/f"), "text").unwrap();
    let modes = [("b/f", 0o6777), ("b", 0o555), ("", 0o700)];
    for (path, mode) in modes {
        fs::set_permissions(dir.join("a").join(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    for (side, mask) in sides("a").into_iter().zip([0o777, 0o7777]) {
        let to = dir.join(mask.to_string());
        unpack(&packed(&dir.join("a"))[..], &to, side).unwrap();
        for (path, mode) in modes {
            assert_eq!(to.join(path).metadata().unwrap().mode() & 0o7777, mode & mask, "{path}");
        }
    }
    // Only root may delete from a read-only directory.
    for name in ["a".into(), 0o777.to_string(), 0o7777.to_string()] {
        fs::set_permissions(dir.join(name).join("b"), fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_stream_that_ends_anywhere_fails_and_leaves_a_whole_file() {
    let dir = scratch::temp_dir("cp-cut");
    let (new, file) = (vec![7; 1500], dir.join("to/a/f"));
    fs::create_dir_all(dir.join("to/a")).unwrap();
    fs::create_dir(dir.join("a")).unwrap();
    fs::write(dir.join("a/f"), &new).unwrap();
    for (from, to) in [("a", "to"), ("a/f", "to/a/f")] {
        let tar = packed(&dir.join(from));
        for len in (0..=tar.len() - 1024).step_by(64) {
            fs::write(&file, "old").unwrap();
            unpack(&tar[..len], &dir.join(to), Side::Container).unwrap_err();
            assert!([&b"old"[..], &new].contains(&&fs::read(&file).unwrap()[..]), "{len}");
            assert_eq!(fs::read_dir(dir.join("to/a")).unwrap().count(), 1);
        }
    }
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn an_endless_name_is_refused() {
    let mut long = header(EntryType::GNULongName, &rustix::fs::stat("/").unwrap(), 1 << 40);
    long.set_cksum();
    let stream = long.as_bytes().chain(io::repeat(b'a'));
    let error = unpack(stream, Path::new("/nonexistent/a"), Side::Container).unwrap_err();
    assert!(error.to_string().contains("header"), "{error}");
}

#[test]
fn hostile_trees_are_copied_over_each_other() {
    scratch::trees::check_with_holes("cp", 1 << 20, |case| {
        let (from, side) = (case.tree.join("."), Side::Operator(".".as_ref()));
        let mut tar = Vec::new();
        case.expect(pack(&from, &mut tar));
        for _ in 0..2 {
            case.expect(unpack(&tar[..], &case.spare, side));
        }
        case.assert_same_files(&case.spare);
        case.expect(unpack(&tar[..], &case.tree, side));
    });
}
