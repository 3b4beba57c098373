//! A disk with a write cache that a power cut empties, served by nbdkit. It can be slow, fail and
//! hang.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// Dropping it loses the writes that were not flushed.
#[derive(Debug)]
pub(crate) struct DiskCache {
    server: Child,
    /// Requests fail while this file exists.
    error_file: PathBuf,
}

pub(crate) fn socket(disk: &Path) -> PathBuf {
    disk.with_extension("nbd")
}

impl DiskCache {
    /// Each write takes `delay_ms`.
    pub(crate) fn start(disk: &Path, delay_ms: u32) -> Result<Self> {
        let [socket, error_file, pid_file] =
            [socket(disk), disk.with_extension("fails"), disk.with_extension("pid")];
        [&socket, &error_file, &pid_file].iter().for_each(|it| drop(std::fs::remove_file(it)));
        let server = Command::new("nbdkit")
            .args(["--exit-with-parent", "--filter=error", "--filter=delay", "--filter=cache"])
            .args([
                "--unix".as_ref(),
                socket.as_os_str(),
                "--pidfile".as_ref(),
                pid_file.as_os_str(),
            ])
            .args(["file".as_ref(), disk.as_os_str()])
            .args(["cache=writeback", "cache-min-block-size=4096", "error-rate=100%"])
            .args([format!("wdelay={delay_ms}ms"), format!("error-file={}", error_file.display())])
            .stderr(Stdio::null())
            .spawn();
        let cache = Self { server: server.context("start nbdkit")?, error_file };
        crate::pace::eventually(Duration::from_secs(10), "nbdkit listens", || {
            ensure!(pid_file.exists(), "it has no pid file");
            Ok(())
        })?;
        Ok(cache)
    }

    pub(crate) fn fail(&self) -> Result<()> {
        Ok(std::fs::write(&self.error_file, "")?)
    }

    pub(crate) fn hang(&self, hangs: bool) -> Result<()> {
        Ok(kill_process(
            Pid::from_child(&self.server),
            if hangs { Signal::STOP } else { Signal::CONT },
        )?)
    }
}

impl Drop for DiskCache {
    fn drop(&mut self) {
        let _ = self.server.kill().and_then(|()| self.server.wait());
    }
}
