//! Printing: tables for people, JSON and names for scripts, colours only on a terminal.
//!
//! All output passes through [`print`], [`eprint`] or [`list`], which escape control characters,
//! because names, reasons and labels come from images, containers and nodes. Only the raw output of
//! `logs`, `exec` and `config get` is written unchanged.

use std::io::IsTerminal as _;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use client::printable::printable;
use comfy_table::{Table, presets};
use serde::Serialize;

use crate::cli::Format;

/// A table column: its heading, whether only `-o wide` shows it, and how to format a cell.
pub struct Column<T> {
    heading: &'static str,
    wide: bool,
    cell: fn(&T) -> String,
}

/// A column that is always shown.
pub const fn column<T>(heading: &'static str, cell: fn(&T) -> String) -> Column<T> {
    Column { heading, wide: false, cell }
}

/// A column that only `-o wide` shows.
pub const fn wide<T>(heading: &'static str, cell: fn(&T) -> String) -> Column<T> {
    Column { heading, wide: true, cell }
}

/// Prints a list in the given format. `name` formats a row for `-o name`.
///
/// # Errors
/// Standard output cannot be written.
pub fn list<T: Serialize>(
    format: Format,
    rows: &[T],
    columns: &[Column<T>],
    name: fn(&T) -> String,
) -> Result<()> {
    use std::io::Write as _;

    let text = match format {
        Format::Json => serde_json::to_string_pretty(rows)? + "\n",
        Format::Name => rows.iter().map(|row| name(row) + "\n").collect(),
        Format::Table | Format::Wide => table(rows, columns, format == Format::Wide) + "\n",
    };
    std::io::stdout().write_all(printable(&text).as_bytes())?;
    Ok(())
}

/// Formats the name of an app or replica as users type it and `-o name` prints it.
#[must_use]
pub fn name(namespace: &str, name: &str) -> String {
    if namespace == "default" { name.to_owned() } else { format!("{namespace}/{name}") }
}

/// A table without borders.
pub fn table<T>(rows: &[T], columns: &[Column<T>], all: bool) -> String {
    grouped_table(None, rows.iter().map(|row| ("", row)), columns, all)
}

/// A table whose first column, if it has a `heading`, names each row's group.
pub fn grouped_table<'a, T: 'a>(
    heading: Option<&str>,
    rows: impl Iterator<Item = (&'a str, &'a T)>,
    columns: &[Column<T>],
    all: bool,
) -> String {
    let columns: Vec<&Column<T>> = columns.iter().filter(|c| all || !c.wide).collect();
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(heading.into_iter().chain(columns.iter().map(|c| c.heading)));
    for (group, row) in rows {
        let group = heading.map(|_| group.to_owned());
        table.add_row(group.into_iter().chain(columns.iter().map(|c| (c.cell)(row))));
    }
    let last = (columns.len() + usize::from(heading.is_some())).saturating_sub(1);
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if at == last { 0 } else { 2 }));
    }
    // Trailing spaces get in the way of copy and paste.
    table
        .lines()
        .map(|line| line.trim_end().to_owned() + "\n")
        .collect::<String>()
        .trim_end()
        .into()
}

/// Prints one JSON value.
///
/// # Errors
/// Standard output cannot be written.
pub fn json(value: &impl Serialize) -> Result<()> {
    println!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}

/// Indents all lines but the first, so that a line of a value cannot pass for a separate entry.
pub fn hanging(text: &str, columns: usize) -> String {
    text.trim_end().replace('\n', &format!("\n{:columns$}", ""))
}

/// Writes to standard error, ignoring errors.
pub fn eprint(text: std::fmt::Arguments<'_>) {
    use std::io::Write as _;

    let _ = std::io::stderr().write_all(printable(&text.to_string()).as_bytes());
}

/// Writes to standard output. On a closed pipe, as after `head`, the process exits quietly.
pub fn print(text: std::fmt::Arguments<'_>) {
    write(&printable(&text.to_string()));
}

/// Clears the terminal from its first line on (ECMA-48: CUP, ED).
pub fn clear() {
    write("\x1b[H\x1b[J");
}

fn write(text: &str) {
    use std::io::Write as _;

    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if is_stdout_closed(&error) => std::process::exit(0),
        // For example a full disk behind `>`: the caller must not take the output as complete.
        Err(error) => {
            eprintln!("quelea: cannot write to standard output: {error}");
            std::process::exit(1);
        }
        Ok(()) => {}
    }
}

/// Whether the error means that standard output was closed, not some other connection.
#[must_use]
pub fn is_stdout_closed(error: &std::io::Error) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    if error.kind() != std::io::ErrorKind::BrokenPipe {
        return false;
    }
    let out = std::io::stdout();
    let mut fds = [PollFd::new(&out, PollFlags::OUT)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    let gone = PollFlags::ERR | PollFlags::HUP;
    poll(&mut fds, Some(&now)).is_ok() && fds.iter().any(|fd| fd.revents().intersects(gone))
}

/// Whether standard error is a terminal and `NO_COLOR` is unset (<https://no-color.org>).
pub fn fancy() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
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
    fn times_and_sizes() {
        assert_eq!(time(0), "1970-01-01T00:00:00Z");
        assert_eq!(time(1_709_210_096_000), "2024-02-29T12:34:56Z");
        assert_eq!(time(1_763_658_191_000), "2025-11-20T17:03:11Z");
        assert_eq!(bytes(512), "512 B");
        assert_eq!(bytes(3 << 20), "3.0 MiB");
        assert_eq!(age(0), "-");
    }

    #[test]
    fn wide_columns_are_hidden_and_blanks_trimmed() {
        let columns = [column("A", |n: &u8| n.to_string()), wide("B", |_| "b".into())];
        assert_eq!(table(&[1, 22], &columns, false), "A\n1\n22");
        assert_eq!(table(&[1], &columns, true), "A  B\n1  b");
    }
}
