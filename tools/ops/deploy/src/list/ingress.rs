//! The routes of the ingress, with what each of its nodes knows of them.

use anyhow::Result;
use client::routes;
use client::types::{HttpTraffic, IngressRoute, Nodes};
use compact::{BTreeMap, BTreeSet};
use ops_context::context::Context;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The number of nodes queried in parallel.
const PARALLEL_MAX: usize = 8;

const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `quelea run` waits for a certificate.
const CERTIFICATE_WAIT: Duration = Duration::from_secs(20);

/// All routes, with the state of every node that serves them.
pub async fn all(context: &Context) -> Result<Vec<IngressRoute>> {
    let mut routes: Vec<IngressRoute> = context.endpoint.get(&routes::ingress()).await?;
    let asked = context.endpoint.get::<Nodes>(&routes::nodes()).await?.answered_by;
    let mut nodes: BTreeSet<String> = routes.iter().flat_map(|route| route.nodes.clone()).collect();
    nodes.remove(&asked);
    let mut answers = BTreeMap::from([(asked.clone(), routes.clone())]);
    for nodes in Vec::from_iter(nodes).chunks(PARALLEL_MAX) {
        let mut calls = JoinSet::new();
        for node in nodes.iter().cloned() {
            // Root on a node has no credentials for other nodes.
            let Ok(endpoint) = context.way_to(&asked, &node) else { continue };
            calls.spawn(async move {
                (node, tokio::time::timeout(NODE_TIMEOUT, endpoint.get(&routes::ingress())).await)
            });
        }
        for (node, answer) in calls.join_all().await {
            match answer {
                Ok(Ok(answer)) => drop(answers.insert(node, answer)),
                _ => context.note(format!(
                    "node {node} does not answer: its ingress traffic and errors are omitted"
                )),
            }
        }
    }
    routes.iter_mut().for_each(|route| merge(route, &answers));
    routes.sort_by(|a, b| (&a.host, &a.path).cmp(&(&b.host, &b.path)));
    Ok(routes)
}

fn merge(route: &mut IngressRoute, answers: &BTreeMap<String, Vec<IngressRoute>>) {
    let same =
        |r: &&IngressRoute| (&r.host, &r.path, &r.app) == (&route.host, &route.path, &route.app);
    let (mut sum, mut expiries) = (HttpTraffic::default(), Vec::new());
    let mut errors = BTreeMap::<&str, Vec<&str>>::new();
    for (node, routes) in answers.iter().filter(|(node, _)| route.nodes.contains(node)) {
        let theirs = routes.iter().find(same);
        expiries.push(theirs.and_then(|theirs| theirs.expires_s));
        let Some(IngressRoute { errors: own, traffic, .. }) = theirs else { continue };
        own.iter().for_each(|error| errors.entry(error).or_default().push(node));
        if sum.latency_bounds_ms.is_empty() {
            sum = traffic.clone();
            continue;
        }
        sum.received_bytes += traffic.received_bytes;
        sum.sent_bytes += traffic.sent_bytes;
        sum.latency_sum_us += traffic.latency_sum_us;
        let counts = sum.responses.iter_mut().chain(&mut sum.latency_counts);
        counts
            .zip(traffic.responses.iter().chain(&traffic.latency_counts))
            .for_each(|(a, b)| *a += b);
    }
    let errors = errors.into_iter().map(|(error, nodes)| match nodes.len() {
        count if count == expiries.len() && error.starts_with(&route.host) => error.to_owned(),
        _ => format!("{}: {error}", nodes.join(", ")),
    });
    route.errors = errors.collect();
    if route.nodes.is_empty() {
        route.errors.push(format!(
            "{}: no live node has the ingress and matches `nodes` of this `[[publish]]` entry",
            route.host
        ));
    }
    (route.expires_s, route.traffic) = (expiries.into_iter().min().flatten(), sum);
}

/// Waits briefly for an app's certificates, and reports any reason why browsers will not trust it.
pub async fn report_certificates(context: &Context, app: &str) {
    let pending =
        |r: &IngressRoute| r.tls != "none" && r.expires_s.is_none() && r.errors.is_empty();
    let start = Instant::now();
    let routes = loop {
        let Ok(mut routes) = all(context).await else { return };
        routes.retain(|route| route.app == app);
        if !routes.iter().any(pending) || start.elapsed() > CERTIFICATE_WAIT {
            break routes;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    };
    for route in &routes {
        route.errors.iter().for_each(|error| context.note(format!("{app}: {error}")));
        if pending(route) {
            context.note(format!(
                "{app}: {} has no certificate yet; see `quelea ingress ls`",
                route.host
            ));
        }
    }
    if routes.iter().any(|route| route.tls == "internal") {
        context.note(format!(
            "{app}: the TLS certificate is from the flock's own CA; save the CA certificate with `quelea ingress ca > quelea.crt`"
        ));
    }
}
