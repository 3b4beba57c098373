//! The names that the agent and the command line share for the app that runs BIRD. See ADR 049.

/// The app, in [`crate::backup::NAMESPACE`]. It is a daemon that requires [`LABEL`].
pub const APP: &str = "bgp";
/// A node has this label while it has BGP peers and the flock has addresses to announce.
pub const LABEL: &str = "bgp-speaker";
/// Where the pod sees the directory with the next two files.
pub const DIR: &str = "/run/bgp";
/// The agent writes it.
pub const CONFIG_FILE: &str = "bird.conf";
pub const SOCKET_FILE: &str = "bird.ctl";
