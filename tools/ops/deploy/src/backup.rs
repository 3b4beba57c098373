//! Scheduled backups: their repository, and what nodes report of them.

pub mod repository;
pub mod schedule;
