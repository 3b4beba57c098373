//! The latest events, encoded in one buffer. As strings they would take three times the memory, and
//! pin pages all over the heap.

use std::collections::VecDeque;

use journal::NodeEvent;

use super::EVENTS_MAX;

/// Enough for typical events; the buffer grows if they are longer.
const EVENT_BYTES: usize = 176;

pub(super) struct Ring {
    /// Each event's cursor and encoded length, oldest first.
    index: VecDeque<(u64, usize)>,
    bytes: VecDeque<u8>,
}

impl Default for Ring {
    fn default() -> Self {
        Self { index: committed(EVENTS_MAX, (1, 1)), bytes: committed(EVENTS_MAX * EVENT_BYTES, 1) }
    }
}

/// An empty queue whose pages are in use from the start, so that filling it does not look like a
/// leak. `filler` must not be zero, which the allocator would leave to the kernel.
fn committed<T: Clone>(capacity: usize, filler: T) -> VecDeque<T> {
    let mut queue = std::hint::black_box(VecDeque::from(vec![filler; capacity]));
    queue.clear();
    queue
}

impl Ring {
    pub(super) fn push(&mut self, event: &NodeEvent) {
        // Numbers and strings always encode.
        let Ok(encoded) = postcard::to_vec(&(&event.event, &event.namespace)) else {
            return;
        };
        if self.index.len() == EVENTS_MAX {
            let oldest = self.index.pop_front().map_or(0, |(_, length)| length);
            self.bytes.drain(..oldest);
        }
        self.index.push_back((event.event.cursor, encoded.len()));
        self.bytes.extend(encoded);
    }

    /// The events from a cursor on, oldest first.
    pub(super) fn since(&self, first: u64) -> impl Iterator<Item = NodeEvent> {
        let mut end = 0;
        self.index.iter().filter_map(move |&(cursor, length)| {
            end += length;
            let encoded = (cursor >= first).then(|| self.bytes.range(end - length..end))?;
            let (event, namespace) =
                postcard::from_bytes(&Vec::from_iter(encoded.copied())).ok()?;
            Some(NodeEvent { event, namespace })
        })
    }
}
