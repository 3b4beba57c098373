//! Exports a volume of any kind as a tar, and imports one.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::types::{CreateVolume, RestoreFiles, Volume, VolumeEpoch};
use client::{Endpoint, escape, routes};
use http_body_util::BodyExt as _;
use hyper::Method;
use records::Submission;
use sched::Owner;
use sched::volume::VolumeRecord;
use serde::Serialize;

use super::named::{self, Request};
use super::target::OneVolume;
use super::{current, lost, mounted, on_node, owner, path, refresh, remove};
use ops_context::context::Context;
use ops_context::failure::interruptible;
use ops_context::text;

mod input;
mod local;
pub mod patch;

pub use input::Input;
pub use local::LocalFiles;

/// A completed export or import.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    pub namespace: String,
    pub name: String,
    pub node: String,
    /// The size of the uncompressed tar.
    pub bytes: u64,
}

impl Summary {
    fn new(owner: &Owner, node: String, bytes: u64) -> Self {
        Self {
            namespace: owner.namespace.clone(),
            name: super::target::bare_name(owner),
            node,
            bytes,
        }
    }
}

/// The route for the tar of one volume, up to its further parameters. Nodes of 0.3 have only the
/// `released` one, for named directories.
fn tar_route(
    data: &Volume,
    wanted: Option<&str>,
    released: fn(String, String) -> String,
    general: fn(String, String, u32) -> String,
) -> Result<String> {
    let owner = owner(data);
    if owner.is_named() && data.state != Volume::MOUNTED {
        return Ok(format!("{}?", released(escape(&owner.namespace), escape(&owner.app))));
    }
    let mut names = data.volumes.iter().filter(|name| wanted.is_none_or(|it| it == *name));
    match (names.next(), names.next()) {
        (Some(name), None) => Ok(format!("{}?volume={}", path(general, &owner), escape(name))),
        _ => bail!("{owner} has the volumes {}; choose one with --volume", data.volumes.join(", ")),
    }
}

/// Writes a volume's files as a tar.
pub async fn export(
    context: &Context,
    wanted: &OneVolume,
    out: &mut impl Write,
) -> Result<Summary> {
    let OneVolume { owner, local } = wanted;
    let (endpoint, volume) = current(context, owner).await?;
    let path = tar_route(&volume, local.as_deref(), routes::export_tar, routes::export_volume_tar)?;
    let body = endpoint.send(Method::POST, &path, client::empty()).await?.into_body();
    let bytes = download(body, owner, &volume.node, out).await;
    let bytes = with_senders_cause(bytes, &endpoint, &volume).await?;
    Ok(Summary::new(owner, volume.node, bytes))
}

/// Writes the files of a numbered copy of a named volume as a tar.
pub async fn export_copy(
    context: &Context,
    owner: &Owner,
    (node, kept): (&str, &str),
    out: &mut impl Write,
) -> Result<()> {
    let route = format!("{}?kept={}", path(routes::export_volume_tar, owner), escape(kept));
    let tar = context.reach(node).await?.send(Method::POST, &route, client::empty()).await?;
    download(tar.into_body(), owner, node, out).await.map(drop)
}

/// A stream that breaks off does not say why, so this asks the node that has sent it.
pub(super) async fn with_senders_cause<T>(
    result: Result<T>,
    sender: &Endpoint,
    data: &Volume,
) -> Result<T> {
    let Err(error) = result else { return result };
    match refresh(sender, data).await {
        Ok(Some(Volume { node, fault, .. })) if !fault.is_empty() => {
            bail!(
                "the export of {} from node {node} broke off, and is incomplete: {fault}",
                owner(data).subject()
            )
        }
        _ => Err(error),
    }
}

async fn download(
    mut body: hyper::body::Incoming,
    owner: &Owner,
    node: &str,
    out: &mut impl Write,
) -> Result<u64> {
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.with_context(|| {
            format!(
                "the export of volume {owner} from node {node} broke off, and the tar is incomplete"
            )
        })?;
        let data = frame.into_data().unwrap_or_default();
        out.write_all(&data).context("cannot write the tar")?;
        bytes += data.len() as u64;
    }
    out.flush().context("cannot write the tar")?;
    Ok(bytes)
}

/// Like [`export`], to a file that appears only when it is complete. Only its owner may read it.
pub async fn export_file(context: &Context, wanted: &OneVolume, path: &Path) -> Result<Summary> {
    let cannot_write = || format!("cannot write {}", path.display());
    // A rename would replace a device or a pipe.
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        let mut file = File::options().write(true).open(path).with_context(cannot_write)?;
        return export(context, wanted, &mut file).await;
    }
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let partial = target.with_added_extension(format!("{}.partial", std::process::id()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&partial);
    let mut file = file.with_context(cannot_write)?;
    let written = interruptible(export(context, wanted, &mut file)).await.and_then(|summary| {
        let renamed = file.sync_all().and_then(|()| std::fs::rename(&partial, &target));
        renamed.map(|()| summary).with_context(cannot_write)
    });
    if written.is_err() {
        // The first error is the one to report.
        let _ = std::fs::remove_file(&partial);
    }
    written
}

