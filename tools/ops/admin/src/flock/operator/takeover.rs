//! Keeps the records of an operator in effect when their key loses its rights.

use anyhow::{Context as _, Result, bail};
use gossip::Record;
use records::{Key, Submission, Verb, Writer};

use ops_context::context::Context;
use ops_deploy::app::author;

/// Signs again, with the same content, the records that would become void when an operator loses a
/// permission. Tombstones are included, or a returning node could bring deleted records back.
/// Running it again after an interruption continues the work.
pub(super) async fn take_over(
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
            ops_deploy::release::abandon(context, &record).await?;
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
                ops_objects::values::reseal(context, &last).await?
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

/// The body as it is, unless it would gain rights from the new signature.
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
    let limited = ops_deploy::release::objects::with_author_limits(context, last).await?;
    Ok(Some(limited.unwrap_or_else(|| body.to_vec())))
}
