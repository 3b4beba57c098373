//! What namespaces may reserve.

use anyhow::{Result, bail};
use records::Key;
use sched::NamespaceStatus;
use sched::quota::Quota;

use ops_context::context::Context;
use ops_context::failure::missing;

/// Returns all namespaces with their reservations and limits.
pub async fn namespaces(context: &Context) -> Result<Vec<NamespaceStatus>> {
    Ok(context.endpoint.get(&client::routes::namespaces()).await?)
}

/// Edits a namespace's quota. Returns the status of the namespace, if it still has one.
pub async fn set(
    context: &Context,
    namespace: &str,
    edit: impl FnOnce(&mut Quota) -> Result<()>,
) -> Result<Vec<NamespaceStatus>> {
    update(context, namespace, |old| {
        let mut new = old.cloned().unwrap_or_default();
        edit(&mut new)?;
        let new = Some(new).filter(|quota| *quota != Quota::default());
        if old.is_none() && new.is_none() {
            bail!(
                "no limit given: name a limit, such as --cpu 8; see `quelea flock quota set --help`"
            );
        }
        Ok(new)
    })
    .await
}

/// Removes all limits of a namespace. Returns the same as [`set`].
pub async fn remove(context: &Context, namespace: &str) -> Result<Vec<NamespaceStatus>> {
    update(context, namespace, |old| match old {
        Some(_) => Ok(None),
        None => {
            Err(missing(format!("namespace {namespace} has no quota; see `quelea flock quota ls`")))
        }
    })
    .await
}

async fn update(
    context: &Context,
    namespace: &str,
    replace: impl FnOnce(Option<&Quota>) -> Result<Option<Quota>>,
) -> Result<Vec<NamespaceStatus>> {
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&namespace.len()) || !namespace.chars().all(is_name) {
        bail!(
            "{namespace:?} is not a namespace name: expected 1 to 63 characters of a-z, 0-9 and -"
        );
    }
    let key = Key::Quota(namespace).to_string();
    let last = context.record(&key).await?;
    let old = last.as_ref().and_then(|last| last.body.as_deref()).map(Quota::decode).transpose()?;
    let new = replace(old.as_ref())?;
    if old != new {
        let body = new.as_ref().map(Quota::encode);
        context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    }
    let mut all = namespaces(context).await?;
    all.retain(|status| status.namespace == namespace);
    if all.iter().any(|status| new.as_ref().is_some_and(|quota| !quota.allows(&status.reserved))) {
        context.note(format!(
            "namespace {namespace} is over this quota: its pods keep running, and no further ones start"
        ));
    }
    Ok(all)
}
