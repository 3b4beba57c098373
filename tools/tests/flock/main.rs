//! End-to-end tests through `quelea` as a user types it: real nodes in namespaces, real mounts,
//! real packets.
//!
//! These tests need root, `ip`, and the binaries `quelead` and `hello` beside `quelea`;
//! `cargo xtask test unit` builds them all. Each test has a dev flock of its own name.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

#[macro_use]
extern crate skip;

mod acme;
mod api;
mod apps;
mod backup;
mod bad_input;
mod bind_mounts;
mod charts;
mod commands;
mod compose;
mod compose_edits;
mod containers;
mod crashes;
mod day_two;
mod diagnosis;
mod disk_space;
mod doctor;
mod edge;
mod failures;
mod grants;
mod host_access;
mod images;
mod ingress;
mod join;
mod key_life_cycle;
mod keys;
mod life;
mod links;
mod lost_data;
mod machines;
mod maintenance;
mod manual;
mod migration;
mod minimal;
mod monitoring;
mod named_volumes;
mod namespaces;
mod nesting;
mod network;
mod node_settings;
mod one_off;
mod operators;
mod overlay;
mod parity;
mod paths;
mod persons;
mod pools;
mod power;
mod projects;
mod reboots;
mod registry;
mod releases;
mod repairs;
mod revisions;
mod routed;
mod scheduled_backups;
mod scheduling;
mod serve;
mod sessions;
mod several;
mod shared_limits;
mod sites;
mod sizes;
mod source_objects;
mod stateful;
mod stored_rights;
mod support;
mod sync;
mod systemd;
mod trust;
mod up;
mod values;
mod volume_mounts;
mod volumes;
mod whole_project;
