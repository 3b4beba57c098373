//! Lifecycle hooks: `post_start` and `pre_stop` of a container.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use super::Check;

/// The hooks in one list.
pub const HOOKS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// A command or an HTTP request; `None` only waits for `sleep_ms`.
    pub action: Option<Check>,
    pub sleep_ms: u64,
    /// For a command; empty is the container's.
    pub user: String,
    /// For a command; empty is the container's.
    pub workdir: String,
    /// Added to the container's environment, for a command.
    pub env: BTreeMap<String, String>,
}
