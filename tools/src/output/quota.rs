//! Formats what a namespace has reserved, beside its limits.

use sched::NamespaceStatus;
use sched::quota::Quota;

/// `reserved`, or `reserved / limit`.
pub fn share(reserved: u64, limit: Option<u64>, show: fn(u64) -> String) -> String {
    limit.map_or_else(|| show(reserved), |limit| format!("{} / {}", show(reserved), show(limit)))
}

/// The devices by kind, each as [`share`] formats it.
pub fn devices(status: &NamespaceStatus) -> String {
    let limits = status.quota.as_ref().map(|quota| quota.devices.clone()).unwrap_or_default();
    let mut kinds = status.reserved.devices.clone();
    limits.keys().for_each(|kind| _ = kinds.entry(kind.clone()).or_default());
    let text = |(kind, n): (&String, &u64)| {
        format!("{kind} {}", share(*n, limits.get(kind).copied(), |n| n.to_string()))
    };
    let all: Vec<String> = kinds.iter().map(text).collect();
    if all.is_empty() { "-".into() } else { all.join(", ") }
}

/// One limit of the namespace, if it is set.
pub fn limit(status: &NamespaceStatus, of: fn(&Quota) -> Option<u64>) -> Option<u64> {
    status.quota.as_ref().and_then(of)
}
