//! Commands for a deployed app: `start`, `restart`, `rollback`, `pause`, `resume`, `rm`, `spec`.

pub(super) mod changes;
pub(super) mod deployed;
pub(super) mod history;
pub(super) mod run_now;
pub(super) mod scale;
pub(super) mod stack;
pub(super) mod watch;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::types::{AppDetail, Pod};
use client::{only, routes};
use gossip::Record;
use records::{Key, Submission};
use sched::spec::Kind;
use serde::Serialize;

use self::deployed::{Deployment, original, restored};
use self::history::load_generation;
use super::deploy::outcome::{End, Outcome};
use super::deploy::submit::{newest, submit};
use super::deploy::{gone, no_app, wait};
use crate::cli::{self, Format};
use crate::context::{Context, split_namespace};
use crate::exit::missing;
use crate::output;

/// `quelea start`.
pub(super) async fn start(
    context: &Context,
    format: Format,
    args: &cli::Start,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app);
    let now = Deployment::get(context, namespace, app).await?;
    let has_ended = match now.newest.stopped {
        // A node that has not seen the stop yet would keep its completed pods.
        true => {
            let pods = only(&routes::pods(), namespace, app);
            context.endpoint.get::<Vec<Pod>>(&pods).await?.iter().any(|pod| pod.over)
        }
        false => matches!(now.phase(), "completed" | "failed"),
    };
    if !now.newest.stopped && !has_ended {
        let state = now.status.as_ref().filter(|status| status.serving() < status.desired);
        let state = state.map_or_else(String::new, |status| {
            let (ready, desired) = (status.serving(), status.desired);
            format!(
                ", but {ready} of {desired} replicas are ready; see `quelea why {namespace}/{app}`"
            )
        });
        eprintln!("{namespace}/{app} is not stopped{state}");
        return Outcome::unchanged(&now.newest).finish(context, format);
    }
    let mut submission = Submission { stopped: false, ..now.in_effect()? };
    if has_ended {
        (submission.restarted_ms, submission.paused) = (now.restart_ms(), false);
    }
    submit_and_wait(context, format, args, submission).await
}

/// Submits a change and, unless `--detach` is set, waits for it.
pub(super) async fn submit_and_wait(
    context: &Context,
    format: Format,
    args: &cli::Start,
    submission: Submission,
) -> Result<ExitCode> {
    let is_stopped = submission.stopped;
    let has_no_pods = submission.spec().is_ok_and(|spec| spec.serve.is_for_others());
    let ours = submit(context, submission).await?;
    if is_stopped {
        let outcome = Outcome::of(&ours, End::Stopped);
        let name = outcome.name();
        eprintln!("{name} is stopped: the change takes effect with `quelea start {name}`");
        return outcome.finish(context, format);
    }
    let outcome = match args.detach || has_no_pods {
        true => Outcome::of(&ours, End::Submitted),
        false => wait(context, &ours, Duration::from_secs(args.timeout)).await?,
    };
    outcome.finish(context, format)
}

/// `quelea restart`.
pub(super) async fn restart(
    context: &Context,
    format: Format,
    args: &cli::Start,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app);
    let deployment = Deployment::get(context, namespace, app).await?;
    let now = deployment.in_effect()?;
    if now.stopped {
        bail!("{namespace}/{app} is stopped: start it with `quelea start {namespace}/{app}`");
    }
    let spec = now.spec().ok();
    match spec.map(|spec| (spec.kind, spec.containers.is_empty())) {
        Some((Kind::Cron, _)) => bail!(
            "{namespace}/{app} is a cron app, and each run starts new pods: trigger one with `quelea run-now {namespace}/{app}`"
        ),
        Some((_, true)) => bail!("{namespace}/{app} is only a service address: it has no pods"),
        _ => {}
    }
    if deployment.is_rolled_back() {
        eprintln!(
            "{namespace}/{app}: its last update was rolled back; restarting generation {}",
            now.origin
        );
    }
    let submission = Submission { restarted_ms: deployment.restart_ms(), paused: false, ..now };
    submit_and_wait(context, format, args, submission).await
}

/// `quelea rollback`.
pub(super) async fn rollback(
    context: &Context,
    format: Format,
    args: &cli::Rollback,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app.app);
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    let before = match args.generation {
        Some(generation) => load_generation(context, namespace, app, generation, false).await?.1,
        None => previous(context, &now).await?.with_context(|| {
            format!(
                "no earlier version of {namespace}/{app} is known to have been healthy: pick one from `quelea history {namespace}/{app}` and pass --generation"
            )
        })?,
    };
    if before.document == now.document && before.digests() == now.digests() {
        bail!(
            "{namespace}/{app} is already the same as generation {}; `quelea history {namespace}/{app}` lists the others",
            before.generation
        );
    }
    eprintln!("rolling {namespace}/{app} back to generation {}", before.generation);
    let mut submission = restored(before, &now);
    if args.generation.is_some() {
        // The next rollback then returns to the version that this one leaves.
        submission.origin = 0;
    }
    submit_and_wait(context, format, &args.app, submission).await
}

