//! What a server reports of itself: identity, ports, and the health of its parts. It only reads,
//! from sysfs and by a few ioctls, and may block on a disk or the BMC.
//!
//! `sys` is the path of sysfs wherever a function takes it.

pub mod bmc;
pub mod disk;
mod health;
pub mod inventory;
pub mod ports;
pub mod sensors;
mod sys;

use std::path::{Path, PathBuf};

use compact::Sort as _;

pub use health::{Monitor, REASONS, Sample};

/// An attribute; empty if it cannot be read.
fn text(dir: &Path, file: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(dir.join(file)).unwrap_or_default()).trim().to_owned()
}

fn number(dir: &Path, file: &str) -> Option<u64> {
    text(dir, file).parse().ok()
}

/// The names and paths in a directory, sorted.
fn entries(dir: &Path) -> Vec<(String, PathBuf)> {
    let all = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut all =
        Vec::from_iter(all.map(|it| (it.file_name().to_string_lossy().into_owned(), it.path())));
    all.stable_sort();
    all
}

/// The last part of a link's target.
fn target(dir: &Path, link: &str) -> String {
    let path = std::fs::read_link(dir.join(link)).unwrap_or_default();
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The machine's vendor, model and serial number, from SMBIOS.
#[must_use]
pub fn identity(sys: &Path) -> [String; 3] {
    ["sys_vendor", "product_name", "product_serial"]
        .map(|file| text(&sys.join("class/dmi/id"), file))
}

/// Makes a sysfs of `PATH=CONTENT` lines.
#[cfg(test)]
fn write_tree(sys: &Path, files: &str) {
    for (path, content) in files.lines().filter_map(|line| line.trim().split_once('=')) {
        std::fs::create_dir_all(sys.join(path).parent().unwrap()).unwrap();
        std::fs::write(sys.join(path), format!("{content}\n")).unwrap();
    }
}
