//! Chooses among the feasible nodes: the emptiest domain of each spread level, then the fewest pods
//! of the app, then the best fit of a sample.
//!
//! Nodes are filtered and their labels numbered once for a batch of slots. Each slot then costs a
//! few passes over integers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Placement, Reject, affinity};
use crate::hash;
use crate::record::image_hash;
use crate::view::{Amounts, Node};

/// Nodes compared within the chosen domain; more would make simultaneous coordinators herd.
const SAMPLE: usize = 8;
/// Score of a node that holds all images of the pod, in thousandths of a dominant share.
const LOCALITY: i64 = 200;

struct Candidate<'a> {
    name: &'a str,
    node: &'a Node,
    /// Index into [`Level::domain_of`].
    row: usize,
    /// Pods of the app here, this batch's included.
    pods: u32,
    /// Resources that this batch has taken.
    taken: Amounts,
    /// Further pods that fit.
    room: u64,
}

#[derive(Default)]
struct Domain {
    pods: u32,
    /// Domains of the next level inside it: a row of two racks takes twice what a row of one does.
    weight: u64,
    /// Breaks ties, differently for each app.
    order: u64,
}

/// One spread level.
#[derive(Default)]
struct Level<'a> {
    ids: BTreeMap<&'a str, usize>,
    domains: Vec<Domain>,
    /// The domain of each eligible node.
    domain_of: Vec<usize>,
    /// The last node's domain: nodes of one rack are usually named alike.
    last: Option<(&'a str, usize)>,
}

impl<'a> Level<'a> {
    fn push(&mut self, domain: &'a str) {
        let next = self.ids.len();
        let same = self.last.filter(|(last, _)| *last == domain);
        let id = same.map_or_else(|| *self.ids.entry(domain).or_insert(next), |(_, id)| id);
        self.last = Some((domain, id));
        self.domain_of.push(id);
    }
}

