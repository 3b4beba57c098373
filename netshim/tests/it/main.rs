//! The crate's integration tests. All but `corpus` need root and `ip`.

#![allow(clippy::unwrap_used)]

mod corpus;
mod firewall;
mod mtu;
mod overlay;
mod support;
