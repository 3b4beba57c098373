//! Keeps the replicas of an app apart while their local volumes move.
//!
//! Each node chooses the target of its own move, so two can choose the same node or rack. Moves of
//! one app therefore take turns, and each checks its target against the others' volumes once more.

use super::{Owner, VolumeError};
use crate::sched::Sched;
use crate::spec::Spec;

/// Where another replica's volumes are.
struct Sibling<'a> {
    /// After a handover, its target.
    node: &'a str,
    is_frozen: bool,
}

impl Spec {
    /// Whether the places of its other replicas limit where one's local volumes may move.
    pub(crate) fn keeps_volumes_apart(&self) -> bool {
        let has_rule = self.place.unique_host || self.place.spread.iter().any(|it| it.hard);
        has_rule && self.has_data() && !self.has_disk_volumes()
    }
}

impl Sched {
    fn spec_with_siblings(&self, owner: &Owner) -> Option<&Spec> {
        let spec = self.spec_of(&owner.namespace, &owner.app).filter(|_| !owner.is_named())?;
        spec.keeps_volumes_apart().then_some(spec)
    }

    /// Volumes count, not pods: a replica that is stopped or on its way has no pod there yet.
    fn siblings<'a>(&'a self, spec: &Spec, own: u32) -> Vec<Sibling<'a>> {
        let sibling = |slot| {
            let owner = Owner::replica(&spec.namespace, &spec.app, slot);
            let files = self.view.files(&owner, self.signed_epoch(&owner));
            let (holder, files) = files.max_by_key(|(_, it)| (it.epoch, !it.old_copy))?;
            let record = self.record_of(holder)?;
            let node = if files.old_copy { record.moved_to(owner.hash())? } else { holder };
            let is_frozen = self.view.nodes[holder].live() && record.frozen.contains(&owner.hash());
            Some(Sibling { node, is_frozen })
        };
        (0..spec.replicas).filter(|slot| *slot != own).filter_map(sibling).collect()
    }

    /// Whether a move has to wait for that of another replica, whose target is not known yet.
    pub(crate) fn has_sibling_in_transit(&self, owner: &Owner) -> bool {
        let siblings = self.spec_with_siblings(owner).map(|spec| self.siblings(spec, owner.slot));
        siblings.is_some_and(|all| all.iter().any(|it| it.is_frozen))
    }

    /// Says for a node why the other replicas rule it out as the target of a move. The domain of
    /// `from` counts although it may be drained, because volumes do not come back by themselves.
    pub(crate) fn sibling_conflicts<'a>(
        &'a self,
        owner: &Owner,
        from: &str,
    ) -> impl Fn(&str) -> Option<String> + use<'a> {
        let spec = self.spec_with_siblings(owner);
        let siblings = spec.map(|spec| self.siblings(spec, owner.slot)).unwrap_or_default();
        let source = self.view.nodes.get(from);
        let source = source.filter(|it| !it.record.as_ref().is_some_and(|it| it.is_retiring));
        move |to| {
            let (place, target) = (&spec?.place, self.view.nodes.get(to)?);
            if place.unique_host && siblings.iter().any(|it| it.node == to) {
                return Some("it has the volumes of another replica".to_owned());
            }
            let source = source?;
            let broken = place.spread.iter().filter(|it| it.hard).find(|spread| {
                let nodes = siblings.iter().filter_map(|it| self.view.nodes.get(it.node));
                let count =
                    |domain| nodes.clone().filter(|it| it.label(&spread.by) == domain).count();
                let (old, new) = (source.label(&spread.by), target.label(&spread.by));
                !old.is_empty() && count(new) >= count(old) + spread.max_skew as usize
            })?;
            Some(format!("the move would break the hard spread by {}", broken.by))
        }
    }

    /// Checks again, before a replica stops for its move, that it stays apart from the others.
    ///
    /// # Errors
    /// Another replica has moved to the target or to its domain meanwhile.
    pub fn check_spread(&self, owner: &Owner, to: &str) -> Result<(), VolumeError> {
        let Some(conflict) = self.sibling_conflicts(owner, self.node())(to) else { return Ok(()) };
        let rejections = vec![format!("{to}: {conflict}")];
        Err(VolumeError::NoTarget { what: owner.to_string(), rejections })
    }
}
