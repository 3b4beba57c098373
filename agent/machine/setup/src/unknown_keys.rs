//! Forward compatibility of a generated `node.toml`. An unknown key in a handwritten file is a typo
//! and is refused. In a generated file it comes from a newer build: the agent must still start, and
//! keeps the key for that build.

use serde::de::DeserializeOwned;
use toml::Table;
use toml::de::{DeTable, DeValue, Deserializer, Error};

/// The first line of a generated file. Existing files are recognised by it, so it must not change.
pub const WRITTEN: &str = "# Written at an adoption. Keys of later versions are passed over.\n";

/// Parses a generated file, skipping unknown keys.
///
/// # Errors
/// The text is not TOML, or a known key has an invalid value.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let mut document = DeTable::parse(text)?;
    loop {
        let mut error = match T::deserialize(Deserializer::from(document.clone())) {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        // serde reports an unknown key by this text alone; `toml` has no error kinds.
        let unknown = error.span().filter(|_| error.message().starts_with("unknown field"));
        if !unknown.is_some_and(|key| remove(document.get_mut(), key.start)) {
            error.set_input(Some(text));
            return Err(error);
        }
    }
}

/// Removes the key that starts at byte `at` of the text. Returns whether there was one.
fn remove(table: &mut DeTable<'_>, at: usize) -> bool {
    if let Some(key) = table.keys().find(|key| key.span().start == at).cloned() {
        return table.remove(&key).is_some();
    }
    table.iter_mut().any(|(_, value)| match value.get_mut() {
        DeValue::Table(table) => remove(table, at),
        _ => false,
    })
}

/// Adds to `new` the keys that only `before` has.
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
