//! Measures the load of apps that have `[scale]`, for their coordinators: the CPU, memory and own
//! metric of the ready pods here, and the requests at this node's ingress.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use client::types::HttpTraffic;
use compact::BTreeMap;
use containers::cgroup;
use sched::autoscale::{Load, REPORT_INTERVAL_US};
use sched::spec::{Container, ScaleMetric};
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};
use tokio::task::JoinSet;

use crate::error::ApiError;
use crate::node::cluster::AppKey;
use crate::node::command::{ConnectToClaim, ReportLoad};
use crate::node::{Cluster, LocalPods, Services};
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_micros(REPORT_INTERVAL_US);
/// While an app has no replica, a request for it is noticed within this time.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// Without a probe nothing says when a program has started, so its first CPU time is not load.
const WARM_UP: Duration = Duration::from_secs(30);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(1);
const SCRAPE_BYTES_MAX: usize = 1 << 20;

/// What there is to measure of one app on this node.
struct Target {
    key: AppKey,
    metric: Option<ScaleMetric>,
    is_asleep: bool,
    /// How long a ready pod's CPU and memory are left out.
    warm_up: Duration,
    /// Claim, name and cgroup of each ready pod.
    pods: Vec<(String, String, Option<PathBuf>)>,
    traffic: HttpTraffic,
}

/// The counters of the previous round.
#[derive(Default)]
struct Baseline {
    /// By claim, with the time for which it has been ready.
    cpu_us: BTreeMap<String, (u64, Duration)>,
    traffic: BTreeMap<AppKey, HttpTraffic>,
}

fn targets(cluster: &Cluster, pods: &LocalPods, services: &Services) -> Vec<Target> {
    let target = |spec: &sched::Spec| {
        let key = (spec.namespace.clone(), spec.app.clone());
        let claims = cluster.sched.claims_at(&spec.namespace, &spec.app, cluster.name());
        let ready = claims.filter(|pod| pod.ready);
        let has_probe = |it: &Container| it.ready.is_some() || it.start.is_some();
        let has_probe = spec.containers.peek().iter().any(has_probe);
        Target {
            warm_up: if has_probe { Duration::ZERO } else { WARM_UP },
            metric: spec.scale.as_ref().and_then(|scale| scale.metric.clone()),
            is_asleep: spec.replicas == 0,
            pods: ready
                .map(|pod| (pod.id.clone(), pod.pod_name(), pods.host.pod_cgroup(&pod.id)))
                .collect(),
            traffic: services.ingress_traffic(&key).unwrap_or_default(),
            key,
        }
    };
    cluster.sched.autoscaled().map(target).collect()
}

pub(super) struct LoadMeter {
    shared: ServerState,
    app_changes: WakeUp,
    baseline: Baseline,
    measured_at: Instant,
}

impl Task for LoadMeter {
    fn schedule(&self) -> Schedule {
        let schedule = Schedule::every("autoscaling", INTERVAL).woken_by(&self.app_changes);
        Schedule { debounce: INTERVAL, ..schedule }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.report_all())
    }
}

impl LoadMeter {
    pub(super) fn new(shared: &ServerState, app_changes: WakeUp) -> Self {
        let (baseline, measured_at) = (Baseline::default(), Instant::now());
        Self { shared: shared.clone(), app_changes, baseline, measured_at }
    }

    async fn report_all(&mut self) -> Result<Next, Error> {
        let Self { shared, baseline, measured_at, .. } = self;
        let targets = shared.core.read(targets).await?;
        if targets.is_empty() {
            *baseline = Baseline::default();
            return Ok(Next::Off);
        }
        let is_called = |target: &Target| {
            let before = baseline.traffic.get(&target.key).map_or(0, |t| t.waits);
            target.is_asleep && target.traffic.waits > before
        };
        let any_asleep = targets.iter().any(|target| target.is_asleep);
        if measured_at.elapsed() >= INTERVAL {
            let elapsed = std::mem::replace(measured_at, Instant::now()).elapsed();
            let before = std::mem::take(baseline);
            for target in targets {
                let mut load = measure(&target, &before, baseline, elapsed);
                scrape_all(shared, &target, &mut load).await;
                report(shared, target.key, load).await?;
            }
        } else {
            for target in targets.into_iter().filter(is_called) {
                report(shared, target.key, Load { is_active: true, ..Load::default() }).await?;
            }
        }
        let left = INTERVAL.saturating_sub(measured_at.elapsed());
        Ok(Next::After(if any_asleep { left.min(WAKE_INTERVAL) } else { left }))
    }
}

