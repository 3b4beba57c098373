//! DNS-01 by the operator's program: `PROGRAM present|cleanup FQDN VALUE`, as lego's `exec` calls
//! it.

use std::io;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::Job;
use crate::renewal::Failure;

/// Long, because the program also waits for DNS propagation.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(50);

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

pub(super) fn present(job: &Job, value: String) -> Result<TxtRecord<'_>, Failure> {
    let record = TxtRecord { job, value };
    record.run("present").map_err(|error| {
        format!("the DNS hook {} failed on {}: {error}", job.settings.dns_hook, job.node)
    })?;
    Ok(record)
}

impl TxtRecord<'_> {
    fn run(&self, action: &str) -> Result<(), HookError> {
        let name = format!("_acme-challenge.{}.", self.job.host.trim_start_matches("*."));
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
