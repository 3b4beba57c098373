//! The secrets and configs that come with a Compose or Kubernetes file.

use std::fmt;

use anyhow::Result;
use compact::BTreeSet;
use compose::{Conversion, ValueObject};
use gossip::Record;
use planner::script::Value;
use planner::{Secret, SecretChange};
use records::{ConfigObject, Key, MissingRight, Right, Verb};
use releases::Stage;
use sched::Spec;

use super::Source;
use ops_context::context::Context;
use ops_context::failure::{Code, failure};
use ops_objects::values::{self, Provenance, staged, versions};

/// A secret or config of a file, compared with the stored one.
pub struct ValueChange {
    pub value: ValueObject,
    pub state: ValueState,
    /// Why it is [`ValueState::Forbidden`].
    refusal: Option<MissingRight>,
    /// The stored record, and its value if this operator can read it.
    last: Option<Record>,
    old: Option<Vec<u8>>,
}

/// What a deployment does with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueState {
    New,
    Changed,
    Unchanged,
    /// The file has caught up with a secret that was set by hand, and may change it from now on.
    Adopted,
    /// The secret exists, but this operator may neither compare nor replace it. It is kept.
    Unreadable,
    /// This operator may not store the secret.
    Forbidden,
}

impl ValueChange {
    pub(super) fn is_stored(&self) -> bool {
        self.last.is_some()
    }

    /// The stored secret that it replaces, for the planner.
    #[must_use]
    pub fn replaced_secret(&self) -> Option<Secret> {
        let last = self.last.as_ref().filter(|_| self.state == ValueState::Changed)?;
        let is_empty = self.value.bytes.trim_ascii().is_empty();
        values::planned(last, if is_empty { SecretChange::Empty } else { SecretChange::Replace })
    }

    #[must_use]
    pub fn key(&self) -> String {
        key(&self.value)
    }

    /// Whether a release writes it. A config's version has no effect by itself, and comes before.
    #[must_use]
    pub fn is_staged(&self) -> bool {
        self.state != ValueState::Unreadable
            && (self.value.is_secret || !versions::is_version(&self.value.name))
    }

    /// Its records in the release with this id. The replaced value is the way back.
    pub async fn staged(&self, context: &Context, id: u64, now_ms: u64) -> Result<Vec<Value>> {
        let (new, last) = ((&self.value.bytes, self.provenance(now_ms)), self.last.as_ref());
        let old = self.old.as_ref().zip(last.map(Provenance::of));
        let old = old.filter(|_| self.state == ValueState::Changed);
        let later = old.into_iter().flat_map(|old| [(Stage::Undo, old), (Stage::Confirm, new)]);
        let (ring, key, mut values) = (context.trust().await?, self.key(), Vec::new());
        for (stage, (bytes, from)) in later.chain([(Stage::Forward, new)]) {
            let bodies = match self.value.is_secret {
                true => staged::sealed(
                    &ring,
                    (&key, stage.rev(id)),
                    bytes,
                    staged::circle_of(last),
                    from,
                )?,
                false => vec![(key.clone(), ConfigObject { bytes: bytes.clone() }.to_body())],
            };
            values.extend(staged::of_stage(stage, bodies));
        }
        Ok(values)
    }

    /// That of its new value.
    #[must_use]
    pub fn provenance(&self, now_ms: u64) -> Provenance {
        match self.last.as_ref().map(Provenance::of) {
            Some(stored) if self.state == ValueState::Adopted => {
                Provenance { is_manual: false, ..stored }
            }
            Some(stored) if self.old.as_ref() == Some(&self.value.bytes) => stored,
            _ => Provenance { set_ms: now_ms, is_manual: false },
        }
    }

    fn subject(&self) -> String {
        let ValueObject { is_secret, namespace, name, .. } = &self.value;
        format!("{} {namespace}/{name}", if *is_secret { "secret" } else { "config" })
    }
}

impl fmt::Display for ValueChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fate = match self.state {
            ValueState::New => "is new",
            ValueState::Changed => "changes",
            ValueState::Unchanged | ValueState::Adopted => "is unchanged",
            ValueState::Unreadable => {
                "is kept as it is: without the grant `secret`, this key can neither compare nor replace it"
            }
            ValueState::Forbidden => "must be stored, which needs the grant `secret`",
        };
        write!(f, "{} {fate}", self.subject())?;
        self.refusal.iter().try_for_each(|refusal| write!(f, ": {refusal}"))
    }
}

/// Returns a spec's text with versions in place of the stack's configs; the stack gains them.
pub(super) fn pin(source: &Source, stack: &mut Conversion) -> String {
    let namespace = &source.spec.namespace;
    versions::rename(&source.document, |name| {
        let config = find(stack, false, namespace, name)?;
        let name = versions::name(name, &config.bytes);
        if find(stack, false, namespace, &name).is_none() {
            stack.values.push(ValueObject { name: name.clone(), ..config.clone() });
        }
        Some(name)
    })
}

fn find<'a>(
    stack: &'a Conversion,
    is_secret: bool,
    namespace: &str,
    name: &str,
) -> Option<&'a ValueObject> {
    stack
        .values
        .iter()
        .find(|it| (it.is_secret, &*it.namespace, &*it.name) == (is_secret, namespace, name))
}

/// The stack's secrets that a spec mounts.
pub(super) fn secrets_of(spec: &Spec, stack: &Conversion) -> Vec<String> {
    let names = spec.containers.iter().flat_map(|c| &c.secrets).map(|given| given.name.clone());
    let own = names.filter(|name| find(stack, true, &spec.namespace, name).is_some());
    BTreeSet::from_iter(own).into_iter().collect()
}

