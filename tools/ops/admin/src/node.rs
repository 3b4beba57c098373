//! Operations on nodes: their availability, power, labels and membership.

pub mod adopt;
pub mod drain;
pub mod gate;
pub(crate) mod health;
pub mod logs;
pub mod power;
pub mod rebalance;
pub(crate) mod rolling;
pub mod select;
pub mod settings;
pub mod waves;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::types::{Availability, Node, Nodes};
use client::{full, routes};
use compact::BTreeMap;
use futures_util::future::join_all;
use hyper::Method;
use records::{Key, NodeLabels, parse_label};
use sched::spec::{TAINT_PREFIX, defaults};
use sched::volume::replicated::{REPLACE_AFTER_LABEL, VERIFY_EVERY_LABEL};
use serde::Serialize;

use ops_context::context::Context;
use ops_deploy::volumes;
use ops_objects::values;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Labels by key.
pub type Labels = BTreeMap<String, String>;

/// Formats a node's counted devices as `nvidia.com/gpu 3/8`, in use and in all.
pub fn devices(node: &Node) -> String {
    let used = |kind: &String| node.devices_used.get(kind).copied().unwrap_or(0);
    let kinds = node.devices.iter().map(|(kind, all)| format!("{kind} {}/{all}", used(kind)));
    let text = Vec::from_iter(kinds).join(", ");
    if text.is_empty() { "-".into() } else { text }
}

/// Whether the node waits for a repair or for adoption.
pub fn in_maintenance(node: &Node) -> bool {
    let details = &node.condition_details;
    if details.iter().all(|condition| condition.reason.is_empty()) {
        // Older nodes report only the texts.
        return node.conditions.iter().any(|text| text.starts_with("maintenance: "));
    }
    details.iter().any(|condition| condition.reason == "Maintenance")
}

/// Returns a node as the connected node sees it.
pub async fn get(context: &Context, name: &str) -> Result<Node> {
    Ok(context.endpoint.get(&routes::node(name)).await?)
}

