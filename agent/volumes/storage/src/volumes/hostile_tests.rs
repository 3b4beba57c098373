//! Runs the operations on a volume's files against the trees of [`scratch::trees`].

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use scratch::trees::{check, listing, memory_dir, nest};

use super::directory::pipe_pass;
use super::send::Sender;
use super::*;

#[test]
fn hostile_trees_move_in_passes() {
    check("move", |case| {
        let mut sender = Sender::default();
        for _ in 0..3 {
            // A program that keeps writing must not fail a move either.
            pipe_pass(&mut sender, &case.home, &case.spare, case.is_still).unwrap();
            case.assert_copy(&case.spare.join("data"));
            case.change();
        }
        // Containers can also write where copies in a host directory go.
        case.expect(pipe_pass(&mut Sender::default(), &case.spare, &case.home, true));
    });
}

#[test]
fn hostile_trees_are_exported_and_imported() {
    check("tar", |case| {
        case.expect(archive::copy(&case.tree, &case.spare, "data"));
        case.assert_copy(&case.spare.join("data"));
    });
}

#[test]
fn hostile_trees_are_snapshotted_given_to_a_group_and_swept() {
    check("snapshot", |case| {
        let draft = Draft::prepare(&case.spare, &case.home, None);
        if let Some(snapshot) = case.expect(draft.and_then(|draft| draft.finish(&[]))) {
            case.assert_copy(&snapshot.dir().join("data"));
        }
        sweep(&case.spare).unwrap();
        assert!(listing(&case.spare).iter().all(|item| item.depth <= 2));
        prepare::give_to_group(&case.tree, 4242, true).unwrap();
        assert!(!case.is_still || listing(&case.tree).iter().all(|item| item.owner.1 == 4242));
    });
}

#[test]
fn a_stream_grows_with_the_depth_and_not_with_its_square() {
    let [from, to] = ["from", "to"].map(memory_dir);
    nest(&from, "d", 20_000);
    let mut stream = Vec::new();
    let sink = &mut |piece: Vec<u8>| std::io::Write::write_all(&mut stream, &piece);
    Sender::default().pass(&from, true, sink).unwrap();
    assert!(stream.len() < 8 << 20);
    receive::receive_last(&to, &stream[..]).unwrap();
    assert!(listing(&from) == listing(&to));
    [from, to].iter().try_for_each(fstree::remove).unwrap();
}

#[test]
fn gnu_tar_reads_the_export_of_a_huge_hole() {
    let [from, to] = ["holes", "untarred"].map(memory_dir);
    let file = fs::File::create(from.join("n".repeat(200))).unwrap();
    file.write_all_at(b"middle", 1 << 39).and_then(|()| file.set_len(1 << 40)).unwrap();
    fs::File::create(from.join("tail")).unwrap().write_all_at(b"end", 1 << 40).unwrap();
    let mut tar = Command::new("tar");
    let mut tar = tar.arg("-xC").arg(&to).stdin(std::process::Stdio::piped()).spawn().unwrap();
    archive::export(&from, None, &mut tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
    assert_eq!(listing(&from), listing(&to));
    [from, to].iter().try_for_each(fstree::remove).unwrap();
}
