//! PID 1's poll loop: processes, signals and the link to the agent.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::core::{Core, Input, Output, Settings};
use super::link::{self, InitEnd, ToAgent};
use super::supervisor::{AgentMode, SupervisorConfig};
use super::{Config, Mode, log};
use crate::machine::kexec::LoadError;
use crate::machine::phase::{DRAIN_US, Event, Machine, Phase};
use crate::machine::{self, BootState, Power};
use crate::sys;

/// The most children reaped in one turn of the loop.
const REAPS_MAX: usize = 256;
/// The most messages read from the agent in one turn of the loop.
const MESSAGES_MAX: usize = 64;
/// The polling interval during shutdown, for conditions that have no descriptor to wait on.
const END_POLL_MS: u64 = 10;
/// After this idle time, PID 1 releases the pages of its executable.
const QUIET_MS: u64 = 1_000;
/// A larger configuration file is left to the agent, which reads `maintenance` too.
const CONFIG_BYTES_MAX: usize = 1 << 20;

pub(super) struct Shell<'a> {
    config: &'a Config,
    core: Core,
    signals: OwnedFd,
    link: Option<InitEnd>,
    /// `None` in a PID namespace.
    booted: Option<BootState>,
    /// The thread that syncs and unmounts.
    unmounting: Option<std::thread::JoinHandle<()>>,
    /// When the executable's pages are released, unless something happens first.
    quiet_at_ms: Option<u64>,
}

impl<'a> Shell<'a> {
    pub(super) fn new(
        config: &'a Config,
        settings: Settings,
        booted: Option<BootState>,
    ) -> rustix::io::Result<Self> {
        // PID 1 receives from its own namespace only the signals that it has handlers for.
        let signals =
            sys::signal_pipe(&[libc::SIGTERM, libc::SIGINT, libc::SIGPWR, libc::SIGCHLD])?;
        let (machine, faults) = match &booted {
            Some(booted) => (booted.machine.clone(), booted.faults.clone()),
            None => (namespace(), Vec::new()),
        };
        let core = Core::new(settings, machine, faults);
        Ok(Self { config, core, signals, link: None, booted, unmounting: None, quiet_at_ms: None })
    }

    /// Runs until shutdown and returns the namespace's exit code.
    pub(super) fn run(&mut self) -> i32 {
        let mut inputs = VecDeque::from([Input::Timer]);
        let mut outputs = Vec::new();
        loop {
            while let Some(input) = inputs.pop_front() {
                self.core.step(machine::monotonic_ms(), input, &mut outputs);
                for output in outputs.drain(..) {
                    self.quiet_at_ms = Some(machine::monotonic_ms() + QUIET_MS);
                    if let Output::End(power) = output {
                        return self.end(power);
                    }
                    if let Some(input) = perform(self, output) {
                        inputs.push_back(input);
                    }
                }
            }
            let more = self.gather(&mut inputs);
            if inputs.is_empty() && !more {
                self.sleep();
            }
        }
    }

    fn log(&self, line: std::fmt::Arguments<'_>) {
        match self.config.mode {
            Mode::Machine => machine::console::write_line(line),
            Mode::Namespace => log(line),
        }
    }

    /// Collects pending events without blocking, and returns whether more may be pending.
    ///
    /// Signals are read before children are reaped, so that a child that exits in between wakes the
    /// loop again. But the agent's messages are queued before a stop signal, so that an agent that
    /// has just come up is asked to drain.
    fn gather(&mut self, inputs: &mut VecDeque<Input>) -> bool {
        let stops = self.read_signals();
        self.read_messages(inputs);
        inputs.extend(stops);
        let more = self.reap(inputs);
        let now_ms = machine::monotonic_ms();
        if self.core.next_deadline().is_some_and(|at| at <= now_ms) {
            inputs.push_back(Input::Timer);
        }
        if self.unmounting.as_ref().is_some_and(std::thread::JoinHandle::is_finished) {
            self.unmounting = None;
            inputs.push_back(Input::Unmounted);
        }
        if let Some(booted) = &mut self.booted {
            booted.tend(self.core.is_healthy(now_ms), inputs);
        }
        more
    }

    /// Returns the stop signals; SIGCHLD only serves to wake the loop. The pipe's size bounds the
    /// result.
    fn read_signals(&self) -> Vec<Input> {
        let mut stops = Vec::new();
        let mut byte = [0u8; 1];
        while let Ok(1) = rustix::io::read(&self.signals, &mut byte) {
            stops.extend(match i32::from(byte[0]) {
                libc::SIGTERM => Some(Input::Stop(Power::Off, "SIGTERM")),
                libc::SIGPWR => Some(Input::Button("SIGPWR")),
                libc::SIGINT => Some(Input::Stop(Power::Reboot, "SIGINT")),
                _ => None,
            });
        }
        stops
    }

