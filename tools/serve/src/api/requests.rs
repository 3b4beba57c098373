//! Carries out a request with an `Idempotency-Key` once. A config of the project has the last ones,
//! so a repetition may reach another copy of the service.

use anyhow::Result;
use imagefs::Digest;
use records::{ConfigObject, Key};
use serde::{Deserialize, Serialize};

use super::call::Call;
use super::status::Subject;
use crate::problem::{Problem, Reason};
use ops_deploy::app::stack;

const CONFIG: &str = records::Internal::Requests.name();

/// Older ones are forgotten.
const REQUESTS_MAX: usize = 100;
/// A request that has no result after this time has lost its service.
const RUNNING_MS_MAX: u64 = 5 * 60 * 1000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    /// Hashes of the key, and of the request.
    key: String,
    digest: String,
    began_ms: u64,
    /// The newest record of the project's apps at that time.
    rev: u64,
    /// What it has changed; `None` until it is submitted.
    subject: Option<Subject>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Submit,
    Follow(Subject),
    Refuse(Reason, &'static str),
}

/// What to do about `new`, given the earlier request with its key.
fn step(earlier: Option<&Entry>, new: &Entry) -> Step {
    let Some(earlier) = earlier else { return Step::Submit };
    match &earlier.subject {
        _ if earlier.digest != new.digest => {
            Step::Refuse(Reason::Refused, "was used for another request; send a new key")
        }
        Some(subject) => Step::Follow(subject.clone()),
        None if new.began_ms < earlier.began_ms + RUNNING_MS_MAX => Step::Refuse(
            Reason::Conflict,
            "belongs to a request that is still running, or was interrupted in the last five \
             minutes; repeat it later",
        ),
        None if earlier.rev == new.rev => Step::Submit,
        None => Step::Refuse(
            Reason::Conflict,
            "belongs to a request that was interrupted, and the project has changed since; see \
             its revisions, and send a new key if the change is missing",
        ),
    }
}

async fn load(call: &Call) -> Result<(Option<gossip::Record>, Vec<Entry>)> {
    let record = call.context.record(&Key::Config(call.project(), CONFIG).to_string()).await?;
    let body = record.as_ref().and_then(|it| ConfigObject::from_body(it.body.as_deref()?).ok());
    Ok((record, body.and_then(|it| serde_json::from_slice(&it.bytes).ok()).unwrap_or_default()))
}

/// Replaces or removes the entry with this key.
async fn store(call: &Call, key: &str, entry: Option<Entry>) -> Result<()> {
    let (last, mut entries) = load(call).await?;
    entries.retain(|other| other.key != key);
    entries.extend(entry);
    let kept = &entries[entries.len().saturating_sub(REQUESTS_MAX)..];
    let body = ConfigObject { bytes: serde_json::to_vec(kept)? }.to_body();
    let name = Key::Config(call.project(), CONFIG).to_string();
    let body = (!kept.is_empty()).then_some(body);
    call.context
        .submit(&call.context.operator()?.record(&name, last.as_ref(), body))
        .await
        .map(drop)
}

async fn newest_rev(call: &Call) -> Result<u64> {
    let members = stack::members(&call.context, [call.project()].into()).await?;
    Ok(members.iter().map(|member| member.record.rev).max().unwrap_or(0))
}

pub(super) async fn once(
    call: &Call,
    submit: impl Future<Output = Result<Subject>>,
) -> Result<Subject> {
    let Some(text) = &call.head.key else { return submit.await };
    let key = format!("{:.32}", Digest::of(text.as_bytes()).hex());
    let (digest, rev) = (call.head.digest.clone(), newest_rev(call).await?);
    let new =
        Entry { key: key.clone(), digest, began_ms: setup::host::wall_ms(), rev, subject: None };
    match step(load(call).await?.1.iter().find(|entry| entry.key == key), &new) {
        Step::Submit => store(call, &key, Some(new.clone())).await?,
        Step::Follow(subject) => {
            call.context.note("this request was carried out before; nothing was submitted again");
            return Ok(subject);
        }
        Step::Refuse(code, why) => {
            return Err(Problem::new(code, format!("the Idempotency-Key {text:?} {why}")).into());
        }
    }
    let result = submit.await;
    let entry = match &result {
        Ok(subject) => Some(Entry { subject: Some(subject.clone()), ..new }),
        // A refused request leaves no trace. Otherwise a repetition goes by the project's state.
        Err(_) if newest_rev(call).await.is_ok_and(|now| now == rev) => None,
        Err(_) => Some(Entry { began_ms: 0, ..new }),
    };
    if let Err(error) = store(call, &key, entry).await {
        call.context.note(format!("the result of this Idempotency-Key was not stored: {error:#}"));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_request_is_repeated_only_if_it_has_changed_nothing() {
        let first = Entry { digest: "a".into(), began_ms: 1000, rev: 7, ..Entry::default() };
        let later = Entry { began_ms: 1000 + RUNNING_MS_MAX, ..first.clone() };
        let code = |earlier: &Entry, new: &Entry| match step(Some(earlier), new) {
            Step::Refuse(code, _) => Some(code),
            _ => None,
        };
        assert_eq!(code(&first, &first), Some(Reason::Conflict), "it may still be running");
        assert_eq!(step(Some(&first), &later), Step::Submit);
        assert_eq!(code(&first, &Entry { rev: 8, ..later.clone() }), Some(Reason::Conflict));

        let subject = Subject { revision: Some(3), ..Subject::default() };
        let done = Entry { subject: Some(subject.clone()), ..first };
        assert_eq!(step(Some(&done), &Entry { rev: 9, ..later.clone() }), Step::Follow(subject));
        assert_eq!(code(&done, &Entry { digest: "b".into(), ..later }), Some(Reason::Refused));
    }
}
