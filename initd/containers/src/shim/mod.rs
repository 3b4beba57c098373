//! One shim per pod: launches its containers, watches, logs, probes and restarts them, and outlives
//! the agent.
//!
//! - [`core`]: the state machine. [`client`]: the agent's end. `wire`: their messages.
//! - [`fake`]: a shim without containers, for tests.
//! - `zygote`: the process from which shims are forked.
//! - `setup`: enters the pod's namespaces. `inherited`: resets limits and priorities.
//! - `shell`: the event loop, with `join` (exec), `checks` and `listeners` (probes), `hooks`,
//!   `streams` (output, attach, port forwarding), `pace` (the output's CPU) and `server` (clients).

mod checks;
pub mod client;
mod container;
pub mod core;
mod event;
pub mod fake;
mod hooks;
mod inherited;
mod join;
mod listeners;
mod message;
mod pace;
mod server;
mod setup;
mod shell;
mod streams;
mod wire;
mod zygote;

use std::os::fd::OwnedFd;

pub use client::{ConnectId, Event, ExecId, PodFds, Shim, last_status};
pub use inherited::raise_open_files;
pub(crate) use shell::wall_ns;
pub use wire::{
    Condition, ContainerState, ContainerStatus, ExecSpec, Exit, PodPhase, PodStatus, Remark,
};
pub use zygote::Zygote;

use crate::launch::EmptyNamespace;

/// Runs the shim role of the binary, `quelead shim <pod id>`, or the [`Zygote`]. Only
/// [`Shim::spawn`] and [`Zygote`] start it. Returns the exit code.
///
/// Call it first in `main`, because every pod pays for the memory used before it.
#[must_use]
pub fn main() -> i32 {
    let run = setup::process().and_then(|socket| {
        if !zygote::is_zygote() {
            return Ok(shim(socket, None));
        }
        // If this fails, each shim tries again and reports the error.
        let empty = setup::empty_namespace().ok();
        zygote::run(&socket, empty, |socket, empty| {
            // The zygote's session is not the shim's.
            let _ = rustix::process::setsid();
            shim(socket, empty)
        })
        .map(|()| 0)
    });
    run.unwrap_or_else(|e| print_error(&e))
}

fn shim(spawner: OwnedFd, empty: Option<EmptyNamespace>) -> i32 {
    match setup::shim(spawner, empty) {
        Ok(shell) => {
            shell.run();
            0
        }
        Err(e) => print_error(&e),
    }
}

fn print_error(e: &crate::Error) -> i32 {
    use std::io::Write as _;

    // A closed stderr must not cause a panic.
    let _ = writeln!(std::io::stderr(), "quelea-shim: {e}");
    1
}
