//! Tests of the walker, which reads small batches of names here.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::fs::FileType;
use scratch::trees::{check, listing, memory_dir, nest, path_of};

use super::*;

fn walk(dir: &Path) -> Walk {
    Walk::new(Cursor::open(dir).unwrap())
}

#[test]
fn hostile_trees_are_walked_measured_and_removed() {
    check("walk", |case| {
        let usage = measure(&case.tree, ENTRIES_MAX).unwrap();
        if case.is_still {
            let (mut walk, mut seen) = (walk(&case.tree).strict(true), Vec::new());
            while let Some(Entry { name, kind, .. }) = walk.entry().unwrap() {
                seen.extend((kind != FileType::Socket).then(|| (walk.depth() + 1, name.clone())));
                assert_eq!(walk.open_file(&name).is_ok(), kind == FileType::RegularFile);
                assert_eq!(walk.enter(&name).is_ok(), kind == FileType::Directory);
            }
            let all = listing(&case.tree).into_iter();
            let mut all = Vec::from_iter(all.map(|it| (it.depth, it.name.into_encoded_bytes())));
            all.sort();
            seen.sort();
            assert!(all == seen && usage.entries >= all.len() as u64 && usage.bytes < 1 << 30);
        }
        if case.expect(remove(&case.tree)).is_some() {
            assert!(!case.tree.exists());
        }
    });
}

#[test]
fn a_tree_beyond_the_depth_limit_is_reported_set_aside_and_removed() {
    let dir = memory_dir("depth");
    nest(&dir, "d", DEPTH_MAX + 10);
    assert_eq!(measure(&dir, ENTRIES_MAX).unwrap().limit, Some(Limit::Depth));
    assert!(discard(&dir.join("d"), &dir.join("trash")).unwrap() && !dir.join("d").exists());
    remove(&dir).unwrap();
    assert!(!dir.exists());
}

#[test]
fn descriptors_are_few_and_a_rename_does_not_lead_above_the_root() {
    for is_parent_moved in [false, true] {
        let dir = memory_dir("rename");
        let root = dir.join("d");
        nest(&dir, "d", 200);
        fs::write(dir.join("z"), "outside").unwrap();
        for depth in 0..100 {
            fs::write(path_of(&nest(&root, "d", depth)).join("z"), "").unwrap();
        }
        let mut walk = walk(&root);
        while let Some(Step::Entry(entry)) = walk.step().unwrap() {
            walk.enter(&entry.name).unwrap();
        }
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let open = open.flat_map(|fd| fs::read_link(fd.path())).filter(|to| to.starts_with(&dir));
        assert!((1..32).contains(&open.count()));
        fs::rename(root.join("d/".repeat(50)), root.join("up")).unwrap();
        if is_parent_moved {
            fs::rename(root.join("d/".repeat(40)), root.join("away")).unwrap();
        }
        let sizes = std::iter::from_fn(|| walk.entry().unwrap()).map(|entry| entry.stat.st_size);
        assert_eq!(Vec::from_iter(sizes), vec![0; if is_parent_moved { 90 } else { 100 }]);
        remove(dir).unwrap();
    }
}

#[test]
fn a_walk_ends_although_a_writer_stays_ahead() {
    let dir = memory_dir("ahead");
    let mut walk = walk(&dir).at_most(500);
    let error = loop {
        rustix::fs::mkdirat(walk.dir().unwrap(), "d", 0o700.into()).unwrap();
        match walk.entry() {
            Ok(entry) => walk.enter(&entry.unwrap().name).unwrap(),
            Err(error) => break error,
        }
    };
    assert_eq!(Limit::of(&error), Some(Limit::Entries(500)));
    remove(dir).unwrap();
}

#[test]
fn a_bind_mount_is_neither_measured_nor_emptied() {
    skip::unless_root();
    let dir = memory_dir("mount");
    let [tree, point, other] = ["tree", "tree/m", "other"].map(|name| dir.join(name));
    for new in [&point, &tree.join("z"), &other.join("kept")] {
        fs::create_dir_all(new).unwrap();
    }
    assert!(Command::new("mount").arg("--bind").args([&other, &point]).status().unwrap().success());
    let (usage, of_tree, of_point) = (measure(&tree, 9), remove(&tree), remove(&point));
    assert!(Command::new("umount").arg(&point).status().unwrap().success());
    assert_eq!(usage.unwrap().entries, 2);
    assert_eq!(of_tree.unwrap_err().to_string(), format!("m: {}", Limit::Mount));
    assert!(of_point.is_err() && other.join("kept").exists() && !tree.join("z").exists());
    remove(dir).unwrap();
}
