//! Stacks: the apps of one namespace or one file, listed and deleted together.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use client::routes;
use client::types::App;
use gossip::Record;
use records::Key;
use sched::Spec;
use serde::Serialize;

use crate::ops::context::Context;
use crate::ops::failure::missing;
use crate::ops::specs::foreign::{self, ComposeOptions};

/// The apps of one namespace.
#[derive(Default, Serialize)]
pub struct Stack {
    pub name: String,
    pub apps: Vec<String>,
    /// Replicas of services and daemons.
    pub ready: u32,
    pub desired: u32,
    /// The number of apps in each phase.
    pub phases: BTreeMap<String, usize>,
}

/// Returns all stacks, by name.
pub async fn list(context: &Context) -> Result<Vec<Stack>> {
    let mut stacks: BTreeMap<String, Stack> = BTreeMap::new();
    for app in context.endpoint.get::<Vec<App>>(&routes::apps()).await? {
        let stack = stacks.entry(app.namespace.clone()).or_default();
        if matches!(app.kind.as_str(), "service" | "daemon") && app.phase != "completed" {
            stack.ready += app.serving();
            stack.desired += app.desired;
        }
        stack.name = app.namespace;
        stack.apps.push(app.app);
        *stack.phases.entry(app.phase).or_default() += 1;
    }
    Ok(stacks.into_values().collect())
}

pub(super) async fn exists(context: &Context, name: &str) -> bool {
    let apps = context.endpoint.get::<Vec<App>>(&routes::apps()).await;
    apps.is_ok_and(|apps| apps.iter().any(|app| app.namespace == name))
}

/// App names have no dots.
pub(super) fn is_file(argument: &str) -> bool {
    argument.contains('.') && Path::new(argument).exists()
}

/// Returns the live records created by `quelea run FILE`. Apps come first, because they read the
/// secrets and configs.
pub(super) async fn records(
    context: &Context,
    file: &str,
    options: &ComposeOptions,
) -> Result<Vec<Record>> {
    let options = ComposeOptions { force: vec!["all".into()], ..options.clone() };
    let stack = foreign::convert(&[file.into()], &options)?;
    let specs = stack.apps.iter().filter_map(|app| Spec::parse(&app.text, file).ok());
    let apps = specs.map(|spec| Key::App(&spec.namespace, &spec.app).to_string());
    let values = stack.values.iter().map(|value| match value.is_secret {
        true => Key::Sealed(&value.namespace, &value.name).to_string(),
        false => Key::Config(&value.namespace, &value.name).to_string(),
    });
    let mut records = Vec::new();
    for key in apps.chain(values) {
        records.extend(context.record(&key).await?.filter(|record| !record.is_tombstone()));
    }
    if records.is_empty() {
        return Err(missing(format!(
            "nothing from {file} exists in the namespace {}; see `quelea ls`",
            stack.namespace
        )));
    }
    Ok(records)
}
