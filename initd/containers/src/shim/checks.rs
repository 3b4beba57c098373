//! Runs health checks and the actions of lifecycle hooks, and describes their results.

use std::os::fd::{AsFd as _, OwnedFd};

use rustix::fs::Mode;

use super::container::log_pipe;
use super::core::{Input, ProbeKind, Stage};
use super::listeners;
use super::shell::{Owner, Shell};
use super::wire::{Exit, Reply};
use crate::launch::{ExecFault, Failure, Step};
use crate::pod::{Check, ContainerSpec, LifecycleHook, Probe};
use crate::probe::{CheckRequest, Fault, Progress, TcpCheck};

/// Bytes kept of what a check's program writes: enough for its last line.
const OUTPUT_BYTES_MAX: usize = 512;
/// Longest part of a check's command that is shown.
const COMMAND_CHARS_MAX: usize = 80;

pub(super) struct PendingCheck {
    container: usize,
    probe_kind: ProbeKind,
    pub(super) check: TcpCheck,
    pub(super) gone: bool,
}

/// The output pipe for one probe's programs. It stays open while the container runs, because a
/// check may leave a background process that keeps writing.
pub(super) struct CheckOutput {
    pub(super) read: OwnedFd,
    write: OwnedFd,
    last: Vec<u8>,
}

impl CheckOutput {
    fn new() -> rustix::io::Result<Self> {
        let (read, write) = log_pipe()?;
        // Programs that are not root may open /dev/stderr again.
        rustix::fs::fchmod(&write, Mode::from_raw_mode(0o666))?;
        Ok(Self { read, write, last: Vec::new() })
    }

    /// Reads all available output.
    fn drain(&mut self) {
        let mut chunk = [0u8; 4 << 10];
        while let Ok(n @ 1..) = rustix::io::read(&self.read, &mut chunk) {
            self.last.extend_from_slice(chunk.get(..n).unwrap_or_default());
            let surplus = self.last.len().saturating_sub(OUTPUT_BYTES_MAX);
            self.last.drain(..surplus);
        }
    }

    fn last_line(&self) -> String {
        let mut lines = self.last.rsplit(|b| *b == b'\n').map(<[u8]>::trim_ascii);
        plain(&String::from_utf8_lossy(lines.find(|line| !line.is_empty()).unwrap_or_default()))
    }
}

/// The last failure of each probe, until it passes.
#[derive(Default)]
pub(super) struct Checks {
    faults: [Option<Fault>; 5],
    pub(super) outputs: [Option<CheckOutput>; 5],
    /// The latest hook with an action, and its index.
    pub(super) hook: Option<(Stage, usize)>,
    /// The last reported reason why the container is not ready.
    told: String,
}

/// Makes untrusted text safe for one line.
fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn probe(spec: &ContainerSpec, probe_kind: ProbeKind) -> Option<&Probe> {
    match probe_kind {
        ProbeKind::Ready => spec.ready.as_ref(),
        ProbeKind::Live => spec.live.as_ref(),
        ProbeKind::Start => spec.start.as_ref(),
        ProbeKind::Primary => spec.primary.as_ref(),
        ProbeKind::Hook => None,
    }
}

/// A check as its spec names it: `http :8080/healthz`.
fn name(check: &Check) -> String {
    let command =
        |argv: &[String]| plain(&argv.join(" ")).chars().take(COMMAND_CHARS_MAX).collect();
    match check {
        Check::Http { port, path } | Check::Request { port, path, tls: false, .. } => {
            format!("http :{port}{path}")
        }
        Check::Request { port, path, tls: true, .. } => format!("https :{port}{path}"),
        Check::Tcp { port } => format!("tcp :{port}"),
        Check::Grpc { port, service } if service.is_empty() => format!("grpc :{port}"),
        Check::Grpc { port, service } => format!("grpc :{port}/{service}"),
        Check::Exec { argv } => command(argv),
    }
}

fn port(check: &Check) -> Option<u16> {
    match check {
        Check::Http { port, .. }
        | Check::Tcp { port }
        | Check::Grpc { port, .. }
        | Check::Request { port, .. } => Some(*port),
        Check::Exec { .. } => None,
    }
}

impl Shell {
    /// What a probe or the latest hook does. Only a hook has a user, a directory and variables.
    fn check(&self, i: usize, probe_kind: ProbeKind) -> Option<(&Check, Option<&LifecycleHook>)> {
        let spec = self.spec.containers.get(i)?;
        if probe_kind != ProbeKind::Hook {
            return Some((&probe(spec, probe_kind)?.check, None));
        }
        let hook = match self.containers.get(i)?.checks.hook? {
            (Stage::PostStart, index) => spec.post_start.get(index)?,
            (Stage::PreStop, index) => spec.pre_stop.get(index)?,
        };
        Some((hook.action.as_ref()?, Some(hook)))
    }

