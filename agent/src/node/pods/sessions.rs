//! Requests to a running pod: exec, attach, port forwarding, logs and details.

use std::os::fd::{AsFd as _, OwnedFd};

use client::types::{Container as ContainerView, PodDetail};
use compact::BTreeMap;
use containers::shim::{ConnectId, Event as ShimEvent, ExecId, ExecSpec, Exit};
use tokio::sync::{mpsc, oneshot};

use super::LocalPods;
use super::exits::{exec_message, not_started_code};
use crate::node::{Error, reply};

/// An exec has at most two events: its terminal and its end.
const EXEC_EVENTS_MAX: usize = 2;
/// Pending requests of each kind for one pod; more are refused.
const SESSIONS_MAX: usize = 256;

pub struct ExecRequest {
    /// `APP.SLOT`.
    pub pod: String,
    pub namespace: String,
    /// The default is the first main container.
    pub container: Option<String>,
    pub argv: Vec<String>,
    /// Replaces and adds to the container's environment.
    pub env: Vec<(String, String)>,
    /// Standard input, output and error; without them the program gets a terminal.
    pub stdio: Option<[OwnedFd; 3]>,
    /// Columns and rows of that terminal.
    pub size: Option<(u16, u16)>,
    pub user: String,
    pub workdir: String,
}

/// A program that was started by exec.
pub struct ExecSession {
    pub claim: String,
    pub exec: ExecId,
    pub events: mpsc::Receiver<ExecEvent>,
}

#[derive(Debug)]
pub enum ExecEvent {
    /// The master side of its terminal.
    Terminal(OwnedFd),
    Exited(Exit),
    /// It could not be started.
    Failed {
        reason: String,
        /// The exit code that a shell would report.
        code: i32,
    },
}

/// A running container's streams.
#[derive(Debug)]
pub struct AttachSession {
    /// Standard input, if the spec keeps it open.
    pub input: Option<OwnedFd>,
    /// Output from now on.
    pub output: OwnedFd,
    /// Standard error, unless it runs on a terminal.
    pub errors: Option<OwnedFd>,
    /// It runs on a terminal, which is `input`.
    pub terminal: bool,
}

/// The channel on which a shim's answer arrives.
pub(crate) type Answer<T> = oneshot::Receiver<Result<T, Error>>;
type Waiter<T> = oneshot::Sender<Result<T, Error>>;

/// The requests that wait for one shim.
#[derive(Default)]
pub(super) struct Sessions {
    execs: BTreeMap<ExecId, mpsc::Sender<ExecEvent>>,
    /// With the container's name; the shim answers in order.
    attaching: Vec<(String, Waiter<AttachSession>)>,
    connecting: BTreeMap<ConnectId, Waiter<OwnedFd>>,
    refreshing: Vec<Waiter<()>>,
}

impl Sessions {
    /// Passes an answer of the shim on to its request.
    pub(super) fn handle_event(&mut self, event: ShimEvent) {
        let os = std::io::Error::from_raw_os_error;
        match event {
            ShimEvent::Terminal { exec, fd } => self.exec_event(exec, ExecEvent::Terminal(fd)),
            ShimEvent::ExecExited { exec, exit } => self.exec_event(exec, ExecEvent::Exited(exit)),
            ShimEvent::ExecFailed { exec, step, errno, text } => {
                let (reason, code) =
                    (exec_message(step, errno, &text), not_started_code(step, errno, &text));
                self.exec_event(exec, ExecEvent::Failed { reason, code });
            }
            ShimEvent::Attached { container, input, output, errors, terminal } => {
                self.attached(&container, Ok(AttachSession { input, output, errors, terminal }));
            }
            ShimEvent::AttachFailed { container, errno, text } => {
                let (name, error) = (container.clone(), os(errno));
                self.attached(&name, Err(Error::Attach { container, detail: text, error }));
            }
            ShimEvent::Connected { connect, socket } => self.connected(connect, Ok(socket)),
            ShimEvent::ConnectFailed { connect, errno, text } => {
                self.connected(connect, Err(Error::Connect { detail: text, error: os(errno) }));
            }
            _ => {}
        }
    }

    pub(super) fn status_arrived(&mut self) {
        self.refreshing.drain(..).for_each(|waiter| reply(waiter, Ok(())));
    }

    fn exec_event(&mut self, exec: ExecId, event: ExecEvent) {
        let last = !matches!(event, ExecEvent::Terminal(_));
        if let Some(sender) = self.execs.get(&exec) {
            // The caller may be gone, and surplus events of a faulty shim are dropped.
            let _ = sender.try_send(event);
        }
        if last {
            self.execs.remove(&exec);
        }
    }

