//! Printing: tables for people, JSON and names for scripts, colours only on a terminal.
//!
//! All output passes through [`print`], [`eprint`] or [`list`], which escape control characters,
//! because names, reasons and labels come from images, containers and nodes. Only the raw output of
//! `logs`, `exec` and `config get` is written unchanged.

pub(crate) mod capture;
pub mod lists;
pub(crate) mod live;
pub mod node;
pub mod quota;
pub mod racks;
pub mod rollout;
pub mod session;
pub mod upload;
pub mod watch;

use std::io::IsTerminal as _;

use anyhow::Result;
use clap::ValueEnum;
use client::printable::printable;
use comfy_table::{Table, presets};
use serde::Serialize;

use crate::ops::report::Reporter;
pub use crate::text::{actor, age, bytes, generation, hanging, name, time};

/// The output format.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Table
    Table,
    /// Table with all columns
    Wide,
    /// JSON, as returned by the API
    Json,
    /// Names only, one per line
    Name,
}

/// Prints the notes of operations to standard error.
#[derive(Clone, Copy, Debug)]
pub struct Stderr;

impl Reporter for Stderr {
    fn note(&self, text: &str) {
        eprintln!("{text}");
    }

    fn detail(&self, text: &str) {
        if fancy() {
            self.note(text);
        }
    }

    fn upload(&self, total_bytes: u64) -> Box<dyn FnMut(u64) + Send + Sync> {
        upload::bar(total_bytes)
    }
}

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
    if !capture::keep(false, &text) {
        std::io::stdout().write_all(printable(&text).as_bytes())?;
    }
    Ok(())
}

/// Prints the result of a command that changed `name`: `answer` as JSON, or the sentence
/// `message` as text.
///
/// # Errors
/// `answer` cannot be serialized.
pub fn print_result(
    format: Format,
    name: &str,
    message: &str,
    answer: &impl Serialize,
) -> Result<()> {
    match format {
        Format::Json => json(answer)?,
        Format::Name => println!("{name}"),
        Format::Table | Format::Wide => println!("{message}"),
    }
    Ok(())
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

/// Writes to standard error without passwords, ignoring errors.
pub fn eprint(text: std::fmt::Arguments<'_>) {
    use std::io::Write as _;

    let text = crate::redact::passwords(&text.to_string());
    if !capture::keep(true, &text) {
        live::above(|| drop(std::io::stderr().write_all(printable(&text).as_bytes())));
    }
}

/// Writes to standard output. On a closed pipe, as after `head`, the process exits quietly.
pub fn print(text: std::fmt::Arguments<'_>) {
    let text = text.to_string();
    if !capture::keep(false, &text) {
        write(&printable(&text));
    }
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
    std::io::stderr().is_terminal()
        && !capture::is_active()
        && std::env::var_os("NO_COLOR").is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_columns_are_hidden_and_blanks_trimmed() {
        let columns = [column("A", |n: &u8| n.to_string()), wide("B", |_| "b".into())];
        assert_eq!(table(&[1, 22], &columns, false), "A\n1\n22");
        assert_eq!(table(&[1], &columns, true), "A  B\n1  b");
    }
}
