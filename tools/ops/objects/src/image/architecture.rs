//! Tells the architecture of a root file system from its programs, because the operator's machine
//! may have another one.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use abi::Arch;

/// The count stops at this many programs.
const PROGRAMS_MAX: usize = 200;

/// The architecture of most programs below a directory; `None` without any, or at a tie.
pub(super) fn of_programs(dir: &Path) -> Option<String> {
    let (mut found, mut ahead) = (Vec::new(), VecDeque::from([dir.to_owned()]));
    while let Some(dir) = ahead.pop_front().filter(|_| found.len() < PROGRAMS_MAX) {
        // Packing reports what cannot be read.
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                ahead.push_back(entry.path());
            } else if metadata.is_file() && metadata.permissions().mode() & 0o111 != 0 {
                let mut head = [0; 20];
                let read = File::open(entry.path()).and_then(|mut it| it.read_exact(&mut head));
                found.extend(read.ok().and_then(|()| Arch::of_elf(&head)));
            }
        }
    }
    let is_most = |arch: &Arch| 2 * found.iter().filter(|it| *it == arch).count() > found.len();
    Arch::ALL.into_iter().find(is_most).map(|arch| arch.name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_programs_decide() {
        let dir = std::env::temp_dir().join(format!("quelea-programs-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("usr/bin")).unwrap();
        let add = |name: &str, machine: u8, mode| {
            let elf = [&b"\x7fELF\x02\x01"[..], &[0; 12], &[machine, 0]].concat();
            std::fs::write(dir.join(name), elf).unwrap();
            std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(mode))
                .unwrap();
            of_programs(&dir)
        };
        assert_eq!(add("sample", 62, 0o644), None);
        assert_eq!(add("usr/bin/app", 183, 0o755).as_deref(), Some("arm64"));
        assert_eq!(add("helper", 62, 0o755), None);
        assert_eq!(add("usr/bin/sh", 183, 0o755).as_deref(), Some("arm64"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
