//! `quelea dev`.

use std::sync::Arc;

use anyhow::Result;

use crate::cli::{Dev, DevAction};
use crate::ops::dev::{self, Plan, Request};
use crate::output::Stderr;

pub(super) fn run(args: &Dev) -> Result<()> {
    match &args.action {
        Some(DevAction::Stop) => dev::stop(&Stderr),
        Some(DevAction::Kill { node }) => dev::send(&Request::Kill(node.clone()), &Stderr),
        Some(DevAction::Start { node }) => dev::send(&Request::Start(node.clone()), &Stderr),
        Some(DevAction::Add) => dev::add().map(|name| println!("{name}")),
        None => start(args),
    }
}

fn start(args: &Dev) -> Result<()> {
    dev::check(&Stderr)?;
    if args.with_parent {
        nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM)?;
    }
    let plan = Plan {
        nodes: args.nodes,
        racks: args.racks.unwrap_or(args.nodes.min(3)).min(args.nodes),
        // The supervisor has another working directory.
        grants: args.grants.as_deref().map(std::path::absolute).transpose()?,
        bundle: args.bundle.as_deref().map(std::path::absolute).transpose()?,
        subnet: args.subnet,
        second_copies: args.second_copies,
        join: args.join.clone(),
    };
    if args.detach && !args.supervise {
        return dev::detach(&plan, &Stderr);
    }
    dev::supervise(&plan, args.supervise, Arc::new(Stderr))
}
