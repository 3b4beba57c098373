//! Commands for the flock's identity: keys, operators and the audit log.

pub(super) mod audit;
pub(super) mod init;
pub(super) mod keys;
pub(super) mod operator;
pub mod quota;
