//! What an app's spec amounts to: its images, addresses and volumes.

use anyhow::Result;
use client::routes;
use client::types::AppDetail;
use compact::{BTreeMap, BTreeSet};
use sched::Spec;
use sched::spec::{Publish, VolumeKind};
use serde::Serialize;

use ops_context::context::{Context, split_namespace};

/// The version of an app that is in effect.
#[derive(Debug, Serialize)]
pub struct Summary {
    #[serde(skip)]
    pub document: String,
    /// By name, the digest of each container's image.
    pub images: BTreeMap<String, String>,
    /// URLs, and ports such as `5432/tcp`.
    pub addresses: Vec<String>,
    /// Named volumes as `NAMESPACE/NAME`, and the names of local ones.
    pub volumes: Vec<String>,
}

pub(crate) fn addresses(publish: &Publish) -> Vec<String> {
    let Some(web) = &publish.web else { return vec![publish.name()] };
    let scheme = if web.is_encrypted() { "https" } else { "http" };
    web.hosts.iter().map(|host| format!("{scheme}://{host}{}", web.path)).collect()
}

/// Reads `[NAMESPACE/]APP`.
pub async fn read(context: &Context, app: &str) -> Result<Summary> {
    let (namespace, app) = split_namespace(app);
    let (document, mut images, spec) = if context.has_bundle() {
        let version =
            super::deployment::Deployment::get(context, namespace, app).await?.in_effect()?;
        (version.document.clone(), version.digests(), version.spec().ok())
    } else {
        let AppDetail { document, images, .. } =
            context.endpoint.get(&routes::app(namespace, app)).await?;
        let spec = Spec::parse(&document, app).ok();
        (document, images, spec)
    };
    images.retain(|name, _| !name.starts_with(client::types::CONTENT_REPOSITORY));
    let named = spec
        .iter()
        .flat_map(Spec::named_volumes)
        .map(|(it, _)| format!("{}/{}", it.namespace, it.app));
    let local =
        spec.iter().flat_map(|spec| &spec.volumes).filter(|it| it.kind == VolumeKind::Local);
    let volumes = BTreeSet::from_iter(named.chain(local.map(|it| it.name.clone())));
    let addresses = spec.iter().flat_map(|spec| &spec.publish).flat_map(addresses).collect();
    Ok(Summary { document, images, addresses, volumes: volumes.into_iter().collect() })
}
