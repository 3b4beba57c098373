//! Deletes apps: one, those of a Compose file, or a whole namespace.

use std::time::Duration;

use anyhow::{Context as _, Result};
use compact::BTreeSet;
use gossip::Record;
use planner::{DesiredState, Plan, Removal, Secret, SecretChange};
use records::{Key, Right, Verb};
use sched::Spec;
use serde::Serialize;

use crate::app::deployment::no_app;
use crate::app::stack::{self, Member};
use crate::app::stop::gone;
use crate::deploy::{sources, withdraw};
use crate::release::revisions;
use crate::release::{Release, State};
use crate::specs::Change;
use crate::specs::foreign::ComposeOptions;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::{Code, missing};
use ops_objects::values::{self, versions};

/// The objects that `quelea rm` deleted, each as `NAMESPACE/NAME`.
#[derive(Debug, Default, Serialize)]
pub struct Deletions {
    pub apps: Vec<String>,
    pub sealed: Vec<String>,
    /// The named volumes of those apps, which are not deleted.
    pub kept_volumes: BTreeSet<String>,
}

/// The records to delete.
#[derive(Debug, Default)]
pub struct Selection {
    apps: Vec<Member>,
    /// Secrets and configs. They go last, because running pods may still read them.
    values: Vec<Record>,
    /// A whole namespace, whose pods are all awaited.
    namespace: Option<String>,
}

impl Selection {
    /// Selects an app, or everything that a Compose or Kubernetes file created.
    pub async fn named(
        context: &Context,
        name: &str,
        options: &ComposeOptions,
        with_orphans: bool,
    ) -> Result<Self> {
        match withdraw::select(context, &[name.to_owned()], options, with_orphans).await? {
            Some(selection) => Ok(selection),
            None => Self::app(context, name).await,
        }
    }

    /// As [`Selection::named`]. Files are read together, since one may need another.
    pub async fn of_names(
        context: &Context,
        names: &[String],
        options: &ComposeOptions,
        with_orphans: bool,
    ) -> Result<Self> {
        if let Some(selection) = withdraw::select(context, names, options, with_orphans).await? {
            return Ok(selection);
        }
        let mut all = Self::default();
        for name in names {
            all.add(Self::named(context, name, options, with_orphans).await?);
        }
        Ok(all)
    }

    /// Selects the apps and values of some files.
    pub async fn of_change(context: &Context, change: &Change, with_orphans: bool) -> Result<Self> {
        let members = stack::members(context, change.namespaces()).await?;
        let mut orphans = stack::orphans(&members, change);
        for orphan in orphans.extract_if(.., |_| !with_orphans) {
            context.note(stack::orphan_warning(&orphan.name()));
        }
        let own = members.iter().filter(|member| member.is_in(change)).cloned();
        let values = change.stack.iter().flat_map(|stack| &stack.values);
        let values = values.map(|it| (it.is_secret, it.namespace.clone(), it.name.clone()));
        let mut selection =
            Self::with_values(context, own.chain(orphans).collect(), values.collect(), &members)
                .await?;
        for record in std::mem::take(&mut selection.values) {
            match check_right(context, &record).await {
                Err(error) if Code::of(&error) == Code::Forbidden => {
                    context.note(format!("{error:#}"))
                }
                checked => selection.values.push(checked.map(|()| record)?),
            }
        }
        Ok(selection)
    }

    /// Selects `[NAMESPACE/]APP`.
    pub async fn app(context: &Context, name: &str) -> Result<Self> {
        let (namespace, app) = split_namespace(name);
        match context.record(&Key::App(namespace, app).to_string()).await?.and_then(Member::of) {
            Some(member) => Ok(Self { apps: vec![member], ..Self::default() }),
            None if stack::exists(context, name).await => Err(missing(format!(
                "no app {namespace}/{app}; to delete the stack, use `quelea rm --namespace {name}`"
            ))),
            None => Err(no_app(namespace, app)),
        }
    }

    /// Selects apps with these values and those that came with their files, except for values that
    /// another one of `members` mounts.
    pub async fn with_values(
        context: &Context,
        apps: Vec<Member>,
        mut values: BTreeSet<ValueName>,
        members: &[Member],
    ) -> Result<Self> {
        for Member { submission, .. } in &apps {
            let namespace = &submission.namespace;
            values.extend(
                submission.own_secrets.iter().map(|it| (true, namespace.clone(), it.clone())),
            );
            let configs = versions::needed_by(context, submission).await.unwrap_or_default();
            values.extend(configs.into_iter().map(|(name, _)| (false, namespace.clone(), name)));
        }
        let others = members.iter().filter(|it| apps.iter().all(|app| app.name() != it.name()));
        for spec in others.filter_map(|other| other.spec.as_ref()) {
            values.retain(|value| !mounts(spec, value));
        }
        let mut records = Vec::new();
        for (is_secret, namespace, name) in &values {
            let key = if *is_secret {
                Key::Sealed(namespace, name)
            } else {
                Key::Config(namespace, name)
            };
            records.extend(context.record(&key.to_string()).await?.filter(|it| !it.is_tombstone()));
        }
        Ok(Self { apps, values: records, namespace: None })
    }