/// Fills a volume from a tar. A named one is created if it is missing. It must be empty unless
/// `replace` is set; its old files are then kept beside it.
///
/// # Errors
/// The tar is invalid or does not fit, or pods use the volume. The volume is unchanged, and one
/// that was created for the import is deleted again.
pub async fn import(
    context: &Context,
    wanted: &OneVolume,
    mut input: Input,
    replace: bool,
) -> Result<Summary> {
    input.check().await?;
    let (owner, mut created_on) = (&wanted.owner, None);
    if owner.is_named() && named::find(context, owner).await?.is_none() {
        refuse_waiting_apps(context, owner).await?;
        let create = CreateVolume::default();
        let request = Request { owner: owner.clone(), create, node: None, share_with: Vec::new() };
        let outcome = named::ensure(context, &[request], &[]).await?.pop();
        created_on = outcome.filter(|outcome| outcome.is_new).map(|outcome| outcome.node);
    }
    let (body, progress) = input.into_body();
    let upload = async {
        let answer = upload(context, wanted, body, replace).await;
        // The node sees only that the upload broke off.
        Ok((progress.result()?, answer?))
    };
    let (bytes, (data, epoch)) = match (interruptible(upload).await, created_on) {
        (Ok(done), None) => done,
        (Ok(done), Some(_)) => {
            context.note(format!("created the named volume {owner}, which did not exist"));
            done
        }
        (Err(error), None) => return Err(error),
        (Err(error), Some(node)) => {
            if let Err(error) = discard(context, owner, &node).await {
                context.note(format!("the new, empty volume {owner} remains: {error:#}"));
            }
            return Err(error);
        }
    };
    if data.state == Volume::MOUNTED {
        mounted::sign_replacement(context, owner).await;
    } else if owner.is_named() {
        named::choose(context, owner, (epoch, &data.node), VolumeRecord::default()).await?;
    } else {
        lost::choose_local(context, owner, epoch, &data.node).await?;
    }
    Ok(Summary::new(owner, data.node, bytes))
}

/// Replaces the files of a replicated or network volume with a copy that `from` has, and returns
/// the node that has written them. The two need not be the same, so the files pass through here.
pub(super) async fn import_copy(
    context: &Context,
    owner: &Owner,
    from: &Endpoint,
    RestoreFiles { kept, path: directory, .. }: &RestoreFiles,
) -> Result<String> {
    let copy = match directory {
        Some(directory) => format!("path={}", escape(directory)),
        None => format!("kept={}", escape(kept.as_deref().unwrap_or_default())),
    };
    let route = format!("{}?{copy}", path(routes::export_volume_tar, owner));
    let tar = from.send(Method::POST, &route, client::empty()).await?;
    let tar = tar.into_body().map_err(std::io::Error::other).boxed();
    let wanted = OneVolume { owner: owner.clone(), local: None };
    let (data, _) = upload(context, &wanted, tar, true).await?;
    mounted::sign_replacement(context, owner).await;
    Ok(data.node)
}

/// An app that waits for a missing volume would start on it while it is still empty.
pub(super) async fn refuse_waiting_apps(context: &Context, wanted: &Owner) -> Result<()> {
    for record in context.records(&format!("s/{}/", wanted.namespace)).await? {
        let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
        let spec = submission.filter(|app| !app.stopped).and_then(|app| app.spec().ok());
        if let Some(spec) = spec.filter(|spec| spec.named_volumes().any(|(own, _)| own == *wanted))
        {
            let app = text::name(&spec.namespace, &spec.app);
            bail!(
                "app {app} waits for volume {wanted}, and would start before the files are there; \
                 run `quelea stop {app}` first"
            );
        }
    }
    Ok(())
}

/// Returns the data that the tar has replaced, and the new epoch.
async fn upload(
    context: &Context,
    OneVolume { owner, local }: &OneVolume,
    tar: client::Body,
    replace: bool,
) -> Result<(Volume, u64)> {
    let (endpoint, data) = current(context, owner).await?;
    let path = tar_route(&data, local.as_deref(), routes::import_tar, routes::import_volume_tar)?;
    let path = format!("{path}&replace={replace}");
    Ok((data, endpoint.json::<VolumeEpoch>(Method::PUT, &path, tar).await?.epoch))
}

/// Deletes a volume that was created for a failed import.
pub(super) async fn discard(context: &Context, wanted: &Owner, node: &str) -> Result<()> {
    let mut own = on_node(&context.reach(node).await?).await?;
    own.retain(|volume| owner(volume) == *wanted);
    // The answer may have been lost, or another operator may have filled the volume.
    if own.iter().any(|volume| volume.live && volume.written_ms > 0) {
        bail!("it has files now; see `quelea volume inspect {wanted}`");
    }
    named::sign_deletion(context, wanted, node).await?;
    // What the node keeps of an earlier volume with this name must stay.
    remove::release(context, wanted, node, own.iter().all(|volume| volume.kept.is_none())).await
}