/// Returns the last healthy version before the current one. After a rollback this is older than the
/// restored version, never the one that the operator has just left.
async fn previous(context: &Context, now: &Submission) -> Result<Option<Submission>> {
    let mut from = now.clone();
    loop {
        if from.origin != 0 {
            from = load_generation(context, &now.namespace, &now.app, from.origin, false).await?.1;
        }
        let Some(before) = from.fallback()? else { return Ok(None) };
        if before.document != now.document || before.digests() != now.digests() {
            return Ok(Some(before));
        }
        // A restart, pause or rollback repeats a version. Only the original record names its
        // predecessor.
        let earlier = original(&before);
        if earlier >= original(&from) {
            return Ok(None);
        }
        from = load_generation(context, &now.namespace, &now.app, earlier, false).await?.1;
    }
}

/// `quelea pause`.
pub(super) async fn pause(context: &Context, format: Format, app: &str) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(app);
    let name = format!("{namespace}/{app}");
    let now = Deployment::get(context, namespace, app).await?;
    if now.is_rolled_back() {
        eprintln!("{name} has no rollout to pause: its last update was rolled back");
        return Outcome::unchanged(&now.newest).finish(context, format);
    }
    let is_idle =
        matches!(now.phase(), "steady" | "stopped" | "completed" | "failed" | "scheduled");
    let outcome = match now.newest.paused {
        true => Outcome::unchanged(&now.newest),
        false => {
            let ours = submit(context, Submission { paused: true, ..now.newest }).await?;
            Outcome::of(&ours, End::Submitted)
        }
    };
    if is_idle {
        eprintln!("{name} has no rollout in progress, and the next `quelea run` ends the pause");
    }
    eprintln!("{name}: rollout paused; continue with `quelea resume {name}`");
    outcome.finish(context, format)
}

/// `quelea resume`, which also resumes an update that paused after a failure.
pub(super) async fn resume(
    context: &Context,
    format: Format,
    args: &cli::Start,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app);
    let name = format!("{namespace}/{app}");
    let now = Deployment::get(context, namespace, app).await?;
    if now.is_rolled_back() {
        bail!(
            "{name} is not paused: its last update failed and was rolled back. To try that again, submit it with `quelea run`"
        );
    }
    let has_failed = now.status.as_ref().is_some_and(|status| !status.fault.is_empty());
    if !now.newest.paused && !has_failed {
        let hint = if now.newest.stopped {
            format!("; `quelea start {name}` starts it")
        } else {
            String::new()
        };
        eprintln!("{name} is not paused{hint}");
        return Outcome::unchanged(&now.newest).finish(context, format);
    }
    submit_and_wait(context, format, args, Submission { paused: false, ..now.newest }).await
}

/// The objects that `quelea rm` deleted, each as `NAMESPACE/NAME`.
#[derive(Debug, Default, Serialize)]
struct Deletions {
    apps: Vec<String>,
    sealed: Vec<String>,
}

/// `quelea rm`.
pub(super) async fn rm(context: &Context, format: Format, args: &cli::Rm) -> Result<()> {
    let targets = match (&args.namespace, &args.app) {
        (Some(namespace), _) => namespace_records(context, namespace, args.yes).await?,
        (None, Some(file)) if stack::is_file(file) => {
            stack::records(context, file, &args.translation).await?
        }
        (None, Some(name)) => {
            let (namespace, app) = split_namespace(name);
            let last = context.record(&Key::App(namespace, app).to_string()).await?;
            match last.filter(|last| !last.is_tombstone()) {
                Some(last) => vec![last],
                None if stack::exists(context, name).await => {
                    return Err(missing(format!(
                        "no app {namespace}/{app}; to delete the stack, use `quelea rm --namespace {name}`"
                    )));
                }
                None => return Err(no_app(namespace, app)),
            }
        }
        (None, None) => bail!("specify an app or --namespace"),
    };
    let operator = context.operator()?;
    let mut removed = Deletions::default();
    for last in &targets {
        context.submit(&operator.record(&last.key, Some(last), None)).await.with_context(|| {
            format!("{} was not deleted; run `quelea rm` again to continue", last.key)
        })?;
        match Key::parse(&last.key) {
            Some(Key::Sealed(namespace, name)) => {
                removed.sealed.push(format!("{namespace}/{name}"))
            }
            Some(Key::App(namespace, name)) => removed.apps.push(format!("{namespace}/{name}")),
            _ => {}
        }
    }
    for name in removed.apps.iter().filter(|_| !args.detach) {
        let (namespace, app) = split_namespace(name);
        gone(context, namespace, args.namespace.is_none().then_some(app), args.timeout).await?;
    }
    match format {
        Format::Json => output::json(&removed),
        Format::Name | Format::Table | Format::Wide => {
            for name in removed.apps.iter().chain(&removed.sealed) {
                let suffix = if format == Format::Name { "" } else { " is deleted" };
                println!("{name}{suffix}");
            }
            Ok(())
        }
    }
}

