//! Decides whether the power of running machines may be cut: their nodes must be dead, or have
//! passed the disruption gate.

use anyhow::{Context as _, Result, ensure};
use client::types::Node;

use super::super::rolling::has_volumes_in_memory;
use super::targets::find_flock;
use crate::node::gate::{Gate, Terms};
use crate::node::select;
use ops_context::context::{Context, Target};
use ops_deploy::list::{self, is_machine};

/// A BMC may act on a request this long after the command has stopped waiting for it.
const LATE_CUT_S: u64 = 120;

/// Gives `order` once the machines with these names can be spared together, or with `--force`.
///
/// # Errors
/// They cannot, or nobody can tell. The order has not been given.
pub(super) async fn when_allowed(
    target: &Target,
    names: &[&str],
    comes_back: bool,
    terms: Terms,
    mut order: impl AsyncFnMut(),
) -> Result<()> {
    if names.is_empty() {
        order().await;
        return Ok(());
    }
    // Even with --force the gate is told, so that the flock learns of the planned absence.
    let gated = async {
        let (context, nodes) = find_flock(target).await.context(
            "the disruption gate cannot be asked without a running node (--node chooses another)",
        )?;
        let live = live_nodes(names, nodes, terms.force)?;
        if !terms.force {
            check_volumes(&context, &live).await?;
        }
        let gate = if comes_back { Gate::for_reboot(terms) } else { Gate::for_poweroff(terms) };
        let order = async {
            if !terms.force {
                let mut back = live_nodes(names, list::nodes(&context).await?.nodes, false)?;
                back.retain(|node| live.iter().all(|it| it.name != node.name));
                let names = select::names(&back);
                ensure!(back.is_empty(), "{names} came back meanwhile; repeat the command");
            }
            order().await;
            Ok(())
        };
        let gate = gate.with_late_order(terms.timeout_s + LATE_CUT_S);
        gate.pass_together(&context, &live, order).await
    };
    // No error follows the order, so after one it is still to be given.
    match gated.await {
        Err(error) if terms.force => {
            target.reporter.warn(&format!("cutting the power all the same: {error:#}"));
            order().await;
            Ok(())
        }
        result => result.context("no power was cut (--force overrides this)"),
    }
}

async fn check_volumes(context: &Context, nodes: &[Node]) -> Result<()> {
    for node in nodes.iter().filter(|node| is_machine(node)) {
        ensure!(
            !has_volumes_in_memory(context, node).await?,
            "node {0} has no state disk, so its volumes would be lost; `quelea node drain {0}` moves them",
            node.name
        );
    }
    Ok(())
}

/// The nodes that have to pass the gate. A machine that the flock does not know may run in another
/// flock, or under another name.
fn live_nodes(names: &[&str], mut nodes: Vec<Node>, force: bool) -> Result<Vec<Node>> {
    let is_unknown = |name: &&str| nodes.iter().all(|node| node.name != *name);
    let unknown = Vec::from_iter(names.iter().copied().filter(is_unknown));
    ensure!(
        force || unknown.is_empty(),
        "these machines are on, but are not nodes of this flock, so what they run is unknown: {}",
        unknown.join(", ")
    );
    nodes.retain(|node| select::is_up(node) && names.contains(&node.name.as_str()));
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gated(names: &[&str], force: bool) -> Result<String> {
        let states = ["alive", "suspect", "dead", "left", "alive"];
        let node = |(number, state): (u32, &str)| Node {
            name: format!("n{number}"),
            state: state.into(),
            ..Node::default()
        };
        Ok(select::names(&live_nodes(names, (1..).zip(states).map(node).collect(), force)?))
    }

    #[test]
    fn only_the_chosen_nodes_that_are_up_ask_the_gate() {
        assert_eq!(gated(&["n1", "n2", "n3", "n4"], false).unwrap(), "n1, n2");
        assert_eq!(gated(&["n3"], false).unwrap(), "none");
    }

    #[test]
    fn a_running_machine_outside_the_flock_needs_force() {
        assert!(gated(&["n1", "n9"], false).unwrap_err().to_string().ends_with("unknown: n9"));
        assert_eq!(gated(&["n1", "n9"], true).unwrap(), "n1");
    }
}
