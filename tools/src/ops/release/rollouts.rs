//! Waits for the rollouts of several apps.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use compact::BTreeSet;
use gossip::Record;
use records::Submission;

use crate::ops::app::outcome::{End, Outcome};
use crate::ops::app::stack::Member;
use crate::ops::app::wait::{WaitOptions, wait};
use crate::ops::context::Context;

/// What the steps of a release have done.
#[derive(Default)]
pub struct Receipt {
    /// The apps that were stopped first.
    pub stopped: Vec<Outcome>,
    pub records: Vec<Record>,
    pub refused: Vec<(Submission, anyhow::Error)>,
}

impl Receipt {
    /// Returns the outcomes of the submitted and the refused versions, by name.
    pub async fn wait(self, context: &Context, options: &WaitOptions) -> Vec<Outcome> {
        let is_stopped =
            |it: &Record| Member::of(it.clone()).is_some_and(|it| it.submission.stopped);
        let (stopped, running): (Vec<_>, _) = self.records.into_iter().partition(is_stopped);
        let mut outcomes = wait_in_order(context, options, running).await;
        outcomes.extend(stopped.iter().map(|record| Outcome::of(record, End::Stopped)));
        outcomes.extend(self.refused.into_iter().map(|(version, error)| {
            Outcome::failed(&version.namespace, &version.app, &error.context("not submitted"))
        }));
        outcomes.sort_by_key(Outcome::name);
        outcomes
    }
}

/// Waits for the rollouts of submitted records.
pub async fn wait_in_order(
    context: &Context,
    options: &WaitOptions,
    taken: Vec<Record>,
) -> Vec<Outcome> {
    let names: BTreeSet<String> = taken.iter().map(app_of).collect();
    // An app that waits for a job proceeds only after it, and not at all if the job fails.
    let (later, first): (Vec<Record>, Vec<Record>) =
        taken.into_iter().partition(|record| awaited(record).any(|job| names.contains(&job)));
    let mut outcomes = wait_for(context, options, first).await;
    let failed = |job: &String| {
        outcomes.iter().any(|other| other.name() == *job && other.outcome == End::Failed)
    };
    let (mut going, mut stuck) = (Vec::new(), Vec::new());
    for record in later {
        match awaited(&record).find(failed) {
            Some(job) => {
                let reason =
                    format!("{} waits for the job {job}, which has failed", app_of(&record));
                stuck.push(Outcome { reason, ..Outcome::of(&record, End::Failed) });
            }
            None => going.push(record),
        }
    }
    outcomes.extend(stuck);
    outcomes.extend(wait_for(context, options, going).await);
    outcomes.sort_by_key(Outcome::name);
    outcomes
}

fn app_of(record: &Record) -> String {
    Outcome::of(record, End::Submitted).name()
}

/// Returns the jobs that must finish before the app's new version starts.
fn awaited(record: &Record) -> impl Iterator<Item = String> + use<> {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let spec = submission.and_then(|submission| submission.spec().ok());
    spec.into_iter().flat_map(|spec| {
        let job = move |job| format!("{}/{job}", spec.namespace);
        spec.before.into_iter().map(job)
    })
}

/// Waits for all records concurrently.
async fn wait_for(context: &Context, options: &WaitOptions, records: Vec<Record>) -> Vec<Outcome> {
    let task = |record: Record| -> Pin<Box<dyn Future<Output = Outcome> + '_>> {
        Box::pin(async move {
            wait(context, &record, options).await.unwrap_or_else(|error| {
                let Outcome { namespace, app, generation, .. } = Outcome::of(&record, End::Failed);
                Outcome { generation, ..Outcome::failed(&namespace, &app, &error) }
            })
        })
    };
    all(records.into_iter().map(task).collect()).await
}

/// Runs the tasks concurrently and collects their results.
async fn all<T>(mut tasks: Vec<Pin<Box<dyn Future<Output = T> + '_>>>) -> Vec<T> {
    let mut done: Vec<Option<T>> = tasks.iter().map(|_| None).collect();
    poll_fn(|cx| {
        for (task, done) in tasks.iter_mut().zip(&mut done).filter(|(_, done)| done.is_none()) {
            if let Poll::Ready(value) = task.as_mut().poll(cx) {
                *done = Some(value);
            }
        }
        if done.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    done.into_iter().flatten().collect()
}
