//! Selects nodes by their labels.

use anyhow::{Result, ensure};
use client::types::Node;
use sched::spec::Selector;

use ops_context::context::Context;
use ops_context::failure::missing;
use ops_deploy::list;

/// The nodes that a command with `-l` acts on.
pub struct Selection {
    pub nodes: Vec<Node>,
    /// The names of those that match, but are dead or have left.
    pub passed_over: Vec<String>,
}

/// Whether a node is a running member. A suspect one most often is.
#[must_use]
pub fn is_up(node: &Node) -> bool {
    matches!(&*node.state, "alive" | "suspect")
}

/// Whether a selector matches a node. As in a placement rule, the label `node` is its name.
#[must_use]
pub fn matches(selector: &Selector, node: &Node) -> bool {
    let mut labels = node.labels.clone();
    labels.insert("node".into(), node.name.clone());
    selector.matches(&labels)
}

/// The matching nodes in any state; all nodes without a selector.
///
/// # Errors
/// No node matches.
pub async fn all(context: &Context, selector: Option<&Selector>) -> Result<Vec<Node>> {
    let mut nodes = list::nodes(context).await?.nodes;
    nodes.retain(|node| selector.is_none_or(|it| matches(it, node)));
    if nodes.is_empty() {
        return Err(missing("no node has these labels; `quelea node inspect NODE` shows a node's"));
    }
    Ok(nodes)
}

/// The matching nodes that are up. Each other one is reported.
///
/// # Errors
/// No node matches, or none of them is up.
pub async fn up(context: &Context, selector: Option<&Selector>) -> Result<Selection> {
    let (nodes, down): (Vec<Node>, Vec<Node>) =
        all(context, selector).await?.into_iter().partition(is_up);
    ensure!(
        !nodes.is_empty(),
        "no node with these labels is up ({}); start them, and repeat the command",
        names(&down)
    );
    down.iter().for_each(|node| report_passed_over(context, node));
    Ok(Selection { nodes, passed_over: down.into_iter().map(|node| node.name).collect() })
}

pub(crate) fn report_passed_over(context: &Context, node: &Node) {
    let state = if node.state == "left" { "has left" } else { "is dead" };
    context.reporter().warn(&format!(
        "node {} {state} and is passed over; repeat the command when it is back",
        node.name
    ));
}

/// `n1, n2`, or `none`.
pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    let names = Vec::from_iter(nodes.into_iter().map(|node| node.name.as_str()));
    if names.is_empty() { "none".into() } else { names.join(", ") }
}