    pub(super) fn begin_check(&mut self, i: usize, probe_kind: ProbeKind) -> Option<Input> {
        let (check, hook) = self.check(i, probe_kind)?;
        let bad = Some(Input::Checked(i, probe_kind, false));
        let start = |port, ask| TcpCheck::start(&self.spec.addresses, port, ask);
        let started = match check {
            Check::Http { port, path } => {
                start(*port, CheckRequest::Http { path, headers: &[], tls: false })
            }
            Check::Request { port, path, tls, headers } => {
                start(*port, CheckRequest::Http { path, headers, tls: *tls })
            }
            Check::Tcp { port } => start(*port, CheckRequest::Connection),
            Check::Grpc { port, service } => start(*port, CheckRequest::Grpc { service }),
            Check::Exec { argv } => {
                let exec = super::ExecSpec {
                    container: self.name(i),
                    argv: argv.clone(),
                    env: hook.map(|it| it.env.clone()).unwrap_or_default(),
                    workdir: hook.map(|it| it.workdir.clone()).unwrap_or_default(),
                    user: hook.map(|it| it.user.clone()).unwrap_or_default(),
                };
                let stdio = self.check_stdio(i, probe_kind);
                return match self.join(Owner::Check(i, probe_kind), &exec, stdio, false) {
                    Ok(_) => None,
                    Err(failure) => {
                        self.note_check(i, probe_kind, Some(not_started(&failure)));
                        bad
                    }
                };
            }
        };
        match started {
            Ok(check) => {
                self.checks.push(PendingCheck { container: i, probe_kind, check, gone: false });
                None
            }
            Err(fault) => {
                self.note_check(i, probe_kind, Some(fault));
                bad
            }
        }
    }

    /// Without a pipe its output goes to `/dev/null`.
    fn check_stdio(&mut self, i: usize, probe_kind: ProbeKind) -> [Option<OwnedFd>; 3] {
        let c = self.containers.get_mut(i);
        let Some(slot) = c.and_then(|c| c.checks.outputs.get_mut(probe_kind as usize)) else {
            return [None, None, None];
        };
        if slot.is_none() {
            *slot = CheckOutput::new().ok();
        }
        let Some(output) = slot else { return [None, None, None] };
        output.drain();
        output.last.clear();
        let write = || rustix::io::fcntl_dupfd_cloexec(output.write.as_fd(), 3).ok();
        [None, write(), write()]
    }

    pub(super) fn check_wrote(&mut self, i: usize, probe_kind: ProbeKind) {
        let c = self.containers.get_mut(i);
        let output = c.and_then(|c| c.checks.outputs.get_mut(probe_kind as usize)?.as_mut());
        output.into_iter().for_each(CheckOutput::drain);
    }

    fn note_check(&mut self, i: usize, probe_kind: ProbeKind, fault: Option<Fault>) {
        let c = self.containers.get_mut(i);
        if let Some(slot) = c.and_then(|c| c.checks.faults.get_mut(probe_kind as usize)) {
            *slot = fault;
        }
    }

    /// Describes a probe's last failure, with advice.
    pub(super) fn describe_check(&self, i: usize, probe_kind: ProbeKind) -> String {
        let hook = self.containers.get(i).and_then(|c| c.checks.hook);
        let kind = match (probe_kind, hook) {
            (ProbeKind::Ready, _) => "`ready` probe",
            (ProbeKind::Live, _) => "`live` probe",
            (ProbeKind::Start, _) => "`start` probe",
            (ProbeKind::Primary, _) => "`primary` probe",
            (ProbeKind::Hook, Some((Stage::PreStop, _))) => "`pre_stop` hook",
            (ProbeKind::Hook, _) => "`post_start` hook",
        };
        let check = self.check(i, probe_kind).map(|(check, _)| check);
        let fault = self.containers.get(i).and_then(|c| c.checks.faults.get(probe_kind as usize));
        let (Some(check), Some(Some(fault))) = (check, fault) else {
            return format!("{kind} failed");
        };
        let got = match fault {
            Fault::Refused => {
                let advice = port(check).map(|port| {
                    listeners::advice(port, &listeners::find(), self.spec.host_network)
                });
                format!("connection refused: {}", advice.unwrap_or_default())
            }
            other => plain(&other.to_string()),
        };
        format!("{kind} ({}) failed: {got}", name(check))
    }

    /// Reports why a container is not ready, unless the reason is unchanged.
    pub(super) fn report_unready(&mut self, i: usize, probe_kind: ProbeKind) {
        let text = self.describe_check(i, probe_kind);
        let Some(c) = self.containers.get_mut(i).filter(|c| c.checks.told != text) else { return };
        c.checks.told.clone_from(&text);
        let container = self.name(i);
        self.broadcast(&Reply::NotReady { container, text });
    }

