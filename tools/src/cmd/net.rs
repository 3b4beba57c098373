//! `quelea net`: inspects the pod network.

use anyhow::Result;
use client::escape;
use client::routes;
use client::types::{Flow, Lookup, NetPeer, Trace};

use crate::cli::{Format, Net};
use crate::context::Context;
use crate::output::{self, Column, column};

const PEERS: &[Column<NetPeer>] = &[
    column("NODE", |p| p.node.clone()),
    column("ADDRESS", |p| p.address.clone()),
    column("PODS", |p| p.pods.clone()),
    column("SESSION", |p| if p.session { "up" } else { "none yet" }.into()),
    column("MTU", |p| match p.mtu {
        None => "-".into(),
        Some(0) => "below 1280".into(),
        Some(mtu) => mtu.to_string(),
    }),
];
const FLOWS: &[Column<Flow>] = &[
    column("PROTOCOL", |f| f.protocol.clone()),
    column("CLIENT", |f| f.client.clone()),
    column("ASKED", |f| f.asked.clone()),
    column("REPLICA", |f| f.replica.clone()),
    column("STATE", |f| f.state.clone()),
];

/// `quelea net`.
pub(super) async fn run(context: &Context, format: Format, action: &Net) -> Result<()> {
    match action {
        Net::Peers => {
            let peers: Vec<NetPeer> = context.endpoint.get(&routes::net_peers()).await?;
            output::list(format, &peers, PEERS, |peer| peer.node.clone())
        }
        Net::Flows => {
            let flows: Vec<Flow> = context.endpoint.get(&routes::net_flows()).await?;
            output::list(format, &flows, FLOWS, |flow| flow.client.clone())
        }
        Net::Lookup { pod, name } => {
            let (endpoint, pod) = context.find_pod(pod).await?;
            let found: Lookup = endpoint
                .get(&format!(
                    "{}?name={}",
                    routes::lookup(&pod.namespace, &pod.name),
                    escape(name)
                ))
                .await?;
            match format {
                Format::Json => output::json(&found)?,
                _ => found.addresses.iter().for_each(|address| println!("{address}")),
            }
            let summary =
                format!("{} for {} on {}, from {}", found.status, pod.name, pod.node, found.source);
            if found.addresses.is_empty() {
                return Err(crate::exit::missing(format!("{name} has no IPv4 address: {summary}")));
            }
            eprintln!("{summary}");
            Ok(())
        }
        Net::Trace { from, to } => {
            let path = format!("{}?from={}&to={}", routes::net_trace(), escape(from), escape(to));
            let trace: Trace = context.endpoint.get(&path).await?;
            if format == Format::Json {
                return output::json(&trace);
            }
            let verdict = if trace.passes { "passes" } else { "is dropped" };
            println!("{} to {}: {verdict}", trace.from, trace.to);
            for step in &trace.steps {
                let does = if step.passes { "lets it pass" } else { "drops it" };
                println!("  {} {does}: {}", step.node, step.rule);
            }
            Ok(())
        }
    }
}
