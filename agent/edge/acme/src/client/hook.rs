//! DNS-01 by the operator's program: `PROGRAM present|cleanup FQDN VALUE`, as lego's `exec` calls
//! it. Such a program may exit before the record is visible.

use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::Job;
use crate::renewal::Failure;

/// Long, because the program may wait for DNS propagation.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(50);
/// How long the record may take to appear, as in lego. Each failed attempt adds as much again.
const PROPAGATION_MAX: Duration = Duration::from_secs(60);
/// The attempts that add to it.
const EXTENSIONS_MAX: u32 = 5;
/// The wait where no name server answers, so that there is nothing to look for.
const PROPAGATION_UNSEEN: Duration = Duration::from_secs(10);
/// Before each lookup, and after the last one for the zone's other servers.
const LOOKUP_PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("cannot run the program: {0}")]
    Io(#[from] io::Error),
    #[error("{0}; see the agent's log for the hook's output")]
    Exit(ExitStatus),
    #[error("timed out after {TIMEOUT:?} and was killed")]
    Timeout,
}

/// A TXT record; removed on drop.
pub(super) struct TxtRecord<'a> {
    job: &'a Job,
    value: String,
}

pub(super) fn present(job: &Job, value: String, failures: u32) -> Result<TxtRecord<'_>, Failure> {
    let record = TxtRecord { job, value };
    record.run("present").map_err(|error| {
        format!("the DNS hook {} failed on {}: {error}", job.settings.dns_hook, job.node)
    })?;
    record.await_propagation(1 + failures.min(EXTENSIONS_MAX));
    Ok(record)
}

impl TxtRecord<'_> {
    fn name(&self) -> String {
        format!("_acme-challenge.{}", self.job.host.trim_start_matches("*."))
    }

    /// The CA is asked in any case afterwards: this node's resolver may have another view.
    fn await_propagation(&self, factor: u32) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let look_up = || runtime.as_ref().ok()?.block_on(quelea_http::texts(&self.name()));
        let start = Instant::now();
        loop {
            std::thread::sleep(LOOKUP_PAUSE);
            let limit = match look_up() {
                Some(texts) if texts.contains(&self.value) => break,
                Some(_) => PROPAGATION_MAX * factor,
                None => PROPAGATION_UNSEEN,
            };
            if start.elapsed() + LOOKUP_PAUSE >= limit {
                break;
            }
        }
        std::thread::sleep(LOOKUP_PAUSE);
    }

    fn run(&self, action: &str) -> Result<(), HookError> {
        let name = format!("{}.", self.name());
        let mut command = Command::new(&self.job.settings.dns_hook);
        command.args([action, &name, &self.value]).stdin(Stdio::null());
        let mut child = command.spawn()?;
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(HookError::Exit(status)),
                None => std::thread::sleep(POLL),
            }
        }
        // It may have exited just now.
        let _ = child.kill().and_then(|()| child.wait());
        Err(HookError::Timeout)
    }
}

impl Drop for TxtRecord<'_> {
    fn drop(&mut self) {
        // A leftover record does no harm.
        let _ = self.run("cleanup");
    }
}
