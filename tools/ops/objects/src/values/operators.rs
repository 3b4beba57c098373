//! The secrets that an operator's key can read, when it comes and when it goes.

use anyhow::Result;
use gossip::Record;
use records::sealed::{Reader, SealedValue, WrappedKeys};
use records::{Grants, Key, KeyRecord, Verb};

use super::{Readable, login, reseal};
use ops_context::context::Context;

/// The namespace and the name of a secret or a registry login.
fn place(record: &Record) -> Option<(&str, &str)> {
    match Key::parse(&record.key)? {
        // A name with a slash is that of a page of wrapped keys.
        Key::Sealed(namespace, name) if record.body.is_some() && !name.contains('/') => {
            Some((namespace, name))
        }
        _ => None,
    }
}

/// Seals each secret and login again that a key's rights cover, and that is not sealed for it yet.
/// One that fails gets a warning.
pub async fn seal_for_key(context: &Context, operator: &str, key: &KeyRecord) -> Result<()> {
    let (grants, reader) = (Grants::of(key), Reader::of(operator, key)?);
    let all = context.records("x/").await?;
    for last in &all {
        let covered =
            place(last).filter(|(namespace, _)| grants.allow(Verb::Secret, Some(namespace)));
        let Some((namespace, name)) = covered else { continue };
        let prefix = format!("{}/", last.key);
        let pages = all.iter().filter(|page| page.key.starts_with(&prefix));
        let pages =
            Vec::from_iter(pages.filter_map(|it| WrappedKeys::decode(it.body.as_deref()?).ok()));
        let sealed = SealedValue::decode(last.body.as_deref().unwrap_or_default());
        if sealed.is_ok_and(|sealed| sealed.has_reader(&pages, &reader)) {
            continue;
        }
        // Sealing many takes a while, and must not undo a `secret set` of that time.
        let newest = context.record(&last.key).await?.filter(|it| it.body.is_some());
        let Some(newest) = newest else { continue };
        if let Err(error) = async { context.submit(&reseal(context, &newest).await?).await }.await {
            context.reporter().warn(&format!(
                "{operator} cannot read the secret {namespace}/{name} until it is set again: {error:#}"
            ));
        }
    }
    Ok(())
}

/// What a key can decrypt, or get at through a pod or a node.
pub async fn readable_with(context: &Context, grants: &Grants) -> Result<Readable> {
    let mut all = context.all_records("x/").await?;
    all.retain(|record| {
        let may =
            |verb| place(record).is_some_and(|(namespace, _)| grants.allow(verb, Some(namespace)));
        let is_mountable = login(&record.key).is_none();
        may(Verb::Secret)
            || grants.allow(Verb::Node, None)
            || (is_mountable && [Verb::Deploy, Verb::Exec, Verb::Debug].into_iter().any(may))
    });
    Ok(Readable::of(&all))
}
