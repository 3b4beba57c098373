//! Local volumes: which copy is current, where its slot must run, and which node may hand it over.
//!
//! Each node announces its own files, and a stolen node may lie. So a node accepts files only from
//! the one that all earlier owners name as their successor, and continues from its own epoch. A
//! false claim ends with its node's key.

use std::collections::BTreeSet;

use crate::place::{Placement, Reject, Tally};
use crate::record::{Files, data_hash};
use crate::sched::Sched;
use crate::spec::Spec;
use crate::status::reject_text;
use crate::view::{AppKey, Node, View};

/// The cap on an epoch above the last one that an operator signed, so that the operator's next
/// choice always wins.
const AHEAD_MAX: u64 = 1 << 20;

/// Why a slot's volumes cannot be moved. Nothing was changed. `pod` is `<app>.<slot>`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    /// The app (`ns/app`) has no running spec to place the slot by.
    #[error("app {app} is stopped or deleted; run the app before moving its volumes")]
    AppStopped { app: String },
    /// The target that an operator named is not on the roster.
    #[error("node {node} not found; see `quelea nodes`")]
    UnknownNode { node: String },
    /// Placement rejects every target. Each rejection names nodes and their reason.
    #[error("no other node can take {pod} ({})", .rejections.join("; "))]
    NoTarget { pod: String, rejections: Vec<String> },
    /// The sender does not announce a current copy.
    #[error("node {node} is not known to have a current volume of {pod}; see `quelea volume ls`")]
    NoCurrentCopy { node: String, pod: String },
    /// An earlier owner names another successor than the sender.
    #[error(
        "nodes disagree on whether {from} or {other} has the current volume of {pod}; choose one \
         with `quelea volume restore {namespace}/{pod} --from NODE`"
    )]
    Conflict { from: String, other: String, namespace: String, pod: String },
}

impl View {
    /// The copies of a slot's files on all nodes, including dead ones. `signed` is the epoch that
    /// an operator chose last.
    pub(crate) fn files(
        &self,
        key: &AppKey,
        slot: u32,
        signed: u64,
    ) -> impl Iterator<Item = (&str, Files)> + use<'_> {
        let data = data_hash(key.namespace(), key.app(), slot);
        let highest = signed.saturating_add(AHEAD_MAX);
        let of = move |n: &Node| {
            let files = n.record.as_ref()?.files(data)?;
            Some(Files { epoch: files.epoch.min(highest), ..files })
        };
        self.nodes.iter().filter_map(move |(name, n)| Some((name.as_str(), of(n)?)))
    }

    /// The nodes on which a slot with files may be started: those that have the newest. `None`:
    /// there are none yet, and any will do.
    pub(crate) fn homes(&self, key: &AppKey, spec: &Spec, slot: u32) -> Option<BTreeSet<&str>> {
        if !spec.has_data() {
            return None;
        }
        let chosen = spec.files.get(&slot);
        let signed = chosen.map_or(0, |chosen| chosen.epoch);
        let files = || self.files(key, slot, signed).filter(|(_, files)| files.epoch >= signed);
        // An operator's choice overrides the nodes' records until those files have moved.
        let named = |(name, files): &(&str, Files)| {
            !files.old_copy && chosen.is_some_and(|chosen| chosen.node == *name)
        };
        if let Some((name, _)) = files().find(named) {
            return Some(BTreeSet::from([name]));
        }
        let Some(newest) = files().map(|(_, files)| files.epoch).max() else {
            // An operator chose files of which this node has not heard yet.
            return chosen.is_some_and(|chosen| !chosen.node.is_empty()).then(BTreeSet::new);
        };
        let homes = files().filter(|(_, f)| f.epoch == newest && !f.old_copy);
        let homes: BTreeSet<&str> = homes.map(|(name, _)| name).collect();
        // Only an operator can tell which of two copies with one epoch is newer.
        Some(if homes.len() > 1 { BTreeSet::new() } else { homes })
    }
}

