//! The key table as text: `quelea app spec --help` and `docs/reference/spec.md`.

use std::fmt::Write as _;

use super::foreign::ELSEWHERE;
use super::{SECTIONS, elsewhere};
use crate::spec::diag::nearest;

/// A word that names no key of a spec.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown spec key `{key}`; {}", advice(*.nearest))]
pub struct UnknownKey {
    pub key: String,
    /// A known key with a similar spelling.
    pub nearest: Option<&'static str>,
}

fn advice(nearest: Option<&str>) -> String {
    match nearest {
        Some(near) => format!("did you mean `{near}`?"),
        None => "`quelea app spec --help` lists all keys".to_owned(),
    }
}

/// What `quelea app spec --help` prints: all keys, or those that `word` names: `cpu`,
/// `stop.signal`, `place`.
///
/// # Errors
/// No key or table has that name.
pub fn help(word: Option<&str>) -> Result<String, UnknownKey> {
    let mut out = String::new();
    let Some(word) = word else {
        out.push_str(
            "A spec is TOML. `quelea app spec --help KEY` explains a key and shows an example.\n",
        );
        for section in SECTIONS {
            let _ = write!(out, "\n{}: {}\n", section.name, section.what);
            let width = section.names().map(str::len).max().unwrap_or(0);
            for key in section.keys {
                let _ = writeln!(out, "  {:width$}  {}", key.name, key.what);
            }
        }
        return Ok(out);
    };
    let bare = word.trim_matches(|c| matches!(c, '[' | ']' | '`'));
    let (above, last) =
        bare.rsplit_once('.').map_or((None, bare), |(above, last)| (Some(above), last));
    for section in SECTIONS.iter().filter(|s| above.is_none_or(|above| s.word() == above)) {
        for key in section.keys.iter().filter(|key| key.name == last) {
            let _ = write!(
                out,
                "{} in {}\n  {}\n\n  {}\n\n",
                key.name, section.name, key.what, key.example
            );
        }
    }
    if let Some(section) = SECTIONS.iter().find(|s| above.is_none() && s.word() == last) {
        let _ = write!(out, "{}\n  {}\n", section.name, section.what);
        let width = section.names().map(str::len).max().unwrap_or(0);
        for key in section.keys {
            let _ = writeln!(out, "  {:width$}  {}", key.name, key.what);
        }
        out.push('\n');
    }
    if !out.is_empty() {
        return Ok(out.trim_end().to_owned() + "\n");
    }
    if let Some(here) = elsewhere(bare) {
        return Ok(format!("{bare} is not a key of a spec. In Quelea: {here}\n"));
    }
    let all: Vec<&str> = SECTIONS.iter().flat_map(|s| s.names()).collect();
    Err(UnknownKey { key: word.to_owned(), nearest: nearest(last, &all) })
}

/// `docs/reference/spec.md`.
#[must_use]
pub fn page() -> String {
    let mut out = String::from(
        "# The spec of an app\n\n\
        A spec is a TOML file that `quelea run` takes. This page is generated from the parser's key table: \
        `quelea app spec --help -o wide > docs/reference/spec.md`. \
        `quelea app spec --help KEY` shows one \
        key.\n\n\
        Sizes are written `64Mi`, `1.5Gi`, `1g` or `500M`, times `200ms`, `30s`, `1m30s` or `7d`: as in Docker, Compose and Kubernetes, wherever those agree.\n",
    );
    for section in SECTIONS {
        let _ = write!(
            out,
            "\n## {}\n\n{}\n\n| key | what it does | example |\n|---|---|---|\n",
            section.name, section.what
        );
        let cell = |text: &str| text.replace('|', "\\|");
        for key in section.keys {
            let example = cell(key.example).replace('\n', "`<br>`");
            let _ = writeln!(out, "| `{}` | {} | `{example}` |", key.name, cell(key.what));
        }
        if !section.later.is_empty() {
            let _ = write!(out, "\nNot supported yet: `{}`.\n", section.later.join("`, `"));
        }
    }
    out.push_str(
        "\n## Keys of other tools\n\n| Docker, Compose, Kubernetes | Quelea |\n|---|---|\n",
    );
    for (there, here) in ELSEWHERE {
        let _ = writeln!(out, "| `{there}` | {} |", here.replace('|', "\\|"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_finds_keys_tables_and_foreign_names() {
        let signal = help(Some("stop.signal")).unwrap();
        assert!(
            signal.starts_with("signal in `stop`") && signal.contains("stop = { signal"),
            "{signal}"
        );
        assert!(help(Some("[place]")).unwrap().contains("unique"));
        assert!(help(Some("healthcheck")).unwrap().contains("ready = {"));
        assert!(help(Some("memry")).unwrap_err().to_string().contains("did you mean `memory`?"));
        let all = help(None).unwrap();
        assert!(SECTIONS.iter().flat_map(|s| s.names()).all(|name| all.contains(name)));
    }

    #[test]
    fn the_page_matches_the_key_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/spec.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, page()).unwrap();
        }
        let printed = std::fs::read_to_string(path).unwrap();
        assert!(printed == page(), "run this test with UPDATE_DOCS=1");
    }
}
