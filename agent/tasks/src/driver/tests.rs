//! Tasks whose runs block until the test gives them their results.

use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;
use crate::{Run, Trigger};

const SHORT: Duration = Duration::from_millis(1);
/// The time in which a run that must not start would have started.
const QUIET: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(600);

struct Puppet {
    schedule: Schedule,
    starts: Sender<()>,
    results: Receiver<Result<Next, Error>>,
}

impl Task for Puppet {
    fn schedule(&self) -> Schedule {
        self.schedule.clone()
    }

    fn run(&mut self) -> Run<'_> {
        let _ = self.starts.send(());
        Box::pin(async { self.results.recv().unwrap_or(Ok(Next::Off)) })
    }
}

struct Control {
    starts: Receiver<()>,
    results: Sender<Result<Next, Error>>,
}

impl Control {
    fn run(&self, result: Result<Next, Error>) {
        next(&self.starts);
        self.results.send(result).unwrap();
    }

    fn is_idle(&self) -> bool {
        self.starts.recv_timeout(QUIET).is_err()
    }
}

#[track_caller]
fn next<T>(from: &Receiver<T>) -> T {
    from.recv_timeout(Duration::from_secs(30)).unwrap()
}

fn failure() -> Result<Next, Error> {
    Err(io::Error::other("no disk").into())
}

/// A driver, and the statuses that its observer gets.
fn driver() -> (Driver, Receiver<Status>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (sender, changes) = channel();
    let observer = move |_: &Status, new: &Status| drop(sender.send(new.clone()));
    let driver = Driver::new(runtime.handle().clone(), Board::default(), Arc::new(observer));
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    (driver, changes)
}

fn add(driver: &Driver, schedule: Schedule) -> Control {
    let (starts, results) = (channel(), channel());
    driver.add(Box::new(Puppet { schedule, starts: starts.0, results: results.1 }));
    Control { starts: starts.1, results: results.0 }
}

#[test]
fn a_blocked_task_is_stuck_and_holds_up_no_other() {
    let (driver, changes) = driver();
    let blocked = add(&driver, Schedule { stuck_after: SHORT, ..Schedule::every("a", SHORT) });
    assert_eq!(next(&changes).state, State::Stuck);
    let other = add(&driver, Schedule::every("b", SHORT));
    (0..5).for_each(|_| other.run(Ok(Next::Period)));
    assert_eq!(next(&changes).name, "b");
    let states = driver.board.statuses().into_iter().map(|it| it.state);
    assert_eq!(Vec::from_iter(states), [State::Stuck, State::Ok]);
    blocked.run(Ok(Next::WakeUp));
    assert_eq!(next(&changes).state, State::Ok);
    assert!(blocked.is_idle(), "no second run has started beside the first");
}

#[test]
fn failures_are_retried_and_keep_the_last_success() {
    let (driver, changes) = driver();
    let task = add(&driver, Schedule::every("a", SHORT));
    task.run(Ok(Next::Period));
    (0..7).for_each(|_| task.run(failure()));
    task.run(Ok(Next::Period));
    let seen = [(); 4].map(|()| next(&changes));
    assert_eq!(
        seen.each_ref().map(|it| (it.state.as_str(), it.failures, it.error.as_str())),
        [("ok", 0, ""), ("retrying", 1, "no disk"), ("failing", 6, "no disk"), ("ok", 0, "")]
    );
    let [first, _, failing, last] = seen.map(|it| it.last_success.unwrap());
    assert!(first == failing && first < last);
}

#[test]
fn a_task_that_is_off_runs_once_for_the_wake_ups_during_its_run() {
    let ((driver, changes), trigger) = (driver(), Trigger::default());
    let task = add(&driver, Schedule::every("a", SHORT).woken_by(&trigger.subscribe()));
    next(&task.starts);
    (0..3).for_each(|_| trigger.fire());
    task.results.send(Ok(Next::Off)).unwrap();
    task.run(Ok(Next::Off));
    assert!(task.is_idle());
    drop(trigger);
    assert!(task.is_idle());
    assert_eq!(next(&changes).last_success, None);
}

#[test]
fn a_wake_up_shortens_a_period_but_no_backoff() {
    let ((driver, _changes), trigger) = (driver(), Trigger::default());
    let task = add(&driver, Schedule::every("a", LONG).woken_by(&trigger.subscribe()));
    task.run(Ok(Next::Period));
    trigger.fire();
    task.run(failure());
    trigger.fire();
    assert!(task.is_idle());
}