impl Sched {
    /// The target for a local slot's files: the node that an operator named, or the best other one
    /// for its pod.
    ///
    /// # Errors
    /// Why there is none.
    pub fn new_home(
        &self,
        (namespace, app): (&str, &str),
        slot: u32,
        wanted: Option<&str>,
    ) -> Result<String, VolumeError> {
        let key = AppKey::new(namespace, app);
        let spec = self.apps.get(&key).and_then(|app| app.wanted());
        let spec = spec.ok_or_else(|| VolumeError::AppStopped { app: key.to_string() })?;
        let of_slot = |id: &str| self.view.claim(id).is_some_and(|c| c.record.slot == slot);
        let tally = Tally::new(&self.view, &key, spec, &of_slot);
        let avoid = |node: &str| node == self.node() || wanted.is_some_and(|wanted| node != wanted);
        let placement = Placement {
            view: &self.view,
            key: &key,
            spec,
            slot,
            tally: &tally,
            avoid: &avoid,
            moves: true,
        };
        placement.pick().ok_or_else(|| {
            let (_, rejected) = placement.filter();
            let words = rejected.iter().filter_map(|(reject, nodes)| {
                let mut nodes = nodes.to_vec();
                nodes.retain(|node| wanted.is_none_or(|wanted| *node == wanted));
                let word = match reject {
                    Reject::Avoided => "volume is already there".to_owned(),
                    reject => reject_text(reject, spec, &tally),
                };
                (!nodes.is_empty()).then(|| format!("{}: {word}", nodes.join(", ")))
            });
            let words: Vec<String> = words.collect();
            match (wanted, words.is_empty()) {
                (Some(wanted), true) => VolumeError::UnknownNode { node: wanted.to_owned() },
                _ => VolumeError::NoTarget { pod: format!("{app}.{slot}"), rejections: words },
            }
        })
    }

    /// The epoch that an operator signed last for a slot's files.
    fn signed_files(&self, key: &AppKey, slot: u32) -> u64 {
        let spec = self.apps.get(key).and_then(|app| app.spec.as_ref());
        spec.and_then(|spec| spec.files.get(&slot)).map_or(0, |chosen| chosen.epoch)
    }

    /// The highest epoch that any node says it has of a slot's files, as far as it counts.
    #[must_use]
    pub fn newest_files(&self, namespace: &str, app: &str, slot: u32) -> u64 {
        let key = AppKey::new(namespace, app);
        let files = self.view.files(&key, slot, self.signed_files(&key, slot));
        files.map(|(_, files)| files.epoch).max().unwrap_or(0)
    }

    /// The nodes that say they have files of a slot, dead ones too.
    pub fn holders(
        &self,
        (namespace, app): (&str, &str),
        slot: u32,
    ) -> impl Iterator<Item = (&str, Files)> {
        let key = AppKey::new(namespace, app);
        self.view.files(&key, slot, self.signed_files(&key, slot))
    }

    /// A node's announced copy of a slot's files.
    #[must_use]
    pub fn files_on(&self, node: &str, (namespace, app): (&str, &str), slot: u32) -> Option<Files> {
        let node = self.view.nodes.get(node)?.record.as_ref()?;
        node.files(data_hash(namespace, app, slot))
    }

    /// Checks that this node may accept a slot's files from `from`, and returns their epoch. Every
    /// earlier owner must point to that node, which a stolen node cannot arrange.
    ///
    /// # Errors
    /// Which node contradicts it, and what to do.
    pub fn files_from(
        &self,
        from: &str,
        (namespace, app): (&str, &str),
        slot: u32,
    ) -> Result<u64, VolumeError> {
        let place = (namespace, app);
        let signed = self.signed_files(&AppKey::new(namespace, app), slot);
        let on = |node: &str| self.files_on(node, place, slot).filter(|f| f.epoch >= signed);
        let its = on(from).filter(|files| !files.old_copy && files.epoch - signed < AHEAD_MAX);
        let its = its.ok_or_else(|| VolumeError::NoCurrentCopy {
            node: from.to_owned(),
            pod: format!("{app}.{slot}"),
        })?;
        let data = data_hash(namespace, app, slot);
        let next = |node: &str| self.view.nodes.get(node)?.record.as_ref()?.moved_to(data);
        for holder in self.view.nodes.keys().filter(|name| *name != from && on(name).is_some()) {
            let mut at = holder.as_str();
            // A chain of moves is no longer than the number of nodes; a cycle leads to no owner.
            for _ in 0..self.view.nodes.len() {
                match on(at) {
                    _ if at == from => break,
                    Some(files) if files.old_copy => match next(at) {
                        Some(next) => at = next,
                        // An earlier build does not say where they went.
                        None => at = from,
                    },
                    _ => break,
                }
            }
            if at != from {
                return Err(VolumeError::Conflict {
                    from: from.to_owned(),
                    other: at.to_owned(),
                    namespace: namespace.to_owned(),
                    pod: format!("{app}.{slot}"),
                });
            }
        }
        Ok(its.epoch)
    }
}
