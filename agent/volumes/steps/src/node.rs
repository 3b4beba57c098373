//! What an agent does with volumes.

pub mod admission;
pub mod convert;
pub mod files;
pub mod member;
pub mod moves;
pub mod views;

use std::io;

use client::ErrorCode;
use sched::Owner;

/// Why a node refuses a request. The volume's current data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    #[error("node {node} cannot accept {} during a restore or import; retry", .owner.subject())]
    Replacing { node: String, owner: Owner },
    #[error("node {node} cannot accept {}: {error}", .owner.subject())]
    Handover { node: String, owner: Owner, error: io::Error },
    #[error("node {node} cannot convert volume {owner}: {obstacle}")]
    Conversion { node: String, owner: Owner, obstacle: convert::Obstacle },
    #[error("this node's record of volume {0} does not name that replica set")]
    UnknownSet(Owner),
    #[error("permission denied: node {sender} has no known copy of volume {owner}")]
    Invitation { sender: String, owner: Owner },
}

impl Refusal {
    /// Its code in the API.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Handover { error, .. } if error.kind() == io::ErrorKind::NotFound => {
                ErrorCode::NotFound
            }
            Self::UnknownSet(_) => ErrorCode::NotFound,
            Self::Invitation { .. } => ErrorCode::Forbidden,
            _ => ErrorCode::Conflict,
        }
    }
}
