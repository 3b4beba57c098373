//! Connections to shims, and the events that shims send about their pods.

use std::os::fd::AsRawFd as _;

use compact::BTreeMap;
use containers::shim::{
    Condition, ContainerState, Event as ShimEvent, Exit, PodPhase, PodStatus, Remark, Shim,
};
use events::{Event, Termination};
use mio::unix::SourceFd;
use mio::{Interest, Token};
use pods::{Failure, Input};
use wiring::shutdown::Shutdown;

use super::exits::{exit_event, named_signal, start_failure_event, stop_event};
use super::sessions::Sessions;
use super::{LocalPod, LocalPods};
use crate::events::About;
use crate::node::Outbox;

/// Lower tokens belong to the event loop's other sockets.
const FIRST_SHIM_TOKEN: usize = 16;

pub(super) struct Connection {
    pub(super) shim: Shim,
    pub(super) sessions: Sessions,
    token: usize,
}

/// The shims' sockets in the event loop.
pub(super) struct Sockets {
    pub(super) registry: mio::Registry,
    /// The claim id of each token.
    claims: BTreeMap<usize, String>,
    next_token: usize,
    /// Shims that have closed their socket but are not reaped yet.
    exiting: Vec<Shim>,
}

impl Sockets {
    pub(super) fn new(registry: mio::Registry) -> Self {
        Self {
            registry,
            claims: BTreeMap::new(),
            next_token: FIRST_SHIM_TOKEN,
            exiting: Vec::new(),
        }
    }

    pub(super) fn close(&mut self, Connection { mut shim, token, .. }: Connection) {
        self.claims.remove(&token);
        // A shim closes its socket a moment before it exits.
        if !shim.reap() {
            self.exiting.push(shim);
        }
    }

    pub(super) fn reap(&mut self) {
        self.exiting.retain_mut(|shim| !shim.reap());
    }
}

/// A container's state as its shim reported it.
#[derive(Debug, Default)]
pub(super) struct ContainerInfo {
    pub(super) state: &'static str,
    /// Its first process; valid while it is running.
    pub(super) pid: u32,
    pub(super) restarts: u32,
    pub(super) reason: String,
    /// Its last exit.
    pub(super) exit: Option<Exit>,
    /// At that exit it left background processes, which were killed.
    pub(super) left_processes: bool,
    /// Output missing from its log, as of the last status.
    pub(super) log_dropped_bytes: u64,
    /// What the shim has reported about the coming exit.
    pending: Termination,
}

impl LocalPods {
    pub(super) fn watch_shim(
        &mut self,
        claim: &str,
        mut shim: Shim,
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        let token = self.sockets.next_token;
        self.sockets.next_token += 1;
        let mut fd = SourceFd(&shim.as_raw_fd());
        if let Err(error) =
            self.sockets.registry.register(&mut fd, Token(token), Interest::READABLE)
        {
            out.event(
                super::about_claim(claim, self.get(claim)),
                Event::PodWatchFailed { error: error.to_string() },
            );
        }
        if let Some(pod) = self.pods.get_mut(claim) {
            if pod.checkpoint.has_host_access(sched::spec::host_access::NETWORK) {
                // A shim that is gone is noticed below.
                let _ = shim.request_fds();
            }
            pod.shim = Some(Connection { shim, sessions: Sessions::default(), token });
            self.sockets.claims.insert(token, claim.to_owned());
        }
        // Polling is edge-triggered: events sent before the registration would be missed.
        self.shim_readable(Token(token), shutdown, out);
    }

    pub(crate) fn shim_readable(
        &mut self,
        Token(token): Token,
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        let Some(claim) = self.sockets.claims.get(&token).cloned() else { return };
        let Some(connection) = self.connection(&claim) else { return };
        let events = connection.shim.recv().unwrap_or_else(|error| {
            out.event(
                format!("pod/{claim}"),
                Event::PodSupervisorUnreadable { error: error.to_string() },
            );
            vec![ShimEvent::Gone]
        });
        for event in events {
            self.handle_event(&claim, event, shutdown, out);
        }
    }

