//! The QEMU program: where it and its firmware are, and what it has complained of.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Begins the name of the file with a machine's standard error; its number follows.
pub(crate) const ERROR_FILE: &str = "qemu.err";

/// The program that `cargo xtask` has unpacked, or else the host's. Debian 13's looks for its
/// firmware only where the package would install it.
pub(crate) fn command(program: &str) -> Command {
    let root = std::env::var_os("QUELEA_UNPACKED").map(|root| PathBuf::from(root).join("usr"));
    let Some(usr) = root.filter(|usr| usr.join("bin").join(program).exists()) else {
        return Command::new(program);
    };
    let mut command = Command::new(usr.join("bin").join(program));
    for dir in ["share/qemu", "share/seabios", "lib/ipxe/qemu"] {
        command.arg("-L").arg(usr.join(dir));
    }
    let modules = format!("lib/{}-linux-gnu/qemu", std::env::consts::ARCH);
    command.env("QEMU_MODULE_DIR", usr.join(modules));
    command
}

/// What QEMU has printed for the machines of a scenario's directory, a line for each.
#[must_use]
pub fn errors(dir: &Path) -> Vec<String> {
    let error = |entry: std::fs::DirEntry| {
        let machine = entry.file_name().to_str()?.strip_prefix(ERROR_FILE)?.to_owned();
        let text = std::fs::read_to_string(entry.path()).ok().filter(|it| !it.is_empty())?;
        Some(format!("QEMU of machine {machine}: {}", text.trim_end()))
    };
    let mut errors =
        Vec::from_iter(dir.read_dir().into_iter().flatten().flatten().filter_map(error));
    errors.sort();
    errors
}
