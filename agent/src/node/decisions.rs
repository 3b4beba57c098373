//! Logs the decisions of the cores at debug level.
//!
//! Each line names its fields, because a whole output may hold a spec, a record or what a container
//! has printed.

use sched::msg::{Message, Offer};
use tracing::debug;

use super::Cluster;
use super::outbox::Output;

pub(super) fn log(output: &Output, cluster: &Cluster) {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }
    match output {
        Output::Gossip(event) => of_gossip(event),
        Output::Sched(output) => of_sched(output, cluster),
        Output::Pods(_) | Output::Ipam(_) => {}
    }
}

fn of_gossip(event: &gossip::Event) {
    use gossip::Event;
    match event {
        Event::Member(gossip::Member { name, state, addr, generation, incarnation, rtt_us }) => {
            debug!(
                "members: {name} is {state:?} address={addr} boot={generation} \
                 incarnation={incarnation} rtt_us={rtt_us}"
            );
        }
        Event::Route { name } => debug!("members: the route to {name} has changed"),
        Event::Reachable { name } => debug!("members: {name} has answered a direct probe"),
        Event::Unreachable { name } => debug!("members: {name} has not answered a direct probe"),
        Event::Stalled { stall_us } => {
            debug!("members: timeouts are extended, because this node stalled for {stall_us} us");
        }
        Event::Unicast { from, payload } => of_message("from", from, payload),
        _ => {}
    }
}

fn of_sched(output: &sched::Output, cluster: &Cluster) {
    use sched::{Event, Output};
    match output {
        Output::Send { to, bytes } => of_message("to", to, bytes),
        Output::ProbeTiebreaker => debug!("members: pinging the tiebreakers"),
        Output::Start(sched::Claim { id, record, .. }) => {
            debug!("placement: admitted {}/{} claim={id}", record.namespace, record.pod_name());
        }
        Output::Stop { claim, grace_ms } => {
            debug!("placement: stopping claim={claim} grace_ms={grace_ms}");
        }
        Output::Event(Event::Phase { app, .. }) => of_pending_slots(app, cluster),
        _ => {}
    }
}

fn of_message(direction: &str, node: &str, bytes: &[u8]) {
    let text = match Message::decode(bytes) {
        Ok(Message::Offer(Offer { id, namespace, app, slot, generation, term, .. })) => {
            format!("offer {id} of {namespace}/{app}.{slot} generation={generation} term={term}")
        }
        Ok(Message::Accept { offer, .. }) => format!("offer {offer} is accepted"),
        Ok(Message::Refuse { offer, reason, .. }) => format!("offer {offer} is refused: {reason}"),
        Ok(Message::Stop { namespace, app, claim, term }) => {
            format!("order to stop a pod of {namespace}/{app} claim={claim} term={term}")
        }
        _ => return,
    };
    debug!("placement: {direction} {node}: {text}");
}

/// Why nodes are ruled out for the replicas that have none.
fn of_pending_slots(name: &str, cluster: &Cluster) {
    let Some((namespace, app)) = name.split_once('/') else { return };
    for slot in cluster.sched.why(namespace, app).slots {
        for rejection in &slot.rejected {
            debug!(
                "placement: {name}.{} does not fit {} of {} nodes: {} {}",
                slot.slot, rejection.nodes, slot.nodes, rejection.reason, rejection.detail
            );
        }
    }
}
