//! Runs the operator's program that has a provider route an address to this node:
//! `PROGRAM acquire ADDRESS NODE`.

use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Hook {
    due: Option<Instant>,
    /// With its deadline.
    child: Option<(Child, Instant)>,
    error: Option<String>,
}

impl Hook {
    pub(super) fn request(&mut self) {
        self.due = Some(Instant::now());
    }

    pub(super) fn error(&self) -> Option<String> {
        self.error.as_ref().map(|error| format!("the address hook failed: {error}"))
    }

    /// Never waits for the program.
    pub(super) fn step(&mut self, holds: bool, (program, node): (&str, &str), ip: IpAddr) {
        if !holds {
            // A call that ended late would take the address from the next holder.
            *self = Self::default();
        } else if let Some((child, deadline)) = &mut self.child {
            let failure = match child.try_wait() {
                Ok(None) if Instant::now() < *deadline => return,
                Ok(None) => Some(format!("no result within {} s", TIMEOUT.as_secs())),
                Ok(Some(status)) if status.success() => None,
                Ok(Some(status)) => Some(format!("{status}; see the agent's log for its output")),
                Err(error) => Some(error.to_string()),
            };
            self.finish(failure);
        } else if self.due.take_if(|due| *due <= Instant::now()).is_some() {
            let mut command = Command::new(program);
            match command.args(["acquire", &ip.to_string(), node]).stdin(Stdio::null()).spawn() {
                Ok(child) => self.child = Some((child, Instant::now() + TIMEOUT)),
                Err(error) => self.finish(Some(format!("cannot run {program}: {error}"))),
            }
        }
    }

    fn finish(&mut self, failure: Option<String>) {
        if let Some((mut child, _)) = self.child.take() {
            // It has usually exited already.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if failure.is_some() {
            self.due = Some(Instant::now() + RETRY);
        }
        self.error = failure;
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        self.finish(None);
    }
}