    fn about_pod(&self, claim: &str) -> About {
        let pod = self.pods.get(claim);
        pod.map_or_else(|| format!("pod/{claim}").into(), |pod| About::pod(pod.record()))
    }

    fn container(&mut self, claim: &str, container: &str) -> Option<&mut ContainerInfo> {
        Some(self.pods.get_mut(claim)?.containers.entry(container.to_owned()).or_default())
    }

    pub(super) fn is_main(&self, claim: &str, container: &str) -> bool {
        self.pods.get(claim).is_some_and(|l| l.checkpoint.is_main(container))
    }

    fn handle_event(
        &mut self,
        claim: &str,
        event: ShimEvent,
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        let about = self.about_pod(claim);
        let claim = claim.to_owned();
        match event {
            ShimEvent::Status(status) => {
                self.handle_status(claim.clone(), &status, shutdown, out);
                if let Some(connection) = self.connection(&claim) {
                    connection.sessions.status_arrived();
                }
            }
            ShimEvent::Started { container, restarts, pid } => {
                if let Some(info) = self.container(&claim, &container) {
                    (info.state, info.restarts, info.pid) = ("running", restarts, pid);
                    info.left_processes = false;
                }
                failpoint::hit("running");
                // The pod runs when its main containers do.
                if self.is_main(&claim, &container) {
                    let ready = self.pods.get(&claim).is_some_and(|l| l.ready);
                    self.step(Input::Running { claim, ready }, out);
                }
            }
            ShimEvent::Ready { container, ready, pod_ready } => {
                if ready {
                    self.note(&claim, format!("probe {container}"), None, out);
                }
                self.handle_readiness(claim, pod_ready, out);
            }
            ShimEvent::NotReady { container, text } => {
                let topic = format!("probe {container}");
                let note = Event::ContainerNotReady { container, error: text };
                self.note(&claim, topic, Some(note), out);
            }
            ShimEvent::Fds { netns: Some(netns), .. } => {
                super::host_network::start_relay(self, &claim, netns, out)
            }
            ShimEvent::Primary(primary) => {
                let observed = sched::PodObservation::Primary(primary);
                out.observe(&claim, observed);
            }
            ShimEvent::Exited { container, exit, restart_in_ms } => {
                self.handle_exit(claim, about, &container, exit, restart_in_ms, out);
            }
            ShimEvent::Failed { container, step, errno, text, retry_in_ms } => {
                let failed = start_failure_event(&container, (step, errno, &text), retry_in_ms);
                self.handle_start_failure(claim, about, &container, failed, retry_in_ms, out);
            }
            ShimEvent::Unhealthy { container, text } => {
                if let Some(info) = self.container(&claim, &container) {
                    info.pending.probe_error = Some(text.clone());
                }
                out.event(about, Event::ContainerUnhealthy { container, error: text });
            }
            ShimEvent::HookFailed { container, text } => {
                out.event(about, Event::ContainerHookFailed { container, error: text });
            }
            ShimEvent::LastLine { container, text } => {
                if let Some(info) = self.container(&claim, &container) {
                    info.pending.last_output = Some(text).filter(|text| !text.is_empty());
                }
            }
            ShimEvent::Remark { container, remark } => {
                self.handle_remark(&claim, about, &container, remark, out);
            }
            ShimEvent::Condition(condition) => {
                if let Some(event) = isolation_event(condition) {
                    out.event(about, event);
                }
            }
            ShimEvent::Stopped => self.handle_stopped(claim, shutdown, out),
            ShimEvent::Gone => {
                if let Some(connection) = self.pods.get_mut(&claim).and_then(|pod| pod.shim.take())
                {
                    self.sockets.close(connection);
                }
                self.step(Input::ShimGone { claim }, out);
            }
            event => {
                if let Some(connection) = self.connection(&claim) {
                    connection.sessions.handle_event(event);
                }
            }
        }
    }

