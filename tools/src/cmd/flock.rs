//! Commands for the flock as a whole: keys, operators, quotas and the audit log.

pub(super) mod audit;
pub(super) mod init;
pub(super) mod keys;
pub(super) mod operator;
pub(super) mod quota;
