//! Commands about one node and its machine: `node`, `label`, `cordon`, `uncordon`, `drain`, `reboot`, `poweroff`, `console`, `adopt`, `retry`,
//! `forget`.

pub(super) mod stranger;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::full;
use client::types::{Adopt, AdoptAnswer, Console, Node, Nodes, Pod, PowerOrder, Why, Wish};
use hyper::Method;
use identity::handed::files_of;
use records::{Key, NodeLabels, parse_label};
use sched::record::{CORDON, DRAIN};
use sched::spec::defaults;
use serde::Serialize;

use crate::cli::{self, Format};
use crate::context::Context;
use crate::output;

/// What has not moved by then is explained.
const WHY_AFTER: Duration = Duration::from_secs(10);
/// Pause between two looks while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// What a node is beside its membership, for people: `, draining`.
pub(super) fn states(node: &Node) -> String {
    let mut text = String::new();
    if node.wish == DRAIN || node.draining && !in_maintenance(node) {
        text.push_str(", draining");
    } else if node.wish == CORDON {
        text.push_str(", cordoned");
    }
    if in_maintenance(node) {
        text.push_str(", maintenance");
    }
    text
}

fn in_maintenance(node: &Node) -> bool {
    node.conditions.iter().any(|c| c.starts_with("maintenance: "))
}

/// A node as the node asked sees it.
pub(super) async fn look(context: &Context, name: &str) -> Result<Node> {
    Ok(context.endpoint.get(&format!("/v1/nodes/{name}")).await?)
}

