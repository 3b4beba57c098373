//! Keeps a spec within the rights of its author when another operator signs it.

use anyhow::Result;
use gossip::Record;
use records::Keyring;
use records::Submission;

use ops_context::context::Context;

fn depends_on_rights(app: &Submission) -> bool {
    app.spec().is_ok_and(|spec| {
        spec.serve.is_for_others() || spec.volumes.iter().any(|volume| volume.path.is_some())
    })
}

/// What all lists allow, where an empty one allows everything. An author can write any list into
/// its own submission, so none of them may widen another.
#[must_use]
pub fn intersection(own: &str, lists: &[&[String]]) -> Vec<String> {
    let Some(first) = lists.iter().find(|list| !list.is_empty()) else { return Vec::new() };
    let in_all = |name: &String| lists.iter().all(|list| list.is_empty() || list.contains(name));
    let others = first.iter().filter(|name| name.as_str() != own && in_all(name));
    others.cloned().chain([own.to_owned()]).collect()
}

/// Gives `app`, which was made from the stored record `last`, the namespaces of that one's author.
pub async fn keep_limits(context: &Context, app: Submission, last: &Record) -> Result<Submission> {
    let fallback = app.fallback().ok().flatten();
    if !depends_on_rights(&app) && !fallback.as_ref().is_some_and(depends_on_rights) {
        return Ok(app);
    }
    let stored = last.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let stored = stored.unwrap_or_default().author_namespaces;
    let (trust, is_own) = (context.trust().await?, *last.writer == *context.operator()?.name());
    let current = || trust.operator(&last.writer).filter(|_| !is_own);
    let signer = trust.retired_signer(last).or_else(current);
    let signer = signer.map(|key| key.namespaces).unwrap_or_default();
    let lists = [signer.as_slice(), stored.as_slice(), app.author_namespaces.as_slice()];
    let author_namespaces = intersection(&app.namespace, &lists);
    Ok(Submission { author_namespaces, ..app })
}

/// The namespaces to which the key that has signed a record is limited; empty for all.
#[must_use]
pub fn limits(trust: &Keyring, record: &Record) -> Vec<String> {
    let signer = trust.retired_signer(record).or_else(|| trust.operator(&record.writer));
    signer.map(|key| key.namespaces).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::intersection;

    #[test]
    fn a_list_that_the_author_wrote_cannot_widen_that_of_its_key() {
        let key = ["blog", "ci"].map(String::from);
        let forged = [String::from("shop")];
        assert!(intersection("ci", &[&[], &[]]).is_empty());
        assert_eq!(intersection("ci", &[&[], &key]), ["blog", "ci"]);
        assert_eq!(intersection("ci", &[&key, &forged]), ["ci"]);
    }
}
