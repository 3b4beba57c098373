//! Deploys an image, a spec, or several specs as one change.

mod changed_files;
mod constraints;
pub mod content;
mod grants;
pub mod host_writers;
mod images;
mod level;
mod mounts;
pub mod plan;
pub mod reach;
pub mod remove;
mod resolve;
pub mod sources;
pub mod sync_status;
pub mod together;
pub mod volumes;
mod wanted;
pub mod withdraw;
mod work_tree;
mod zone;

use crate::release::revisions::Revisions;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use client::types::{AppPhase, PlannedApp};
use client::{Error, ErrorCode, routes};
use planner::{App, Cause, DesiredState, Removal};
use records::Submission;
use sched::spec::demand::{BUDGET_LEVEL, CONTENT_LEVEL, LIFECYCLE_LEVEL, LONG_LISTS_LEVEL};
use sched::spec::{Demand, Kind, NetworkAccess};

pub use self::resolve::resolve;
use self::sources::SourceSet;
use self::volumes::VolumePlan;
use self::volumes::inventory::Inventory;
use crate::app::deployment::{Deployment, newest};
use crate::app::outcome::{End, Outcome};
use crate::app::wait::{WaitOptions, wait};
use crate::release::{Preparation, Receipt, Release, State, writers};
use crate::specs::foreign::{self, ComposeOptions};
use crate::specs::{self, Change, Input, Source, from_image, sites};
use ops_context::context::{Context, split_namespace};
use ops_context::report::Silent;

/// Deploys one image or spec. [`together::run`] deploys several.
pub async fn run(context: &Context, args: &Input, options: &WaitOptions) -> Result<Outcome> {
    let (change, mut volumes) = load(context, args).await?;
    volumes.check()?;
    check_admission(context, &change).await?;
    let source = change.sources.first().context("internal error: there is no spec to deploy")?;
    constraints::warn_unmet(context, &[&source.spec]).await?;
    let submission = resolve(context, args, source).await;
    let submission = match from_image::is_spec(&args.what) {
        true => submission?,
        false => submission.with_context(|| {
            let image = &args.what;
            format!("{image} is not a file, and cannot be run as an image")
        })?,
    };
    let submission = rerun_if_failed(context, submission).await?;
    let submissions = std::slice::from_ref(&submission);
    volumes.place(context, volumes::planned_apps(submissions)).await?;
    let app = App::wanted(submission);
    let revisions = Revisions::read(context, change.namespaces()).await?;
    let last = newest(context, &source.spec.namespace, &source.spec.app).await?;
    // A spec joins the history of its project. The default namespace holds many.
    let has_project = match source.spec.namespace.as_str() {
        "default" | records::backup::NAMESPACE => last.as_ref().is_some_and(|it| it.revision > 0),
        _ => revisions.last().is_some(),
    };
    let state = match has_project || change.set.left().next().is_some() {
        true => State::read(context, change.namespaces()).await?,
        false => State::around(context, &app).await?,
    };
    let is_revision =
        has_project && !state.apps.get(&app.name).is_some_and(|it| it.has(&app.submission));
    let (cause, removals) = (Cause::Files, volumes.removals());
    let mut wanted = DesiredState { cause, apps: vec![app], removals, ..DesiredState::default() };
    for orphan in change.set.left().filter(|it| state.apps.contains_key(*it)) {
        match args.remove_orphans {
            true => _ = wanted.removals.insert(orphan.clone(), Removal::Delete),
            false if wanted.removals.contains_key(orphan) => {}
            false => context.note(crate::app::stack::orphan_warning(orphan)),
        }
    }
    writers::inspect(context, &state, &mut wanted).await?;
    grants::stop_withdrawn(context, &state, &mut wanted).await?;
    crate::release::downgrades::of_files(context, &state, &mut wanted).await?;
    let mut release = Release::new(state, wanted);
    // If the submission is the only write, its own refusal is early enough.
    if !volumes.changes.is_empty() || !release.plan.removals.is_empty() {
        release.check_conflicts(context).await?;
    }
    release.check(context, &args.compose.force)?;
    volumes.report(context);
    context.reporter().before_writes();
    if is_revision {
        begin(context, (&change, &volumes), (&revisions, &mut release), &args.message).await?;
    }
    store_sources(context, &change, &release).await?;
    let ours = apply(context, &release, &volumes, options).await?.into_one()?;
    let outcome = wait(context, &ours, options).await?;
    if outcome.outcome == End::Served {
        reach::report(context, &source.spec).await;
    }
    Ok(outcome)
}

/// Prepares the volumes of a release, and applies it.
async fn apply(
    context: &Context,
    release: &Release,
    volumes: &VolumePlan,
    options: &WaitOptions,
) -> Result<Receipt> {
    let apps = Vec::from_iter(release.wanted.apps.iter().map(|app| app.submission.clone()));
    let work = volumes.apply(context, &apps, release.entry.as_ref());
    let preparation = Preparation { work, needs_stops: volumes.changes_files() };
    release.apply_after(context, preparation, Some(options.timeout)).await
}

