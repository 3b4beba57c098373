//! The API of a node: HTTP/1.1 over TLS on the network, and over a unix socket for root. The routes
//! are listed in [`client::routes`].
//!
//! Any node answers for the whole flock from its replicated records. Logs, exec, usage and blobs
//! need the node that has them; a client reaches that one through a [`relay`].

mod access;
mod apps;
mod backups;
mod debug;
mod disks;
mod events;
mod files;
mod images;
mod invited;
mod keys;
mod limiter;
mod lookup;
mod machine;
mod metrics;
mod net;
mod net_check;
mod netboot;
mod pod_list;
mod pods;
mod programs;
mod pulls;
mod quotes;
mod records;
mod relay;
mod restore;
mod revocable;
pub(crate) mod router;
mod scheduling;
pub(crate) mod server;
mod settings;
mod shares;
mod site_copies;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
mod volumes;
mod watch;
