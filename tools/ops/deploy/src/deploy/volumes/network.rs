//! Finds out which named volumes of a change are on network storage, and adds the storage classes
//! for the shares that a Compose or Kubernetes file names.

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use compose::Share;
use records::storage_class::StorageClass;
use sched::spec::{NetworkAccess, VolumeKind};
use sched::volume::{Kind, Operation};
use sched::{Owner, Spec};

use super::VolumePlan;
use super::inventory::Inventory;
use super::stack::Stack;
use crate::specs::Change;
use crate::volumes::classes::{self, Classes};
use ops_context::context::Context;

/// The class that a share stands for.
pub fn class_of(share: &Share) -> StorageClass {
    let secret = share.password.as_ref().map(|_| classes::secret_name(&share.class));
    StorageClass {
        protocol: share.protocol.into(),
        servers: share.servers.clone(),
        path: share.path.clone(),
        options: share.options.clone(),
        user: share.user.clone(),
        secret: secret.unwrap_or_default(),
        volume: format!("{}/{}", share.owner.namespace, share.owner.app),
        ..StorageClass::default()
    }
}

fn shares(change: &Change) -> &[Share] {
    change.stack.as_ref().map_or(&[], |stack| &stack.shares)
}

/// The flock's classes after the change.
fn classes_after(change: &Change, inventory: &Inventory) -> Classes {
    let own = shares(change).iter().map(|share| (share.class.clone(), class_of(share)));
    inventory.classes.clone().into_iter().chain(own).collect()
}

/// Marks the specs' volumes that are on network storage, or will be created there.
pub fn resolve(change: &mut Change, inventory: &Inventory) {
    let classes = classes_after(change, inventory);
    let mut wanted: BTreeMap<Owner, (Option<String>, bool)> = BTreeMap::new();
    for (owner, entry) in change.specs().flat_map(|spec| spec.named_volumes()) {
        let (class, single_node) = wanted.entry(owner).or_default();
        *class = class.take().or_else(|| entry.class.clone());
        *single_node |= entry.single_node;
    }
    let access = |owner: Owner| -> Option<NetworkAccess> {
        if let Some(volume) = inventory.named.get(&owner) {
            return volume.network.as_ref().map(|network| network.access);
        }
        let (class, single_node) = wanted.get(&owner)?;
        Some(classes.get(class.as_ref()?)?.access(*single_node))
    };
    for spec in change.sources.iter_mut().map(|source| &mut source.spec) {
        for entry in &mut spec.volumes {
            entry.network = entry.owner(&spec.namespace).and_then(access);
        }
    }
    super::replicas::resolve(change, inventory);
}

/// Adds the classes to set, and refuses what a storage class cannot do.
pub(super) fn check(stack: &Stack<'_>, may_add_classes: bool, plan: &mut VolumePlan) {
    let Stack { change, inventory } = *stack;
    let classes = classes_after(change, inventory);
    for share in shares(change) {
        let (class, owner) = (class_of(share), &share.owner);
        let is_known = inventory.classes.get(&share.class) == Some(&class);
        match class.check() {
            Err(error) => plan.refusals.push(format!("volume {owner}: {error}")),
            // Only the password may have changed.
            Ok(_) if is_known && !(may_add_classes && share.password.is_some()) => {}
            Ok(_) if may_add_classes => plan.shares.push(share.clone()),
            Ok(_) => plan.refusals.push(format!(
                "volume {owner} names the server {}, which needs the `node` right; an operator with \
                 that right must run this file once, or add a storage class for it. See `quelea \
                 flock operator grant --help`",
                class.address(&class.path)
            )),
        }
    }
    for spec in change.specs() {
        for entry in &spec.volumes {
            let class = entry.class.as_ref().and_then(|name| classes.get_key_value(name));
            let Some((name, class)) = class else { continue };
            let refusal = match entry.owner(&spec.namespace) {
                None if entry.kind == VolumeKind::Local => format!(
                    "the local volume {} of {}/{} cannot be in storage class {name}; use kind = \"named\"",
                    entry.name, spec.namespace, spec.app
                ),
                Some(owner) if entry.network.is_none_or(|it| it == NetworkAccess::Replicated) => {
                    format!(
                        "volume {owner} is on a node's disk, and cannot change to storage class {name}; \
                     remove `class`, or give the new volume another name"
                    )
                }
                Some(owner) if !inventory.named.contains_key(&owner) && !class.admits(&owner) => {
                    format!(
                        "storage class {name} is not for volume {owner}; see `quelea volume class ls`"
                    )
                }
                _ => continue,
            };
            if !plan.refusals.contains(&refusal) {
                plan.refusals.push(refusal);
            }
        }
    }
    plan.warnings.extend(change.specs().flat_map(keys_without_effect).collect::<BTreeSet<_>>());
    for change in &mut plan.changes {
        let request = plan.requests.iter().find(|request| request.owner == change.owner());
        let class = request.and_then(|request| classes.get(request.create.class.as_ref()?));
        let class = class.filter(|class| !class.is_replicated());
        change.address = class.map(|class| class.address(&class.path_of(&change.owner())));
        if change.address.is_some() {
            change.size_bytes = 0;
        }
    }
}

/// Names the keys of a spec that its network storage cannot honour.
fn keys_without_effect(spec: &Spec) -> Vec<String> {
    let mut warnings = Vec::new();
    for (owner, entry) in spec.named_volumes() {
        let Some(access) = entry.network.filter(|it| *it != NetworkAccess::Replicated) else {
            continue;
        };
        let keys = [
            (Operation::Size, entry.size_bytes > 0),
            (Operation::Retain, entry.retain_ms.is_some()),
        ];
        for (key, _) in keys.into_iter().filter(|(_, is_set)| *is_set) {
            warnings.extend(Kind::Network.check(key, &owner).err().map(|it| it.to_string()));
        }
        if spec.fs_group.is_some() && spec.writes(entry) && access != NetworkAccess::Fenced {
            warnings.push(format!(
                "`fs_group` does not change the files of volume {owner}, which is on NFS or SMB; set \
                 their group on the server"
            ));
        }
    }
    warnings
}

/// Saves the classes of a file's shares.
pub(super) async fn add_classes(context: &Context, shares: &[Share]) -> Result<()> {
    for share in shares {
        let password = share.password.as_deref().unwrap_or_default().as_bytes();
        classes::add(context, &share.class, &class_of(share), Some(password)).await?;
    }
    Ok(())
}
