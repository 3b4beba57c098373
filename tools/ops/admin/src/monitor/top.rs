//! Current resource usage, computed from two samples of each node's counters.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use client::Endpoint;
use client::routes;
use client::types::{NodeUsage, Nodes, PodUsage, Stall, Traffic, Usage};
use compact::BTreeMap;
use sched::NamespaceStatus;
use serde::Serialize;
use tokio::task::JoinSet;

use super::{Selection, SortBy};
use crate::flock::quota;
use crate::node;
use ops_context::context::{Context, split_namespace};
use ops_context::failure;

/// The number of nodes queried in parallel.
const PARALLEL_MAX: usize = 32;
/// A node that does not answer in time is skipped for this refresh.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The usage of a node.
#[derive(Debug, Serialize)]
pub struct NodeLine {
    pub name: String,
    /// Thousandths of a CPU.
    pub cpu_milli: f64,
    pub cpus_milli: u64,
    pub memory_bytes: u64,
    pub memory_total_bytes: u64,
    pub pressure: Stall,
    pub received_bytes_per_s: Option<f64>,
    pub sent_bytes_per_s: Option<f64>,
    pub pods: usize,
    pub agent_cpu_milli: f64,
    pub agent_rss_bytes: u64,
    /// Counted devices, in use and in all.
    pub devices: String,
}

/// The usage of a replica.
#[derive(Debug, Serialize)]
pub struct PodLine {
    pub namespace: String,
    pub app: String,
    pub name: String,
    pub node: String,
    /// Thousandths of a CPU.
    pub cpu_milli: Option<f64>,
    pub cpu_claimed_milli: u64,
    pub memory_bytes: Option<u64>,
    pub memory_limit_bytes: u64,
    pub pids: Option<u64>,
    pub pressure: Stall,
    pub received_bytes_per_s: Option<f64>,
    pub sent_bytes_per_s: Option<f64>,
    pub read_bytes_per_s: Option<f64>,
    pub written_bytes_per_s: Option<f64>,
}

/// The usage and reservations of a namespace.
#[derive(Debug, Serialize)]
pub struct NamespaceLine {
    #[serde(flatten)]
    pub status: NamespaceStatus,
    /// Measured, over the pods that the table lists.
    pub cpu_milli: f64,
    pub memory_bytes: u64,
}

/// The usage of everything that was selected.
#[derive(Debug, Serialize)]
pub struct Table {
    pub nodes: Vec<NodeLine>,
    pub namespaces: Vec<NamespaceLine>,
    pub pods: Vec<PodLine>,
    /// The nodes that did not answer, each with the error.
    pub missing: BTreeMap<String, String>,
}

/// Turns successive readings of the nodes' counters into rates.
pub struct Sampler<'a> {
    context: &'a Context,
    selection: Selection<'a>,
    last: Readings,
}

impl<'a> Sampler<'a> {
    /// Takes the first reading.
    pub async fn start(context: &'a Context, selection: Selection<'a>) -> Result<Self> {
        let (last, _) = readings(context, &selection).await?;
        Ok(Self { context, selection, last })
    }

    /// Takes another reading, and returns the usage since the one before.
    pub async fn sample(&mut self) -> Result<Table> {
        let (now, missing) = readings(self.context, &self.selection).await?;
        let mut table = compare(&self.last, &now, missing, &self.selection)?;
        add_reservations(self.context, &self.selection, &mut table).await?;
        self.last = now;
        Ok(table)
    }
}

/// Adds the nodes' devices and, to a table of the whole flock, the namespaces.
async fn add_reservations(
    context: &Context,
    args: &Selection<'_>,
    table: &mut Table,
) -> Result<()> {
    let flock: Nodes = context.endpoint.get(&client::routes::nodes()).await?;
    for line in &mut table.nodes {
        let node = flock.nodes.iter().find(|node| node.name == line.name);
        line.devices = node.map(node::devices).unwrap_or_default();
    }
    if args.app.is_some() || !args.among.is_empty() || !args.on.is_empty() {
        return Ok(());
    }
    // An older node does not know the route.
    for status in quota::namespaces(context).await.unwrap_or_default() {
        let pods = || table.pods.iter().filter(|pod| pod.namespace == status.namespace);
        let cpu_milli = pods().filter_map(|pod| pod.cpu_milli).fold(0.0, |sum, pod| sum + pod);
        let memory_bytes = pods().filter_map(|pod| pod.memory_bytes).sum();
        table.namespaces.push(NamespaceLine { status, cpu_milli, memory_bytes });
    }
    Ok(())
}

type Readings = BTreeMap<String, Usage>;

