//! What a deployment asks before it replaces pods: who writes a volume, and what pods have changed.

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{ChangedFile, HostDatabase, VolumeWriters};
use containers::beneath;
use mounter::Mounts;
use records::Grants;
use storage::volumes::databases;
use storage::volumes::mark::Places;

use crate::api::files::named;
use crate::boxed::blocking;
use crate::error::{Answer, ApiError};
use crate::node::tenancy::host_paths::{self, HostDirectory};
use crate::node::{self, Cluster, LocalPods, Volumes};
use crate::state::ServerState;

#[derive(serde::Deserialize)]
pub(in crate::api) struct HostPath {
    path: String,
}

pub(in crate::api) async fn of_volume(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Path((namespace, name)): Path<(String, String)>,
) -> Answer<VolumeWriters> {
    let owner = named(namespace, name)?;
    let own = owner.clone();
    let mount = shared.core.read(move |cluster: &Cluster, pods: &LocalPods| {
        let guests = cluster.sched.volume_record(&own).into_iter().flat_map(|it| &it.shared_with);
        if !guests.chain([&own.namespace]).any(|namespace| grants.reads(Some(namespace))) {
            let message = format!(
                "permission denied: volume {own} is not shared with a namespace that you may read"
            );
            return Err(ApiError(ErrorCode::Forbidden, message));
        }
        let mount = Volumes::working_mount(&own, cluster, pods);
        Ok(mount.map(|(claim, name)| (Mounts::of(&cluster.config.run, claim), name.to_owned())))
    });
    let (mount, dir) = (mount.await??, Places::of(&shared.state, &owner).home().join(&owner.app));
    let found = blocking(move || match mount {
        Some((mounts, name)) => mounts.databases(name).map(|all| all.into_iter().collect()),
        None => Ok(databases::find(&dir)),
    });
    let found = found.await?.map_err(|cause| {
        ApiError(ErrorCode::Conflict, format!("cannot read volume {owner}: {cause}"))
    })?;
    shared
        .core
        .read(move |cluster: &Cluster| node::volume_writers(&owner, found, cluster))
        .await
        .map(Json)
}

pub(in crate::api) async fn changed_files(
    State(shared): State<ServerState>,
    Path((namespace, app)): Path<(String, String)>,
) -> Answer<Vec<ChangedFile>> {
    shared
        .core
        .read(move |pods: &LocalPods| node::changed_files(pods, &namespace, &app))
        .await
        .map(Json)
}

pub(in crate::api) async fn of_host_path(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Path(namespace): Path<String>,
    Query(HostPath { path }): Query<HostPath>,
) -> Answer<Vec<HostDatabase>> {
    let root = std::path::PathBuf::from(&path);
    let read = move |cluster: &Cluster, pods: &LocalPods| {
        let dir = HostDirectory::new(&path, &namespace, cluster, pods);
        dir.map(|dir| (dir, host_paths::writers(cluster, pods, &grants)))
    };
    let (dir, writers) = shared.core.read(read).await??;
    // A directory that cannot be opened starts no pod either.
    let found = blocking(move || {
        dir.open(false).map(|it| databases::find(&beneath::path_of(&it).join(".")))
    });
    let describe = |(dir, server): (String, String)| {
        let path = root.join(dir);
        let own = writers.iter().filter(|(written, _)| path.starts_with(written));
        let writers = own.map(|(_, app)| app.clone()).collect();
        HostDatabase { path: path.display().to_string(), server, writers }
    };
    Ok(Json(found.await?.into_iter().flatten().map(describe).collect()))
}
