//! Keys of a later build in a `node.toml` that a machine wrote. What people write is refused where it has a key that nobody knows, for that is
//! a slip; a machine makes none, and must start with what a later build left it. The keys stay in the file for that build.

use serde::de::DeserializeOwned;
use toml::Table;
use toml::de::{DeTable, DeValue, Deserializer, Error};

/// What such a file begins with.
pub const WRITTEN: &str = "# Written at an adoption. Keys of later versions are passed over.\n";

/// Reads a file that a machine wrote.
///
/// # Errors
/// It is no TOML, or a known key does not hold what it should.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let mut document = DeTable::parse(text)?;
    loop {
        let mut error = match T::deserialize(Deserializer::from(document.clone())) {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        let unknown = error.span().filter(|_| error.message().starts_with("unknown field"));
        if !unknown.is_some_and(|key| remove(document.get_mut(), key.start)) {
            error.set_input(Some(text));
            return Err(error);
        }
    }
}

/// Removes the key at this place of the text; false where there is none.
fn remove(table: &mut DeTable<'_>, at: usize) -> bool {
    if let Some(key) = table.keys().find(|key| key.span().start == at).cloned() {
        return table.remove(&key).is_some();
    }
    table.iter_mut().any(|(_, value)| match value.get_mut() {
        DeValue::Table(table) => remove(table, at),
        _ => false,
    })
}

/// What is written in place of `before`, with the keys that only `before` has.
#[must_use]
pub fn keep(mut new: Table, before: &Table) -> Table {
    for (key, value) in before {
        match (new.get_mut(key), value) {
            (None, value) => drop(new.insert(key.clone(), value.clone())),
            (Some(toml::Value::Table(new)), toml::Value::Table(before)) => {
                *new = keep(std::mem::take(new), before);
            }
            (Some(_), _) => {}
        }
    }
    new
}