async fn report(shared: &ServerState, app: AppKey, load: Load) -> Result<(), ApiError> {
    if load == Load::default() {
        return Ok(());
    }
    shared.core.command(ReportLoad { app, load }).await
}

/// Rates since `before`. A pod or a route counts from its second reading on.
fn measure(target: &Target, before: &Baseline, next: &mut Baseline, elapsed: Duration) -> Load {
    let (mut load, elapsed_us) = (Load::default(), (elapsed.as_micros() as u64).max(1));
    for (claim, _, dir) in &target.pods {
        let Some(dir) = dir else { continue };
        let (Some(cpu_us), _) = cgroup::cpu_and_memory(dir) else { continue };
        let old = before.cpu_us.get(claim);
        let age = old.map_or(Duration::ZERO, |(_, age)| *age + elapsed);
        next.cpu_us.insert(claim.clone(), (cpu_us, age));
        if let Some((old_us, _)) = old.filter(|(_, age)| *age >= target.warm_up) {
            load.pods += 1;
            load.cpu_milli += cpu_us.saturating_sub(*old_us) * 1000 / elapsed_us;
            load.memory_bytes += cgroup::working_set(dir).unwrap_or(0);
        }
    }
    let now = &target.traffic;
    next.traffic.insert(target.key.clone(), now.clone());
    if let Some(old) = before.traffic.get(&target.key) {
        let responses = |traffic: &HttpTraffic| traffic.responses.iter().sum::<u64>();
        let requests = responses(now).saturating_sub(responses(old));
        load.requests_milli = requests * 1_000_000_000 / elapsed_us;
        let latency_us = now.latency_sum_us.saturating_sub(old.latency_sum_us);
        load.latency_us = latency_us.checked_div(requests).unwrap_or(0);
        load.is_active = now != old;
    }
    load
}

async fn scrape_all(shared: &ServerState, target: &Target, load: &mut Load) {
    let Some(metric) = &target.metric else { return };
    let mut scrapes = JoinSet::new();
    for (claim, pod, _) in &target.pods {
        let connect = ConnectToClaim { claim: claim.clone(), pod: pod.clone(), port: metric.port };
        let scrape = scrape(shared.clone(), connect, metric.clone());
        scrapes.spawn(tokio::time::timeout(SCRAPE_TIMEOUT, scrape));
    }
    for value in scrapes.join_all().await.into_iter().flatten().flatten() {
        load.metric_pods += 1;
        load.metric_milli = load.metric_milli.saturating_add((value * 1000.0) as u64);
    }
}

/// Through the pod's shim, so that no network policy is in the way.
async fn scrape(shared: ServerState, connect: ConnectToClaim, metric: ScaleMetric) -> Option<f64> {
    let socket = shared.core.command(connect).await.ok()?.ok()?.await.ok()?.ok()?;
    let stream = std::net::TcpStream::from(socket);
    stream.set_nonblocking(true).ok()?;
    let stream = tokio::net::TcpStream::from_std(stream).ok()?;
    let mut sender = quelea_http::handshake(stream).await.ok()?;
    let request = hyper::Request::get(&metric.path).header("host", "localhost");
    let request = request.header("connection", "close").body(client::full(Vec::new())).ok()?;
    let response = sender.send_request(request).await.ok().filter(|r| r.status().is_success())?;
    let body = quelea_http::read_body(response.into_body(), SCRAPE_BYTES_MAX).await.ok()?;
    sum_of(&String::from_utf8_lossy(&body), &metric.name)
}

/// The sum of a metric's series in Prometheus' text format.
fn sum_of(text: &str, name: &str) -> Option<f64> {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        // A label's value may hold blanks and braces, the rest of the line does not.
        let rest = if rest.starts_with('{') { rest.rsplit_once('}')?.1 } else { rest };
        let value: f64 = rest.strip_prefix([' ', '\t'])?.split_whitespace().next()?.parse().ok()?;
        value.is_finite().then_some(value)
    };
    text.lines().filter_map(value).reduce(|sum, value| sum + value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_the_sum_of_its_series() {
        let text = "# TYPE queue gauge\nqueue{name=\"a } b\"} 2 1700000000\nqueue 1.5e1\n\
                    queue_total 99\nqueue{x=\"y\"} NaN\n";
        assert_eq!((sum_of(text, "queue"), sum_of(text, "que")), (Some(17.0), None));
    }
}
