//! A stored object has the rights of the key that stored it, whoever runs its project next.

use anyhow::{Result, bail};
use client::types::PlannedApp;
use client::{Error, ErrorCode, routes};
use ops_context::context::Context;
use ops_context::report::Silent;
use toml::{Table, Value};

use super::SourceSet;
use super::store::Entry;
use crate::specs::foreign::ComposeOptions;
use crate::specs::{self, Change};

impl SourceSet {
    /// Fails if a stored object gives an app what its author could not have deployed. `change` is
    /// the conversion of `files` with `options`.
    pub(in crate::deploy) async fn check_authors(
        &self,
        context: &Context,
        (files, options): (&[String], &ComposeOptions),
        change: &Change,
    ) -> Result<()> {
        let own = context.own_key().await?.map(|(_, key)| key.namespaces).unwrap_or_default();
        let is_weaker = |limits: &[String]| {
            !limits.is_empty() && (own.is_empty() || own.iter().any(|it| !limits.contains(it)))
        };
        let stored = self.after.iter().filter(|(key, _)| !self.given.contains_key(*key));
        let mut stored = Vec::from_iter(stored.map(|(_, it)| it));
        stored.retain(|it| is_weaker(&it.author_namespaces) && it.app.is_none());
        let shares = |change: &Change| change.stack.as_ref().map_or(0, |it| it.shares.len());
        let documents = Vec::from_iter(change.sources.iter().map(|it| it.document.clone()));
        let mut cleared = Vec::new();
        for entry in stored {
            let limits = &entry.author_namespaces;
            if cleared.contains(&limits) {
                continue;
            }
            if shares(change) == 0 && refusal(context, limits, documents.clone()).await?.is_none() {
                cleared.push(limits);
                continue;
            }
            let mut options = ComposeOptions { is_final: false, ..options.lenient() };
            options.stored.retain(|it| {
                (&it.namespace, &it.kind, &it.name) != (&entry.namespace, &entry.kind, &entry.name)
            });
            let without = specs::change(files, &options, &Silent).unwrap_or_default();
            let mut reason =
                refusal(context, limits, self.contribution(entry, change, &without)?).await?;
            if shares(&without) < shares(change) && self.adds_share(context, change).await? {
                reason = Some("it names a file server that has no storage class".into());
            }
            if let Some(reason) = reason {
                bail!(
                    "the stored {entry} comes from a key for {} alone, which could not deploy it: \
                     {reason}\nto accept it, run a file with that object yourself; to drop it, \
                     `quelea rm` such a file. Nothing was submitted",
                    limits.join(", ")
                );
            }
        }
        Ok(())
    }

    async fn adds_share(&self, context: &Context, change: &Change) -> Result<bool> {
        for share in change.stack.iter().flat_map(|stack| &stack.shares) {
            let class = context.record(&format!("y/{}", share.class)).await?;
            if class.is_none_or(|it| it.is_tombstone()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The specs in which an object decides something that takes rights, each with only the routes
    /// and ports that it adds.
    fn contribution(&self, entry: &Entry, with: &Change, without: &Change) -> Result<Vec<String>> {
        let mut documents = Vec::new();
        for source in &with.sources {
            let other = without.sources.iter().find(|it| it.app() == source.app());
            let old: Table = other.map_or("", |it| &it.document).parse()?;
            let deployed: Table =
                self.deployed.get(&source.app()).map_or("", |it| &it.document).parse()?;
            let mut new: Table = source.document.parse()?;
            let has = |spec: &Table, port: &Value| {
                spec.get("publish").and_then(Value::as_array).is_some_and(|all| all.contains(port))
            };
            // A Service only connects the route of another object with its pods.
            let is_own = |port: &Value| {
                entry.kind != "Service" || port.get("host").or(port.get("hosts")).is_none()
            };
            let mut adds = ["serve", "volume"]
                .iter()
                .any(|key| new.get(*key) != old.get(*key) && new.get(*key) != deployed.get(*key));
            if let Some(Value::Array(ports)) = new.get_mut("publish") {
                ports.retain(|port| is_own(port) && !has(&old, port) && !has(&deployed, port));
                adds |= !ports.is_empty();
            }
            documents.extend(adds.then(|| new.to_string()));
        }
        Ok(documents)
    }
}

/// Why the node would refuse these specs from a key for these namespaces.
async fn refusal(
    context: &Context,
    limits: &[String],
    specs: Vec<String>,
) -> Result<Option<String>> {
    let draft = |document| PlannedApp { document, ..PlannedApp::default() };
    let apps = Vec::from_iter(specs.into_iter().map(draft));
    let route = format!("{}?namespaces={}", routes::check_specs(), limits.join(","));
    match context.endpoint.post::<()>(&route, &apps).await {
        Ok(()) | Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(None),
        Err(error @ Error::Refused { .. }) => Ok(Some(error.to_string())),
        Err(error) => Err(error.into()),
    }
}
