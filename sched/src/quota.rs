//! Namespace quotas: what a namespace may reserve, and what its specs count for.

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

use crate::record::{BODY_MAX, ClaimRecord};
use crate::spec::units::{show_cpu, show_size};
use crate::spec::{Spec, VolumeKind};
use crate::tags::tagged;

pub(crate) mod ledger;

tagged! {
    /// The body of `q/<namespace>`. `None` is no limit.
    pub struct Quota("quota", max BODY_MAX) {
        1 => cpu_milli: Option<u64>,
        2 => memory_bytes: Option<u64>,
        /// See [`crate::DiskAccount`].
        3 => disk_bytes: Option<u64>,
        4 => pods: Option<u64>,
        /// One for each pod and one for each app.
        5 => addresses: Option<u64>,
        /// By kind, such as `nvidia.com/gpu`.
        6 => devices: BTreeMap<String, u64>,
        /// A higher `place.priority` counts as this.
        7 => priority: Option<u16>,
        _ => unknown,
    }
}

/// What counts against a [`Quota`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub pods: u64,
    pub addresses: u64,
    pub devices: BTreeMap<String, u64>,
}

impl Usage {
    /// One pod of a spec.
    pub(crate) fn of_pod(spec: &Spec) -> Self {
        let containers = spec.containers.peek();
        let layers = containers.iter().filter_map(|c| c.disk_bytes);
        Self {
            cpu_milli: spec.cpu_milli(),
            memory_bytes: spec.memory_bytes(),
            disk_bytes: layers.fold(spec.volume_bytes(), u64::saturating_add),
            pods: 1,
            addresses: 1,
            devices: spec.devices().into_iter().map(|(kind, n)| (kind, n.into())).collect(),
        }
    }

    /// A pod whose spec is no longer known.
    fn of_claim(claim: &ClaimRecord) -> Self {
        let devices = claim.device_counts.iter().map(|(kind, n)| (kind.clone(), (*n).into()));
        let (cpu_milli, memory_bytes) = (claim.cpu_milli, claim.memory_bytes);
        let devices = devices.collect();
        Self { cpu_milli, memory_bytes, disk_bytes: 0, pods: 1, addresses: 1, devices }
    }

    /// An app of so many pods, with its own address.
    pub(crate) fn of_app(spec: &Spec, pods: u32) -> Self {
        let mut usage = Self::default();
        usage.add(&Self::of_pod(spec), pods);
        usage.addresses += u64::from(pods > 0);
        usage
    }

    pub(crate) fn add(&mut self, other: &Self, times: u32) {
        self.combine(other, |a, b| a.saturating_add(b.saturating_mul(times.into())));
    }

    fn subtract(&mut self, other: &Self) {
        self.combine(other, u64::saturating_sub);
    }

    fn at_least(&mut self, other: &Self) {
        self.combine(other, u64::max);
    }

    fn combine(&mut self, other: &Self, with: impl Fn(u64, u64) -> u64) {
        self.cpu_milli = with(self.cpu_milli, other.cpu_milli);
        self.memory_bytes = with(self.memory_bytes, other.memory_bytes);
        self.disk_bytes = with(self.disk_bytes, other.disk_bytes);
        self.pods = with(self.pods, other.pods);
        self.addresses = with(self.addresses, other.addresses);
        for (kind, count) in &other.devices {
            let own = self.devices.entry(kind.clone()).or_default();
            *own = with(*own, *count);
        }
    }
}

/// One limited resource.
struct Line<'a> {
    name: &'a str,
    limit: u64,
    amount: u64,
    show: fn(u64) -> String,
}

impl Quota {
    fn lines<'a>(&'a self, usage: &'a Usage) -> impl Iterator<Item = Line<'a>> {
        let count: fn(u64) -> String = |n| n.to_string();
        let cpu: fn(u64) -> String = show_cpu;
        let fixed = [
            ("cpu", self.cpu_milli, usage.cpu_milli, cpu),
            ("memory", self.memory_bytes, usage.memory_bytes, show_size),
            ("disk", self.disk_bytes, usage.disk_bytes, show_size),
            ("pods", self.pods, usage.pods, count),
            ("addresses", self.addresses, usage.addresses, count),
        ];
        let devices = self.devices.iter().map(move |(kind, limit)| {
            (kind.as_str(), Some(*limit), usage.devices.get(kind).copied().unwrap_or(0), count)
        });
        let lines = fixed.into_iter().chain(devices);
        lines.filter_map(|(name, limit, amount, show)| {
            Some(Line { name, limit: limit?, amount, show })
        })
    }

    /// Whether this usage is within every limit.
    #[must_use]
    pub fn allows(&self, usage: &Usage) -> bool {
        self.lines(usage).all(|line| line.amount <= line.limit)
    }

    /// Whether `all` is over a limit to which `part` of it contributes.
    fn is_exceeded_by(&self, all: &Usage, part: &Usage) -> bool {
        let mut lines = self.lines(all).zip(self.lines(part));
        lines.any(|(all, part)| all.amount > all.limit && part.amount > 0)
    }

    /// The first resource of which `need` does not fit beside `others`, in words.
    fn shortfall(&self, others: &Usage, need: &Usage) -> Option<String> {
        let mut lines = self.lines(others).zip(self.lines(need));
        let short = |(others, need): &(Line<'_>, Line<'_>)| {
            need.amount > need.limit.saturating_sub(others.amount)
        };
        let (others, Line { name, limit, amount, show }) = lines.find(short)?;
        let (amount, taken, limit) = (show(amount), show(others.amount), show(limit));
        Some(format!("the app needs {name} {amount}, and other apps have {taken} of {limit}"))
    }

    /// A limit that the spec has to state: without it a pod could use any amount.
    fn missing_limit(&self, spec: &Spec) -> Option<String> {
        let containers = spec.containers.peek();
        let unlimited = containers.iter().find(|c| c.memory_bytes.is_none());
        let unsized_volume =
            spec.volumes.iter().find(|v| v.kind == VolumeKind::Local && v.size_bytes == 0);
        match (self.memory_bytes.and(unlimited), self.disk_bytes.and(unsized_volume)) {
            (Some(container), _) => Some(format!("container {} needs `memory`", container.name)),
            (_, Some(volume)) => Some(format!("volume {} needs a `size`", volume.name)),
            _ => None,
        }
    }
}
