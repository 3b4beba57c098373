//! `cargo xtask spec`: runs the commands of the specification or of the benchmarks' page, or checks
//! that they still exist.

mod catalog;
mod rows;

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use self::catalog::Catalog;
use crate::run;

const PROMISES: &str = "SPECIFICATION.md";
const FIGURES: &str = "docs/internals/benchmarks.md";

#[derive(Args, Default)]
pub(crate) struct Options {
    /// Take only the sections whose headings start with one of these; all of them take many hours
    sections: Vec<String>,
    /// Run nothing; check that each row has a command, and that its tests or benchmarks exist
    #[arg(long)]
    check: bool,
    /// Take the rows of docs/internals/benchmarks.md instead
    #[arg(long)]
    benchmarks: bool,
}

/// The CI stage.
pub(crate) fn stage() -> Result<()> {
    let page = |benchmarks| Options { check: true, benchmarks, ..Options::default() };
    spec(&page(false)).and(spec(&page(true)))
}

/// Prints a JSON line for each command that was run, or that is broken.
pub(crate) fn spec(options: &Options) -> Result<()> {
    let page = if options.benchmarks { FIGURES } else { PROMISES };
    let mut rows = rows::parse(&std::fs::read_to_string(run::root().join(page))?);
    let is_named = |section: &str| options.sections.iter().any(|name| section.starts_with(name));
    rows.retain(|row| options.sections.is_empty() || is_named(&row.section));
    ensure!(!rows.is_empty(), "no heading of {page} starts with {:?}", options.sections);
    let (mut lines_by_command, mut failures) = (BTreeMap::<&str, Vec<usize>>::new(), 0);
    for row in &rows {
        if row.commands.is_empty() {
            println!("{}", json!({ "lines": [row.line], "error": "the row has no command" }));
            failures += 1;
        }
        for command in &row.commands {
            lines_by_command.entry(command).or_default().push(row.line);
        }
    }
    let catalog = Catalog::load()?;
    for (command, lines) in &lines_by_command {
        let mut result = match catalog.check(command) {
            Err(error) => json!({ "error": format!("{error:#}") }),
            Ok(()) if options.check => continue,
            Ok(()) => measure(command)?,
        };
        failures += usize::from(result["pass"] != true);
        (result["command"], result["lines"]) = (json!(command), json!(lines));
        println!("{result}");
    }
    ensure!(failures == 0, "{failures} commands of {page} are missing, failed or missed a goal");
    eprintln!("{} rows, {} commands", rows.len(), lines_by_command.len());
    Ok(())
}

/// Runs a command; the result lists the figures that missed their goals.
fn measure(command: &str) -> Result<Value> {
    let (variables, args) = catalog::split(command);
    let start = Instant::now();
    let output = run::cargo(&args).envs(variables).stderr(Stdio::inherit()).output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let figures = stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let missed: Vec<Value> = figures.filter(|figure| figure["pass"] == false).collect();
    let pass = output.status.success() && missed.is_empty();
    Ok(json!({ "pass": pass, "missed": missed, "seconds": start.elapsed().as_secs() }))
}
