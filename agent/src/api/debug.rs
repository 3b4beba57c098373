//! Runs a tool image beside a pod or on the node, for as long as its client stays.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use client::types::{DebugRequest, Exec};
use client::{ErrorCode, exec};
use containers::shim::Exit;
use containers::userns::IdMap;
use hyper_util::rt::TokioIo;
use identity::tls::Caller;
use imagefs::ImageRecord;
use pods::worker::Worker;
use records::{Grants, Verb};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::pods::PodPath;
use super::programs::{Streams, pump_exec, resize};
use super::relay::upgraded;
use crate::audit::AuditAction;
use crate::body::json_body;
use crate::boxed;
use crate::calls::Core;
use crate::debugger::{LINK_EXTENSION, Tool};
use crate::error::ApiError;
use crate::node::command::{CallWorker, FetchTool};
use crate::node::images::Arrival;
use crate::node::{ExecEvent, LocalPods, Machine, container_pid};
use crate::state::ServerState;

/// Further sessions on a node are refused.
const SESSIONS_MAX: usize = 16;
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

static SESSIONS: Semaphore = Semaphore::const_new(SESSIONS_MAX);

struct Session {
    core: Core,
    /// The namespace and the name of the pod; `None` for the node.
    pod: Option<(String, String)>,
    process: Exec,
    /// The user and group, as the target sees them.
    ids: (u32, u32),
    /// The name of its directory and of its cgroup.
    name: String,
    dir: PathBuf,
    cgroup: Option<PathBuf>,
    pidfd: Option<OwnedFd>,
}

pub(super) async fn pod(
    State(shared): State<ServerState>,
    Path(pod): PodPath,
    request: Request,
) -> Result<Response, ApiError> {
    start(shared, Some(pod), request).await
}

pub(super) async fn node(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Extension(grants): Extension<Grants>,
    request: Request,
) -> Result<Response, ApiError> {
    if let Caller::Operator(peer) = &caller {
        super::access::check_grant(&grants, &peer.name, Verb::Node, None)?;
    }
    let state = |machine: &Machine| (machine.file().remote_debug, machine.in_maintenance());
    let (code, cause) = match shared.core.read(state).await? {
        (Some(false), _) => (ErrorCode::Forbidden, "has `remote_debug = false` in its node.toml"),
        (_, true) => {
            (ErrorCode::Conflict, "mounts no image in maintenance; see `quelea node logs`")
        }
        _ => return start(shared, None, request).await,
    };
    Err(ApiError(code, format!("node {} {cause}", shared.name)))
}

async fn start(
    shared: ServerState,
    pod: Option<(String, String)>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let (mut answer, upgrade) =
        (upgraded(&request, exec::PROTOCOL), hyper::upgrade::on(&mut request));
    let DebugRequest { image, process } = json_body(request.into_body()).await?;
    let image = ImageRecord::decode(&identity::hex::decode(&image).unwrap_or_default());
    let image = image.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    let mut action = AuditAction::on(&shared.name, "debug");
    action.detail = format!("{} {}", image.reference, process.argv.join(" "));
    if let Some((namespace, pod)) = &pod {
        action.what = format!("pod/{namespace}/{pod}");
    }
    answer.extensions_mut().insert(action);
    let ids = parse_user(&process.user).ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidRequest, "--user takes UID or UID:GID here, below 65536")
    })?;
    let permit = SESSIONS.try_acquire().map_err(|_| {
        let text = format!("node {} has {SESSIONS_MAX} debug sessions; end one", shared.name);
        ApiError(ErrorCode::Unavailable, text)
    })?;
    let (core, name) = (shared.core.patient(), format!("debug-{:08x}", rand::random::<u32>()));
    let (dir, namespace) = (shared.machine.run.join(&name), pod.clone().map(|(own, _)| own));
    let mut session = Session { core, pod, process, ids, name, dir, cgroup: None, pidfd: None };
    session.find_target().await?;
    let fetch = shared.core.command(FetchTool { image, namespace }).await??;
    let (mut ours, theirs) = (!session.process.terminal).then(Streams::pipes).transpose()?.unzip();
    let (interrupt, interrupted) = oneshot::channel();
    if let Some(ours) = &mut ours {
        ours.interrupt = Some(interrupt);
    }
    boxed::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let (sender, events) = mpsc::channel(2);
        let run = async {
            let ended = match session.run(fetch, theirs, &sender, interrupted).await {
                Ok(code) => ExecEvent::Exited(Exit { code: Some(code), signal: None, oom: false }),
                Err(error) => ExecEvent::Failed { reason: error.to_string(), code: 125 },
            };
            let _ = sender.send(ended).await;
            std::future::pending().await
        };
        tokio::select! {
            () = run => {}
            _ = pump_exec(TokioIo::new(upgraded), ours, events) => {}
        }
        session.end().await;
        drop(permit);
    });
    Ok(answer)
}

fn parse_user(text: &str) -> Option<(u32, u32)> {
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    let id = |text: &str| match text {
        "" | "root" => Some(0),
        number => number.parse().ok().filter(|id| *id < IdMap::RANGE),
    };
    id(user).zip(id(group))
}