/// Waits until `so` says so of a node, asking whoever answers.
pub(super) async fn until(
    context: &Context,
    name: &str,
    timeout: Duration,
    mut so: impl FnMut(&Node) -> bool,
) -> Result<Option<Node>> {
    let start = Instant::now();
    loop {
        // The node asked may be the very one that is away.
        if let Ok(node) = look(context, name).await
            && so(&node)
        {
            return Ok(Some(node));
        }
        if start.elapsed() > timeout {
            return Ok(None);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Sends one JSON body to a node and reads the answer.
async fn tell<A: serde::de::DeserializeOwned>(
    context: &Context,
    node: &str,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<A> {
    let endpoint = context.reach(node).await?;
    Ok(endpoint.json(method, path, full(serde_json::to_vec(body)?)).await?)
}

/// `quelea node NAME`.
pub(super) async fn show(context: &Context, format: Format, name: &str) -> Result<()> {
    let node = look(context, name).await?;
    match format {
        Format::Json => return output::json(&node),
        Format::Name => {
            println!("{}", node.name);
            return Ok(());
        }
        Format::Table | Format::Wide => {}
    }
    let line = |what: &str, text: &str| {
        if !text.is_empty() {
            println!("{what:<11} {text}");
        }
    };
    line("node", &format!("{} ({}{})", node.name, node.state, states(&node)));
    line("version", &format!("{} (boot {})", node.version, node.boot));
    line("address", &node.address);
    line("api", &node.api);
    line("pods", &format!("{}, addresses from {}", node.pods, node.prefix));
    line("kernel", &node.kernel);
    line("image", &node.image);
    line("phase", &node.phase);
    line("state", &node.boot_state);
    if node.booted_ms > 0 {
        line("up since", &output::time(node.booted_ms));
    }
    line("uuid", &node.uuid);
    for (key, value) in &node.labels {
        let from = node.label_from.get(key).map_or("unknown", String::as_str);
        line("label", &format!("{key}={value} (from {from})"));
    }
    for condition in &node.conditions {
        line("condition", condition);
    }
    Ok(())
}

pub(super) fn said(format: Format, name: &str, words: &str, answer: &impl Serialize) -> Result<()> {
    match format {
        Format::Json => output::json(answer)?,
        Format::Name => println!("{name}"),
        Format::Table | Format::Wide => println!("{name} {words}"),
    }
    Ok(())
}

async fn set_wish(context: &Context, name: &str, wish: &str) -> Result<Wish> {
    let wish = Wish { wish: wish.into() };
    tell(context, name, Method::PUT, "/v1/node/wish", &wish).await
}

/// `quelea cordon`, `quelea uncordon`.
pub(super) async fn wish(context: &Context, format: Format, name: &str, wish: &str) -> Result<()> {
    let answer = set_wish(context, name, wish).await?;
    let words = match wish {
        "" => "takes new pods again",
        _ => "takes no new pods; end that by `quelea uncordon`",
    };
    said(format, name, words, &answer)
}

/// `quelea drain`.
pub(super) async fn drain(context: &Context, format: Format, args: &cli::Drain) -> Result<()> {
    if args.detach {
        let answer = set_wish(context, &args.target, DRAIN).await?;
        return said(format, &args.target, "is being drained", &answer);
    }
    let answer = drained(context, &args.target, args.timeout).await?;
    said(format, &args.target, "is drained; end that by `quelea uncordon`", &answer)
}

/// Drains a node until nothing but daemons is left there.
///
/// # Errors
/// What is left after so many seconds, and why.
pub(super) async fn drained(context: &Context, target: &str, timeout_s: u64) -> Result<Wish> {
    let answer = set_wish(context, target, DRAIN).await?;
    let start = Instant::now();
    let mut told_why = false;
    loop {
        let left = left_on(context, target).await?;
        if left.is_empty() {
            return Ok(answer);
        }
        let late = start.elapsed() > Duration::from_secs(timeout_s);
        if !told_why && (late || start.elapsed() > WHY_AFTER) {
            told_why = true;
            let apps: BTreeSet<_> = left.iter().map(|p| (&p.namespace, &p.app)).collect();
            for (namespace, app) in apps {
                let path = format!("/v1/apps/{namespace}/{app}/why");
                let why: Why = context.endpoint.get(&path).await?;
                eprintln!("{}", why.text.trim_end());
            }
        }
        if late {
            let pod = |p: &Pod| format!("{}/{} ({})", p.namespace, p.name, p.state);
            let pods: Vec<String> = left.iter().map(pod).collect();
            bail!(
                "{target} still has {} after {timeout_s} s; the drain goes on. `quelea why APP` says what a replica waits for, `quelea uncordon {target}` ends the drain",
                pods.join(", ")
            );
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Pods on a node that a drain moves: all but daemons.
async fn left_on(context: &Context, name: &str) -> Result<Vec<Pod>> {
    let pods: Vec<Pod> = context.endpoint.get("/v1/pods").await?;
    let daemon = |p: &Pod| p.name == format!("{}.{}", p.app, p.node);
    let stays = |p: &Pod| daemon(p) || p.over || p.state == "failed";
    Ok(pods.into_iter().filter(|p| p.node == name && !stays(p)).collect())
}

/// `quelea reboot`, `quelea poweroff`.
pub(super) async fn end(
    context: &Context,
    format: Format,
    args: &cli::Power,
    power: &str,
) -> Result<()> {
    let before = look(context, &args.target).await?;
    let order = PowerOrder { power: power.into() };
    let answer: PowerOrder =
        tell(context, &args.target, Method::POST, "/v1/node/power", &order).await?;
    let reboot = power == "reboot";
    if !args.wait {
        let words = if reboot { "is drained and rebooted" } else { "is drained and powered off" };
        return said(format, &args.target, words, &answer);
    }
    let timeout = Duration::from_secs(args.timeout);
    let done = |node: &Node| match reboot {
        true => node.boot > before.boot && node.state == "alive",
        false => node.state == "left" || node.state == "dead",
    };
    match until(context, &args.target, timeout, done).await? {
        Some(node) if reboot => {
            said(format, &args.target, &format!("is back, kernel {}", node.kernel), &node)
        }
        Some(node) => said(format, &args.target, &format!("is off ({})", node.state), &node),
        None => bail!(
            "{} is not done after {} s; see `quelea node {}`",
            args.target,
            args.timeout,
            args.target
        ),
    }
}

/// `quelea console`.
pub(super) async fn console(context: &Context, format: Format, name: &str) -> Result<()> {
    let endpoint = context.reach(name).await?;
    let console: Console = endpoint.get("/v1/node/console").await?;
    if format == Format::Json {
        return output::json(&console);
    }
    print!("{}", console.text);
    Ok(())
}

/// `quelea retry`.
pub(super) async fn retry(context: &Context, format: Format, name: &str) -> Result<()> {
    let nothing = BTreeMap::<String, String>::new();
    let answer: Wish = tell(context, name, Method::POST, "/v1/node/retry", &nothing).await?;
    said(format, name, "starts its agent again", &answer)
}

/// `quelea forget`.
pub(super) async fn forget(context: &Context, format: Format, name: &str) -> Result<()> {
    if !identity::name_is_valid(name) {
        bail!("no node is named {name:?}: a name has a-z, 0-9 and `-`; see `quelea nodes`");
    }
    let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == name) else {
        if context.bundle()?.nodes()?.iter().any(|issued| issued == name) {
            revoke(context, name).await?;
            let words = "never joined; its invite or its credentials let nobody in any more";
            return said(format, name, words, &serde_json::json!({ "name": name }));
        }
        bail!("no node {name} in this flock; see `quelea nodes`");
    };
    if matches!(node.state.as_str(), "alive" | "suspect") {
        bail!(
            "{name} is {}: only a dead or departed node is forgotten; one that is stolen is put out by `quelea keys rotate --evict {name}`",
            node.state
        );
    }
    revoke(context, name).await?;
    said(format, name, "is forgotten; to return it needs new credentials", &node)
}

/// `quelea label`.
pub(super) async fn label(
    context: &Context,
    format: Format,
    name: &str,
    changes: &[String],
) -> Result<()> {
    let node = look(context, name).await?;
    let key = Key::Labels(name).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let mut given = body.map(NodeLabels::decode).transpose()?.unwrap_or_default();
    for change in changes {
        if let Some(label) = change.strip_suffix('-').filter(|_| !change.contains('=')) {
            if given.labels.remove(label).is_none() {
                match node.label_from.get(label) {
                    Some(from) => bail!(
                        "{name} has the label {label} from {from}: change it there, or give it another value by `quelea label {name} {label}=VALUE`"
                    ),
                    None => bail!("{name} has no label {label}; see `quelea node {name}`"),
                }
            }
            continue;
        }
        given.labels.extend(labels(std::slice::from_ref(change))?);
    }
    if given.labels.contains_key("node") {
        bail!("the label node is always the node's name");
    }
    if given.labels.contains_key(defaults::LABEL) {
        bail!(
            "the label {} says what the node's build can read: call yours otherwise",
            defaults::LABEL
        );
    }
    records::check_labels(&given.labels).map_err(anyhow::Error::msg)?;
    let body = (!given.labels.is_empty()).then(|| given.encode());
    context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    let pairs: Vec<String> = given.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let words = match pairs.as_slice() {
        [] => "has the labels of its own alone".to_owned(),
        pairs => format!("has {} from operators", pairs.join(", ")),
    };
    said(format, name, &words, &given.labels)
}

/// Ends a node's key: what it signed is void everywhere, and nobody counts it any more.
pub(super) async fn revoke(context: &Context, name: &str) -> Result<()> {
    let bundle = context.bundle()?;
    let secrets = super::data::value::readable_by(context, name).await?;
    super::data::volume::keep_waiting(context, name).await?;
    let record = bundle.certify(Key::NodeKey(name), None)?;
    context.submit(&record).await?;
    // A later machine of the name is another one.
    let labels = Key::Labels(name).to_string();
    if let Some(last) = context.record(&labels).await?.filter(|last| last.body.is_some()) {
        context.submit(&context.operator()?.record(&labels, Some(&last), None)).await?;
    }
    super::data::value::warn_of(name, &secrets);
    Ok(())
}

/// `KEY=VALUE`, each.
pub(super) fn labels(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let pairs = texts.iter().map(|text| parse_label(text).map_err(anyhow::Error::msg));
    pairs.collect()
}

/// Whether no node has this name.
pub(super) fn is_free(nodes: &Nodes, name: &str) -> Result<()> {
    if nodes.nodes.iter().any(|n| n.name == name) {
        bail!(
            "the flock has a node {name} already; choose another name, or forget it by `quelea forget {name}`"
        );
    }
    Ok(())
}

/// `quelea adopt NODE`.
pub(super) async fn adopt(context: &Context, format: Format, args: &cli::Adopt) -> Result<()> {
    let labels = labels(&args.labels)?;
    let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
    if args.name != args.target {
        is_free(&nodes, &args.name)?;
    }
    let files = issue(&context.bundle()?, &args.name)?;
    let given = Adopt { name: args.name.clone(), labels, join: Vec::new(), files };
    let answer: AdoptAnswer =
        tell(context, &args.target, Method::POST, "/v1/node/adopt", &given).await?;
    let timeout = Duration::from_secs(args.timeout);
    // Its record comes a moment after itself.
    let up = |n: &Node| n.state == "alive" && !n.version.is_empty() && !in_maintenance(n);
    match until(context, &args.name, timeout, up).await? {
        Some(_) => said(format, &args.name, &format!("is up; {}", answer.kept), &answer),
        None => bail!(
            "{} was adopted as {} ({}), but is not up after {} s; see `quelea nodes -o wide`",
            args.target,
            args.name,
            answer.kept,
            args.timeout
        ),
    }
}

/// New credentials, as `quelea init node` makes them. They touch this machine's memory only.
pub(super) fn issue(bundle: &Bundle, name: &str) -> Result<BTreeMap<String, String>> {
    let dir = std::path::Path::new("/dev/shm").join(format!("quelea-{}", std::process::id()));
    let issued = bundle.issue_node(name, &dir).and_then(|()| files_of(&dir));
    let removed = std::fs::remove_dir_all(&dir);
    let files = issued.with_context(|| format!("cannot issue credentials for {name}"))?;
    removed.with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_for_people() {
        let node = |wish: &str, draining, condition: &str| Node {
            wish: wish.into(),
            draining,
            conditions: vec![condition.into()],
            ..Node::default()
        };
        assert_eq!(states(&node("", false, "no cgroup")), "");
        assert_eq!(states(&node(CORDON, false, "")), ", cordoned");
        assert_eq!(states(&node(DRAIN, true, "")), ", draining");
        assert_eq!(states(&node("", true, "")), ", draining", "its machine ends");
        assert_eq!(states(&node("", true, "maintenance: it fell")), ", maintenance");
        assert_eq!(states(&node(CORDON, true, "maintenance: x")), ", cordoned, maintenance");
    }
}
