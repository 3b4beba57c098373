//! Checks what each layer of the command line may use.

use std::path::{Path, PathBuf};

use regex_lite::Regex;

/// The operations' crates.
const OPERATIONS: [&str; 2] = ["../ops", "../serve/src"];

fn source_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// The files of a module and of all modules below it.
fn files(module: &Path) -> Vec<PathBuf> {
    let mut found = Vec::from_iter(Some(module.with_extension("rs")).filter(|file| file.exists()));
    for entry in std::fs::read_dir(module).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found.sort();
    found.dedup();
    found
}

/// The lines of a module that match `pattern`, without comments and unit tests.
fn matching_lines(module: &str, pattern: &str) -> Vec<String> {
    let (pattern, files) = (Regex::new(pattern).unwrap(), files(&source_dir().join(module)));
    assert!(!files.is_empty(), "no module {module}");
    let mut found = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code = shipped.lines().filter(|line| !line.trim_start().starts_with("//"));
        let lines = code.filter(|line| pattern.is_match(line));
        found.extend(lines.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    found
}

/// Matches a path from the crate's root to one of `modules`, which are separated by `|`.
fn import_of(modules: &str) -> String {
    format!(r"\bcrate::(\{{.*\b)?({modules})\b")
}

#[track_caller]
fn assert_absent(module: &str, pattern: &str) {
    let found = matching_lines(module, pattern);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn operations_print_nothing() {
    let printing = r"\be?print(ln)?!|\bio::std(out|err)\(|\bindicatif\b";
    for pattern in [printing, r"\bExitCode\b"] {
        OPERATIONS.iter().for_each(|module| assert_absent(module, pattern));
        assert!(!matching_lines("", pattern).is_empty(), "{pattern} matches nowhere");
    }
}

#[test]
fn arguments_and_output_know_no_commands() {
    assert_absent("cli", &import_of("cmd|ops"));
    assert_absent("output", &import_of("cli|cmd"));
    assert_absent("cmd", r"derive\(.*\b(Args|Parser|Subcommand|ValueEnum)\b");
}

#[test]
fn a_change_to_apps_passes_its_modules_in_one_direction() {
    let order = ["app", "volumes", "release", "deploy", "project"];
    for at in 1..order.len() {
        let later = order[at..].join("|");
        assert_absent(&format!("../ops/deploy/src/{}", order[at - 1]), &import_of(&later));
    }
}

/// `ops::input` and `abi::file::read_whole` take a limit.
#[test]
fn no_file_is_read_without_a_limit() {
    for module in OPERATIONS.into_iter().chain(["cmd", "each_site"]) {
        let mut found = matching_lines(module, r"\bfs::read\b|\bread_to_(string|end)\b");
        found.retain(|line| !line.contains(".take(") && !line.contains("tests.rs:"));
        assert!(found.is_empty(), "{}", found.join("\n"));
    }
}
