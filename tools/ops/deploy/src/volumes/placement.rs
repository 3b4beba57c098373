//! Chooses the nodes for restored local volumes. Their pods do not run yet, so the scheduler's plan
//! for one app does not know what the others will need.

use anyhow::Result;
use client::types::{Nodes, Volume};
use client::{full, routes};
use compact::BTreeMap;
use hyper::Method;
use records::Submission;
use sched::Spec;

use ops_context::context::Context;

/// The memory and CPU that each node has left. They are negative if it is overbooked.
#[derive(Clone, Default)]
pub struct Capacity(BTreeMap<String, [i128; 2]>);

impl Capacity {
    pub async fn read(context: &Context) -> Result<Self> {
        let Nodes { nodes, .. } = context.endpoint.get(&routes::nodes()).await?;
        let free = nodes
            .into_iter()
            .map(|it| (it.name, [it.memory_free_bytes, it.cpu_free_milli].map(i128::from)));
        Ok(Self(free.collect()))
    }

    /// Books one pod, and returns whether it fits.
    pub fn reserve(&mut self, node: &str, spec: &Spec) -> bool {
        let [memory, cpu] = self.0.entry(node.to_owned()).or_default();
        *memory -= i128::from(spec.memory_bytes());
        *cpu -= i128::from(spec.cpu_milli());
        *memory >= 0 && *cpu >= 0
    }

    /// A node for each replica. If they fit nowhere else, the nodes are overbooked.
    pub async fn place(
        &self,
        context: &Context,
        app: &Submission,
        spec: &Spec,
    ) -> Result<Vec<String>> {
        let (mut app, first) = (app.clone(), plan(context, app).await?);
        let mut nodes = first.clone();
        while nodes.len() == first.len() {
            let mut left = self.clone();
            let Some(full) = nodes.iter().find(|node| !left.reserve(node, spec)) else {
                return Ok(nodes);
            };
            let condition = format!("node != {full}");
            if app.require.contains(&condition) {
                break;
            }
            app.require.push(condition);
            nodes = plan(context, &app).await?;
        }
        Ok(first)
    }
}

/// The nodes on which the scheduler would start an app's replicas, one entry for each.
async fn plan(context: &Context, app: &Submission) -> Result<Vec<String>> {
    let body = full(Submission { stopped: false, ..app.clone() }.to_body()?);
    let plan: sched::Plan = context.endpoint.json(Method::POST, &routes::plan(), body).await?;
    let each = |(node, count): (String, u32)| std::iter::repeat_n(node, count as usize);
    Ok(plan.start.into_iter().flat_map(each).collect())
}

/// A node for a replica whose own is lost, if possible without another replica's volumes.
pub(super) async fn node_for_replica(
    context: &Context,
    app: &Submission,
    found: &[Volume],
) -> Result<Option<String>> {
    // Under its own name, the plan would wait for the lost node.
    let (mut document, name) = (app.document.parse::<toml::Table>()?, "quelea-restored-replica");
    document.insert("app".into(), format!("{}/{name}", app.namespace).into());
    let twin = Submission {
        app: name.into(),
        document: document.to_string(),
        files: BTreeMap::new(),
        fallback: Vec::new(),
        ..app.clone()
    };
    let siblings = |node: &String| {
        let own = found.iter().filter(|it| (&it.namespace, &it.app) == (&app.namespace, &app.app));
        own.filter(|it| it.live && it.node == *node).count()
    };
    Ok(plan(context, &twin).await?.into_iter().min_by_key(siblings))
}
