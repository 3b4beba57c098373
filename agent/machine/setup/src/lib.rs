//! How a machine becomes a node: configuration ([`config`]), facts from boot ([`boot_facts`]) and
//! about the host ([`host`], [`uplink`]), adoption ([`adopt`]), the systemd service ([`service`]),
//! kernel upgrades ([`upgrade`]) and orders for disks ([`order`]).

pub mod adopt;
pub mod boot_facts;
pub mod config;
pub mod grants;
pub mod host;
mod join;
pub mod order;
pub mod service;
pub mod settings;
mod units;
pub mod unknown_keys;
pub mod upgrade;
pub mod uplink;
