//! Previews the effect of specs.

use anyhow::{Result, bail};
use client::{ErrorCode, full, routes};
use hyper::Method;
use records::Submission;
use sched::Plan;
use sched::spec::{Container, Kind};
use serde::Serialize;

use super::resolve::resolve;
use super::volumes::{Action, UnusedVolume, VolumeChange, VolumePlan, planned_apps};
use super::{check_admission, constraints, load};
use crate::ops::app::changes::{Change, changes};
use crate::ops::app::conflict::difference;
use crate::ops::app::deployment::newest;
use crate::ops::app::stack;
use crate::ops::context::Context;
use crate::ops::failure::Code;
use crate::ops::specs::{self, Input, Source, ValueState, from_image};
use crate::ops::values::versions;
use crate::ops::volumes::named::code_of;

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
    /// The changes to the named volumes that it mounts.
    pub volumes: Vec<VolumeChange>,
    /// Volumes with data that it mounts now, and that no app would mount afterwards.
    pub unused_volumes: Vec<UnusedVolume>,
    /// The secrets and configs of its file that it mounts and that would be stored.
    pub values: Vec<String>,
}

/// The effect that a change would have.
pub struct Preview {
    pub apps: Vec<View>,
    pub volumes: VolumePlan,
    /// What else would happen, one line each: builds, secrets, configs and orphans.
    pub notes: Vec<String>,
    /// The orphans that would be deleted.
    deletions: Vec<String>,
}

/// Plans each app independently of the others.
///
/// # Errors
/// A file is invalid, or `quelea run` would refuse it to protect a volume.
pub async fn plan(context: &Context, args: &Input) -> Result<Preview> {
    if specs::are_several(&args.all()) {
        from_image::reject_image_options(args)?;
    }
    let (mut change, mut volumes) = load(context, args).await?;
    volumes.check()?;
    match check_admission(context, &change).await {
        // The plan lists the conflicts.
        Err(error) if code_of(&error) == Some(ErrorCode::Conflict) => {}
        checked => checked?,
    }
    let mounts = Vec::from_iter(change.specs().map(|spec| {
        let all = spec.containers.iter().flat_map(|c| c.secrets.iter().chain(&c.configs));
        Vec::from_iter(all.map(|given| given.name.clone()))
    }));
    let mut values = change.plan_values(context).await?;
    values.retain(|change| !versions::is_version(&change.value.name));
    let builds = change.stack.as_ref().map_or(&[][..], |stack| &stack.builds);
    constraints::warn_unmet(context, &change.specs().collect::<Vec<_>>()).await?;
    let mut submissions = Vec::new();
    for source in &change.sources {
        let is_built = |c: &Container| builds.iter().any(|build| build.image == c.image);
        submissions.push(match resolve(context, args, source).await {
            Err(_) if source.spec.containers.iter().any(is_built) => None,
            submission => Some(submission?),
        });
    }
    let resolved = Vec::from_iter(submissions.iter().flatten().cloned());
    match volumes.place(context, planned_apps(&resolved)).await {
        // An operator who may not deploy gets the plan without the nodes of new volumes.
        Err(error) if Code::of(&error) == Code::Forbidden => {}
        placed => placed?,
    }
    let mut apps = Vec::new();
    for ((source, submission), mounts) in change.sources.iter().zip(submissions).zip(mounts) {
        let own = values.iter().filter(|it| {
            let is_mounted = mounts.iter().any(|name| versions::belongs_to(name, &it.value.name));
            is_mounted
                && it.value.namespace == source.spec.namespace
                && it.state != ValueState::Unreadable
        });
        let values = own.map(|change| change.value.name.clone()).collect();
        apps.push(View { values, ..of(context, source, submission, &volumes).await? });
    }
    let members = if change.stack.is_some() {
        stack::members(context, change.namespaces()).await?
    } else {
        Vec::new()
    };
    let mut orphans =
        Vec::from_iter(stack::orphans(&members, &change).iter().map(stack::Member::name));
    orphans.retain(|orphan| volumes.deletions().all(|deleted| deleted != orphan));
    let builds = builds.iter().map(|it| {
        format!(
            "image {} is built from {}; if it changes, its pods are replaced",
            it.image, it.context
        )
    });
    let fates = orphans.iter().map(|app| match args.remove_orphans {
        true => format!("{app} is no longer in the file and is deleted; its volumes are kept"),
        false => stack::orphan_warning(app),
    });
    let notes = builds.chain(values.iter().map(ToString::to_string)).chain(fates).collect();
    orphans.retain(|_| args.remove_orphans);
    Ok(Preview { apps, volumes, notes, deletions: orphans })
}

/// Fails if a planned app cannot be placed, exceeds a quota or conflicts with another app.
pub fn check(Preview { apps: views, volumes, deletions, .. }: &Preview) -> Result<()> {
    let unplaced = views.iter().filter(|view| view.plan.pending > 0).map(|view| {
        let View { plan, namespace, app, .. } = view;
        let why = plan.why.as_ref().map(ToString::to_string).unwrap_or_default();
        let of = if views.len() > 1 { format!("{namespace}/{app}: ") } else { String::new() };
        format!("{of}{} replicas cannot be placed: {why}", plan.pending)
    });
    // Another app of the same change may release its port.
    let is_planned = |app: &str| {
        views.iter().any(|v| app == format!("{}/{}", v.namespace, v.app))
            || volumes.deletions().chain(deletions).any(|deleted| deleted == app)
    };
    let conflicts = views.iter().flat_map(|view| &view.plan.conflicts);
    let conflicts = conflicts.filter(|(app, _)| !is_planned(app)).map(|(_, reason)| reason.clone());
    let over_quota = views.iter().filter(|view| !view.plan.quota.is_empty());
    let over_quota = over_quota.map(|v| format!("{}/{}: {}", v.namespace, v.app, v.plan.quota));
    let errors: Vec<String> = unplaced.chain(over_quota).chain(conflicts).collect();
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
    let now = newest(context, &spec.namespace, &spec.app).await?;
    let restarts = source.is_stale && spec.kind != Kind::Job;
    submission.restarted_ms = if restarts { setup::host::wall_ms() } else { 0 };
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
        Some(now) if same(now) && restarts => {
            ": a secret or config that it reads at start changes".into()
        }
        Some(now) if same(now) => ": the spec and its images are unchanged".into(),
        Some(now) => format!(":{}", difference(&now.document, &submission.document)),
    };
    let changes = now.as_ref().and_then(|now| changes(&now.document, &submission.document));
    Ok(View {
        plan,
        namespace: spec.namespace.clone(),
        app: spec.app.clone(),
        is_new: now.is_none(),
        changes: changes.unwrap_or_default(),
        description,
        volumes,
        unused_volumes: unused.cloned().collect(),
        values: Vec::new(),
    })
}
