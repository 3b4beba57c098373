//! Drains nodes, and waits until their pods and volumes are elsewhere, or stopped in place.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::routes;
use client::types::{Availability, ChangedFile, Node, Pod, Why};
use compact::BTreeSet;
use futures_util::future::join_all;
use sched::record::{CORDON, DRAIN};

use super::gate::{self, WaitReporter};
use super::select::names;
use super::{POLL_INTERVAL, get, set_availability};
use crate::ingress;
use ops_context::context::Context;
use ops_context::failure::undecided;
use ops_deploy::volumes;

/// After this time a drain explains why pods have not moved.
const WHY_AFTER: Duration = Duration::from_secs(10);
/// A pod that has not been replaced by then is no longer wanted, or has no place.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);
/// The longest wait for replacements that are starting.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Drains one node, with its volumes. See [`complete`].
pub async fn one(context: &Context, name: &str, retire: bool, timeout_s: u64) -> Result<()> {
    let request = Availability { wish: DRAIN.into(), retire, ..Availability::default() };
    complete(context, &[get(context, name).await?], &request, timeout_s).await.map(drop)
}

/// Starts the drain of these nodes. Returns their answers.
pub async fn begin(
    context: &Context,
    nodes: &[Node],
    request: &Availability,
) -> Result<Vec<Availability>> {
    if nodes.len() > 1 {
        // Otherwise the pods of the first would move to the last.
        let open = Vec::from_iter(nodes.iter().filter(|node| node.wish.is_empty()).cloned());
        let cordon = Availability { wish: CORDON.into(), ..Availability::default() };
        set_availability(context, &open, &cordon).await?;
    }
    set_availability(context, nodes, request).await
}

/// Drains nodes and waits until only daemons are left, their named volumes and floating addresses
/// have moved, and the pods that were ready are so again. With a planned absence volumes stay, and
/// the nodes must be cleared instead.
///
/// # Errors
/// Pods remain after the timeout.
pub async fn complete(
    context: &Context,
    nodes: &[Node],
    request: &Availability,
    timeout_s: u64,
) -> Result<Vec<Availability>> {
    let mut serving = left_on(context, nodes).await?;
    for node in nodes {
        warn_of_changed_files(context, &node.name, &serving).await;
    }
    serving.retain(|pod| pod.ready);
    context.prepare_failover().await;
    let answers = begin(context, nodes, request).await?;
    let (start, timeout) = (Instant::now(), Duration::from_secs(timeout_s));
    let plan = request.away_s.map(Duration::from_secs);
    let drain = Drain { nodes, serving, plan, start, timeout };
    loop {
        let watcher = context.after_failover();
        match Box::pin(drain.follow(&watcher)).await {
            // The error may also be about another node, such as a drained one.
            Err(_) if !watcher.answers().await => context.fail_over(start + timeout).await?,
            drained => return drained.map(|()| answers),
        }
    }
}

struct Drain<'a> {
    nodes: &'a [Node],
    /// The pods that were ready on them.
    serving: Vec<Pod>,
    /// The planned absence.
    plan: Option<Duration>,
    start: Instant,
    timeout: Duration,
}

