//! Certificates by ACME (RFC 8555) for a flock without a master.
//!
//! ```text
//!  map ── entries ──▶ renewal (core, one per host) ── tasks ──▶ client ──▶ CA
//!   ▲                     │                  ▲                    │
//!   └── entries, sealed ──┘                  └───── results ──────┘
//! ```
//!
//! `renewal` decides without IO; [`Manager`] is its shell. See ADR 019 for the reasons.

mod client;
mod entry;
mod manager;
mod renewal;

pub use client::thumbprint;
pub use manager::{Manager, Status, View, Write};
pub use renewal::{Host, Peer};