    /// Reaps up to [`REAPS_MAX`] children, and returns whether more may be waiting.
    fn reap(&mut self, inputs: &mut VecDeque<Input>) -> bool {
        for _ in 0..REAPS_MAX {
            let pid = match sys::peek_ended() {
                Ok(Some(pid)) => pid,
                Err(Errno::CHILD) if self.core.phase() == Phase::Killing => {
                    inputs.push_back(Input::AllExited);
                    return false;
                }
                Ok(None) | Err(_) => return false,
            };
            let status = sys::reap(pid).ok().flatten().unwrap_or(0);
            if self.core.agent() == Some(pid) {
                // Its last messages are handled before its exit.
                self.read_messages(inputs);
                self.link = None;
                inputs.push_back(Input::AgentEnded(describe(status)));
                // Stop here: the PID may be reused by the next child that is reaped.
                return true;
            }
            if let Some(booted) = &mut self.booted {
                let way_down = self.core.phase().is_way_down();
                booted.reaped_with(pid, status, way_down, inputs);
            }
        }
        true
    }

    fn read_messages(&mut self, inputs: &mut VecDeque<Input>) {
        for _ in 0..MESSAGES_MAX {
            let Some(link) = &self.link else { return };
            match link.receive() {
                Ok(Some(message)) => inputs.push_back(Input::Received(message)),
                Ok(None) => return,
                Err(crate::Error::Sys { .. }) => self.link = None,
                // An unknown message from a newer agent is ignored.
                Err(_) => {}
            }
        }
    }

    /// Blocks until an event or the next deadline.
    fn sleep(&mut self) {
        let now_ms = machine::monotonic_ms();
        if self.quiet_at_ms.take_if(|at| *at <= now_ms).is_some() {
            // Most of the mapped pages are boot code.
            sys::release_program_pages();
        }
        let mut until = self.core.next_deadline().into_iter().chain(self.quiet_at_ms).min();
        let mut fds = vec![PollFd::new(&self.signals, PollFlags::IN)];
        if let Some(link) = &self.link {
            fds.push(PollFd::from_borrowed_fd(link.as_fd(), PollFlags::IN));
        }
        if let Some(booted) = &self.booted {
            fds.extend(booted.fds().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
            until = until.into_iter().chain(booted.next_ms()).min();
        }
        if self.unmounting.is_some() || self.core.phase() == Phase::Killing {
            until = until.into_iter().chain([now_ms + END_POLL_MS]).min();
        }
        let timeout = until.map(|at| {
            let ms = at.saturating_sub(now_ms);
            let tv_nsec = (ms % 1000 * 1_000_000) as _;
            Timespec { tv_sec: i64::try_from(ms / 1000).unwrap_or(i64::MAX), tv_nsec }
        });
        // After EINTR the handler has written to the pipe, and the caller loops.
        let _ = poll(&mut fds, timeout.as_ref());
    }

    fn spawn(&mut self, mode: AgentMode, reason: &str) -> Input {
        self.link = None;
        match start(&self.config.agent, mode, reason) {
            Ok((pid, link)) => {
                self.link = Some(link);
                Input::Spawned(pid)
            }
            Err(e) => Input::SpawnFailed(format!("could not be started: {e}")),
        }
    }

    fn read_config(&self) -> SupervisorConfig {
        let Some(path) = &self.config.node_config else { return SupervisorConfig::Full };
        match configured_mode(path) {
            Ok(wanted) => wanted,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                self.log(format_args!(
                    "{} not found: waiting for an operator to configure this node",
                    path.display()
                ));
                // In a namespace the owner supplies the configuration, so there is no adoption.
                if self.booted.is_some() {
                    SupervisorConfig::Stranger
                } else {
                    SupervisorConfig::Nothing
                }
            }
            // The agent gives the better error message.
            Err(_) => SupervisorConfig::Full,
        }
    }

    fn end_all(&self, force: bool) {
        if !force {
            let _ = sys::kill(-1, libc::SIGTERM);
            return;
        }
        if self.booted.is_some() {
            machine::kill_cgroups();
        }
        let _ = sys::kill(-1, libc::SIGKILL);
    }

    fn unmount(&mut self) -> Option<Input> {
        if self.booted.is_none() {
            // The mounts disappear with the namespace.
            return Some(Input::Unmounted);
        }
        // A dead disk blocks sync(2) and umount(2) forever, and the core's deadline must still
        // fire.
        let hook = machine::has_shutdown_hook().then_some(Input::HookStarted);
        match std::thread::Builder::new().spawn(machine::sync_and_unmount) {
            Ok(thread) => self.unmounting = Some(thread),
            Err(_) => return Some(Input::Unmounted),
        }
        hook
    }

