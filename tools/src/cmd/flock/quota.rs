//! `quelea flock quota`.

use anyhow::{Context as _, Result, anyhow};
use sched::NamespaceStatus;
use sched::quota::Quota;
use sched::spec::units;

use crate::cli::{Limits, QuotaAction};
use crate::ops::context::Context;
use crate::ops::flock::quota;
use crate::output::quota::{devices, limit, share};
use crate::output::{self, Column, Format, column};

const COLUMNS: &[Column<NamespaceStatus>] = &[
    column("NAMESPACE", |s| s.namespace.clone()),
    column("CPU", |s| share(s.reserved.cpu_milli, limit(s, |q| q.cpu_milli), units::show_cpu)),
    column("MEMORY", |s| {
        share(s.reserved.memory_bytes, limit(s, |q| q.memory_bytes), output::bytes)
    }),
    column("DISK", |s| share(s.reserved.disk_bytes, limit(s, |q| q.disk_bytes), output::bytes)),
    column("PODS", |s| share(s.reserved.pods, limit(s, |q| q.pods), |n| n.to_string())),
    column("ADDRESSES", |s| {
        share(s.reserved.addresses, limit(s, |q| q.addresses), |n| n.to_string())
    }),
    column("DEVICES", devices),
    column("PRIORITY", |s| {
        limit(s, |q| q.priority.map(u64::from)).map_or("-".into(), |most| format!("≤ {most}"))
    }),
    output::wide("RETAINED", |s| output::bytes(s.retained_bytes)),
    column("WAITING", |s| s.waiting.join(", ")),
];

pub(crate) async fn run(context: &Context, format: Format, action: &QuotaAction) -> Result<()> {
    let namespaces = match action {
        QuotaAction::Ls => quota::namespaces(context).await?,
        QuotaAction::Set(limits) => {
            quota::set(context, &limits.namespace, |quota| apply(limits, quota)).await?
        }
        QuotaAction::Rm { namespace } => quota::remove(context, namespace).await?,
    };
    output::list(format, &namespaces, COLUMNS, |status| status.namespace.clone())
}

fn count<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().ok().context("expected a whole number, or `none`")
}

/// Changes a limit if its flag was given.
fn change<T>(
    limit: &mut Option<T>,
    flag: &str,
    text: Option<&str>,
    parse: impl Fn(&str) -> Result<T>,
) -> Result<()> {
    match text {
        None => {}
        Some("none") => *limit = None,
        Some(text) => *limit = Some(parse(text).map_err(|why| anyhow!("--{flag} {text}: {why}"))?),
    }
    Ok(())
}

fn apply(limits: &Limits, quota: &mut Quota) -> Result<()> {
    let cpus = |text: &str| units::cpu_milli(text).context("expected CPUs, such as 8 or 500m");
    let size = |text: &str| match text.parse::<u64>() {
        Ok(1..) => Err(anyhow!("the size needs a unit, such as {text}Gi")),
        _ => Ok(units::size(text)?),
    };
    change(&mut quota.cpu_milli, "cpu", limits.cpu.as_deref(), cpus)?;
    change(&mut quota.memory_bytes, "memory", limits.memory.as_deref(), size)?;
    change(&mut quota.disk_bytes, "disk", limits.disk.as_deref(), size)?;
    change(&mut quota.pods, "pods", limits.pods.as_deref(), count)?;
    change(&mut quota.addresses, "addresses", limits.addresses.as_deref(), count)?;
    change(&mut quota.priority, "priority", limits.priority.as_deref(), count)?;
    for device in &limits.device {
        let pair = device.split_once('=').filter(|(kind, _)| kind.contains('/'));
        let (kind, text) = pair.with_context(|| {
            format!("--device {device}: expected KIND=N, such as nvidia.com/gpu=2")
        })?;
        let mut limit = quota.devices.remove(kind);
        change(&mut limit, "device", Some(text), count)?;
        quota.devices.extend(limit.map(|limit| (kind.to_owned(), limit)));
    }
    Ok(())
}
