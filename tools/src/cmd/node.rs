//! Commands for one node: `node`, `label`, `cordon`, `uncordon`, `drain`, `reboot`, `poweroff`,
//! `console`, `adopt`, `retry` and `forget`.

pub mod rebalance;
pub(super) mod stranger;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::full;
use client::routes;
use client::types::{Adopt, AdoptAnswer, Availability, Console, Node, Nodes, Pod, PowerOrder, Why};
use hyper::Method;
use identity::transfer::files_of;
use records::{Key, NodeLabels, parse_label};
use sched::record::{CORDON, DRAIN};
use sched::spec::{TAINT_PREFIX, defaults};
use serde::Serialize;

use crate::cli::{self, Format};
use crate::context::Context;
use crate::output;

/// After this time a drain explains why pods have not moved.
const WHY_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Formats a node's states other than membership, as a suffix: `, draining`.
pub(super) fn states(node: &Node) -> String {
    let mut text = String::new();
    if node.wish == DRAIN || node.draining && !in_maintenance(node) {
        text.push_str(", draining");
    } else if node.wish == CORDON {
        text.push_str(", cordoned");
    }
    if node.tiebreaker {
        text.push_str(", tiebreaker");
    }
    if node.labels.keys().any(|key| key.starts_with(TAINT_PREFIX)) {
        text.push_str(", tainted");
    }
    if in_maintenance(node) {
        text.push_str(", maintenance");
    }
    text
}

/// Formats a node's counted devices as `nvidia.com/gpu 3/8`, in use and in all.
pub(crate) fn devices(node: &Node) -> String {
    let used = |kind: &String| node.devices_used.get(kind).copied().unwrap_or(0);
    let kinds = node.devices.iter().map(|(kind, all)| format!("{kind} {}/{all}", used(kind)));
    let text = Vec::from_iter(kinds).join(", ");
    if text.is_empty() { "-".into() } else { text }
}

fn in_maintenance(node: &Node) -> bool {
    node.conditions.iter().any(|c| c.starts_with("maintenance: "))
}

/// Returns a node as the connected node sees it.
pub(super) async fn get_node(context: &Context, name: &str) -> Result<Node> {
    Ok(context.endpoint.get(&routes::node(name)).await?)
}

