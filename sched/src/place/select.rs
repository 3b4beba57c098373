//! Chooses among the feasible nodes: the emptiest domain of each spread level, then the fewest pods
//! of the app, then the best fit of a sample. Nodes without a spread's label are no domain: they
//! only get as many pods as the others have. Sick nodes come last.
//!
//! Nodes are filtered and grouped by their domains once for a batch of slots. Each slot then costs
//! a few passes over the groups, and one over the nodes of a group.

use compact::{BTreeMap, BTreeSet};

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
    /// Pods of the app here, this batch's included.
    pods: u32,
    /// Resources that this batch has taken.
    taken: Amounts,
    /// Further pods that fit.
    room: u64,
}

/// The eligible nodes that have the same domain on every level.
struct Group<'a> {
    /// By level, an index into [`Level::domains`].
    domains: Vec<usize>,
    /// Its nodes have a hardware alert.
    is_sick: bool,
    /// Those of them that would take a pod but for the spread.
    candidates: Vec<Candidate<'a>>,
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
    /// The index that stands for the nodes without the label, if others have it.
    unlabelled: Option<usize>,
}

/// The eligible nodes, by failure domain.
struct Topology<'a> {
    levels: Vec<Level<'a>>,
    groups: Vec<Group<'a>>,
    /// The index of each group, by its domains and its health.
    group_ids: BTreeMap<(Vec<usize>, bool), usize>,
    /// The slot's files are on one node, whatever a hard spread says.
    is_pinned: bool,
}

impl<'a> Topology<'a> {
    /// The index of the group with these labels, which is added if it is new.
    fn group(&mut self, labels: &[&'a str], is_sick: bool) -> usize {
        let id = |(level, label): (&mut Level<'a>, &&'a str)| {
            let next = level.ids.len();
            *level.ids.entry(label).or_insert(next)
        };
        let domains = self.levels.iter_mut().zip(labels).map(id).collect();
        *self.group_ids.entry((domains, is_sick)).or_insert_with_key(|(domains, _)| {
            self.groups.push(Group { domains: domains.clone(), is_sick, candidates: Vec::new() });
            self.groups.len() - 1
        })
    }
}

impl Placement<'_> {
    /// The node for this slot.
    pub(crate) fn pick(&self) -> Option<String> {
        self.pick_many(&[self.slot]).pop()
    }

    /// Nodes for as many of these slots as fit, in order. Slots with files need a placement each.
    pub(crate) fn pick_many(&self, slots: &[u32]) -> Vec<String> {
        let needs = Amounts::of_spec(self.spec);
        let Topology { mut levels, mut groups, is_pinned, .. } = self.topology();
        let mut nodes = Vec::new();
        for slot in slots {
            let Some(group) = self.next_group(&groups, &levels, is_pinned) else { break };
            let Group { domains, candidates, .. } = &mut groups[group];
            let Some(best) = self.best(candidates, needs, *slot) else { break };
            let chosen = &mut candidates[best];
            chosen.pods += 1;
            chosen.room -= 1;
            chosen.taken = chosen.taken.plus(needs);
            let name = chosen.name;
            for (level, domain) in levels.iter_mut().zip(domains) {
                level.domains[*domain].pods += 1;
            }
            if chosen.room == 0 {
                candidates.swap_remove(best);
            }
            for rule in self.tally.rules.iter().filter(|rule| rule.repels_own) {
                let domain = |node| affinity::domain(self.view, rule.by.as_deref(), node);
                for group in &mut groups {
                    group.candidates.retain(|candidate| domain(candidate.name) != domain(name));
                }
            }
            nodes.push(name.to_owned());
        }
        nodes
    }

