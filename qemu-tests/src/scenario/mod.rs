//! The scenarios, by name.

mod arm64;
mod boot;
mod data;
mod debian;
mod edge;
mod extended_image;
mod fence;
mod flock;
mod installed;
mod kernels;
mod limits;
mod list;
mod netboot;
mod network;
mod network_volumes;
mod no_shell;
mod operator;
mod power;
mod rack;
mod replicated_volumes;
mod servers;
mod shared_volumes;
mod site;
mod small;
mod state;
mod stranger;
mod suites;

use anyhow::Result;

pub use self::list::ALL;
use crate::{Cluster, Env, figures::Figure, vm::remove_dir};

/// How a scenario ended.
#[derive(Debug)]
pub enum Outcome {
    /// It passed, with these measurements.
    Passed(Vec<Figure>),
    /// It could not be tried.
    Skipped(String),
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// One line for people.
    pub about: &'static str,
    pub kind: Kind,
    pub run: Run,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Part of the short set that every change runs, with unoptimised programs.
    Smoke,
    /// Part of the full tier.
    Full,
    /// It repeats faults or works on large data for a long time, and runs only by name.
    Endurance,
    /// It measures what other scenarios prove, and runs only by name.
    Benchmark,
}

type Run = fn(&Env, &str) -> Result<Outcome>;

/// Removes the directory of a test that passed.
fn passed(env: &Env, cluster: Cluster, figures: Vec<Figure>) -> Outcome {
    let dir = cluster.dir.clone();
    drop(cluster);
    if !env.keep {
        remove_dir(&dir);
    }
    Outcome::Passed(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every test that may be skipped elsewhere runs in some scenario.
    #[test]
    fn all_that_may_be_skipped_is_proven_by_a_scenario() {
        for lacks in skip::KnownGap::ALL {
            let proof = ALL.iter().find(|scenario| scenario.name == lacks.proof());
            assert!(proof.is_some(), "{lacks:?}: no scenario {}", lacks.proof());
        }
        let suites = suites::SUITES;
        assert!(suites.iter().any(|(name, tests)| *name == "limits" && tests.is_empty()));
    }
}
