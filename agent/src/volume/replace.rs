//! Replaces the files of volumes. The new ones are complete on this node's disk before the first
//! old one is touched.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client::ErrorCode;
use events::Event;
use mounter::{Contents, Mounts, Restore, RestoreStep, Session};
use sched::Owner;
use sched::spec::{self, VolumeKind};
use sched::volume::{Operation, VolumeRecord};
use storage::disk::{self, VolumeUsage};
use storage::reserve;
use storage::volumes::mark::{Mark, Places, State};
use storage::volumes::source::{Source as _, Stream};
use storage::volumes::{self, StagingDir};
use volume_steps::node::files;

use super::guard::{Guard, Reader, Tolerance};
use super::{Error, Mount, Storage, Volume};
use crate::boxed::blocking;
use crate::error::ApiError;
use crate::moves::quota_mode;
use crate::node::Cluster;
use crate::node::command::ReportVolume;
use crate::state::ServerState;

/// The time for this node to hear of a pod that mounted a volume just before it was blocked.
const CLAIM_DELAY: Duration = Duration::from_secs(1);

/// What becomes of the files that a volume has. A directory's are kept at no cost.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum OldFiles {
    /// The volume of this name must have none.
    Refuse(String),
    /// They become a numbered copy on this node.
    Keep,
    KeepIfRoom,
}

/// Produces the new files. It is not started if the replacement is refused.
type NewFiles<'a> = Pin<Box<dyn Future<Output = Result<StagingDir, ApiError>> + Send + 'a>>;

/// Empty volumes with these names, for the new files of `owner`, each limited to its size.
pub(crate) async fn staging(
    shared: &ServerState,
    owner: &Owner,
    names: Vec<String>,
) -> Result<StagingDir, ApiError> {
    let (own, owner) = (owner.clone(), owner.clone());
    let read = move |cluster: &Cluster| {
        let has_sizes = cluster.sched.kind_of(&owner).check(Operation::Size, &owner).is_ok();
        let known = cluster.sched.volumes_of(&owner).filter(|_| has_sizes).unwrap_or_default();
        let kind = if owner.is_named() { VolumeKind::Named } else { VolumeKind::Local };
        Vec::from_iter(names.into_iter().map(|name| {
            let found = known.iter().find(|volume| volume.name == name).cloned();
            found.unwrap_or(spec::Volume { name, kind, ..VolumeRecord::default().volume(&owner) })
        }))
    };
    let targets = shared.core.patient().read(read).await?;
    let (state, store) = (shared.state.clone(), shared.store.clone());
    let created = blocking(move || {
        StagingDir::on(
            &state,
            storage::pools::base_of(&state, &own),
            targets,
            &quota_mode(&store, &state, &own),
        )
    })
    .await?;
    created.map_err(disk_error)
}

fn disk_error(error: io::Error) -> ApiError {
    ApiError(ErrorCode::Internal, format!("cannot write to the node's disk: {error}"))
}