/// Waits until `condition` holds for a node. Returns `None` on timeout.
pub async fn until(
    context: &Context,
    name: &str,
    timeout: Duration,
    mut condition: impl FnMut(&Node) -> bool,
) -> Result<Option<Node>> {
    let start = Instant::now();
    loop {
        // Errors are ignored: the connected node may be the one that is rebooting.
        if let Ok(node) = get(context, name).await
            && condition(&node)
        {
            return Ok(Some(node));
        }
        if start.elapsed() > timeout {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends a JSON request to a node and decodes the response.
async fn call<A: serde::de::DeserializeOwned>(
    context: &Context,
    node: &str,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<A> {
    let endpoint = context.reach(node).await?;
    Ok(endpoint.json(method, path, full(serde_json::to_vec(body)?)).await?)
}

/// Cordons or drains a node without waiting; an empty `wish` makes it schedulable again.
pub async fn set_wish(context: &Context, name: &str, wish: &str) -> Result<Availability> {
    let wish = Availability { wish: wish.into(), ..Availability::default() };
    call(context, name, Method::PUT, &routes::availability(), &wish).await
}

/// Sends a request to all of these nodes at once, and returns their answers in the same order.
///
/// # Errors
/// Some have refused it or do not answer. The others keep the request.
pub async fn set_availability(
    context: &Context,
    nodes: &[Node],
    request: &Availability,
) -> Result<Vec<Availability>> {
    let path = routes::availability();
    let requests = nodes.iter().map(|node| call(context, &node.name, Method::PUT, &path, request));
    let answers: Vec<Result<Availability>> = join_all(requests).await;
    if nodes.len() > 1 && answers.iter().any(Result::is_err) {
        let errors = nodes.iter().zip(&answers).filter_map(|(node, answer)| {
            Some(format!("\n  {}: {:#}", node.name, answer.as_ref().err()?))
        });
        bail!("these nodes are not changed; repeat the command:{}", String::from_iter(errors));
    }
    let answers = answers.into_iter().collect::<Result<Vec<_>>>()?;
    for (node, _) in nodes.iter().zip(&answers).filter(|(_, answer)| answer.shutting_down) {
        context.reporter().warn(&format!(
            "node {} is already shutting down; the change applies once it is back",
            node.name
        ));
    }
    Ok(answers)
}

/// Takes a node out of maintenance mode by restarting its agent.
pub async fn retry(context: &Context, name: &str) -> Result<Availability> {
    call(context, name, Method::POST, &routes::retry(), &BTreeMap::<String, String>::new()).await
}

/// Removes a dead or departed node from the flock. Returns `None` if it had never joined.
pub async fn forget(context: &Context, name: &str) -> Result<Option<Node>> {
    if !identity::name_is_valid(name) {
        bail!("no node is named {name:?}: names consist of a-z, 0-9 and `-`; see `quelea node ls`");
    }
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == name) else {
        if context.bundle()?.nodes()?.iter().any(|issued| issued == name) {
            revoke(context, name).await?;
            return Ok(None);
        }
        bail!("no node {name} in this flock; see `quelea node ls`");
    };
    if matches!(node.state.as_str(), "alive" | "suspect") {
        bail!(
            "{name} is {}: only a dead or departed node can be forgotten; to lock out a stolen one, use `quelea flock key rotate --evict {name}`",
            node.state
        );
    }
    revoke(context, name).await?;
    Ok(Some(node.clone()))
}

/// Frees the name of a dead node for its new machine, which gets its labels and settings.
pub async fn replace(context: &Context, name: &str) -> Result<()> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == name) else { return Ok(()) };
    if matches!(node.state.as_str(), "alive" | "suspect") {
        bail!("node {name} is {}: only a dead or departed node can be replaced", node.state);
    }
    revoke_key(context, name).await
}

/// Turns changes of taints, also in kubectl's spelling, into changes of labels.
pub fn taints_as_labels(changes: &[String]) -> Result<Vec<String>> {
    let as_label = |change: &String| {
        let (taint, removes) = change.strip_suffix('-').map_or((&**change, false), |t| (t, true));
        let (taint, effect) = taint.split_once(':').unwrap_or((taint, "NoSchedule"));
        if effect != "NoSchedule" {
            bail!(
                "taint {change}: the only supported effect is NoSchedule; `quelea node drain` moves running pods away"
            );
        }
        let (key, value) = taint.split_once('=').unwrap_or((taint, "true"));
        let suffix = if removes { "-".to_owned() } else { format!("={value}") };
        Ok(format!("{TAINT_PREFIX}{key}{suffix}"))
    };
    changes.iter().map(as_label).collect()
}

/// Applies `KEY=VALUE` and `KEY-`. Returns all labels that operators have set on the node.
pub async fn label(context: &Context, name: &str, changes: &[String]) -> Result<Labels> {
    let node = get(context, name).await?;
    Ok(label_all(context, &[node], changes).await?.pop().unwrap_or_default())
}

/// As [`label`], for several nodes. A change that one of them refuses is applied to none.
pub async fn label_all(
    context: &Context,
    nodes: &[Node],
    changes: &[String],
) -> Result<Vec<Labels>> {
    let mut all = Vec::new();
    for node in nodes {
        // A label is removed from those that have it.
        let is_for_others = |change: &String| {
            removed_label(change).is_some_and(|label| {
                let has = |node: &Node| node.labels.contains_key(label);
                !has(node) && nodes.iter().any(has)
            })
        };
        let own = Vec::from_iter(changes.iter().filter(|it| !is_for_others(it)).cloned());
        all.push(label_record(context, node, &own).await?);
    }
    for (record, _) in &all {
        context.submit(record).await?;
    }
    Ok(all.into_iter().map(|(_, labels)| labels).collect())
}

fn removed_label(change: &str) -> Option<&str> {
    change.strip_suffix('-').filter(|_| !change.contains('='))
}

/// The signed record of a node's labels after these changes, and those labels.
async fn label_record(
    context: &Context,
    node: &Node,
    changes: &[String],
) -> Result<(gossip::Record, Labels)> {
    let name = &node.name;
    let key = Key::Labels(name).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let mut given = body.map(NodeLabels::decode).transpose()?.unwrap_or_default();
    for change in changes {
        if let Some(label) = removed_label(change) {
            if given.labels.remove(label).is_none() {
                match node.label_from.get(label) {
                    Some(from) => bail!(
                        "{name} has the label {label} from {from}: change it there, or override it with `quelea node label {name} {label}=VALUE`"
                    ),
                    None => bail!("{name} has no label {label}; see `quelea node inspect {name}`"),
                }
            }
            continue;
        }
        given.labels.extend(labels(std::slice::from_ref(change))?);
    }
    for label in [REPLACE_AFTER_LABEL, VERIFY_EVERY_LABEL] {
        if let Some(time) = given.labels.get(label)
            && sched::spec::units::duration_ms(time).is_err()
        {
            bail!("the label {label} needs a duration such as 2h, not {time:?}");
        }
    }
    if given.labels.contains_key("node") {
        bail!("the label `node` is reserved: it is always the node's name");
    }
    if given.labels.contains_key(defaults::LABEL) {
        bail!(
            "the label {} is reserved for the spec version that the node supports: choose another name",
            defaults::LABEL
        );
    }
    records::check_labels(&given.labels)?;
    let body = (!given.labels.is_empty()).then(|| given.encode());
    Ok((context.operator()?.record(&key, last.as_ref(), body), given.labels))
}

/// Revokes a node's key, which voids its records everywhere and drops it from the member count.
pub async fn revoke(context: &Context, name: &str) -> Result<()> {
    revoke_key(context, name).await?;
    // A later machine with this name must not inherit the labels and grants.
    for key in
        [Key::Labels(name), Key::NodeSettings(&format!("node={name}"))].map(|it| it.to_string())
    {
        if let Some(last) = context.record(&key).await?.filter(|last| last.body.is_some()) {
            context.submit(&context.operator()?.record(&key, Some(&last), None)).await?;
        }
    }
    Ok(())
}

async fn revoke_key(context: &Context, name: &str) -> Result<()> {
    let bundle = context.issuer().await?;
    let secrets = values::readable_by(context, name).await?;
    volumes::lost::keep_waiting(context, name).await?;
    // Only this node's records say that its pods have completed. Nothing here may hold up the rest.
    let _ = ops_deploy::project::run_once::delete_leftovers(context, None).await;
    let held = context.record(&Key::NodeKey(name).to_string()).await?;
    context.submit(&bundle.certify_after(Key::NodeKey(name), None, held.as_ref())?).await?;
    values::warn_of(context, name, &secrets);
    // The connected node may be the one that has just been shut out.
    if let Err(error) = values::succession::seal_for_newer_nodes(context).await {
        context.reporter().warn(&format!("secrets were not sealed for newer nodes: {error:#}"));
    }
    Ok(())
}

/// Parses `KEY=VALUE` arguments.
pub fn labels(texts: &[String]) -> Result<Labels> {
    let pairs = texts.iter().map(|text| Ok(parse_label(text)?));
    pairs.collect()
}

/// Fails if a node already has this name.
pub fn is_free(nodes: &Nodes, name: &str) -> Result<()> {
    if nodes.nodes.iter().any(|n| n.name == name) {
        bail!(
            "the flock has a node {name} already; choose another name, or give --replace if it is dead"
        );
    }
    Ok(())
}