    /// Adds what another name has selected.
    pub fn add(&mut self, mut other: Self) {
        other.apps.retain(|app| self.apps.iter().all(|own| own.name() != app.name()));
        other.values.retain(|value| self.values.iter().all(|own| own.key != value.key));
        self.apps.extend(other.apps);
        self.values.extend(other.values);
    }

    /// Leaves out the values of a file that is being deployed, and secrets if they need a grant.
    pub fn keep_values(&mut self, is_kept: impl Fn(Key<'_>) -> bool) {
        self.values.retain(|record| !Key::parse(&record.key).is_some_and(&is_kept));
    }

    /// Selects all apps and secrets of a namespace.
    pub async fn namespace(context: &Context, namespace: &str) -> Result<Self> {
        let apps = stack::members(context, [namespace].into()).await?;
        let mut values = context.records(&format!("x/{namespace}/")).await?;
        values.retain(|record| !record.is_tombstone());
        if apps.is_empty() && values.is_empty() {
            return Err(missing(format!(
                "no apps or secrets in the namespace {namespace}; see `quelea ps`"
            )));
        }
        if let Some(secret) = values.first() {
            check_right(context, secret).await.context("nothing was deleted")?;
        }
        Ok(Self { apps, values, namespace: Some(namespace.to_owned()) })
    }

    /// Its secrets, for the planner.
    pub fn secrets(&self, change: SecretChange) -> impl Iterator<Item = Secret> {
        self.values.iter().filter_map(move |record| values::planned(record, change))
    }

    /// Deletes the values that the plan does not keep, and returns the names of those secrets.
    pub async fn delete_values(&self, context: &Context, plan: &Plan) -> Result<Vec<String>> {
        let (mut sealed, mut namespaces) = (Vec::new(), BTreeSet::new());
        for last in &self.values {
            match Key::parse(&last.key) {
                Some(Key::Sealed(namespace, name)) => match format!("{namespace}/{name}") {
                    name if plan.kept_secrets.contains(&name) => continue,
                    name => sealed.push(name),
                },
                Some(Key::Config(namespace, _)) => drop(namespaces.insert(namespace)),
                _ => {}
            }
            // A release deletes secrets by itself.
            if last.key.starts_with("x/")
                && context.record(&last.key).await?.is_some_and(|it| it.is_tombstone())
            {
                continue;
            }
            let tombstone = context.operator()?.record(&last.key, Some(last), None);
            context.submit(&tombstone).await.with_context(|| {
                format!("{} was not deleted; run `quelea rm` again to continue", last.key)
            })?;
        }
        for namespace in namespaces {
            versions::prune(context, namespace).await?;
        }
        Ok(sealed)
    }

    /// Returns the numbers of apps and of other records.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.apps.len(), self.values.len())
    }
}

/// Fails for a secret that the operator may not delete.
async fn check_right(context: &Context, value: &Record) -> Result<()> {
    let Some(Key::Sealed(namespace, name)) = Key::parse(&value.key) else { return Ok(()) };
    let allowed = context.require(Right::Verb(Verb::Secret, Some(namespace))).await;
    allowed.with_context(|| format!("secret {namespace}/{name} is kept"))
}

/// Whether it is a secret, its namespace, and its name.
type ValueName = (bool, String, String);

fn mounts(spec: &Spec, (is_secret, namespace, name): &ValueName) -> bool {
    let mut all =
        spec.containers.iter().flat_map(|c| if *is_secret { &c.secrets } else { &c.configs });
    spec.namespace == *namespace && all.any(|given| versions::belongs_to(&given.name, name))
}

/// Deletes the selection, each app after those that depend on it have terminated. Without a
/// `timeout` it waits for nothing, and so keeps no order.
pub async fn remove(
    context: &Context,
    selection: &Selection,
    timeout: Option<Duration>,
) -> Result<Deletions> {
    let removals = selection.apps.iter().map(|app| (app.name(), Removal::Delete)).collect();
    // The operator has confirmed the deletion of a namespace's secrets.
    let secrets = selection.secrets(SecretChange::Delete).filter(|_| selection.namespace.is_none());
    let wanted = DesiredState { removals, secrets: secrets.collect(), ..DesiredState::default() };
    let release = Release::new(State::new(selection.apps.clone(), Vec::new())?, wanted);
    release.check(context, &[])?;
    let waited = match release.apply(context, timeout).await {
        Err(error) if Code::of(&error) != Code::Undecided => return Err(error),
        applied => applied,
    };
    let sealed = selection.delete_values(context, &release.plan).await?;
    let namespaces = selection.apps.iter().map(|app| app.submission.namespace.as_str());
    for namespace in BTreeSet::from_iter(namespaces) {
        revisions::prune(context, namespace).await?;
    }
    sources::forget(context, &selection.apps, selection.namespace.as_deref()).await?;
    if let Some(namespace) = &selection.namespace {
        crate::deploy::sync_status::note_deletion(context, namespace).await?;
    }
    waited?;
    if let (Some(namespace), Some(timeout)) = (&selection.namespace, timeout) {
        gone(context, namespace, None, timeout.as_secs()).await?;
    }
    let volumes = selection.apps.iter().flat_map(|app| &app.spec).flat_map(Spec::named_volumes);
    let kept_volumes = volumes.map(|(it, _)| format!("{}/{}", it.namespace, it.app)).collect();
    Ok(Deletions { apps: release.plan.removals.into_keys().collect(), sealed, kept_volumes })
}