    fn handle_remark(
        &mut self,
        claim: &str,
        about: About,
        container: &str,
        remark: Remark,
        out: &mut Outbox,
    ) {
        let is_cut_short = self.get(claim).is_some_and(|pod| pod.is_cut_short(container));
        match (remark, self.container(claim, container)) {
            (Remark::IgnoredStopSignal { signal, grace_ms }, Some(info)) => {
                let (container, signal) = (container.to_owned(), named_signal(signal));
                info.pending.ignored_stop = (!is_cut_short).then_some((signal, grace_ms));
                // No other shutdown has a limit.
                let setting = is_cut_short.then_some("power_button_seconds");
                out.event(
                    about,
                    Event::ContainerStopTimeout { container, signal, grace_ms, setting },
                );
            }
            (Remark::LeftProcesses, Some(info)) => {
                (info.left_processes, info.pending.left_processes) = (true, true);
            }
            (Remark::LogDropped, _) => {
                let (topic, note) = log_dropped_note(container);
                self.note(claim, topic, Some(note), out);
            }
            _ => {}
        }
    }

    /// The shim still holds the pod's mounts, so teardown waits for its exit.
    fn handle_stopped(&mut self, claim: String, shutdown: &Shutdown, out: &mut Outbox) {
        // Pods that a shutdown stops have not completed: they run again elsewhere.
        let over = self.pods.get(&claim).and_then(|pod| pod.completion());
        if let Some(ok) = over.filter(|_| !shutdown.is_closed()) {
            self.step(Input::Over { claim: claim.clone(), ok }, out);
        }
        if self.connection(&claim).is_none_or(|c| c.shim.quit().is_err()) {
            self.step(Input::ShimGone { claim }, out);
        }
    }

    /// A status replaces events that were lost because no agent read them, or not fast enough.
    pub(super) fn handle_status(
        &mut self,
        claim: String,
        status: &PodStatus,
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        let Some(pod) = self.pods.get_mut(&claim) else { return };
        let ends = missed_exits(&pod.containers, status);
        let about = self.about_pod(&claim);
        for (container, exit, restart_in_ms) in ends {
            self.handle_exit(claim.clone(), about.clone(), &container, exit, restart_in_ms, out);
        }
        if let Some(pod) = self.pods.get_mut(&claim) {
            let before = std::mem::take(&mut pod.containers);
            pod.containers = carry_over(before, containers_of(status));
        }
        if status.phase == PodPhase::Stopped {
            return self.handle_stopped(claim, shutdown, out);
        }
        self.handle_readiness(claim, status.ready, out);
    }

    fn handle_exit(
        &mut self,
        claim: String,
        about: About,
        container: &str,
        exit: Exit,
        restart_in_ms: Option<u32>,
        out: &mut Outbox,
    ) {
        // The probe's note was about the run that has ended.
        self.note(&claim, format!("probe {container}"), None, out);
        let details =
            self.container(&claim, container).map(|info| std::mem::take(&mut info.pending));
        let details = Termination { restart_in_ms, ..details.unwrap_or_default() };
        // A container that failed its liveness probe has failed even if it exits with 0.
        let succeeded = exit.success() && details.probe_error.is_none();
        let is_stopping = self.get(&claim).is_some_and(|pod| pod.is_stopping);
        let event = if is_stopping { stop_event } else { exit_event }(container, exit, details);
        let reason = event.to_string();
        out.event(about, event);
        if let Some(info) = self.container(&claim, container) {
            info.state = match (restart_in_ms, succeeded) {
                (Some(_), _) => "backing off",
                (None, true) => "done",
                (None, false) => "failed",
            };
            info.reason.clone_from(&reason);
            info.exit = Some(exit);
        }
        let main = self.is_main(&claim, container);
        // After a container has completed the pod goes on, unless it was the last main one.
        let goes_on = !main || self.pods.get(&claim).is_some_and(|pod| pod.mains_run());
        if restart_in_ms.is_none() && succeeded && goes_on {
            return;
        }
        if main {
            self.set_ready(&claim, false);
        }
        let Exit { code, signal, oom } = exit;
        let restarts = restart_in_ms.is_some();
        self.step(Input::Exited { claim, restarts, code, signal, oom, reason }, out);
    }

