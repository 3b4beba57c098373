//! Resolves an image name: to the image that an operator signed under it, or else at its registry.

use anyhow::{Context as _, Result, bail};
use client::escape;
use client::routes;
use client::types::{Image, Nodes};
use compact::{BTreeMap, BTreeSet};
use compose::PullPolicy;
use fetch::registry::Client;
use imagefs::ImageRecord;
use imagefs::oci::Platform;
use records::Key;
use sched::spec::Expr;

use crate::registry;
use ops_context::context::Context;

/// When to resolve a tag at its registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    Always,
    /// Only if the flock does not have the tag.
    #[default]
    Missing,
    Never,
}

/// Resolves image references. The registry client is created on first use.
pub struct Resolver<'a> {
    context: &'a Context,
    /// The namespace whose logins apply.
    namespace: &'a str,
    pull: Pull,
    client: Option<Client>,
    /// The OCI architectures to resolve for.
    architectures: BTreeSet<String>,
    /// The encoded records that the references last resolved to. The registry is then only asked
    /// whether they changed, which does not count as a pull.
    before: BTreeMap<String, Vec<u8>>,
    policies: BTreeMap<String, PullPolicy>,
}

impl<'a> Resolver<'a> {
    pub fn new(context: &'a Context, namespace: &'a str, pull: Pull) -> Self {
        let (architectures, before) = (BTreeSet::new(), BTreeMap::new());
        Self {
            context,
            namespace,
            pull,
            client: None,
            architectures,
            before,
            policies: BTreeMap::new(),
        }
    }

    /// Sets the previous results, and what a Compose file says about pulling them again.
    pub fn with_previous(
        self,
        before: BTreeMap<String, Vec<u8>>,
        policies: BTreeMap<String, PullPolicy>,
    ) -> Self {
        Self { before, policies, ..self }
    }

    /// Returns the encoded image record. It is signed with the spec, so no node chooses what runs.
    pub async fn resolve(&mut self, reference: &str) -> Result<Vec<u8>> {
        match (self.pull, self.policies.get(reference)) {
            (_, Some(PullPolicy::Never)) => self.find(reference, Pull::Never).await,
            (Pull::Missing, Some(PullPolicy::Always)) => match self.query_registry(reference).await
            {
                Ok(record) => Ok(record),
                Err(error) => {
                    let Ok(kept) = self.find(reference, Pull::Never).await else {
                        return Err(error);
                    };
                    let cause = error.root_cause();
                    self.context
                        .note(format!("cannot pull {reference}: {cause}; using the flock's copy"));
                    Ok(kept)
                }
            },
            (pull, _) => self.find(reference, pull).await,
        }
    }

    async fn find(&mut self, reference: &str, pull: Pull) -> Result<Vec<u8>> {
        let name = imagefs::reference(reference)?;
        if pull != Pull::Always
            && !name.contains('@')
            && let Some(record) = self.context.record(&Key::ImageName(&name).to_string()).await?
            && let Some(body) = record.body
        {
            return Ok(body.to_vec());
        }
        let keeps = pull != Pull::Always && self.policies.contains_key(reference);
        if let Some(before) = self.before.get(reference).filter(|_| keeps) {
            return Ok(before.clone());
        }
        match from_node(self.context, reference, &name).await {
            Ok(bytes) if pull != Pull::Always => Ok(bytes),
            Err(error) if pull == Pull::Never => Err(error),
            _ => self.query_registry(reference).await,
        }
    }

    async fn query_registry(&mut self, reference: &str) -> Result<Vec<u8>> {
        if self.architectures.is_empty() {
            self.architectures = architectures(self.context, &[]).await;
        }
        let before = self.before.get(reference);
        let before = before.and_then(|bytes| Some((bytes, ImageRecord::decode(bytes).ok()?)));
        // The first platform determines the pods' identity, so it must stay the first.
        let first = before.as_ref().and_then(|(_, record)| Platform::parse(&record.platform));
        let mut architectures: Vec<String> = self.architectures.iter().cloned().collect();
        architectures.sort_by_key(|a| first.as_ref().is_none_or(|first| first.architecture != *a));
        let client = match &self.client {
            Some(client) => client,
            None => {
                let settings = registry::settings(self.context, self.namespace, reference).await?;
                self.client.insert(Client::new(settings))
            }
        };
        if let Some((bytes, record)) = &before
            && client.still_resolves_to(reference, &architectures, record).await
        {
            return Ok((*bytes).clone());
        }
        let resolved = client.resolve(reference, &architectures).await;
        let record = resolved.with_context(|| {
            format!(
                "the image {reference} is not in this flock and cannot be pulled from its registry"
            )
        })?;
        self.context.note(format!(
            "resolved {reference} to {} at {}",
            record.manifest_digest, record.origin
        ));
        Ok(record.encode())
    }
}

/// Returns the architectures of the nodes that match `require`. Falls back to all nodes, and then
/// to this machine.
pub async fn architectures(context: &Context, require: &[Expr]) -> BTreeSet<String> {
    let nodes = context.endpoint.get::<Nodes>(&routes::nodes()).await;
    let nodes = nodes.map(|known| known.nodes).unwrap_or_default();
    let of = |require: &[Expr]| -> BTreeSet<String> {
        let fitting = nodes.iter().filter(|node| require.iter().all(|r| r.holds(&node.labels)));
        fitting.filter_map(|node| node.labels.get("arch").cloned()).collect()
    };
    let mut found = of(require);
    if found.is_empty() {
        found = of(&[]);
    }
    if found.is_empty() {
        found.insert(Platform::plain().architecture);
    }
    found
}

/// Looks an image up on the connected node. Only a reference by digest is accepted, because every
/// fetch verifies that.
async fn from_node(context: &Context, reference: &str, name: &str) -> Result<Vec<u8>> {
    let path = format!("{}?reference={}", routes::resolve_image(), escape(reference));
    let image: Image = context.endpoint.get(&path).await?;
    let bytes = identity::hex::decode(&image.record).unwrap_or_default();
    let digest = imagefs::ImageRecord::decode(&bytes)?.manifest_digest.to_string();
    if !name.ends_with(&digest) {
        bail!(
            "{}: the image tag {reference} is not signed by an operator; add the image with `quelea image import`",
            context.endpoint
        );
    }
    Ok(bytes)
}