    fn attached(&mut self, container: &str, result: Result<AttachSession, Error>) {
        if let Some(index) = self.attaching.iter().position(|(name, _)| name == container) {
            reply(self.attaching.remove(index).1, result);
        }
    }

    fn connected(&mut self, id: ConnectId, result: Result<OwnedFd, Error>) {
        if let Some(waiter) = self.connecting.remove(&id) {
            reply(waiter, result);
        }
    }
}

fn check_limit(waiting: usize, pod: &str) -> Result<(), Error> {
    if waiting < SESSIONS_MAX {
        return Ok(());
    }
    Err(Error::TooManySessions { pod: pod.into(), max: SESSIONS_MAX })
}

/// The first process of a running container.
pub(crate) fn container_pid(
    pods: &LocalPods,
    namespace: &str,
    pod: &str,
    container: Option<&str>,
) -> Result<u32, Error> {
    let (claim, container) = pods.find_container(namespace, pod, container)?;
    let info = pods.get(&claim).filter(|pod| pod.has_shim());
    let info = info.and_then(|pod| pod.containers.get(&container));
    info.filter(|info| info.state == "running").map(|info| info.pid).ok_or_else(|| not_running(pod))
}

fn not_running(pod: &str) -> Error {
    Error::PodNotRunning { pod: pod.into() }
}

fn unsent(pod: &str, error: containers::Error) -> Error {
    Error::Supervisor { pod: pod.into(), error: error.into() }
}

impl LocalPods {
    pub(crate) fn exec(&mut self, request: ExecRequest) -> Result<ExecSession, Error> {
        let (claim, container) =
            self.find_container(&request.namespace, &request.pod, request.container.as_deref())?;
        let connection = self.connection(&claim);
        let connection = connection.ok_or_else(|| not_running(&request.pod))?;
        check_limit(connection.sessions.execs.len(), &request.pod)?;
        let spec = ExecSpec {
            container,
            argv: request.argv,
            env: request.env,
            workdir: request.workdir,
            user: request.user,
        };
        if let Some((columns, rows)) = request.size {
            // If the shim is gone, the exec below reports it.
            let _ = connection.shim.terminal_size(columns, rows);
        }
        let started = match &request.stdio {
            Some([stdin, stdout, stderr]) => {
                connection.shim.exec(&spec, [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()])
            }
            None => connection.shim.exec_terminal(&spec),
        };
        let exec = started.map_err(|e| unsent(&request.pod, e))?;
        let (sender, events) = mpsc::channel(EXEC_EVENTS_MAX);
        connection.sessions.execs.insert(exec, sender);
        Ok(ExecSession { claim, exec, events })
    }

    /// Kills a program whose caller went away.
    pub(crate) fn exec_kill(&mut self, claim: &str, exec: ExecId) {
        let connection = self.connection(claim);
        if let Some(connection) = connection.filter(|c| c.sessions.execs.contains_key(&exec)) {
            // If the shim is gone, so is the program.
            let _ = connection.shim.exec_kill(exec);
        }
    }

    /// Requests a container's streams. Also returns the pod's claim and the container's name.
    pub(crate) fn attach(
        &mut self,
        namespace: &str,
        pod: &str,
        container: Option<&str>,
    ) -> Result<(String, String, Answer<AttachSession>), Error> {
        let (claim, container) = self.find_container(namespace, pod, container)?;
        let connection = self.connection(&claim);
        let connection = connection.ok_or_else(|| not_running(pod))?;
        check_limit(connection.sessions.attaching.len(), pod)?;
        connection.shim.attach_to(&container).map_err(|e| unsent(pod, e))?;
        let (sender, answer) = oneshot::channel();
        connection.sessions.attaching.push((container.clone(), sender));
        Ok((claim, container, answer))
    }

    pub(crate) fn close_stdin(&mut self, claim: &str, container: &str) {
        let connection = self.connection(claim);
        if let Some(connection) = connection {
            // If the shim is gone, the input is closed already.
            let _ = connection.shim.close_stdin(container);
        }
    }

    /// Requests a connection to a port of a pod.
    pub(crate) fn connect(
        &mut self,
        claim: &str,
        pod: &str,
        port: u16,
    ) -> Result<Answer<OwnedFd>, Error> {
        let connection = self.connection(claim);
        let connection = connection.ok_or_else(|| not_running(pod))?;
        check_limit(connection.sessions.connecting.len(), pod)?;
        let id = connection.shim.connect(port).map_err(|e| unsent(pod, e))?;
        let (sender, answer) = oneshot::channel();
        connection.sessions.connecting.insert(id, sender);
        Ok(answer)
    }