/// The user namespace of a container's process, and the host's id of its root.
fn users_of(pid: u32) -> io::Result<(File, u32)> {
    let map = std::fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
    let root = map.split_whitespace().nth(1).and_then(|id| id.parse().ok()).filter(|id| *id > 0);
    let root = root.ok_or_else(|| {
        io::Error::other("the container has no user namespace; use `quelea node debug`")
    })?;
    Ok((File::open(format!("/proc/{pid}/ns/user"))?, root))
}

impl Session {
    /// The container's process, and the cgroup for the session.
    async fn find_target(&self) -> Result<(Option<u32>, Option<PathBuf>), ApiError> {
        let (pod, container) = (self.pod.clone(), self.process.container.clone());
        let name = self.name.clone();
        let find = move |pods: &LocalPods| -> Result<_, crate::node::Error> {
            let Some((namespace, pod)) = pod else {
                return Ok((None, pods.host.ingress_cgroup().map(|it| it.with_file_name(name))));
            };
            let pid = container_pid(pods, &namespace, &pod, container.as_deref())?;
            let (claim, container) = pods.find_container(&namespace, &pod, container.as_deref())?;
            Ok((Some(pid), pods.host.pod_cgroup(&claim).map(|it| it.join(container).join(name))))
        };
        Ok(self.core.read(find).await??)
    }

    /// Returns the program's exit code. Without `pipes` it gets a terminal.
    async fn run(
        &mut self,
        (digest, arrival): (String, Arrival),
        pipes: Option<[OwnedFd; 3]>,
        events: &mpsc::Sender<ExecEvent>,
        interrupted: oneshot::Receiver<()>,
    ) -> Result<i32, tasks::Error> {
        arrival.await?.map_err(|failure| io::Error::other(failure.reason))?;
        let (container, cgroup) = self.find_target().await?;
        let (userns, base) = container.map(users_of).transpose()?.unzip();
        let ((sender, mounted), dir) = (oneshot::channel(), self.dir.clone());
        let mount = move |worker: &mut Worker| {
            drop(sender.send(worker.mount_tool(&digest, &dir, userns.as_ref().map(File::as_fd))));
        };
        self.core.command(CallWorker { call: Box::new(mount) }).await?.map_err(ApiError::from)?;
        let (image, root) = mounted.await?.map_err(|failure| io::Error::other(failure.reason))?;
        if self.find_target().await?.0 != container {
            return Err(io::Error::other("the container has restarted; try again").into());
        }
        let (stdio, mount) = match pipes {
            Some(pipes) => (pipes, None),
            None => {
                let [mount, ours, theirs] = containers::debug::terminal()?;
                self.process.size.inspect(|(columns, rows)| resize(&ours, *columns, *rows));
                events.send(ExecEvent::Terminal(ours)).await?;
                ([theirs.try_clone()?, theirs.try_clone()?, theirs], Some(mount))
            }
        };
        let (Exec { mut argv, env, workdir, .. }, config) = (self.process.clone(), image.config);
        if argv.is_empty() {
            argv = [config.entrypoint, config.cmd].concat();
        }
        let own = config.env.iter().filter_map(|pair| pair.split_once('='));
        let own = [("PATH", PATH), ("HOME", "/root")].into_iter().chain(own);
        let env = own.map(|(name, value)| (name.into(), value.into())).chain(env).collect();
        let base = base.unwrap_or(0);
        let ids = (base + self.ids.0, base + self.ids.1);
        if let Some(cgroup) = &cgroup {
            std::os::unix::fs::symlink(cgroup, self.dir.with_extension(LINK_EXTENSION))?;
        }
        self.cgroup.clone_from(&cgroup);
        let devpts = mount.as_ref().map(std::os::fd::AsRawFd::as_raw_fd);
        let mut child =
            Tool { root, container, ids, devpts, cgroup, argv, env, workdir }.spawn(stdio)?;
        self.pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).ok();
        let (parent, mut ended) = (child.id(), boxed::spawn_blocking(move || child.wait()));
        let status = tokio::select! {
            status = &mut ended => status,
            Ok(()) = interrupted => {
                crate::debugger::interrupt(parent);
                ended.await
            }
        }??;
        // What it has left in the background would keep the output open.
        let _ = self.cgroup.as_deref().map(containers::cgroup::kill);
        Ok(status.code().unwrap_or(137))
    }

    async fn end(self) {
        let Self { core, dir, cgroup, pidfd, .. } = self;
        let _ = pidfd.map(|pidfd| pidfd_send_signal(pidfd, Signal::KILL));
        let unmount = move |worker: &mut Worker| {
            worker.remove_tool(&dir, cgroup.as_deref());
            let _ = std::fs::remove_file(dir.with_extension(LINK_EXTENSION));
        };
        // Otherwise the next agent unmounts it.
        let _ = core.command(CallWorker { call: Box::new(unmount) }).await;
    }
}
