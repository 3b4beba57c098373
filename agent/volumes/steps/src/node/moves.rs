//! The move of a group of volumes: those that apps connect, or the local volumes of one replica.
//! The sending node copies the files while the pods run, and the remainder after they have stopped.

use std::fmt::Display;
use std::time::Duration;

use events::Event;
use sched::Owner;
use sched::spec::units::show_size;
use storage::volumes::slots::MovePlan;

use crate::Clock;

/// The most passes over the files while the pods run.
const LIVE_PASSES_MAX: u32 = 5;
/// After a pass shorter than this, the pods are stopped for the last one.
const SHORT_PASS: Duration = Duration::from_secs(2);
/// The interval at which a move asks the disruption gate.
const GATE_INTERVAL: Duration = Duration::from_millis(100);
/// While it waits there, it sends the changed files this often, so that the last pass stays short.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(15);
/// How long the handover is retried here; after that the node repeats it periodically.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(20);
const NOTIFY_INTERVAL: Duration = Duration::from_millis(200);

/// The progress of one owner of a move.
pub struct Member<S> {
    pub owner: Owner,
    /// Its epoch on the target.
    pub epoch: u64,
    pub sender: S,
    sent_bytes: u64,
}

/// The sending node. A move is named by its first owner.
pub trait Source: Clock {
    type Error: Display;
    /// The way to the receiving node.
    type Target;
    /// Remembers what earlier passes have sent.
    type Sender: Default;

    /// Whether the error means that this agent is ending.
    fn is_stopping(error: &Self::Error) -> bool;
    async fn begin(&self, first: &Owner, to: &str)
    -> Result<(MovePlan, Self::Target), Self::Error>;
    async fn report(&self, first: &Owner, progress: String);
    async fn used_bytes(&self, owner: &Owner) -> Result<u64, Self::Error>;
    /// Has the target prepare for the files, if it has room for `bytes`.
    async fn announce(
        &self,
        target: &Self::Target,
        member: &Member<Self::Sender>,
        bytes: u64,
    ) -> Result<(), Self::Error>;
    /// Sends what has changed, and returns its size. After the last pass the files are durable.
    async fn send(
        &self,
        target: &Self::Target,
        member: &mut Member<Self::Sender>,
        is_last: bool,
    ) -> Result<u64, Self::Error>;
    /// Asks the disruption gate, and returns [`permit`](storage::volumes::slots::Slots::permit).
    async fn permit(&self, first: &Owner) -> Result<Option<String>, Self::Error>;
    /// Lets no more pods start on the group, and returns when all have stopped.
    async fn stop_pods(&self, first: &Owner) -> Result<(), Self::Error>;
    /// Calls [`storage::volumes::mark::hand_over`].
    async fn mark_moved(
        &self,
        owner: &Owner,
        target: (&str, u64),
        moved_with: Vec<(u64, u64)>,
    ) -> Result<(), Self::Error>;
    /// Tells the flock that an owner's mark names the target.
    async fn handed_over(&self, owner: &Owner, plan: &MovePlan) -> Result<(), Self::Error>;
    /// Tells a node that it owns the files. Returns false if it does not have them.
    async fn notify(&self, owner: &Owner, to: &str, epoch: u64) -> Result<bool, Self::Error>;
}

