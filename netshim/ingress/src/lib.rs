//! HTTPS for apps: requests of the world, answered by replicas.
//!
//! ```text
//!  agent ── unix socket: routes, certificates, listening sockets ──▶ ingress process ──▶ an app's own address
//!                                                                     ▲
//!                                                     browsers ───────┘ ports 443 and 80
//! ```
//!
//! - [`routes`]: which app a request is for; [`head`]: what of a request goes on. Both without IO.
//! - [`certificate`]: certificate and key as people store them; [`authority`]: certificates of the flock's own.
//! - [`wire`]: what agent and process say to each other; [`control`]: the agent's end.
//! - [`counters`]: traffic per app, in memory that both share.
//! - [`server`]: the process. It outlives the agent, and hands its sockets to the next build.
//!
//! An app's own address leads to its ready replicas (`netshim::service`): which one a connection gets is decided there.

pub mod authority;
mod body;
pub mod certificate;
mod connection;
pub mod control;
pub mod counters;
mod der;
pub mod head;
mod p256;
mod pages;
mod proxy_protocol;
mod request;
pub mod routes;
pub mod server;
mod tls;
mod upstream;
pub mod wire;
pub mod x509;
