//! The core's inputs, outputs and events.

use std::net::{IpAddr, SocketAddr};

use crate::error::Error;
use crate::map::{Record, Rev};
use crate::member::{Member, MemberInfo};

/// The precondition of a put (compare-and-swap).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expect {
    #[default]
    Any,
    /// No record, or a deleted one.
    Absent,
    Version(Rev),
}

/// The path to a member that has several addresses, or that NAT separates from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The best address that has answered.
    pub addr: SocketAddr,
    /// The member does not have that address itself, so other ports may be closed there.
    pub is_translated: bool,
    /// The member sees this node at a translated address.
    pub is_behind_nat: bool,
}

/// An input to [`crate::Gossip::step`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Input<'a> {
    /// A datagram arrived. Nothing about it is trusted yet.
    Datagram {
        /// The source address, as the socket reported it.
        from: SocketAddr,
        bytes: &'a [u8],
    },
    /// A deadline is due. Harmless when none is.
    Timer,
    /// Writes a record if `expect` holds.
    Put {
        key: &'a str,
        /// The body, at most [`crate::BODY_MAX_BYTES`].
        body: Vec<u8>,
        /// If this does not hold, the put fails with [`Error::Stale`].
        expect: Expect,
    },
    /// Merges a record that an operator signed and submitted through this node. Fails with
    /// [`Error::Stale`] if the map has a newer version, and with [`Error::Untrusted`] if the writer
    /// may not write the key.
    PutSigned(Record),
    /// Deletes a record, leaving a tombstone. Does nothing if the key is absent.
    Delete { key: &'a str },
    /// Sends a small, unreliable message to one member, unless that member has left.
    Unicast {
        /// The recipient's name. A message to this node is delivered locally.
        to: &'a str,
        /// At most [`crate::UNICAST_MAX_BYTES`].
        payload: Vec<u8>,
        /// Also sends a copy through one random member, for use after the direct path gave no
        /// reply. The recipient drops duplicates.
        relayed: bool,
    },
    /// Probes a member now, whatever its state. [`Event::Reachable`] or [`Event::Unreachable`]
    /// follows within about one ack timeout.
    Probe { name: &'a str },
    /// Asks for [`Event::Synced`] once all changes so far, also those of other nodes, are on disk.
    Sync { ticket: u64 },
    /// Adds seed addresses and contacts them at once.
    Join(Vec<SocketAddr>),
    /// Leaves gracefully. [`Event::Left`] follows once the leave has been broadcast.
    Leave,
    /// Removes a dead or departed member on all nodes. Refused if members have keys
    /// ([`crate::Trust::knows`]): deleting its key removes a member then.
    Forget { name: &'a str },
    /// Changes this node's advertised address.
    Address(SocketAddr),
    /// The further addresses that a member, or this node, has signed. They have its usual port.
    Addresses {
        name: &'a str,
        /// Those on its interfaces.
        local: &'a [IpAddr],
        /// Those that NAT forwards to it.
        translated: &'a [IpAddr],
    },
    /// The kernel refused a datagram as too long for the link (EMSGSIZE). It counts as lost.
    TooLong {
        /// The datagram's destination.
        to: SocketAddr,
        len_bytes: usize,
    },
}

/// An action or a notification for the shell, to be handled in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// A datagram to send. It may be lost.
    Send {
        to: SocketAddr,
        /// The encrypted frame, at most [`crate::PACKET_MAX_BYTES`]. Frames above
        /// [`crate::PACKET_SAFE_BYTES`] also probe the path MTU, so they must not be fragmented.
        bytes: Vec<u8>,
    },
    /// A change to write to the log. A diskless node ignores it.
    Persist(Persist),
    /// Make the log durable up to here, then emit [`Event::Synced`].
    Sync {
        /// As in [`Input::Sync`].
        ticket: u64,
    },
    /// A notification for the layers above.
    Event(Event),
}

/// A change that must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Persist {
    /// A new version of a record. It may be broadcast before it is durable, since copies on peers
    /// only make it safer.
    Record {
        record: Record,
        /// It was written at this node, which may hold the only copy.
        local: bool,
    },
    /// A record was removed without a tombstone.
    Dropped { key: String },
    /// A member to contact when rejoining.
    Member(MemberInfo),
    /// A member was removed.
    Forgotten { name: String },
    /// This node raised its generation above one that the flock knew for its name.
    Generation(u64),
}

/// A notification for the layers above.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The first push/pull with a peer is complete, or neither seeds nor the roster name any peer.
    /// Not emitted while seeds are configured and none replies.
    Joined {
        /// Members known now, this node included.
        members: usize,
    },
    /// A member is new or changed its state, address or generation. Never this node itself.
    Member(Member),
    /// A member has refuted its death once more. It stays listed as dead until it has been up for
    /// [`crate::Timing::damping_us`].
    Flapping {
        member: Member,
        /// It was not being kept out already.
        is_new: bool,
    },
    /// A member was forgotten and is no longer listed.
    Forgotten { name: String },
    /// A record changed, locally or remotely. A tombstone has no body.
    Changed(Record),
    /// A record was removed without a tombstone, for example because this node was offline for
    /// longer than tombstones are kept. If peers still have it, [`Event::Changed`] follows.
    Dropped { key: String },
    /// A message from a member.
    Unicast {
        /// The sender. Authenticated by its signature if members have keys, otherwise only by the
        /// gossip key.
        from: String,
        payload: Vec<u8>,
    },
    /// A member acked our [`Input::Probe`], whatever its state in the member list.
    Reachable { name: String },
    /// A member did not ack our [`Input::Probe`]. Other members may still reach it.
    Unreachable { name: String },
    /// A member's [`Input::Probe`] has reached this node.
    Probed { name: String },
    /// A member acked a probe only through another one, so the direct path may be broken.
    IndirectAck { name: String },
    /// The result of [`crate::Gossip::route`] has changed.
    Route { name: String },
    /// A record written at this node lost to a concurrent write.
    Superseded {
        /// The version written here.
        mine: Box<Record>,
        /// The version that won.
        by: Box<Record>,
        /// If false, the winner may descend from `mine` through versions that this node missed.
        sure: bool,
    },
    /// Another live node has this node's name. One of them must be renamed.
    NameConflict {
        /// The other node's address.
        addr: SocketAddr,
    },
    /// An input was refused.
    Refused(Error),
    /// Records of this writer are being ignored because it exceeds its quota.
    Quota { writer: String },
    /// This node stalled (event loop, CPU starvation, suspend). Its timeouts were extended.
    Stalled {
        /// The approximate duration.
        stall_us: u64,
    },
    /// A call of the driver took longer than 100 ms and held up the event loop. Emitted at most
    /// once a minute.
    Slow {
        took_us: u64,
        /// Slow calls since start.
        calls: u64,
    },
    /// A locally written record is on disk, so the write may be acknowledged. Emitted by the driver
    /// once per version: at once on a diskless node, never while the log is failing.
    Durable { key: String, version: Rev },
    /// The answer to [`Input::Sync`]. Like [`Event::Durable`], it comes from the driver.
    Synced { ticket: u64 },
    /// The driver replaced a failed log with a complete snapshot.
    LogRestored,
    /// A live member declared this node dead, so it was unresponsive without noticing (a paused
    /// machine, a long stall). It is refuting, but others may have taken over its work.
    DeclaredDead,
    /// The leave has been broadcast; the node may stop.
    Left,
}
