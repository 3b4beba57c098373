//! The owners of host names, and sharing a name with other namespaces.

use anyhow::{Result, bail, ensure};
use client::{Error, ErrorCode};
use ops_deploy::app::host_owners::owner;
use records::{HostShares, Key};
use serde::Serialize;

use ops_context::context::Context;
use ops_context::failure::missing;
use ops_deploy::namespace;

/// A host name after a change of its shares.
#[derive(Debug, Serialize)]
pub struct HostName {
    pub host: String,
    pub owner: String,
    pub shared_with: Vec<String>,
}

/// Lets namespaces publish paths of a host name, or ends their routes on it.
pub async fn share(
    context: &Context,
    host: &str,
    namespaces: &[String],
    is_allowed: bool,
) -> Result<HostName> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let owner = match owner(context, &host).await {
        Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => {
            bail!("the node's version has no owners of host names; run `quelea node upgrade --all`")
        }
        owner => owner?.ok_or_else(|| {
            missing(format!("no app publishes the host name {host}; see `quelea ingress ls`"))
        })?,
    };
    let key = Key::Config(&owner, HostShares::CONFIG).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let mut shares = HostShares::from_body(body.unwrap_or_default());
    for other in namespaces {
        namespace::check(other)?;
        ensure!(*other != owner, "{host} belongs to {owner}; name another namespace in --with");
        if !is_allowed && shares.allowed(&host).all(|guest| guest != other) {
            context
                .note(format!("{host} had no share for {other}; see `quelea ingress ls -o wide`"));
        }
        shares.set(&host, other, is_allowed);
    }
    let shared_with = shares.allowed(&host).map(str::to_owned).collect();
    let record = context.operator()?.record(&key, last.as_ref(), Some(shares.into_body()));
    context.submit(&record).await?;
    Ok(HostName { host, owner, shared_with })
}