/// The first writes of a change that has passed all checks. They affect no pod. A release that
/// makes a revision writes its source objects itself.
async fn store_sources(context: &Context, change: &Change, release: &Release) -> Result<()> {
    for upload in &change.uploads {
        upload.send(context).await.context("nothing was submitted")?;
    }
    let stored = match release.objects.is_empty() {
        true => change.set.store(context).await,
        false => change.set.store_notes(context).await,
    };
    stored.context("no app was submitted")
}

/// Gives a release the project's next revision, and the writes that belong to that.
async fn begin(
    context: &Context,
    (change, volumes): (&Change, &VolumePlan),
    (revisions, release): (&Revisions, &mut Release),
    message: &str,
) -> Result<()> {
    // There is nothing to go back to before the first revision.
    if revisions.current(&release.state.members()) > 0 {
        release.objects = change.set.changes()?;
    }
    revisions.begin(context, release, message).await?;
    release.entry.iter_mut().for_each(|entry| entry.edited_volumes = volumes.edited());
    Ok(())
}

/// A spec as a node needs it before its images are resolved.
fn draft(source: &Source) -> PlannedApp {
    let names = |is_meant: fn(NetworkAccess) -> bool| {
        let entries = source.spec.volumes.iter().filter(|it| it.network.is_some_and(is_meant));
        entries.map(|entry| entry.name.clone()).collect()
    };
    PlannedApp {
        document: source.document.clone(),
        require: Vec::new(),
        network_volumes: names(|_| true),
        replicated_volumes: names(|access| access == NetworkAccess::Replicated),
    }
}

/// Fails if the node would refuse a spec for the operator's rights, another namespace or a disk
/// quota. It comes before the first write, so that such a spec leaves no volume or secret behind.
async fn check_admission(context: &Context, change: &Change) -> Result<()> {
    check_long_lists(context, change).await?;
    let apps = Vec::from_iter(change.sources.iter().map(draft));
    match context.endpoint.post::<()>(&routes::check_specs(), &apps).await {
        // The submission is checked in any case.
        Err(Error::Refused { code: ErrorCode::NoSuchRoute | ErrorCode::TooLarge, .. }) => Ok(()),
        checked => checked.context("nothing was submitted"),
    }
}

/// An older node would only report its own limit, and not that an upgrade raises it.
async fn check_long_lists(context: &Context, change: &Change) -> Result<()> {
    let Some(source) = change.sources.iter().find(|it| it.spec.has_long_lists()) else {
        return Ok(());
    };
    let offers = grants::offers_for(context, &source.spec.namespace).await?.unwrap_or_default();
    let needs = Demand::Pods(LONG_LISTS_LEVEL);
    let old = offers.nodes.into_iter().filter(|(_, features)| !needs.met(features));
    let old = Vec::from_iter(old.map(|(node, _)| node)).join(", ");
    ensure!(
        old.is_empty(),
        "app {} needs {needs}, and these nodes run an older one: {old}; run `quelea node upgrade \
         --all` first. Nothing was submitted",
        source.app()
    );
    Ok(())
}

/// Returns the specs named on the command line, or the one generated for an image, and the plan for
/// their volumes. It changes nothing.
async fn load(context: &Context, args: &Input) -> Result<(Change, VolumePlan)> {
    let (mut change, inventory) = match specs::are_several(&args.all()) {
        true => several(context, args).await?,
        false => {
            let mut change =
                Change { sources: vec![one(context, args).await?], ..Change::default() };
            change.set = SourceSet::of_spec(context, args, &change).await?;
            let inventory = Inventory::read(context, &change).await?;
            (change, inventory)
        }
    };
    grants::fit(context, &mut change, &inventory).await?;
    for new in change.specs() {
        let old =
            inventory.specs().find(|it| (&it.namespace, &it.app) == (&new.namespace, &new.app));
        let is_beside = |app: &str| {
            change.sources.iter().any(|it| it.app() == app)
                || args.remove_orphans && split_namespace(app).0 == new.namespace
        };
        host_writers::check(context, (old, new), is_beside, &args.compose.force).await?;
    }
    let conflicts = changed_files::check(context, &mut change, &inventory).await?;
    volumes::network::resolve(&mut change, &inventory);
    let volumes = VolumePlan::new(context, args, &change, inventory, conflicts).await?;
    Ok((change, volumes))
}

