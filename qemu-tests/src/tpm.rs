//! A machine's TPM: an `swtpm` that loses its power with the machine.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

#[derive(Debug)]
pub(crate) struct Tpm(Child);

impl Tpm {
    /// A machine has one if this directory exists. Emptying it clears the TPM.
    pub(crate) fn attach(dir: &Path, qemu: &mut Command) -> Result<Option<Self>> {
        if !dir.exists() {
            return Ok(None);
        }
        let (socket, mut command) = (dir.join("socket"), Command::new("swtpm"));
        let _ = std::fs::remove_file(&socket);
        command.args("socket --tpm2 --tpmstate dir=. --ctrl type=unixio,path=socket".split(' '));
        crate::sys::die_with_us(command.current_dir(dir).stderr(Stdio::null()));
        let tpm = Self(command.spawn().context("start swtpm")?);
        crate::pace::eventually(Duration::from_secs(10), "swtpm listens", || {
            Ok(socket.metadata()?)
        })?;
        qemu.args(["-chardev", &format!("socket,id=swtpm,path={}", socket.display())]);
        qemu.args(["-tpmdev", "emulator,id=tpm,chardev=swtpm", "-device", "tpm-crb,tpmdev=tpm"]);
        Ok(Some(tpm))
    }
}

impl Drop for Tpm {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
