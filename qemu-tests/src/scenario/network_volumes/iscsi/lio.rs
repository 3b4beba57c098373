//! Linux's own iSCSI target, in a guest behind the server's host.

use std::fs;

use abi::Arch;
use anyhow::Result;
use images::cpio::Archive;
use images::modules::{Tree, Want};

use super::super::Rack;
use crate::{Env, vm};

const MODULES: [&str; 7] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "configfs",
    "target_core_mod",
    "target_core_iblock",
    "iscsi_target_mod",
];

/// Puts the guest's files on the server's host.
pub(super) fn install(env: &Env, rack: &Rack) -> Result<()> {
    let (tree, mut files) = (Tree::open(&env.kernel.modules)?, Archive::new());
    let closure = tree.closure(&MODULES.map(Want::Module))?;
    let dir = format!("lib/modules/{}", env.release);
    for module in closure.modules.values() {
        files.file_from(&format!("{dir}/{}", module.path), 0o644, &tree.file(module))?;
    }
    files.file(&format!("{dir}/modules.dep"), 0o644, closure.modules_dep())?;
    // Among them are the algorithms that the kernel would ask for.
    let names = Vec::from_iter(closure.modules.keys().cloned()).join(" ");
    files.file("init", 0o755, include_str!("lio-init.sh").replace("$MODULES", &names))?;
    files.file_from("bin/busybox", 0o755, "/bin/busybox".as_ref())?;
    files.char_dev("dev/console", 0o600, 5, 1)?;
    fs::write(rack.server.dir.join("lio.cpio"), files.to_bytes())?;
    Ok(std::os::unix::fs::symlink(
        fs::canonicalize(&env.vmlinux)?,
        rack.server.dir.join("lio.kernel"),
    )?)
}

/// The script that starts it, with these kernel arguments.
pub(super) fn script(settings: &str) -> String {
    let command = vm::emulator(Arch::HOST, "tb-size=64");
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let emulator = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");
    let usual = vm::kernel_args(Arch::HOST);
    format!("emulator='{emulator}' settings='{usual} {settings}'\n{}", include_str!("lio.sh"))
}

/// Runs a command in the guest, where `/group` is the target's portal group in configfs.
pub(super) fn run(rack: &mut Rack, command: &str) -> Result<()> {
    let script =
        format!("echo '{command} && echo done; exit' | busybox nc 127.0.0.1 2323 | grep done");
    rack.server.run(&script).map(drop)
}
