//! Carries out the orders of a node's [`Slots`], and takes files from one disk to another.

use std::io;
use std::rc::Rc;

use sched::Owner;
use storage::volumes::mark::model::Model;
use storage::volumes::mark::{self, Disk as _, Mark, State};
use storage::volumes::retention::{CopySource, LastCopy};
use storage::volumes::slots::{Action, Copy, Due, MovePlan, Order, Slots, View as _};
use volume_steps::node::admission::expect_transfer;
use volume_steps::node::moves;

use super::tasks::{self, Agent, Executor, Task};
use super::{NodeView, Store, index, name, places};
use crate::node::InjectedBug;

/// The nodes around a mover, and the network between them.
pub trait Flock: Sized + 'static {
    fn store(&self, node: usize) -> &Store;
    fn store_mut(&mut self, node: usize) -> &mut Store;
    /// All owners that can have files.
    fn owners(&self) -> Vec<Owner>;
    /// The true time, in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// Runs a decision of a node's [`Slots`].
    ///
    /// # Errors
    /// Its agent is down.
    fn decide<R>(
        &mut self,
        node: usize,
        act: impl FnOnce(&mut Slots<'_>, &NodeView<'_>) -> R,
    ) -> io::Result<R>;
    /// Publishes a node's record.
    fn publish(&mut self, node: usize);
    fn executor(&mut self) -> Rc<Executor<Self>>;
    /// Has [`tasks::poll`] called later.
    fn schedule(&mut self, after_us: u64, task: Task);
    /// The time that something takes which usually takes `us`.
    fn vary(&mut self, us: u64) -> u64 {
        us
    }
    fn is_paused(&self, _node: usize) -> bool {
        false
    }
    /// Takes a node down if its disk has lost power. Returns whether its agent runs.
    fn has_power(&mut self, node: usize) -> bool;
    /// Whether a request or an answer gets from one agent to another now.
    fn delivers(&mut self, from: usize, to: usize) -> bool;
    /// Asks the disruption gate for the users of a group.
    fn ask_to_move(&mut self, node: usize, group: &[Owner]);
    /// Stops a pod for a move.
    fn leave(&mut self, node: usize, claim: &str);
    /// Tells the scheduler that a pod is gone.
    fn release(&mut self, node: usize, claim: &str);
    /// Makes a copy, by [`send_copy`] and [`keep_copy`].
    ///
    /// # Errors
    /// Why there is none.
    fn copy(&mut self, node: usize, owner: &Owner, copy: &Copy) -> io::Result<()>;
    /// A node has made received files live on its disk, and must now register them.
    fn received(&mut self, node: usize, owner: &Owner, mark: Mark);
    /// The owner at this position of the plan is handed over.
    fn handed_over(&mut self, _node: usize, _plan: &MovePlan, _position: usize) {}
    /// Counts a coverage mark.
    fn hit(&mut self, _mark: &'static str) {}
    fn bug(&self) -> Option<InjectedBug> {
        None
    }
    /// Prints a line in a verbose run.
    fn log(&self, node: usize, text: impl FnOnce() -> String);
}

/// Starts the moves, copies and clean-ups that are due.
///
/// # Errors
/// A copy is due that the node refuses.
pub fn tick(flock: &mut impl Flock, node: usize, drains: bool) -> io::Result<()> {
    for due in flock.decide(node, |slots, view| slots.tick(drains, view))? {
        match due {
            Due::Order(due) => order(flock, node, due),
            Due::Withdrawal(due) => {
                order(flock, node, due);
                flock.publish(node);
            }
            Due::Move { owner, to } => match order_move(flock, node, &owner, to.as_deref()) {
                Ok(()) if to.is_some() => flock.hit("move of the rest of a group"),
                Ok(()) => flock.hit("move for a drain"),
                Err(error) => flock.decide(node, |slots, view| {
                    slots.defer_move(&owner, error.to_string(), view.now_us());
                })?,
            },
            Due::Copy(owner, copy) => order_copy(flock, node, owner, copy)?,
            Due::NoCopyTarget { error, .. } => flock.log(node, || format!("no copy: {error}")),
        }
    }
    Ok(())
}

/// Queues a move of an owner's group.
///
/// # Errors
/// The node refuses it.
pub fn order_move(
    flock: &mut impl Flock,
    node: usize,
    owner: &Owner,
    to: Option<&str>,
) -> io::Result<()> {
    let to = flock.decide(node, |slots, view| slots.order_move(owner, to, view))?;
    let to = to.inspect_err(|error| flock.log(node, || format!("no move of {owner}: {error}")));
    let what = Action::Move { to: to.map_err(io::Error::other)? };
    order(flock, node, Order { owner: owner.clone(), what });
    Ok(())
}

