//! Parsing and validation of node labels. A label that no expression can name would never match.

use std::net::IpAddr;

use compact::BTreeMap;
use sched::spec::Expr;

use crate::key::{LABEL_BYTES_MAX, LABELS_MAX};

/// Why a node label is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The text lacks the key, the value or the `=`.
    #[error("label {0:?} is not KEY=VALUE")]
    Syntax(String),
    /// The text is a list with commas.
    #[error("{0:?} contains several labels; pass them separately: KEY=VALUE KEY=VALUE")]
    Several(String),
    /// No expression could name the label.
    #[error(
        "invalid label {key:?} = {value:?}: a key has letters, digits, - _ . and /; a value has no \
         spaces or quotes around it and none of = < > [ ] ,"
    )]
    Characters { key: String, value: String },
    /// A setting of `node.toml` stands in the table of labels.
    #[error(
        "`{key} = {value:?}` looks like a setting, but comes after the [labels] header and would \
         be a label: move the line above it"
    )]
    MisplacedSetting { key: String, value: String },
    /// There are more than [`LABELS_MAX`].
    #[error("too many node labels: {0}; the limit is {LABELS_MAX}")]
    TooMany(usize),
    /// A key or value is empty or longer than [`LABEL_BYTES_MAX`].
    #[error("label key or value {0:?} must have 1 to {LABEL_BYTES_MAX} bytes")]
    Length(String),
}

/// Whether expressions such as `disk == ssd` can name a label.
///
/// # Errors
/// [`LabelError::Characters`].
pub fn check_named(key: &str, value: &str) -> Result<(), LabelError> {
    let labels = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let named = Expr::parse(&format!("{key} == \"{value}\"")).is_ok_and(|expr| expr.holds(&labels));
    let control = key.chars().chain(value.chars()).any(char::is_control);
    let plain = !control && !value.starts_with(['"', '\'']);
    if named && plain {
        return Ok(());
    }
    Err(LabelError::Characters { key: key.into(), value: value.into() })
}

/// Detects a setting that was written below the labels' table header and so became a label. Its
/// value distinguishes it from a real label of that name.
///
/// # Errors
/// The label looks like a misplaced setting.
pub fn check_not_misplaced_setting(key: &str, value: &str) -> Result<(), LabelError> {
    let is_setting = match key {
        "state" if value.starts_with("format:") => true,
        "state" => value.starts_with('/') || ["auto", "memory", "disk"].contains(&value),
        "credentials" | "run" => value.starts_with('/'),
        "address" | "join" => value.parse::<IpAddr>().is_ok(),
        "discover" => ["auto", "on", "off"].contains(&value),
        "maintenance" => ["true", "false"].contains(&value),
        _ => false,
    };
    match is_setting {
        false => Ok(()),
        true => Err(LabelError::MisplacedSetting { key: key.into(), value: value.into() }),
    }
}

/// Parses `KEY=VALUE`, trimming both parts.
///
/// # Errors
/// [`LabelError`].
pub fn parse_label(text: &str) -> Result<(String, String), LabelError> {
    let pair = text.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
    let (key, value) = pair
        .filter(|(key, value)| !key.is_empty() && !value.is_empty())
        .ok_or_else(|| LabelError::Syntax(text.into()))?;
    if value.split(',').skip(1).any(|more| more.contains('=')) {
        return Err(LabelError::Several(text.into()));
    }
    check_named(key, value)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Trims all keys and values.
#[must_use]
pub fn trimmed(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.iter().map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misplaced_settings_are_detected_by_their_values() {
        for (key, value) in [
            ("state", "/var/lib/x"),
            ("state", "format:auto"),
            ("address", "10.0.0.11"),
            ("discover", "off"),
        ] {
            let told = check_not_misplaced_setting(key, value).unwrap_err().to_string();
            assert!(told.contains("move the line above it"), "{told}");
        }
        for (key, value) in [("state", "bavaria"), ("address", "street 7"), ("rack", "off")] {
            assert_eq!(check_not_misplaced_setting(key, value), Ok(()));
        }
    }

    #[test]
    fn labels_are_accepted_only_if_expressions_can_name_them() {
        let pair = |key: &str, value: &str| Ok((key.to_owned(), value.to_owned()));
        for (text, want) in [
            ("disk=ssd", pair("disk", "ssd")),
            ("disk = ssd ", pair("disk", "ssd")),
            ("example.com/zone=eu west", pair("example.com/zone", "eu west")),
        ] {
            assert_eq!(parse_label(text), want, "{text}");
        }
        for (text, part) in [
            ("disk", "KEY=VALUE"),
            ("=ssd", "KEY=VALUE"),
            ("disk=ssd,gpu=yes", "pass them separately"),
            ("a b=c", "a key has letters"),
            ("a=b=c", "none of ="),
            ("disk=[ssd]", "none of ="),
            ("disk=a\nb", "invalid label"),
            ("disk=\"ssd\"", "invalid label"),
        ] {
            let error = parse_label(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
