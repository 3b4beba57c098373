//! The QEMU program: where it and its firmware are, and what it has complained of.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Begins the name of the file with a machine's standard error; its number follows.
pub(crate) const ERROR_FILE: &str = "qemu.err";
/// The same for its serial console.
pub(crate) const SERIAL_FILE: &str = "serial";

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

/// What QEMU has printed for the machines of a scenario's directory, and their kernels' panics.
#[must_use]
pub fn errors(dir: &Path) -> Vec<String> {
    let error = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let text =
            || Some(String::from_utf8_lossy(&std::fs::read(entry.path()).ok()?).into_owned());
        if let Some(machine) = name.strip_prefix(SERIAL_FILE) {
            let text = text()?;
            let panic = text[text.find("Kernel panic")?..].lines().next()?;
            return Some(format!("serial log of machine {machine}: {panic}"));
        }
        let machine = name.strip_prefix(ERROR_FILE)?;
        let text = text().filter(|it| !it.is_empty())?;
        Some(format!("QEMU of machine {machine}: {}", text.trim_end()))
    };
    let mut errors =
        Vec::from_iter(dir.read_dir().into_iter().flatten().flatten().filter_map(error));
    errors.sort();
    errors
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_kernel_panic_is_reported_with_the_errors_of_qemu() {
        let dir = std::env::temp_dir().join(format!("errors-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        let panic = b"\xff\n[ 23.1] Kernel panic - not syncing: Fatal exception\nKernel Offset\n";
        let files: [(&str, &[u8]); 4] = [
            ("serial0", b"running\n"),
            ("serial1", panic),
            ("qemu.err0", b"no such drive\n"),
            ("qemu.err1", b""),
        ];
        for (name, text) in files {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let expected = [
            "QEMU of machine 0: no such drive",
            "serial log of machine 1: Kernel panic - not syncing: Fatal exception",
        ];
        assert_eq!(super::errors(&dir), expected);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
