//! The single operations that the shipped steps ask of an agent, on simulated disks and links.

use client::ErrorCode;
use events::Event;
use sched::Owner;
use storage::volumes::mark::{self, Disk, Mark, Places};
use storage::volumes::slots::MovePlan;
use volume_steps::node::files::{self, Files, Replacements};
use volume_steps::node::moves::{Member, Source};

use super::mover::{Flock, expect, pass};
use super::tasks::{Agent, Failure, POLL_US, Result};
use super::{index, name, places};
use crate::node::InjectedBug;

/// The duration of a pass over the files of a group. Now and then it is long enough for another.
const PASS_US: u64 = 1_050_000;
/// The duration of other disk work.
const DISK_US: u64 = 20_000;

impl<F: Flock> Files for Agent<F> {
    type Error = Failure;

    fn node(&self) -> String {
        name(self.node)
    }

    fn replacements(&self) -> Replacements {
        self.executor.with(|flock| flock.store(self.node).replacements.clone())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        owner: &Owner,
        work: impl FnOnce(&dyn Disk, &Places) -> T + Send + 'static,
    ) -> Result<T> {
        self.take(DISK_US).await;
        self.act(|flock, node| Ok(work(&flock.store(node).disk, &places(owner))))
    }

    async fn lock(&self, owner: &Owner, status: &'static str) -> Result<u64> {
        self.act(|flock, node| {
            let epoch = flock.decide(node, |slots, view| slots.lock(owner, status, view))??;
            flock.publish(node);
            Ok(epoch)
        })
    }

    async fn unlock(&self, owner: &Owner, new: Option<(Mark, Event)>) -> Result<()> {
        if let Some((mark, _)) = new {
            self.received(owner, mark).await?;
        }
        self.act(|flock, node| {
            flock.decide(node, |slots, _| slots.cancel(owner))?;
            flock.publish(node);
            Ok(())
        })
    }

    async fn received(&self, owner: &Owner, mark: Mark) -> Result<()> {
        self.act(|flock, node| {
            flock.received(node, owner, mark);
            Ok(())
        })
    }
}

impl<F: Flock> Source for Agent<F> {
    type Error = Failure;
    /// The node, and the duration of a pass over one member.
    type Target = (usize, u64);
    type Sender = ();

    fn is_stopping(_: &Failure) -> bool {
        false
    }

    async fn begin(&self, first: &Owner, to: &str) -> Result<(MovePlan, Self::Target)> {
        self.act(|flock, node| {
            let plan = flock.decide(node, |slots, view| slots.begin_move(first, to, view))??;
            let target = (index(&plan.to), PASS_US / plan.owners.len() as u64);
            Ok((plan, target))
        })
    }

    async fn report(&self, first: &Owner, progress: String) {
        self.executor.with(|flock| flock.log(self.node, || format!("{first}: {progress}")));
    }

    async fn used_bytes(&self, _: &Owner) -> Result<u64> {
        Ok(0)
    }

    async fn announce(&self, &(to, _): &Self::Target, member: &Member<()>, _: u64) -> Result<()> {
        self.act(|flock, node| Ok(expect(flock, (node, to), (&member.owner, member.epoch), false)?))
    }

    async fn send(
        &self,
        &(to, pass_us): &Self::Target,
        member: &mut Member<()>,
        is_last: bool,
    ) -> Result<u64> {
        let files = (&member.owner, member.epoch);
        let bytes = self.act(|flock, node| Ok(pass(flock, (node, to), files, None, is_last)?))?;
        self.take(pass_us).await;
        Ok(bytes)
    }

    async fn permit(&self, first: &Owner) -> Result<Option<String>> {
        self.act(|flock, node| {
            let group = flock.decide(node, |slots, _| slots.moves.group_of(first))?;
            flock.ask_to_move(node, &group);
            Ok(flock.decide(node, |slots, view| slots.permit(first, view))??)
        })
    }

    async fn stop_pods(&self, first: &Owner) -> Result<()> {
        let claims = self.act(|flock, node| {
            let group = flock.decide(node, |slots, view| slots.freeze(first, view))??;
            let pods = flock.store(node).pods.iter();
            let users = pods.filter(|(_, pod)| group.iter().any(|member| pod.record.uses(member)));
            let claims: Vec<String> = users.map(|(claim, _)| claim.clone()).collect();
            flock.decide(node, |slots, _| claims.iter().for_each(|it| slots.end_pod(first, it)))?;
            flock.publish(node);
            claims.iter().for_each(|claim| flock.leave(node, claim));
            Ok(claims)
        })?;
        for claim in &claims {
            while self.act(|flock, node| Ok(flock.store(node).pods.contains_key(claim)))? {
                self.take(POLL_US).await;
            }
        }
        Ok(())
    }

    async fn mark_moved(
        &self,
        owner: &Owner,
        target: (&str, u64),
        mut moved_with: Vec<(u64, u64)>,
    ) -> Result<()> {
        self.take(DISK_US).await;
        self.act(|flock, node| {
            moved_with.retain(|_| flock.bug() != Some(InjectedBug::MovedWith));
            let disk = &flock.store(node).disk;
            Ok(mark::hand_over(disk, &places(owner), target, moved_with, flock.now_ms())?)
        })
    }

    async fn handed_over(&self, owner: &Owner, plan: &MovePlan) -> Result<()> {
        self.act(|flock, node| {
            flock.decide(node, |slots, _| slots.handed_over(owner, plan))?;
            flock.log(node, || format!("{owner} is handed over to {}", plan.to));
            let position = plan.owners.iter().take_while(|(other, _)| other != owner).count();
            flock.handed_over(node, plan, position);
            flock.publish(node);
            Ok(())
        })
    }

    async fn notify(&self, owner: &Owner, to: &str, epoch: u64) -> Result<bool> {
        let (owner, from) = (owner.clone(), name(self.node));
        let take = move |agent: Self| async move { files::take(&agent, &owner, from, epoch).await };
        match self.executor.request((self.node, index(to)), take).await {
            Err(Failure(Some(ErrorCode::NotFound), _)) => Ok(false),
            answer => answer.map(|()| true),
        }
    }
}
