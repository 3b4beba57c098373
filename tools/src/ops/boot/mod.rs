//! Builds boot images and serves them over the network.

pub mod build;
mod dhcp;
mod leases;
mod relay;
pub mod serve;
