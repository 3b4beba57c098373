//! What becomes of an app after `quelea run`: `start`, `restart`, `rollback`, `pause`, `resume`, `rm`, `spec`.

pub(super) mod changes;
pub(super) mod history;
pub(super) mod scale;
pub(super) mod stack;
pub(super) mod watch;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::types::AppDetail;
use gossip::Record;
use records::{Key, Submission};
use sched::spec::{Kind, schedule};
use serde::Serialize;

use self::history::older;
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
    let submission =
        newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    if !submission.stopped {
        eprintln!("{namespace}/{app} is not stopped");
        return Outcome::unchanged(&submission).finish(context, format);
    }
    carry_out(context, format, args, Submission { stopped: false, ..submission }).await
}

/// Submits, and waits if that is wanted.
pub(super) async fn carry_out(
    context: &Context,
    format: Format,
    args: &cli::Start,
    submission: Submission,
) -> Result<ExitCode> {
    let ours = submit(context, submission).await?;
    let outcome = match args.detach {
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
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    if now.stopped {
        bail!("{namespace}/{app} is stopped: `quelea start {namespace}/{app}` runs it again");
    }
    let spec = now.spec().ok();
    match spec.map(|spec| (spec.kind, spec.containers.is_empty())) {
        Some((Kind::Cron, _)) => bail!(
            "{namespace}/{app} is a cron app: its next run begins anew anyway, `quelea run-now {namespace}/{app}` begins one now"
        ),
        Some((_, true)) => bail!("{namespace}/{app} is an address for others: it has no pods"),
        _ => {}
    }
    let submission = Submission { restarted_ms: setup::host::wall_ms(), paused: false, ..now };
    carry_out(context, format, args, submission).await
}

/// `quelea rollback`.
pub(super) async fn rollback(
    context: &Context,
    format: Format,
    args: &cli::Rollback,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app.app);
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    let (before, origin) = match args.generation {
        Some(generation) => (older(context, namespace, app, generation, false).await?.1, 0),
        None => {
            let before = previous(context, &now).await?.with_context(|| {
                format!(
                    "no earlier version of {namespace}/{app} is known to have served: choose one by `quelea history {namespace}/{app}` and --generation"
                )
            })?;
            let origin = original(&before);
            (before, origin)
        }
    };
    if before.document == now.document && before.digests() == now.digests() {
        bail!(
            "{namespace}/{app} is what generation {} was; `quelea history {namespace}/{app}` lists the others",
            before.generation
        );
    }
    eprintln!("{namespace}/{app} goes back to generation {}", before.generation);
    let (stopped, run) = (now.stopped, now.run);
    let submission = Submission { stopped, run, paused: false, origin, ..before };
    carry_out(context, format, &args.app, submission).await
}

/// The generation whose version a submission is: a rollback brought back an older one.
fn original(submission: &Submission) -> u64 {
    match submission.origin {
        0 => submission.generation,
        origin => origin,
    }
}

/// The last version that served before the present one. After a rollback that is older than what was brought back: never the
/// version that the operator has just left.
async fn previous(context: &Context, now: &Submission) -> Result<Option<Submission>> {
    let mut from = now.clone();
    loop {
        if from.origin != 0 {
            from = older(context, &now.namespace, &now.app, from.origin, false).await?.1;
        }
        let Some(before) = from.fallback()? else { return Ok(None) };
        if before.document != now.document || before.digests() != now.digests() {
            return Ok(Some(before));
        }
        // Started anew, paused or brought back: the same version once more. Only its own record names what was before it.
        let earlier = original(&before);
        if earlier >= original(&from) {
            return Ok(None);
        }
        from = older(context, &now.namespace, &now.app, earlier, false).await?.1;
    }
}

/// `quelea run-now`.
pub(super) async fn run_now(context: &Context, format: Format, app: &str) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(app);
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    let spec = now.spec().ok();
    if spec.is_none_or(|spec| spec.kind != Kind::Cron) {
        bail!(
            "{namespace}/{app} is no cron app; a job runs again by `quelea stop` and `quelea start`"
        );
    }
    if now.stopped {
        bail!("{namespace}/{app} is stopped: `quelea start {namespace}/{app}` first");
    }
    let run = schedule::minute(setup::host::wall_ms());
    let ours = submit(context, Submission { run, ..now }).await?;
    eprintln!(
        "{namespace}/{app}.{run} begins; `quelea logs -f {namespace}/{app}` shows its output"
    );
    Outcome { run: Some(run), ..Outcome::of(&ours, End::Submitted) }.finish(context, format)
}

