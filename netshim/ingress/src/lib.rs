//! The ingress: an HTTP and HTTPS reverse proxy for apps.
//!
//! ```text
//!  agent ── control socket: routes, certificates, listeners ──▶ ingress ──▶ service address
//!                                                                  ▲
//!                                                  browsers ───────┘ ports 443 and 80
//! ```
//!
//! - [`routes`]: routing by host and path; `path`: how apps read a path; `headers`: header
//!   rewriting. All are without IO.
//! - [`options`]: what else a route does; `guards`: who may pass.
//! - [`wire`]: the control protocol; [`control`]: the agent's client for it.
//! - `admission`: the limits on connections and requests.
//! - [`counters`]: traffic per app and the state of the limits, in shared memory.
//! - [`server`]: the process. It outlives the agent, and hands its sockets to the next build.
//!
//! An app's service address leads to its ready replicas. `netshim::service` picks one per
//! connection.
//!
//! The release profile optimises this crate for speed. What no request passes through, such as the
//! control socket's JSON and the handshake, is reached only through `#[inline]` and `async`
//! functions. Those are compiled with the calling crate, for size.

mod accept;
mod admission;
mod batch;
mod body;
mod compress;
mod connection;
pub mod control;
pub mod counters;
mod debug_log;
mod gates;
mod gauges;
mod guards;
mod head_timer;
mod headers;
pub mod options;
mod pages;
mod path;
mod proxy_protocol;
mod read_waker;
mod request;
mod rewrite;
pub mod routes;
pub mod server;
mod sticky;
mod streams;
mod sys;
mod task;
mod tls;
mod upstream;
pub mod wire;

pub use admission::Sizes;
pub use guards::basic_auth::{UsersError, check_users};
