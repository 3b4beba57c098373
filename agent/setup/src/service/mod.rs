//! A node as a service of systemd: its files ([`FILES`]), what a machine is and has ([`facts`]), what is
//! wrong with it ([`check`]), and what is to be done there ([`plan`]).

pub mod check;
pub mod facts;
mod files;
pub mod plan;

pub use files::{FILES, QUELEAD};

/// Prints the [`facts::Facts`] of the machine on which `sh` runs it as root; its arguments are the files to compare.
pub const LOOK: &str = include_str!("look.sh");
/// Makes the service run as its files say now. What cannot be set in a container is told by `sysctl` and does no harm.
pub const START: &str = include_str!("start.sh");

/// Before other files take the place of `$files`: has the machine go back to these by itself after `$within` seconds.
pub const RENEW: &str = include_str!("renew.sh");

/// Takes a node off the machine on which `sh` runs it as root. `purge`: its state is deleted, too.
#[must_use]
pub fn remove(purge: bool) -> String {
    let files: Vec<&str> = FILES.iter().map(|(path, _)| *path).collect();
    let purge = if purge { "yes" } else { "" };
    let (files, script) = (files.join(" "), include_str!("remove.sh"));
    format!("purge='{purge}' files='{files}' quelead={QUELEAD}\n{script}")
}

/// [`LOOK`] with its arguments: [`QUELEAD`] and [`FILES`].
#[must_use]
pub fn look() -> String {
    let paths: Vec<&str> = FILES.iter().map(|(path, _)| *path).chain([QUELEAD]).collect();
    format!("set -- {}\n{LOOK}", paths.join(" "))
}
