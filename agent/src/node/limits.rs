//! Reports the limits that pods and clients can fill: as metrics, and as the condition
//! `LimitReached`. Every node derives the alert and the lines of `quelea why` from that condition.

mod subject;
mod tracker;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use events::{Condition, ConditionReason};
use limits::{Reading, Source};
use telemetry::exposition::Exposition;

use self::tracker::{Report, Totals, Tracker};
use super::{Cluster, LocalPods, Network, Outbox, Services, duty, metrics};

const REASONS: &[ConditionReason] = &[ConditionReason::LimitReached];

#[derive(Default)]
pub(crate) struct Limits {
    /// The limits that the threads of the API and of tasks enforce.
    sources: Mutex<Vec<Weak<dyn Source>>>,
    tracker: Tracker,
}

impl Limits {
    /// Reads a source from now on, for as long as it exists.
    pub(crate) fn watch(&self, source: &Arc<dyn Source>) {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(source));
    }

    /// The readings of all limits of the node.
    fn read(&mut self, network: &Network, pods: &LocalPods, services: &Services) -> Vec<Reading> {
        let sources = self.sources.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut readings = network.overlay().limits();
        readings.extend(services.limits());
        readings.extend(super::pods::host_network::relay_limits(pods));
        sources.retain(|source| source.upgrade().map(|it| readings.push(it.reading())).is_some());
        readings
    }

    /// Runs every second.
    pub(super) fn tick(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        pods: &LocalPods,
        services: &Services,
        out: &mut Outbox,
    ) {
        let readings = self.read(network, pods, services);
        let describe = |holder: &_| subject::describe(holder, cluster, pods, services);
        if !self.tracker.update(cluster.clock.now_us(), readings, &describe) {
            return;
        }
        for report in &self.tracker.reports {
            // An event about the node would show the app to the readers of all namespaces.
            if let Some(app) = &report.subject.app {
                out.add_condition_about(format!("app/{app}"), condition(report));
            }
        }
        out.replace_conditions(REASONS, self.tracker.reports.iter().map(condition).collect());
    }

    pub(super) fn export(&self, out: &mut Exposition) {
        let mut add = |name: &str, value: fn(&Totals) -> u64, help: &str| {
            out.family(name, help);
            for (limit, totals) in &self.tracker.totals {
                out.sample(&[("limit", limit.name())], value(totals));
            }
        };
        add("limit_used", |it| it.used, "How much is used of a limit that pods or clients share.");
        add("limit_max", |it| it.max, "The size of the limit.");
        add("limit_refused_total", |it| it.refused, "Refusals and evictions at the limit.");
    }
}

fn condition(Report { limit, subject, .. }: &Report) -> Condition {
    let holder = if subject.text.is_empty() { "a pod or client" } else { &subject.text };
    Condition::LimitReached {
        limit: limit.name().into(),
        holder: holder.into(),
        effect: limit.effect().into(),
        advice: limit.advice().into(),
    }
}

/// A condition `LimitReached` of a live node.
pub(crate) struct ReachedLimit<'a> {
    pub(crate) node: &'a str,
    /// The `NAMESPACE/APP` that the message names.
    pub(crate) app: Option<&'a str>,
    pub(crate) message: &'a str,
}

impl ReachedLimit<'_> {
    /// The subject of its alert.
    pub(crate) fn subject(&self) -> &str {
        self.app.unwrap_or(self.node)
    }
}

impl std::fmt::Display for ReachedLimit<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.node, self.message)
    }
}

/// The limits that are reached anywhere in the flock.
pub(crate) fn reached(cluster: &Cluster) -> Vec<ReachedLimit<'_>> {
    let mut all = Vec::new();
    for (node, _) in metrics::members(cluster).filter(|(_, state)| state.is_live()) {
        for message in duty::conditions(cluster, node, REASONS) {
            // A node's record has no fields of conditions. Only an app's name has a slash, and a
            // dot in it begins the slot of a pod.
            let name = message.split([' ', ':', '.']).find(|word| word.contains('/'));
            all.push(ReachedLimit { node, app: name, message });
        }
    }
    all
}