/// Returns the counters of each live node, and the errors of those that did not answer.
async fn readings(
    context: &Context,
    args: &Selection<'_>,
) -> Result<(Readings, BTreeMap<String, String>)> {
    let flock: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let mut names: Vec<String> = Vec::new();
    for node in flock.nodes {
        let wanted = args.on.is_empty() || args.on.contains(&node.name);
        if wanted && matches!(node.state.as_str(), "alive" | "suspect") {
            names.push(node.name);
        } else if !args.on.is_empty() && wanted {
            bail!("node {} is {}: it reports no usage", node.name, node.state);
        }
    }
    if let Some(unknown) = args.on.iter().find(|on| !names.contains(on)) {
        let message = format!("no node {unknown} in this flock; see `quelea node ls`");
        return Err(failure::missing(message));
    }
    let (mut readings, mut missing) = (Readings::new(), BTreeMap::new());
    let mut requests = JoinSet::new();
    let mut names = names.into_iter();
    loop {
        while requests.len() < PARALLEL_MAX
            && let Some(name) = names.next()
        {
            match context.way_to(&flock.answered_by, &name) {
                Ok(endpoint) => drop(requests.spawn(read(endpoint, name))),
                Err(error) => drop(missing.insert(name, format!("{error:#}"))),
            }
        }
        match requests.join_next().await {
            None => return Ok((readings, missing)),
            Some(Ok((name, Ok(usage)))) => drop(readings.insert(name, usage)),
            Some(Ok((name, Err(why)))) => drop(missing.insert(name, why.to_string())),
            Some(Err(error)) => bail!("cannot query a node: {error}"),
        }
    }
}

async fn read(endpoint: Endpoint, name: String) -> (String, Result<Usage>) {
    let answer =
        tokio::time::timeout(ANSWER_TIMEOUT, endpoint.get::<Usage>(&routes::usage())).await;
    let usage = match answer {
        Ok(Ok(usage)) => Ok(usage),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(anyhow!("the node did not answer within {ANSWER_TIMEOUT:?}")),
    };
    (name, usage)
}

fn compare(
    before: &Readings,
    now: &Readings,
    missing: BTreeMap<String, String>,
    args: &Selection<'_>,
) -> Result<Table> {
    if let Some((node, cause)) = missing.iter().next().filter(|_| now.is_empty()) {
        return Err(failure::failure(
            failure::Code::Unreachable,
            format!("no node has reported its usage; {node}: {cause}"),
        ));
    }
    let mut table = Table { nodes: Vec::new(), namespaces: Vec::new(), pods: Vec::new(), missing };
    let wanted = args.app.map(split_namespace);
    for (name, now) in now {
        // A new node, or one whose agent restarted, has no rate yet.
        let Some(old) = before.get(name).filter(|old| old.at_us < now.at_us) else { continue };
        let seconds = (now.at_us - old.at_us) as f64 / 1e6;
        table.nodes.push(node_line(name, &old.machine, now, seconds));
        let olds: BTreeMap<&str, &PodUsage> =
            old.pods.iter().map(|p| (p.claim.as_str(), p)).collect();
        for pod in &now.pods {
            let is_selected = |(ns, app): (&str, &str)| {
                pod.namespace == ns && (pod.app == app || pod.name == app)
            };
            if wanted.is_none_or(is_selected)
                && args.admits(&format!("{}/{}", pod.namespace, pod.app))
            {
                table.pods.push(pod_line(name, olds.get(pod.claim.as_str()), pod, seconds));
            }
        }
    }
    if let Some((namespace, app)) = wanted
        && table.pods.is_empty()
    {
        let message = format!("no replica of {namespace}/{app} is running; see `quelea ps`");
        return Err(failure::missing(message));
    }
    let name = |p: &PodLine| (p.namespace.clone(), p.app.clone(), p.name.len(), p.name.clone());
    table.pods.sort_by_key(name);
    match args.sort {
        SortBy::Cpu => {
            table
                .pods
                .sort_by(|a, b| b.cpu_milli.unwrap_or(0.0).total_cmp(&a.cpu_milli.unwrap_or(0.0)));
            table.nodes.sort_by(|a, b| b.cpu_milli.total_cmp(&a.cpu_milli));
        }
        SortBy::Memory => {
            table.pods.sort_by_key(|p| Reverse(p.memory_bytes));
            table.nodes.sort_by_key(|n| Reverse(n.memory_bytes));
        }
        SortBy::Name => {}
    }
    Ok(table)
}

/// Returns a counter's rate per second; 0 if it was reset.
fn per_second(old: u64, now: u64, seconds: f64) -> f64 {
    now.saturating_sub(old) as f64 / seconds
}

fn both(old: Option<u64>, now: Option<u64>, seconds: f64) -> Option<f64> {
    Some(per_second(old?, now?, seconds))
}

