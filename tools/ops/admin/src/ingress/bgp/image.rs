//! An image of BIRD, made from Debian's package with this machine's apt.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use images::deb::Apt;

use crate::boot;
use ops_context::context::Context;
use ops_context::workspace::Workspace;
use ops_objects::image::owners::Owners;
use ops_objects::image::push;

/// Makes the image for the nodes' architecture, and pushes it to the flock.
pub(super) async fn push(context: &Context, name: &str) -> Result<()> {
    let architectures = push::flock_architectures(context).await;
    ensure!(architectures.len() <= 1, "the nodes have several architectures");
    let arch = architectures.first().and_then(|name| Arch::parse(name)).unwrap_or(Arch::HOST);
    context.note("making an image of BIRD from Debian's packages");
    let (mut files, root) = (Archive::new(), Workspace::create()?);
    let apt = Apt::new(arch, &boot::build::cache_dir()?);
    images::add_programs(&mut files, &apt, &["bird2"], &["bird"], "lib")?;
    for path in files.paths() {
        let place = match (path, arch) {
            ("lib/bird", _) => "usr/sbin/bird",
            ("lib/ld.so", Arch::Amd64) => "lib64/ld-linux-x86-64.so.2",
            ("lib/ld.so", Arch::Arm64) => "lib/ld-linux-aarch64.so.1",
            _ => path,
        };
        if let Some(bytes) = files.get(path).filter(|_| path != "lib") {
            write_program(&root.path().join(place), bytes)?;
        }
    }
    push::push(context, &root.path().to_string_lossy(), Some(name), Owners::Root).await.map(drop)
}

fn write_program(path: &Path, bytes: &[u8]) -> Result<()> {
    std::fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| std::fs::write(path, bytes))
        .and_then(|()| std::fs::set_permissions(path, Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot write {}", path.display()))
}
