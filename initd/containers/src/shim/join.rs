//! Runs programs inside a running container, for `exec` and for probes.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use rustix::fs::Mode;
use rustix::io::Errno;

use super::container::{LaunchReport, exit_of, open_cgroup, read_report};
use super::shell::{Owner, Shell};
use super::wire::Reply;
use crate::launch::{self, ChildProcess, Failure, LaunchErrorContext, Plan, Step};
use crate::{cgroup, sys};

/// The limit on such programs per pod, probes included; further ones are refused.
const JOINED_MAX: usize = 64;

pub(super) struct ExecProcess {
    pub(super) owner: Owner,
    pub(super) launched: ChildProcess,
    pub(super) error_context: Option<LaunchErrorContext>,
    failure: Option<Failure>,
    /// It belongs to a check that was cancelled.
    pub(super) cancelled: bool,
    cgroup: Option<PathBuf>,
    pub(super) gone: bool,
}

impl Shell {
    /// Starts a program inside a running container.
    pub(super) fn join(
        &mut self,
        owner: Owner,
        exec: &super::ExecSpec,
        stdio: launch::Stdio,
        terminal: bool,
    ) -> Result<u32, Failure> {
        let none = |errno, text: &str| Failure::new(Step::Spec, errno, text);
        if self.joined.len() >= JOINED_MAX {
            return Err(none(
                Errno::AGAIN,
                "this pod already runs 64 exec commands and probes, which is the limit; retry \
                 when one has ended",
            ));
        }
        let at = self.spec.containers.iter().position(|c| c.name == exec.container);
        let (i, spec) = at
            .and_then(|i| Some((i, self.spec.containers.get(i)?)))
            .ok_or_else(|| none(Errno::NOENT, "no such container in the pod"))?;
        let c = self.containers.get(i);
        let process = c
            .and_then(|c| c.process.as_ref())
            .filter(|p| p.error_context.is_none())
            .ok_or_else(|| none(Errno::SRCH, "the container is not running"))?;
        let n = self.next_exec;
        let dir = c.and_then(|c| c.cgroup.as_ref()).map(|p| p.join(format!("exec-{n}")));
        let cgroup_failed =
            |e| Failure::new(Step::Cgroup, e, "cannot create a cgroup for the command");
        let cgroup = match &dir {
            Some(dir) => {
                rustix::fs::mkdir(dir, Mode::from_raw_mode(0o755)).map_err(cgroup_failed)?;
                Some(open_cgroup(dir).map_err(cgroup_failed)?)
            }
            None => None,
        };
        let userns = self.resources.userns.as_ref().map(|(fd, map)| (fd.as_fd(), *map));
        let joining = launch::JoinTarget {
            pidfd: process.launched.pidfd.as_fd(),
            in_userns: process.in_userns,
        };
        let started = Plan::join(userns, spec, &joining, exec, stdio, terminal).and_then(|plan| {
            let launched = launch::start(&plan, cgroup.as_ref().map(|c| c.as_fd()))?;
            Ok((launched, plan.into_error_context()))
        });
        match started {
            Ok((launched, error_context)) => {
                let pid = launched.pid;
                self.next_exec += 1;
                self.joined.push(ExecProcess {
                    owner,
                    launched,
                    error_context: Some(error_context),
                    failure: None,
                    cancelled: false,
                    cgroup: dir,
                    gone: false,
                });
                Ok(pid)
            }
            Err(e) => {
                let _ = dir.map(|d| cgroup::remove_tree(&d));
                Err(e)
            }
        }
    }

    /// Opens a new terminal in a running container, without using anything in the container's
    /// `/dev`.
    pub(super) fn terminal(&self, container: &str) -> Result<(OwnedFd, OwnedFd), Failure> {
        let i = self.spec.containers.iter().position(|c| c.name == container);
        let process = i.and_then(|i| self.containers.get(i)).and_then(|c| c.process.as_ref());
        let pts = process.and_then(|p| p.pts.as_ref()).ok_or_else(|| {
            Failure::new(Step::Spec, Errno::SRCH, "the container does not exist or is not running")
        })?;
        sys::terminal(pts.as_fd())
            .map_err(|e| Failure::new(Step::Stdio, e, "cannot create a terminal"))
    }

    pub(super) fn kill_joined(&mut self, k: usize) {
        let Some(j) = self.joined.get(k) else { return };
        if let Some(dir) = &j.cgroup {
            let _ = cgroup::kill(dir);
        }
        let _ = sys::pidfd_signal(j.launched.pidfd.as_fd(), libc::SIGKILL);
    }

    pub(super) fn joined_reported(&mut self, k: usize) {
        let Some(j) = self.joined.get_mut(k) else { return };
        let Some(error_context) = &j.error_context else { return };
        match read_report(&j.launched) {
            LaunchReport::Nothing => {}
            LaunchReport::Runs => {
                j.error_context = None;
                if let Owner::Client { client, exec } = j.owner {
                    let pid = j.launched.pid;
                    self.send_to(client, Reply::ExecStarted { exec, pid });
                }
            }
            LaunchReport::Stopped(bytes) => {
                j.failure = Some(launch::failure(error_context, &bytes));
                j.error_context = None;
            }
        }
    }

    pub(super) fn joined_ended(&mut self, k: usize) {
        self.joined_reported(k);
        let Some(j) = self.joined.get_mut(k).filter(|j| !j.gone) else { return };
        let Ok(Some(status)) = sys::reap(j.launched.pid) else { return };
        j.gone = true;
        if let Some(dir) = j.cgroup.take() {
            // EBUSY means that it left processes behind, which end with the container.
            let _ = rustix::fs::rmdir(&dir);
        }
        let exit = exit_of(status);
        match (j.owner, j.failure.take()) {
            (Owner::Client { client, exec }, None) => {
                self.send_to(client, Reply::ExecExited { exec, exit });
            }
            (Owner::Client { client, exec }, Some(f)) => {
                let Failure { step, errno, text } = f;
                self.send_to(client, Reply::ExecFailed { exec, step, errno, text });
            }
            (Owner::Check(..), _) if j.cancelled => {}
            (Owner::Check(i, probe_kind), failure) => {
                self.check_ended(i, probe_kind, exit, failure.as_ref());
            }
        }
    }
}
