//! The table of all spec keys, each with its meaning and an example. The parser accepts exactly
//! these, and `quelea app spec --help` and `docs/reference/spec.md` are generated from them.
//!
//! Tests parse each example and compare the page with this table.

mod app;
mod container;
mod example;
mod foreign;
mod network;
mod reference;
mod scheduling;
mod volume;

use toml::de::DeValue;

pub use app::*;
pub use container::*;
pub use foreign::elsewhere;
pub(super) use foreign::foreign;
pub use network::*;
pub use reference::{UnknownKey, help, page};
pub use scheduling::*;
pub use volume::*;

#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    /// Its meaning, format, bounds and default.
    pub what: &'static str,
    /// Valid at the section's [`place`](Section::place).
    pub example: &'static str,
}

/// A table of the spec.
#[derive(Debug)]
pub struct Section {
    /// Its name in messages.
    pub name: &'static str,
    pub what: &'static str,
    /// Where the examples of its keys stand.
    pub place: Place,
    pub keys: &'static [Key],
    /// Reserved keys, refused as not supported yet.
    pub later: &'static [&'static str],
}

/// Where an example stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Top,
    /// In `[[container]]`.
    Container,
    /// In a table of its own: its header, and its required lines.
    Table(&'static str, &'static str),
}

const fn key(name: &'static str, what: &'static str, example: &'static str) -> Key {
    Key { name, what, example }
}

/// The sections of the reference. `live`, `start` and `primary` are covered by `ready`, `configs`
/// by `secrets`, `apart` by `with`, `pre_stop` by `post_start`.
pub const SECTIONS: [&Section; 26] = [
    &SPEC,
    &CONTAINER,
    &READY,
    &STOP,
    &POST_START,
    &BACKOFF,
    &LOG,
    &IO,
    &TMPFS,
    &MOUNTS,
    &SECRETS,
    &VOLUME,
    &COPY,
    &PUBLISH,
    &LAN,
    &SERVICE,
    &ALLOW,
    &PLACE,
    &SPREAD,
    &WITH,
    &SCALE,
    &METRIC,
    &UPDATE,
    &CANARY,
    &DISRUPTION,
    &PARTITION,
];

/// A hint for a key in the wrong table: TOML assigns a line to the last header above it.
pub(super) fn right_place(key: &str) -> Option<String> {
    let has = |section: &Section| section.names().any(|name| name == key);
    if has(&SPEC) {
        Some(format!(
            "`{key}` belongs above all tables: move it to the top of the file, next to `app`"
        ))
    } else {
        has(&CONTAINER).then(|| format!("`{key}` belongs in [[container]]"))
    }
}

impl Section {
    /// The name without brackets or quotes: `container` for `[[container]]`.
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.name.trim_matches(|c| matches!(c, '[' | ']' | '`'))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.keys.iter().map(|key| key.name)
    }

    /// Whether a value has the same type as the key's example.
    pub(super) fn takes(&self, key: &str, value: &DeValue<'_>) -> bool {
        let Some(key) = self.keys.iter().find(|known| known.name == key) else { return false };
        let begin = format!("{} = ", key.name);
        let example = key.example.lines().find_map(|line| line.strip_prefix(&*begin));
        match example.and_then(|value| value.chars().next()) {
            Some('"') => value.is_str(),
            Some('[') => value.is_array(),
            Some('{') => value.is_table(),
            Some('t' | 'f') => value.is_bool(),
            _ => value.is_integer() || value.is_float(),
        }
    }
}
