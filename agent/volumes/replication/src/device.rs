//! What a node sees of its copy, and what it can do to it. The terms are DRBD's.

/// A node's copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// The [`DataCopy::files`](crate::DataCopy::files) of what is on its disk; 0 for nothing.
    pub files: u64,
    /// The size of its data file.
    pub file_bytes: u64,
    /// Its data is usable, though perhaps old.
    pub is_consistent: bool,
    /// `None` unless the kernel knows the copy.
    pub resource: Option<Resource>,
}

/// A copy in the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// Random for each attach, and forgotten at a reboot.
    pub attach: u64,
    pub is_primary: bool,
    pub disk: Disk,
    pub link: Link,
    /// Valid while the copies are connected.
    pub peer_disk: Disk,
    pub peer_is_primary: bool,
    /// The primary has lost its peer or its last good disk, and holds back all IO.
    pub is_frozen: bool,
    /// [`Action::Flush`] has succeeded since it was last connected.
    pub is_flushed: bool,
    /// The size of the replicated device.
    pub bytes: u64,
    /// The size of the device that pods mount; 0 while there is none.
    pub open_bytes: u64,
    /// The progress of a resynchronisation.
    pub synced_percent: u8,
}

/// The state of a copy's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// Detached after an IO error.
    #[default]
    Diskless,
    /// Blank, or partly resynchronised.
    Inconsistent,
    /// Usable, but perhaps old.
    Consistent,
    UpToDate,
}

/// The connection between the copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The copy neither calls nor answers its peer.
    #[default]
    StandAlone,
    Connecting,
    Resyncing,
    Connected,
}

/// One step for a copy. Any of them may fail, and is then repeated if it is still due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Replace the files with blank ones.
    Create {
        files: u64,
        bytes: u64,
    },
    /// Delete the files.
    Delete,
    /// Hand the files to the kernel, under a new attach id.
    Attach {
        /// The copy was in use, so a mark that an IO error has left on it is removed. DRBD would
        /// otherwise overwrite it from a peer that is older.
        was_current: bool,
    },
    /// Kill the pods that use the copy, and only then remove it from the kernel (rule 5).
    Down,
    /// Look for the peer. With `discard`, this copy loses if both have diverged.
    Connect {
        discard: bool,
    },
    /// Drop the connection without telling the peer.
    Disconnect,
    /// Write the copy's cached blocks to the disk.
    Flush,
    /// Without `force`, this works only while the peer is connected and no primary.
    Promote {
        force: bool,
    },
    Demote,
    /// Let frozen IO go on without the peer.
    Resume,
    /// Provide the device for pods, or grow it.
    Open,
    Close,
    /// Grow the data file.
    Grow {
        bytes: u64,
    },
    /// Grow the replicated device to the size of both files.
    Resize,
}
