//! Finds the `quelead` for a machine among the files that came with `quelea`.

use std::path::Path;

use abi::Arch;
use anyhow::{Context as _, Result, bail};

use crate::input;

/// Reads the `quelead` of an architecture.
pub fn read(arch: Arch) -> Result<Vec<u8>> {
    // On macOS the path may be that of a symbolic link.
    let program = std::env::current_exe()?.canonicalize()?;
    read_beside(program.parent().unwrap_or(&program), arch)
}

fn read_beside(dir: &Path, arch: Arch) -> Result<Vec<u8>> {
    let name = format!("quelead-linux-{arch}");
    for path in [dir.join("quelead"), dir.join(&name), dir.join("../lib/quelea").join(&name)] {
        let bytes = match input::BULK.read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            other => other.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // A `quelead` that is a script, such as a wrapper, is taken to be for this machine.
        if Arch::of_elf(&bytes).or(path.ends_with("quelead").then_some(Arch::HOST)) == Some(arch) {
            return Ok(bytes);
        }
        if path.ends_with(&name) {
            bail!("{} is not a Linux program for {arch}; replace it", path.display());
        }
    }
    bail!(
        "no quelead for {arch}: put {name} of this release in the same directory as `quelea`, {}",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_architecture_gets_its_own_binary() {
        let root = std::env::temp_dir().join(format!("quelea-binaries-{}", std::process::id()));
        let (bin, lib) = (root.join("bin"), root.join("lib/quelea"));
        [&bin, &lib].into_iter().for_each(|dir| std::fs::create_dir_all(dir).unwrap());
        let elf = |machine| [&b"\x7fELF\x02\x01"[..], &[0; 12], &[machine, 0]].concat();
        let error = |arch| read_beside(&bin, arch).unwrap_err().to_string();
        std::fs::write(bin.join("quelead"), elf(62)).unwrap();
        assert_eq!(read_beside(&bin, Arch::Amd64).unwrap(), elf(62));
        assert!(error(Arch::Arm64).contains("put quelead-linux-arm64"));
        std::fs::write(lib.join("quelead-linux-arm64"), elf(183)).unwrap();
        assert_eq!(read_beside(&bin, Arch::Arm64).unwrap(), elf(183));
        std::fs::write(bin.join("quelead-linux-arm64"), elf(62)).unwrap();
        assert!(error(Arch::Arm64).contains("is not a Linux program for arm64"));
        std::fs::remove_dir_all(root).unwrap();
    }
}
