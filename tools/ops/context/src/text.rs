//! Formats names, sizes and times for messages and tables.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

static NAMES_DEFAULT: AtomicBool = AtomicBool::new(false);

/// Has [`name`] write `default/` too, for a user whose bare names are in another namespace.
pub fn name_default_namespace(is_named: bool) {
    NAMES_DEFAULT.store(is_named, Ordering::Relaxed);
}

/// Formats the name of an app or replica as users type it and `-o name` prints it.
#[must_use]
pub fn name(namespace: &str, name: &str) -> String {
    let is_implied = namespace == "default" && !NAMES_DEFAULT.load(Ordering::Relaxed);
    if is_implied { name.to_owned() } else { format!("{namespace}/{name}") }
}

/// Indents all lines but the first, so that a line of a value cannot pass for a separate entry.
pub fn hanging(text: &str, columns: usize) -> String {
    text.trim_end().replace('\n', &format!("\n{:columns$}", ""))
}

/// Leaves out the middle of a text that has more than `bytes_max` bytes.
#[must_use]
pub fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let half = bytes_max.saturating_sub("…".len()) / 2;
    let (end, start) = (text.floor_char_boundary(half), text.ceil_char_boundary(text.len() - half));
    format!("{}…{}", &text[..end], &text[start..])
}

/// Formats a generation; `-` if it is unknown.
#[must_use]
pub fn generation(generation: u64) -> String {
    if generation == 0 { "-".into() } else { generation.to_string() }
}

/// `12.3 MiB`.
pub fn bytes(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    match unit {
        0 => format!("{bytes} B"),
        _ => format!("{value:.1} {}", units.get(unit).unwrap_or(&"")),
    }
}

/// Formats the time since `at_ms`: `42s`, `5m`, `3h`, `2d`; `-` for 0.
pub fn age(at_ms: u64) -> String {
    if at_ms == 0 {
        return "-".into();
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = now.as_secs().saturating_sub(at_ms / 1000);
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7199 => format!("{}m", seconds / 60),
        7200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Parses a label selector. With a value that no label can have, `!=` would select every app.
pub fn selector(text: &str) -> anyhow::Result<sched::spec::Selector> {
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && !"-_./ ,=!<>()[]".contains(*c)) {
        Some(other) => anyhow::bail!("a label cannot contain {other:?}; select by its key alone"),
        None => Ok(text.parse()?),
    }
}

/// An operator, with the person that it acted for: `devs for ann@example.com`.
pub fn actor(operator: &str, person: &str) -> String {
    if person.is_empty() { operator.to_owned() } else { format!("{operator} for {person}") }
}

/// `2025-11-20T17:03:11Z`, UTC.
pub fn time(at_ms: u64) -> String {
    // Civil date from days since 1970, proleptic Gregorian (Howard Hinnant, "chrono-compatible
    // low-level date algorithms").
    let seconds = at_ms / 1000;
    let (days, rest) = (seconds / 86_400 + 719_468, seconds % 86_400);
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
        rest / 3600,
        rest / 60 % 60,
        rest % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends() {
        assert_eq!(shortened("abcdefghij", 10), "abcdefghij");
        assert_eq!(shortened("abcdefghij", 9), "abc…hij");
        assert_eq!(shortened("ééééé", 9), "é…é");
    }

    #[test]
    fn times_and_sizes() {
        assert_eq!(time(0), "1970-01-01T00:00:00Z");
        assert_eq!(time(1_709_210_096_000), "2024-02-29T12:34:56Z");
        assert_eq!(time(1_763_658_191_000), "2025-11-20T17:03:11Z");
        assert_eq!(bytes(512), "512 B");
        assert_eq!(bytes(3 << 20), "3.0 MiB");
        assert_eq!(age(0), "-");
    }
}
