//! The events and conditions of a node.
//!
//! An [`Event`] is something that happened; a [`Condition`] is a current problem. Each variant is
//! declared once, with its fields, its message and its documentation, from which
//! `docs/reference/events.md` is generated.
//!
//! A variant's name is its reason code in the API. Reason codes and field names never change after
//! a release; messages may.

mod condition;
mod declare;
mod event;
mod field;
#[cfg(test)]
mod page;
mod termination;

use std::fmt::Display;

pub use self::condition::{Condition, ConditionReason, Impact};
pub use self::event::{Event, EventReason};
pub use self::field::Fields;
pub use self::termination::{Signal, Termination};

/// Whether an event needs attention, as in Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Normal,
    Warning,
}

impl Type {
    /// The value of `type` in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// What the event log takes: an [`Event`], or a [`Condition`] that has just appeared. It displays
/// as its message.
pub trait Entry: Display {
    /// The stable reason code, such as `ContainerExited`.
    fn code(&self) -> &'static str;
    /// Whether it needs attention.
    fn kind(&self) -> Type;
    /// The values that the message is made of. Absent optional ones are left out.
    fn fields(&self) -> Fields;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_a_code_a_type_fields_and_a_message() {
        let event = Event::ReplicaPlaced { app: "shop/web".into(), replica: 2, node: "n1".into() };
        assert_eq!((event.code(), event.kind()), ("ReplicaPlaced", Type::Normal));
        assert_eq!(event.to_string(), "replica 2 of shop/web placed on node n1");
        let fields = [("app", "shop/web"), ("node", "n1"), ("replica", "2")];
        assert_eq!(event.fields(), fields.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    }

    #[test]
    fn absent_fields_are_left_out() {
        let event = |retry_in_ms| Event::ContainerStartFailed {
            container: "web".into(),
            error: "no such file".into(),
            retry_in_ms,
        };
        assert!(!event(None).fields().contains_key("retry_in_ms"));
        assert!(event(None).to_string().ends_with("no such file"));
        assert_eq!(event(Some(1_500)).fields()["retry_in_ms"], "1500");
        assert!(event(Some(1_500)).to_string().ends_with("; retrying in 1.5 s"));
    }

    /// Released nodes and clients find these two conditions by their words.
    #[test]
    fn messages_that_releases_parse_keep_their_form() {
        let maintenance = Condition::Maintenance { cause: "x".into() };
        assert_eq!(maintenance.to_string(), "maintenance: x");
        assert_eq!((maintenance.code(), maintenance.kind()), ("Maintenance", Type::Warning));
        let conflicts = "a/b is not reached by this node: c".to_owned();
        assert_eq!(Condition::PortConflict { conflicts: conflicts.clone() }.to_string(), conflicts);
    }
}