fn traffic(old: Option<Traffic>, now: Option<Traffic>, seconds: f64) -> (Option<f64>, Option<f64>) {
    let received = both(old.map(|t| t.received_bytes), now.map(|t| t.received_bytes), seconds);
    (received, both(old.map(|t| t.sent_bytes), now.map(|t| t.sent_bytes), seconds))
}

fn node_line(name: &str, old: &NodeUsage, usage: &Usage, seconds: f64) -> NodeLine {
    let now = &usage.machine;
    let (received_bytes_per_s, sent_bytes_per_s) = traffic(old.net, now.net, seconds);
    NodeLine {
        name: name.to_owned(),
        // One microsecond per second is a thousandth of a millicore.
        cpu_milli: per_second(old.cpu_us, now.cpu_us, seconds) / 1e3,
        cpus_milli: now.cpus_milli,
        memory_bytes: now.memory_bytes,
        memory_total_bytes: now.memory_total_bytes,
        pressure: now.pressure,
        received_bytes_per_s,
        sent_bytes_per_s,
        pods: usage.pods.len(),
        agent_cpu_milli: per_second(old.agent_cpu_us, now.agent_cpu_us, seconds) / 1e3,
        agent_rss_bytes: now.agent_rss_bytes,
        devices: String::new(),
    }
}

fn pod_line(node: &str, old: Option<&&PodUsage>, now: &PodUsage, seconds: f64) -> PodLine {
    let rate = |of: fn(&PodUsage) -> Option<u64>| both(old.and_then(|p| of(p)), of(now), seconds);
    let (received_bytes_per_s, sent_bytes_per_s) =
        traffic(old.and_then(|p| p.net), now.net, seconds);
    PodLine {
        namespace: now.namespace.clone(),
        app: now.app.clone(),
        name: now.name.clone(),
        node: node.to_owned(),
        cpu_milli: rate(|p| p.cpu_us).map(|us| us / 1e3),
        cpu_claimed_milli: now.cpu_milli,
        memory_bytes: now.memory_bytes,
        memory_limit_bytes: now.memory_limit_bytes,
        pids: now.pids,
        pressure: now.pressure,
        received_bytes_per_s,
        sent_bytes_per_s,
        read_bytes_per_s: rate(|p| p.read_bytes),
        written_bytes_per_s: rate(|p| p.written_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(at_us: u64, cpu_us: u64, pods: &[(&str, u64, u64)]) -> Readings {
        let pod = |(claim, cpu_us, memory): &(&str, u64, u64)| PodUsage {
            namespace: "default".into(),
            app: "web".into(),
            name: format!("web.{claim}"),
            claim: (*claim).to_owned(),
            cpu_us: Some(*cpu_us),
            memory_bytes: Some(*memory),
            ..PodUsage::default()
        };
        let machine = NodeUsage { cpu_us, ..NodeUsage::default() };
        let pods = pods.iter().map(pod).collect();
        [("n1".to_owned(), Usage { node: "n1".into(), at_us, machine, pods })].into()
    }

    fn args(sort: SortBy, app: Option<&str>) -> Selection<'_> {
        Selection { app, among: Vec::new(), on: &[], sort }
    }

    #[test]
    fn rates_come_from_two_readings_and_lines_are_sorted() {
        let before = usage(1_000_000, 500_000, &[("0", 100_000, 5), ("1", 0, 9)]);
        let now = usage(3_000_000, 3_500_000, &[("0", 1_100_000, 5), ("1", 2_000, 9), ("2", 7, 1)]);
        let by = |sort| compare(&before, &now, BTreeMap::new(), &args(sort, None)).unwrap();
        let table = by(SortBy::Cpu);
        assert!((table.nodes[0].cpu_milli - 1500.0).abs() < 1e-6);
        assert_eq!(table.pods[0].cpu_milli, Some(500.0));
        let names = |t: &Table| t.pods.iter().map(|p| p.name.clone()).collect::<Vec<_>>();
        assert_eq!(names(&table), ["web.0", "web.1", "web.2"]);
        assert_eq!(table.pods[2].cpu_milli, None, "it has only just come");
        assert_eq!(names(&by(SortBy::Memory)), ["web.1", "web.0", "web.2"]);
        let wrong = compare(&before, &now, BTreeMap::new(), &args(SortBy::Cpu, Some("shop/web")));
        assert!(wrong.unwrap_err().to_string().contains("no replica of shop/web"));
        let silent = [("n1".into(), "no answer".into())].into();
        assert!(compare(&now, &Readings::new(), silent, &args(SortBy::Cpu, None)).is_err());
        // A restarted agent counts from its own start.
        let again = usage(10, 4_000_000, &[]);
        assert!(
            compare(&now, &again, BTreeMap::new(), &args(SortBy::Cpu, None))
                .unwrap()
                .nodes
                .is_empty()
        );
    }
}
