//! Copies of other nodes' latest events, which outlive those nodes: one log for each.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use compact::Sort as _;
use identity::Error;

use crate::NodeEvent;
use crate::lines::{self, Lines};

/// A log is rotated at this size, which is about a hundred events.
const LOG_BYTES_MAX: u64 = 24 << 10;
/// Beyond this number of nodes, the log that was written least recently is deleted.
const NODES_MAX: usize = 16;

fn log(dir: &Path, node: &str) -> PathBuf {
    dir.join(format!("{node}.log"))
}

/// The nodes that have a log, each with the time of its last event.
fn nodes(dir: &Path) -> Vec<(SystemTime, String)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let node = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?.strip_suffix(".log")?.to_owned();
        Some((entry.metadata().ok()?.modified().ok()?, name))
    };
    entries.filter_map(node).collect()
}

/// Appends to the log of a node.
///
/// # Errors
/// The log cannot be written.
pub fn add(dir: &Path, node: &str, events: &[NodeEvent]) -> Result<(), Error> {
    identity::make_private_dir(dir)?;
    let mut others = nodes(dir);
    others.retain(|(_, other)| other != node);
    others.stable_sort_by(|a, b| b.cmp(a));
    for (_, other) in others.iter().skip(NODES_MAX - 1) {
        lines::remove(&log(dir, other));
    }
    let mut lines = Lines::open(&log(dir, node), LOG_BYTES_MAX)?;
    events.iter().try_for_each(|event| lines.add(event))?;
    lines.flush();
    Ok(())
}

/// All copies, each with its node. Unreadable lines are skipped.
pub fn read(dir: &Path) -> impl Iterator<Item = (String, NodeEvent)> {
    nodes(dir).into_iter().flat_map(move |(_, node)| {
        let events = lines::read(&log(dir, &node)).unwrap_or_default().into_iter().flatten();
        events.map(move |event| (node.clone(), event))
    })
}

#[cfg(test)]
mod tests {
    use client::types::Event;

    use super::*;

    #[test]
    fn the_latest_events_of_a_bounded_number_of_nodes_are_kept() {
        let dir = scratch::temp_dir("peer-events");
        let event =
            |cursor| NodeEvent { event: Event { cursor, ..Event::default() }, namespace: None };
        for node in 0..NODES_MAX + 3 {
            add(&dir, &format!("n{node}"), &[event(0)]).unwrap();
        }
        add(&dir, "last", &Vec::from_iter((0..2000).map(event))).unwrap();
        assert_eq!(nodes(&dir).len(), NODES_MAX);
        let last = read(&dir).filter(|(node, _)| node == "last");
        let cursors = Vec::from_iter(last.map(|(_, it)| it.event.cursor));
        assert!((100..1000).contains(&cursors.len()) && cursors.last() == Some(&1999));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
