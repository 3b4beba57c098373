//! The horizontal autoscaler of one app. It runs on the app's coordinator.
//!
//! Nodes report load; the wanted count is the total load divided by the target for one replica, for
//! the target that asks for most. It rises after `UP_AFTER_US` and falls to the peak of a whole
//! `down_after` window. Nothing but the result is stored, in the rollout record.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::reason::ScaleReason;
use crate::spec::{Scale, Spec};

/// Nodes report an app's load at this interval, microseconds.
pub const REPORT_INTERVAL_US: u64 = 2_000_000;
/// A report counts for this long, microseconds: one may be lost.
const REPORT_TTL_US: u64 = 5_000_000;
/// Load has to stay high for this long, microseconds: longer than one report.
const UP_AFTER_US: u64 = 3_000_000;
/// Latency shows the effect of a change only after this long, microseconds.
const LATENCY_LAG_US: u64 = 10_000_000;
/// Load this many percent above the target adds no replica.
const TOLERANCE_PERCENT: u64 = 10;

/// One node's measurement of one app.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Ready pods that the next two fields are the sum of.
    pub pods: u32,
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// Pods that gave a value of `scale.metric`, and the sum in thousandths.
    pub metric_pods: u32,
    pub metric_milli: u64,
    /// Requests a second at this node's ingress, in thousandths.
    pub requests_milli: u64,
    /// Their mean duration, microseconds.
    pub latency_us: u64,
    /// The ingress carried bytes for the app, or holds a request until it has a replica.
    pub is_active: bool,
}

/// The app as its coordinator sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicas {
    pub(crate) current: u32,
    pub(crate) ready: u32,
    pub(crate) updating: bool,
    /// The minimum, raised by spill-over from lost sites.
    pub(crate) floor: u32,
}

/// A change of the replica count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) replicas: u32,
    pub(crate) reason: ScaleReason,
}

/// Since when another count has been wanted, and the least change wanted in that time.
#[derive(Clone, Copy, Debug)]
struct Trend {
    since_us: u64,
    replicas: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Autoscaler {
    /// By node, with the time of arrival.
    reports: BTreeMap<String, (u64, Load)>,
    trend: Option<Trend>,
    changed_us: u64,
}

impl Autoscaler {
    pub(crate) fn report(&mut self, now_us: u64, node: &str, load: Load) {
        self.reports.insert(node.to_owned(), (now_us, load));
    }

    /// The count to change to now, if any.
    pub(crate) fn decide(&mut self, now_us: u64, spec: &Spec, app: Replicas) -> Option<Decision> {
        let scale = spec.scale.as_ref()?;
        self.reports.retain(|_, (at, _)| now_us < *at + REPORT_TTL_US);
        let current = app.current;
        let (wanted, reason) = match self.wanted(now_us, spec, scale, app) {
            (count, _) if count < app.floor && app.floor > scale.min => {
                (app.floor, ScaleReason::SiteLost)
            }

            wanted => wanted,
        };
        let wanted = wanted.clamp(app.floor, scale.max);
        // The load of a version that starts or fails says nothing about fewer replicas.
        if wanted == current || (app.updating && wanted < current) {
            self.trend = None;
            return None;
        }
        let up = wanted > current;
        let trend = self.trend.filter(|trend| (trend.replicas > current) == up);
        let Trend { since_us, replicas } =
            trend.unwrap_or(Trend { since_us: now_us, replicas: wanted });
        let (replicas, wait_us) = match up {
            true if current == 0 => (wanted, 0),
            // The newest figure counts: a smaller step would only be followed by another.
            true => (wanted, UP_AFTER_US),
            false => (replicas.max(wanted), scale.down_after_ms * 1000),
        };
        self.trend = Some(Trend { since_us, replicas });
        if now_us < since_us + wait_us {
            return None;
        }
        (self.trend, self.changed_us) = (None, now_us);
        Some(Decision { replicas, reason })
    }

    fn sum(&self, of: impl Fn(&Load) -> u64) -> u64 {
        self.reports.values().map(|(_, load)| of(load)).fold(0, u64::saturating_add)
    }