    fn end(&mut self, power: Power) -> i32 {
        match &mut self.booted {
            Some(booted) => booted.end(power),
            None => 0,
        }
    }
}

/// Executes an action. An immediate result is returned as the next input.
fn perform(shell: &mut Shell<'_>, output: Output) -> Option<Input> {
    match output {
        Output::ReadConfig => return Some(Input::ConfigRead(shell.read_config())),
        Output::Spawn(mode, reason) => return Some(shell.spawn(mode, &reason)),
        Output::Signal(pid, signal) => {
            let _ = sys::kill(i32::try_from(pid).unwrap_or(i32::MAX), signal);
        }
        Output::Send(message) => send_to_agent(shell, &message),
        Output::Log(line) => shell.log(format_args!("{line}")),
        Output::Report(phase, reason) => {
            let colon = if reason.is_empty() { "" } else { ": " };
            shell.log(format_args!("{}{colon}{reason}", phase.name()));
            send_to_agent(shell, &ToAgent::Phase { phase, reason });
        }
        Output::LoadKernel(dir) => {
            let Some(booted) = &mut shell.booted else {
                return Some(Input::Loaded(Err(LoadError::NotAMachine)));
            };
            return booted.load_kernel(&dir).err().map(|why| Input::Loaded(Err(why)));
        }
        Output::SignalAll { force } => shell.end_all(force),
        Output::Unmount => return shell.unmount(),
        // The caller handles this.
        Output::End(_) => {}
    }
    None
}

fn send_to_agent(shell: &mut Shell<'_>, message: &ToAgent) {
    if let Some(link) = &mut shell.link {
        link.send(message);
    }
}

/// A namespace has no boot phases to go through.
fn namespace() -> Machine {
    let mut machine = Machine::new(DRAIN_US);
    for event in [Event::Configured(true)].into_iter().chain([Event::Done { ok: true }; 4]) {
        machine.step(0, event, &mut Vec::new());
    }
    machine
}

fn start(agent: &[OsString], mode: AgentMode, reason: &str) -> crate::Result<(u32, InitEnd)> {
    let at = |e: &std::io::Error| crate::Error::io("start", "the agent", e);
    let (program, arguments) =
        agent.split_first().ok_or_else(|| at(&std::io::Error::from(Errno::INVAL)))?;
    let (ours, theirs) = InitEnd::pair()?;
    // Only this child inherits the descriptor: PID 1 starts one child at a time and closes its copy
    // below.
    rustix::io::fcntl_setfd(&theirs, rustix::io::FdFlags::empty()).map_err(|e| at(&e.into()))?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.env(link::ENV, theirs.as_raw_fd().to_string());
    // By default malloc's thread caches grow to 240 kB each. The systemd unit sets the same.
    command.env("GLIBC_TUNABLES", "glibc.malloc.tcache_max=128");
    match mode {
        AgentMode::Full => {}
        AgentMode::Maintenance => drop(command.args(["--maintenance", "--reason", reason])),
        AgentMode::Stranger => drop(command.arg("--stranger")),
    }
    let child = command.spawn().map_err(|e| at(&e))?;
    // Dropping the handle neither kills nor reaps the child; the loop does that.
    Ok((child.id(), ours))
}

/// Reads only the mode from the file. The agent parses all of it.
fn configured_mode(path: &Path) -> std::io::Result<SupervisorConfig> {
    let text = abi::file::read_text(path, CONFIG_BYTES_MAX)?;
    Ok(if asks_for_maintenance(&text) {
        SupervisorConfig::Maintenance
    } else {
        SupervisorConfig::Full
    })
}

/// `maintenance = true` before the first table.
fn asks_for_maintenance(text: &str) -> bool {
    text.lines().map(str::trim).take_while(|line| !line.starts_with('[')).any(|line| {
        let Some((key, value)) = line.split_once('=') else { return false };
        let value = value.split('#').next().unwrap_or_default();
        key.trim() == "maintenance" && value.trim() == "true"
    })
}

fn describe(status: i32) -> String {
    if libc::WIFEXITED(status) {
        format!("exited with code {}", libc::WEXITSTATUS(status))
    } else {
        format!("was killed by signal {}", libc::WTERMSIG(status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_is_one_line_at_the_top() {
        assert!(asks_for_maintenance("name = 'x'\n maintenance=true # for the disk\n"));
        assert!(!asks_for_maintenance("maintenance = false\n"));
        assert!(!asks_for_maintenance("# maintenance = true\n[labels]\nmaintenance = true\n"));
        assert!(!asks_for_maintenance(""));
    }

    #[test]
    fn a_missing_configuration_is_not_found() {
        let e = configured_mode(Path::new("/nonexistent/node.toml")).expect_err("no file");
        assert_eq!(e.kind(), std::io::ErrorKind::NotFound);
    }
}
