//! How a machine becomes a node: its configuration ([`config`]), what it found out at boot ([`boot_facts`]), what it has ([`host`]),
//! what an operator gives a machine without a flock ([`adopt`]), a node as a service of systemd ([`service`]), and the next kernel ([`upgrade`]).

pub mod adopt;
pub mod boot_facts;
pub mod config;
pub mod host;
mod join;
pub mod service;
mod spellings;
pub mod unknown_keys;
pub mod upgrade;
