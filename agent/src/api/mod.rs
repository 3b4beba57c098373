//! The API of a node: HTTP/1.1 over TLS on the network, and over a unix socket for root on the machine.
//!
//! Any node answers for the whole flock from what gossip told it. Only one pod's logs and programs, a node's usage and blobs need
//! the node that has them: a client finds it with `GET /v1/pods` and speaks with it through the node that it reaches
//! ([`relay`]).

pub(crate) mod access;
pub mod core;
mod files;
mod images;
mod invited;
mod keys;
mod lookup;
mod machine;
mod metrics;
mod net;
pub mod netboot;
mod places;
mod pods;
pub mod programs;
pub mod pulls;
mod records;
pub mod relay;
mod restore;
pub mod server;
mod shares;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
mod volumes;
mod watch;
