//! Keeps a spec within the rights of its author when another operator signs it.

use anyhow::Result;
use gossip::Record;
use records::Submission;

use crate::ops::context::Context;

/// Gives `app`, which was made from the stored record `last`, the namespaces of that one's author.
pub async fn keep_limits(context: &Context, app: Submission, last: &Record) -> Result<Submission> {
    let depends_on_rights = app.spec().is_ok_and(|spec| {
        spec.serve.is_for_others() || spec.volumes.iter().any(|volume| volume.path.is_some())
    });
    if !depends_on_rights || !app.author_namespaces.is_empty() {
        return Ok(app);
    }
    let stored = last.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let mut author_namespaces = stored.unwrap_or_default().author_namespaces;
    if author_namespaces.is_empty() && *last.writer != *context.operator()?.name() {
        let author = context.trust().await?.operator(&last.writer);
        author_namespaces = author.map(|key| key.namespaces).unwrap_or_default();
    }
    Ok(Submission { author_namespaces, ..app })
}
