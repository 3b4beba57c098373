//! Maps the names and paths in a file to the names of volumes in the flock.
//!
//! A name depends on its text alone, and different texts get different names. Stored data is found
//! by these names, so the mapping never changes.

use crate::app;

const NAME_BYTES_MAX: usize = 63;
/// A separator is written as one more hyphen than its index here.
const SEPARATORS: [char; 3] = ['-', '_', '/'];

/// `data` stays, `db_data` becomes `db--data`, and `dir/db` becomes `dir---db`. A text that could
/// not be read back from such a name gets a hash instead.
pub(crate) fn encode(text: &str) -> String {
    let name = text.replace('_', "--").replace('/', "---");
    if is_valid(&name) && decode(&name).as_deref() == Some(text) {
        return name;
    }
    hashed(text, text)
}

/// The inverse of [`encode`], for names without a hash.
pub(crate) fn decode(name: &str) -> Option<String> {
    let (mut text, mut hyphens) = (String::new(), 0);
    for c in name.chars() {
        if c == '-' {
            hyphens += 1;
            continue;
        }
        if hyphens > 0 {
            text.push(*SEPARATORS.get(hyphens - 1)?);
        }
        text.push(c);
        hyphens = 0;
    }
    Some(text)
}

/// For a name that was chosen outside a Compose project: it stays if it is valid.
pub fn keep_or_encode(text: &str) -> String {
    if is_valid(text) { text.to_owned() } else { encode(text) }
}

pub(crate) fn is_valid(name: &str) -> bool {
    !name.is_empty() && app::name(name) == name
}

/// A valid name that resembles `stem`, and differs for each `identity`.
pub(crate) fn hashed(stem: &str, identity: &str) -> String {
    let hash = sched::hash::stable(&[identity.as_bytes()]) as u32;
    let stem = app::name(stem);
    let words: Vec<&str> = stem.split('-').filter(|word| !word.is_empty()).collect();
    let stem = format!("{:.1$}", words.join("-"), NAME_BYTES_MAX - 9);
    app::name(&format!("{}-{hash:08x}", stem.trim_end_matches('-')))
}

#[cfg(test)]
mod tests {
    use compact::BTreeMap;

    use super::*;

    #[test]
    fn names_never_change() {
        let names = ["data", "db-data", "db_data", "dir/data/pg_1", "PG.Data"].map(encode);
        assert_eq!(
            names,
            ["data", "db-data", "db--data", "dir---data---pg--1", "pg-data-651ae06e"]
        );
    }

    #[test]
    fn different_texts_get_different_valid_names() {
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            let longer = texts.iter().flat_map(|text| "aA-_/.é".chars().map(move |c| (text, c)));
            texts = longer.map(|(text, c)| format!("{text}{c}")).chain([String::new()]).collect();
        }
        texts.extend([62, 63, 64, 65, 300].map(|bytes| "a".repeat(bytes)));
        let mut known = BTreeMap::new();
        for text in &texts {
            let name = encode(text);
            assert!(is_valid(&name), "{text}: {name}");
            assert_eq!(known.insert(name, text), None, "{text}");
        }
    }
}
