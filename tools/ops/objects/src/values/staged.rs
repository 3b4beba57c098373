//! Secrets as a release stages them. A sealed value is bound to its revision, so each stage has
//! its own.

use anyhow::{Result, bail};
use gossip::Record;
use planner::script::Value;
use records::sealed::{Bind, Circle, SealedValue, seal};
use records::{Key, Keyring};
use releases::Stage;

use super::{Provenance, circle, open};
use ops_context::context::Context;

/// Keys with their bodies: any overflow pages of wrapped keys, and then the value.
pub type Bodies = Vec<(String, Vec<u8>)>;

pub fn of_stage(stage: Stage, bodies: Bodies) -> impl Iterator<Item = Value> {
    bodies.into_iter().map(move |(key, body)| Value::new(stage, key, body))
}

/// A secret keeps its readers; all nodes can read a new one.
#[must_use]
pub fn circle_of(last: Option<&Record>) -> Circle {
    let last = last.and_then(|last| SealedValue::decode(last.body.as_deref()?).ok());
    last.map_or_else(|| circle(&[]), |last| last.circle())
}

/// Seals a value for the record with this key and revision.
pub fn sealed(
    ring: &Keyring,
    (key, generation): (&str, u64),
    value: &[u8],
    circle: Circle,
    Provenance { set_ms, is_manual }: Provenance,
) -> Result<Bodies> {
    let Some(Key::Sealed(namespace, name)) = Key::parse(key) else {
        bail!("{key} is not a secret")
    };
    let readers = circle.readers(namespace, ring)?;
    let (body, pages) = seal(value, circle, &readers, &Bind { namespace, name, generation })?;
    let pages =
        (1..).zip(pages).map(|(number, page): (u32, _)| (format!("{key}/{number}"), page.encode()));
    Ok(pages
        .chain([(key.to_owned(), SealedValue { set_ms, is_manual, ..body }.encode())])
        .collect())
}

/// A stored secret with another revision.
pub async fn resealed(context: &Context, last: &Record, rev: u64) -> Result<Bodies> {
    let value = open(context, last, &context.records(&format!("{}/", last.key)).await?)?;
    let ring = context.trust().await?;
    sealed(&ring, (&last.key, rev), &value, circle_of(Some(last)), Provenance::of(last))
}
