//! The JSON types of the API, shared by server and clients. Both ignore unknown fields, so that
//! versions can mix. The doc comments are printed into `docs/reference/api.md`.

mod app_phase;
mod apps;
mod backups;
mod images;
mod machines;
mod monitoring;
mod named_volumes;
mod network;
mod nodes;
mod pods;
mod sites;
mod usage;
mod volumes;

use serde::{Deserialize, Serialize};

pub use self::app_phase::AppPhase;
pub use self::apps::*;
pub use self::backups::*;
pub use self::images::*;
pub use self::machines::*;
pub use self::monitoring::*;
pub use self::named_volumes::*;
pub use self::network::*;
pub use self::nodes::*;
pub use self::pods::*;
pub use self::sites::*;
pub use self::usage::*;
pub use self::volumes::*;
use crate::ErrorCode;

/// The body of every error response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// What was attempted, on what, why it failed, and what to do.
    pub error: String,
    /// One of the [error codes](#error-codes). Older builds send none.
    #[serde(default)]
    pub code: ErrorCode,
}
