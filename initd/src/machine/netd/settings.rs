//! Follows the files with the network settings, and ends a trial that the agent does not confirm.
//! That is done here, because an agent without its network may not run at all.

use std::path::{Path, PathBuf};

use abi::network::{
    APPLIED_FILE, BOOT_PORT_FILE, ERROR_FILE, FAILED_FILE, FILE, Network, TRIAL_FILE, TRIAL_S,
};
use rustix::fd::{AsFd as _, BorrowedFd, OwnedFd};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use super::super::{cmdline::parse_mac, console::log};
use super::replace;

const CONFIG_DIR: &str = "/etc/quelea";

fn config(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

pub(super) fn run(name: &str) -> PathBuf {
    Path::new("/run/quelea").join(name)
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

pub(super) fn boot_port() -> Option<[u8; 6]> {
    parse_mac(read(&config(BOOT_PORT_FILE))?.trim())
}

/// The settings that a crashed helper has left in the kernel.
pub(super) fn in_kernel() -> Network {
    Network::parse(&read(&run(APPLIED_FILE)).unwrap_or_default())
}

pub(super) struct Settings {
    changes: Option<OwnedFd>,
    /// The text that was last tried, and whether it has to be read again.
    text: Option<String>,
    is_stale: bool,
    trial_ends_us: Option<u64>,
}

impl Settings {
    pub(super) fn open() -> Self {
        let watch = || {
            let _ = rustix::fs::mkdir(CONFIG_DIR, rustix::fs::Mode::RWXU);
            let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            inotify::add_watch(&fd, CONFIG_DIR, WatchFlags::MOVED_TO | WatchFlags::DELETE)
                .map(|_| fd)
        };
        let changes = watch().inspect_err(|e| log!("net: cannot watch {CONFIG_DIR}: {e}")).ok();
        Self { changes, text: None, is_stale: true, trial_ends_us: None }
    }

    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.changes.as_ref().map(OwnedFd::as_fd)
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        if self.is_stale { Some(0) } else { self.trial_ends_us }
    }

    pub(super) fn is_trial(&self) -> bool {
        self.trial_ends_us.is_some()
    }

    /// The settings to apply, if they have changed. [`Self::applied`] or [`Self::failed`] follows.
    pub(super) fn poll(&mut self, now_us: u64) -> Option<Network> {
        while self.fd().is_some_and(|fd| rustix::io::read(fd, &mut [0; 1024]).is_ok()) {
            self.is_stale = true;
        }
        if self.trial_ends_us.is_some_and(|at| at <= now_us) {
            self.failed(&format!("the node did not reach its flock within {TRIAL_S} s"));
        }
        if !std::mem::take(&mut self.is_stale) {
            return None;
        }
        let trial = read(&config(TRIAL_FILE));
        let is_trial = trial.is_some();
        let text = trial.or_else(|| read(&config(FILE))).unwrap_or_default();
        let is_new = self.text.as_ref() != Some(&text) || is_trial && !self.is_trial();
        if !is_trial {
            self.trial_ends_us = None;
        } else if is_new {
            log!("net: trying new settings for {TRIAL_S} s");
            self.trial_ends_us = Some(now_us + TRIAL_S * 1_000_000);
            let _ = std::fs::remove_file(run(ERROR_FILE));
        }
        is_new.then(|| Network::parse(self.text.insert(text)))
    }

    /// Has [`Self::poll`] return the current settings again.
    pub(super) fn retry(&mut self) {
        (self.text, self.is_stale) = (None, true);
    }

    pub(super) fn applied(&self) {
        let _ = replace(&run(APPLIED_FILE), self.text.as_deref().unwrap_or_default());
        if !run(FAILED_FILE).exists() {
            let _ = std::fs::remove_file(run(ERROR_FILE));
        }
    }

    /// Reports what is missing, and keeps the rest.
    pub(super) fn partly_applied(&self, why: &str) {
        self.applied();
        log!("net: {why}");
        let _ = replace(&run(ERROR_FILE), &format!("{why}; the other settings apply"));
    }

    /// Reports why, and ends a trial.
    pub(super) fn failed(&mut self, why: &str) {
        let mut error = format!("{why}; the node uses its boot port");
        if self.trial_ends_us.take().is_some() {
            self.is_stale = true;
            // The agent would start the trial again if it found neither file.
            let _ = replace(&run(FAILED_FILE), self.text.as_deref().unwrap_or_default());
            if std::fs::remove_file(config(TRIAL_FILE)).is_err() {
                // It has just confirmed them.
                return drop(std::fs::remove_file(run(FAILED_FILE)));
            }
            if read(&config(FILE)).is_some_and(|text| !text.is_empty()) {
                error = format!("{why}; the node uses its previous settings");
            }
        } else {
            let _ = replace(&run(APPLIED_FILE), "");
        }
        log!("net: {error}");
        let _ = replace(&run(ERROR_FILE), &error);
    }
}