/// Moves the group of `first`, and returns an event for each member. The caller then ends the move,
/// also after an error.
pub async fn move_group<N: Source>(
    node: &N,
    first: &Owner,
    to: &str,
) -> Result<Vec<(Owner, Event)>, N::Error> {
    let (plan, target) = node.begin(first, to).await?;
    let (to, mut members, mut bytes) = (plan.to.as_str(), Vec::new(), 0);
    for (owner, epoch) in plan.owners.iter().cloned() {
        bytes += node.used_bytes(&owner).await?;
        members.push(Member { owner, epoch, sender: N::Sender::default(), sent_bytes: 0 });
    }
    for member in &members {
        // Nothing is sent yet, so the receiver needs room for all of them.
        node.announce(&target, member, bytes).await?;
    }
    let (pods, run, them) = match members.iter().any(|member| member.owner.is_named()) {
        true => ("pods", "run", "them"),
        false => ("pod", "runs", "it"),
    };
    for turn in 1..=LIVE_PASSES_MAX {
        let began = node.now();
        let progress = match turn {
            1 => format!("copying {} to {to} while the {pods} {run}", show_size(bytes)),
            _ => format!("copying changed files to {to} (pass {turn})"),
        };
        node.report(first, progress).await;
        pass(node, &target, &mut members, false).await?;
        failpoint::hit("files-copied");
        if node.now() - began < SHORT_PASS {
            break;
        }
    }
    await_permit(node, first, &target, &mut members).await?;
    node.report(first, format!("stopping the {pods} to move {them} to {to}")).await;
    node.stop_pods(first).await?;
    let stopped = node.now();
    failpoint::hit("files-still");
    pass(node, &target, &mut members, true).await?;
    failpoint::hit("files-arrived");
    // If one of these fails, the node later moves the rest after those that have gone.
    for (owner, epoch) in &plan.owners {
        node.mark_moved(owner, (to, *epoch), plan.moved_with(owner)).await?;
        failpoint::hit("files-handed");
        node.handed_over(owner, &plan).await?;
    }
    // From here on the receiver owns the volumes, whether it has been notified or not.
    let handover_error = notify_all(node, &plan).await;
    let downtime_ms = u64::try_from((node.now() - stopped).as_millis()).unwrap_or(u64::MAX);
    let event = |Member { owner, sent_bytes: bytes, .. }: Member<N::Sender>| {
        let (pod, to, handover_error) = (owner.to_string(), to.into(), handover_error.clone());
        (owner, Event::VolumeMoved { pod, to, bytes, downtime_ms, handover_error })
    };
    Ok(members.into_iter().map(event).collect())
}

/// Waits until the apps can spare the group's pods.
async fn await_permit<N: Source>(
    node: &N,
    first: &Owner,
    target: &N::Target,
    members: &mut [Member<N::Sender>],
) -> Result<(), N::Error> {
    let (mut passed, mut reported) = (node.now(), String::new());
    while let Some(reason) = node.permit(first).await? {
        if !reason.is_empty() && reason != reported {
            node.report(first, format!("waiting: {reason}")).await;
            reported = reason;
        }
        node.sleep(GATE_INTERVAL).await;
        if node.now() - passed >= CATCH_UP_INTERVAL {
            pass(node, target, members, false).await?;
            passed = node.now();
        }
    }
    Ok(())
}

async fn pass<N: Source>(
    node: &N,
    target: &N::Target,
    members: &mut [Member<N::Sender>],
    is_last: bool,
) -> Result<(), N::Error> {
    for member in members {
        let bytes = node.send(target, member, is_last).await?;
        member.sent_bytes += bytes;
    }
    Ok(())
}

/// Returns the first failure. The node repeats the notifications that are left.
async fn notify_all(node: &impl Source, MovePlan { to, owners }: &MovePlan) -> Option<String> {
    for (owner, epoch) in owners {
        match notify(node, owner, to, *epoch).await {
            Ok(true) => {}
            Ok(false) => {
                return Some(format!("node {to} reports the volumes missing; check its disk"));
            }
            Err(error) => return Some(error.to_string()),
        }
    }
    None
}

/// [`Source::notify`], with retries.
pub async fn notify<N: Source>(
    node: &N,
    owner: &Owner,
    to: &str,
    epoch: u64,
) -> Result<bool, N::Error> {
    let deadline = node.now() + NOTIFY_TIMEOUT;
    loop {
        match node.notify(owner, to, epoch).await {
            Err(error) if !N::is_stopping(&error) && node.now() < deadline => {
                node.sleep(NOTIFY_INTERVAL).await;
            }
            result => return result,
        }
    }
}
