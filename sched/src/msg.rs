//! Unicast messages between coordinators and nodes: a version byte, then postcard.
//!
//! Messages may be lost, repeated and reordered. Only an [`Offer`] can start a pod; it carries a
//! term, a generation and an id that is answered once. A new field needs a new variant: an older
//! build drops that message, and learns the same from the map a little later.

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::autoscale::Load;
use crate::record::{ClaimRecord, Intent};

/// Bytes of one message: it travels in one datagram.
pub const MESSAGE_MAX: usize = 1_100;
/// First byte of every message.
pub const VERSION: u8 = 1;
/// Bytes of a claim's reason inside a message; the record holds all of it.
const REASON_MAX: usize = 200;

/// A node's free resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Free {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Bytes.
    pub memory_bytes: u64,
    pub pods: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Coordinator to node: run this slot.
    Offer(Offer),
    /// Node to coordinator: it is admitted (or was, by an earlier copy of the offer).
    Accept {
        offer: u64,
        /// [`ClaimRecord`] body with short texts: see [`brief`].
        body: Vec<u8>,
        free: Free,
    },
    /// Node to coordinator: the offer is refused.
    Refuse {
        offer: u64,
        namespace: String,
        app: String,
        slot: u32,
        reason: Refusal,
        free: Free,
    },
    /// Coordinator to node: stop this claim.
    Stop {
        namespace: String,
        app: String,
        claim: String,
        term: u64,
    },
    /// Node to coordinator: a claim's status, on every change and on request.
    Status {
        /// [`ClaimRecord`] body with short texts: see [`brief`].
        body: Vec<u8>,
    },
    /// Node to coordinator: that claim is not here (any more).
    Gone {
        claim: String,
    },
    /// Coordinator to node: requests a claim's status.
    Ask {
        claim: String,
    },
    /// An `Ask` for another node: the direct way seems to be cut. Carried over one hop.
    Forward {
        origin: String,
        to: String,
        /// The encoded `Ask`: nothing else is taken from a third node.
        bytes: Vec<u8>,
    },
    /// The quorum check.
    Ping {
        nonce: u64,
    },
    Pong {
        nonce: u64,
    },
    /// Node to nodes with ready pods of the app: requests promises to stay while this pod decides
    /// whether to stop.
    Leave {
        namespace: String,
        app: String,
        slot: u32,
        claim: String,
        /// Random; as in the answer.
        round: u64,
    },
    /// The answer to `Leave`.
    Stay {
        /// The claim that is to leave.
        claim: String,
        round: u64,
        /// Slots whose pods here do not end before that is decided.
        slots: Vec<u32>,
    },
    /// The decision is made, which releases the promises for this claim.
    Left {
        /// The claim that was to leave.
        claim: String,
    },
    /// Node to coordinator: this claim was told to stop and stays, because too few others would.
    Stays {
        claim: String,
    },
    /// Node to coordinator: your term is old, you have used this one.
    Term {
        namespace: String,
        app: String,
        term: u64,
    },
    /// Node to a coordinator that rolled back an update: this generation had already settled.
    Settled {
        namespace: String,
        app: String,
        generation: u64,
    },
    /// Coordinator to node: an offer for which no node has room; evict pods of a lower priority.
    Preempt(Offer),
    /// Node to coordinator: the load of an app that has `[scale]`.
    Load {
        namespace: String,
        app: String,
        load: Load,
    },
    /// Node to all nodes: may it create this named volume?
    VolumePoll {
        namespace: String,
        name: String,
        intent: Intent,
    },
    /// The answer if it may; there is no other.
    VolumeVote {
        nonce: u64,
        /// See [`NodeRecord::new_log`](crate::NodeRecord::new_log).
        new_log: bool,
    },
    /// Node to the other voters of its replicated volumes: do they stay while it goes down?
    Depart {
        round: u64,
    },
    /// The answer to `Depart`.
    Remains {
        round: u64,
        stays: bool,
    },
}

/// An offer of one slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub id: u64,
    pub namespace: String,
    pub app: String,
    pub slot: u32,
    /// Generation whose spec says what to run.
    pub generation: u64,
    /// [`Spec::template`](crate::Spec::template) of the revision to run: the generation's own, or
    /// of its fallback.
    pub template: u64,
    pub term: u64,
}

/// Why a node refuses an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// It has just started and has not adopted its pods yet.
    Recovering,
    /// This coordinator has used a higher term.
    StaleTerm {
        term: u64,
    },
    /// It knows a newer generation.
    StaleGeneration,
    /// The spec did not arrive in time.
    NoSpec,
    /// The app is stopped, or has fewer slots.
    NotWanted,
    Draining,
    /// `place.require` does not hold here.
    Require,
    Cpu,
    Memory,
    /// It has reached its pod limit.
    Pods,
    /// `unique = "host"` and one is here.
    UniqueHost,
    /// An operator cordoned it.
    Cordoned,
    /// It lacks a feature that the spec demands.
    Lacks,
    /// As far as it knows another node serves this slot, and has no reason to stop.
    Taken,
    /// The slot's files are on another node's disk.
    Data,
    /// Its disk has no room for the volumes.
    Disk,
    /// Too few counted devices are free.
    Devices,
    /// `place.apart` of this app or of another keeps it away.
    Affinity,
    /// It is evicting pods for this slot and keeps the room: offer it again.
    Preempting,
}