/// Queues a copy.
///
/// # Errors
/// The node refuses it.
pub fn order_copy(flock: &mut impl Flock, node: usize, owner: Owner, copy: Copy) -> io::Result<()> {
    flock
        .decide(node, |slots, view| slots.order_copy(&owner, &copy.to, view))?
        .map_err(io::Error::other)?;
    order(flock, node, Order { owner, what: Action::Copy(copy) });
    Ok(())
}

fn order(flock: &mut impl Flock, node: usize, order: Order) {
    if order.what != Action::Sweep {
        flock.log(node, || format!("{}: {:?}", order.owner, order.what));
    }
    Agent::spawn(flock, node, move |agent| async move {
        if let Err(error) = carry_out(&agent, &order).await {
            agent.executor.with(|flock| flock.log(node, || format!("{order:?} failed: {error}")));
        }
    });
}

async fn carry_out(agent: &Agent<impl Flock>, order: &Order) -> tasks::Result<()> {
    let owner = &order.owner;
    match &order.what {
        Action::Move { to } => {
            let failure = moves::move_group(agent, owner, to).await.err().map(|it| it.to_string());
            agent.executor.with(|flock| end(flock, agent.node, owner, failure));
            Ok(())
        }
        Action::RepeatHandover { to, epoch } if moves::notify(agent, owner, to, *epoch).await? => {
            Ok(())
        }
        _ => agent.act(|flock, node| Ok(maintain(flock, node, order)?)),
    }
}

/// Handles the end of a pod. Returns true if it stopped for a move: its slot then stays occupied,
/// and the scheduler must not be told.
pub fn pod_ended(flock: &mut impl Flock, node: usize, claim: &str) -> bool {
    if let Some(pod) = flock.store_mut(node).pods.remove(claim)
        && let Ok(Some(supersede)) =
            flock.decide(node, |slots, view| slots.ended_as_duplicate(&pod.record, view))
    {
        order(flock, node, supersede);
        flock.publish(node);
    }
    flock.store(node).moves.pod_ended(claim).is_some()
}

/// Carries out an order other than a move.
fn maintain(flock: &mut impl Flock, node: usize, order: &Order) -> io::Result<()> {
    let (owner, now_ms, store) = (&order.owner, flock.now_ms(), flock.store(node));
    match &order.what {
        Action::Move { .. } => unreachable!("a move has its own steps"),
        Action::Copy(copy) => {
            let copied = LastCopy { at_ms: now_ms, to: copy.to.clone(), ..LastCopy::default() };
            let volume = copy.volume.as_deref().unwrap_or_default();
            let result = flock.copy(node, owner, copy).and_then(|()| {
                mark::copied(&flock.store(node).disk, &places(owner), volume, copied.clone())
            });
            let failure = result.as_ref().err().map(ToString::to_string);
            let result = result.map(|()| copied);
            flock.decide(node, |slots, view| slots.copied(owner, volume, result, view.now_us()))?;
            end(flock, node, owner, failure);
        }
        // The target has rejected it.
        Action::RepeatHandover { to, .. } => {
            if let Some(supersede) =
                flock.decide(node, |slots, view| slots.handover_rejected(owner, to, view))?
            {
                self::order(flock, node, supersede);
                flock.publish(node);
            }
        }
        Action::Supersede { reason } => {
            let state = State::Superseded { reason: (*reason).to_owned() };
            mark::set_aside(&store.disk, &places(owner), state, now_ms)?;
        }
        Action::Resize { bytes, retain_ms } => {
            let result = mark::resize(&store.disk, &places(owner), *bytes, *retain_ms);
            let result = result.and_then(|mark| mark.ok_or(io::ErrorKind::NotFound.into()));
            flock.decide(node, |slots, view| slots.resized(owner, result, view.now_us()))?;
            flock.hit("volume resized");
        }
        Action::Discard => {
            mark::discard_old(&store.disk, &places(owner))?;
            flock.hit("old copy deleted");
            flock.publish(node);
        }
        // The agent orders it, not `Slots`.
        Action::Measure => {}
        Action::Sweep => {
            let mut owners = flock.owners();
            owners.retain(|owner| {
                let retained = places(owner).all_retained(&store.disk);
                retained.iter().any(|(_, mark)| matches!(mark.state, State::MovedOn { .. }))
            });
            flock.decide(node, |slots, _| slots.register_old_copies(owners))?;
        }
    }
    Ok(())
}

/// A request to another node. It may take effect although its answer is lost.
fn call<F: Flock, R>(
    flock: &mut F,
    (from, to): (usize, usize),
    handler: impl FnOnce(&mut F) -> io::Result<R>,
) -> io::Result<R> {
    if !flock.has_power(to) || !flock.delivers(from, to) {
        return Err(io::ErrorKind::HostUnreachable.into());
    }
    let answer = handler(flock);
    if !flock.has_power(to) || !flock.delivers(to, from) {
        return Err(io::ErrorKind::ConnectionReset.into());
    }
    answer
}

