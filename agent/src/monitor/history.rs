//! Samples the machine, its pods and its ingress into the ring, and follows the disk's trend.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use client::history::{INGRESS, MACHINE, Point};
use compact::BTreeMap;
use records::Grants;
use setup::host;
use tasks::{Error, Next, Run, Schedule, Task};
use telemetry::alerts::DiskTrend;
use telemetry::ring::{Ring, STEP_S};

use super::TICK;
use crate::error::ApiError;
use crate::node::{Cluster, LocalPods, Services, metrics};
use crate::state::ServerState;

pub(super) const NAME: &str = "history";

pub(super) struct Recorder {
    shared: ServerState,
    ring: Option<Ring>,
    last: Option<(Instant, Totals)>,
    /// Of bytes and of inodes.
    trend: [DiskTrend; 2],
    start: Instant,
}

impl Task for Recorder {
    fn schedule(&self) -> Schedule {
        Schedule { backoff_max: TICK, ..Schedule::every(NAME, TICK) }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.record())
    }
}

impl Recorder {
    pub(super) fn new(shared: &ServerState) -> Self {
        let (ring, last, trend) = Default::default();
        Self { shared: shared.clone(), ring, last, trend, start: Instant::now() }
    }

    async fn record(&mut self) -> Result<Next, Error> {
        let Self { shared, ring, last, trend, start } = self;
        let now_s = start.elapsed().as_secs();
        let [bytes, inodes] = trend;
        let hours_left = [(bytes, shared.disk_space()), (inodes, shared.disk_inodes())]
            .map(|(trend, room)| trend.hours_left(now_s, room?.1));
        *shared.monitor.disk_trend.lock().unwrap_or_else(PoisonError::into_inner) = hours_left;
        let (now, totals) = (Instant::now(), totals(shared).await?);
        let samples = last.take().map(|(then, before)| samples(&before, &totals, now - then));
        *last = Some((now, totals));
        if let Some(samples) = samples {
            let open = ring.take().map_or_else(|| Ring::open(&shared.state), Ok)?;
            ring.insert(open).record(host::wall_ms() / 1000, &samples)?;
        }
        // The middle of the next step, so that jitter skips no row.
        let step_ms = STEP_S * 1000;
        Ok(Next::After(Duration::from_millis(step_ms * 3 / 2 - host::wall_ms() % step_ms)))
    }
}

/// Running totals by series, with the claim that they are of.
type Totals = BTreeMap<String, (String, Point)>;

async fn totals(shared: &ServerState) -> Result<Totals, ApiError> {
    let (pods, routes) = shared
        .core
        .read(|cluster: &Cluster, pods: &LocalPods, services: &Services| {
            (metrics::pods(cluster, pods), services.ingress_routes(&Grants::default(), cluster))
        })
        .await?;
    let (machine, mut totals) = (crate::host_usage::machine(None), Totals::new());
    let point = Point {
        cpu_ms: machine.cpu_us / 1000,
        memory_bytes: machine.memory_bytes,
        ..Point::default()
    };
    totals.insert(MACHINE.into(), (String::new(), point));
    for pod in pods {
        let (cpu_us, memory_bytes) = pod.cpu_and_memory();
        let point = Point {
            cpu_ms: cpu_us.unwrap_or(0) / 1000,
            memory_bytes: memory_bytes.unwrap_or(0),
            restarts: pod.restarts,
            unready_s: (!pod.is_ready).into(),
            ..Point::default()
        };
        totals.insert(format!("{}/{}", pod.namespace, pod.name), (pod.claim, point));
    }
    for route in routes {
        let traffic = &route.traffic;
        let requests = traffic.responses.into_iter().fold(0, u64::saturating_add);
        let point = Point {
            requests,
            errors: traffic.responses[4],
            latency_ms: traffic.latency_sum_us / 1000,
            ..Point::default()
        };
        // The counters outlive the agent, which sees them only once it serves the route.
        if !traffic.latency_counts.is_empty() {
            totals.insert(format!("{}.{INGRESS}", route.app), (String::new(), point));
        }
    }
    Ok(totals)
}

fn samples(before: &Totals, now: &Totals, elapsed: Duration) -> BTreeMap<String, Point> {
    let seconds = (elapsed + Duration::from_millis(500)).as_secs().max(1);
    let mut samples = BTreeMap::new();
    for (name, (claim, total)) in now {
        // A new series only sets its baseline: its counters may be older than this agent.
        let old =
            before.get(name).filter(|(other, _)| other == claim).map_or(total, |(_, old)| old);
        let growth = |counter: fn(&Point) -> u64| counter(total).saturating_sub(counter(old));
        let cpu_ms = growth(|point| point.cpu_ms);
        let point = Point {
            seconds,
            cpu_ms,
            cpu_peak_milli: cpu_ms / seconds,
            unready_s: total.unready_s * seconds,
            restarts: growth(|point| point.restarts),
            requests: growth(|point| point.requests),
            errors: growth(|point| point.errors),
            latency_ms: growth(|point| point.latency_ms),
            ..*total
        };
        samples.insert(name.clone(), point);
    }
    samples
}
