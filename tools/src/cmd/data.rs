//! Commands for the data of apps: secrets, configs, volumes, backup and restore.

pub(super) mod backup;
pub(super) mod restore;
pub(super) mod value;
pub(super) mod volume;