    fn handle_start_failure(
        &mut self,
        claim: String,
        about: About,
        container: &str,
        event: Event,
        retry_in_ms: Option<u32>,
        out: &mut Outbox,
    ) {
        let reason = event.to_string();
        out.event(about, event);
        self.set_ready(&claim, false);
        if let Some(info) = self.container(&claim, container) {
            info.state = if retry_in_ms.is_some() { "backing off" } else { "failed" };
            info.reason.clone_from(&reason);
        }
        if retry_in_ms.is_some() {
            let (code, signal, oom) = (None, None, false);
            self.step(Input::Exited { claim, restarts: true, code, signal, oom, reason }, out);
        } else {
            self.step(Input::Broken { claim, failure: Failure { reason, retryable: false } }, out);
        }
    }

    pub(crate) fn set_ready(&mut self, claim: &str, ready: bool) {
        if let Some(pod) = self.pods.get_mut(claim) {
            pod.ready = ready;
        }
    }

    fn handle_readiness(&mut self, claim: String, ready: bool, out: &mut Outbox) {
        self.set_ready(&claim, ready);
        // An unready pod is not reported as running while a main container has yet to start or
        // is backing off.
        let up = self.pods.get(&claim).is_some_and(|pod| pod.mains_run());
        if ready || up {
            self.step(Input::Running { claim, ready }, out);
        }
    }
}

impl LocalPod {
    /// Whether the pod has run to completion, and if so, whether it succeeded. Sidecars are stopped
    /// after the main containers, so their exit codes do not count.
    fn completion(&self) -> Option<bool> {
        let state = |name: &String| self.containers.get(name).map_or("", |info| info.state);
        let (mains, others): (Vec<&String>, Vec<&String>) =
            self.checkpoint.containers.iter().partition(|name| self.checkpoint.is_main(name));
        if !self.checkpoint.ends {
            None
        } else if mains.iter().all(|name| matches!(state(name), "done" | "failed")) {
            Some(mains.iter().all(|name| state(name) == "done"))
        } else {
            // An init container failed for good, so the main ones never started.
            others.iter().any(|name| state(name) == "failed").then_some(false)
        }
    }

    /// Whether at least one main container runs and all other main ones have completed.
    pub(in crate::node) fn mains_run(&self) -> bool {
        let mains = self.checkpoint.containers.iter().filter(|c| self.checkpoint.is_main(c));
        let completed = |info: &ContainerInfo| {
            info.state == "done" && info.exit.is_some_and(|exit| exit.success())
        };
        let mut rest = mains
            .map(|c| self.containers.get(c))
            .filter(|info| !info.is_some_and(completed))
            .peekable();
        rest.peek().is_some() && rest.all(|info| info.is_some_and(|info| info.state == "running"))
    }
}

/// The note about dropped log output, and its topic.
pub(super) fn log_dropped_note(container: &str) -> (String, Event) {
    (format!("log {container}"), Event::ContainerLogDropped { container: container.to_owned() })
}

/// The event for an isolation feature that a pod runs without.
fn isolation_event(condition: Condition) -> Option<Event> {
    let os = |errno| std::io::Error::from_raw_os_error(errno).to_string();
    Some(match condition {
        Condition::NoIdmap { container, errno } => {
            Event::RootfsNotIdmapped { container, error: os(errno) }
        }
        Condition::BindNotMapped { container, target, errno } => {
            Event::MountNotIdmapped { container, path: target, error: os(errno) }
        }
        Condition::NotPermitted { container, what, errno } => {
            Event::SettingNotPermitted { container, setting: what, error: os(errno) }
        }
        Condition::NoUserns => Event::UserNamespaceDisabled {},
        Condition::Unconfined { container } => Event::SeccompDisabled { container },
        // Missing cgroups and limits hold for every pod, and are node conditions already.
        _ => return None,
    })
}