/// `quelea pause`.
pub(super) async fn pause(context: &Context, format: Format, app: &str) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(app);
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    let outcome = match now.paused {
        true => Outcome::unchanged(&now),
        false => {
            let ours = submit(context, Submission { paused: true, ..now }).await?;
            Outcome::of(&ours, End::Submitted)
        }
    };
    eprintln!(
        "{namespace}/{app}: its update goes no further until `quelea resume {namespace}/{app}`"
    );
    outcome.finish(context, format)
}

/// `quelea resume`: also of an update that failed and was left where it was.
pub(super) async fn resume(
    context: &Context,
    format: Format,
    args: &cli::Start,
) -> Result<ExitCode> {
    let (namespace, app) = split_namespace(&args.app);
    let now = newest(context, namespace, app).await?.ok_or_else(|| no_app(namespace, app))?;
    carry_out(context, format, args, Submission { paused: false, ..now }).await
}

/// What `quelea rm` deleted, `NAMESPACE/NAME` each.
#[derive(Debug, Default, Serialize)]
struct Removed {
    apps: Vec<String>,
    sealed: Vec<String>,
}

/// `quelea rm`.
pub(super) async fn rm(context: &Context, format: Format, args: &cli::Rm) -> Result<()> {
    let doomed = match (&args.namespace, &args.app) {
        (Some(namespace), _) => doomed(context, namespace, args.yes).await?,
        (None, Some(file)) if self::stack::is_file(file) => {
            self::stack::records(context, file, &args.translation).await?
        }
        (None, Some(name)) => {
            let (namespace, app) = split_namespace(name);
            let last = context.record(&Key::App(namespace, app).to_string()).await?;
            match last.filter(|last| !last.is_tombstone()) {
                Some(last) => vec![last],
                None if self::stack::exists(context, name).await => {
                    return Err(missing(format!(
                        "no app {namespace}/{app}; the stack is deleted by `quelea rm --namespace {name}`"
                    )));
                }
                None => return Err(no_app(namespace, app)),
            }
        }
        (None, None) => bail!("which app? or which --namespace?"),
    };
    let operator = context.operator()?;
    let mut removed = Removed::default();
    for last in &doomed {
        context.submit(&operator.record(&last.key, Some(last), None)).await.with_context(|| {
            format!("{} is not deleted; `quelea rm` again goes on from here", last.key)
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
                let said = if format == Format::Name { "" } else { " is deleted" };
                println!("{name}{said}");
            }
            Ok(())
        }
    }
}

/// All that operators keep in a namespace, once whoever asks has said that it may go.
async fn doomed(context: &Context, namespace: &str, yes: bool) -> Result<Vec<Record>> {
    let mut apps = context.records(&format!("s/{namespace}/")).await?;
    let mut sealed = context.records(&format!("x/{namespace}/")).await?;
    apps.retain(|record| !record.is_tombstone());
    sealed.retain(|record| !record.is_tombstone());
    let count = (apps.len(), sealed.len());
    if count == (0, 0) {
        return Err(missing(format!(
            "no app and no sealed value in the namespace {namespace}; see `quelea ps`"
        )));
    }
    let what = format!("{} apps and {} sealed values of {namespace}", count.0, count.1);
    if !yes {
        if !std::io::stdin().is_terminal() {
            bail!("{what} would be deleted: say so by --yes");
        }
        eprint!("delete {what}? [y/N] ");
        std::io::stderr().flush()?;
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer)?;
        if !matches!(answer.trim(), "y" | "Y" | "yes") {
            bail!("nothing was deleted");
        }
    }
    // Values last: what still runs may read them.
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

/// `quelea spec --help`: its options, then the keys of a spec; with `-o wide` the page of `docs/spec.md`.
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
            let (by, found) = older(context, namespace, app, generation, args.unverified).await?;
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
        // Root on the machine believes its own agent.
        None => {
            let path = format!("/v1/apps/{namespace}/{app}");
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
    // Byte for byte: it may be signed anew.
    std::io::stdout().write_all(view.document.as_bytes())?;
    Ok(())
}
