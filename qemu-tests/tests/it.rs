//! The command line that `cargo xtask test` relies on. With this file, `cargo test` also builds the
//! harness.

use std::process::Command;

#[test]
fn each_listed_name_selects_one_scenario() {
    let list = |args: &[&str]| {
        let mut harness = Command::new(env!("CARGO_BIN_EXE_qemu-tests"));
        String::from_utf8(harness.arg("--list").args(args).output().unwrap().stdout).unwrap()
    };
    let all = list(&[]);
    assert!((1..all.lines().count()).contains(&list(&["--smoke"]).lines().count()));
    for line in all.lines() {
        assert_eq!(list(&[line.split(' ').next().unwrap()]).trim_end(), line);
    }
}