/// Returns all apps and secrets of a namespace, after the user has confirmed their deletion.
async fn namespace_records(context: &Context, namespace: &str, yes: bool) -> Result<Vec<Record>> {
    let mut apps = context.records(&format!("s/{namespace}/")).await?;
    let mut sealed = context.records(&format!("x/{namespace}/")).await?;
    apps.retain(|record| !record.is_tombstone());
    sealed.retain(|record| !record.is_tombstone());
    let count = (apps.len(), sealed.len());
    if count == (0, 0) {
        return Err(missing(format!(
            "no apps or secrets in the namespace {namespace}; see `quelea ps`"
        )));
    }
    let what = format!("{} apps and {} secrets of {namespace}", count.0, count.1);
    if !yes {
        if !std::io::stdin().is_terminal() {
            bail!("{what} would be deleted: confirm with --yes");
        }
        if !crate::terminal::confirm(&format!("delete {what}?"))? {
            bail!("nothing was deleted");
        }
    }
    // Secrets go last, because running pods may still read them.
    Ok(apps.into_iter().chain(sealed).collect())
}

/// `quelea spec -o json`.
#[derive(Serialize)]
struct SpecView {
    namespace: String,
    app: String,
    generation: u64,
    stopped: bool,
    operator: String,
    document: String,
    images: BTreeMap<String, String>,
}

impl SpecView {
    fn new(submission: Submission, operator: &str) -> Self {
        Self {
            images: submission.digests(),
            namespace: submission.namespace,
            app: submission.app,
            generation: submission.generation,
            stopped: submission.stopped,
            operator: operator.to_owned(),
            document: submission.document,
        }
    }
}

/// `quelea spec --help`: prints its options and the spec keys; with `-o wide`, `docs/spec.md`.
pub(super) fn explain(format: Format, key: Option<&str>) -> Result<()> {
    if format == Format::Wide {
        print!("{}", sched::spec::keys::page());
        return Ok(());
    }
    if key.is_none()
        && let Some(command) =
            <cli::Cli as clap::CommandFactory>::command().find_subcommand_mut("spec")
    {
        println!("{}", command.clone().bin_name("quelea spec").render_help());
    }
    print!("{}", sched::spec::keys::help(key).map_err(anyhow::Error::msg)?);
    Ok(())
}

/// `quelea spec`.
pub(super) async fn spec(context: &Context, format: Format, args: &cli::Spec) -> Result<()> {
    let (namespace, app) = split_namespace(args.app.as_deref().unwrap_or_default());
    let view = match args.generation {
        Some(generation) => {
            let (by, found) =
                load_generation(context, namespace, app, generation, args.unverified).await?;
            SpecView::new(found, &by)
        }
        None if context.has_bundle() => {
            let record = context.record(&Key::App(namespace, app).to_string()).await?;
            let record = record.ok_or_else(|| no_app(namespace, app))?;
            let body = record.body.as_deref().ok_or_else(|| {
                missing(format!(
                    "{namespace}/{app} was deleted by {}; `quelea history {namespace}/{app}` may still have it",
                    record.writer
                ))
            })?;
            SpecView::new(Submission::from_body(body)?, &record.writer)
        }
        // Without a bundle nothing can be verified; root on a node trusts its own agent.
        None => {
            let path = routes::app(namespace, app);
            let AppDetail { summary, document, images } = context.endpoint.get(&path).await?;
            SpecView {
                namespace: summary.namespace,
                app: summary.app,
                generation: summary.generation,
                stopped: summary.stopped,
                operator: summary.operator,
                document,
                images,
            }
        }
    };
    if format == Format::Json {
        return output::json(&view);
    }
    // Written unchanged, because the output may be submitted and signed again.
    std::io::stdout().write_all(view.document.as_bytes())?;
    Ok(())
}