impl Placement<'_> {
    /// The node for this slot.
    pub(crate) fn pick(&self) -> Option<String> {
        self.pick_many(&[self.slot]).pop()
    }

    /// Nodes for as many of these slots as fit, in order. Slots with files need a placement each.
    pub(crate) fn pick_many(&self, slots: &[u32]) -> Vec<String> {
        let (mut candidates, mut levels) = self.candidates();
        let mut nodes = Vec::new();
        for slot in slots {
            let Some(best) = self.best(&candidates, &levels, *slot) else { break };
            let chosen = &mut candidates[best];
            chosen.pods += 1;
            chosen.room -= 1;
            chosen.taken = chosen.taken.plus(Amounts::of_spec(self.spec));
            let name = chosen.name;
            for level in &mut levels {
                level.domains[level.domain_of[chosen.row]].pods += 1;
            }
            if chosen.room == 0 {
                candidates.swap_remove(best);
            }
            for rule in self.tally.rules.iter().filter(|rule| rule.repels_own) {
                let domain = |node| affinity::domain(self.view, rule.by.as_deref(), node);
                candidates.retain(|candidate| domain(candidate.name) != domain(name));
            }
            nodes.push(name.to_owned());
        }
        nodes
    }

    /// The nodes that would take a pod but for the spread, and the domains of all eligible nodes.
    fn candidates(&self) -> (Vec<Candidate<'_>>, Vec<Level<'_>>) {
        let (filter, spread) = (self.constraints(), &self.spec.place.spread);
        let mut levels: Vec<Level<'_>> = spread.iter().map(|_| Level::default()).collect();
        let (mut candidates, mut rows) = (Vec::with_capacity(self.view.nodes.len()), 0);
        let mut own = self.tally.nodes().map(|node| (node, self.tally.on(node))).peekable();
        for (name, node) in &self.view.nodes {
            // A suspect node's domain still counts: it is most likely alive.
            let eligible = filter.eligible(name, node);
            if !matches!(eligible, Ok(()) | Err(Reject::Suspect)) {
                continue;
            }
            for (level, spread) in levels.iter_mut().zip(spread) {
                level.push(node.label(&spread.by));
            }
            let room = eligible.and_then(|()| filter.permits(name, node));
            if let Ok(room) = room.and_then(|()| filter.room(name, node))
                && !(self.avoid)(name)
            {
                // Both are sorted by name.
                while own.next_if(|(other, _)| *other < name.as_str()).is_some() {}
                let pods = own.next_if(|(other, _)| other == name).map_or(0, |(_, pods)| pods);
                let taken = Amounts::default();
                let room = if self.spec.place.unique_host { 1 } else { room };
                candidates.push(Candidate { name, node, row: rows, pods, taken, room });
            }
            rows += 1;
        }
        for at in 0..levels.len() {
            levels[at].domains = self.domains(at, &levels);
        }
        (candidates, levels)
    }

    fn domains(&self, at: usize, levels: &[Level<'_>]) -> Vec<Domain> {
        let (level, by) = (&levels[at], self.spec.place.spread[at].by.as_bytes());
        let (namespace, app) = (self.key.namespace().as_bytes(), self.key.app().as_bytes());
        let prefix = hash::Prefix::new(&[b"domain", namespace, app, by]);
        let mut domains: Vec<Domain> = level.ids.iter().map(|_| Domain::default()).collect();
        for (name, id) in &level.ids {
            let (pods, order) = (self.tally.domain(at, name), prefix.finish(name.as_bytes()));
            domains[*id] = Domain { pods, order, weight: 0 };
        }
        if let Some(next) = levels.get(at + 1) {
            let mut pairs = BTreeSet::new();
            let mut last = None;
            for pair in level.domain_of.iter().zip(&next.domain_of) {
                let is_new = last.replace(pair) != Some(pair) && pairs.insert(pair);
                domains[*pair.0].weight += u64::from(is_new);
            }
        }
        domains
    }

    /// The index of the best candidate for a slot.
    fn best(&self, candidates: &[Candidate<'_>], levels: &[Level<'_>], slot: u32) -> Option<usize> {
        let mut left: Vec<usize> = (0..candidates.len()).collect();
        for (level, spread) in levels.iter().zip(&self.spec.place.spread).filter(|(_, s)| s.hard) {
            let most = level.domains.iter().map(|d| d.pods).min()? + spread.max_skew;
            left.retain(|at| level.domains[level.domain_of[candidates[*at].row]].pods < most);
        }
        for level in levels.iter().filter(|level| level.domains.len() > 1) {
            let domain = |at: &usize| level.domain_of[candidates[*at].row];
            let mut present = vec![false; level.domains.len()];
            left.iter().for_each(|at| present[domain(at)] = true);
            // Filled after one more, in millionths of a pod for each sub-domain.
            let filled = |d: &Domain| (u64::from(d.pods) + 1) * 1_000_000 / d.weight.max(1);
            let domains = level.domains.iter().enumerate().filter(|(id, _)| present[*id]);
            let (emptiest, _) = domains.min_by_key(|(_, d)| (filled(d), d.order))?;
            left.retain(|at| domain(at) == emptiest);
        }
        let fewest = left.iter().map(|at| candidates[*at].pods).min()?;
        left.retain(|at| candidates[*at].pods == fewest);
        let (namespace, app) = (self.key.namespace().as_bytes(), self.key.app().as_bytes());
        let prefix = hash::Prefix::new(&[b"sample", namespace, app, &slot.to_be_bytes()]);
        let order = |at: usize| (prefix.finish(candidates[at].name.as_bytes()), at);
        let mut sample: Vec<(u64, usize)> = left.into_iter().map(order).collect();
        if sample.len() > SAMPLE {
            sample.select_nth_unstable(SAMPLE);
            sample.truncate(SAMPLE);
        }
        let best = sample.iter().max_by_key(|(order, at)| (self.score(&candidates[*at]), *order));
        best.map(|(_, at)| *at)
    }

    /// Best fit: the fuller by its dominant share the better, the more lopsided the worse.
    fn score(&self, Candidate { node, taken, .. }: &Candidate<'_>) -> i64 {
        let Some(record) = &node.record else { return i64::MIN };
        let after = node.used.plus(node.reserved).plus(*taken).plus(Amounts::of_spec(self.spec));
        let share = |used: u64, all: u64| {
            // Thousandths; bounded by the filter to about 1000.
            i64::try_from(u128::from(used) * 1000 / u128::from(all.max(1))).unwrap_or(i64::MAX / 4)
        };
        let cpu = share(after.cpu_milli, record.cpu_milli);
        let memory = share(after.memory_bytes, record.memory_bytes);
        let local = |image: &str| {
            let digest = image.rsplit_once('@').map_or(image, |(_, digest)| digest);
            record.has_image(digest) || record.images.contains(&image_hash(image))
        };
        let locality =
            if self.spec.containers.iter().all(|c| local(&c.image)) { LOCALITY } else { 0 };
        cpu.max(memory) - (cpu - memory).abs() / 2 + locality
    }
}