/// Compares the stack's values with those of the flock.
pub(super) async fn compare(context: &Context, stack: &Conversion) -> Result<Vec<ValueChange>> {
    let mut changes = Vec::new();
    for value in &stack.values {
        let key = key(value);
        let last = context.record(&key).await?.filter(|last| last.body.is_some());
        let may_store = !value.is_secret || {
            let operator = context.operator()?;
            context.trust().await?.allows(operator.name(), Verb::Secret, Some(&value.namespace))
        };
        let old = match &last {
            None => None,
            Some(last) if value.is_secret => {
                let pages = context.records(&format!("{key}/")).await?;
                // A secret that this operator cannot decrypt is sealed again.
                values::open(context, last, &pages).ok().map(|value| value.to_vec())
            }
            Some(last) => {
                let body = last.body.as_deref().unwrap_or_default();
                ConfigObject::from_body(body).ok().map(|object| object.bytes.to_vec())
            }
        };
        let state = match (&last, &old) {
            // The flock has the newest value of an object that is not in the input.
            (Some(_), _) if value.source == compose::Source::Stored => ValueState::Unchanged,
            (Some(last), Some(old)) if *old == value.bytes => {
                match may_store && Provenance::of(last).is_manual {
                    true => ValueState::Adopted,
                    false => ValueState::Unchanged,
                }
            }
            (Some(_), None) if !may_store => ValueState::Unreadable,
            _ if !may_store => ValueState::Forbidden,
            (None, _) => ValueState::New,
            (Some(_), _) => ValueState::Changed,
        };
        let limits = if state == ValueState::Forbidden { context.limits().await? } else { None };
        let right = Right::Verb(Verb::Secret, Some(&value.namespace));
        let refusal = limits.and_then(|(name, grants)| grants.require(&name, right).err());
        changes.push(ValueChange { value: value.clone(), state, refusal, last, old });
    }
    Ok(changes)
}

fn key(ValueObject { is_secret, namespace, name, .. }: &ValueObject) -> String {
    if *is_secret { Key::Sealed(namespace, name) } else { Key::Config(namespace, name) }.to_string()
}

/// Refuses a secret that this operator may not store.
pub fn check_rights(changes: &[ValueChange]) -> Result<()> {
    match changes.iter().find(|change| change.state == ValueState::Forbidden) {
        Some(change) => Err(failure(Code::Forbidden, format!("{change}; nothing was submitted"))),
        None => Ok(()),
    }
}

/// Stores the new versions of configs.
pub async fn store_versions(context: &Context, changes: &[ValueChange]) -> Result<()> {
    for change in changes.iter().filter(|it| !it.is_staged() && !it.value.is_secret) {
        let (key, body) =
            (change.key(), ConfigObject { bytes: change.value.bytes.clone() }.to_body());
        let last = context.record(&key).await?;
        context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
    }
    Ok(())
}

/// Names the values that a release has stored, or could not.
pub fn report_values(context: &Context, changes: &[ValueChange]) {
    for change in changes {
        if change.state == ValueState::Unreadable {
            context.note(change);
        } else if change.is_staged() && change.state != ValueState::Adopted {
            context.note(format!(
                "stored {} ({} bytes)",
                change.subject(),
                change.value.bytes.len()
            ));
        }
    }
}

fn reads_at_start(spec: &Spec, value: &ValueObject) -> bool {
    let lists = spec.containers.iter();
    let mut mounts = lists.flat_map(|c| if value.is_secret { &c.secrets } else { &c.configs });
    value.namespace == spec.namespace
        && mounts.any(|given| given.name == value.name && given.is_read_at_start())
}

/// Whether an app reads a changed value only at start, and so must restart as with Compose.
#[must_use]
pub fn reads(spec: &Spec, changes: &[ValueChange]) -> bool {
    changes.iter().any(|it| it.state == ValueState::Changed && reads_at_start(spec, &it.value))
}

/// When the last of the secrets was set that an app reads at start, and that are as in its file.
pub(super) fn secrets_set_ms(spec: &Spec, changes: &[ValueChange]) -> u64 {
    let same =
        changes.iter().filter(|it| matches!(it.state, ValueState::Unchanged | ValueState::Adopted));
    let read = same.filter(|change| reads_at_start(spec, &change.value));
    read.filter_map(|it| Some(Provenance::of(it.last.as_ref()?).set_ms)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_starts_again_for_a_value_that_it_read_at_its_start() {
        let text = "app = \"shop/web\"\n[[container]]\nname = \"c\"\nimage = \"i\"\nsecrets = [{ name = \"pw\" }]\n\
                    configs = [{ name = \"a.conf\", path = \"/a\" }, { name = \"live\" }]\n";
        let spec = Spec::parse(text, "").unwrap();
        let reads = |is_secret, namespace: &str, name: &str| {
            let (namespace, name, source) =
                (namespace.into(), name.into(), compose::Source::Inline);
            let value = ValueObject { is_secret, namespace, name, bytes: Vec::new(), source };
            reads(
                &spec,
                &[ValueChange {
                    value,
                    state: ValueState::Changed,
                    refusal: None,
                    last: None,
                    old: None,
                }],
            )
        };
        assert!(reads(false, "shop", "a.conf"));
        for (is_secret, namespace, name) in [
            (false, "shop", "live"),
            (true, "shop", "pw"),
            (false, "other", "a.conf"),
            (true, "shop", "a.conf"),
        ] {
            assert!(!reads(is_secret, namespace, name), "{name}");
        }
    }
}
