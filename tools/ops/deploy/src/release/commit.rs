//! Hands a release to the flock, follows it, and deletes it when it is over.

use ops_context::failure::is_connection_lost;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use client::types::Releases;
use client::{Error, ErrorCode, routes};
use compact::BTreeSet;
use gossip::Record;
use records::Key;
use releases::{Phase, Report, Script, Stage, commit};
use tokio::time::sleep;

use super::local::LocalRun;
use super::stage::StagedRelease;
use crate::app::deleters;
use ops_context::context::Context;
use ops_context::lease;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a release is followed through a lost connection, at least.
const FAILOVER_TIME: Duration = Duration::from_secs(10);
/// How long a second node gets to start a release.
const START_TIME: Duration = Duration::from_secs(2);
/// An id is ahead of the clock by less than this, unless another operator's clock is.
const AHEAD_MS_MAX: u64 = 300;

/// The releases of some namespaces.
pub(super) async fn list(context: &Context, namespaces: &BTreeSet<&str>) -> Result<Releases> {
    let mut all = Releases::default();
    for namespace in namespaces {
        let own = match context.endpoint.get::<Releases>(&routes::releases(namespace)).await {
            Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => break,
            own => own?,
        };
        all.supported = own.supported;
        all.releases.extend(own.releases);
    }
    Ok(all)
}

