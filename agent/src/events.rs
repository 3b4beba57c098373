//! This node's recent events, for `quelea events` and `quelea why`.

mod ring;

use client::types::Event;
use events::Entry;
use journal::{Journal, NodeEvent};
use records::Grants;
use sched::ClaimRecord;
use tokio::sync::watch;

use self::ring::Ring;

/// The oldest events are dropped beyond this number.
pub const EVENTS_MAX: usize = 1024;

/// The subject of an event, and the namespace whose readers may see it.
#[derive(Clone, Debug)]
pub struct About {
    text: String,
    /// `None` for events of the whole flock.
    namespace: Option<String>,
}

impl About {
    /// A subject in a namespace.
    pub fn within(namespace: &str, text: String) -> Self {
        Self { text, namespace: Some(namespace.to_owned()) }
    }

    pub fn pod(record: &ClaimRecord) -> Self {
        Self::within(&record.namespace, format!("pod/{}", record.pod_name()))
    }
}

impl From<String> for About {
    fn from(text: String) -> Self {
        let namespace = namespace(&text).map(str::to_owned);
        Self { text, namespace }
    }
}

impl From<&str> for About {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// The namespace in `app/NAMESPACE/NAME` and its like.
pub(crate) fn namespace(about: &str) -> Option<&str> {
    let (kind, rest) = about.split_once('/')?;
    let within = matches!(kind, "app" | "pod" | "volume" | "sealed" | "config");
    within.then(|| rest.split_once('/')).flatten().map(|(namespace, _)| namespace)
}

#[derive(Default)]
pub struct Events {
    ring: Ring,
    /// Persists events for the next agent, even across a power cut.
    journal: Option<Journal>,
    /// The cursor of the next event.
    next: watch::Sender<u64>,
}

impl Events {
    /// Continues after the events in the journal.
    pub fn after(journal: Journal) -> Self {
        let (before, mut ring) = (journal.events(), Ring::default());
        before.iter().for_each(|event| ring.push(event));
        let next = ring.since(0).map(|stored| stored.event.cursor + 1).max().unwrap_or(0);
        Self { ring, journal: Some(journal), next: watch::Sender::new(next) }
    }

    /// Appends an event, and logs it.
    pub fn add(&mut self, at_ms: u64, about: impl Into<About>, entry: &dyn Entry) {
        let cursor = *self.next.borrow();
        let About { text: about, namespace } = about.into();
        let (reason, kind) = (entry.code().to_owned(), entry.kind().as_str().to_owned());
        let (message, fields) = (entry.to_string(), entry.fields());
        tracing::info!(%about, %reason, "{message}");
        let event = Event { cursor, at_ms, about, reason, kind, message, fields };
        let event = NodeEvent { event, namespace };
        self.ring.push(&event);
        if let Some(journal) = &self.journal {
            journal.event(event);
        }
        self.next.send_replace(cursor + 1);
    }

    /// A signal of the next event's cursor.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.next.subscribe()
    }

    /// The events of one namespace and of the flock that these grants show.
    pub fn within(&self, wanted: &str, grants: &Grants) -> Vec<Event> {
        let shown = self.ring.since(0).filter(|NodeEvent { namespace, .. }| {
            namespace.as_ref().is_none_or(|name| name == wanted)
                && grants.reads(namespace.as_deref())
        });
        shown.map(|stored| stored.event).collect()
    }

    /// The events from a cursor on that these grants show, oldest first.
    pub fn since(&self, cursor: u64, grants: &Grants) -> Vec<Event> {
        self.stored(cursor, grants).map(|stored| stored.event).collect()
    }

    /// Like [`Self::since`], with the namespace of each.
    pub fn stored(&self, cursor: u64, grants: &Grants) -> impl Iterator<Item = NodeEvent> {
        self.ring.since(cursor).filter(|stored| grants.reads(stored.namespace.as_deref()))
    }

    /// The time of the oldest event, if older ones were dropped.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.ring.since(0).next().filter(|it| it.event.cursor > 0).map(|it| it.event.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(app: String) -> events::Event {
        events::Event::AppDeleted { app, operator: "ann".into() }
    }

    #[test]
    fn old_events_are_dropped_and_cursors_continue() {
        let mut events = Events::default();
        for n in 0..EVENTS_MAX + 5 {
            events.add(0, "x", &deleted("é".repeat(n % 300)));
        }
        let everything = Grants::default();
        let all = events.since(0, &everything);
        assert_eq!(all.len(), EVENTS_MAX);
        assert_eq!(all.first().map(|e| e.cursor), Some(5));
        assert!(all.iter().all(|e| e.fields["app"] == "é".repeat(e.cursor as usize % 300)));
        assert_eq!(events.since(EVENTS_MAX as u64 + 4, &everything).len(), 1);
    }

    #[test]
    fn events_survive_a_restart() {
        let dir = scratch::temp_dir("events-after");
        let journal = Journal::start(&dir).unwrap();
        let mut events = Events::after(journal.clone());
        (0..3).for_each(|n| events.add(0, "app/shop/x", &deleted(n.to_string())));
        scratch::eventually("they are written", || journal.events().len() == 3);
        let mut next = Events::after(journal);
        next.add(0, "x", &deleted("3".into()));
        let all = next.since(0, &Grants::default());
        assert!(all.iter().all(|event| event.reason == "AppDeleted" && event.kind == "Normal"));
        let seen: Vec<(u64, String)> =
            all.into_iter().map(|event| (event.cursor, event.fields["app"].clone())).collect();
        assert_eq!(seen, [0, 1, 2, 3].map(|n| (n, n.to_string())));
        assert!(
            next.ring.since(0).take(3).all(|stored| stored.namespace.as_deref() == Some("shop"))
        );
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn events_stored_without_a_reason_keep_their_message() {
        let dir = scratch::temp_dir("events-released");
        let line = r#"{"cursor":2,"at_ms":7,"about":"flock","message":"left","namespace":null}"#;
        std::fs::write(dir.join("events.log"), format!("{line}\n")).unwrap();
        let mut events = Events::after(Journal::start(&dir).unwrap());
        events.add(8, "flock", &events::Event::FlockLeft {});
        let [old, new] = &events.since(0, &Grants::default())[..] else { panic!("two events") };
        assert_eq!((old.cursor, &*old.message, &*old.reason, &*old.kind), (2, "left", "", ""));
        assert!(old.fields.is_empty());
        assert_eq!((new.cursor, &*new.reason), (3, "FlockLeft"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
