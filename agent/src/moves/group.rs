//! The move of a group of volumes: those that apps connect, or the local volumes of one replica.

use std::time::{Duration, Instant};

use client::{Endpoint, empty, routes};
use events::Event;
use hyper::Method;
use sched::spec::units::show_size;
use setup::host;
use storage::volumes::mark::{self, Places, Real};
use storage::volumes::send::Sender;
use storage::volumes::slots::MovePlan;
use storage::volumes::{self, Owner};

use super::{Mover, at, millis, path, read_mark, stopping};
use crate::node::command::{BeginMove, HandOver, MoveProgress, StopForMove};
use crate::node::{Cluster, MoveTarget, TransferError};

/// The most passes over the files while the pods run.
const LIVE_PASSES_MAX: u32 = 5;
/// After a pass shorter than this, the pods are stopped for the last one.
const SHORT_PASS: Duration = Duration::from_secs(2);
/// How long the hand-over is retried here; after that the node repeats it periodically.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(20);
const NOTIFY_INTERVAL: Duration = Duration::from_millis(200);

/// The progress of one owner of a move.
struct Member {
    owner: Owner,
    /// Its epoch on the target.
    epoch: u64,
    places: Places,
    sender: Sender,
    sent_bytes: u64,
}

impl Mover {
    /// Moves the group of `owner`, and returns an event for each member.
    pub(super) async fn move_to(
        &self,
        owner: &Owner,
        to: String,
    ) -> Result<Vec<(Owner, Event)>, TransferError> {
        let begun = self.core.command(BeginMove { owner: owner.clone(), to }).await;
        let MoveTarget { plan, api } = begun.map_err(stopping)??;
        let (to, receiver) = (plan.to.as_str(), self.endpoint(&plan.to, api));
        let (mut members, bytes) = self.announce(&plan, &receiver).await?;
        let (pods, run, them) = match members.iter().any(|member| member.owner.is_named()) {
            true => ("pods", "run", "them"),
            false => ("pod", "runs", "it"),
        };
        for turn in 1..=LIVE_PASSES_MAX {
            let began = Instant::now();
            let progress = match turn {
                1 => format!("copying {} to {to} while the {pods} {run}", show_size(bytes)),
                _ => format!("copying changed files to {to} (pass {turn})"),
            };
            self.report(owner, progress).await;
            self.pass_all(&mut members, (&receiver, to), false).await?;
            failpoint::hit("files-copied");
            if began.elapsed() < SHORT_PASS {
                break;
            }
        }
        self.report(owner, format!("stopping the {pods} to move {them} to {to}")).await;
        let ended = self.core.command(StopForMove { owner: owner.clone() }).await;
        ended.map_err(stopping)??.await.map_err(|_| TransferError::Cancelled)?;
        let still = Instant::now();
        failpoint::hit("files-still");
        self.pass_all(&mut members, (&receiver, to), true).await?;
        failpoint::hit("files-arrived");
        for member in &members {
            self.hand_over(member, &plan).await?;
        }
        // From here on the receiver owns the volumes, whether it has been notified or not.
        let handover_error = self.notify_all(&members, to).await;
        let downtime_ms = millis(still.elapsed());
        let event = |Member { owner, sent_bytes: bytes, .. }| {
            let (pod, to, handover_error) = (owner.to_string(), to.into(), handover_error.clone());
            (owner, Event::VolumeMoved { pod, to, bytes, downtime_ms, handover_error })
        };
        Ok(members.into_iter().map(event).collect())
    }

    /// Has the receiver prepare for every member. Also returns their total size.
    async fn announce(
        &self,
        plan: &MovePlan,
        receiver: &Endpoint,
    ) -> Result<(Vec<Member>, u64), TransferError> {
        let (mut members, mut bytes) = (Vec::new(), 0);
        for (owner, epoch) in plan.owners.iter().cloned() {
            let places = Places::of(&self.state, &owner);
            let home = places.home();
            bytes += tokio::task::spawn_blocking(move || volumes::disk_usage(&home)).await?.bytes;
            members.push(Member { owner, epoch, places, sender: Sender::default(), sent_bytes: 0 });
        }
        for Member { owner, epoch, places, .. } in &members {
            // Nothing is sent yet, so the receiver needs room for all of them.
            let expect = format!("{}&bytes={bytes}", path(owner, routes::expect_files, *epoch));
            receiver.post::<()>(&expect, &read_mark(owner, &places.home())?.history).await?;
        }
        Ok((members, bytes))
    }

    async fn pass_all(
        &self,
        members: &mut [Member],
        (receiver, to): (&Endpoint, &str),
        still: bool,
    ) -> Result<(), TransferError> {
        for member in members {
            let (home, sender) = (member.places.home(), std::mem::take(&mut member.sender));
            let target = (receiver, to, member.epoch);
            let (sender, passed) = self.pass(&member.owner, home, target, sender, still).await?;
            member.sender = sender;
            member.sent_bytes += passed.bytes;
        }
        Ok(())
    }

    /// Gives up one member. If a later one fails, the node moves the rest after it.
    async fn hand_over(&self, member: &Member, plan: &MovePlan) -> Result<(), TransferError> {
        let Member { owner, epoch, places, .. } = member;
        let (target, others) = ((plan.to.as_str(), *epoch), plan.moved_with(owner));
        let handed = mark::hand_over(&Real, places, target, others, host::wall_ms());
        handed.map_err(at(&places.home()))?;
        failpoint::hit("files-handed");
        let handed = HandOver { owner: owner.clone(), plan: plan.clone() };
        self.core.command(handed).await.map_err(stopping)
    }

    /// Returns the first failure. The node repeats the notifications that are left.
    async fn notify_all(&self, members: &[Member], to: &str) -> Option<String> {
        for member in members {
            match self.notify_owner(&member.owner, to, member.epoch).await {
                Ok(true) => {}
                Ok(false) => {
                    return Some(format!("node {to} reports the volumes missing; check its disk"));
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    }

    async fn report(&self, owner: &Owner, progress: String) {
        let _ = self.core.command(MoveProgress { owner: owner.clone(), progress }).await;
    }

    /// Notifies the receiver that it owns the volumes, with retries. Returns false if it does not
    /// have them.
    pub(super) async fn notify_owner(
        &self,
        owner: &Owner,
        to: &str,
        epoch: u64,
    ) -> Result<bool, TransferError> {
        let began = Instant::now();
        loop {
            let name = to.to_owned();
            let api = self.core.read(move |cluster: &Cluster| cluster.api_of(&name)).await;
            let notified = match api {
                Ok(Ok(api)) => {
                    let take = path(owner, routes::take_files, epoch);
                    let receiver = self.endpoint(to, api);
                    match receiver.json::<()>(Method::POST, &take, empty()).await {
                        Ok(()) => Ok(true),
                        Err(client::Error::Refused { status: 404, .. }) => Ok(false),
                        Err(error) => Err(error.into()),
                    }
                }
                Ok(Err(error)) => Err(error.into()),
                Err(_) => return Err(TransferError::AgentStopping),
            };
            match notified {
                Err(_) if began.elapsed() < NOTIFY_TIMEOUT => {
                    tokio::time::sleep(NOTIFY_INTERVAL).await
                }
                notified => return notified,
            }
        }
    }
}
