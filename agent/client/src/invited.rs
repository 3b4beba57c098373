//! What a machine with an invite and the node that lets it in say to each other: see [`identity::invite`]. It has no certificate yet.

use serde::{Deserialize, Serialize};

use crate::types::Adopt;

/// `POST` lets a machine in, `GET` gives it the script that does so.
#[must_use]
pub fn join(ticket: &str) -> String {
    format!("/join/{ticket}")
}

/// What a machine becomes a node with. Its private key is not in it: that follows from `half` and the one that is in the line.
#[derive(Serialize, Deserialize)]
pub struct Admission {
    /// 64 hex digits.
    pub half: String,
    /// Its credentials but for `node.key`.
    pub given: Adopt,
}
