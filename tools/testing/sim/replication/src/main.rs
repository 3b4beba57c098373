//! `sim-replication [--start SEED] [--seeds COUNT] [--without RULE | --racks] [--trace]`: prints a
//! summary as JSON, and fails if a seed breaks a promise.

use std::process::ExitCode;

use lexopt::prelude::*;
use serde_json::json;
use sim_replication::{Rule, Violation, run, run_in_racks};

fn main() -> Result<ExitCode, lexopt::Error> {
    let (mut start, mut seeds, mut without, mut has_trace) = (0_u64, 1, None, false);
    let mut has_racks = false;
    let mut parser = lexopt::Parser::from_env();
    while let Some(argument) = parser.next()? {
        match argument {
            Long("start") => start = parser.value()?.parse()?,
            Long("seeds") => seeds = parser.value()?.parse()?,
            Long("racks") => has_racks = true,
            Long("trace") => has_trace = true,
            Long("without") => {
                let rule = Rule::ALL.get(parser.value()?.parse::<usize>()?.wrapping_sub(1));
                without = Some(*rule.ok_or("--without takes a rule from 1 to 7")?);
            }
            other => return Err(other.unexpected()),
        }
    }
    let run = |seed| match has_racks {
        true => run_in_racks(seed, has_trace),
        false => run(seed, without, has_trace),
    };
    let runs: Vec<_> = (start..start + seeds).map(|seed| (seed, run(seed))).collect();
    let failed: Vec<_> =
        runs.iter().filter_map(|(seed, (_, found))| Some((seed, (*found)?))).collect();
    for (seed, violation) in failed.iter().take(10) {
        eprintln!("{violation:?}; replay it with --start {seed} --trace");
    }
    let count = |kind| failed.iter().filter(|(_, found)| *found == kind).count();
    let sum = |of: fn(&sim_replication::Marks) -> u64| {
        runs.iter().map(|(_, (marks, _))| of(marks)).sum::<u64>()
    };
    let summary = json!({
        "seeds": seeds,
        "faults": sum(|marks| marks.faults),
        "machines_lost": sum(|marks| marks.losses),
        "writes": sum(|marks| marks.writes),
        "writes_at_risk_in_double_faults": sum(|marks| marks.writes_at_risk),
        "failovers": sum(|marks| marks.failovers),
        "witness_moves": sum(|marks| marks.witness_moves),
        "copy_moves": sum(|marks| marks.copy_moves),
        "planned_absences": sum(|marks| marks.planned_absences),
        "two_writers": count(Violation::TwoWriters),
        "lost_writes": count(Violation::LostWrite),
        "unavailable": count(Violation::Unavailable),
        "degraded": count(Violation::Degraded),
        "replaced_while_away": count(Violation::ReplacedWhileAway),
        "not_spread": count(Violation::Spread),
    });
    println!("{summary}");
    Ok(ExitCode::from(u8::from(!failed.is_empty())))
}
