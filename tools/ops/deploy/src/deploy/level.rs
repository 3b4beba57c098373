//! Chooses the level of spec defaults that the flock applies to a submission.

use anyhow::Result;
use client::routes;
use client::types::{Node, Nodes};
use sched::Spec;
use sched::spec::defaults::{LEVEL, OLD, level_of};

use crate::app::deployment::newest;
use ops_context::context::Context;

/// Returns the newest level that all nodes know, so that they agree on what to run. An unchanged
/// spec keeps its level, so that running a file again restarts nothing.
pub(super) async fn level(context: &Context, spec: &Spec, document: &str) -> Result<u32> {
    let now = newest(context, &spec.namespace, &spec.app).await?;
    let name = format!("{}/{}", spec.namespace, spec.app);
    let (level, why) = match now.filter(|now| now.document == document) {
        Some(now) => (now.level.min(LEVEL), format!("the spec of {name} is unchanged")),
        None => {
            let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
            let (level, oldest) = common(&nodes.nodes);
            (level, format!("{} runs an older build of quelead", oldest.join(", ")))
        }
    };
    let differs = |old: Spec| old.template() != spec.template();
    if level < LEVEL && Spec::read_by(document, level).is_ok_and(differs) {
        let old: Vec<&str> =
            OLD.iter().filter(|(since, _)| level < *since).map(|(_, old)| *old).collect();
        context.note(format!(
            "{why}, so the app keeps the spec defaults of an earlier Quelea version: {}",
            old.join("; ")
        ));
    }
    Ok(level)
}

/// Returns the highest common level and the nodes that limit it. Nodes without a known version are
/// ignored.
fn common(nodes: &[Node]) -> (u32, Vec<&str>) {
    let known = nodes.iter().filter(|node| !node.version.is_empty());
    let levels: Vec<(u32, &str)> =
        known.map(|node| (level_of(&node.labels), node.name.as_str())).collect();
    let level = levels.iter().map(|(level, _)| *level).min().unwrap_or(LEVEL).min(LEVEL);
    (level, levels.iter().filter(|(of, _)| *of == level).map(|(_, name)| *name).collect())
}

#[cfg(test)]
mod tests {
    use sched::spec::defaults::LABEL;

    use super::*;

    #[test]
    fn the_oldest_node_decides_on_the_defaults() {
        let node = |name: &str, version: &str, level: &str| Node {
            name: name.into(),
            version: version.into(),
            labels: [(LABEL.to_owned(), level.to_owned())].into(),
            ..Node::default()
        };
        let mut nodes =
            vec![node("n1", "0.2.0", "1"), node("n2", "0.9.0", "9"), node("n3", "", "")];
        assert_eq!(common(&nodes), (1, vec!["n1"]));
        nodes.push(Node { labels: [].into(), ..node("n4", "0.1.0", "") });
        assert_eq!(common(&nodes), (0, vec!["n4"]));
        assert_eq!(common(&nodes[1..2]).0, LEVEL, "no higher than this build");
        assert_eq!(common(&[]).0, LEVEL);
    }
}
