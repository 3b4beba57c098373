//! Tells local volumes that are lost from ones that never existed.
//!
//! A node's record lists what is on its disk now, so a blank disk erases the list. A [`Binding`] is
//! a record of its own, which the node writes once the volumes exist and deletes only on purpose.
//! After a loss it comes back from the peers. A binding without its files means lost data.

use std::fmt;

use compact::BTreeSet;

use super::holders::AHEAD_MAX;
use super::{Kind, Owner};
use crate::error::Error;
use crate::record::BODY_MAX;
use crate::sched::Sched;
use crate::tags::tagged;
use crate::view::View;

tagged! {
    /// The body of `d/<node>/<namespace>/<app>.<slot>`: the node has had these local volumes.
    pub struct Binding("volume binding", max BODY_MAX) {
        1 => epoch: u64,
        /// Each volume that was on the disk under that epoch.
        2 => volumes: BTreeSet<String>,
        /// If not empty, the node that had them. Its own record became void with its key, and the
        /// writer stands in until it has a new one.
        3 => of_node: String,
    }
}

/// `d/<node>/<namespace>/<app>.<slot>`.
#[must_use]
pub fn binding_key(node: &str, Owner { namespace, app, slot }: &Owner) -> String {
    format!("d/{node}/{namespace}/{app}.{slot}")
}

/// Data that is gone from its node. Its text names the ways out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub owner: Owner,
    pub node: String,
}

impl Loss {
    /// The commands that end the wait.
    #[must_use]
    pub fn advice(&self) -> String {
        let owner = &self.owner;
        format!(
            "`quelea backup restore {owner} --list` shows its backups and copies, `quelea volume \
             restore {owner} --from NODE` uses a copy, and `quelea volume abandon {owner}` starts empty"
        )
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} has lost {}; {}", self.node, self.owner.subject(), self.advice())
    }
}

impl View {
    /// Takes in the record `d/<node>/<namespace>/<replica>`.
    pub(crate) fn set_binding(
        &mut self,
        (node, namespace, replica): (&str, &str, &str),
        body: Option<&[u8]>,
    ) -> Result<(), Error> {
        let Some((app, slot)) = replica.split_once('.') else { return Ok(()) };
        let Ok(slot) = slot.parse() else { return Ok(()) };
        let key = (Owner::replica(namespace, app, slot), node.to_owned());
        match body.filter(|_| !key.0.is_named()) {
            Some(body) => self.volumes.bindings.insert(key, Binding::decode(body)?),
            None => self.volumes.bindings.remove(&key),
        };
        Ok(())
    }

    /// The node and epoch of each binding of an owner that no operator has given up.
    pub(super) fn bound(&self, owner: &Owner, signed: u64) -> Vec<(&str, u64)> {
        let all = self.volumes.bindings.range((owner.clone(), String::new())..);
        all.take_while(|((own, _), _)| own == owner)
            .filter(|(_, binding)| binding.epoch >= signed)
            .map(|((_, writer), it)| {
                let node = if it.of_node.is_empty() { writer } else { &it.of_node };
                (node.as_str(), it.epoch.min(signed.saturating_add(AHEAD_MAX)))
            })
            .collect()
    }

    pub(crate) fn losses(&self, owner: &Owner, signed: u64) -> Vec<Loss> {
        let is_lost = |(node, epoch): &(&str, u64)| {
            let record = self.nodes.get(*node).and_then(|node| node.record.as_ref());
            record.and_then(|it| it.files(owner.hash())).is_none_or(|files| files.epoch < *epoch)
                && self.files(owner, signed).all(|(_, it)| it.epoch <= *epoch)
        };
        let lost = BTreeSet::from_iter(self.bound(owner, signed).into_iter().filter(is_lost));
        lost.into_iter().map(|(node, _)| Loss { owner: owner.clone(), node: node.into() }).collect()
    }
}

