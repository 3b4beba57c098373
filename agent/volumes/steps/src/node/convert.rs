//! Copies a directory into a replicated volume, or back. The old form stays the volume until an
//! operator signs the result, so nothing may write to it from the copy on.

use std::time::Duration;

use client::types::Conversion;
use events::Event;
use replication::CopyObstacle;
use sched::{Owner, Spec};
use storage::volumes::mark::Mark;

use super::Refusal;
use super::files::{Files, replace};
use super::views::View;

const STATUS: &str = "being converted";
/// How long the news that the apps have stopped may take to reach this node.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a node cannot convert a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("pods use it or may start; `quelea stop` its apps")]
    InUse,
    /// The new epoch would undo a restore on the other side of a partition.
    #[error(
        "it reaches no majority of the flock; retry when `quelea node ls` shows one, or `quelea \
         node forget` nodes that are gone"
    )]
    NoMajority,
    #[error("it does not have its data")]
    NoData,
    #[error("it is not replicated")]
    NotReplicated,
    #[error("{0}. `quelea volume move` takes it elsewhere")]
    NoCopies(CopyObstacle),
}

/// A node that can copy a volume into its other form.
pub trait Converter: Files {
    /// Calls [`obstacle`].
    async fn obstacle(
        &self,
        owner: &Owner,
        replicates: bool,
    ) -> Result<Option<Obstacle>, Self::Error>;
    /// Copies the directory into a new replica set, and returns its id.
    async fn replicate(&self, owner: &Owner, epoch: u64, bytes: u64) -> Result<u64, Self::Error>;
    /// Mounts the replicated volume, and copies it into a live directory. Its mark has the
    /// [`storage::volumes::retention::Conversion`].
    async fn unreplicate(&self, owner: &Owner, epoch: u64) -> Result<Mark, Self::Error>;
}

/// What keeps a node from replicating a volume, or else from making it a directory.
pub fn obstacle(view: &impl View, owner: &Owner, replicates: bool) -> Option<Obstacle> {
    let (sched, node) = (view.sched(), view.sched().node());
    let mounts_old_form = |spec: &Spec| {
        spec.named_volumes().any(|(own, it)| own == *owner && it.network.is_none() == replicates)
    };
    let may_start = sched.volume_users(owner).any(|it| mounts_old_form(it) && !view.is_stopped(it));
    // Pods on a directory make its lock fail.
    if may_start || (!replicates && (view.has_pods(owner) || sched.is_mounted_here(owner))) {
        return Some(Obstacle::InUse);
    }
    if sched.lacks_majority() {
        return Some(Obstacle::NoMajority);
    }
    if !replicates {
        let is_replicated = sched.volume_record(owner).is_some_and(|it| it.is_replicated());
        return (!is_replicated).then_some(Obstacle::NotReplicated);
    }
    if sched.holder(owner) != Some(node) {
        return Some(Obstacle::NoData);
    }
    sched.record_of(node)?.copy_obstacle().map(Obstacle::NoCopies)
}