/// Exits in a status that no event has reported: container, exit, and restart delay. For a running
/// pod, exits from before the agent first saw the container are left out.
fn missed_exits(
    info: &BTreeMap<String, ContainerInfo>,
    status: &PodStatus,
) -> Vec<(String, Exit, Option<u32>)> {
    let stopped = status.phase == PodPhase::Stopped;
    let ends = status.containers.iter().filter_map(|c| {
        let missed = match info.get(&c.name) {
            Some(before) => {
                let runs_on =
                    matches!(c.state, ContainerState::Running { .. } | ContainerState::Stopping);
                before.state == "running" && !(runs_on && c.restarts == before.restarts)
            }
            None => stopped,
        };
        let restart_in_ms = match c.state {
            ContainerState::Backoff { restart_in_ms } => Some(restart_in_ms),
            ContainerState::Done => None,
            _ => Some(0),
        };
        Some((c.name.clone(), c.last_exit.filter(|_| missed)?, restart_in_ms))
    });
    ends.collect()
}

/// Keeps the details that events gave and a status lacks: why a container is being stopped, and the
/// full reason of its last exit. They last until it restarts.
fn carry_over(
    mut before: BTreeMap<String, ContainerInfo>,
    mut now: BTreeMap<String, ContainerInfo>,
) -> BTreeMap<String, ContainerInfo> {
    for (container, info) in &mut now {
        let same_life = |old: &ContainerInfo| old.restarts == info.restarts;
        let Some(old) = before.remove(container).filter(same_life) else { continue };
        match (old.state, info.state) {
            (_, "running" | "stopping") => info.pending = old.pending,
            ("backing off", "backing off") | ("failed" | "done", "done") => {
                (info.state, info.reason) = (old.state, old.reason);
                info.left_processes = old.left_processes;
            }
            _ => {}
        }
    }
    now
}

pub(super) fn containers_of(status: &PodStatus) -> BTreeMap<String, ContainerInfo> {
    let of = |c: &containers::shim::ContainerStatus| {
        let state = match c.state {
            ContainerState::Waiting => "waiting",
            ContainerState::Running { .. } => "running",
            ContainerState::Backoff { .. } => "backing off",
            ContainerState::Stopping => "stopping",
            ContainerState::Done => "done",
        };
        let failed = c.last_failure.as_ref();
        let reason = match (failed, c.last_exit) {
            (Some((step, errno, text)), _) => {
                start_failure_event(&c.name, (*step, *errno, text), None).to_string()
            }
            (None, Some(exit)) => exit_event(&c.name, exit, Termination::default()).to_string(),
            (None, None) => String::new(),
        };
        let (restarts, log_dropped_bytes) = (c.restarts, c.log_dropped_bytes);
        let exit = c.last_exit;
        let info = ContainerInfo {
            state,
            pid: if let ContainerState::Running { pid, .. } = c.state { pid } else { 0 },
            restarts,
            reason,
            exit,
            log_dropped_bytes,
            ..ContainerInfo::default()
        };
        (c.name.clone(), info)
    };
    status.containers.iter().map(of).collect()
}

#[cfg(test)]
mod tests {
    use containers::shim::ContainerStatus;

    use super::*;

