//! Compares this node's local volumes with their [`Binding`]s. Volumes that exist get a binding.
//! Those that should exist and do not are no longer announced, so the flock sees them as lost.

use client::types::Volume;
use sched::volume::{Binding, binding_key};
use storage::volumes::slots::Files;
use storage::volumes::{self, Owner};

use super::{Volumes, users};
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, LocalPods, Outbox};

impl Volumes {
    /// Whether the worker may prepare a pod now. It creates the local volumes that it does not
    /// find, so a node with a blank disk must have heard of all bindings first.
    ///
    /// # Errors
    /// The replica has had volumes that are not on this disk.
    pub(in crate::node) fn may_prepare(
        &mut self,
        claim: &str,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<bool, Error> {
        let Some(planned) =
            pods.get(claim).and_then(|pod| pod.planned()).filter(|it| it.spec.has_data())
        else {
            return Ok(true);
        };
        let owner = Owner::of(&planned.record);
        if !self.read_disk(&owner, cluster) {
            return Ok(false);
        }
        self.drop_if_lost(&owner, cluster);
        if !self.files.contains_key(&owner.hash()) {
            return Err(Error::VolumesMissing { owner });
        }
        let is_informed = !cluster.sched.may_lack_bindings() || cluster.gossip().has_caught_up();
        Ok(is_informed || self.on_disk.contains_key(&owner.hash()))
    }

    /// Reads the directory of a replica's local volumes, and updates their binding.
    pub(in crate::node) fn bind(&mut self, owner: &Owner, cluster: &Cluster, out: &mut Outbox) {
        self.read_disk(owner, cluster);
        write_binding(owner, self.on_disk.get(&owner.hash()), cluster, out);
    }

    pub(super) fn unbind(&mut self, owner: &Owner, out: &mut Outbox) {
        self.on_disk.remove(&owner.hash());
        out.push(Effect::Write { key: binding_key(&self.node, owner), body: None });
    }

    /// Binds volumes that were found, received or restored, and deletes outdated bindings.
    pub(super) fn update_bindings(
        &mut self,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        let Self { on_disk, files, .. } = self;
        on_disk.retain(|hash, it| files.get(hash).is_some_and(|own| own.epoch == it.epoch));
        let local = files.values().map(|it| it.owner()).filter(|owner| !owner.is_named());
        for owner in Vec::from_iter(local.cloned()) {
            if !self.on_disk.contains_key(&owner.hash()) {
                self.verify(&owner, cluster, pods);
            }
            write_binding(&owner, self.on_disk.get(&owner.hash()), cluster, out);
        }
        let sched = &cluster.sched;
        for (owner, _) in
            sched.own_bindings().filter(|(own, it)| sched.is_superseded(own, it.epoch))
        {
            self.unbind(owner, out);
        }
        for (owner, writer, inherited) in sched.bindings().filter(|(.., it)| !it.of_node.is_empty())
        {
            let own = sched.binding(owner, &inherited.of_node);
            if writer == self.node && own.is_some_and(|own| own.epoch >= inherited.epoch) {
                out.push(Effect::Write { key: binding_key(writer, owner), body: None });
            } else if inherited.of_node == self.node && own.is_none() && sched.may_lack_bindings() {
                let own = Binding { of_node: String::new(), ..inherited.clone() };
                write_binding(owner, Some(&own), cluster, out);
            }
        }
    }

    /// Stops announcing volumes that are gone. Those of a pod are checked at its next start.
    pub(super) fn verify(&mut self, owner: &Owner, cluster: &Cluster, pods: &LocalPods) {
        if !self.moves.is_busy(owner)
            && self.read_disk(owner, cluster)
            && users(owner, pods).next().is_none()
        {
            self.drop_if_lost(owner, cluster);
        }
    }

    /// Returns false if its pool does not answer.
    fn read_disk(&mut self, owner: &Owner, cluster: &Cluster) -> bool {
        self.on_disk.remove(&owner.hash());
        let Some(epoch) = live_epoch(&self.files, owner) else { return true };
        let Some(found) = storage::pools::read(&cluster.config.state, owner, volumes::find) else {
            return false;
        };
        if let Some(data) = found
            && data.mark.epoch >= epoch
        {
            // An adopted volume lives on as a named one.
            let volumes = data.volumes.into_iter().chain(data.mark.history.adopted.into_keys());
            self.on_disk.insert(
                owner.hash(),
                Binding { epoch, volumes: volumes.collect(), ..Binding::default() },
            );
        }
        true
    }

    fn drop_if_lost(&mut self, owner: &Owner, cluster: &Cluster) {
        let (sched, Some(epoch)) = (&cluster.sched, live_epoch(&self.files, owner)) else { return };
        let bound = sched.binding(owner, &self.node).filter(|it| it.epoch == epoch);
        // The directory of a volume that the app no longer has may be deleted by hand.
        let is_wanted = |name: &String| {
            let spec = sched.spec_of(&owner.namespace, &owner.app);
            spec.is_some_and(|spec| spec.volumes.iter().any(|it| it.is_local() && it.name == *name))
        };
        let is_lost = match self.on_disk.get(&owner.hash()) {
            Some(found) => {
                bound.is_some_and(|it| it.volumes.difference(&found.volumes).any(is_wanted))
            }
            None => sched.is_bound(owner),
        };
        if is_lost {
            self.files.remove(&owner.hash());
            self.on_disk.remove(&owner.hash());
        }
    }
}

/// Stands in for the bindings of a node that has a new key, before they are dropped as void.
/// Otherwise its replicas would start empty. `quelea node forget` sees to a revoked key.
pub(in crate::node) fn inherit_bindings(node: &str, cluster: &mut Cluster, out: &mut Outbox) {
    if cluster.trust.node(node).is_none() {
        return;
    }
    let (writer, mut records) = (cluster.name().to_owned(), Vec::new());
    for (owner, of, it) in cluster.sched.bindings() {
        let is_newer = cluster.sched.binding(owner, &writer).is_none_or(|own| own.epoch < it.epoch);
        if of == node && it.of_node.is_empty() && is_newer {
            let body = Binding { of_node: node.into(), ..it.clone() }.encode();
            records.push((binding_key(&writer, owner), body));
        }
    }
    for (key, body) in records {
        cluster.step_sched(
            sched::Input::Record { key: &key, body: Some(&body), writer: &writer },
            out,
        );
        cluster.write(&key, Some(body), out);
    }
}

/// Under one epoch a binding only grows.
fn write_binding(owner: &Owner, found: Option<&Binding>, cluster: &Cluster, out: &mut Outbox) {
    let (sched, Some(found)) = (&cluster.sched, found) else { return };
    let mut binding = match sched.binding(owner, sched.node()).filter(|it| it.epoch >= found.epoch)
    {
        Some(bound) if bound.volumes.is_superset(&found.volumes) => return,
        bound => bound.unwrap_or(found).clone(),
    };
    if !sched.is_superseded(owner, found.epoch) {
        binding.volumes.extend(found.volumes.iter().cloned());
        let (key, body) = (binding_key(sched.node(), owner), Some(binding.encode()));
        out.push(Effect::Write { key, body });
    }
}

fn live_epoch(files: &Files, owner: &Owner) -> Option<u64> {
    files.get(&owner.hash()).filter(|it| !owner.is_named() && !it.has_moved()).map(|it| it.epoch)
}

pub(super) fn has_lost(owner: &Owner, cluster: &Cluster) -> bool {
    cluster.sched.losses_of(owner).iter().any(|loss| loss.node == cluster.config.name)
}

/// The local volumes that this node has lost.
pub(crate) fn lost_volumes(cluster: &Cluster) -> Vec<Volume> {
    let lost = cluster.sched.own_bindings().filter(|(owner, _)| has_lost(owner, cluster));
    let lost = lost.map(|(owner, binding)| Volume {
        node: cluster.config.name.clone(),
        namespace: owner.namespace.clone(),
        app: owner.app.clone(),
        slot: owner.slot,
        kind: "local".into(),
        volumes: binding.volumes.iter().cloned().collect(),
        epoch: binding.epoch,
        state: "missing".into(),
        note: match cluster.sched.offline_pool(owner) {
            Some(_) => "its pool is offline; see `quelea node pool ls`".into(),
            None => "gone from the node's disk; restore or abandon it".into(),
        },
        ..Volume::default()
    });
    lost.collect()
}
