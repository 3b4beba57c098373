//! The namespaces that own the host names of an app.

use anyhow::Result;
use client::{Error, ErrorCode, escape, routes};
use compact::{BTreeMap, BTreeSet};
use ops_context::context::Context;
use records::Submission;

pub async fn owner(context: &Context, host: &str) -> Result<Option<String>, Error> {
    context.endpoint.get(&routes::host_owner(escape(host))).await
}

/// The [`Submission::host_owners`] of an app's next version. A free name becomes its namespace's.
pub async fn owners_for(context: &Context, app: &Submission) -> Result<BTreeMap<String, String>> {
    let Some(spec) = app.spec().ok().filter(|_| !app.stopped && !context.is_restoring) else {
        return Ok(app.host_owners.clone());
    };
    let mut owners = BTreeMap::new();
    for host in BTreeSet::from_iter(spec.webs().flat_map(|web| web.hosts.clone())) {
        match owner(context, &host).await {
            Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => break,
            owner => owners.insert(host, owner?.unwrap_or_else(|| app.namespace.clone())),
        };
    }
    Ok(owners)
}