/// Waits until none of the releases that matter is between two steps, and returns all.
pub async fn await_turn(
    context: &Context,
    namespaces: &BTreeSet<&str>,
    matters: impl Fn(&Report) -> bool,
    timeout: Duration,
) -> Result<Releases> {
    let (deadline, mut is_told) = (Instant::now() + timeout, false);
    loop {
        let all = list(context, namespaces).await?;
        let busy =
            all.releases.iter().find(|it| it.phase.is_busy() && !it.is_overdue && matters(it));
        let Some(busy) = busy.filter(|_| Instant::now() < deadline) else { return Ok(all) };
        if !std::mem::replace(&mut is_told, true) {
            context.note(format!("waiting for the remaining steps of {}", busy.subject()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Deletes a commit, and with it the staged records.
async fn delete(context: &Context, report: &Report) -> Result<()> {
    let stored = context.record(&report.key).await?.filter(|record| record.rev == report.id);
    let Some(stored) = stored else { return Ok(()) };
    context.submit_unconfirmed(&context.operator()?.record(&report.key, Some(&stored), None)).await
}

/// Ends the release with this commit, whose records are about to become void with their key.
pub async fn abandon(context: &Context, commit: &Record) -> Result<()> {
    let namespaces = commit::parse(&commit.key).map(|(namespace, _)| namespace);
    let all = list(context, &namespaces.into_iter().collect()).await?.releases;
    for report in all.iter().filter(|it| *it.key == *commit.key && !it.phase.is_over()) {
        lease::abandon(context, report, &format!("its key {} has lost its rights", commit.writer))
            .await?;
    }
    context.submit(&context.operator()?.record(&commit.key, Some(commit), None)).await.map(drop)
}

/// Stores the context's person for the apps that a release deletes.
async fn name_deleter(context: &Context, script: &Script) -> Result<()> {
    let writes = script.forward.iter().chain(&script.confirm).flat_map(|step| &step.writes);
    let records = writes.filter(|_| context.person.is_some()).flat_map(releases::Write::decode);
    let deletion = |record: Record| match Key::parse(&record.key)? {
        Key::App(namespace, _) if record.is_tombstone() => Some((namespace.into(), record.at_ms)),
        _ => None,
    };
    for (namespace, at_ms) in BTreeSet::<(String, u64)>::from_iter(records.filter_map(deletion)) {
        deleters::record(context, &namespace, at_ms).await?;
    }
    Ok(())
}

/// A release under way.
pub(super) struct Run {
    pub(super) script: Script,
    /// As last seen.
    pub(super) report: Report,
    /// Set if this client has to take the steps.
    local: Option<LocalRun>,
}

impl Run {
    /// From its last write on, the release needs no client, unless it [is local](Self::is_local).
    pub(super) async fn commit(
        context: &Context,
        staged: StagedRelease,
        known: &Releases,
    ) -> Result<Self> {
        let StagedRelease { key, script } = staged;
        name_deleter(context, &script).await?;
        // The next command takes its revisions from the clock.
        let ahead_ms = (Stage::Confirm.rev(script.id) + 1).saturating_sub(setup::host::wall_ms());
        sleep(Duration::from_millis(ahead_ms.min(AHEAD_MS_MAX))).await;

        let secret = ring::rand::generate(&ring::rand::SystemRandom::new());
        let secret = secret.map_err(|_| anyhow!("the system has no random numbers"))?.expose();
        let bodies = known.supported.then(|| commit::seal(&key, &script, secret)).flatten();
        let local = bodies.is_none().then(LocalRun::new);
        context.prepare_failover().await;
        if let Some(bodies) = bodies {
            let operator = context.operator()?;
            let sign =
                |(key, body): (String, _)| operator.record_at(script.id, &key, None, Some(body));
            context.submit_all(&Vec::from_iter(bodies.into_iter().map(sign))).await?;
        } else {
            for earlier in known.releases.iter().filter(|it| script.follows.contains(&it.id)) {
                delete(context, earlier).await?;
            }
        }
        let report = Report {
            key,
            id: script.id,
            revision: script.revision,
            last_good: script.last_good,
            ..Report::default()
        };
        Ok(Self { script, report, local })
    }

    pub(super) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    /// Follows it while its phase `goes_on`, for at most this time, through any node.
    pub(super) async fn follow(
        &mut self,
        context: &Context,
        goes_on: impl Fn(Phase) -> bool,
        time: Duration,
    ) -> Result<()> {
        let began = Instant::now();
        loop {
            match self.poll(&context.after_failover()).await {
                Err(error) if is_connection_lost(&error) => {
                    context.fail_over(began + time.max(FAILOVER_TIME)).await?;
                    continue;
                }
                polled => polled?,
            }
            if !goes_on(self.report.phase) || began.elapsed() >= time {
                return Ok(());
            }
            sleep(POLL_INTERVAL.min(began.elapsed())).await;
        }
    }

    /// Starts it if no second node does. The commit has then warned that only one node has it.
    pub(super) async fn ensure_start(&mut self, context: &Context) -> Result<()> {
        if self.is_local() {
            return Ok(());
        }
        self.follow(context, Phase::is_busy, START_TIME).await?;
        let marker = self.script.start_marker.iter().filter(|_| self.report.phase.is_busy());
        for record in marker.flat_map(releases::Write::decode) {
            // It is refused as stale if the release has moved on.
            let _ = context.after_failover().submit_unconfirmed(&record).await;
        }
        Ok(())
    }

    async fn poll(&mut self, context: &Context) -> Result<()> {
        if let Some(local) = &mut self.local {
            (self.report.phase, self.report.reason) = local.advance(context, &self.script).await?;
            return Ok(());
        }
        let Report { key, id, .. } = self.report.clone();
        let all = list(context, &[self.report.namespace()].into()).await?.releases;
        if let Some(own) = all.into_iter().find(|it| it.key == key && it.id == id) {
            self.report = own;
        } else if context.record(&key).await?.is_some_and(|record| record.rev > id) {
            // Another client has deleted it. The apps tell whether that one has replaced them.
            self.report.phase = Phase::Superseded;
        }
        Ok(())
    }

    /// Deletes the releases that are of no more use. One that has failed stays until another
    /// follows it, so that a stolen node cannot bring back a part of it.
    pub(super) async fn clean_up(&self, context: &Context) -> Result<()> {
        let mut all = list(context, &[self.report.namespace()].into()).await?.releases;
        all.sort_by_key(|report| report.id);
        let mut needed = BTreeSet::new();
        for report in &all {
            // A loser has to know its winner.
            let is_spent = report.phase == Phase::Complete
                && report.keys.iter().all(|key| !needed.contains(key));
            if is_spent || self.script.follows.contains(&report.id) {
                delete(context, report).await?;
            } else {
                needed.extend(&report.keys);
            }
        }
        Ok(())
    }
}
