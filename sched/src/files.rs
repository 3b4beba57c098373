//! Files of slots on nodes' disks: which of them count, where a slot runs because of them, and who may hand them to another node.
//!
//! Each node says itself what it has. One that was stolen says anything, so nobody else's disk ever takes over what it claims: a
//! healthy node takes files only from the one to which all others' words lead, and goes on from its own epoch. What is claimed ends
//! with who claimed it.

use std::collections::BTreeSet;

use crate::place::{Placement, Reject, Tally};
use crate::record::{Files, data_hash};
use crate::sched::Sched;
use crate::spec::Spec;
use crate::status::reject_word;
use crate::view::{AppKey, Node, View};

/// How far an epoch counts beyond the last one that an operator signed. Who claims more has no more, so that an operator's next word
/// is always the highest.
const AHEAD_MAX: u64 = 1 << 20;

impl View {
    /// What nodes have of a slot's files, dead ones too; `signed` is the epoch that an operator chose last.
    pub(crate) fn files(
        &self,
        key: &AppKey,
        slot: u32,
        signed: u64,
    ) -> impl Iterator<Item = (&str, Files)> + use<'_> {
        let data = data_hash(&key.namespace, &key.app, slot);
        let highest = signed.saturating_add(AHEAD_MAX);
        let of = move |n: &Node| {
            let files = n.record.as_ref()?.files(data)?;
            Some(Files { epoch: files.epoch.min(highest), ..files })
        };
        self.nodes.iter().filter_map(move |(name, n)| Some((name.as_str(), of(n)?)))
    }

    /// The nodes on which a slot with files may be started: those that have the newest. `None`: there are none yet, and any will do.
    pub(crate) fn homes(&self, key: &AppKey, spec: &Spec, slot: u32) -> Option<BTreeSet<&str>> {
        if !spec.has_data() {
            return None;
        }
        let chosen = spec.files.get(&slot);
        let signed = chosen.map_or(0, |chosen| chosen.epoch);
        let files = || self.files(key, slot, signed).filter(|(_, files)| files.epoch >= signed);
        // An operator's word stands above what nodes say, until its files have moved on.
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
        // Of two equal ones nobody but an operator can say which has what was written last.
        Some(if homes.len() > 1 { BTreeSet::new() } else { homes })
    }
}

impl Sched {
    /// Where the files of a slot of this node should go: the best place for its pod elsewhere, or the node that an operator wants.
    ///
    /// # Errors
    /// For people: why there is none.
    pub fn new_home(
        &self,
        (namespace, app): (&str, &str),
        slot: u32,
        wanted: Option<&str>,
    ) -> Result<String, String> {
        let key = AppKey::new(namespace, app);
        let spec = self.apps.get(&key).and_then(|app| app.wanted()).ok_or_else(|| {
            format!("{key} is stopped or deleted: run it, then its files can be moved")
        })?;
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
                    Reject::Avoided => "it is there".to_owned(),
                    reject => reject_word(reject, spec, &tally),
                };
                (!nodes.is_empty()).then(|| format!("{}: {word}", nodes.join(", ")))
            });
            let words: Vec<String> = words.collect();
            match (wanted, words.is_empty()) {
                (Some(wanted), true) => format!("there is no node {wanted}; see `quelea nodes`"),
                _ => format!("no other node can take {app}.{slot} ({})", words.join("; ")),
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

    /// What a node says that it has of a slot's files.
    #[must_use]
    pub fn files_on(&self, node: &str, (namespace, app): (&str, &str), slot: u32) -> Option<Files> {
        let node = self.view.nodes.get(node)?.record.as_ref()?;
        node.files(data_hash(namespace, app, slot))
    }

    /// Whether this node may take the files of a slot from another one, and their epoch there. Whoever else has had them must say that
    /// they went there: a stolen node has nobody who says so.
    ///
    /// # Errors
    /// For people: who says something else, and what to do.
    pub fn files_from(
        &self,
        from: &str,
        (namespace, app): (&str, &str),
        slot: u32,
    ) -> Result<u64, String> {
        let place = (namespace, app);
        let signed = self.signed_files(&AppKey::new(namespace, app), slot);
        let on = |node: &str| self.files_on(node, place, slot).filter(|f| f.epoch >= signed);
        let its = on(from).filter(|files| !files.old_copy && files.epoch - signed < AHEAD_MAX);
        let its = its.ok_or_else(|| {
            format!("{from} is not known here to have files of {app}.{slot} that count")
        })?;
        let data = data_hash(namespace, app, slot);
        let next = |node: &str| self.view.nodes.get(node)?.record.as_ref()?.moved_to(data);
        for holder in self.view.nodes.keys().filter(|name| *name != from && on(name).is_some()) {
            let mut at = holder.as_str();
            // No way is longer than there are nodes; one that ends nowhere leads to nobody.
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
                return Err(format!(
                    "{from} says that it has the files of {app}.{slot}, others say {at} has them: `quelea volume restore {app}.{slot} --from NODE` says which count"
                ));
            }
        }
        Ok(its.epoch)
    }
}
