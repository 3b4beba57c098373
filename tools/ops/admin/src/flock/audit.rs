//! The operators' changes, merged from the logs of all nodes by time.

use anyhow::Result;
use client::routes;
use client::types::{Change, Nodes};
use compact::BTreeMap;

use ops_context::context::Context;

/// Returns the new entries of all live nodes. With `warn`, nodes that do not answer are reported.
/// `seen` has the time of the last entry from each node, and is updated.
pub async fn new_entries(
    context: &Context,
    seen: &mut BTreeMap<String, u64>,
    warn: bool,
) -> Result<Vec<Change>> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let mut all = Vec::new();
    for node in &nodes.nodes {
        let after = seen.get(&node.name).copied().unwrap_or(0);
        let path = format!("{}?after={after}", routes::audit_log());
        let changes = match context.way_to(&nodes.answered_by, &node.name) {
            Ok(endpoint) if matches!(node.state.as_str(), "alive" | "suspect") => {
                endpoint.get::<Vec<Change>>(&path).await.map_err(anyhow::Error::from)
            }
            Ok(_) => Err(anyhow::anyhow!("the node is {}", node.state)),
            Err(error) => Err(error),
        };
        match changes {
            Ok(changes) => {
                if let Some(last) = changes.last() {
                    seen.insert(node.name.clone(), last.at_ms);
                }
                all.extend(changes);
            }
            Err(error) if warn => {
                context.note(format!(
                    "note: the audit log of node {} is missing: {error:#}",
                    node.name
                ));
            }
            Err(_) => {}
        }
    }
    all.sort_by(|a, b| (a.at_ms, &a.node).cmp(&(b.at_ms, &b.node)));
    Ok(all)
}
