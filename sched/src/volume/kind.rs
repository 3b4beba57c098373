//! The kinds of persistent volume, and the table of what each can do. Refusals, notes on keys
//! without effect, and the table in docs/reference/volumes.md all come from it.

use std::fmt;

use super::{Owner, VolumeRecord};
use crate::sched::Sched;

/// How a persistent volume is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Directories of one replica, on its node's disk.
    Local,
    /// A directory on a node's disk.
    Named,
    /// A file system on two nodes' disks.
    Replicated,
    /// On an NFS, SMB or Ceph server.
    Network,
}

/// Something that a command or a spec asks of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Inspect,
    Export,
    Import,
    Copy,
    Backup,
    Snapshot,
    Restore,
    Move,
    Grow,
    Shrink,
    Convert,
    Abandon,
    Size,
    Retain,
}

/// A cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    Yes,
    /// With the limit.
    Limited(&'static str),
    /// With the way out.
    No(&'static str),
}

/// An operation that a volume's storage does not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} volume {owner} does not support {}: {advice}", .operation.label())]
pub struct SupportError {
    pub owner: Owner,
    pub kind: Kind,
    pub operation: Operation,
    pub advice: &'static str,
}

impl Operation {
    pub const ALL: [Self; 14] = {
        use Operation::*;
        [
            Inspect, Export, Import, Copy, Backup, Snapshot, Restore, Move, Grow, Shrink, Convert,
            Abandon, Size, Retain,
        ]
    };

    fn label(self) -> &'static str {
        match self {
            Self::Inspect => "`volume inspect`, usage",
            Self::Export => "`volume export`",
            Self::Import => "`volume import`",
            Self::Copy => "`volume copy`, `copy.every`",
            Self::Backup => "backups",
            Self::Snapshot => "snapshots while pods write",
            Self::Restore => "`volume restore` of a copy",
            Self::Move => "`volume move`",
            Self::Grow => "`volume resize`",
            Self::Shrink => "shrinking by `volume resize`",
            Self::Convert => "changing `replicas`",
            Self::Abandon => "`volume abandon`",
            Self::Size => "`size`",
            Self::Retain => "`retain`",
        }
    }
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Local, Self::Named, Self::Replicated, Self::Network];

    /// Whether it is a file system that a node mounts, and no directory of its disk.
    #[must_use]
    pub fn is_mounted(self) -> bool {
        matches!(self, Self::Replicated | Self::Network)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Named => "named",
            Self::Replicated => "replicated",
            Self::Network => "network",
        }
    }

    #[must_use]
    pub fn support(self, operation: Operation) -> Support {
        use Operation::{Abandon, Convert, Grow, Move, Retain, Shrink, Size, Snapshot};
        use Support::{Limited, No, Yes};

        match (self, operation) {
            (Self::Local, Grow | Shrink) => No("change `size` in the app's spec"),
            (Self::Local, Convert) => Limited("to 2, but not back"),
            (Self::Replicated, Move) => Limited("to its other copy"),
            (Self::Replicated, Shrink) => No("set `replicas = 1`, resize it, and set 2 again"),
            (Self::Network, Snapshot) => Limited("on RBD and iSCSI; small ones on NFS and SMB"),
            (Self::Network, Move) => No("its pods can run on any node"),
            (Self::Network, Grow | Shrink | Size) => No("set the limit on the server"),
            (Self::Network, Convert) => No("export it into a new volume"),
            (Self::Network, Abandon) => No("its data is not lost with a node"),
            (Self::Network, Retain) => No("its files stay until `volume rm --now`"),
            (Self::Local | Self::Named | Self::Replicated | Self::Network, _) => Yes,
        }
    }

    /// # Errors
    /// The table rules the operation out.
    pub fn check(self, operation: Operation, owner: &Owner) -> Result<(), SupportError> {
        let Support::No(advice) = self.support(operation) else { return Ok(()) };
        Err(SupportError { owner: owner.clone(), kind: self, operation, advice })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl VolumeRecord {
    /// The volume's kind, or the last one before its deletion.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match (self.replica_set, self.on_network) {
            (1.., _) => Kind::Replicated,
            (0, true) => Kind::Network,
            (0, false) => Kind::Named,
        }
    }
}

impl Sched {
    /// What a node has of a named volume that does not exist is a directory.
    #[must_use]
    pub fn kind_of(&self, owner: &Owner) -> Kind {
        match owner.is_named() {
            true => self.view.volumes.live(owner).map_or(Kind::Named, |record| record.kind()),
            false => Kind::Local,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_capability_table() {
        let head =
            format!("| | {} |\n|---|---|---|---|---|\n", Kind::ALL.map(Kind::name).join(" | "));
        let rows = Operation::ALL.map(|operation| {
            let cells = Kind::ALL.map(|kind| match kind.support(operation) {
                Support::Yes => "yes".to_owned(),
                Support::Limited(limit) => limit.to_owned(),
                Support::No(advice) => format!("no: {advice}"),
            });
            format!("| {} | {} |\n", operation.label(), cells.join(" | "))
        });
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/volumes.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (before, table) = page.split_once(&head).unwrap();
        let after = table.split_once("\n\n").unwrap().1;
        let current = format!("{before}{head}{}\n{after}", rows.concat());
        if std::env::var_os("UPDATE_DOCS").is_some() {
            return std::fs::write(path, current).unwrap();
        }
        assert!(
            page == current,
            "docs/reference/volumes.md is stale: UPDATE_DOCS=1 cargo xtask check manual"
        );
    }
}