    #[test]
    fn a_stop_reason_survives_a_status_but_not_a_restart() {
        let told = |restarts| {
            let probe_error = Some("its probe failed".to_owned());
            let ignored_stop = Some((named_signal(15), 1));
            let info = ContainerInfo {
                state: "running",
                restarts,
                pending: Termination { probe_error, ignored_stop, ..Termination::default() },
                ..ContainerInfo::default()
            };
            BTreeMap::from([("c".to_owned(), info)])
        };
        let now = |state, restarts| {
            let mut info = containers_of(&status(PodPhase::Running, state, restarts));
            let (_, only) = info.pop_first().unwrap();
            BTreeMap::from([("c".to_owned(), only)])
        };
        for (state, restarts, kept) in [
            (ContainerState::Stopping, 1, true),
            (ContainerState::Stopping, 2, false),
            (ContainerState::Backoff { restart_in_ms: 5 }, 1, false),
        ] {
            let info = carry_over(told(1), now(state, restarts));
            assert_eq!(info["c"].pending.probe_error.is_some(), kept);
            assert_eq!(info["c"].pending.ignored_stop.is_some(), kept);
        }
    }

    #[test]
    fn a_status_keeps_exit_details_and_updates_dropped_bytes() {
        let waits = ContainerState::Backoff { restart_in_ms: 5 };
        let runs = ContainerState::Running { pid: 7, ready: true };
        let done = ContainerState::Done;
        for (told, state, restarts, kept) in [
            ("backing off", waits, 1, true),
            ("backing off", waits, 2, false),
            ("backing off", done, 1, false),
            ("failed", done, 1, true),
            ("done", done, 1, true),
            ("failed", runs, 2, false),
        ] {
            let info = ContainerInfo {
                state: told,
                restarts: 1,
                reason: "in more words".into(),
                log_dropped_bytes: 1,
                ..ContainerInfo::default()
            };
            let before = BTreeMap::from([("c".to_owned(), info)]);
            let mut snapshot = status(PodPhase::Running, state, restarts);
            snapshot.containers[0].log_dropped_bytes = 70;
            let now = carry_over(before, containers_of(&snapshot));
            assert_eq!(now["c"].reason == "in more words", kept, "{told} {state:?}");
            assert!(!kept || now["c"].state == told, "{told} {state:?}");
            assert_eq!(now["c"].log_dropped_bytes, 70);
        }
    }

    fn status(phase: PodPhase, state: ContainerState, restarts: u32) -> PodStatus {
        let exit = Exit { code: Some(3), signal: None, oom: false };
        let container = ContainerStatus {
            name: "c".into(),
            state,
            restarts,
            last_exit: Some(exit),
            last_failure: None,
            log_dropped_bytes: 0,
        };
        let (id, containers, conditions) = ("p".into(), vec![container], Vec::new());
        PodStatus { id, shim_pid: 1, phase, ready: false, containers, conditions }
    }

    #[test]
    fn a_status_reports_only_missed_exits() {
        let running = |restarts| {
            let info = ContainerInfo { state: "running", restarts, ..ContainerInfo::default() };
            BTreeMap::from([("c".to_owned(), info)])
        };
        let ends = |info: &BTreeMap<String, ContainerInfo>,
                    phase,
                    state,
                    restarts|
         -> Vec<Option<u32>> {
            missed_exits(info, &status(phase, state, restarts)).iter().map(|end| end.2).collect()
        };
        let (up, over) = (PodPhase::Running, PodPhase::Stopped);
        let runs = ContainerState::Running { pid: 7, ready: true };
        let waits = ContainerState::Backoff { restart_in_ms: 500 };
        assert_eq!(ends(&running(1), up, runs, 1), [], "it runs on");
        assert_eq!(ends(&running(1), up, runs, 2), [Some(0)], "it ended and runs again");
        assert_eq!(ends(&running(1), up, waits, 1), [Some(500)]);
        assert_eq!(ends(&running(1), over, ContainerState::Done, 1), [None]);
        let done = containers_of(&status(over, ContainerState::Done, 1));
        assert_eq!(ends(&done, over, ContainerState::Done, 1), [], "told already");
        let nothing = BTreeMap::new();
        assert_eq!(ends(&nothing, up, waits, 1), [], "history");
        assert_eq!(ends(&nothing, over, ContainerState::Done, 1), [None], "nobody else will tell");
    }
}
