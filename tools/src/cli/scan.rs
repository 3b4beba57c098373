//! The arguments of `quelea image scan`, and of the same check in `run` and `plan`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use sbom::osv::Severity;

use super::Pull;

/// `quelea image scan`.
#[derive(Args, Debug)]
pub struct Scan {
    /// Image in the flock or in a registry
    pub image: String,
    /// Print a software bill of materials as JSON
    #[arg(long, value_enum)]
    pub format: Option<SbomFormat>,
    /// When to resolve the tag at its registry
    #[arg(long, value_enum, env = "QUELEA_PULL", default_value_t = Pull::Missing)]
    pub pull: Pull,
    #[command(flatten)]
    pub gate: Gate,
}

/// The format of a software bill of materials.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum SbomFormat {
    #[value(alias = "cyclonedx-json")]
    Cyclonedx,
    #[value(alias = "spdx-json")]
    Spdx,
}

#[derive(Args, Debug, Default)]
pub struct Gate {
    /// Vulnerability database in OSV format: a JSON file or a directory of them
    #[arg(long, value_name = "PATH", env = "QUELEA_OSV")]
    pub osv: Option<PathBuf>,
    /// Refuse images with a vulnerability above this severity: none, low, medium or high
    #[arg(long, value_name = "SEVERITY", requires = "osv")]
    pub max_severity: Option<Severity>,
}
