//! The response to a redeemed invite; see [`identity::invite`].

use std::net::IpAddr;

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
    /// The machine's address as the node sees it, if NAT has changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<IpAddr>,
}
