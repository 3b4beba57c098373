//! Previews the effect of specs.

use anyhow::{Result, bail};
use client::{ErrorCode, full, routes};
use hyper::Method;
use planner::Removal;
use records::Submission;
use sched::Plan;
use serde::Serialize;

use super::mounts::{self, MountView};
use super::volumes::{Action, UnusedVolume, VolumeChange, VolumePlan, planned_apps};
use super::wanted::{Proposal, propose};
use super::{check_admission, constraints, load};
use crate::app::changes::{Change, changes};
use crate::app::conflict::difference;
use crate::app::deployment::Deployment;
use crate::release::Release;
use crate::specs::{self, Input, Source, ValueState, from_image};
use crate::volumes::named::code_of;
use ops_context::context::Context;
use ops_context::failure::Code;
use ops_objects::values::versions;

/// The effect that a spec would have.
#[derive(Serialize)]
pub struct View {
    #[serde(flatten)]
    pub plan: Plan,
    pub namespace: String,
    pub app: String,
    pub is_new: bool,
    /// The spec keys that would change.
    pub changes: Vec<Change>,
    /// The same as text.
    #[serde(skip)]
    pub description: String,
    #[serde(skip)]
    pub document: String,
    /// The changes to the named volumes that it mounts.
    pub volumes: Vec<VolumeChange>,
    /// Volumes with data that it mounts now, and that no app would mount afterwards.
    pub unused_volumes: Vec<UnusedVolume>,
    /// The secrets and configs of its file that it mounts and that would be stored.
    pub values: Vec<String>,
    pub host_access: Box<[String]>,
    pub mounts: Vec<MountView>,
    /// The URLs and ports that it would begin to publish.
    pub publishes: Vec<String>,
}

/// The effect that a change would have.
pub struct Preview {
    pub apps: Vec<View>,
    pub volumes: VolumePlan,
    /// What else would happen, one line each: builds, secrets, configs, orphans and hazards.
    pub notes: Vec<String>,
    /// The secrets of the files that this operator can neither compare nor replace.
    pub unreadable_secrets: Vec<String>,
    /// The apps that would be deleted.
    deletions: Vec<String>,
    /// The ports and host names that two of the apps publish.
    clashes: Vec<String>,
}

impl Preview {
    /// The notes, and what happens to volumes and their former apps.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let volumes = &self.volumes;
        let stops = volumes.predecessors.iter().filter(|old| !old.is_stopped || old.is_deleted);
        let lines = self.notes.iter().cloned().chain(stops.map(ToString::to_string));
        let lines = lines.chain(volumes.changes.iter().map(ToString::to_string));
        lines.chain(volumes.unused.iter().map(ToString::to_string))
    }
}

/// Plans each app independently of the others.
///
/// # Errors
/// A file is invalid, or `quelea run` would refuse it for a hazard.
pub async fn plan(context: &Context, args: &Input) -> Result<Preview> {
    if specs::are_several(&args.all()) {
        from_image::reject_image_options(args)?;
    }
    let (change, volumes) = load(context, &Input { is_preview: true, ..args.clone() }).await?;
    // Scripts of release 0.3 read the plan of a spec that replaces a volume; `check` refuses it.
    let refusal = match volumes.check() {
        Err(refusal) if change.stack.is_some() => return Err(refusal),
        checked => checked.err(),
    };
    preview(context, args, change, volumes).await.map_err(|error| refusal.unwrap_or(error))
}

async fn preview(
    context: &Context,
    args: &Input,
    mut change: specs::Change,
    volumes: VolumePlan,
) -> Result<Preview> {
    match check_admission(context, &change).await {
        // The plan lists the conflicts.
        Err(error) if code_of(&error) == Some(ErrorCode::Conflict) => {}
        checked => checked?,
    }
    constraints::warn_unmet(context, &change.specs().collect::<Vec<_>>()).await?;
    let Proposal { release, mut volumes, unbuilt, orphans, .. } =
        propose(context, args, &mut change, volumes).await?;
    let hazards = release.accepted_hazards(&args.compose.force)?;
    let hazards = hazards.iter().map(|hazard| format!("warning: {}", hazard.effect));
    let hazards = Vec::from_iter(hazards.chain(release.obstacles()));
    let clashes = release.clashes();
    let Release { wanted, plan, mut values, .. } = release;
    values.retain(|it| !versions::is_version(&it.value.name) && it.state != ValueState::Adopted);
    let built = |app: planner::App| (!unbuilt.contains(&app.name)).then_some(app.submission);
    let submissions = Vec::from_iter(wanted.apps.into_iter().map(built));
    let resolved = Vec::from_iter(submissions.iter().flatten().cloned());
    match volumes.place(context, planned_apps(&resolved)).await {
        // An operator who may not deploy gets the plan without the nodes of new volumes.
        Err(error) if Code::of(&error) == Code::Forbidden => {}
        placed => placed?,
    }
    let mut apps = Vec::new();
    for (source, submission) in change.sources.iter().zip(submissions) {
        let own = values.iter().filter(|it| {
            let containers = source.spec.containers.iter();
            let mut mounts = containers.flat_map(|c| c.secrets.iter().chain(&c.configs));
            mounts.any(|given| versions::belongs_to(&given.name, &it.value.name))
                && it.value.namespace == source.spec.namespace
                && it.state != ValueState::Unreadable
        });
        let values = own.map(|change| change.value.name.clone()).collect();
        apps.push(View { values, ..of(context, source, submission, &volumes).await? });
    }
    let builds = change.stack.iter().flat_map(|stack| &stack.builds).map(|it| {
        format!(
            "image {} is built from {}; if it changes, its pods are replaced",
            it.image, it.context
        )
    });
    let notes = builds
        .chain(change.set.edits())
        .chain(values.iter().map(ToString::to_string))
        .chain(orphans)
        .chain(hazards);
    let deleted = plan.removals.into_iter().filter(|(_, removal)| *removal == Removal::Delete);
    let deletions = deleted.map(|(app, _)| app).collect();
    let unreadable = values.iter().filter(|it| it.state == ValueState::Unreadable);
    let unreadable_secrets = unreadable.map(|it| it.value.name.clone()).collect();
    Ok(Preview { apps, volumes, notes: notes.collect(), unreadable_secrets, deletions, clashes })
}

