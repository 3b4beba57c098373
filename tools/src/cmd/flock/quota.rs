//! `quelea quota`: what namespaces may reserve.

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, Subcommand};
use records::Key;
use sched::NamespaceStatus;
use sched::quota::Quota;
use sched::spec::units;

use crate::cli::Format;
use crate::context::Context;
use crate::exit::missing;
use crate::output::{self, Column, column};

#[derive(Subcommand, Debug)]
pub enum QuotaAction {
    /// Set limits of a namespace; those not named stay as they are
    ///
    /// Running pods are never stopped by a lower quota. `none` removes a limit.
    ///
    /// Example: quelea quota set shop --cpu 8 --memory 16Gi --device nvidia.com/gpu=2
    Set(Limits),
    /// List namespaces with their reservations and limits
    #[command(visible_alias = "list")]
    Ls,
    /// Remove all limits of a namespace
    Rm { namespace: String },
}

#[derive(Args, Debug)]
pub struct Limits {
    namespace: String,
    /// CPUs, such as 8 or 500m
    #[arg(long, value_name = "CPUS")]
    cpu: Option<String>,
    /// Memory, such as 16Gi; every container then needs a `memory` limit
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Local volumes and containers' `disk`; every local volume then needs a `size`
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// Pods
    #[arg(long, value_name = "N")]
    pods: Option<String>,
    /// IP addresses: one for each pod and one for each app
    #[arg(long, value_name = "N")]
    addresses: Option<String>,
    /// Counted devices of one kind; may be repeated
    #[arg(long, value_name = "KIND=N")]
    device: Vec<String>,
    /// The highest `place.priority` that counts, from 0
    #[arg(long, value_name = "N")]
    priority: Option<String>,
}

fn count<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "expected a whole number, or `none`".to_owned())
}

/// Changes a limit if its flag was given.
fn change<T>(
    limit: &mut Option<T>,
    flag: &str,
    text: Option<&str>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<()> {
    match text {
        None => {}
        Some("none") => *limit = None,
        Some(text) => *limit = Some(parse(text).map_err(|why| anyhow!("--{flag} {text}: {why}"))?),
    }
    Ok(())
}

impl Limits {
    fn apply(&self, quota: &mut Quota) -> Result<()> {
        let cpus =
            |text: &str| units::cpu_milli(text).ok_or("expected CPUs, such as 8 or 500m".into());
        let size = |text: &str| match text.parse::<u64>() {
            Ok(1..) => Err(format!("name a unit, such as {text}Gi")),
            _ => units::size(text),
        };
        change(&mut quota.cpu_milli, "cpu", self.cpu.as_deref(), cpus)?;
        change(&mut quota.memory_bytes, "memory", self.memory.as_deref(), size)?;
        change(&mut quota.disk_bytes, "disk", self.disk.as_deref(), size)?;
        change(&mut quota.pods, "pods", self.pods.as_deref(), count)?;
        change(&mut quota.addresses, "addresses", self.addresses.as_deref(), count)?;
        change(&mut quota.priority, "priority", self.priority.as_deref(), count)?;
        for device in &self.device {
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
}

/// `reserved`, or `reserved / limit`.
pub(crate) fn share(reserved: u64, limit: Option<u64>, show: fn(u64) -> String) -> String {
    limit.map_or_else(|| show(reserved), |limit| format!("{} / {}", show(reserved), show(limit)))
}

pub(crate) fn devices(status: &NamespaceStatus) -> String {
    let limits = status.quota.as_ref().map(|quota| quota.devices.clone()).unwrap_or_default();
    let mut kinds = status.reserved.devices.clone();
    limits.keys().for_each(|kind| _ = kinds.entry(kind.clone()).or_default());
    let text = |(kind, n): (&String, &u64)| {
        format!("{kind} {}", share(*n, limits.get(kind).copied(), |n| n.to_string()))
    };
    let all: Vec<String> = kinds.iter().map(text).collect();
    if all.is_empty() { "-".into() } else { all.join(", ") }
}

pub(crate) fn limit(status: &NamespaceStatus, of: fn(&Quota) -> Option<u64>) -> Option<u64> {
    status.quota.as_ref().and_then(of)
}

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
    column("WAITING", |s| s.waiting.join(", ")),
];

pub(crate) async fn namespaces(context: &Context) -> Result<Vec<NamespaceStatus>> {
    Ok(context.endpoint.get(&client::routes::namespaces()).await?)
}

pub(crate) async fn run(context: &Context, format: Format, action: &QuotaAction) -> Result<()> {
    let (namespace, limits) = match action {
        QuotaAction::Ls => {
            let all = namespaces(context).await?;
            return output::list(format, &all, COLUMNS, |status| status.namespace.clone());
        }
        QuotaAction::Set(limits) => (&limits.namespace, Some(limits)),
        QuotaAction::Rm { namespace } => (namespace, None),
    };
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&namespace.len()) || !namespace.chars().all(is_name) {
        bail!("{namespace:?} is not a namespace: expected 1 to 63 of a-z, 0-9 and -");
    }
    let key = Key::Quota(namespace).to_string();
    let last = context.record(&key).await?;
    let old = last.as_ref().and_then(|last| last.body.as_deref()).map(Quota::decode).transpose()?;
    let mut new = old.clone().filter(|_| limits.is_some()).unwrap_or_default();
    limits.map_or(Ok(()), |limits| limits.apply(&mut new))?;
    let new = Some(new).filter(|quota| *quota != Quota::default());
    match (&old, &new, limits) {
        (None, None, None) => {
            return Err(missing(format!("{namespace} has no quota; see `quelea quota ls`")));
        }
        (None, None, Some(_)) => {
            bail!("name a limit, such as --cpu 8; see `quelea quota set --help`")
        }
        _ if old == new => {}
        _ => {
            let body = new.as_ref().map(Quota::encode);
            context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
        }
    }
    let mut all = namespaces(context).await?;
    all.retain(|status| status.namespace == *namespace);
    if all.iter().any(|status| new.as_ref().is_some_and(|quota| !quota.allows(&status.reserved))) {
        eprintln!(
            "{namespace} is over this quota: its pods keep running, and no further ones start"
        );
    }
    output::list(format, &all, COLUMNS, |status| status.namespace.clone())
}