    /// The claim of a local pod. During an update two pods may share the name: the newer one is
    /// meant once it runs.
    pub(crate) fn find(&self, namespace: &str, pod: &str) -> Result<String, Error> {
        let named = self.pods.iter().filter(|(_, local)| {
            local.checkpoint.record.namespace == namespace
                && local.checkpoint.record.pod_name() == pod
        });
        let found = named.max_by_key(|(_, local)| {
            let record = local.record();
            (local.mains_run(), record.generation, record.created_ms)
        });
        found.map(|(claim, _)| claim.clone()).ok_or_else(|| Error::PodNotFound {
            namespace: namespace.into(),
            pod: pod.into(),
            node: self.node.clone(),
        })
    }

    /// The claim of a local pod and the named container, by default its first main one.
    pub(crate) fn find_container(
        &self,
        namespace: &str,
        pod: &str,
        container: Option<&str>,
    ) -> Result<(String, String), Error> {
        let claim = self.find(namespace, pod)?;
        let names =
            self.pods.get(&claim).map(|l| l.checkpoint.containers.clone()).unwrap_or_default();
        let found = match container {
            Some(name) => names.iter().find(|n| *n == name),
            None => names.iter().find(|n| self.is_main(&claim, n)).or(names.first()),
        };
        match found {
            Some(name) => Ok((claim, name.clone())),
            None => {
                let container = container.unwrap_or_default().to_owned();
                Err(Error::ContainerNotFound { pod: pod.into(), container, known: names })
            }
        }
    }

    /// The log directory of a local pod, and the names of its containers.
    pub(crate) fn logs_of(
        &self,
        namespace: &str,
        pod: &str,
        claim: Option<&str>,
    ) -> Result<(std::path::PathBuf, Vec<String>), Error> {
        let claim = match claim {
            Some(claim) if self.pods.contains_key(claim) => claim.to_owned(),
            Some(claim) => {
                return Err(Error::PodIdNotFound {
                    pod: pod.into(),
                    claim: claim.into(),
                    node: self.node.clone(),
                });
            }
            None => self.find(namespace, pod)?,
        };
        let names =
            self.pods.get(&claim).map(|l| l.checkpoint.containers.clone()).unwrap_or_default();
        Ok((self.pod_dir(&claim).join("logs"), names))
    }

    /// Requests a fresh status for [`Self::detail`]; `None` if there is no shim to ask.
    pub(crate) fn refresh(
        &mut self,
        namespace: &str,
        pod: &str,
    ) -> Result<Option<Answer<()>>, Error> {
        let claim = self.find(namespace, pod)?;
        let connection = self.connection(&claim);
        let Some(connection) = connection else { return Ok(None) };
        check_limit(connection.sessions.refreshing.len(), pod)?;
        // A shim that takes no request has exited.
        if connection.shim.request_status().is_err() {
            return Ok(None);
        }
        let (sender, answer) = oneshot::channel();
        connection.sessions.refreshing.push(sender);
        Ok(Some(answer))
    }

    /// A local pod and its containers, as last reported.
    pub(crate) fn detail(&self, namespace: &str, pod: &str) -> Result<PodDetail, Error> {
        let claim = self.find(namespace, pod)?;
        let Some(local) = self.pods.get(&claim) else { return Ok(PodDetail::default()) };
        let view = |name: &String| match local.containers.get(name) {
            Some(info) => ContainerView {
                name: name.clone(),
                state: info.state.to_owned(),
                restarts: info.restarts,
                reason: info.reason.clone(),
                exit_code: info.exit.and_then(|exit| exit.code),
                signal: info.exit.and_then(|exit| exit.signal),
                left_processes: info.left_processes,
                log_dropped_bytes: info.log_dropped_bytes,
            },
            None => ContainerView {
                name: name.clone(),
                state: "waiting".into(),
                ..ContainerView::default()
            },
        };
        let containers = local.checkpoint.containers.iter().map(view).collect();
        Ok(PodDetail { name: pod.to_owned(), claim, containers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_over_the_limit_is_refused_with_advice() {
        check_limit(SESSIONS_MAX - 1, "web.0").unwrap();
        let error = check_limit(SESSIONS_MAX, "web.0").unwrap_err().to_string();
        assert!(error.starts_with("pod web.0 already has 256 open") && error.contains("try again"));
    }

    /// A shim that repeats itself uses no memory, and the caller gets the first event.
    #[tokio::test]
    async fn surplus_exec_events_are_dropped() {
        let (sender, mut events) = mpsc::channel(EXEC_EVENTS_MAX);
        let end = |code| {
            let exit = Exit { code: Some(code), signal: None, oom: false };
            ExecEvent::Exited(exit)
        };
        let taken = (0..5).filter(|code| sender.try_send(end(*code)).is_ok()).count();
        assert_eq!(taken, EXEC_EVENTS_MAX);
        drop(sender);
        assert!(matches!(events.recv().await, Some(ExecEvent::Exited(Exit { code: Some(0), .. }))));
    }
}
