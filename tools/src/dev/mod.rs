//! `quelea dev`: a flock of nodes on this machine, for development.
//!
//! ```text
//!  supervisor (its own network namespace: a bridge)
//!    ├─ node thread n1 ── PID, mount, net, IPC, UTS namespaces ── quelead init ── agent ── shims
//!    ├─ node thread n2 ── ...                         eth0 ─ veth ─ bridge
//!    └─ control socket: kill, start, stop
//! ```
//!
//! The nodes can reach only registries outside the flock, through the supervisor's proxy in the
//! machine's own network.
//!
//! A node is a PID namespace, so killing its PID 1 simulates a power failure. Everything that a
//! node creates (mounts, links, processes, addresses) disappears with its namespaces. Only
//! directories and cgroups remain; the supervisor removes them, or its successor if it was killed.
//! If the supervisor dies, the kernel kills the nodes (`PR_SET_PDEATHSIG`).

mod control;
mod gateway;
mod node;
mod preflight;
mod proxy;
pub mod registry;
mod supervisor;

use std::process::ExitCode;

use anyhow::Result;

use crate::cli::{Dev, DevAction};

/// Runs `quelea dev`.
///
/// # Errors
/// The machine lacks a prerequisite, or a step failed.
pub fn run(args: &Dev) -> Result<ExitCode> {
    match &args.action {
        Some(DevAction::Stop) => supervisor::stop()?,
        Some(DevAction::Kill { node }) => control::send(&control::Request::Kill(node.clone()))?,
        Some(DevAction::Start { node }) => control::send(&control::Request::Start(node.clone()))?,
        None => {
            preflight::check()?;
            if args.with_parent {
                nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM)?;
            }
            let plan = supervisor::Plan {
                nodes: args.nodes,
                racks: args.racks.unwrap_or(args.nodes.min(3)).min(args.nodes),
                // The supervisor has another working directory.
                grants: args.grants.as_deref().map(std::path::absolute).transpose()?,
                bundle: args.bundle.as_deref().map(std::path::absolute).transpose()?,
                subnet: args.subnet,
                second_copies: args.second_copies,
                join: args.join.clone(),
            };
            if args.supervise {
                supervisor::supervise(&plan, true)?;
            } else if args.detach {
                supervisor::detach(&plan)?;
            } else {
                supervisor::supervise(&plan, false)?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
