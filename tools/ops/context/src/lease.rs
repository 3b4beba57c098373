//! Leases for the operations that this client carries out itself. While one is renewed, other
//! commands leave its apps alone. When its client dies, the flock raises an alert.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::routes;
use client::types::Releases;
use compact::BTreeSet;
use gossip::Record;
use records::{Key, Submission};
use releases::lease::{self, EXPIRY_MS, Lease, RENEW_MS};
use releases::{Phase, Report};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::context::{Context, split_namespace};
use crate::failure::Code;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Tells this process's leases from those of others.
static HOLDER: LazyLock<u64> =
    LazyLock::new(|| setup::host::wall_ms() << 22 | u64::from(std::process::id()));

/// An operation, as in a [`Lease`].
pub struct Operation {
    pub name: String,
    pub advice: String,
    /// Empty for an operation on nodes.
    pub apps: BTreeSet<String>,
}

impl Operation {
    /// Two of them at once would take two nodes down.
    #[must_use]
    pub fn upgrade() -> Self {
        let advice = "repeat its `quelea node upgrade --all` to continue".into();
        Self { name: "the rolling upgrade of the nodes".into(), advice, apps: BTreeSet::new() }
    }
}

/// Does `work` under a lease in each namespace of the operation's apps.
///
/// # Errors
/// Another client is at the same operation, or has one of the apps.
pub async fn hold<T>(
    context: &Context,
    operation: &Operation,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    respect(context, &operation.apps).await?;
    let mut namespaces = BTreeSet::from_iter(operation.apps.iter().map(|it| split_namespace(it).0));
    if namespaces.is_empty() {
        namespaces.insert("default");
    }
    for namespace in &namespaces {
        if let Some(other) = context.record(&lease::key(namespace, &operation.name)).await? {
            await_end(context, &other).await?;
        }
        match write(context, operation, namespace, true).await {
            // A key that manages nodes need not be one that deploys.
            Err(error) if Code::of(&error) == Code::Forbidden => return work.await,
            written => written?,
        }
    }

    let write_all = async |is_held| {
        for namespace in &namespaces {
            // The node may be the one that reboots. At worst, the lease expires.
            let _ = write(context, operation, namespace, is_held).await;
        }
    };
    let (end, mut ended) = oneshot::channel::<()>();
    let renew = async {
        while tokio::time::timeout(Duration::from_millis(RENEW_MS), &mut ended).await.is_err() {
            write_all(true).await;
        }
        write_all(false).await;
    };
    let work = async {
        let _end = end;
        work.await
    };
    tokio::join!(Box::pin(work), Box::pin(renew)).0
}