impl Volume {
    /// No pod may use the volume. Returns the new epoch of a directory, and 1 for other kinds. The
    /// future must run to its end, or the volume stays locked.
    pub(crate) async fn replace(
        &self,
        shared: &ServerState,
        old: OldFiles,
        (status, event): (&'static str, Event),
        new: NewFiles<'_>,
    ) -> Result<u64, Error> {
        let owner = self.owner.clone();
        let mount = match &self.storage {
            Storage::Mounted(mount) => mount,
            Storage::Directory(home) => {
                let install = |epoch| install(owner, home.clone(), old, new, epoch);
                return Ok(files::replace(shared, &self.owner, (status, event), install).await?);
            }
        };
        files::Files::lock(shared, &owner, status).await?;
        let usage = self.replace_mounted(mount, &shared.name, old, new).await;
        self.unlock().await;
        crate::retained::measure(&self.core).await;
        self.core.command(ReportVolume { owner, usage: usage?, event: Some(event) }).await?;
        Ok(1)
    }

    async fn replace_mounted(
        &self,
        mount: &Arc<Mount>,
        node: &str,
        old: OldFiles,
        new: NewFiles<'_>,
    ) -> Result<Option<VolumeUsage>, Error> {
        let guard = Guard::new(&self.core, mount, Tolerance::Nobody).await?;
        let mount = mount.clone();
        // A server that was replaced lacks the volume's directory.
        let provision = move || {
            Mounts::temporary(&mount.run).provision(mount.share()?).map_err(io::Error::other)
        };
        let contents = blocking(provision).await??;
        if contents.has_files && matches!(old, OldFiles::Refuse(_)) {
            return Err(Error::NotEmpty);
        }
        let staging = new.await?;
        guard.check().await?;
        let files = Restore { node: node.into(), from: staging.dir().join(&self.owner.app) };
        let exchange = Exchange { volume: self.clone(), guard, contents, old, files };
        let exchanged = blocking(move || {
            // Not the guard's, which a pod that waits for the volume would end.
            let session = exchange.guard.mount.session()?;
            exchange.run(&session)?;
            let usage = session.usage().ok();
            session.close();
            drop(staging);
            Ok(usage)
        });
        exchanged.await?
    }
}

async fn install(
    owner: Owner,
    home: PathBuf,
    old: OldFiles,
    new: NewFiles<'_>,
    epoch: u64,
) -> Result<Mark, ApiError> {
    if let OldFiles::Refuse(name) = old
        && std::fs::read_dir(home.join(name)).is_ok_and(|mut all| all.next().is_some())
    {
        return Err(Error::NotEmpty.into());
    }
    let staging = new.await?;
    blocking(move || staging.install(&owner, epoch)).await?.map_err(disk_error)
}

/// The replacement of a mounted volume's files, on a thread that may block.
struct Exchange {
    volume: Volume,
    guard: Arc<Guard>,
    contents: Contents,
    old: OldFiles,
    files: Restore,
}

impl Exchange {
    fn run(&self, session: &Session) -> Result<(), Error> {
        let step = |step| session.restore(&self.files, step);
        let VolumeUsage { used_bytes, free_bytes, limit_bytes, .. } = session.usage()?;
        let needed_bytes = disk::used_bytes(&self.files.from)?;
        let keeps = match reserve::check(&self.volume.base(), used_bytes) {
            _ if !self.contents.has_files => false,
            Err(shortage) if self.old == OldFiles::Keep => return Err(Error::CannotKeep(shortage)),
            room => room.is_ok(),
        };
        // Some servers report no size.
        let fits_beside = needed_bytes <= free_bytes || limit_bytes == 0;
        let is_expendable = keeps || self.contents.is_interrupted;
        let room_bytes = free_bytes.saturating_add(if is_expendable { used_bytes } else { 0 });
        if !fits_beside && needed_bytes > room_bytes {
            return Err(Error::TooLarge { needed_bytes, room_bytes });
        }
        let prepare = || {
            if fits_beside {
                step(RestoreStep::Stage)?;
            }
            if keeps {
                self.keep_old_files()?;
            }
            step(RestoreStep::Block)?;
            std::thread::sleep(CLAIM_DELAY);
            self.guard.check_blocking()
        };
        prepare().inspect_err(|_| {
            if !self.contents.is_interrupted {
                let _ = step(RestoreStep::Unblock);
            }
            let _ = step(RestoreStep::Unstage);
        })?;
        let rest = [RestoreStep::Clear, RestoreStep::Stage, RestoreStep::Commit];
        rest.into_iter()
            .skip(if fits_beside { 2 } else { 0 })
            .try_for_each(step)
            .map_err(Error::Blocked)
    }

    fn keep_old_files(&self) -> io::Result<()> {
        let Volume { state, owner, .. } = &self.volume;
        let reason = "replaced by an import or a restore".to_owned();
        let mark = Mark { state: State::Superseded { reason }, ..Mark::default() };
        let mut reader = Reader(self.guard.clone());
        volumes::keep(state, &Places::of(state, owner), mark, 0, &mut |dir| {
            reader.copy_into(Stream::LastPass, dir)
        })?;
        self.guard.session().map(Session::close)
    }
}