impl Sched {
    /// The bindings that this node has written, also before it lost its disk.
    pub fn own_bindings(&self) -> impl Iterator<Item = (&Owner, &Binding)> {
        let own = self.view.volumes.bindings.iter().filter(|((_, node), _)| node == self.node());
        own.map(|((owner, _), binding)| (owner, binding))
    }

    #[must_use]
    pub fn binding(&self, owner: &Owner, node: &str) -> Option<&Binding> {
        self.view
            .volumes
            .bindings
            .get(&(owner.clone(), node.to_owned()))
            .filter(|it| it.of_node.is_empty())
    }

    /// Every binding, with its writer.
    pub fn bindings(&self) -> impl Iterator<Item = (&Owner, &str, &Binding)> {
        self.view.volumes.bindings.iter().map(|((owner, writer), it)| (owner, writer.as_str(), it))
    }

    /// The replicas with a binding on any node.
    #[must_use]
    pub fn bound_replicas(&self) -> BTreeSet<&Owner> {
        self.view.volumes.bindings.keys().map(|(owner, _)| owner).collect()
    }

    /// Whether a replica has had volumes, so that this node must not create them.
    #[must_use]
    pub fn is_bound(&self, owner: &Owner) -> bool {
        !self.view.bound(owner, self.signed_epoch(owner)).is_empty()
    }

    /// Whether a pod of this spec may begin with new local volumes. A pod that is retried can be
    /// older than an operator's choice, whose node has not bound its files yet.
    #[must_use]
    pub fn may_create(&self, owner: &Owner, spec: &crate::Spec) -> bool {
        let known = spec.files.get(&owner.slot).map_or(0, |chosen| chosen.epoch);
        !self.is_bound(owner) && known >= self.signed_epoch(owner)
    }

    /// Whether an operator's choice or a newer binding has replaced the files of this epoch.
    #[must_use]
    pub fn is_superseded(&self, owner: &Owner, epoch: u64) -> bool {
        let signed = self.signed_epoch(owner);
        epoch < signed || self.view.bound(owner, signed).iter().any(|(_, own)| *own > epoch)
    }

    /// The nodes that have lost the current volumes of a replica.
    #[must_use]
    pub fn losses_of(&self, owner: &Owner) -> Vec<Loss> {
        self.view.losses(owner, self.signed_epoch(owner))
    }

    /// The lost named volumes, and the lost local ones of existing apps.
    #[must_use]
    pub fn losses(&self) -> Vec<Loss> {
        let has_app =
            |it: &&Owner| self.spec_of(&it.namespace, &it.app).is_some_and(|it| it.has_data());
        let local = self.bound_replicas().into_iter().filter(has_app);
        // The signed record of a named volume is its binding.
        let named = self.named_volumes().filter(|(_, record)| record.kind() == Kind::Named);
        let named = named.filter_map(|(owner, record)| {
            let node = match self.newest_files(owner) < record.epoch {
                true => &record.node,
                false => self.emptied_target(owner)?,
            };
            Some(Loss { owner: owner.clone(), node: node.to_owned() })
        });
        let local = local.flat_map(|owner| {
            let mut losses = self.losses_of(owner);
            let target = self.emptied_target(owner).filter(|_| losses.is_empty());
            losses.extend(target.map(|node| Loss { owner: owner.clone(), node: node.into() }));
            losses
        });
        local.chain(named).collect()
    }

    /// The live target of a finished move, if only the old copy of that move is left.
    fn emptied_target(&self, owner: &Owner) -> Option<&str> {
        let (node, files) = self.holders(owner).max_by_key(|(_, it)| (it.epoch, !it.old_copy))?;
        let source = self.record_of(node).filter(|it| !it.frozen.contains(&owner.hash()))?;
        let to = source.moved_to(owner.hash())?;
        (files.epoch >= self.signed_epoch(owner) && self.view.nodes.get(to)?.live()).then_some(to)
    }

    /// Whether peers may know of data that this node has not heard of since its disk was blank.
    #[must_use]
    pub fn may_lack_bindings(&self) -> bool {
        self.polls.log.is_new() && self.view.voters() > 1
    }
}
