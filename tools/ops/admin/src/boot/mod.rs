//! Builds boot images and serves them over the network.

#[cfg(target_os = "linux")]
pub mod build;
mod dhcp;
mod leases;
mod relay;
pub mod serve;