    /// The count that the present load asks for, and the target that decides it.
    fn wanted(&self, now_us: u64, spec: &Spec, scale: &Scale, app: Replicas) -> (u32, ScaleReason) {
        let current = app.current;
        // Without a figure of every replica the total may be higher: it can only scale up.
        let of = |total: u64, target: u64, measured: u64| {
            let floor = if measured < u64::from(current) { current } else { 0 };
            replicas_for(total, target, current).max(floor)
        };
        let percent = |of: u64, percent: u32| of.saturating_mul(percent.into()) / 100;
        let (pods, requests) = (self.sum(|l| l.pods.into()), self.sum(|l| l.requests_milli));
        let cpu = scale
            .cpu_percent
            .map(|target| of(self.sum(|l| l.cpu_milli), percent(spec.cpu_milli(), target), pods));
        let memory = scale.memory_percent.map(|target| {
            of(self.sum(|l| l.memory_bytes), percent(spec.memory_bytes(), target), pods)
        });
        let metric = scale.metric.as_ref().map(|metric| {
            let measured = self.sum(|l| l.metric_pods.into());
            of(self.sum(|l| l.metric_milli), metric.target_milli, measured)
        });
        let rate = scale.requests_milli.map(|target| replicas_for(requests, target, current));
        let latency = scale.latency_ms.map(|target_ms| {
            if app.ready < current || now_us < self.changed_us + LATENCY_LAG_US {
                return current;
            }
            let weighted = self.sum(|l| l.latency_us.saturating_mul(l.requests_milli));
            let mean_us = weighted.checked_div(requests).unwrap_or(0);
            // Latency is not proportional to load: at most double, and one less at a time.
            let total = mean_us.saturating_mul(current.into());
            let step = replicas_for(total, target_ms * 1000, current);
            step.clamp(current.saturating_sub(1), current.saturating_mul(2))
        });
        let targets = [
            (cpu, ScaleReason::Cpu),
            (memory, ScaleReason::Memory),
            (metric, ScaleReason::Metric),
            (rate, ScaleReason::Requests),
            (latency, ScaleReason::Latency),
        ];
        let most = targets.into_iter().filter_map(|(count, name)| Some((count?, name))).max();
        let idle = requests == 0 && self.sum(|l| l.is_active.into()) == 0;
        // Without a measured target, only `spill_over` changes the count.
        match most.unwrap_or((0, ScaleReason::SitesReachable)) {
            (..=1, _) if idle && scale.min == 0 => (0, ScaleReason::Idle),
            _ if current == 0 => (1, ScaleReason::Request),
            (count, name) => (count.max(1), name),
        }
    }
}

/// Replicas that carry `total` at `target` each. A change has to be clear in either direction.
fn replicas_for(total: u64, target: u64, current: u32) -> u32 {
    let exact = u32::try_from(total.div_ceil(target.max(1))).unwrap_or(u32::MAX);
    let capacity = u128::from(target) * u128::from(current);
    let tolerated = u128::from(total) * 100 <= capacity * u128::from(100 + TOLERANCE_PERCENT);
    if exact > current && tolerated { current } else { exact }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    /// Feeds one report a second and returns the changes as (second, replicas). The site oslo is
    /// unreachable from second 20 to 50.
    fn run(
        scale: &str,
        start: u32,
        seconds: u64,
        load: impl Fn(u64, u32) -> Load,
    ) -> Vec<(u64, u32)> {
        let text = format!(
            "app = \"a\"\n[[publish]]\nhost = \"a.example.com\"\nto = 80\n[scale]\nmax = 10\n\
             down_after = \"60s\"\n{scale}\n[[container]]\nname = \"c\"\nimage = \"i\"\ncpu = 1\n"
        );
        let spec = Spec::parse(&text, "a").unwrap_or_else(|all| panic!("{}", all[0]));
        let (mut scaler, mut current, mut changes) = (Autoscaler::default(), start, Vec::new());
        for second in 100..100 + seconds {
            scaler.report(second * S, "n1", load(second - 100, current));
            let lost = (20..50).contains(&(second - 100)).then(|| "oslo".to_owned());
            let floor = spec.scale.as_ref().unwrap().floor(&lost.into_iter().collect());
            let app = Replicas { current, ready: current, updating: false, floor };
            if let Some(decision) = scaler.decide(second * S, &spec, app) {
                current = decision.replicas;
                changes.push((second - 100, current));
            }
        }
        changes
    }

    fn cpu(pods: u32, cpu_milli: u64) -> Load {
        Load { pods, cpu_milli, ..Load::default() }
    }

    #[test]
    fn scales_up_within_seconds_and_down_to_the_peak_of_the_window() {
        let load = |second, pods| match second {
            ..10 => cpu(pods, 1000),
            10..20 => cpu(pods, 4000),
            50 => cpu(pods, 1500),
            _ => cpu(pods, 400),
        };
        assert_eq!(run("cpu = \"50%\"", 2, 200, load), [(13, 8), (80, 3), (141, 1)]);
    }

    #[test]
    fn a_lost_site_raises_the_minimum_within_the_range() {
        let run = |scale: &str| run(scale, 2, 200, |_, pods| cpu(pods, 1000));
        assert_eq!(run("min = 2\nspill_over = { oslo = 3, rome = 1 }"), [(23, 5), (110, 2)]);
        assert_eq!(run("min = 2\nspill_over = { oslo = 30 }"), [(23, 10), (110, 2)]);
        assert_eq!(run("cpu = \"50%\"\nspill_over = { oslo = 1 }"), []);
    }

    #[test]
    fn noise_and_short_spikes_change_nothing() {
        let load = |second: u64, pods| {
            cpu(pods, if second % 600 < 2 { 9000 } else { 1850 + second * 7919 % 300 })
        };
        assert_eq!(run("cpu = \"50%\"", 4, 3600, load), []);
    }

    #[test]
    fn missing_measurements_never_scale_down() {
        assert_eq!(run("cpu = \"50%\"", 4, 300, |_, _| cpu(3, 10)), []);
    }

    #[test]
    fn latency_at_most_doubles_and_waits_for_the_effect() {
        let slow = |_, _| Load { requests_milli: 5000, latency_us: 900_000, ..Load::default() };
        assert_eq!(run("latency = \"100ms\"", 2, 35, slow), [(3, 4), (16, 8), (29, 10)]);
    }

    #[test]
    fn scales_to_zero_only_without_requests_and_wakes_at_once() {
        let load = |second, pods| Load { is_active: !(30..150).contains(&second), ..cpu(pods, 5) };
        assert_eq!(run("min = 0", 1, 300, load), [(90, 0), (150, 1)]);
    }
}
