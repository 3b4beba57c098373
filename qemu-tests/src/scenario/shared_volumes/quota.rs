//! The kernel enforces the size of a volume. That needs a disk with project quotas.

use anyhow::{Context as _, Result, ensure};

use super::Stack;
use crate::pace::eventually;
use crate::scenario::operator::seconds;

const VOLUME: &str = "shop/small";

const FILLER: &str = r#"app = "shop/filler"
volume = [
    { name = "small", kind = "named", external = true },
    { name = "scratch", kind = "scratch", size = "4Mi" },
]
[[container]]
name = "filler"
image = "pg"
command = ["/bin/sleep", "1000"]
mounts = [{ volume = "small", path = "/small" }, { volume = "scratch", path = "/scratch" }]
"#;

/// The limit holds after a creation and a resize, and a deleted volume's files do not count
/// against a new one of its name.
pub(super) fn check(stack: &mut Stack) -> Result<()> {
    create(stack)?;
    fills_up_at(stack, "small", 8)?;
    stack.quelea(&["volume", "resize", VOLUME, "16Mi"])?;
    eventually(seconds(30), "the new size applies", || fills_up_at(stack, "small", 16))?;
    delete(stack)?;
    create(stack)?;
    fills_up_at(stack, "small", 8)?;
    fills_up_at(stack, "scratch", 4)?;
    delete(stack)
}

fn create(stack: &mut Stack) -> Result<()> {
    stack.quelea(&["volume", "create", VOLUME, "--size", "8Mi"])?;
    stack.ctls[0].write("/tmp/filler.toml", FILLER)?;
    stack.quelea(&["run", "/tmp/filler.toml"])?;
    // The kernel refuses a rename between quota projects, and the image's files arrive by rename.
    let seed = stack.exec("filler.0", &["/bin/cat", "/small/seed/file"])?;
    ensure!(seed == "seeded\n", "the image's file in the volume contains {seed:?}");
    Ok(())
}

fn delete(stack: &mut Stack) -> Result<()> {
    stack.quelea(&["rm", "shop/filler"])?;
    let remove = ["volume", "rm", VOLUME];
    eventually(seconds(60), "the volume is deleted", || stack.quelea(&remove)).map(drop)
}

fn fills_up_at(stack: &mut Stack, volume: &str, mib: u64) -> Result<()> {
    let script =
        format!("cd /{volume}; dd if=/dev/zero of=big bs=64k count=1k 2>&1; stat -c%s big");
    let output = stack.exec("filler.0", &["/bin/busybox", "sh", "-c", &script])?;
    let bytes: u64 = output.lines().last().context("no output")?.parse()?;
    let is_full = ((mib - 1) << 20..=mib << 20).contains(&bytes);
    ensure!(is_full && output.contains("quota exceeded"), "{volume} of {mib} MiB: {output}");
    Ok(())
}
