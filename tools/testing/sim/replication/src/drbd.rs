//! A model of DRBD 8.4 with protocol C, `on-io-error detach` and fencing by freezing.
//!
//! Data is the set of writes that it contains. It has the behaviours that lose data in careless
//! hands: a failed disk freezes nothing, the two ends notice events at different times, a power cut
//! takes the cache of a secondary whose file is not synchronous, and a frozen write is reported as
//! done when the device goes down.

use compact::BTreeSet;
use replication::{Disk, Link, Resource};

/// A copy's files.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub writes: BTreeSet<u64>,
    /// The last write, while it is only in the disk's cache.
    pub(crate) cached: Option<u64>,
    /// A cached write that a power cut has taken.
    pub(crate) dropped: Option<u64>,
    /// Writes that the primary's disk has refused, while this secondary has yet to hear of that.
    pub(crate) unannounced: Vec<u64>,
    /// DRBD's UUIDs: a new one is added whenever the copy may get writes that its peer does not.
    pub(crate) history: Vec<u64>,
    /// It has a bitmap UUID: from a new UUID until it is a target, or its peer has caught up.
    pub(crate) is_ahead: bool,
    pub(crate) is_consistent: bool,
    /// It was the primary when it lost power or its disk.
    pub(crate) has_crashed: bool,
}

impl Files {
    /// The first copy of a volume, filled before DRBD sees it.
    #[must_use]
    pub fn first(bytes: u64, writes: BTreeSet<u64>) -> Self {
        Self { number: 1, bytes, writes, ..Self::default() }
    }
}

/// A copy in the kernel.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) resource: Resource,
    /// The peer's node, the pair's secret, and `discard-my-data`.
    pub(crate) config: Option<(usize, u64, bool)>,
    /// Identifies the connection; 0 for none.
    pub(crate) connection: u64,
    /// When this end notices that the connection is lost.
    pub(crate) timeout_us: Option<u64>,
    /// When a resynchronisation ends on this side.
    pub(crate) synced_us: u64,
    /// A write that is on the local disk, and waits for the peer.
    pub(crate) pending: Option<u64>,
}

/// The result of a handshake, for the first copy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    InSync,
    Source,
    Target,
    Refused,
}

/// Compares two copies as `drbd_sync_handshake` does.
pub(crate) fn compare([one, other]: [(&Files, &Kernel); 2]) -> Direction {
    let discards = |kernel: &Kernel| kernel.config.is_some_and(|(_, _, discard)| discard);
    let (own, its) = (&one.0.history, &other.0.history);
    let is_source = match (one.0.is_consistent, other.0.is_consistent) {
        _ if discards(one.1) && discards(other.1) => return Direction::Refused,
        (false, false) => return Direction::Refused,
        (true, false) => true,
        (false, true) => false,
        _ if own == its && !one.0.has_crashed && !other.0.has_crashed => return Direction::InSync,
        _ if own == its => {
            one.1.resource.is_primary || (one.0.has_crashed && !other.1.resource.is_primary)
        }
        _ if own.starts_with(its) => true,
        _ if its.starts_with(own) => false,
        _ if discards(one.1) == discards(other.1) => return Direction::Refused,
        _ => discards(other.1),
    };
    match is_source {
        true if !other.1.resource.is_primary => Direction::Source,
        false if !one.1.resource.is_primary => Direction::Target,
        _ => Direction::Refused,
    }
}

impl Kernel {
    /// `drbd_uuid_new_current`. It writes to the metadata, so a copy without its disk cannot.
    pub(crate) fn new_uuid(&self, files: &mut Files, id: u64) {
        if self.resource.disk > Disk::Diskless {
            files.history.push(id);
            files.unannounced.clear();
            files.is_ahead = true;
        }
    }

    /// `__drbd_chk_io_error_`. The meta data may still take the mark of an inconsistent copy.
    pub(crate) fn detach(&mut self, files: &mut Files, is_marked: bool) {
        if std::mem::take(&mut self.resource.disk) > Disk::Diskless {
            files.has_crashed |= self.resource.is_primary;
            files.is_consistent &= !is_marked;
        }
    }

    /// This end has noticed that the connection is gone, or has dropped it.
    pub(crate) fn lose_peer(&mut self, link: Link) {
        let resource = &mut self.resource;
        if resource.link >= Link::Resyncing && resource.peer_disk != Disk::Inconsistent {
            resource.is_frozen |= resource.is_primary;
            resource.peer_disk = Disk::Diskless;
        }
        (resource.link, resource.peer_is_primary) = (link, false);
        (self.connection, self.timeout_us) = (0, None);
        if link == Link::StandAlone {
            self.config = None;
        }
    }
}
