//! Turns events of gossip and of the scheduler into events for `quelea events`.

use super::{Cluster, LOG_FAILED};
use crate::events::About;
use crate::node::outbox::{Alert, Outbox};

/// Shorter stalls of the core thread are normal on a busy machine.
const STALL_REPORTED_US: u64 = 2_000_000;

pub(in crate::node) fn report_gossip(event: &gossip::Event, cluster: &Cluster, out: &mut Outbox) {
    use gossip::Event;

    match event {
        Event::Joined { members } => out.event("flock", format!("joined: {members} members")),
        Event::Member(member) => {
            out.event(format!("node/{}", member.name), member.state.to_string())
        }
        Event::Forgotten { name } => out.event(format!("node/{name}"), "forgotten"),
        // An uncertain loss may be a race between this node's own writes.
        Event::Superseded { mine, by, sure: true } => out.event(
            mine.key.as_ref(),
            format!("what was written here lost to a write at {}", by.writer),
        ),
        Event::Refused(error) if wiring::own_record(error).is_none() => {
            out.event("map", format!("refused: {error}"));
        }
        Event::Quota { writer } => {
            out.event(format!("node/{writer}"), "writes more than its quota: ignored");
        }
        Event::Stalled { stall_us } if *stall_us >= STALL_REPORTED_US => {
            out.event("agent", format!("stood still for {} ms", stall_us / 1000));
        }
        Event::Slow { took_us, calls } => out.event(
            "agent",
            format!("a turn of gossip took {} ms; {calls} slow ones since start", took_us / 1000),
        ),
        Event::LogRestored => {
            out.clear_conditions(LOG_FAILED);
            out.event(format!("node/{}", cluster.name()), "the gossip log is whole again");
        }
        Event::Left => out.event("flock", "left"),
        _ => {}
    }
}

pub(in crate::node) fn report_sched(event: &sched::Event, cluster: &Cluster, out: &mut Outbox) {
    use sched::Event;

    let (about, message) = match event {
        Event::Unwritten { records, key, reason } => {
            return report_unwritten(*records, key, reason, out);
        }
        Event::TookOver { app, term } => {
            (format!("app/{app}"), format!("{} coordinates it, term {term}", cluster.config.name))
        }
        Event::SteppedDown { app } => {
            (format!("app/{app}"), format!("{} no longer coordinates it", cluster.config.name))
        }
        Event::Placed { app, slot, node } => {
            (format!("app/{app}"), format!("slot {slot} placed on {node}"))
        }
        Event::Refused { app, slot, node, reason } => {
            (format!("app/{app}"), format!("slot {slot} refused by {node}: {reason}"))
        }
        Event::Moving { app, slot, node, reason } => {
            (format!("app/{app}"), format!("slot {slot} moves off {node}: {reason}"))
        }
        Event::Preempted { app, slot, by } => {
            (format!("app/{app}"), format!("slot {slot} is preempted by {by}"))
        }
        Event::OverQuota { app, slot } => {
            (format!("app/{app}"), format!("slot {slot} is stopped: it exceeds the quota"))
        }
        Event::Scaled { app, from, to, reason } => {
            (format!("app/{app}"), format!("scaled from {from} to {to} replicas: {reason}"))
        }
        Event::Undone { app, reason } => {
            (format!("app/{app}"), format!("its update failed and is undone: {reason}"))
        }
        Event::Duplicate { app, slot, node } => {
            (format!("app/{app}"), format!("slot {slot}: the surplus pod on {node} is stopped"))
        }
        Event::Held { reason } if reason.is_empty() => {
            ("sched".into(), "starts are free again".into())
        }
        Event::Held { reason } => ("sched".into(), format!("starts are held: {reason}")),
        Event::Phase { app, phase } => (format!("app/{app}"), phase.clone()),
        Event::Failed { claim, pod, reason } => {
            let record = cluster.sched.claim(claim);
            let about = record.map_or_else(|| format!("pod/{pod}").into(), |r| About::pod(&r));
            return out.event(about, reason.clone());
        }
        Event::Disobeyed { from, app, dropped } => (
            format!("node/{from}"),
            format!("gives orders for {app}, which it does not coordinate: {dropped} dropped"),
        ),
        Event::Malformed { from, error } => {
            (format!("node/{from}"), format!("sent what is not understood: {error}"))
        }
        _ => return,
    };
    out.event(about, message);
}

/// Records of this node that the map refuses are a node condition.
fn report_unwritten(records: u32, key: &str, reason: &str, out: &mut Outbox) {
    if records == 0 {
        out.clear_alert(Alert::UnwrittenRecords);
    } else {
        let text = format!("the flock's map does not take {records} records of this node");
        out.alert(Alert::UnwrittenRecords, text);
    }
    let message = if reason.is_empty() { "is written at last" } else { reason };
    out.event(key, message);
    out.republish();
}
