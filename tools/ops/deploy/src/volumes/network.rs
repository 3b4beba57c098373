//! Creates and deletes named volumes on network storage.

use anyhow::{Context as _, Result, ensure};
use client::types::NetworkFiles;
use client::{empty, escape, routes};
use hyper::Method;
use records::storage_class::{Protocol, StorageClass};
use sched::Owner;
use sched::volume::VolumeRecord;

use super::classes;
use super::named::{self, Request};
use ops_context::context::Context;

/// Creates the missing volumes among these whose class is a storage class. Returns them.
pub(super) async fn create_missing(context: &Context, requests: &[Request]) -> Result<Vec<Owner>> {
    let mut created = Vec::new();
    if requests.iter().all(|request| request.create.class.is_none()) {
        return Ok(created);
    }
    let classes = classes::list(context).await?;
    for request in requests {
        let class = request.create.class.as_ref().and_then(|name| classes.get_key_value(name));
        let Some(class) = class else { continue };
        let last = named::record(context, &request.owner).await?;
        if last.is_none_or(|record| record.deleted) {
            let done = create(context, request, class).await;
            done.with_context(|| format!("cannot create volume {}", request.owner))?;
            created.push(request.owner.clone());
        }
    }
    Ok(created)
}

/// Creates the place of a volume that has no record yet, and says what is there.
pub async fn create_files(context: &Context, owner: &Owner, class: &str) -> Result<NetworkFiles> {
    let path =
        routes::create_network_files(escape(class), escape(&owner.namespace), escape(&owner.app));
    Ok(context.endpoint.json(Method::PUT, &path, empty()).await?)
}

async fn create(
    context: &Context,
    request: &Request,
    (name, class): (&String, &StorageClass),
) -> Result<()> {
    let Request { owner, create, node, .. } = request;
    ensure!(
        node.is_none() && create.adopt.is_none(),
        "storage class {name} has no node; leave the node out"
    );
    let files = create_files(context, owner, name).await?;
    let address = class.address(&class.path_of(owner));
    if files.has_files {
        context.note(format!("volume {owner} starts with the files that are at {address}"));
    }
    if let Some(uid) = files.foreign_owner {
        context.note(format!(
            "pods cannot write to {address}: it belongs to user {uid}, and the server sees a \
             container's user N as 65536000 + N. Change the files' owners there, or export it with \
             `all_squash,anonuid={uid}`"
        ));
    }
    let (created_ms, single_node) = (setup::host::wall_ms(), create.single_node);
    let new = |last: Option<VolumeRecord>| {
        Ok(match last {
            Some(last) if !last.deleted => last,
            last => VolumeRecord {
                epoch: last.map_or(1, |last| last.epoch),
                class: Some(name.clone()),
                on_network: true,
                single_node,
                created_ms,
                ..VolumeRecord::default()
            },
        })
    };
    named::update(context, owner, "", new).await.map(drop)
}

/// Deletes a volume's record. Its files stay on the server unless `now` is set. Returns where they
/// are then.
pub(super) async fn remove(
    context: &Context,
    owner: &Owner,
    class: &str,
    now: bool,
) -> Result<Option<String>> {
    let found = classes::list(context).await?.remove(class).unwrap_or_default();
    let address = found.address(&found.path_of(owner));
    ensure!(
        !now || (found.volume.is_empty() && found.protocol != Protocol::Rbd.name()),
        "--now cannot delete {address}, which Quelea did not create; delete volume {owner} without \
         --now, and then its data on the server"
    );
    named::sign_deletion(context, owner, "").await?;
    if !now {
        return Ok(Some(address));
    }
    let path =
        routes::delete_network_files(escape(class), escape(&owner.namespace), escape(&owner.app));
    let deleted = context.endpoint.json::<()>(Method::DELETE, &path, empty()).await;
    let again = || format!("volume {owner} is deleted, but its files are not; repeat the command");
    deleted.map(|()| None).with_context(again)
}
