//! The requests and disk operations of a move. Their order is in [`volume_steps::node::moves`].

use std::time::{Duration, Instant};

use client::{Endpoint, empty, routes};
use hyper::Method;
use setup::host;
use storage::volumes::mark::{self, Places, Real};
use storage::volumes::send::Sender;
use storage::volumes::slots::MovePlan;
use storage::volumes::{self, Owner};
use volume_steps::Clock;
use volume_steps::node::moves::{Member, Source};

use super::{Mover, at, path, read_mark, stopping};
use crate::boxed;
use crate::node::command::{BeginMove, HandOver, MoveProgress, PermitMove, StopForMove};
use crate::node::{Cluster, MoveTarget, TransferError};

impl Clock for Mover {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_ms(&self) -> u64 {
        host::wall_ms()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl Source for Mover {
    type Error = TransferError;
    type Target = (Endpoint, String);
    type Sender = Sender;

    fn is_stopping(error: &TransferError) -> bool {
        matches!(error, TransferError::AgentStopping)
    }

    async fn begin(
        &self,
        first: &Owner,
        to: &str,
    ) -> Result<(MovePlan, Self::Target), TransferError> {
        let begun = self.core.command(BeginMove { owner: first.clone(), to: to.into() }).await;
        let MoveTarget { plan, api } = begun.map_err(stopping)??;
        let target = (self.endpoint(&plan.to, api), plan.to.clone());
        Ok((plan, target))
    }

    async fn report(&self, first: &Owner, progress: String) {
        let _ = self.core.command(MoveProgress { owner: first.clone(), progress }).await;
    }

    async fn used_bytes(&self, owner: &Owner) -> Result<u64, TransferError> {
        let home = Places::of(&self.state, owner).home();
        Ok(boxed::spawn_blocking(move || volumes::disk_usage(&home)).await?.bytes)
    }

    async fn announce(
        &self,
        (receiver, _): &Self::Target,
        Member { owner, epoch, .. }: &Member<Sender>,
        bytes: u64,
    ) -> Result<(), TransferError> {
        let expect = format!("{}&bytes={bytes}", path(owner, routes::expect_files, *epoch));
        let history = read_mark(owner, &Places::of(&self.state, owner).home())?.history;
        Ok(receiver.post::<()>(&expect, &history).await?)
    }

    async fn send(
        &self,
        (receiver, to): &Self::Target,
        member: &mut Member<Sender>,
        is_last: bool,
    ) -> Result<u64, TransferError> {
        let home = Places::of(&self.state, &member.owner).home();
        let (target, mut sender) =
            ((receiver, to.as_str(), member.epoch), std::mem::take(&mut member.sender));
        let passed = self.pass(&member.owner, target, is_last, move |sink| {
            sender.pass(&home, is_last, sink).map(|passed| (sender, passed))
        });
        let (sender, passed) = passed.await?;
        member.sender = sender;
        Ok(passed.bytes)
    }

    async fn permit(&self, first: &Owner) -> Result<Option<String>, TransferError> {
        Ok(self.core.command(PermitMove { owner: first.clone() }).await.map_err(stopping)??)
    }

    async fn stop_pods(&self, first: &Owner) -> Result<(), TransferError> {
        let stopped = self.core.command(StopForMove { owner: first.clone() }).await;
        stopped.map_err(stopping)??.await.map_err(|_| TransferError::Cancelled)
    }

    async fn mark_moved(
        &self,
        owner: &Owner,
        target: (&str, u64),
        moved_with: Vec<(u64, u64)>,
    ) -> Result<(), TransferError> {
        let places = Places::of(&self.state, owner);
        let marked = mark::hand_over(&Real, &places, target, moved_with, host::wall_ms());
        marked.map_err(at(&places.home()))
    }

    async fn handed_over(&self, owner: &Owner, plan: &MovePlan) -> Result<(), TransferError> {
        let command = HandOver { owner: owner.clone(), plan: plan.clone() };
        self.core.command(command).await.map_err(stopping)
    }

    async fn notify(&self, owner: &Owner, to: &str, epoch: u64) -> Result<bool, TransferError> {
        let name = to.to_owned();
        let api = self.core.read(move |cluster: &Cluster| cluster.api_of(&name)).await;
        let receiver = self.endpoint(to, api.map_err(stopping)??);
        let take = path(owner, routes::take_files, epoch);
        match receiver.json::<()>(Method::POST, &take, empty()).await {
            Ok(()) => Ok(true),
            Err(client::Error::Refused { status: 404, .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