/// Waits until `condition` holds for a node. Returns `None` on timeout.
pub(super) async fn until(
    context: &Context,
    name: &str,
    timeout: Duration,
    mut condition: impl FnMut(&Node) -> bool,
) -> Result<Option<Node>> {
    let start = Instant::now();
    loop {
        // Errors are ignored: the connected node may be the one that is rebooting.
        if let Ok(node) = get_node(context, name).await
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

/// `quelea node NAME`.
pub(super) async fn show(context: &Context, format: Format, name: &str) -> Result<()> {
    let node = get_node(context, name).await?;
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

/// Prints the result of a command that changed `name`: `answer` as JSON, or `message` as text.
pub(super) fn print_result(
    format: Format,
    name: &str,
    message: &str,
    answer: &impl Serialize,
) -> Result<()> {
    match format {
        Format::Json => output::json(answer)?,
        Format::Name => println!("{name}"),
        Format::Table | Format::Wide => println!("{name} {message}"),
    }
    Ok(())
}

async fn set_wish(context: &Context, name: &str, wish: &str) -> Result<Availability> {
    let wish = Availability { wish: wish.into() };
    call(context, name, Method::PUT, &routes::availability(), &wish).await
}

/// `quelea cordon`, `quelea uncordon`.
pub(super) async fn wish(context: &Context, format: Format, name: &str, wish: &str) -> Result<()> {
    let answer = set_wish(context, name, wish).await?;
    let message = match wish {
        "" => "is uncordoned and takes new pods again",
        _ => "is cordoned and takes no new pods; undo with `quelea uncordon`",
    };
    print_result(format, name, message, &answer)
}

/// `quelea drain`.
pub(super) async fn drain(context: &Context, format: Format, args: &cli::Drain) -> Result<()> {
    if args.detach {
        let answer = set_wish(context, &args.target, DRAIN).await?;
        return print_result(format, &args.target, "is being drained", &answer);
    }
    let answer = drained(context, &args.target, args.timeout).await?;
    print_result(format, &args.target, "is drained; undo with `quelea uncordon`", &answer)
}

/// Drains a node and waits until only daemons are left.
///
/// # Errors
/// Pods remain after the timeout.
pub(super) async fn drained(
    context: &Context,
    target: &str,
    timeout_s: u64,
) -> Result<Availability> {
    let answer = set_wish(context, target, DRAIN).await?;
    let start = Instant::now();
    let mut reported_why = false;
    loop {
        let left = left_on(context, target).await?;
        if left.is_empty() {
            return Ok(answer);
        }
        let late = start.elapsed() > Duration::from_secs(timeout_s);
        if !reported_why && (late || start.elapsed() > WHY_AFTER) {
            reported_why = true;
            let apps: BTreeSet<_> = left.iter().map(|p| (&p.namespace, &p.app)).collect();
            for (namespace, app) in apps {
                let path = routes::why(namespace, app);
                let why: Why = context.endpoint.get(&path).await?;
                eprintln!("{}", why.text.trim_end());
            }
        }
        if late {
            let pod = |p: &Pod| format!("{}/{} ({})", p.namespace, p.name, p.state);
            let pods: Vec<String> = left.iter().map(pod).collect();
            bail!(
                "{target} still has {} after {timeout_s} s; the drain continues. `quelea why APP` shows what a replica waits for, and `quelea uncordon {target}` cancels the drain",
                pods.join(", ")
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the pods on a node that a drain must move: all except daemons.
async fn left_on(context: &Context, name: &str) -> Result<Vec<Pod>> {
    let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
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
    let before = get_node(context, &args.target).await?;
    let order = PowerOrder { power: power.into() };
    let answer: PowerOrder =
        call(context, &args.target, Method::POST, &routes::power(), &order).await?;
    let reboot = power == "reboot";
    if !args.wait {
        let message = if reboot { "will drain and reboot" } else { "will drain and power off" };
        return print_result(format, &args.target, message, &answer);
    }
    let timeout = Duration::from_secs(args.timeout);
    let done = |node: &Node| match reboot {
        true => node.boot > before.boot && node.state == "alive",
        false => node.state == "left" || node.state == "dead",
    };
    match until(context, &args.target, timeout, done).await? {
        Some(node) if reboot => {
            print_result(format, &args.target, &format!("is back, kernel {}", node.kernel), &node)
        }
        Some(node) => {
            print_result(format, &args.target, &format!("is off ({})", node.state), &node)
        }
        None => bail!(
            "{} has not finished after {} s; see `quelea node {}`",
            args.target,
            args.timeout,
            args.target
        ),
    }
}

/// `quelea console`.
pub(super) async fn console(context: &Context, format: Format, name: &str) -> Result<()> {
    let endpoint = context.reach(name).await?;
    let console: Console = endpoint.get(&routes::console()).await?;
    if format == Format::Json {
        return output::json(&console);
    }
    print!("{}", console.text);
    Ok(())
}

/// `quelea retry`.
pub(super) async fn retry(context: &Context, format: Format, name: &str) -> Result<()> {
    let nothing = BTreeMap::<String, String>::new();
    let answer: Availability =
        call(context, name, Method::POST, &routes::retry(), &nothing).await?;
    print_result(format, name, "is restarting its agent", &answer)
}

/// `quelea forget`.
pub(super) async fn forget(context: &Context, format: Format, name: &str) -> Result<()> {
    if !identity::name_is_valid(name) {
        bail!("no node is named {name:?}: names consist of a-z, 0-9 and `-`; see `quelea nodes`");
    }
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let Some(node) = nodes.nodes.iter().find(|node| node.name == name) else {
        if context.bundle()?.nodes()?.iter().any(|issued| issued == name) {
            revoke(context, name).await?;
            let message = "never joined; its invite or credentials are now revoked";
            return print_result(format, name, message, &serde_json::json!({ "name": name }));
        }
        bail!("no node {name} in this flock; see `quelea nodes`");
    };
    if matches!(node.state.as_str(), "alive" | "suspect") {
        bail!(
            "{name} is {}: only a dead or departed node can be forgotten; to lock out a stolen one, use `quelea keys rotate --evict {name}`",
            node.state
        );
    }
    revoke(context, name).await?;
    print_result(format, name, "is forgotten; it needs new credentials to rejoin", &node)
}

/// `quelea taint`. It takes kubectl's spelling too.
pub(super) async fn taint(
    context: &Context,
    format: Format,
    name: &str,
    changes: &[String],
) -> Result<()> {
    let as_label = |change: &String| {
        let (taint, removes) = change.strip_suffix('-').map_or((&**change, false), |t| (t, true));
        let (taint, effect) = taint.split_once(':').unwrap_or((taint, "NoSchedule"));
        if effect != "NoSchedule" {
            bail!(
                "{change}: the only effect is NoSchedule; `quelea drain` moves running pods away"
            );
        }
        let (key, value) = taint.split_once('=').unwrap_or((taint, "true"));
        let suffix = if removes { "-".to_owned() } else { format!("={value}") };
        Ok(format!("{TAINT_PREFIX}{key}{suffix}"))
    };
    let changes: Vec<String> = changes.iter().map(as_label).collect::<Result<_>>()?;
    label(context, format, name, &changes).await
}

/// `quelea label`.
pub(super) async fn label(
    context: &Context,
    format: Format,
    name: &str,
    changes: &[String],
) -> Result<()> {
    let node = get_node(context, name).await?;
    let key = Key::Labels(name).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let mut given = body.map(NodeLabels::decode).transpose()?.unwrap_or_default();
    for change in changes {
        if let Some(label) = change.strip_suffix('-').filter(|_| !change.contains('=')) {
            if given.labels.remove(label).is_none() {
                match node.label_from.get(label) {
                    Some(from) => bail!(
                        "{name} has the label {label} from {from}: change it there, or override it with `quelea label {name} {label}=VALUE`"
                    ),
                    None => bail!("{name} has no label {label}; see `quelea node {name}`"),
                }
            }
            continue;
        }
        given.labels.extend(labels(std::slice::from_ref(change))?);
    }
    if given.labels.contains_key("node") {
        bail!("the label `node` is reserved: it is always the node's name");
    }
    if given.labels.contains_key(defaults::LABEL) {
        bail!(
            "the label {} is reserved for the spec level of the node's build: choose another name",
            defaults::LABEL
        );
    }
    records::check_labels(&given.labels).map_err(anyhow::Error::msg)?;
    let body = (!given.labels.is_empty()).then(|| given.encode());
    context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    let pairs: Vec<String> = given.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let message = match pairs.as_slice() {
        [] => "has no labels from operators".to_owned(),
        pairs => format!("has {} from operators", pairs.join(", ")),
    };
    print_result(format, name, &message, &given.labels)
}

/// Revokes a node's key, which voids its records everywhere and drops it from the member count.
pub(super) async fn revoke(context: &Context, name: &str) -> Result<()> {
    let bundle = context.bundle()?;
    let secrets = super::data::value::readable_by(context, name).await?;
    super::data::volume::keep_waiting(context, name).await?;
    let record = bundle.certify(Key::NodeKey(name), None)?;
    context.submit(&record).await?;
    // A later machine with this name must not inherit the labels.
    let labels = Key::Labels(name).to_string();
    if let Some(last) = context.record(&labels).await?.filter(|last| last.body.is_some()) {
        context.submit(&context.operator()?.record(&labels, Some(&last), None)).await?;
    }
    super::data::value::warn_of(name, &secrets);
    Ok(())
}

/// Parses `KEY=VALUE` arguments.
pub(super) fn labels(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let pairs = texts.iter().map(|text| parse_label(text).map_err(anyhow::Error::msg));
    pairs.collect()
}

/// Fails if a node already has this name.
pub(super) fn is_free(nodes: &Nodes, name: &str) -> Result<()> {
    if nodes.nodes.iter().any(|n| n.name == name) {
        bail!(
            "the flock has a node {name} already; choose another name, or run `quelea forget {name}`"
        );
    }
    Ok(())
}

/// `quelea adopt NODE`.
pub(super) async fn adopt(context: &Context, format: Format, args: &cli::Adopt) -> Result<()> {
    let labels = labels(&args.labels)?;
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    if args.name != args.target {
        is_free(&nodes, &args.name)?;
    }
    let files = issue(&context.bundle()?, &args.name)?;
    let given = Adopt { name: args.name.clone(), labels, join: Vec::new(), files };
    let answer: AdoptAnswer =
        call(context, &args.target, Method::POST, &routes::adopt(), &given).await?;
    let timeout = Duration::from_secs(args.timeout);
    // A node's record arrives shortly after its membership.
    let up = |n: &Node| n.state == "alive" && !n.version.is_empty() && !in_maintenance(n);
    match until(context, &args.name, timeout, up).await? {
        Some(_) => print_result(format, &args.name, &format!("is up; {}", answer.kept), &answer),
        None => bail!(
            "{} was adopted as {} ({}), but is not up after {} s; see `quelea nodes -o wide`",
            args.target,
            args.name,
            answer.kept,
            args.timeout
        ),
    }
}

/// Issues node credentials, like `quelea init node`, without writing them to this machine's disk.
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
