//! A simulated node's cordon, drain and reboot lease, kept by [`wiring::availability`].

use records::Key;
use sched::{Departure, Input, NodeRecord};
use wiring::Shell as _;
use wiring::availability::Request;

use super::{Effect, Node, Todo, Turn};

impl Node {
    /// Takes an operator's request.
    pub fn request(&mut self, now_us: u64, wall_ms: u64, it: Request, effects: &mut Vec<Effect>) {
        self.availability.set(now_us, wall_ms, it);
        self.todo.push_back(Todo::Availability);
        self.pump(now_us, wall_ms, effects);
    }

    /// Ends a lease or a plan whose time is over.
    pub fn expire_requests(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        if !self.ends() && self.availability.expire(now_us, wall_ms) {
            self.todo.push_back(Todo::Availability);
            self.pump(now_us, wall_ms, effects);
        }
    }

    /// Its record as its scheduler has it.
    #[must_use]
    pub fn own_record(&self) -> Option<&NodeRecord> {
        self.sched.record_of(self.sched.node()).map(|record| &**record)
    }
}

impl Turn<'_> {
    /// Takes over a cordon or drain, if this is the record of an earlier agent of the node.
    pub(super) fn restore_availability(&mut self, key: &str, body: Option<&[u8]>) {
        let node = &mut *self.node;
        if matches!(Key::parse(key), Some(Key::Node(name)) if name == node.sched.node())
            && let Some(Ok(record)) = body.map(NodeRecord::decode)
            && record.boot < node.record.boot
            && node.availability.restore(&record)
        {
            node.todo.push_back(Todo::Availability);
        }
    }

    pub(super) fn apply_availability(&mut self) {
        let (availability, is_going) = (self.node.availability, self.node.powers_off());
        let departure = if is_going { Departure::SHUTDOWN } else { availability.departure() };
        self.feed_sched(Input::Depart(departure));
        self.feed_sched(Input::Drain(availability.evicts() || is_going));
        self.say();
    }
}
