//! Waits for the rollouts of several apps.

use crate::app::feed::Feed;
use compact::BTreeMap;
use std::cell::Cell;
use std::time::Instant;

use compact::BTreeSet;
use futures_util::future::join_all;
use gossip::Record;
use planner::App;
use records::Submission;
use tokio::sync::watch;

use crate::app::outcome::{End, Outcome};
use crate::app::wait::{WaitOptions, wait_from};
use ops_context::context::Context;

/// Waits for the rollouts of submitted records, side by side.
pub(super) async fn wait_for_all(
    context: &Context,
    options: &WaitOptions,
    records: Vec<Record>,
) -> Vec<Outcome> {
    let names = BTreeSet::from_iter(records.iter().map(app_of));
    let (dependent, independent): (Vec<_>, Vec<_>) =
        records.iter().partition(|record| awaited(record).iter().any(|it| names.contains(it)));
    let namespace = |record: &Record| Outcome::of(record, End::Submitted).namespace;
    let feeds = records.iter().map(namespace).map(|it| (it.clone(), Feed::new(&it, None)));
    let feeds = BTreeMap::from_iter(feeds);
    let (failed, _) = watch::channel(BTreeSet::new());
    let follow = async |record: &Record, turn: &Cell<Option<Instant>>| {
        let result = tokio::select! {
            biased;
            result = wait_from(context, (record, &feeds[&namespace(record)]), options, turn) => result,
            Some(outcome) = blocked(context, record, failed.subscribe()) => Ok(outcome),
        };
        let outcome = result.unwrap_or_else(|error| {
            let Outcome { namespace, app, generation, .. } = Outcome::of(record, End::Failed);
            let outcome = Outcome { generation, ..Outcome::failed(&namespace, &app, &error) };
            // The flock goes on without this command.
            if outcome.is_unwatched() {
                Outcome { outcome: End::Undecided, ..outcome }
            } else {
                outcome
            }
        });
        if outcome.outcome == End::Failed {
            failed.send_modify(|names| names.extend([outcome.name()]));
        }
        outcome
    };
    // A long migration does not use up the timeout of the apps that wait for it.
    let (first_turn, second_turn) = (Cell::new(Some(Instant::now())), Cell::new(None));
    let first = async {
        let outcomes = join_all(independent.iter().map(|it| follow(it, &first_turn))).await;
        second_turn.set(Some(Instant::now()));
        outcomes
    };
    let second = join_all(dependent.iter().map(|it| follow(it, &second_turn)));
    let (mut outcomes, more) = tokio::join!(first, second);
    outcomes.extend(more);
    outcomes.sort_by_key(Outcome::name);
    outcomes
}

/// Returns an app's outcome once one of its dependencies has failed, unless it has started anyway.
async fn blocked(
    context: &Context,
    record: &Record,
    mut failed: watch::Receiver<BTreeSet<String>>,
) -> Option<Outcome> {
    let awaited = awaited(record);
    let find = |failed: &BTreeSet<String>| awaited.iter().find(|name| failed.contains(*name));
    let name = find(&*failed.wait_for(|failed| find(failed).is_some()).await.ok()?)?;
    let outcome = Outcome::of(record, End::Failed);
    let pods = context.after_failover().find_pods(&outcome.name()).await.ok()?;
    let has_started = pods.iter().any(|pod| pod.generation == outcome.generation);
    let reason = format!("{} waits for {name}, which has failed", outcome.name());
    (!has_started).then_some(Outcome { reason, ..outcome })
}

fn app_of(record: &Record) -> String {
    Outcome::of(record, End::Submitted).name()
}

/// The apps that must be ready or complete before this version starts.
fn awaited(record: &Record) -> Vec<String> {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    submission.map(App::wanted).iter().flat_map(App::dependencies).collect()
}