    /// Clears the reported reason once the container is ready.
    pub(super) fn forget_unready(&mut self, i: usize) {
        if let Some(c) = self.containers.get_mut(i) {
            c.checks.told.clear();
        }
    }

    /// The current reasons for unready containers, for a new client.
    pub(super) fn unready(&self) -> impl Iterator<Item = Reply> {
        let told = self.containers.iter().map(|c| &c.checks.told).enumerate();
        let told = told.filter(|(_, text)| !text.is_empty());
        told.map(|(i, text)| Reply::NotReady { container: self.name(i), text: text.clone() })
    }

    /// It has taken longer than its timeout.
    pub(super) fn check_timed_out(&mut self, i: usize, probe_kind: ProbeKind) {
        self.check_wrote(i, probe_kind);
        let probe = self.spec.containers.get(i).and_then(|c| probe(c, probe_kind));
        let Some(probe) = probe else { return };
        let timeout_ms = probe.timeout_ms;
        let fault = match &probe.check {
            Check::Exec { .. } => {
                Fault::ExecTimeout { timeout_ms, output: self.wrote(i, probe_kind) }
            }
            _ => Fault::Timeout { timeout_ms },
        };
        self.note_check(i, probe_kind, Some(fault));
        self.cancel_check(i, probe_kind);
    }

    /// `: LAST LINE`, where a check's program wrote something.
    fn wrote(&self, i: usize, probe_kind: ProbeKind) -> String {
        let c = self.containers.get(i);
        let output = c.and_then(|c| c.checks.outputs.get(probe_kind as usize)?.as_ref());
        let line = output.map(CheckOutput::last_line).unwrap_or_default();
        if line.is_empty() { line } else { format!(": {line}") }
    }

    pub(super) fn cancel_check(&mut self, i: usize, probe_kind: ProbeKind) {
        self.checks.retain(|c| (c.container, c.probe_kind) != (i, probe_kind));
        for k in 0..self.joined.len() {
            if let Some(j) =
                self.joined.get_mut(k).filter(|j| j.owner == Owner::Check(i, probe_kind))
            {
                j.cancelled = true;
                self.kill_joined(k);
            }
        }
    }

    pub(super) fn check_ready(&mut self, k: usize) {
        let Some(c) = self.checks.get_mut(k).filter(|c| !c.gone) else { return };
        let fault = match c.check.advance() {
            Progress::Pending => return,
            Progress::Good => None,
            Progress::Bad(fault) => Some(fault),
        };
        c.gone = true;
        let (container, probe_kind, ok) = (c.container, c.probe_kind, fault.is_none());
        self.note_check(container, probe_kind, fault);
        self.feed(Input::Checked(container, probe_kind, ok));
    }

    /// The program of a check has ended, or could not be started.
    pub(super) fn check_ended(
        &mut self,
        i: usize,
        probe_kind: ProbeKind,
        exit: Exit,
        failure: Option<&Failure>,
    ) {
        self.check_wrote(i, probe_kind);
        let ok = failure.is_none() && exit.success();
        let fault = match (failure, exit.code, exit.signal) {
            _ if ok => None,
            (Some(failure), ..) => Some(not_started(failure)),
            (None, Some(code), _) => {
                Some(Fault::Exited { code, output: self.wrote(i, probe_kind) })
            }
            (None, None, signal) => {
                let (signal, output) = (signal.unwrap_or(0), self.wrote(i, probe_kind));
                Some(Fault::Killed { signal, output })
            }
        };
        self.note_check(i, probe_kind, fault);
        self.feed(Input::Checked(i, probe_kind, ok));
    }
}

fn not_started(Failure { step, errno, text }: &Failure) -> Fault {
    let reason = match step {
        Step::Exec if ExecFault::of(*step, *errno, text) == Some(ExecFault::NotFound) => {
            format!("{text}; use a command that the image has, or `http` instead")
        }
        Step::Exec | Step::User | Step::Workdir => text.clone(),
        _ => format!("{text}: {}", std::io::Error::from_raw_os_error(*errno)),
    };
    Fault::NotStarted { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_non_blank_line_is_kept_without_control_characters() {
        let mut output = CheckOutput::new().expect("pipe");
        let long = format!("{}\nno such \x1b[31mtable\r\n \n", "x".repeat(5000));
        rustix::io::write(&output.write, long.as_bytes()).expect("write");
        output.drain();
        assert_eq!(output.last_line(), "no such  [31mtable");
        assert!(output.last.len() <= OUTPUT_BYTES_MAX);
    }
}