/// Makes a replicated volume of this size, or with 0 a directory. If this is cancelled, the volume
/// stays locked.
pub async fn convert<N: Converter>(
    node: &N,
    owner: &Owner,
    replicated_bytes: u64,
) -> Result<Conversion, N::Error> {
    let (replicates, deadline) = (replicated_bytes > 0, node.now() + GOSSIP_TIMEOUT);
    let refusal =
        |obstacle| Refusal::Conversion { node: node.node(), owner: owner.clone(), obstacle };
    while let Some(obstacle) = node.obstacle(owner, replicates).await? {
        if obstacle != Obstacle::InUse || node.now() > deadline {
            return Err(refusal(obstacle).into());
        }
        node.sleep(POLL_INTERVAL).await;
    }
    let conversion = if replicates {
        let epoch = node.lock(owner, STATUS).await?;
        let set = node.replicate(owner, epoch, replicated_bytes).await;
        node.unlock(owner, None).await?;
        Conversion { epoch, replica_set: set? }
    } else {
        let event = Event::VolumeConverted { volume: owner.to_string(), replicas: 1 };
        let copy = |epoch| node.unreplicate(owner, epoch);
        Conversion { epoch: replace(node, owner, (STATUS, event), copy).await?, replica_set: 0 }
    };
    // The copy may have taken hours.
    match node.obstacle(owner, replicates).await? {
        Some(obstacle @ (Obstacle::InUse | Obstacle::NoMajority)) => Err(refusal(obstacle).into()),
        _ => Ok(conversion),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::Instant;

    use storage::volumes::mark::{Disk, Places};

    use super::*;
    use crate::node::files::{Replacements, take};
    use crate::{Clock, finish};

    #[derive(Default)]
    struct Node {
        /// The obstacle after so many steps.
        obstacle: Option<(usize, Obstacle)>,
        fails: bool,
        steps: RefCell<Vec<&'static str>>,
        replacements: Replacements,
    }

    impl Node {
        fn step<T>(&self, name: &'static str, result: T) -> Result<T, Refusal> {
            self.steps.borrow_mut().push(name);
            if self.fails && name == "copy" { Err(Refusal::UnknownSet(data())) } else { Ok(result) }
        }
    }

    impl Clock for Node {
        fn now(&self) -> Instant {
            Instant::now()
        }

        fn wall_ms(&self) -> u64 {
            0
        }

        async fn sleep(&self, _: Duration) {
            self.steps.borrow_mut().push("wait");
        }
    }

    impl Files for Node {
        type Error = Refusal;

        fn node(&self) -> String {
            "n1".into()
        }

        fn replacements(&self) -> Replacements {
            self.replacements.clone()
        }

        async fn on_disk<T: Send + 'static>(
            &self,
            _: &Owner,
            _: impl FnOnce(&dyn Disk, &Places) -> T + Send + 'static,
        ) -> Result<T, Refusal> {
            unreachable!()
        }

        async fn lock(&self, _: &Owner, _: &'static str) -> Result<u64, Refusal> {
            self.step("lock", 1001)
        }

        async fn unlock(&self, _: &Owner, new: Option<(Mark, Event)>) -> Result<(), Refusal> {
            self.step(if new.is_some() { "announce" } else { "unlock" }, ())
        }

        async fn received(&self, _: &Owner, _: Mark) -> Result<(), Refusal> {
            unreachable!()
        }
    }

    impl Converter for Node {
        async fn obstacle(&self, _: &Owner, _: bool) -> Result<Option<Obstacle>, Refusal> {
            Ok(self.obstacle.filter(|(at, _)| *at == self.steps.borrow().len()).map(|(_, it)| it))
        }

        async fn replicate(&self, _: &Owner, _: u64, _: u64) -> Result<u64, Refusal> {
            self.step("copy", 7)
        }

        async fn unreplicate(&self, owner: &Owner, _: u64) -> Result<Mark, Refusal> {
            let handover = take(self, owner, "n2".into(), 2).await;
            assert!(matches!(handover, Err(Refusal::Replacing { .. })));
            self.step("copy", Mark::default())
        }
    }

    fn data() -> Owner {
        Owner::named("default", "data")
    }

    #[test]
    fn a_conversion_copies_under_the_lock_and_checks_before_and_after() {
        use Obstacle::{InUse, NoMajority};

        for (bytes, obstacle, fails, steps, set) in [
            (1, None, false, "lock copy unlock", Some(7)),
            (0, None, false, "lock copy announce", Some(0)),
            (1, None, true, "lock copy unlock", None),
            (0, None, true, "lock copy unlock", None),
            (1, Some((0, InUse)), false, "wait lock copy unlock", Some(7)),
            (1, Some((0, NoMajority)), false, "", None),
            (1, Some((3, InUse)), false, "lock copy unlock", None),
            (0, Some((3, NoMajority)), false, "lock copy announce", None),
        ] {
            let node = Node { obstacle, fails, ..Node::default() };
            let result = finish(convert(&node, &data(), bytes)).ok().map(|it| it.replica_set);
            assert_eq!((node.steps.take().join(" ").as_str(), result), (steps, set));
            assert!(node.replacements.try_lock().unwrap().is_empty());
        }
    }
}
