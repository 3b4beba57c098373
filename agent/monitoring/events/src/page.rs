//! Generates `docs/reference/events.md` from the declarations.

use compact::BTreeSet;

use crate::declare::Declaration;
use crate::{Condition, Event, Termination};

const INTRODUCTION: &str = "\
# Node conditions and events

A **condition** is a current problem of a node. It is part of the node's record, so every node
knows it: see `quelea node ls`, or `condition_details` in the [API](api.md#node). An **event** is
something that happened, as one node saw it. Each node keeps its last 1,024 on disk and writes them
to its log: see `quelea events`, or [Event](api.md#event) in the API.

Each has a **reason**, a code that does not change between releases. Scripts should match on it,
and read an event's `fields`, whose values are strings. Messages are for people and may change.

```sh
quelea events --reason ContainerOOMKilled
```

Reason, type and fields are empty for events and conditions of builds without reason codes,
including the events that such a build left on disk. `quelea events` shows their reason as `-`.

This page is generated from `agent/monitoring/events/src` by `UPDATE_DOCS=1 cargo test -p events page`.

## Conditions

A `Failure` keeps the node from doing its work, and fires the [alert](monitoring.md)
`NodeUnhealthy`. A `Limitation` does not. For a condition that lasts until the agent restarts, fix
the cause and restart the agent; its pods keep running. When such a condition appears after
start-up, it is also a `Warning` event about `node/NAME`, with the same reason.
";

const EVENTS: &str = "
## Events

The headings give the events' subjects (`about` in the API). An operator who is bound to namespaces
sees the events of those namespaces only. A field with `?` may be absent.
";

fn fields(declaration: &Declaration) -> String {
    let names = declaration.fields.iter().flat_map(|(name, kind)| match *kind {
        "Termination" => Termination::FIELDS.map(|name| format!("`{name}`?")).to_vec(),
        kind if kind.starts_with("Option") => vec![format!("`{name}`?")],
        _ => vec![format!("`{name}`")],
    });
    Vec::from_iter(names).join(", ")
}

fn tables(declarations: &[Declaration], class: &str) -> String {
    let mut text = String::new();
    for section in declarations.chunk_by(|a, b| a.section == b.section) {
        text += &format!("\n### {}\n\n", section[0].section);
        text += &format!("| reason | {class} | message | fields | meaning |\n");
        text += "|---|---|---|---|---|\n";
        for row in section {
            let message = row.message.replace('`', "").replace('{', "<").replace('}', ">");
            let (code, class, fields, doc) = (row.code, row.class, fields(row), row.doc.trim());
            text += &format!("| `{code}` | {class} | `{message}` | {fields} | {doc} |\n");
        }
    }
    text
}

fn page() -> String {
    let conditions = tables(Condition::DECLARATIONS, "impact");
    format!("{INTRODUCTION}{conditions}{EVENTS}{}", tables(Event::DECLARATIONS, "type"))
}

#[test]
fn the_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/events.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let current = std::fs::read_to_string(path).unwrap() == page();
    assert!(current, "docs/reference/events.md is stale: UPDATE_DOCS=1 cargo test -p events page");
}

/// Conditions appear in the event log too.
#[test]
fn no_event_has_the_code_of_a_condition() {
    let mut codes = BTreeSet::new();
    for declaration in Condition::DECLARATIONS.iter().chain(Event::DECLARATIONS) {
        assert!(codes.insert(declaration.code), "{} is declared twice", declaration.code);
    }
}
