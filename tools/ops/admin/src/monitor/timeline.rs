//! The events of all nodes, merged by time.

use anyhow::Result;
use client::types::{Event, FlockEvent, Timeline};
use client::{Endpoint, ErrorCode, routes};
use compact::{BTreeMap, BTreeSet};
use serde::Serialize;

use ops_context::context::{Context, split_namespace};
use ops_context::gather::{self, Absence};
use ops_deploy::list;

/// At most this many nodes are asked for what all nodes observe, which grows with their square.
const OBSERVERS_MAX: usize = 8;
/// Observations that are this close are of the same fact.
const SAME_FACT_MS: u64 = 60_000;
/// Each further request overlaps the last by this much, because copies arrive late.
const OVERLAP_MS: u64 = 60_000;
/// Beyond this number the oldest events are forgotten; they are outside every overlap.
const KNOWN_MAX: usize = 200_000;

/// Which events to return. Empty values select all.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    pub since_ms: u64,
    pub namespace: Option<String>,
    /// Each as `[NAMESPACE/]APP`.
    pub apps: Vec<String>,
    /// Events that these nodes recorded, or that are about them.
    pub nodes: Vec<String>,
    pub reasons: Vec<String>,
    pub warnings_only: bool,
}

impl Filter {
    fn selects(&self, FlockEvent { event, node, namespace }: &FlockEvent) -> bool {
        let subject = event.about.strip_prefix("node/");
        let is_on =
            |wanted: &String| subject == Some(wanted) || node == wanted && !event.is_observation();
        let is_of = |app: &String| {
            let (own, app) = split_namespace(app);
            let (kind, name) = event.about.split_once('/').unwrap_or_default();
            let name = name.rsplit('/').next().unwrap_or(name);
            let is_named = name.split('.').next() == Some(app);
            let is_replicas = kind == "pod" || kind == "volume" && name != app;
            namespace.as_deref() == Some(own) && is_named && (kind == "app" || is_replicas)
        };
        event.at_ms >= self.since_ms
            && (self.namespace.is_none() || self.namespace == *namespace)
            && (self.apps.is_empty() || self.apps.iter().any(is_of))
            && (self.nodes.is_empty() || self.nodes.iter().any(is_on))
            && list::is_selected(&event.reason, &self.reasons)
            && (!self.warnings_only || event.kind == "Warning")
    }
}

/// The result of asking all nodes once.
#[derive(Debug, Default, Serialize)]
pub struct Round {
    /// Oldest first.
    pub events: Vec<FlockEvent>,
    /// What is missing from them.
    pub notes: Vec<String>,
}

/// When something was first observed, and by which nodes so far.
type Fact = (u64, BTreeSet<String>);

/// Reads the flock's events, each of them once.
#[derive(Default)]
pub struct Reader {
    filter: Filter,
    /// By node, the time on its clock from which it is asked next.
    positions: BTreeMap<String, u64>,
    /// The time, node and cursor of each event that has been read.
    known: BTreeSet<(u64, String, u64)>,
    /// By subject and message.
    facts: BTreeMap<(String, String), Vec<Fact>>,
    absent: Vec<Absence>,
}

impl Reader {
    #[must_use]
    pub fn new(filter: Filter) -> Self {
        Self { filter, ..Self::default() }
    }

    /// Returns the events that earlier calls have not.
    pub async fn next(&mut self, context: &Context) -> Result<Round> {
        let nodes = list::nodes(context).await?;
        let live = nodes.nodes.iter().filter(|it| it.state == "alive").map(|it| &it.name);
        let observers =
            Vec::from_iter([&nodes.answered_by].into_iter().chain(live).take(OBSERVERS_MAX));
        let call = |endpoint, node: &str| {
            let since_ms = self.positions.get(node).copied().unwrap_or(self.filter.since_ms);
            fetch(endpoint, node.to_owned(), since_ms, observers.iter().any(|it| *it == node))
        };
        let responses = gather::from_each(context, &nodes, call).await?;
        let (mut events, mut truncated) = (Vec::new(), None);
        for (node, timeline) in responses.answers {
            let position = timeline.now_ms.saturating_sub(OVERLAP_MS).max(self.filter.since_ms);
            let is_first = self.positions.insert(node.clone(), position).is_none();
            if is_first && (1..timeline.oldest_ms).contains(&self.filter.since_ms) {
                truncated = truncated.max(Some((timeline.oldest_ms, node)));
            }
            events.extend(timeline.events);
        }
        let is_new = |it: &&Absence| self.absent.iter().all(|known| known.node != it.node);
        let new = Vec::from_iter(responses.absent.iter().filter(is_new).cloned());
        let mut notes = gather::describe(&new, "only its last events are shown, from a copy");
        notes.extend(truncated.map(|(at_ms, node)| {
            format!(
                "node {node} has dropped its events from before {}",
                ops_context::text::time(at_ms)
            )
        }));
        self.absent = responses.absent;
        Ok(Round { events: self.merge(events), notes })
    }