impl Refusal {
    /// A name for scripts that does not change between releases.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Refusal::Recovering => "Recovering",
            Refusal::StaleTerm { .. } => "StaleTerm",
            Refusal::StaleGeneration => "StaleGeneration",
            Refusal::NoSpec => "NoSpec",
            Refusal::NotWanted => "NotWanted",
            Refusal::Draining => "Draining",
            Refusal::Require => "Require",
            Refusal::Cpu => "Cpu",
            Refusal::Memory => "Memory",
            Refusal::Pods => "Pods",
            Refusal::UniqueHost => "UniqueHost",
            Refusal::Cordoned => "Cordoned",
            Refusal::Lacks => "Lacks",
            Refusal::Taken => "Taken",
            Refusal::Data => "Data",
            Refusal::Disk => "Disk",
            Refusal::Devices => "Devices",
            Refusal::Affinity => "Affinity",
            Refusal::Preempting => "Preempting",
        }
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Refusal::Recovering => "node has just started and is still recovering its pods",
            Refusal::StaleTerm { .. } => "the placement request is outdated",
            Refusal::StaleGeneration => "node has a newer version of the app",
            Refusal::NoSpec => "node has not received the app's spec yet",
            Refusal::NotWanted => "the app was stopped or scaled down",
            Refusal::Draining => "node is draining",
            Refusal::Require => "node labels do not match place.require",
            Refusal::Cpu => "not enough cpu",
            Refusal::Memory => "not enough memory",
            Refusal::Pods => "node has reached its pod limit",
            Refusal::UniqueHost => "node already runs a pod of this app (place.unique)",
            Refusal::Cordoned => "node is cordoned",
            Refusal::Lacks => "node lacks a feature that the spec needs",
            Refusal::Taken => "another node already runs this replica",
            Refusal::Data => "the replica's volumes are on another node",
            Refusal::Disk => "not enough disk space for the volumes",
            Refusal::Devices => "not enough free devices",
            Refusal::Affinity => "an anti-affinity rule (place.apart) excludes the node",
            Refusal::Preempting => "node is still evicting pods of a lower priority",
        })
    }
}

impl Message {
    /// The bytes to carry, at most [`MESSAGE_MAX`].
    ///
    /// # Errors
    /// [`Error::TooLarge`]: names at their bounds leave room, so only a caller's own message can
    /// be.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![VERSION];
        // Serialising plain owned data into a Vec has no failing case.
        bytes.extend(postcard::to_vec(self).expect(
            "internal error: cannot encode a \
                 scheduler message",
        ));
        if bytes.len() > MESSAGE_MAX {
            return Err(Error::TooLarge { what: "message", size: bytes.len(), max: MESSAGE_MAX });
        }
        Ok(bytes)
    }

    /// Reads a message.
    ///
    /// # Errors
    /// Oversized, of another version, or not a message of this build.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        if bytes.len() > MESSAGE_MAX {
            return Err(Error::TooLarge { what: "message", size: bytes.len(), max: MESSAGE_MAX });
        }
        match bytes.split_first() {
            None => Err(Error::Truncated { what: "message" }),
            Some((&VERSION, rest)) => match postcard::take_from_bytes(rest) {
                Ok((message, [])) => Ok(message),
                _ => Err(Error::Truncated { what: "message" }),
            },
            Some((&found, _)) => Err(Error::Version { what: "message", found }),
        }
    }
}

/// A claim's record as messages carry it: with a short reason and note.
#[must_use]
pub fn brief(record: &ClaimRecord) -> Vec<u8> {
    let mut record = record.clone();
    shorten(&mut record.reason, REASON_MAX);
    shorten(&mut record.note, REASON_MAX);
    record.devices.clear();
    record.volumes.clear();
    record.attachments.clear();
    record.encode()
}

/// Cuts a text to at most `max` bytes, at a character.
pub(crate) fn shorten(text: &mut String, max: usize) {
    let mut at = max.min(text.len());
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    text.truncate(at);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_names_fit() {
        let name = "n".repeat(63);
        let record = ClaimRecord {
            namespace: name.clone(),
            app: name.clone(),
            node: name.clone(),
            slot: u32::MAX,
            generation: u64::MAX,
            template: u64::MAX,
            ip: "ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255".into(),
            id: "f".repeat(12),
            seat: u32::MAX,
            reason: "\u{e9}".repeat(5000),
            seq: u64::MAX,
            offer: u64::MAX,
            term: u64::MAX,
            created_ms: u64::MAX,
            started_ms: u64::MAX,
            cpu_milli: u64::MAX,
            memory_bytes: u64::MAX,
            restarts: u32::MAX,
            ..ClaimRecord::default()
        };
        let free = Free { cpu_milli: u64::MAX, memory_bytes: u64::MAX, pods: u32::MAX };
        let message = Message::Accept { offer: u64::MAX, body: brief(&record), free };
        let bytes = message.encode().unwrap();
        assert_eq!(Message::decode(&bytes).unwrap(), message);
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..1200)) {
            let _ = Message::decode(&bytes);
            let mut tagged = vec![VERSION];
            tagged.extend(&bytes);
            let _ = Message::decode(&tagged);
            let _ = ClaimRecord::decode(&bytes);
            let _ = crate::NodeRecord::decode(&bytes);
            let _ = crate::RolloutRecord::decode(&bytes);
        }
    }
}
