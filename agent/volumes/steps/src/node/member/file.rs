//! The stored form of a membership, and the form of a message between nodes.

use replication::register::{Message, Votes};
use replication::{Durable, Layout, Member};
use sched::Owner;

sched::tagged! {
    /// The file `member`.
    pub struct MemberFile("replica membership", max 8192) {
        1 => namespace: String,
        2 => name: String,
        /// The epoch of the volume's record from which on that names this set.
        3 => epoch: u64,
        4 => key: Vec<u8>,
        5 => durable: Option<Durable>,
        /// When the record was found to name it no longer, in milliseconds since 1970.
        6 => retired_ms: u64,
        /// The volume's files are still being copied into it. An agent that finds this deletes it.
        7 => is_draft: bool,
        /// For how long agents have run since `retired_ms`. Unlike a wall clock, this cannot jump.
        8 => kept_ms: u64,
        /// The `retain` of its own volume, in case another one takes the name.
        9 => retain_ms: Option<u64>,
        /// The highest revision of the volume's record that has named this set; 0 if none has.
        10 => revision: u64,
        /// The sets before and after the last override that chose this copy.
        11 => fork: Option<(u64, u64)>,
        _ => unknown,
    }
}

sched::tagged! {
    /// The body of `POST /v1/replicas/SET`.
    pub struct Envelope("replica message", max 8192) {
        1 => namespace: String,
        2 => name: String,
        3 => message: Option<Message>,
        /// Only with an invitation.
        4 => key: Vec<u8>,
    }
}

impl Envelope {
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner::named(&self.namespace, &self.name)
    }
}

impl MemberFile {
    /// A new membership in a volume whose record has, or will have, this epoch.
    #[must_use]
    pub fn new((owner, epoch): (&Owner, u64), key: Vec<u8>, me: Member, layout: Layout) -> Self {
        let Owner { namespace, app: name, .. } = owner.clone();
        let durable = Some(first_votes(me, layout));
        Self { namespace, name, epoch, key, durable, ..Self::default() }
    }

    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner::named(&self.namespace, &self.name)
    }

    #[must_use]
    pub fn port(&self) -> Option<u16> {
        Some(self.durable.as_ref()?.votes.me.port)
    }
}

pub(super) fn first_votes(me: Member, layout: Layout) -> Durable {
    Durable { votes: Votes::new(me, layout), isolated_until: 0 }
}
