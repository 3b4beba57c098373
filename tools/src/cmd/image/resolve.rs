//! What an image's name means: as an operator of the flock signed it, else as its registry says now.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use client::escape;
use client::types::{Image, Nodes};
use fetch::registry::Client;
use imagefs::ImageRecord;
use imagefs::oci::Platform;
use records::Key;
use sched::spec::Expr;

use crate::cli::Pull;
use crate::cmd::registry;
use crate::context::Context;

/// Finds out what images are meant; a registry's client is made when one has to be asked.
pub(crate) struct Meaning<'a> {
    context: &'a Context,
    /// Whose logins count.
    namespace: &'a str,
    pull: Pull,
    client: Option<Client>,
    /// For which machines images are meant, as OCI names their architecture.
    architectures: BTreeSet<String>,
    /// What the same references meant last, encoded: a registry is then asked whether that has changed, which counts as no pull.
    before: BTreeMap<String, Vec<u8>>,
}

impl<'a> Meaning<'a> {
    pub(crate) fn new(context: &'a Context, namespace: &'a str, pull: Pull) -> Self {
        let (architectures, before) = (BTreeSet::new(), BTreeMap::new());
        Self { context, namespace, pull, client: None, architectures, before }
    }

    /// What the same references meant last.
    pub(crate) fn after(mut self, before: BTreeMap<String, Vec<u8>>) -> Self {
        self.before = before;
        self
    }

    /// The image record's bytes. No node chooses what runs: it is signed with the spec.
    pub(crate) async fn of(&mut self, reference: &str) -> Result<Vec<u8>> {
        let name = imagefs::reference(reference)?;
        if self.pull != Pull::Always
            && !name.contains('@')
            && let Some(record) = self.context.record(&Key::ImageName(&name).to_string()).await?
            && let Some(body) = record.body
        {
            return Ok(body.to_vec());
        }
        match held(self.context, reference, &name).await {
            Ok(bytes) if self.pull != Pull::Always => Ok(bytes),
            Err(error) if self.pull == Pull::Never => Err(error),
            _ => self.ask(reference).await,
        }
    }

    async fn ask(&mut self, reference: &str) -> Result<Vec<u8>> {
        if self.architectures.is_empty() {
            self.architectures = architectures(self.context, &[]).await;
        }
        let before = self.before.get(reference);
        let before = before.and_then(|bytes| Some((bytes, ImageRecord::decode(bytes).ok()?)));
        // The first is what the pods are known by: it stays the one that it was.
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
            && client.still_means(reference, &architectures, record).await
        {
            return Ok((*bytes).clone());
        }
        let asked = client.resolve(reference, &architectures).await;
        let record = asked.with_context(|| {
            format!("no operator has given the image {reference} a name in this flock, and its registry does not give it")
        })?;
        eprintln!("{reference} is {} at {}", record.manifest_digest, record.origin);
        Ok(record.encode())
    }
}

/// The architectures of the nodes that these conditions admit; of all, where they admit none, and of this machine where no node is known.
pub(crate) async fn architectures(context: &Context, require: &[Expr]) -> BTreeSet<String> {
    let nodes = context.endpoint.get::<Nodes>("/v1/nodes").await;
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

/// An image that a node has, by its digest, which whoever fetches it checks; or it is not there, and the node says where it looked.
async fn held(context: &Context, reference: &str, name: &str) -> Result<Vec<u8>> {
    let path = format!("/v1/images/resolve?reference={}", escape(reference));
    let image: Image = context.endpoint.get(&path).await?;
    let bytes = identity::hex::decode(&image.record).unwrap_or_default();
    let digest = imagefs::ImageRecord::decode(&bytes)?.manifest_digest.to_string();
    if !name.ends_with(&digest) {
        bail!(
            "{}: {reference} has no name that an operator signed; name it by `quelea image import`",
            context.endpoint
        );
    }
    Ok(bytes)
}
