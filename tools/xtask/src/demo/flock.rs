//! The demo's dev flock, which shows the commands that it is given.

use std::ops::Deref;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::PATIENCE;
use crate::run;

/// A flock that ends with this process, unless it is kept.
pub(super) struct Flock {
    flock: testkit::Flock,
    supervisor: Option<Child>,
}

impl Deref for Flock {
    type Target = testkit::Flock;

    fn deref(&self) -> &testkit::Flock {
        &self.flock
    }
}

impl Flock {
    /// Removes the flock of an earlier run, which may have been kept or killed.
    pub(super) fn new(built: &Path) -> Result<Self> {
        let flock = testkit::Flock::named(built, "demo")?;
        flock.quelea(&["dev", "stop"])?;
        Ok(Self { flock, supervisor: None })
    }

    /// Starts three nodes and waits until they are up.
    pub(super) fn start(&mut self, keep: bool) -> Result<()> {
        let mut dev = self.command(&["dev", "--nodes", "3"]);
        // Checks that the programs do not abort when a user enables backtraces.
        dev.env("RUST_BACKTRACE", "1");
        if keep {
            self.flock.keep();
            return run::check(dev.arg("--detach"));
        }
        let control = self.run_dir().join("control.sock");
        let child = dev.arg("--with-parent").stdin(Stdio::null()).spawn();
        let child = self.supervisor.insert(child.context("cannot start `quelea dev`")?);
        let start = Instant::now();
        // The control socket is created last, once every node is up.
        while !control.exists() {
            if let Some(status) = child.try_wait()? {
                bail!("`quelea dev` ended: {status}");
            }
            ensure!(start.elapsed() < PATIENCE, "`quelea dev` is not up in {PATIENCE:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Shows a command and its output.
    pub(super) fn show(&self, args: &[&str]) -> Result<()> {
        println!("$ quelea {}", args.join(" "));
        run::check(self.command(args).env("RUST_BACKTRACE", "1"))
    }

    /// Stops the flock and waits until it has cleaned up.
    pub(super) fn stop(mut self) -> Result<()> {
        self.quelea(&["dev", "stop"])?;
        if let Some(mut child) = self.supervisor.take() {
            let status = child.wait()?;
            ensure!(status.success(), "`quelea dev` ended with {status}");
        }
        Ok(())
    }
}