/// How a file is converted depends on its images and the flock's volumes, and which of those matter
/// on the file. So a draft, for an empty flock, comes first.
async fn several(context: &Context, args: &Input) -> Result<(Change, Inventory)> {
    let (what, reporter) = (args.all(), context.reporter());
    let mut lenient = ComposeOptions { is_removal: false, ..args.compose.lenient() };
    let mut draft = specs::change(&what, &lenient, &Silent)
        // Once more, to report the details.
        .or_else(|_| specs::change(&what, &args.compose, reporter))?;
    let mut set = SourceSet::merge(context, args, &draft).await?;
    (lenient.stored, lenient.is_removal) = (set.others(), args.compose.is_removal);
    if !lenient.stored.is_empty() {
        draft = specs::change(&what, &lenient, &Silent)?;
    }
    let images = images::look_up(context, args.pull, &draft).await;
    if images.facts.values().any(|image| !image.volumes.is_empty()) {
        lenient.flock.images.clone_from(&images.facts);
        draft = specs::change(&what, &lenient, &Silent).unwrap_or(draft);
    }
    draft.set = set.clone();
    let inventory = Inventory::read(context, &draft).await?;
    let mut flock = compose::Flock { images: images.facts, ..inventory.for_converter() };
    if draft.specs().any(|spec| !spec.publish.is_empty()) {
        let status: client::types::Status = context.endpoint.get(&client::routes::status()).await?;
        flock.ports = status.published.into_iter().map(|it| (it.port, it.app)).collect();
    }
    if draft.specs().any(|spec| spec.lan.is_some()) {
        let client::types::Nodes { nodes, .. } =
            context.endpoint.get(&client::routes::nodes()).await?;
        flock.interfaces = Some(nodes.into_iter().flat_map(|node| node.interfaces).collect());
    }
    for (namespace, offers) in grants::read(context, &draft).await? {
        flock.grants.extend(offers.nodes.into_values());
        flock.pool.insert(namespace, offers.pool);
    }
    let lacks = |it: Demand| flock.grants.is_empty() || !flock.grants.iter().all(|has| it.met(has));
    flock.is_outdated = lacks(Demand::Volumes(CONTENT_LEVEL));
    flock.lacks_budgets = lacks(Demand::Scheduling(BUDGET_LEVEL));
    flock.lacks_lifecycle = lacks(Demand::Pods(LIFECYCLE_LEVEL));
    let options =
        ComposeOptions { flock, stored: lenient.stored, is_final: true, ..args.compose.clone() };
    let bases = set.bases(&options);
    let known_notes = bases.first().map(|before| before.notes.clone()).unwrap_or_default();
    let options = ComposeOptions { known_notes, ..options };
    let mut change = specs::change(&what, &options, reporter)?;
    set.check_authors(context, (&what, &options), &change).await?;
    set.keep_files(args, &change)?;
    change.pin_configs(reporter)?;
    change.sources.iter_mut().for_each(|source| source.images.clone_from(&images.records));
    content::pin(context, &mut change).await?;
    set.narrow(context, args, &mut change, &bases).await?;
    if let Some(stack) = &mut change.stack {
        if !args.is_preview {
            set.drop_repeated(&mut stack.notes);
        }
        stack.note_defaults(&options.flock);
        foreign::drop_met_notes(context, stack).await;
        foreign::report_notes(stack, reporter);
    }
    change.set = set;
    Ok((change, inventory))
}

async fn one(context: &Context, args: &Input) -> Result<Source> {
    let name = args.what.clone();
    let parse = |document: &str| {
        let parsed = specs::parse(document, &name, context.reporter());
        parsed.map_err(|error| anyhow::anyhow!("{error}; nothing was submitted"))
    };
    if from_image::is_spec(&name) {
        from_image::reject_image_options(args)?;
        let document = specs::read(Path::new(&name), context.reporter())?;
        let document = sites::for_site(document, args.site.as_deref())?;
        let document = specs::in_project(document, &name, &args.compose)?;
        let spec = parse(&document).map_err(|error| match from_image::as_image(&name) {
            Some(image) => error.context(format!(
                "{name} is a local file; to run the image of that name, use {image}"
            )),
            None => error,
        })?;
        return Ok(Source::new(name, document, spec));
    }
    let document = specs::in_project(from_image::spec(args)?, &name, &args.compose)?;
    let spec = parse(&document)?;
    if let Some(now) = newest(context, &spec.namespace, &spec.app).await? {
        let app = format!("{}/{}", spec.namespace, spec.app);
        from_image::check_replacement(args, &app, &now.document)?;
    }
    Ok(Source::new(name, document, spec))
}

/// Handles an unchanged app whose pods have ended: it runs again if it failed, but not if it
/// completed.
async fn rerun_if_failed(context: &Context, submission: Submission) -> Result<Submission> {
    let (namespace, app) = (&submission.namespace, &submission.app);
    if !submission.spec().is_ok_and(|spec| spec.ends() && spec.kind != Kind::Cron) {
        return Ok(submission);
    }
    let Some(last) = Deployment::find(context, namespace, app).await? else {
        return Ok(submission);
    };
    if last.newest.document != submission.document || last.newest.digests() != submission.digests()
    {
        return Ok(submission);
    }
    match last.phase() {
        AppPhase::Failed => {
            context.note(format!("{namespace}/{app} has failed: running it again"));
            Ok(Submission { restarted_ms: last.restart_ms(), ..submission })
        }
        AppPhase::Completed => {
            context.note(format!(
                "{namespace}/{app} has completed; `quelea restart {namespace}/{app}` runs it again"
            ));
            Ok(submission)
        }
        _ => Ok(submission),
    }
}
