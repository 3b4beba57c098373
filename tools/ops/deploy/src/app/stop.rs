//! Stops an app, and waits until its replicas are gone.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::routes;
use client::types::Nodes;
use gossip::Record;
use records::{Key, Submission};

use super::deployment::{Deployment, no_app};
use super::outcome::{End, Outcome};
use super::submit::submit;
use super::watch::AppWatcher;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::undecided;

/// How often timeouts are checked while the watch is idle.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Stops an app. Without a `timeout` it does not wait for the replicas to terminate.
pub async fn stop(context: &Context, app: &str, timeout: Option<Duration>) -> Result<Outcome> {
    let (namespace, app) = split_namespace(app);
    let ours = stop_app(context, namespace, app).await?;
    let Some(timeout) = timeout else { return Ok(Outcome::of(&ours, End::Submitted)) };
    tokio::select! {
        ended = gone(context, namespace, Some(app), timeout.as_secs()) => ended?,
        by = starter(context, &ours) => anyhow::bail!("{by} has started {namespace}/{app} again meanwhile"),
    }
    context.note(format!("{namespace}/{app} is stopped"));
    Ok(Outcome::of(&ours, End::Stopped))
}

/// Completes with the operator who starts the app after this record has stopped it.
async fn starter(context: &Context, ours: &Record) -> String {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = context.record(&ours.key).await.ok().flatten().and_then(super::stack::Member::of);
        if let Some(now) = now.filter(|it| it.record.rev > ours.rev && !it.submission.stopped) {
            return now.record.writer.to_string();
        }
    }
}

/// Marks an app as stopped and returns its record.
async fn stop_app(context: &Context, namespace: &str, app: &str) -> Result<Record> {
    let record = context.record(&Key::App(namespace, app).to_string()).await?;
    let last = record.filter(|record| record.body.is_some());
    let last = last.ok_or_else(|| no_app(namespace, app))?;
    let submission = Deployment::get(context, namespace, app).await?.in_effect()?;
    if submission.stopped && !submission.stopped_for_restore {
        return Ok(last);
    }
    let ours = submit(
        context,
        Submission { stopped: true, stopped_for_restore: false, run: 0, ..submission },
    )
    .await?;
    context.note(format!("{namespace}/{app} is being stopped"));
    Ok(ours)
}

/// Stops an app whose program exited successfully, so that it is not restarted.
pub(super) async fn stop_program(
    context: &Context,
    (namespace, app): (&str, &str),
    timeout: Duration,
) -> Result<()> {
    stop_app(context, namespace, app).await?;
    gone(context, namespace, Some(app), timeout.as_secs()).await?;
    context.note(format!("{namespace}/{app} is stopped"));
    context.note(format!(
        "{namespace}/{app}: its program exited successfully; `quelea start {namespace}/{app}` runs it again. For one-off tasks, write a spec with `kind = \"job\"`"
    ));
    Ok(())
}

/// Waits until no live node has a replica of an app, or of a whole namespace.
pub async fn gone(
    context: &Context,
    namespace: &str,
    app: Option<&str>,
    timeout_s: u64,
) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(timeout_s);
    let name = format!("{namespace}/{}", app.unwrap_or("*"));
    let mut watched = AppWatcher::new(&context.endpoint, Some(namespace), app).await?;
    let mut has_explained = false;
    loop {
        let left = watched.apps.values().flat_map(|of| &of.pods).filter(|pod| pod.node_alive);
        let left = Vec::from_iter(left.map(|pod| format!("{} on {}", pod.name, pod.node)));
        let problem = if !left.is_empty() {
            format!("still running after {timeout_s} s: {}; see `quelea events`", left.join(", "))
        } else if let Some(problem) = minority(context).await? {
            if !std::mem::replace(&mut has_explained, true) {
                context.note(format!("{name}: waiting: {problem}"));
            }
            problem
        } else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(undecided(format!("{name}: {problem}")));
        }
        watched.next(POLL_INTERVAL).await?;
    }
}

/// Explains why a node that is cut off from most others cannot tell what still runs.
async fn minority(context: &Context) -> Result<Option<String>> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let (alive, silent) = (nodes.count(&["alive"]), nodes.count(&["suspect", "dead"]));
    Ok((alive < silent).then(|| {
        format!(
            "node {} reaches only {alive} of {} nodes, and the others may run replicas until they \
             hear of the change; repeat the command with `--node` through one of them, or remove \
             those that will not come back with `quelea node forget`",
            nodes.answered_by,
            alive + silent
        )
    }))
}
