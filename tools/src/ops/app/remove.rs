//! Deletes apps: one, those of a Compose file, or a whole namespace.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use gossip::Record;
use records::{Key, Submission};
use serde::Serialize;

use super::deployment::no_app;
use super::stack;
use super::stop::gone;
use crate::ops::context::{Context, split_namespace};
use crate::ops::failure::missing;
use crate::ops::specs::foreign::ComposeOptions;

/// The objects that `quelea rm` deleted, each as `NAMESPACE/NAME`.
#[derive(Debug, Default, Serialize)]
pub struct Deletions {
    pub apps: Vec<String>,
    pub sealed: Vec<String>,
    /// The named volumes of those apps, which are not deleted.
    pub kept_volumes: BTreeSet<String>,
}

/// The records to delete, in order.
#[derive(Debug)]
pub struct Selection {
    records: Vec<Record>,
    is_namespace: bool,
}

impl Selection {
    /// Selects an app, or everything that a Compose or Kubernetes file created.
    pub async fn named(context: &Context, name: &str, options: &ComposeOptions) -> Result<Self> {
        if stack::is_file(name) {
            let records = stack::records(context, name, options).await?;
            return Ok(Self { records, is_namespace: false });
        }
        let (namespace, app) = split_namespace(name);
        let last = context.record(&Key::App(namespace, app).to_string()).await?;
        match last.filter(|last| !last.is_tombstone()) {
            Some(last) => Ok(Self { records: vec![last], is_namespace: false }),
            None if stack::exists(context, name).await => Err(missing(format!(
                "no app {namespace}/{app}; to delete the stack, use `quelea rm --namespace {name}`"
            ))),
            None => Err(no_app(namespace, app)),
        }
    }

    /// Selects all apps and secrets of a namespace.
    pub async fn namespace(context: &Context, namespace: &str) -> Result<Self> {
        let mut records = context.records(&format!("s/{namespace}/")).await?;
        // Secrets go last, because running pods may still read them.
        records.extend(context.records(&format!("x/{namespace}/")).await?);
        records.retain(|record| !record.is_tombstone());
        if records.is_empty() {
            return Err(missing(format!(
                "no apps or secrets in the namespace {namespace}; see `quelea ps`"
            )));
        }
        Ok(Self { records, is_namespace: true })
    }

    /// Returns the numbers of apps and of other records.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let is_app = |record: &&Record| matches!(Key::parse(&record.key), Some(Key::App(..)));
        let apps = self.records.iter().filter(is_app).count();
        (apps, self.records.len() - apps)
    }
}

/// The named volumes that an app's record mounts, each as `NAMESPACE/NAME`.
fn named_volumes(record: &Record) -> Vec<String> {
    let submission = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let Some(spec) = submission.and_then(|app| app.spec().ok()) else { return Vec::new() };
    spec.named_volumes().map(|(owner, _)| format!("{}/{}", owner.namespace, owner.app)).collect()
}

/// Deletes the selection. Without a `timeout` it does not wait for the replicas to terminate.
pub async fn remove(
    context: &Context,
    selection: &Selection,
    timeout: Option<Duration>,
) -> Result<Deletions> {
    let operator = context.operator()?;
    let mut removed = Deletions::default();
    for last in &selection.records {
        context.submit(&operator.record(&last.key, Some(last), None)).await.with_context(|| {
            format!("{} was not deleted; run `quelea rm` again to continue", last.key)
        })?;
        match Key::parse(&last.key) {
            Some(Key::Sealed(namespace, name)) => {
                removed.sealed.push(format!("{namespace}/{name}"))
            }
            Some(Key::App(namespace, name)) => {
                removed.apps.push(format!("{namespace}/{name}"));
                removed.kept_volumes.extend(named_volumes(last));
            }
            _ => {}
        }
    }
    if let Some(timeout) = timeout {
        for name in &removed.apps {
            let (namespace, app) = split_namespace(name);
            let app = (!selection.is_namespace).then_some(app);
            gone(context, namespace, app, timeout.as_secs()).await?;
        }
    }
    Ok(removed)
}
