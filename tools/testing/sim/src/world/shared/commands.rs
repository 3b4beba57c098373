//! An operator's commands, each a call of the shipped [`command`]s.

use std::time::Duration;

use client::types::{CreateVolume, PlannedApp, RestoreFiles};
use sched::Owner;
use volume_steps::Clock as _;
use volume_steps::command::{self, Api as _, Request, replicated};
use volume_steps::node::views::View as _;

use super::apps;
use super::connection::Client;
use crate::node::AppVersion;
use crate::volumes::mover::Flock as _;
use crate::volumes::tasks::{Failure, Result, Task};
use crate::volumes::{name, places};
use crate::world::World;

/// How long an operator waits for pods to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const SIZE_BYTES: u64 = 1 << 20;
/// Short enough for deleted copies to expire in a run.
const RETAIN_MS: u64 = 40_000;

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Create the volumes that are missing, on `node` if it is set.
    Ensure {
        volumes: Vec<Owner>,
        apps: Vec<AppVersion>,
        node: Option<usize>,
    },
    /// Replace a volume with an empty one on this node.
    Abandon {
        owner: Owner,
        node: usize,
    },
    /// Continue with the copy on this node.
    Restore {
        owner: Owner,
        node: usize,
    },
    Resize {
        owner: Owner,
        size_bytes: u64,
    },
    Delete {
        owner: Owner,
        now: bool,
    },
    Submit(AppVersion),
    /// Deploy [`apps::STORE`] with so many copies of its volume, which the next two concern too.
    Convert(u8),
    SwitchOver,
    Undelete,
}

impl World {
    /// Starts an operator's commands. The first that fails ends them.
    pub(super) fn begin_command(&mut self, via: usize, after_us: u64, actions: Vec<Action>) -> u64 {
        self.shared.last_command += 1;
        let (client, id) = (Client::new(self.executor(), via), self.shared.last_command);
        self.shared.commands.insert(id);
        let future = Box::pin(async move {
            for action in actions {
                if let Err(error) = client.run(action).await {
                    client.note(error.to_string());
                    break;
                }
            }
            client.executor.with(|world| world.shared.commands.remove(&id));
        });
        self.schedule(after_us, Task { future, agent: None });
        id
    }
}

fn planned(app: &AppVersion) -> PlannedApp {
    PlannedApp { document: app.text.clone(), ..PlannedApp::default() }
}

impl Client {
    async fn run(&self, action: Action) -> Result<()> {
        match action {
            Action::Ensure { volumes, apps, node } => {
                let requests = Vec::from_iter(volumes.into_iter().map(|owner| Request {
                    owner,
                    create: CreateVolume { size_bytes: SIZE_BYTES, ..CreateVolume::default() },
                    node: node.map(name),
                    share_with: Vec::new(),
                }));
                command::ensure(self, &requests, &Vec::from_iter(apps.iter().map(planned))).await?;
            }
            Action::Abandon { owner, node } => {
                let record = command::record(self, &owner).await?.unwrap_or_default();
                match record.is_replicated() {
                    true => replicated::abandon(self, &owner, Some(&name(node))).await?,
                    false => command::replace(self, &owner, record, Some(&name(node))).await?,
                };
            }
            Action::Restore { owner, node } => self.restore_from(&owner, &name(node)).await?,
            Action::Resize { owner, size_bytes } => {
                let holder = command::get(self, &owner).await?.node.unwrap_or_default();
                command::sign_size(self, &owner, &holder, size_bytes).await?;
            }
            Action::Delete { owner, now } => self.remove(&owner, now).await?,
            Action::Submit(version) => self.submit_app(version).await?,
            Action::Convert(replicas) => self.deploy_store(replicas).await?,
            Action::SwitchOver => {
                let owner = apps::replicable();
                let state = replicated::find(self, &owner).await?.unwrap_or_default();
                replicated::switch_over(self, &owner, &state, (None, true)).await?;
            }
            Action::Undelete => _ = replicated::undelete(self, &apps::replicable()).await?,
        }
        Ok(())
    }

    async fn await_stop(&self, has_pods: impl Fn(&mut World, usize) -> Result<bool>) -> Result<()> {
        let deadline = self.now() + STOP_TIMEOUT;
        while self.call(&has_pods).await? {
            if self.now() > deadline {
                return Err(Failure::other("the pods have not stopped"));
            }
            self.sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Restores a node's own copy of a volume, or else its newest retained one.
    async fn restore_from(&self, owner: &Owner, node: &str) -> Result<()> {
        if let Some(state) = replicated::find(self, owner).await? {
            return replicated::take_copy(self, owner, &state, (Some(node), true)).await.map(drop);
        }
        let holder = self.connect(node).await?;
        let has_pods = |world: &mut World, node: usize| {
            Ok(world.store(node).pods.values().any(|pod| pod.record.uses(owner)))
        };
        holder.await_stop(has_pods).await?;
        let retained = holder.call(|world, node| {
            let store = world.store(node);
            Ok(places(owner)
                .all_retained(&store.disk)
                .pop()
                .filter(|_| store.mark(owner).is_none()))
        });
        let kept =
            retained.await?.and_then(|(path, _)| Some(path.file_name()?.to_str()?.to_owned()));
        let source = RestoreFiles { kept, ..RestoreFiles::default() };
        command::restore(self, owner, (node, &source), 0).await.map(drop)
    }

    async fn remove(&self, owner: &Owner, now: bool) -> Result<()> {
        let volume = command::get(self, owner).await?;
        if volume.replication.is_some() {
            return replicated::remove(self, owner, now).await;
        }
        command::sign_deletion(self, owner, &volume.node.unwrap_or_default()).await?;
        for node in volume.nodes.keys() {
            // A node that does not answer keeps its copy.
            if self.connect(node).await?.read(|_| ()).await.is_ok() {
                command::release(self, owner, node, now).await?;
            }
        }
        Ok(())
    }

    async fn deploy_store(&self, replicas: u8) -> Result<()> {
        let (owner, version) = (apps::replicable(), apps::store(replicas));
        let volume = self.volume(&owner).await?;
        if volume.is_some_and(|it| it.replication.is_some() != (replicas == 2))
            && let Some(old) = self.read(|agent| apps::deployed_store(&agent.sched)).await?
        {
            self.submit_app(AppVersion { stopped: true, ..old }).await?;
            self.await_stop(|world, node| Ok(world.running(node)?.has_pods(&owner))).await?;
        }
        let create = CreateVolume {
            size_bytes: apps::STORE_BYTES,
            replicas: Some(replicas),
            retain_ms: Some(RETAIN_MS),
            ..CreateVolume::default()
        };
        let request = Request { owner, create, node: None, share_with: Vec::new() };
        command::ensure(self, &[request], &[planned(&version)]).await?;
        self.submit_app(version).await
    }
}
