//! The response to a redeemed invite; see [`identity::invite`].

use serde::{Deserialize, Serialize};

use crate::types::Adopt;

/// The identity of a new node. Its private key is derived from `half` and from the half in the join
/// command.
#[derive(Serialize, Deserialize)]
pub struct Admission {
    /// 64 hex digits.
    pub half: String,
    /// Its credentials, except `node.key`.
    pub given: Adopt,
}
