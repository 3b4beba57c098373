//! The commands that take one node, or several by their labels: from `cordon` to `poweroff`,
//! `label` and `taint`.

use anyhow::{Context as _, Result, ensure};
use client::types::{Availability, Node};
use compact::BTreeMap;
use futures_util::future::join_all;
use sched::record::{CORDON, DRAIN};
use serde::Serialize;

use crate::cli::{self, NodeChoice};
use crate::ops::context::Context;
use crate::ops::machine;
use crate::ops::node::gate::{self, Terms};
use crate::ops::node::power::{self, Power};
use crate::ops::node::select::{self, Selection};
use crate::ops::node::{self, Labels};
use crate::output::{self, Format, print_result};

/// The JSON of a command with `-l`.
#[derive(Serialize)]
struct Results<'a, T> {
    /// What the command prints for each single node, by name.
    nodes: BTreeMap<&'a str, &'a T>,
    passed_over: &'a [String],
}

/// A node's name, a message and the answer for JSON.
type Row<T> = (String, String, T);

/// `passed_over` is `None` for a single named node.
fn print<T: Serialize>(
    format: Format,
    rows: &[Row<T>],
    passed_over: Option<&[String]>,
) -> Result<()> {
    if let (Format::Json, Some(passed_over)) = (format, passed_over) {
        let nodes = rows.iter().map(|(name, _, answer)| (name.as_str(), answer)).collect();
        return output::json(&Results { nodes, passed_over });
    }
    rows.iter().try_for_each(|(name, message, answer)| print_result(format, name, message, answer))
}

/// The chosen nodes. A named one is taken in any state: the request to it says what is wrong.
async fn choose(
    context: &Context,
    choice: &NodeChoice,
) -> Result<(Vec<Node>, Option<Vec<String>>)> {
    if let Some(name) = &choice.target {
        context.reach(name).await?;
        return Ok((vec![node::get(context, name).await?], None));
    }
    let Selection { nodes, passed_over } = select::up(context, choice.selector.as_ref()).await?;
    Ok((nodes, Some(passed_over)))
}

fn planned(away_s: Option<u64>) -> String {
    let until = |away_s: u64| setup::host::wall_ms().saturating_add(away_s.saturating_mul(1000));
    away_s.map_or_else(String::new, |it| {
        format!("; its absence is planned until {}", output::time(until(it)))
    })
}

/// `quelea node cordon`, and with an empty `wish` `quelea node uncordon`.
pub(in crate::cmd) async fn wish(
    context: &Context,
    format: Format,
    choice: &NodeChoice,
    wish: &str,
    away_s: Option<u64>,
) -> Result<()> {
    let (nodes, passed_over) = choose(context, choice).await?;
    gate::check_absence(&nodes, away_s)?;
    let request = Availability { wish: wish.into(), away_s, ..Availability::default() };
    let answers = node::set_availability(context, &nodes, &request).await?;
    let message = |name: &str| match wish {
        CORDON => format!(
            "node {name} is cordoned and takes no new pods{}; undo with `quelea node uncordon`",
            planned(away_s)
        ),
        _ => format!("node {name} is uncordoned and takes new pods again"),
    };
    print(format, &rows(&nodes, answers, message), passed_over.as_deref())
}

fn rows<T>(nodes: &[Node], answers: Vec<T>, message: impl Fn(&str) -> String) -> Vec<Row<T>> {
    let row = |(node, answer): (&Node, T)| (node.name.clone(), message(&node.name), answer);
    nodes.iter().zip(answers).map(row).collect()
}

/// `quelea node drain`.
pub(in crate::cmd) async fn drain(
    context: &Context,
    format: Format,
    args: &cli::Drain,
) -> Result<()> {
    let (nodes, passed_over) = choose(context, &args.nodes).await?;
    let (away_s, force) = (args.away_s, args.force);
    gate::check_absence(&nodes, away_s)?;
    let request = Availability { wish: DRAIN.into(), away_s, force, ..Availability::default() };
    let absence = planned(away_s);
    let rows = if args.detach {
        let answers = node::drain::begin(context, &nodes, &request).await?;
        rows(&nodes, answers, |name| format!("node {name} is being drained{absence}"))
    } else {
        let answers = node::drain::complete(context, &nodes, &request, args.timeout).await?;
        for node in nodes.iter().filter(|_| away_s.is_none()) {
            machine::pools::check_drained(&context.after_failover(), &node.name).await?;
        }
        rows(&nodes, answers, |name| {
            format!("node {name} is drained{absence}; undo with `quelea node uncordon`")
        })
    };
    print(format, &rows, passed_over.as_deref())
}

