//! Operators and their permissions.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use gossip::Record;
use records::{Grants, Key, KeyRecord, Submission, Verb, Writer};
use serde::Serialize;

use crate::ops::app::author;
use crate::ops::context::Context;
use crate::ops::flocks::Hosts;

/// An operator, as listed.
#[derive(Clone, Debug, Serialize)]
pub struct View {
    pub name: String,
    pub verbs: Vec<String>,
    pub namespaces: Vec<String>,
    /// Whether the operator may also read all other namespaces.
    pub reads_all: bool,
    pub since_ms: u64,
    /// The public key, in hex.
    pub key: String,
    /// The permissions as text.
    #[serde(skip)]
    pub may: String,
}

impl View {
    fn new(record: &Record) -> Option<Self> {
        let Some(Key::OperatorKey(name)) = Key::parse(&record.key) else { return None };
        let key = KeyRecord::decode(record.body.as_deref()?).ok()?;
        Some(Self {
            name: name.to_owned(),
            key: identity::hex::encode(&key.public),
            since_ms: record.at_ms,
            may: Grants::of(&key).words(),
            verbs: key.verbs,
            namespaces: key.namespaces,
            reads_all: key.reads_all,
        })
    }
}

/// Returns all operators.
pub async fn list(context: &Context) -> Result<Vec<View>> {
    Ok(context.records("k/o/").await?.iter().filter_map(View::new).collect())
}

/// Returns the bundle, which must hold the CA key, and the operator's current key record.
async fn lookup(context: &Context, name: &str) -> Result<(Bundle, Option<KeyRecord>)> {
    let bundle = context.bundle()?;
    bundle.authority()?;
    let record = context.record(&Key::OperatorKey(name).to_string()).await?;
    let body = record.and_then(|record| record.body);
    Ok((bundle, body.map(|body| KeyRecord::decode(&body)).transpose()?))
}

fn unknown(name: &str) -> String {
    format!("no operator {name} in this flock; see `quelea flock operator ls`")
}

fn note_unused_verb(context: &Context, granted: &KeyRecord) {
    if !granted.namespaces.is_empty() && granted.verbs.iter().any(|it| it == Verb::Node.as_str()) {
        context
            .note("the verb `node` allows nothing with --namespace; use a second key for machines");
    }
}

/// Adds an operator with the permissions of `granted`, and writes their bundle to `out`.
pub async fn add(context: &Context, name: &str, out: &Path, granted: &KeyRecord) -> Result<View> {
    let (bundle, current) = lookup(context, name).await?;
    if current.is_some() {
        bail!(
            "the flock has an operator {name} already: replace their permissions with `quelea flock operator grant {name} --verb VERBS`, or revoke their key with `quelea flock operator rm {name}`"
        );
    }
    note_unused_verb(context, granted);
    let record = bundle.issue_operator(name, granted, out)?;
    if let Err(error) = context.submit(&record).await {
        // Do not leave a bundle behind that the flock does not accept.
        let _ = std::fs::remove_file(out.join("flock.json"));
        return Err(error.context(format!("operator {name} was not added; try again")));
    }
    let hosts = Hosts::read(bundle.dir())?;
    if !hosts.nodes.is_empty() {
        // With the node addresses, the new operator needs no --node.
        hosts.write(out)?;
    }
    View::new(&record).with_context(|| unknown(name))
}

/// Replaces an operator's permissions. Also returns how many of their records were signed again.
pub async fn grant(context: &Context, name: &str, granted: &KeyRecord) -> Result<(View, usize)> {
    let (bundle, current) = lookup(context, name).await?;
    let current = current.with_context(|| unknown(name))?;
    note_unused_verb(context, granted);
    let new = current.with_rights_of(granted);
    let grants = Grants::of(&new);
    let loses = |verb: Verb, namespace: Option<&str>| !grants.allow(verb, namespace);
    let taken = take_over(context, name, loses).await?;
    let record = bundle.certify(Key::OperatorKey(name), Some(&new))?;
    context.submit(&record).await?;
    let view = View::new(&record).with_context(|| unknown(name))?;
    Ok((view, taken))
}

/// Revokes an operator's key. Returns how many of their records were signed again.
pub async fn remove(context: &Context, name: &str) -> Result<usize> {
    let (bundle, current) = lookup(context, name).await?;
    current.with_context(|| unknown(name))?;
    if context.operator()?.name() == name {
        bail!("you cannot remove yourself ({name}): use another operator whose bundle has ca.key");
    }
    let taken = take_over(context, name, |_, _| true).await?;
    let record = bundle.certify(Key::OperatorKey(name), None)?;
    context.submit(&record).await?;
    Ok(taken)
}

/// Signs again, with the same content, the records that would become void when an operator loses a
/// permission. Tombstones are included, or a returning node could bring deleted records back.
/// Running it again after an interruption continues the work.
async fn take_over(
    context: &Context,
    name: &str,
    loses: impl Fn(Verb, Option<&str>) -> bool,
) -> Result<usize> {
    let me = context.operator()?;
    for record in context.all_records("c/").await? {
        if let Some((namespace, commit)) = releases::commit::parse(&record.key)
            && (commit, name) == (&*record.key, &*record.writer)
            && !record.is_tombstone()
            && me.name() != name
            && loses(Verb::Deploy, Some(namespace))
        {
            crate::ops::release::abandon(context, &record).await?;
        }
    }

    let mut taken = 0;
    for kind in records::OPERATOR_KINDS.iter().filter(|kind| **kind != "k/") {
        for last in context.all_records(kind).await? {
            let lost = match Key::parse(&last.key).map(|key| key.writer()) {
                Some(Writer::Operator(verb, namespace)) => loses(verb, namespace),
                _ => false,
            };
            if &*last.writer != name || !lost {
                continue;
            }
            if me.name() == name {
                bail!(
                    "you are operator {name}, and this change would invalidate your signature on {}: use another operator whose bundle has ca.key",
                    last.key
                );
            }
            // A secret is bound to its revision, so it is sealed again, together with its pages.
            let sealed =
                matches!(Key::parse(&last.key), Some(Key::Sealed(_, name)) if !name.contains('/'));
            if last.key.starts_with("x/") && !sealed && last.body.is_some() {
                continue;
            }
            let record = if sealed && last.body.is_some() {
                crate::ops::values::reseal(context, &last).await?
            } else {
                me.record(&last.key, Some(&last), body_for_takeover(context, &last).await?)
            };
            context.submit(&record).await.with_context(|| {
                format!(
                    "operator {name} is unchanged, because the apps, secrets and settings that \
                     they signed must first be re-signed with your key ({taken} done so far): run \
                     the command again to continue"
                )
            })?;
            taken += 1;
        }
    }
    Ok(taken)
}

/// The body as it is, unless it is a spec that would gain rights from the new signature.
async fn body_for_takeover(context: &Context, last: &Record) -> Result<Option<Vec<u8>>> {
    let Some(body) = last.body.as_deref() else { return Ok(None) };
    if let (Some(Key::App(..)), Ok(app)) = (Key::parse(&last.key), Submission::from_body(body)) {
        let limited = author::keep_limits(context, app.clone(), last).await?;
        if limited != app {
            let name = format!("{}/{}", app.namespace, app.app);
            let advice = || format!("cannot sign app {name}; run `quelea rm {name}` first");
            return Ok(Some(limited.to_body().with_context(advice)?));
        }
    }
    Ok(Some(body.to_vec()))
}
