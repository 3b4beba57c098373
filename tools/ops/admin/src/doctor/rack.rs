//! Checks the cabling of a flock's machines against their labels, and lists their hardware faults.

use std::time::Duration;

use client::types::Node;
use compact::{BTreeMap, BTreeSet};
use netboot::serve::Rack;
use setup::service::check::{Finding, Level};

use super::Row;
use crate::machine;
use ops_context::context::{Context, Target};
use ops_deploy::list;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The check that shows a condition, by its reason.
const CHECKS: [(&str, &str); 10] = [
    ("HardwareFault", "bmc"),
    ("WatchdogMissing", "watchdog"),
    ("BondDegraded", "bond"),
    ("LinkFlapping", "link"),
    ("NetworkSettingsFailed", "network"),
    ("DriverMissing", "driver"),
    ("StateDiskFailing", "disk"),
    ("DiskFailing", "disk"),
    ("MemoryErrors", "memory"),
    ("TemperatureHigh", "temperature"),
];

/// Nothing if no flock answers.
pub(super) fn check(target: &Target) -> Vec<Row> {
    let ask = async {
        let context = Context::find(target).ok()?;
        let nodes = list::nodes(&context).await.ok()?.nodes;
        let text = machine::rack::show(&context, None).await.unwrap_or_default();
        Some(rows(&nodes, &Rack::parse(&text).unwrap_or_default()))
    };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, ask).await.ok().flatten() })
        .unwrap_or_default()
}

fn rows(nodes: &[Node], rack: &Rack) -> Vec<Row> {
    let mut rows = Vec::new();
    for node in nodes.iter().filter(|node| ops_deploy::list::is_machine(node)) {
        let mut add = |check, level, found, mend: &str| {
            let finding = Finding { check, level, found, mend: mend.into() };
            rows.push(Row { host: node.name.clone(), finding });
        };
        let switches = node.switches.join(" and ");
        match contradiction(node, nodes, rack) {
            Some(found) => add("rack", Level::Warning, found, "correct the label or the cable"),
            None if switches.is_empty() => {}
            None => add("rack", Level::Ok, format!("plugged into {switches}"), ""),
        }
        for condition in &node.condition_details {
            if let Some((_, check)) = CHECKS.iter().find(|(reason, _)| *reason == condition.reason)
            {
                add(check, Level::Warning, condition.message.clone(), "");
            }
        }
    }
    rows
}

/// The rack of a switch is that of `[switches]`, else the label that most of its nodes have.
fn contradiction(node: &Node, all: &[Node], rack: &Rack) -> Option<String> {
    let label = node.labels.get("rack")?;
    let rack_of = |switch: &String| {
        let on_it = || all.iter().filter(|it| it.switches.contains(switch));
        let labels = Vec::from_iter(on_it().filter_map(|it| it.labels.get("rack")));
        let count = |rack: &&String| labels.iter().filter(|it| *it == rack).count();
        // Of two equally common labels, each contradicts the other.
        let common = BTreeSet::from_iter(labels.iter().copied())
            .into_iter()
            .max_by_key(|it| (count(it), *it != label));
        // A pair of switches that name their own rack agrees on the first name.
        let is_pair = node.switches.len() > 1
            && on_it().filter(|it| it.switches == node.switches).count() * 2
                > on_it().count().max(2);
        let named = rack.switches.rack_of(if is_pair { node.switches.first()? } else { switch });
        named.or(common.cloned())
    };
    let racks = BTreeMap::from_iter(node.switches.iter().filter_map(|it| Some((it, rack_of(it)?))));
    let (switch, other) = racks.into_iter().find(|(_, rack)| rack != label)?;
    Some(format!("has the label rack={label}, but is plugged into {switch} of rack {other}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(table: &str, nodes: &[(&str, &str)]) -> Vec<String> {
        let node = |(n, (rack, switches)): (usize, &(&str, &str))| Node {
            name: format!("n{n}"),
            boot_state: "disk".into(),
            labels: [("rack".into(), (*rack).into())].into(),
            switches: switches.split(' ').map(str::to_owned).collect(),
            ..Node::default()
        };
        let nodes = Vec::from_iter(nodes.iter().enumerate().map(node));
        let rows = rows(&nodes, &Rack::parse(&format!("[switches]\n{table}")).unwrap()).into_iter();
        rows.filter(|row| row.finding.level > Level::Ok).map(|row| row.host).collect()
    }

    #[test]
    fn labels_are_compared_with_the_table_or_with_the_neighbours() {
        assert_eq!(warnings("", &[("a", "s1"), ("a", "s1"), ("b", "s1"), ("b", "s2")]), ["n2"]);
        assert_eq!(warnings("", &[("a", "s1"), ("b", "s1")]), ["n0", "n1"]);
        assert_eq!(warnings("s1 = 'b'", &[("a", "s1"), ("a", "s1"), ("b", "s1")]), ["n0", "n1"]);
        let pairs = [("s1", "s1 s2"), ("s1", "s1 s2"), ("s1", "s1 s3"), ("s3", "s3")];
        assert_eq!(warnings("'*' = '{switch}'", &pairs), ["n2"]);
    }
}