    fn topology(&self) -> Topology<'_> {
        let (filter, spread) = (self.constraints(), &self.spec.place.spread);
        let levels = spread.iter().map(|_| Level::default()).collect();
        let (groups, group_ids) = Default::default();
        let mut topology = Topology { levels, groups, group_ids, is_pinned: filter.is_pinned() };
        // Crowding a few healthy nodes would be the greater risk.
        let sick = self.view.nodes.values().filter(|node| node.is_sick && node.live()).count();
        let avoids_sick = sick * 2 <= self.view.live();
        let mut own = self.tally.nodes().map(|node| (node, self.tally.on(node))).peekable();
        // The last node's labels and group: nodes of one rack are usually named alike.
        let (mut labels, mut last) = (vec![""; spread.len()], None);
        for (name, node) in &self.view.nodes {
            // A suspect node's domain still counts: it is most likely alive.
            let eligible = filter.eligible(name, node);
            if !matches!(eligible, Ok(()) | Err(Reject::Suspect)) {
                continue;
            }
            for (label, spread) in labels.iter_mut().zip(spread) {
                let value = node.label(&spread.by);
                if std::mem::replace(label, value) != value {
                    last = None;
                }
            }
            let group = match node.is_sick && avoids_sick {
                true => topology.group(&labels, true),
                false => *last.get_or_insert_with(|| topology.group(&labels, false)),
            };
            let room = eligible.and_then(|()| filter.permits(name, node));
            if let Ok(room) = room.and_then(|()| filter.room(name, node))
                && !(self.avoid)(name)
            {
                // Both are sorted by name.
                while own.next_if(|(other, _)| *other < name.as_str()).is_some() {}
                let pods = own.next_if(|(other, _)| other == name).map_or(0, |(_, pods)| pods);
                let taken = Amounts::default();
                let room = if self.spec.place.unique_host { 1 } else { room };
                topology.groups[group].candidates.push(Candidate { name, node, pods, taken, room });
            }
        }
        for level in topology.levels.iter_mut().filter(|level| level.ids.len() > 1) {
            level.unlabelled = level.ids.get("").copied();
        }
        for at in 0..spread.len() {
            topology.levels[at].domains = self.domains(at, &topology);
        }
        topology
    }

    fn domains(&self, at: usize, Topology { levels, groups, .. }: &Topology<'_>) -> Vec<Domain> {
        let (level, by) = (&levels[at], self.spec.place.spread[at].by.as_bytes());
        let (namespace, app) = self.key.names();
        let prefix = hash::Prefix::new(&[b"domain", namespace.as_bytes(), app.as_bytes(), by]);
        let mut domains: Vec<Domain> = level.ids.iter().map(|_| Domain::default()).collect();
        for (name, id) in &level.ids {
            let (pods, order) = (self.tally.domain(at, name), prefix.finish(name.as_bytes()));
            domains[*id] = Domain { pods, order, weight: 0 };
        }
        let pairs = groups.iter().filter_map(|group| group.domains.get(at..at + 2));
        let pairs = pairs.filter(|pair| Some(pair[1]) != levels[at + 1].unlabelled);
        for pair in pairs.collect::<BTreeSet<_>>() {
            domains[pair[0]].weight += 1;
        }
        domains
    }

    /// The index of the group that gets the next pod.
    fn next_group(
        &self,
        groups: &[Group<'_>],
        levels: &[Level<'_>],
        is_pinned: bool,
    ) -> Option<usize> {
        let mut left: Vec<usize> = (0..groups.len()).collect();
        left.retain(|group| !groups[*group].candidates.is_empty());
        for (at, (spread, level)) in self.spec.place.spread.iter().zip(levels).enumerate() {
            if !spread.hard || is_pinned {
                continue;
            }
            let is_domain = |id: usize| Some(id) != level.unlabelled;
            let domains = level.domains.iter().enumerate().filter(|(id, _)| is_domain(*id));
            let most = domains.map(|(_, domain)| domain.pods).min()? + spread.max_skew;
            left.retain(|group| {
                let id = groups[*group].domains[at];
                is_domain(id) && level.domains[id].pods < most
            });
        }
        if left.iter().any(|group| !groups[*group].is_sick) {
            left.retain(|group| !groups[*group].is_sick);
        }
        let is_labelled = |group: &usize| {
            levels.iter().zip(&groups[*group].domains).all(|(it, id)| Some(*id) != it.unlabelled)
        };
        let (labelled, unlabelled) = left.into_iter().partition(is_labelled);
        let choices = [labelled, unlabelled].map(|left| emptiest(left, groups, levels));
        let fewest = |group: &usize| groups[*group].candidates.iter().map(|it| it.pods).min();
        match choices {
            [Some(labelled), Some(other)] if fewest(&other) < fewest(&labelled) => Some(other),
            [labelled, other] => labelled.or(other),
        }
    }

    /// The index of the best candidate for a slot.
    fn best(&self, candidates: &[Candidate<'_>], needs: Amounts, slot: u32) -> Option<usize> {
        let fewest = candidates.iter().map(|candidate| candidate.pods).min()?;
        let (namespace, app) = (self.key.namespace().as_bytes(), self.key.app().as_bytes());
        let prefix = hash::Prefix::new(&[b"sample", namespace, app, &slot.to_be_bytes()]);
        let left = candidates.iter().enumerate().filter(|(_, c)| c.pods == fewest);
        let mut sample = Vec::with_capacity(candidates.len());
        sample.extend(left.map(|(at, c)| (prefix.finish(c.name.as_bytes()), at)));
        if sample.len() > SAMPLE {
            sample.select_nth_unstable(SAMPLE);
            sample.truncate(SAMPLE);
        }
        let score = |at: usize| self.score(&candidates[at], needs);
        sample.into_iter().max_by_key(|(order, at)| (score(*at), *order)).map(|(_, at)| at)
    }

    /// Best fit: the fuller by its dominant share the better, the more lopsided the worse.
    fn score(&self, Candidate { node, taken, .. }: &Candidate<'_>, needs: Amounts) -> i64 {
        let Some(record) = &node.record else { return i64::MIN };
        let after = node.used.plus(node.reserved).plus(*taken).plus(needs);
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

/// Of these groups, the one in the emptiest domain of each level.
fn emptiest(mut left: Vec<usize>, groups: &[Group<'_>], levels: &[Level<'_>]) -> Option<usize> {
    let domain = |group: &usize, at: usize| &levels[at].domains[groups[*group].domains[at]];
    // Filled after one more, in millionths of a pod for each sub-domain.
    let filled = |d: &Domain| ((u64::from(d.pods) + 1) * 1_000_000 / d.weight.max(1), d.order);
    for at in 0..levels.len() {
        let emptiest = *left.iter().min_by_key(|group| filled(domain(group, at)))?;
        left.retain(|group| groups[*group].domains[at] == groups[emptiest].domains[at]);
    }
    left.pop()
}
