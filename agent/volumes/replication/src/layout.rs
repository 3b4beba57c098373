//! The value of a volume's register.

use serde::{Deserialize, Serialize};

/// A node's membership in one volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    /// Random, and stored with the node's votes. A node that has lost them is another member.
    pub token: u64,
    /// The TCP port of its copy.
    pub port: u16,
}

/// A member that stores the volume's blocks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DataCopy {
    pub member: Member,
    /// The epoch in which its files were ordered. A new number means new, blank files.
    pub files: u64,
    /// The copy has every acknowledged write while it stays attached under this id; 0 for none.
    pub attach: u64,
}

/// The members of a volume, and which copies are current.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// Rises by one with each swap.
    pub epoch: u64,
    pub primary: DataCopy,
    pub secondary: Option<DataCopy>,
    pub witness: Option<Member>,
    /// The copies may be connected, so either may hold a write that the other lacks. Otherwise the
    /// primary has all.
    pub is_paired: bool,
    pub size_bytes: u64,
}

impl Layout {
    /// The layout of a volume with one copy, which is its only voter.
    #[must_use]
    pub fn first(member: Member, files: u64, size_bytes: u64) -> Self {
        let primary = DataCopy { member, files, attach: 0 };
        Self { epoch: files, primary, secondary: None, witness: None, is_paired: false, size_bytes }
    }

    /// The primary, and the secondary if there is one.
    pub fn copies(&self) -> impl Iterator<Item = &DataCopy> {
        std::iter::once(&self.primary).chain(&self.secondary)
    }

    /// The members whose majority decides the next epoch.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.copies().map(|copy| &copy.member).chain(&self.witness)
    }

    /// The copy of a member.
    #[must_use]
    pub fn copy_of(&self, member: &Member) -> Option<&DataCopy> {
        self.copies().find(|copy| copy.member == *member)
    }

    /// The copy that is not this member's.
    #[must_use]
    pub fn peer_of(&self, member: &Member) -> Option<&DataCopy> {
        self.copies().find(|copy| copy.member != *member)
    }

    /// Whether the secondary is recorded as current.
    #[must_use]
    pub fn is_redundant(&self) -> bool {
        self.secondary.as_ref().is_some_and(|copy| copy.attach != 0)
    }

    /// The layout in which this copy is the primary, and the other one is not current.
    pub(crate) fn led_by(&self, member: &Member, attach: u64, is_paired: bool) -> Self {
        let own = self.copy_of(member).unwrap_or(&self.primary);
        Self {
            primary: DataCopy { attach, ..own.clone() },
            secondary: self.peer_of(member).map(|peer| DataCopy { attach: 0, ..peer.clone() }),
            is_paired,
            ..self.clone()
        }
    }
}