/// Fails if an app would lose a volume, cannot be placed, exceeds a quota or has a conflict.
pub fn check(Preview { apps: views, volumes, deletions, clashes, .. }: &Preview) -> Result<()> {
    volumes.check()?;
    let unplaced = views.iter().filter(|view| view.plan.pending > 0).map(|view| {
        let View { plan, namespace, app, .. } = view;
        let why = plan.why.as_ref().map(ToString::to_string).unwrap_or_default();
        let of = if views.len() > 1 { format!("{namespace}/{app}: ") } else { String::new() };
        format!("{of}{} replicas cannot be placed: {why}", plan.pending)
    });
    // Another app of the same change may release its port.
    let is_planned = |app: &str| {
        views.iter().any(|v| app == format!("{}/{}", v.namespace, v.app))
            || deletions.iter().any(|deleted| deleted == app)
    };
    let conflicts = views.iter().flat_map(|view| &view.plan.conflicts);
    let conflicts = conflicts.filter(|(app, _)| !is_planned(app)).map(|(_, reason)| reason.clone());
    let over_quota = views.iter().filter(|view| !view.plan.quota.is_empty());
    let over_quota = over_quota.map(|v| format!("{}/{}: {}", v.namespace, v.app, v.plan.quota));
    let errors: Vec<String> =
        unplaced.chain(over_quota).chain(conflicts).chain(clashes.clone()).collect();
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    Ok(())
}

async fn of(
    context: &Context,
    source: &Source,
    submission: Option<Submission>,
    volume_plan: &VolumePlan,
) -> Result<View> {
    let spec = &source.spec;
    let volumes = volume_plan.changes_of(spec);
    // By itself, the node would place this app's new volumes without regard to the other apps.
    let home = volumes.iter().find(|change| !change.node.is_empty() && !change.replicated);
    let is_resolved = submission.is_some();
    let unbuilt = || Submission { document: source.document.clone(), ..Submission::default() };
    let mut submission = submission.unwrap_or_else(unbuilt);
    submission.require.extend(home.map(|change| format!("node == {}", change.node)));
    let now = Deployment::find(context, &spec.namespace, &spec.app).await?;
    let now = now.map(|it| it.in_effect()).transpose()?;
    let restarts = submission.restarted_ms > 0;
    let mut plan = Plan::default();
    if is_resolved {
        plan = context
            .endpoint
            .json(Method::POST, &routes::plan(), full(submission.to_body()?))
            .await?;
    }
    // The node cannot foresee that an external volume is adopted, or that one is shared.
    let is_unforeseen = |change: &&VolumeChange| {
        let is_external = spec.volumes.iter().any(|volume| volume.external);
        matches!(change.action, Action::Share | Action::Unreplicate)
            || (change.action == Action::Adopt && is_external)
    };
    if let Some(change) = volumes.iter().find(is_unforeseen).filter(|_| plan.pending > 0) {
        *plan.start.entry(change.node.clone()).or_default() += plan.pending;
        (plan.pending, plan.why) = (0, None);
    }
    let unused = volume_plan.unused.iter().filter(|unused| unused.app == source.app());
    let same = |now: &Submission| {
        now.document == submission.document && now.digests() == submission.digests()
    };
    let description = match &now {
        _ if !is_resolved => ": its pods can be planned once its image is built".to_owned(),
        None => " is new".to_owned(),
        Some(now) if same(now) && restarts && !source.is_stale => ": it starts again".into(),
        Some(now) if same(now) && restarts => {
            ": a secret or config that it reads at start changes".into()
        }
        Some(now) if same(now) => ": the spec and its images are unchanged".into(),
        Some(now) => format!(":{}", difference(&now.document, &submission.document)),
    };
    let changes = now.as_ref().and_then(|now| changes(&now.document, &submission.document));
    let published = |spec: &sched::Spec| {
        Vec::from_iter(spec.publish.iter().flat_map(crate::app::summary::addresses))
    };
    let known =
        now.as_ref().and_then(|now| now.spec().ok()).as_ref().map(published).unwrap_or_default();
    let publishes = published(spec).into_iter().filter(|it| !known.contains(it)).collect();
    Ok(View {
        plan,
        namespace: spec.namespace.clone(),
        app: spec.app.clone(),
        is_new: now.is_none(),
        changes: changes.unwrap_or_default(),
        description,
        document: source.document.clone(),
        volumes,
        unused_volumes: unused.cloned().collect(),
        values: Vec::new(),
        publishes,
        mounts: mounts::of(spec, volume_plan),
        host_access: spec.host_access.clone(),
    })
}