/// `quelea node reboot`, `quelea node poweroff`.
pub(in crate::cmd) async fn power(
    context: &Context,
    format: Format,
    args: &cli::Power,
    power: Power,
) -> Result<()> {
    let terms = Terms { away_s: args.away_s, force: args.force, timeout_s: args.timeout };
    let (mut nodes, mut passed_over) = choose(context, &args.nodes).await?;
    let end = |node: Node| {
        let message = match power {
            Power::Reboot => format!("node {} is back, with kernel {}", node.name, node.kernel),
            Power::Off => format!("node {} is off ({})", node.name, node.state),
        };
        (node.name.clone(), message, node)
    };
    if let (Power::Reboot, Some(passed_over)) = (power, &mut passed_over) {
        let back = power::reboot_all(context, &nodes, terms).await?;
        let lost = nodes.into_iter().filter(|node| back.iter().all(|it| it.name != node.name));
        passed_over.extend(lost.map(|node| node.name));
        return print(format, &Vec::from_iter(back.into_iter().map(end)), Some(passed_over));
    }
    // A node cannot report that it is off.
    let other = match args.wait && power == Power::Off {
        true => context.away_from(&nodes).await,
        false => None,
    };
    let context = other.as_ref().unwrap_or(context);
    let answers = if let Some(name) = &args.nodes.target {
        let (answer, before) = power::one(context, name, power, terms).await?;
        nodes = vec![before];
        vec![answer]
    } else {
        power::off_all(context, &nodes, terms).await?;
        vec![
            client::types::PowerOrder { power: "off".into(), force: args.force, waits: false };
            nodes.len()
        ]
    };
    if !args.wait {
        let action = if power == Power::Reboot { "reboot" } else { "power off" };
        let message = |name: &str| format!("node {name} will drain and {action}");
        return print(format, &rows(&nodes, answers, message), passed_over.as_deref());
    }
    let waits = nodes.iter().map(|node| power::wait(context, node, power, args.timeout));
    let ended = join_all(waits).await.into_iter().map(|node| node.map(end));
    print(format, &ended.collect::<Result<Vec<_>>>()?, passed_over.as_deref())
}

/// `quelea node label`, and with `are_taints` `quelea node taint`. Labels are the operator's
/// records, so nodes that are down get them too.
pub(in crate::cmd) async fn label(
    context: &Context,
    format: Format,
    choice: &cli::LabelTarget,
    changes: &[String],
    are_taints: bool,
) -> Result<()> {
    let as_labels = |changes: Vec<String>| match are_taints {
        true => node::taints_as_labels(&changes),
        false => Ok(changes),
    };
    let Some(selector) = &choice.selector else {
        let name = choice.target.as_deref().context("give a node, or -l with labels")?;
        let labels = node::label(context, name, &as_labels(changes.to_vec())?).await?;
        return print(format, &[label_row(name, labels)], None);
    };
    // With -l, the parser has taken the first change for a node.
    let first = choice.target.as_ref().context("give a change after the labels of -l")?;
    let is_node = select::all(context, None).await?.iter().any(|node| node.name == *first);
    ensure!(!is_node, "{first} is a node; give a node or -l, not both");
    let changes = as_labels([first].into_iter().chain(changes).cloned().collect())?;
    let nodes = select::all(context, Some(selector)).await?;
    let labels = node::label_all(context, &nodes, &changes).await?;
    let rows = nodes.iter().zip(labels).map(|(node, labels)| label_row(&node.name, labels));
    print(format, &Vec::from_iter(rows), Some(&[]))
}

fn label_row(name: &str, labels: Labels) -> Row<Labels> {
    let pairs: Vec<String> = labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let message = match pairs.as_slice() {
        [] => format!("node {name} has no labels set by operators"),
        pairs => format!(
            "labels: node {name} has {} from operators (set with `quelea node label`)",
            pairs.join(", ")
        ),
    };
    (name.to_owned(), message, labels)
}
