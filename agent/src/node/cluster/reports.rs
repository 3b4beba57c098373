//! Turns events of gossip and of the scheduler into events for `quelea events`.

use events::{Condition, ConditionReason, Event};

use super::Cluster;
use crate::events::About;
use crate::node::Outbox;

/// Shorter stalls of the core thread are normal on a busy machine.
const STALL_REPORTED_US: u64 = 2_000_000;

pub(in crate::node) fn report_gossip(event: &gossip::Event, cluster: &Cluster, out: &mut Outbox) {
    use gossip::Event as Gossip;
    let of_node = |name: &str| format!("node/{name}");
    let (about, event) = match event {
        Gossip::Joined { members } => ("flock".into(), Event::FlockJoined { members: *members }),
        Gossip::Member(member) => (of_node(&member.name), member_event(member)),
        Gossip::Flapping { member, is_new: true } => {
            (of_node(&member.name), flapping_event(member))
        }
        Gossip::Forgotten { name } => {
            (of_node(name), Event::NodeForgotten { node: name.to_string() })
        }
        // An uncertain loss may be a race between this node's own writes.
        Gossip::Superseded { mine, by, sure: true } if !releases::Stage::follows(mine, by) => {
            let key = mine.key.to_string();
            (key.clone(), Event::RecordOverwritten { key, writer: by.writer.to_string() })
        }
        Gossip::Refused(error) if wiring::own_record(error).is_none() => {
            ("map".into(), Event::RecordRejected { error: error.to_string() })
        }
        Gossip::Quota { writer } => {
            (of_node(writer), Event::NodeQuotaExceeded { node: writer.to_string() })
        }
        Gossip::Stalled { stall_us } if *stall_us >= STALL_REPORTED_US => {
            ("agent".into(), Event::AgentStalled { stall_ms: stall_us / 1000 })
        }
        Gossip::Slow { took_us, calls } => {
            ("agent".into(), Event::GossipSlow { took_ms: took_us / 1000, count: *calls })
        }
        Gossip::LogRestored => {
            out.clear_condition(ConditionReason::GossipLogFailed);
            out.republish();
            (of_node(cluster.name()), Event::GossipLogRestored {})
        }
        Gossip::Left => ("flock".into(), Event::FlockLeft {}),
        _ => return,
    };
    out.event(about, event);
}

pub(crate) fn flapping_event(member: &gossip::Member) -> Event {
    Event::NodeFlapping { node: member.name.to_string(), address: member.addr.to_string() }
}

fn member_event(member: &gossip::Member) -> Event {
    let node = member.name.to_string();
    match member.state {
        gossip::State::Alive => Event::NodeAlive { node },
        gossip::State::Suspect => Event::NodeSuspect { node },
        gossip::State::Dead => Event::NodeDead { node },
        gossip::State::Left => Event::NodeLeft { node },
    }
}

pub(in crate::node) fn report_sched(event: sched::Event, cluster: &Cluster, out: &mut Outbox) {
    use sched::Event as Sched;
    match event {
        Sched::Unwritten { records, key, reason } => report_unwritten(records, key, reason, out),
        Sched::Held { reason: None } => out.event("sched", Event::SchedulingResumed {}),
        Sched::Held { reason: Some(hold) } => {
            let (cause, detail) = (hold.code(), hold.to_string());
            out.event("sched", Event::SchedulingPaused { cause, detail });
        }
        Sched::Failed { claim, pod, reason } => {
            let record = cluster.sched.claim(&claim);
            let about = record.map_or_else(|| format!("pod/{pod}").into(), |r| About::pod(&r));
            out.event(about, Event::PodFailed { pod, error: reason });
        }
        Sched::Disobeyed { from: node, app, dropped } => out
            .event(format!("node/{node}"), Event::SchedulingMessagesDropped { node, app, dropped }),
        Sched::Malformed { from: node, key, error } => {
            let error = error.to_string();
            out.event(format!("node/{node}"), Event::SchedulingDataInvalid { node, key, error });
        }
        event => {
            if let Some((about, event)) = app_event(event, cluster.name()) {
                out.event(about, event);
            }
        }
    }
}

/// The subject and the event for a decision about an app.
fn app_event(event: sched::Event, own_name: &str) -> Option<(String, Event)> {
    use sched::Event as Sched;
    let of = |app: &str| format!("app/{app}");
    Some(match event {
        Sched::TookOver { app, term } => {
            (of(&app), Event::CoordinatorElected { app, node: own_name.into(), term })
        }
        Sched::SteppedDown { app } => {
            (of(&app), Event::CoordinatorResigned { app, node: own_name.into() })
        }
        Sched::Placed { app, slot: replica, node } => {
            (of(&app), Event::ReplicaPlaced { app, replica, node })
        }
        Sched::Refused { app, slot: replica, node, reason } => {
            let (cause, detail) = (reason.code(), reason.to_string());
            (of(&app), Event::ReplicaRefused { app, replica, node, cause, detail })
        }
        Sched::Moving { app, slot: replica, node, reason } => {
            let (cause, detail) = (reason.code(), reason.to_string());
            (of(&app), Event::ReplicaMoving { app, replica, node, cause, detail })
        }
        Sched::Preempted { app, slot: replica, by } => {
            (of(&app), Event::ReplicaPreempted { app, replica, by })
        }
        Sched::OverQuota { app, slot: replica } => {
            (of(&app), Event::ReplicaOverQuota { app, replica })
        }
        Sched::Scaled { app, from, to, reason } => {
            let (cause, detail) = (reason.code(), reason.to_string());
            (of(&app), Event::AppScaled { app, from, to, cause, detail })
        }
        Sched::Undone { app, reason } => {
            let (cause, detail) = (reason.cause.code(), reason.to_string());
            (of(&app), Event::UpdateRolledBack { app, cause, detail })
        }
        Sched::Duplicate { app, slot: replica, node } => {
            (of(&app), Event::DuplicatePodStopped { app, replica, node })
        }
        Sched::Phase { app, phase } => (of(&app), Event::RolloutPhaseChanged { app, phase }),
        _ => return None,
    })
}

/// Records of this node that the map refuses are a node condition. Without an error, `key` has now
/// been written.
fn report_unwritten(records: u32, key: String, error: String, out: &mut Outbox) {
    if records == 0 {
        out.clear_condition(ConditionReason::RecordsRejected);
    } else {
        out.set_condition(&Condition::RecordsRejected { records });
    }
    match error.is_empty() {
        true => out.event(key.clone(), Event::RecordWritten { key }),
        false => out.event(key.clone(), Event::RecordWriteFailed { key, error }),
    }
    out.republish();
}