/// Has the target prepare for the files and their history.
pub(super) fn expect(
    flock: &mut impl Flock,
    (from, to): (usize, usize),
    (owner, epoch): (&Owner, u64),
    is_copy: bool,
) -> io::Result<()> {
    let (sender, now_ms) = (name(from), flock.now_ms());
    let Mark { history, bytes, .. } =
        flock.store(from).mark(owner).ok_or(io::ErrorKind::NotFound)?;
    let history = if is_copy { history } else { history.arrive(now_ms) };
    call(flock, (from, to), |flock| {
        flock
            .decide(to, |slots, view| {
                expect_transfer(slots, owner, (&sender, epoch), is_copy, view)
            })?
            .map_err(io::Error::other)?;
        let new = Mark { epoch, history, bytes, ..Mark::default() };
        mark::expect(&flock.store(to).disk, &places(owner), &sender, new, now_ms)
    })
}

/// Copies the files of one volume or of all, and returns their bytes.
fn copy_files(from: &Model, to: &Model, owner: &Owner, only: Option<&str>) -> io::Result<u64> {
    let (home, arriving, mut bytes) = (places(owner).home(), places(owner).arriving(), 0);
    for volume in from.names(&home) {
        if volume.starts_with('.') || only.is_some_and(|only| only != volume) {
            continue;
        }
        let (source, target) = (home.join(&volume), arriving.join(&volume));
        to.make_dirs(&target)?;
        for file in from.names(&source) {
            let content = from.read(&source.join(&file))?.unwrap_or_default();
            to.write(&target.join(&file), &content)?;
            bytes += content.len() as u64;
        }
    }
    Ok(bytes)
}

/// Sends files that the target expects. After the last pass it syncs them.
pub(super) fn pass(
    flock: &mut impl Flock,
    (from, to): (usize, usize),
    (owner, epoch): (&Owner, u64),
    only: Option<&str>,
    is_last: bool,
) -> io::Result<u64> {
    call(flock, (from, to), |flock| {
        let target = flock.store(to);
        if target.moves.arriving_from(owner, &name(from)) != Some(epoch) {
            return Err(io::Error::other("the target expects no such transfer"));
        }
        let skips = is_last && flock.bug() == Some(InjectedBug::LastPass);
        let bytes =
            if skips { 0 } else { copy_files(&flock.store(from).disk, &target.disk, owner, only)? };
        if is_last {
            mark::arrived(&target.disk, &places(owner), epoch, &name(from), flock.now_ms())?;
        }
        Ok(bytes)
    })
}

/// Ends a move or copy, and frees the slots of the pods that stopped for it.
fn end(flock: &mut impl Flock, node: usize, owner: &Owner, failure: Option<String>) {
    flock.log(node, || format!("transfer of {owner}: {}", failure.as_deref().unwrap_or("done")));
    let ended = flock.decide(node, |slots, view| slots.end_move(owner, failure, view.now_us()));
    let Ok(Some(ended)) = ended else { return };
    flock.publish(node);
    for claim in ended.claims {
        if !flock.store(node).pods.contains_key(&claim) {
            flock.release(node, &claim);
        }
    }
}

/// Sends the files of a copy to its target, and returns their epoch and description.
///
/// # Errors
/// The target refuses them or does not answer.
pub fn send_copy(
    flock: &mut impl Flock,
    node: usize,
    owner: &Owner,
    copy: &Copy,
) -> io::Result<(u64, CopySource)> {
    let epoch = flock.store(node).files.get(&owner.hash()).ok_or(io::ErrorKind::NotFound)?.epoch;
    let link = (node, index(&copy.to));
    expect(flock, link, (owner, epoch), true)?;
    let bytes = Some(pass(flock, link, (owner, epoch), copy.volume.as_deref(), true)?);
    Ok((epoch, CopySource { volume: copy.volume.clone(), by_hand: copy.by_hand, bytes }))
}

/// Has the target keep what [`send_copy`] has sent.
///
/// # Errors
/// The target does not answer.
pub fn keep_copy(
    flock: &mut impl Flock,
    node: usize,
    (owner, copy): (&Owner, &Copy),
    (epoch, source): (u64, CopySource),
) -> io::Result<()> {
    let (to, kept) = (index(&copy.to), (source, copy.keep as usize));
    call(flock, (node, to), |flock| {
        let disk = &flock.store(to).disk;
        mark::keep_copy(disk, &places(owner), epoch, &name(node), flock.now_ms(), kept)
    })
}
