//! `quelead hold`: an idle process in the pods' systemd unit, because systemd removes an empty
//! cgroup.
//!
//! A program of the host would map its libraries, and after their update tools such as needrestart
//! would restart the unit, with all pods.

use crate::sys;

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "hold";

/// Starts the holder in the background, and returns the exit code.
#[must_use]
pub fn main() -> i32 {
    // `killall quelead` is meant for the agent.
    let _ = rustix::thread::set_name(c"quelea-holder");
    let holder = sys::clone(0, None, || {
        sys::release_program_pages();
        loop {
            rustix::event::pause();
        }
    });
    i32::from(holder.is_err())
}
