//! Benchmarks of the replicated map and the API, one section per row of figures.

mod api;
mod history;
mod ports;

use anyhow::Result;

use super::{Options, Report, known, meant};

/// A section's metric name prefix and its function.
type Section = (&'static str, fn(&Options, &mut Report) -> Result<()>);

const SECTIONS: &[Section] = &[
    ("api_", api::run),
    ("ports_", ports::run),
    ("year_", history::year),
    ("churn_", history::churn),
    ("replay_", history::replay),
];

/// Returns the prefixes of the metric names.
pub(crate) fn names() -> Vec<&'static str> {
    SECTIONS.iter().map(|(name, _)| *name).collect()
}

/// Runs the selected sections.
pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let only = options.only.as_deref().unwrap_or_default();
    known(only, &names())?;
    let mut meant = SECTIONS.iter().filter(|(name, _)| meant(only, name));
    meant.try_for_each(|(_, section)| section(options, report))
}
