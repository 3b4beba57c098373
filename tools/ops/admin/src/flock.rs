//! Operations on the flock as a whole: keys, operators, quotas and the audit log.

pub mod audit;
pub mod init;
pub mod keys;
pub mod operator;
pub mod quota;
pub mod recovery;
