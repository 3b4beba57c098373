//! Tells an outside monitor that the flock is alive. Two nodes do, because neither can see whether
//! the other has.

use std::io;
use std::time::{Duration, Instant};

use tasks::{Next, Run, Schedule, Task, WakeUp};

use super::TICK;
use super::courier::Courier;
use crate::calls::Core;
use crate::node::{Cluster, duty, metrics};
use crate::state::ServerState;

pub(super) const NAME: &str = "heartbeat";
/// With the granularity of [`TICK`], a request is sent at least once a minute.
const EVERY: Duration = Duration::from_secs(45);

pub(super) struct Heartbeat {
    core: Core,
    courier: Courier,
    settings: WakeUp,
    sent: Option<Instant>,
}

impl Heartbeat {
    pub(super) fn new(shared: &ServerState, courier: Courier, settings: WakeUp) -> Self {
        Self { core: shared.core.clone(), courier, settings, sent: None }
    }
}

/// `None` if the flock has no heartbeat.
fn is_on_duty(cluster: &Cluster) -> Option<bool> {
    let is_wanted = !metrics::settings(cluster).heartbeat.is_empty();
    is_wanted.then(|| duty::notifiers(cluster).position(cluster.name()).is_some())
}

impl Task for Heartbeat {
    fn schedule(&self) -> Schedule {
        Schedule { backoff_max: TICK, ..Schedule::every(NAME, TICK).woken_by(&self.settings) }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            let Some(is_on_duty) = self.core.read(is_on_duty).await? else { return Ok(Next::Off) };
            if is_on_duty && self.sent.is_none_or(|sent| sent.elapsed() >= EVERY) {
                let began = Instant::now();
                if let Some(rejection) = self.courier.deliver(None, &mut None).await? {
                    return Err(io::Error::other(rejection).into());
                }
                self.sent = Some(began);
            }
            Ok(Next::Period)
        })
    }
}
