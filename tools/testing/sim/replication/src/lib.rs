//! Simulates a replicated volume: the shipped decisions on a model of DRBD, from one seed.
//! `tools/testing/sim` puts whole flocks on the same model, a [`Volume`].

mod drbd;
mod faults;
mod kernel;
mod machine;
mod racks;
mod volume;
mod world;

pub use drbd::Files;
pub use machine::Machine;
pub use volume::Volume;
pub use world::{Marks, Rule, Violation, run, run_in_racks};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_write_is_lost_and_the_volume_recovers() {
        let mut all = Marks::default();
        for seed in (0..100).chain([5_000_322, 5_000_725, 5_000_726, 5_002_178]) {
            let (marks, violation) = run(seed, None, false);
            assert_eq!(violation, None, "cargo run -p sim-replication -- --start {seed} --trace");
            all.losses += marks.losses;
            all.failovers += marks.failovers;
            all.resyncs += marks.resyncs;
        }
        assert!(all.losses > 10 && all.failovers > 50 && all.resyncs > 100, "{all:?}");
        assert_eq!(run(7, None, false), run(7, None, false));
    }

    #[test]
    fn voters_stay_in_a_planned_absence_and_return_to_three_racks() {
        let (mut witnesses, mut copies, mut absences) = (0, 0, 0);
        for seed in 0..20 {
            let (marks, violation) = run_in_racks(seed, false);
            let replay = format!("cargo run -p sim-replication -- --racks --start {seed} --trace");
            assert_eq!(violation, None, "{replay}");
            witnesses += marks.witness_moves;
            copies += marks.copy_moves;
            absences += marks.planned_absences;
        }
        assert!(witnesses > 5 && copies > 2 && absences > 5, "{witnesses} {copies} {absences}");
    }

    #[test]
    fn a_write_is_lost_without_any_one_rule() {
        for rule in Rule::ALL {
            let loses = |seed| {
                let (_, violation) = run(seed, Some(rule), false);
                matches!(violation, Some(Violation::LostWrite | Violation::TwoWriters))
            };
            // Few seeds need rule 6; `--without 6 --seeds 5000` finds them.
            assert!([1436].into_iter().chain(0..500).any(loses), "{rule:?}");
        }
    }
}