    fn merge(&mut self, mut events: Vec<FlockEvent>) -> Vec<FlockEvent> {
        let key = |it: &FlockEvent| (it.event.at_ms, it.node.clone(), it.event.cursor);
        events.retain(|it| self.filter.selects(it));
        events.sort_by_cached_key(key);
        events.retain(|it| self.known.insert(key(it)) && !self.is_repetition(it));
        while self.known.len() > KNOWN_MAX {
            self.known.pop_first();
        }
        events
    }

    /// Whether another node has already reported what this event observes.
    fn is_repetition(&mut self, FlockEvent { event, node, .. }: &FlockEvent) -> bool {
        if !event.is_observation() {
            return false;
        }
        let facts = self.facts.entry((event.about.clone(), event.message.clone())).or_default();
        facts.retain(|(at_ms, _)| at_ms + SAME_FACT_MS + OVERLAP_MS >= event.at_ms);
        let is_same = |(at_ms, nodes): &mut Fact| {
            at_ms.abs_diff(event.at_ms) <= SAME_FACT_MS && nodes.insert(node.clone())
        };
        let is_repetition = facts.iter_mut().any(is_same);
        if !is_repetition {
            facts.push((event.at_ms, [node.clone()].into()));
        }
        is_repetition
    }
}

async fn fetch(
    endpoint: Endpoint,
    node: String,
    since_ms: u64,
    observations: bool,
) -> Result<Timeline, client::Error> {
    let path = format!("{}?since_ms={since_ms}&observations={observations}", routes::timeline());
    match endpoint.get(&path).await {
        // An older node has only its own events, and names no namespace.
        Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => {
            let events: Vec<Event> = endpoint.get(&routes::events()).await?;
            let with_origin = |event: Event| {
                let name = event.about.strip_prefix("app/").and_then(|it| it.split_once('/'));
                let namespace = name.map(|(namespace, _)| namespace.to_owned());
                FlockEvent { event, node: node.clone(), namespace }
            };
            Ok(Timeline {
                events: events.into_iter().map(with_origin).collect(),
                ..Timeline::default()
            })
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(node: &str, at_ms: u64, about: &str, reason: &str) -> FlockEvent {
        let (about, reason) = (about.to_owned(), reason.to_owned());
        let namespace = (!about.starts_with("node/")).then(|| "shop".to_owned());
        let event = Event { at_ms, about, message: reason.clone(), reason, ..Event::default() };
        FlockEvent { event, node: node.into(), namespace }
    }

    fn times(reader: &mut Reader, events: &[FlockEvent]) -> Vec<u64> {
        reader.merge(events.to_vec()).iter().map(|it| it.event.at_ms).collect()
    }

    #[test]
    fn copies_and_shared_observations_appear_once_but_a_second_death_does_not_vanish() {
        let dead = |node, at_ms| event(node, at_ms, "node/n3", "NodeDead");
        let exit = |node| event(node, 5, "pod/web.0", "ContainerExited");
        let mut reader = Reader::default();
        let first = [dead("n2", 11), exit("n3"), dead("n1", 10), exit("n3"), exit("n1")];
        assert_eq!(times(&mut reader, &first), [5, 5, 10]);
        let second = [dead("n1", 10), dead("n4", 12), dead("n2", 20), dead("n1", 21)];
        assert_eq!(times(&mut reader, &second), [20]);
        assert_eq!(times(&mut reader, &[dead("n5", 900_000)]), [900_000]);
    }

    #[test]
    fn filters_select_an_app_with_its_pods_and_a_node_with_what_others_say_of_it() {
        let events = [
            event("n1", 1, "app/shop/web", "ReplicaPlaced"),
            event("n2", 2, "pod/web.0", "ContainerExited"),
            event("n2", 3, "pod/website.0", "ContainerExited"),
            event("n1", 4, "volume/shop/web", "VolumeCreated"),
            event("n1", 5, "node/n2", "NodeDead"),
            event("n2", 6, "node/n1", "NodeSuspect"),
        ];
        let selected = |filter| times(&mut Reader::new(filter), &events);
        let all = Filter::default;
        assert_eq!(selected(Filter { apps: vec!["shop/web".into()], ..all() }), [1, 2]);
        assert!(selected(Filter { apps: vec!["web".into()], ..all() }).is_empty());
        assert_eq!(selected(Filter { nodes: vec!["n2".into()], ..all() }), [2, 3, 5]);
        assert_eq!(
            selected(Filter { namespace: Some("shop".into()), since_ms: 3, ..all() }),
            [3, 4]
        );
    }
}