/// As [`hold`], for work that blocks its thread.
pub fn hold_blocking(
    context: Context,
    operation: &Operation,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ((grant, granted), (end, ended)) = (oneshot::channel(), oneshot::channel());
    let holder = move || {
        runtime.block_on(hold(&context, operation, async {
            let _ = grant.send(());
            ended.await?
        }))
    };
    std::thread::scope(|scope| {
        let holder = scope.spawn(holder);
        if granted.blocking_recv().is_ok() {
            let _ = end.send(work());
        }
        holder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Leaves an alert in place of a release that ends half done.
pub async fn abandon(context: &Context, release: &Report, reason: &str) -> Result<()> {
    let (operation, namespace) = (release.subject(), release.namespace());
    let advice = format!("{reason}; run its files, or go back with `quelea rollback {namespace}/`");
    context.reporter().warn(&format!("{operation} stays unfinished: {advice}"));
    let apps = release.keys.iter().filter_map(|key| Some(key.strip_prefix("s/")?.to_owned()));
    let key = lease::key(namespace, &operation);
    let lease = Lease { operation, advice, apps: apps.collect(), holder: 0, is_abandoned: true };
    store(context, &key, Some(lease)).await
}

/// For an app that has failed, before it is submitted again in its old version. Its release would
/// take that for a success.
pub async fn keep_alert(context: &Context, app: &str) -> Result<()> {
    let path = routes::releases(split_namespace(app).0);
    // An older node has no releases.
    let Releases { releases, .. } = context.endpoint.get(&path).await.unwrap_or_default();
    let is_open = |it: &&Report| matches!(it.phase, Phase::Paused | Phase::Watching);
    for release in
        releases.iter().filter(is_open).filter(|it| it.keys.contains(&format!("s/{app}")))
    {
        abandon(context, release, &format!("{app} has failed")).await?;
    }
    Ok(())
}

/// Ends the alerts that [`abandon`] has left for these apps.
pub async fn resolve(context: &Context, apps: &BTreeSet<String>) -> Result<()> {
    for namespace in BTreeSet::from_iter(apps.iter().map(|app| split_namespace(app).0)) {
        for record in context.records(&lease::prefix(namespace)).await? {
            let lease = record.body.as_deref().and_then(|body| Lease::decode(body).ok());
            if lease
                .is_some_and(|it| it.is_abandoned && it.apps.iter().any(|app| apps.contains(app)))
            {
                store(context, &record.key, None).await?;
            }
        }
    }
    Ok(())
}

async fn write(context: &Context, of: &Operation, namespace: &str, is_held: bool) -> Result<()> {
    let apps = of.apps.iter().filter(|app| split_namespace(app).0 == namespace).cloned().collect();
    let (operation, advice) = (of.name.clone(), of.advice.clone());
    let lease = Lease { operation, advice, apps, holder: *HOLDER, is_abandoned: false };
    store(context, &lease::key(namespace, &of.name), is_held.then_some(lease)).await
}

async fn store(context: &Context, key: &str, lease: Option<Lease>) -> Result<()> {
    let last = context.record(key).await?;
    let record = context.operator()?.record(key, last.as_ref(), lease.map(|it| it.encode()));
    context.submit_unconfirmed(&record).await
}

fn foreign(record: &Record) -> Option<Lease> {
    Lease::decode(record.body.as_deref()?)
        .ok()
        .filter(|it| it.holder != *HOLDER && !it.is_abandoned)
}

/// Fails if another client is at work on one of these apps. The lease of one that has died ends
/// when none of its other apps is left stopped.
pub async fn respect(context: &Context, apps: &BTreeSet<String>) -> Result<()> {
    for namespace in BTreeSet::from_iter(apps.iter().map(|app| split_namespace(app).0)) {
        for record in context.records(&lease::prefix(namespace)).await? {
            let leased = BTreeSet::from_iter(foreign(&record).into_iter().flat_map(|it| it.apps));
            if leased.iter().all(|app| !apps.contains(app)) {
                continue;
            }
            await_end(context, &record).await?;
            let mut is_needed = false;
            for (namespace, app) in leased.difference(apps).map(|app| split_namespace(app)) {
                let body = context.record(&Key::App(namespace, app).to_string()).await?;
                let app = body.and_then(|it| Submission::from_body(&it.body?).ok());
                is_needed |= app.is_some_and(|app| app.stopped);
            }
            if !is_needed {
                let deletion = context.operator()?.record(&record.key, Some(&record), None);
                // Its holder or another command may have been quicker.
                let _ = context.submit_unconfirmed(&deletion).await;
            }
        }
    }
    Ok(())
}

/// Waits until a lease is given up or has expired, and fails if it is renewed.
async fn await_end(context: &Context, seen: &Record) -> Result<()> {
    let Some(lease) = foreign(seen) else { return Ok(()) };
    // With a clock that is ahead, one renewal must still be noticed.
    let age_ms = setup::host::wall_ms().saturating_sub(seen.at_ms);
    let left_ms = EXPIRY_MS.saturating_sub(age_ms).max(RENEW_MS + RENEW_MS / 2);
    let deadline = Instant::now() + Duration::from_millis(left_ms);
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        match context.record(&seen.key).await?.filter(|now| !now.is_tombstone()) {
            None => break,
            Some(now) if now.hash == seen.hash => {}
            Some(now) => bail!(
                "{} by {} is under way; nothing was submitted. Repeat the command when that has ended",
                lease.operation,
                now.writer
            ),
        }
    }
    Ok(())
}
