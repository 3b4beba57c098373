//! The subcommands of `quelea volume` that work differently on a replicated volume.

use anyhow::{Result, ensure};
use client::{escape, routes};
use sched::spec::units::{self, show_size};

use crate::cli::VolumeAction;
use crate::ops::context::Context;
use crate::ops::volumes::transfer::Move;
use crate::ops::volumes::{lost, named, replicated, retired, target};
use crate::output::{Format, print_result};

/// Whether a node has one of the two synchronous copies, and so is ambiguous as a source.
fn needs_choice(state: &client::types::Replication, node: &str) -> bool {
    state.members.iter().any(|member| member.node == node && member.role != "witness")
}

/// Returns false if the action is not one of those, or its volume is not replicated.
pub(super) async fn run(context: &Context, format: Format, action: &VolumeAction) -> Result<bool> {
    use VolumeAction::{Abandon, Move as MoveAction, Repair, Resize, Restore};

    let (Resize { name, .. }
    | MoveAction { name, .. }
    | Repair { name }
    | Restore { name, .. }
    | Abandon { name, .. }) = action
    else {
        return Ok(false);
    };
    let Ok(owner) = target::parse(name) else { return Ok(false) };
    let message = match (action, replicated::find(context, &owner).await?) {
        (Restore { from, kept, path: None, max_age, .. }, state)
            if (state.is_none() || kept.is_some())
                && retired::restore(
                    context,
                    &owner,
                    from.as_deref(),
                    kept.as_deref(),
                    max_age.as_deref().map(units::duration_ms).transpose()?,
                )
                .await? =>
        {
            format!("volume {owner} is restored")
        }
        (Resize { size, .. }, Some(_)) => {
            let bytes = replicated::resize(context, &owner, units::size(size)?).await?.size_bytes;
            format!(
                "volume {owner} now has a size of {}; its pods see that within 10 s",
                show_size(bytes)
            )
        }
        (MoveAction { to, detach, force, .. }, Some(state)) => {
            ensure!(
                !force,
                "volume {owner} is replicated, and its switch-over cannot be forced; `quelea node \
                 drain --force` of its node ignores disruption budgets"
            );
            let (from, to) =
                replicated::switch_over(context, &owner, &state, (to.as_deref(), *detach)).await?;
            let apps = named::apps_of(&named::get(context, &owner).await?);
            let moved = Move { from, to, group: vec![owner.to_string()], apps };
            let message = super::describe_move(name, &owner.subject(), &moved, *detach);
            return print_result(format, name, &message, &moved).map(|()| true);
        }
        // Any other restore is from a numbered copy, as for all kinds.
        (Restore { from, kept: None, path: None, max_age: None, force, .. }, Some(state))
            if *force || from.as_ref().is_none_or(|node| needs_choice(&state, node)) =>
        {
            let loss =
                replicated::take_copy(context, &owner, &state, (from.as_deref(), *force)).await?;
            format!("volume {owner} continues with one copy, and gets a new second one; {loss}")
        }
        (Repair { .. }, Some(state)) => {
            let node = replicated::repairing_node(context, &owner, &state).await?;
            let route = routes::repair_volume(escape(&owner.namespace), escape(&owner.app));
            let output: String = context.reach(&node).await?.post(&route, &()).await?;
            format!("{output}\nthe file system of volume {owner} has no errors now")
        }
        (Abandon { to, .. }, Some(state)) => {
            ensure!(
                state.state == "unavailable",
                "volume {owner} has a working copy; to start empty, delete it with `quelea volume rm`"
            );
            let node = lost::abandon_replicated(context, &owner, to.as_deref()).await?;
            format!("volume {owner} is now an empty volume on node {node}")
        }
        _ => return Ok(false),
    };
    let volume = named::get(context, &owner).await?;
    print_result(format, &owner.to_string(), &message, &volume).map(|()| true)
}
