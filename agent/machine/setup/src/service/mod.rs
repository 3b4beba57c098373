//! A node as a systemd service: its files ([`FILES`]), facts about a machine ([`facts`]), preflight
//! checks ([`check`], [`probe`]) and the installation plan ([`plan`]).

pub mod addresses;
pub mod check;
pub mod facts;
mod files;
pub mod libc;
pub mod plan;
pub mod probe;

pub use files::{FILES, QUELEAD};

/// A shell script that prints a machine's [`facts::Facts`]. Its arguments are the files to hash.
const FACTS: &str = include_str!("facts.sh");
/// A shell script that applies the installed settings and restarts the service. `sysctl` may fail
/// in a container, which is harmless.
pub const START: &str = include_str!("start.sh");

/// A shell script that saves `$files` and sets a timer to restore them after `$within` seconds.
pub const ARM_ROLLBACK: &str = include_str!("arm_rollback.sh");

/// A shell script that uninstalls a node. With `purge` it also deletes the node's state.
#[must_use]
pub fn remove(purge: bool) -> String {
    let files: Vec<&str> = FILES.iter().map(|(path, _)| *path).collect();
    let purge = if purge { "yes" } else { "" };
    let (files, script) = (files.join(" "), include_str!("remove.sh"));
    format!("purge='{purge}' files='{files}' quelead={QUELEAD}\n{script}")
}

/// A shell script that prints a machine's facts, with the hashes of [`QUELEAD`] and [`FILES`].
#[must_use]
pub fn facts_script() -> String {
    let paths: Vec<&str> = FILES.iter().map(|(path, _)| *path).chain([QUELEAD]).collect();
    format!("set -- {}\n{FACTS}", paths.join(" "))
}
