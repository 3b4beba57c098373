//! `quelea flock net`: inspects the pod network.

use anyhow::Result;
use client::types::{Flow, NetPeer};

use crate::cli::Net;
use crate::ops::context::Context;
use crate::ops::failure::missing;
use crate::ops::net;
use crate::output::{self, Column, Format, column};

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
    column("UNREACHABLE", |p| {
        if p.unreachable.is_empty() { "-".into() } else { p.unreachable.join(", ") }
    }),
];
const FLOWS: &[Column<Flow>] = &[
    column("PROTOCOL", |f| f.protocol.clone()),
    column("CLIENT", |f| f.client.clone()),
    column("ASKED", |f| f.asked.clone()),
    column("REPLICA", |f| f.replica.clone()),
    column("STATE", |f| f.state.clone()),
];

/// `quelea flock net`.
pub(super) async fn run(context: &Context, format: Format, action: &Net) -> Result<()> {
    match action {
        Net::Peers => {
            let peers = net::peers(context).await?;
            output::list(format, &peers, PEERS, |peer| peer.node.clone())
        }
        Net::Flows => {
            let flows = net::flows(context).await?;
            output::list(format, &flows, FLOWS, |flow| flow.client.clone())
        }
        Net::Lookup { pod, name } => {
            let (found, pod) = net::lookup(context, pod, name).await?;
            match format {
                Format::Json => output::json(&found)?,
                _ => found.addresses.iter().for_each(|address| println!("{address}")),
            }
            let summary =
                format!("{} for {} on {}, from {}", found.status, pod.name, pod.node, found.source);
            if found.addresses.is_empty() {
                return Err(missing(format!("{name} has no IPv4 address: {summary}")));
            }
            eprintln!("{summary}");
            Ok(())
        }
        Net::Trace { from, to } => {
            let trace = net::trace(context, from, to).await?;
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