impl Drain<'_> {
    /// Follows the drain through one node.
    async fn follow(&self, context: &Context) -> Result<()> {
        let (mut reporter, mut last_why) = (WaitReporter::default(), None);
        loop {
            let (left, waits) = (self.pods_left(context).await?, self.waits(context).await?);
            let late = self.start.elapsed() > self.timeout;
            if left.is_empty() && waits.is_empty() && self.have_volumes_left(context, late).await? {
                for node in self.nodes {
                    ingress::floating::await_handover(context, &node.name).await?;
                }
                let patience = self.timeout.saturating_sub(self.start.elapsed()).min(READY_WITHIN);
                return await_replacements(context, &self.serving, patience).await;
            }
            if self.plan.is_some_and(|plan| self.start.elapsed() > plan) {
                return Err(undecided(format!(
                    "the planned absence of {} is over before the drain, which now moves volumes too; repeat the command with a longer --for, or cancel it with `quelea node uncordon`",
                    names(self.nodes)
                )));
            }
            waits.iter().for_each(|(node, wait)| reporter.report(context, node, wait));
            if !left.is_empty() && (late || last_why.is_none() && self.start.elapsed() > WHY_AFTER)
            {
                let why = explain(context, &left).await?;
                if last_why.as_ref() != Some(&why) {
                    context.note(&why);
                }
                last_why = Some(why);
            }
            if late {
                return Err(self.timeout_error(&left, &waits));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn pods_left(&self, context: &Context) -> Result<Vec<Pod>> {
        let left = left_on(context, self.nodes).await?;
        if !left.is_empty() {
            return Ok(left);
        }
        // Only a node itself knows its newest pods for sure. It may have died meanwhile.
        let own = async |node: &[Node]| {
            left_on(&context.at(context.reach(&node[0].name).await?), node).await
        };
        Ok(join_all(self.nodes.chunks(1).map(own)).await.into_iter().flatten().flatten().collect())
    }

    /// The nodes of a planned drain that are not cleared, each with what it waits for.
    async fn waits(&self, context: &Context) -> Result<Vec<(&str, String)>> {
        let mut waits = Vec::new();
        for Node { name, .. } in self.nodes.iter().filter(|_| self.plan.is_some()) {
            let wait = gate::wait_of(&context.reach(name).await?, name).await;
            waits.extend(wait.map(|wait| (name.as_str(), wait)));
        }
        Ok(waits)
    }

    async fn have_volumes_left(&self, context: &Context, late: bool) -> Result<bool> {
        let mut notes = Vec::new();
        for node in self.nodes.iter().filter(|_| self.plan.is_none()) {
            match volumes_that_stay(context, &node.name, late).await? {
                Some(more) => notes.extend(more),
                None => return Ok(false),
            }
        }
        notes.iter().for_each(|note| context.note(note));
        Ok(true)
    }

    fn timeout_error(&self, left: &[Pod], waits: &[(&str, String)]) -> anyhow::Error {
        let timeout_s = self.timeout.as_secs();
        let state = |Node { name, .. }: &Node| {
            let pod = |p: &Pod| format!("{}/{} ({})", p.namespace, p.name, p.state);
            let pods = Vec::from_iter(left.iter().filter(|p| p.node == *name).map(pod)).join(", ");
            let wait = waits.iter().find(|(node, _)| node == name).map(|(_, wait)| wait.as_str());
            let state = match pods.is_empty() {
                true => wait.map(|_| "cannot go down".to_owned())?,
                false => format!("still runs {pods}"),
            };
            let wait = wait.filter(|it| !it.is_empty()).map(|it| format!(": {it}"));
            Some(format!("node {name} {state} after {timeout_s} s{}", wait.unwrap_or_default()))
        };
        let states = Vec::from_iter(self.nodes.iter().filter_map(state)).join("; ");
        let target = if self.nodes.len() == 1 { names(self.nodes) } else { "-l LABELS".into() };
        undecided(format!(
            "{states}; the drain continues. `quelea why APP` shows what a replica waits for, --force ignores disruption budgets, and `quelea node uncordon {target}` cancels the drain"
        ))
    }
}

/// What `quelea why` says about the apps of these pods.
async fn explain(context: &Context, pods: &[Pod]) -> Result<String> {
    let mut texts = Vec::new();
    for (namespace, app) in BTreeSet::from_iter(pods.iter().map(|p| (&p.namespace, &p.app))) {
        let why: Why = context.endpoint.get(&routes::why(namespace, app)).await?;
        texts.push(why.text.trim_end().to_owned());
    }
    Ok(texts.join("\n"))
}

/// An older or silent node names none.
async fn warn_of_changed_files(context: &Context, target: &str, pods: &[Pod]) {
    let Ok(node) = context.reach(target).await else { return };
    let pods = pods.iter().filter(|pod| pod.node == target);
    for (namespace, app) in BTreeSet::from_iter(pods.map(|it| (&it.namespace, &it.app))) {
        let Ok(files) = node.get::<Vec<_>>(&routes::changed_files(namespace, app)).await else {
            return;
        };
        for ChangedFile { pod, path, .. } in files {
            context.reporter().warn(&format!(
                "{namespace}/{pod} has changed {path}; that version stays on {target}, and the \
                 replica has it only there"
            ));
        }
    }
}

/// A pod with volumes starts on its new node only after it has stopped on the old one. If it does
/// not get ready there, the node is drained all the same.
async fn await_replacements(context: &Context, moved: &[Pod], patience: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
        let is_awaited = |old: &&Pod| {
            let is_same = |new: &&Pod| (&new.namespace, &new.name) == (&old.namespace, &old.name);
            let mut new = pods.iter().filter(|pod| pod.node_alive).filter(is_same).peekable();
            let may_come = new.peek().is_some() || start.elapsed() < REPLACED_WITHIN;
            may_come && !new.any(|pod| pod.ready || pod.over)
        };
        let mut awaited = moved.iter().filter(is_awaited).peekable();
        if awaited.peek().is_none() || start.elapsed() > patience {
            for Pod { namespace, app, name, .. } in awaited {
                context.note(format!(
                    "warning: {namespace}/{name} is not ready again yet; see `quelea why {namespace}/{app}`"
                ));
            }
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A note on each volume that cannot leave a drained node; `None` while named ones are moving.
/// Those without a pod hold nothing else up.
async fn volumes_that_stay(
    context: &Context,
    node: &str,
    late: bool,
) -> Result<Option<Vec<String>>> {
    let left = volumes::transfer::left_on(context, node).await?;
    if let Some((volume, _)) = left.iter().find(|(_, fault)| fault.is_none()) {
        if late {
            return Err(undecided(format!(
                "node {node} still has volume {volume}; the drain continues. `quelea volume ls` \
                 shows the progress, and `quelea node uncordon {node}` cancels the drain"
            )));
        }
        return Ok(None);
    }
    let notes = left.into_iter().map(|(volume, fault)| {
        format!("volume {volume} stays on {node}: {}", fault.unwrap_or_default())
    });
    let local = volumes::transfer::replicas_on(context, node).await.into_iter().map(|replica| {
        format!(
            "warning: the volumes of {replica} are still on {node}, because they move only while \
             their app wants that replica; see `quelea volume ls`"
        )
    });
    Ok(Some(notes.chain(local).collect()))
}

/// Returns the pods on these nodes that a drain must move or stop: all except daemons.
async fn left_on(context: &Context, nodes: &[Node]) -> Result<Vec<Pod>> {
    let pods: Vec<Pod> = context.endpoint.get(&routes::pods()).await?;
    let daemon = |p: &Pod| p.name == format!("{}.{}", p.app, p.node);
    let stays = |p: &Pod| daemon(p) || p.over || p.state == "failed";
    let is_there = |p: &Pod| nodes.iter().any(|node| node.name == p.node);
    Ok(pods.into_iter().filter(|p| is_there(p) && !stays(p)).collect())
}
